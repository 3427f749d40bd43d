//! The signs that the quorum's metadata is older than this broker's files. The registration carries them, so that the
//! controller has skipped the leader epochs and producer ids in use before it unfences the broker.

use std::sync::OnceLock;

use milena_config::mirror::TopicMirror;
use milena_metadata::{Image, may_span_step};
use milena_peers::producer_ids::PRODUCER_ID_STEP;
use milena_protocol::messages::broker_registration_request::LogAhead;
use milena_replica::partition::Partition;
use milena_replica::replicas::Replicas;
use milena_replica::storage::Storage;
use milena_types::BrokerId;

/// A higher producer id in a log was made up by its client.
const MAX_PRODUCER_ID: i64 = 1 << 61;
/// In a copied log, a producer id that is further ahead is the source's. The ids after it are those that the source takes
/// after a rollback of its own.
const MAX_OWN_LEAD: i64 = 64 * PRODUCER_ID_STEP;

#[derive(Default)]
pub(crate) struct Rollback {
    /// There was a sign before the logs were opened. A clean shutdown then does not keep the broker in any ELR.
    pub is_possible: bool,
    /// Set once the logs are open, if there is any sign.
    pub(super) used: OnceLock<UsedNumbers>,
}

#[derive(Clone, Default)]
pub(super) struct UsedNumbers {
    pub logs_ahead: Vec<LogAhead>,
    pub next_producer_id: i64,
}

impl Rollback {
    /// Compares the last clean shutdown with the registration in `image`, before the broker registers again.
    pub(crate) fn find(node_id: BrokerId, is_marked: bool, image: &Image, storage: &Storage) -> Self {
        let registered = image.cluster().broker(node_id).map(|broker| broker.epoch);
        let epochs = storage.clean_shutdown_epoch().zip(registered);
        // The metadata's ISRs do not describe directories from another time.
        if is_marked || epochs.is_some_and(|(stopped, registered)| stopped != registered) {
            storage.leaderless().mark_all_doubtful();
        }
        let is_ahead = epochs.is_some_and(|(stopped, registered)| stopped.0 > registered.0);
        Self { is_possible: is_marked || is_ahead, used: OnceLock::new() }
    }

    /// Call when the logs of `image` are open, before any is fetched to.
    pub(crate) fn check_logs(&self, image: &Image, storage: &Storage, replicas: &Replicas) {
        let topics = replicas.topics();
        let logs_ahead =
            Vec::from_iter(topics.partitions().filter_map(|partition| log_ahead(image, partition, self.is_possible)));
        let highest_below = |limit: i64| {
            let ids = topics.partitions().filter_map(|partition| {
                let limit = limit.min(own_ids_end(image, partition));
                let producers = partition.log().producer_table();
                producers.states().map(|it| it.producer_id).filter(|id| *id < limit).max()
            });
            ids.max().filter(|id| *id >= image.next_producer_id())
        };
        // A single node allocates ids exactly as Kafka does, also beside made-up ones.
        let has_unallocated_id = image.cluster().brokers().count() > 1
            && highest_below(image.next_producer_id().saturating_add(PRODUCER_ID_STEP)).is_some();
        if !logs_ahead.is_empty() {
            storage.leaderless().mark_all_doubtful();
        } else if !self.is_possible && !has_unallocated_id {
            return;
        }
        let highest = highest_below(MAX_PRODUCER_ID).unwrap_or(image.next_producer_id());
        let next_producer_id = (highest / PRODUCER_ID_STEP + 1).saturating_mul(PRODUCER_ID_STEP);
        self.used.get_or_init(|| UsedNumbers { logs_ahead, next_producer_id });
    }
}

/// `has_stepped`: the first registration has raised the epochs in `image` by a step, which the log may have too.
fn log_ahead(image: &Image, partition: &Partition, has_stepped: bool) -> Option<LogAhead> {
    let metadata = image.topics().get_by_id(partition.topic.id)?.partition(partition.index)?;
    let log = partition.log();
    let is_ahead =
        |&epoch: &_| metadata.predates(epoch) || (has_stepped && !may_span_step(epoch, metadata.leader_epoch));
    // The batches are read only for a log that seems ahead.
    log.epoch_for_offset(log.log_end_offset() - 1).filter(is_ahead)?;
    let epoch = log.last_confirmed_epoch().filter(is_ahead)?;
    if metadata.predates(epoch) {
        tracing::warn!(%partition, %epoch, "a log has a leader epoch that the metadata has not reached");
    }
    Some(LogAhead { topic_id: partition.topic.id, partition: partition.index, leader_epoch: epoch.0 })
}

