//! DescribeLogDirs. v2: flexible. v3: top-level error. v4: total and usable bytes. v5: cordoned directories.
//! Milena's tagged fields request the replicas' conditions, the logs that wait for an election, the sick brokers, the
//! traffic and the directories' growth, or a report on tiered storage, mirrors or the relay instead.

mod relay;
mod remote;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use milena_api::{Access, ListenerKind, Operation};
use milena_api::{Api, Handler, HandlerFuture};
use milena_api::{Call, OwnedRequest, RequestError};
use milena_api::{frame, run_on};
use milena_io::Disk;
use milena_log::Log;
use milena_mirror::Mirrors;
use milena_net::Outgoing;
use milena_ordered::SortIndirect;
use milena_peers::metadata_cache::MetadataCache;
use milena_protocol::extended::describe_log_dirs_request::{DescribableLogDirTopic, DescribeLogDirsRequest};
use milena_protocol::extended::describe_log_dirs_response::{
    BrokerTraffic, DescribeLogDirsPartition, DescribeLogDirsResponse, DescribeLogDirsResult, DescribeLogDirsTopic,
    DirectorySpace, GrowingTopic, LeaderlessLog, ReplicaCondition, SickBroker,
};
use milena_protocol::{ApiKey, ErrorCode};
use milena_remote::manager::RemoteLogManager;
use milena_replica::metrics::{ReplicaMetrics, Traffic};
use milena_replica::partition::Partition;
use milena_replica::replicas::Replicas;
use milena_replica::replicas::Topics;
use milena_replica::storage::Storage;
use milena_types::{BrokerId, Condition};
use rustc_hash::FxHashSet;

use crate::failover::Failover;
use crate::handlers::services::Readers;
use crate::log_progress::LogProgress;

type State = (Arc<Replicas>, Arc<Storage>, Arc<LogProgress>, Readers, Reporters);
type Reporters = (Option<Arc<RemoteLogManager>>, Arc<Failover>, Arc<Mirrors>, Arc<MetadataCache>);

/// A request for only a report is no longer, so decoding it on the reactor is cheap.
const MAX_REPORT_REQUEST_BYTES: usize = 512;

/// Reports each log directory's space and the sizes of its replicas.
pub(in crate::handlers) const API: Api<State> = Api::new(
    ApiKey::DESCRIBE_LOG_DIRS,
    1..=5,
    ListenerKind::Broker,
    Access::Cluster(Operation::Describe),
    Handler::Later(serve),
);

/// Runs on a reader thread, because `statvfs` can be slow and each partition's lock is taken. The conditions need
/// neither, so they are served while a disk hangs.
fn serve(request: OwnedRequest, state: State) -> HandlerFuture {
    let (_, storage, progress, Readers(readers), (remote, failover, mirrors, metadata)) = &state;
    let call = request.call();
    let decoded = (call.body.len() <= MAX_REPORT_REQUEST_BYTES).then(|| call.request::<DescribeLogDirsRequest<'_>>());
    let wanted = decoded
        .and_then(Result::ok)
        .map(|it| [it.include_recovery, it.remote.is_some(), it.mirrors.is_some(), it.relay.is_some()]);
    let [for_recovery, for_remote, for_mirrors, for_relay] = wanted.unwrap_or_default();
    if for_relay {
        return run_on(readers, request, &state, report_relay);
    }
    if for_mirrors {
        return run_on(readers, request, mirrors, report_mirrors);
    }
    if let Some(remote) = remote.clone().filter(|_| for_remote) {
        return Box::pin(remote::serve(request, state.0, remote));
    }
    if for_recovery {
        let remote = remote.as_deref().map(milena_remote::report::status);
        let conditions = Some(conditions(storage, progress));
        let response = DescribeLogDirsResponse {
            conditions,
            leaderless: leaderless_logs(storage),
            remote,
            sick_brokers: sick_brokers(failover, metadata),
            exemption: failover.exemption().unwrap_or_default().into(),
            spaces: spaces(storage),
            stray_bytes: storage.stray_bytes().try_into().unwrap_or(i64::MAX),
            traffic: traffic(storage),
            software_version: env!("CARGO_PKG_VERSION").into(),
            ..Default::default()
        };
        return Box::pin(std::future::ready(frame(|out| call.respond(out, &response))));
    }
    run_on(readers, request, &state, handle)
}

fn handle(call: &Call<'_>, (replicas, storage, ..): &State, out: &mut Outgoing) -> Result<(), RequestError> {
    let request: DescribeLogDirsRequest<'_> = call.request()?;
    let topics = replicas.topics();
    let mut hosted = hosted_by_directory(&requested(request.topics.as_deref(), &topics), storage.directories().len());
    let disk = &**storage.env().disk();
    let results = storage.directories().iter().zip(&mut hosted).map(|(directory, topics)| {
        let mut result = describe(disk, &directory.absolute_path(), directory.is_offline(), std::mem::take(topics));
        result.is_cordoned = directory.is_cordoned();
        result
    });
    call.respond(out, &DescribeLogDirsResponse { results: results.collect(), ..Default::default() })
}

fn report_mirrors(call: &Call<'_>, mirrors: &Arc<Mirrors>, out: &mut Outgoing) -> Result<(), RequestError> {
    let request: DescribeLogDirsRequest<'_> = call.request()?;
    let mirrors = request.mirrors.and_then(|query| mirrors.report(&query));
    call.respond(out, &DescribeLogDirsResponse { mirrors, ..Default::default() })
}

fn report_relay(call: &Call<'_>, state: &State, out: &mut Outgoing) -> Result<(), RequestError> {
    let (replicas, storage, .., (.., metadata)) = state;
    let request: DescribeLogDirsRequest<'_> = call.request()?;
    let topics = replicas.topics();
    let relay = request.relay.map(|query| relay::report(&query.topic, &topics, &metadata.config(), storage.env()));
    call.respond(out, &DescribeLogDirsResponse { relay, ..Default::default() })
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

fn traffic(storage: &Storage) -> Option<BrokerTraffic> {
    let counts = storage.env().metrics().find::<ReplicaMetrics>()?.traffic();
    let count = |kind: Traffic| counts[kind as usize].cast_signed();
    Some(BrokerTraffic { bytes_in: count(Traffic::BytesIn), bytes_out: count(Traffic::BytesOut) })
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

/// The requested partitions that this broker hosts. `None` requests all.
fn requested<'t>(topics: Option<&[DescribableLogDirTopic<'_>]>, hosted: &'t Topics) -> Vec<&'t Arc<Partition>> {
    let Some(topics) = topics else { return hosted.partitions().collect() };
    let mut seen = FxHashSet::default();
    let mut requested = Vec::new();
    for topic in topics {
        let Some(hosted) = hosted.by_name(&topic.topic) else { continue };
        for &index in topic.partitions.iter() {
            let new = hosted.partition(index).filter(|partition| seen.insert(Arc::as_ptr(partition)));
            requested.extend(new);
        }
    }
    requested
}

/// The partitions of one directory, by topic.
type TopicsOfDirectory<'t> = BTreeMap<&'t str, Vec<DescribeLogDirsPartition>>;

fn hosted_by_directory<'t>(partitions: &[&'t Arc<Partition>], directories: usize) -> Vec<TopicsOfDirectory<'t>> {
    let mut hosted = vec![TopicsOfDirectory::new(); directories];
    for &partition in partitions {
        for (directory, measured) in measure(partition) {
            if let Some(topics) = hosted.get_mut(directory) {
                topics.entry(&partition.topic.name).or_default().push(measured);
            }
        }
    }
    hosted
}

