//! The report that `IncludeRecovery` requests: the replicas' conditions, the logs that wait for an election, the sick
//! brokers, the stopped share partitions, the traffic and the directories' growth. It reads no disk and takes no log's lock.

use milena_peers::metadata_cache::MetadataCache;
use milena_protocol::messages::describe_log_dirs_response::{
    BrokerTraffic, DescribeLogDirsResponse, DirectorySpace, GrowingTopic, LeaderlessLog, PathWarning, ReplicaCondition,
    SickBroker,
};
use milena_replica::metrics::Traffic;
use milena_replica::storage::Storage;
use milena_types::{BrokerId, Condition};

use crate::failover::Failover;
use crate::handlers::services::Reporters;
use crate::log_progress::LogProgress;
use crate::path_warnings::PathWarnings;

pub(super) fn report(reporters: &Reporters) -> DescribeLogDirsResponse<'static> {
    let Reporters { storage, metadata, progress, failover, remote, .. } = reporters;
    DescribeLogDirsResponse {
        remote: remote.as_deref().map(milena_remote::report::status),
        conditions: Some(conditions(storage, progress)),
        leaderless: leaderless_logs(storage),
        sick_brokers: sick_brokers(failover, metadata),
        exemption: failover.exemption().unwrap_or_default().into(),
        stopped_shares: reporters.share_sessions.stopped(),
        spaces: spaces(storage),
        path_warnings: Some(path_warnings(&reporters.path_warnings)),
        stray_bytes: storage.stray_bytes().try_into().unwrap_or(i64::MAX),
        traffic: Some(traffic(storage)),
        software_version: env!("CARGO_PKG_VERSION").into(),
        ..Default::default()
    }
}

fn conditions(storage: &Storage, progress: &LogProgress) -> Vec<ReplicaCondition<'static>> {
    let conditions = storage.conditions().list().into_iter().map(|it| ReplicaCondition {
        topic: it.topic.name.clone().into(),
        partition: it.index,
        kind: it.condition.name().into(),
        detail: it.detail.into(),
    });
    let metadata = progress.is_damaged().then(|| ReplicaCondition {
        topic: "__cluster_metadata".into(),
        partition: 0,
        kind: Condition::Damaged.name().into(),
        detail: "the node's log names the file".into(),
    });
    conditions.chain(metadata).collect()
}

fn sick_brokers(failover: &Failover, metadata: &MetadataCache) -> Vec<SickBroker<'static>> {
    // Without a controller, a follower may have recovered before it has left any ISR.
    let image = metadata.image();
    let mut excluded = failover.followers.lock().excluded();
    excluded.retain(|(id, _)| {
        let mut partitions = image.topics().iter().flat_map(|topic| &topic.partitions);
        partitions.any(|it| it.leader == Some(metadata.node.id) && it.replicas.contains(id) && !it.isr.contains(id))
    });

    let sick = excluded.into_iter().map(|(id, exclusion)| SickBroker {
        broker_id: id.0,
        symptom: exclusion.symptom.name().into(),
        returns_in_ms: exclusion.time_left().as_millis() as i32,
    });
    sick.collect()
}

fn spaces(storage: &Storage) -> Vec<DirectorySpace<'static>> {
    let signed = |value: u64| i64::try_from(value).unwrap_or(i64::MAX);
    let growing = |(topic, bytes_per_hour): (String, i64)| GrowingTopic { topic: topic.into(), bytes_per_hour };
    let spaces = storage.space_reports().into_iter().map(|report| DirectorySpace {
        path: report.path.display().to_string().into(),
        directory_id: report.id,
        total_bytes: signed(report.space.total),
        free_bytes: signed(report.space.free),
        floor_bytes: signed(report.space.floor),
        is_full: report.is_full,
        seconds_left: report.time_left.map_or(-1, |time| signed(time.as_secs())),
        growing: report.growing.into_iter().map(growing).collect(),
    });
    spaces.collect()
}

fn path_warnings(warnings: &PathWarnings) -> Vec<PathWarning<'static>> {
    let warnings = warnings.0.get().into_iter().flatten();
    warnings.map(|it| PathWarning { problem: it.problem.clone().into(), advice: it.advice.clone().into() }).collect()
}

fn traffic(storage: &Storage) -> BrokerTraffic {
    let counts = storage.flusher().metrics.traffic();
    let count = |kind: Traffic| counts[kind as usize].cast_signed();
    BrokerTraffic { bytes_in: count(Traffic::BytesIn), bytes_out: count(Traffic::BytesOut) }
}

fn leaderless_logs(storage: &Storage) -> Vec<LeaderlessLog<'static>> {
    let logs = storage.leaderless().list().into_iter().map(|log| LeaderlessLog {
        topic: log.topic.to_string().into(),
        partition: log.report.partition,
        last_epoch: log.report.epochs.last().map_or(-1, |last| last.epoch),
        end_offset: log.report.end_offset,
        committed_offset: log.committed.0,
        awaited: log.awaited.iter().map(|id| id.0).collect(),
        best: BrokerId::to_wire(log.best),
    });
    logs.collect()
}