/// The end of the producer ids in a log that this cluster may have allocated.
fn own_ids_end(image: &Image, partition: &Partition) -> i64 {
    let origin = image.configs().topic(&partition.topic.name).and_then(|configs| TopicMirror::of(configs)?.origin);
    origin.map_or(i64::MAX, |_| image.next_producer_id().saturating_add(MAX_OWN_LEAD))
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;

    use milena_io::{SimClock, SimDisk};
    use milena_protocol::MetadataRecord;
    use milena_protocol::messages::ProducerIdsRecord;
    use milena_records::BatchBuilder;
    use milena_replica::testing::image::{broker, id, image, topic, topic_config};
    use milena_replica::testing::partitions::{EPOCH, NODE, partition_of};
    use milena_runtime::Env;

    use super::*;

    /// Checks a log with one batch of [`EPOCH`] against metadata that has allocated 1,000 producer ids.
    fn check(is_possible: bool, brokers: i32, leader_epoch: i32, producer_id: i64) -> Option<UsedNumbers> {
        check_topic(topic("t", 1, &[&[1]]), is_possible, brokers, leader_epoch, producer_id)
    }

    fn check_topic(
        mut records: Vec<MetadataRecord<'static>>,
        is_possible: bool,
        brokers: i32,
        leader_epoch: i32,
        producer_id: i64,
    ) -> Option<UsedNumbers> {
        let MetadataRecord::Partition(state) = &mut records[1] else { panic!("a partition follows its topic") };
        state.leader_epoch = leader_epoch;
        records.extend((1..=brokers).map(|id| broker(id, false)));
        records.push(ProducerIdsRecord { broker_id: 1, broker_epoch: 5, next_producer_id: 1000 }.into());
        let mut batch = BatchBuilder::new().producer(producer_id, 0, 0);
        batch.push(0, None, Some(b"value"), &[]);
        let partition = partition_of("t", 1, 0);
        partition.append_as_leader(&mut [&mut batch.build().unwrap()], &[], 0).unwrap();
        let replicas = Replicas::default();
        replicas.add(vec![partition]);
        let env = Env::threaded(Arc::new(SimClock::new(0)), Arc::new(SimDisk::new(0)));
        let storage = Storage::lock(&env, NODE, vec![("/data".into(), Ok(id(101)))], Path::new("/data")).unwrap();
        let rollback = Rollback { is_possible, used: OnceLock::new() };
        rollback.check_logs(&image(records), &storage, &replicas);
        rollback.used.into_inner()
    }

    #[test]
    fn an_unallocated_producer_id_is_skipped_unless_its_client_may_have_made_it_up() {
        for (is_possible, brokers, producer_id, steps) in [
            (false, 2, 999, None),
            (false, 2, 1000, Some(1)),
            (false, 1, 1000, None),
            (false, 2, PRODUCER_ID_STEP + 999, Some(2)),
            (false, 2, PRODUCER_ID_STEP + 1000, None),
            (true, 1, 5 * PRODUCER_ID_STEP, Some(6)),
            (true, 1, MAX_PRODUCER_ID, Some(1)),
        ] {
            let next = check(is_possible, brokers, EPOCH, producer_id).map(|used| used.next_producer_id);
            assert_eq!(next, steps.map(|steps| steps * PRODUCER_ID_STEP), "{brokers} brokers, id {producer_id}");
        }
    }

    #[test]
    fn a_rollback_does_not_continue_after_the_producer_ids_of_a_mirrors_source() {
        let promoted = "promoted mirror=m foreign=0..1 promotion=2 forced=false gap=0 cluster=c";
        for (state, found, next) in [(promoted, 64, 65), (promoted, 65, 1), ("frozen", 65, 66)] {
            let mut records = topic("t", 1, &[&[1]]);
            records.push(topic_config("t", "milena.mirror", state));
            let used = check_topic(records, true, 1, EPOCH, found * PRODUCER_ID_STEP).unwrap();
            assert_eq!(used.next_producer_id, next * PRODUCER_ID_STEP, "{state}");
        }
    }

    #[test]
    fn a_log_is_reported_if_it_is_ahead_or_a_rollbacks_step_has_not_left_it_behind() {
        for (is_possible, lead, is_reported) in
            [(false, -1, true), (false, 0, false), (true, 499, true), (true, 500, false)]
        {
            let used = check(is_possible, 2, EPOCH + lead, 0).unwrap_or_default();
            assert_eq!(used.logs_ahead.len(), usize::from(is_reported), "{lead}");
        }
    }
}