/// Measures the partition's log and its future log, if any. Each comes with the index of its directory.
fn measure(partition: &Partition) -> impl Iterator<Item = (usize, DescribeLogDirsPartition)> {
    let log = partition.observe_log();
    let measured = |log: &Log, offset_lag, is_future_key| DescribeLogDirsPartition {
        partition_index: partition.index,
        partition_size: i64::try_from(log.size()).unwrap_or(i64::MAX),
        offset_lag,
        is_future_key,
    };
    let end = log.log_end_offset();
    let here = (partition.directory().index(), measured(&log, (partition.high_watermark() - end).max(0), false));
    let future = partition.log_move().future().map(|future| {
        let copy = future.log();
        (future.directory.index(), measured(&copy, end - copy.log_end_offset(), true))
    });
    std::iter::once(here).chain(future)
}

fn describe<'r>(
    disk: &dyn Disk,
    dir: &Path,
    is_offline: bool,
    hosted: TopicsOfDirectory<'r>,
) -> DescribeLogDirsResult<'r> {
    let log_dir = Cow::Owned(dir.to_string_lossy().into_owned());
    let space = (!is_offline).then(|| disk.space(dir).ok()).flatten();
    let Some(space) = space else {
        return DescribeLogDirsResult { error_code: ErrorCode::KAFKA_STORAGE_ERROR.0, log_dir, ..Default::default() };
    };
    let topics = hosted.into_iter().map(|(name, mut partitions)| {
        partitions.sort_indirect_by_key(|partition| partition.partition_index);
        DescribeLogDirsTopic { name: Cow::Borrowed(name), partitions }
    });
    let [total_bytes, usable_bytes] = [space.total, space.usable].map(|bytes| i64::try_from(bytes).unwrap_or(i64::MAX));
    DescribeLogDirsResult { log_dir, topics: topics.collect(), total_bytes, usable_bytes, ..Default::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_system_has_free_space_and_a_missing_directory_is_an_error() {
        let disk = milena_io::SimDisk::new(0);
        disk.create_dir_all(Path::new("/data")).unwrap();
        let found = describe(&disk, Path::new("/data"), false, TopicsOfDirectory::new());
        assert!(found.total_bytes > 0 && found.usable_bytes <= found.total_bytes);

        for (dir, is_offline) in [("/nowhere/at/all", false), ("/data", true)] {
            let missing = describe(&disk, Path::new(dir), is_offline, TopicsOfDirectory::new());
            assert_eq!((missing.error_code, missing.total_bytes), (ErrorCode::KAFKA_STORAGE_ERROR.0, -1));
        }
    }
}
