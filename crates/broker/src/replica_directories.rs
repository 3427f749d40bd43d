//! Records log directory changes in the metadata: which directories have failed, and which one holds each replica. This
//! is the reverse direction of the publisher, and likewise runs only on the controller thread.

use std::time::Duration;

use milena_config::BrokerConfig;
use milena_quorum::{Assignment, MetadataLog, QuorumError, TopicDefaults};

use crate::publisher::Publisher;

/// The static settings that elections need.
pub fn topic_defaults(config: &BrokerConfig) -> TopicDefaults {
    TopicDefaults {
        min_insync_replicas: config.min_insync_replicas(),
        unclean_leader_election: config.unclean_leader_election_enable(),
    }
}

/// Takes the partitions of failed directories offline and records the failures and new replica assignments in the
/// metadata. The next call retries a failed report. A directory failure that stays unreported for
/// `log.dir.failure.timeout.ms` stops the broker.
pub fn report_to_controller(log: &mut MetadataLog, publisher: &Publisher, now_ms: i64) {
    if !publisher.storage.has_unreported() {
        return;
    }
    let config = publisher.live.config.load_full();
    let defaults = topic_defaults(&config);
    if let Err(error) = report_failed(log, publisher, defaults, now_ms) {
        tracing::error!(%error, "the metadata can't be told of a failed log directory");
        let timeout = config.log_dir_failure_timeout_ms();
        publisher.storage.failures_unreported(Duration::from_millis(u64::try_from(timeout).unwrap_or(0)));
    }
    match log.cordon_directories(publisher.node_id, &publisher.storage.take_cordoned(), now_ms) {
        Ok(loaded) => publisher.follow(loaded),
        Err(error) => {
            tracing::error!(%error, "the metadata can't be told which log directories are cordoned");
            publisher.storage.cordons_unreported();
        }
    }
    let placed = publisher.storage.take_placed();
    match log.assign_directories(publisher.node_id, &placed, defaults, now_ms) {
        Ok(loaded) => publisher.follow(loaded),
        Err(error) => {
            tracing::error!(%error, "the metadata can't be told in which log directories replicas are");
            publisher.storage.note_placed(placed);
        }
    }
    end_moves(log, publisher, defaults, now_ms);
}

/// Records the new directories of caught-up future replicas in the metadata, then promotes them.
fn end_moves(log: &mut MetadataLog, publisher: &Publisher, defaults: TopicDefaults, now_ms: i64) {
    let caught_up = publisher.storage.mover().take_caught_up();
    if caught_up.is_empty() {
        return;
    }
    let assigned = caught_up.iter().filter_map(|partition| {
        let directory = partition.future()?.directory.id;
        let (topic_id, partition_id) = (partition.topic.id, partition.index);
        Some(Assignment { topic_id, partition_id, directory, may_lead: false })
    });
    match log.assign_directories(publisher.node_id, &assigned.collect::<Vec<_>>(), defaults, now_ms) {
        Ok(loaded) => {
            publisher.follow(loaded);
            publisher.storage.finish_moves(&publisher.replicas, caught_up);
        }
        Err(error) => {
            tracing::error!(%error, "the metadata can't be told of moves between log directories");
            publisher.storage.mover().stall(caught_up);
        }
    }
}

fn report_failed(
    log: &mut MetadataLog,
    publisher: &Publisher,
    defaults: TopicDefaults,
    now_ms: i64,
) -> Result<(), QuorumError> {
    let failed: Vec<_> = publisher.storage.take_failed().iter().map(|directory| directory.id).collect();
    if failed.is_empty() {
        return Ok(());
    }
    let taken = publisher.replicas.take_offline();
    tracing::warn!(partitions = taken.len(), "partitions are offline, their log directory has failed");
    publisher.storage.end_failed_moves(&publisher.replicas, &taken);
    let lost: Vec<_> = taken.iter().map(|partition| (partition.topic.id, partition.index)).collect();
    publisher.follow(log.fail_directories(publisher.node_id, &failed, &lost, defaults, now_ms)?);
    publisher.storage.failures_reported();
    Ok(())
}
