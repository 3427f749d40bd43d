//! DescribeLogDirs. v2: flexible. v3: top-level error. v4: total and usable bytes. v5: cordoned directories.
//! Milena's tagged fields turn the request into one of seven reports instead; see [`Query`].

mod certificates;
mod clients;
mod recovery;
mod relay;
mod remote;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use milena_api::{Access, ListenerKind, Operation};
use milena_api::{Api, Cost, Handler, HandlerFuture};
use milena_api::{Call, OwnedRequest, RequestError};
use milena_api::{frame, run_on};
use milena_io::Disk;
use milena_log::Log;
use milena_mirror::Mirrors;
use milena_net::Outgoing;
use milena_protocol::messages::describe_log_dirs_request::{
    DescribableLogDirTopic, DescribeLogDirsRequest, MirrorQuery, RemoteQuery,
};
use milena_protocol::messages::describe_log_dirs_response::{
    DescribeLogDirsPartition, DescribeLogDirsResponse, DescribeLogDirsResult, DescribeLogDirsTopic,
};
use milena_protocol::{ApiKey, ErrorCode};
use milena_remote::manager::RemoteLogManager;
use milena_replica::partition::Partition;
use milena_replica::replicas::Topics;
use rustc_hash::FxHashSet;

use crate::handlers::services::Reporters;
use crate::request_threads::DirectoryReaders;

type State = (DirectoryReaders, Reporters);

/// A request for a report is at most this long, so a longer one is not decoded twice.
const MAX_REPORT_REQUEST_BYTES: usize = 2048;

/// Reports each log directory's space and the sizes of its replicas.
pub(in crate::handlers) const API: Api<State> = Api::new(
    ApiKey::DESCRIBE_LOG_DIRS,
    1..=5,
    ListenerKind::Broker,
    Access::Cluster(Operation::Describe),
    Cost::Admin,
    Handler::Later(serve),
);

/// The eight requests that share this API. A request with several tagged fields counts as the first that applies.
enum Query {
    /// Replication between racks, for one topic or, if the name is empty, for all.
    Relay { topic: String },
    /// The state of mirrors.
    Mirrors(MirrorQuery<'static>),
    /// A probe of tiered storage, or a partition's remote segments. A broker without a store ignores the field.
    Remote(Arc<RemoteLogManager>, RemoteQuery<'static>),
    /// The clients that write and read.
    Clients(clients::Filter),
    /// The broker's totals over this time.
    History(Duration),
    /// The TLS certificates.
    Certificates,
    /// The broker's health: see `recovery`.
    Recovery,
    /// Kafka's request. Its list of partitions may be long, so the reader thread decodes that.
    Directories,
}

impl Query {
    /// A long request counts as [`Query::Directories`]. So does a malformed one, whose error that handler reports.
    fn decode(call: &Call<'_>, reporters: &Reporters) -> Self {
        if call.body.len() > MAX_REPORT_REQUEST_BYTES {
            return Self::Directories;
        }
        let Ok(request) = call.request::<DescribeLogDirsRequest<'_>>() else { return Self::Directories };

        if let Some(query) = request.relay {
            Self::Relay { topic: query.topic.into_owned() }
        } else if let Some(MirrorQuery { name, include_metadata, include_partitions }) = request.mirrors {
            Self::Mirrors(MirrorQuery { name: name.into_owned().into(), include_metadata, include_partitions })
        } else if let Some(RemoteQuery { probe, topic, partition, segment_id, position, next_offset }) = request.remote
            && let Some(manager) = &reporters.remote
        {
            let topic = topic.into_owned().into();
            let query = RemoteQuery { probe, topic, partition, segment_id, position, next_offset };
            Self::Remote(Arc::clone(manager), query)
        } else if let Some(query) = &request.clients {
            Self::Clients(query.into())
        } else if request.history_ms > 0 {
            Self::History(Duration::from_millis(request.history_ms.unsigned_abs()))
        } else if request.include_certificates {
            Self::Certificates
        } else if request.include_recovery {
            Self::Recovery
        } else {
            Self::Directories
        }
    }
}

fn serve(request: OwnedRequest, (DirectoryReaders(threads), reporters): State) -> HandlerFuture {
    let query = Query::decode(&request.call(), &reporters);
    match query {
        Query::Relay { topic } => run_on(&threads, request, &(reporters, topic), relay::respond),
        Query::Mirrors(query) => run_on(&threads, request, &(reporters.mirrors, query), report_mirrors),
        Query::Remote(manager, query) => Box::pin(remote::serve(request, query, reporters.replicas, manager)),
        // These reports need no `log-dirs` thread, so they are served while a disk hangs.
        Query::Clients(filter) => ready(frame(|out| clients::respond(&request.call(), &reporters, &filter, out))),
        Query::History(span) => {
            let response = DescribeLogDirsResponse { history: reporters.history.report(span), ..Default::default() };
            ready(frame(|out| request.call().respond(out, &response)))
        }
        Query::Certificates => Box::pin(certificates::serve(request, reporters)),
        Query::Recovery => ready(frame(|out| request.call().respond(out, &recovery::report(&reporters)))),
        Query::Directories => run_on(&threads, request, &reporters, describe_directories),
    }
}

fn ready(response: Result<Outgoing, RequestError>) -> HandlerFuture {
    Box::pin(std::future::ready(response))
}

fn report_mirrors(
    call: &Call<'_>,
    (mirrors, query): &(Arc<Mirrors>, MirrorQuery<'static>),
    out: &mut Outgoing,
) -> Result<(), RequestError> {
    call.respond(out, &DescribeLogDirsResponse { mirrors: mirrors.report(query), ..Default::default() })
}

/// Runs on a reader thread, because `statvfs` can be slow and each partition's lock is taken.
fn describe_directories(call: &Call<'_>, reporters: &Reporters, out: &mut Outgoing) -> Result<(), RequestError> {
    let Reporters { replicas, storage, metadata, .. } = reporters;
    let request: DescribeLogDirsRequest<'_> = call.request()?;
    let topics = replicas.topics();
    let hosted = hosted_by_directory(&requested(request.topics.as_deref(), &topics), storage.directories().len());

    let disk = &**storage.env().disk();
    let cordoned = storage.effective_cordons(&metadata.image());
    let results = storage.directories().iter().zip(hosted).map(|(directory, topics)| {
        let mut result = describe(disk, &directory.absolute_path(), directory.is_offline(), topics);
        result.is_cordoned = cordoned.contains(&directory.index());
        result
    });
    call.respond(out, &DescribeLogDirsResponse { results: results.collect(), ..Default::default() })
}

/// The requested partitions that this broker hosts. `None` requests all.
fn requested<'t>(topics: Option<&[DescribableLogDirTopic<'_>]>, hosted: &'t Topics) -> Vec<&'t Arc<Partition>> {
    let Some(topics) = topics else { return hosted.partitions().collect() };

    let mut seen = FxHashSet::default();
    let mut requested = Vec::new();
    for topic in topics {
        let Some(hosted) = hosted.by_name(&topic.topic) else { continue };
        for &index in topic.partitions.iter() {
            if let Some(partition) = hosted.partition(index)
                && seen.insert(Arc::as_ptr(partition))
            {
                requested.push(partition);
            }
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
    let space = if is_offline { None } else { disk.space(dir).ok() };
    let Some(space) = space else {
        return DescribeLogDirsResult { error_code: ErrorCode::KAFKA_STORAGE_ERROR.0, log_dir, ..Default::default() };
    };

    let topics = hosted.into_iter().map(|(name, mut partitions)| {
        partitions.sort_by_key(|partition| partition.partition_index);
        DescribeLogDirsTopic { name: Cow::Borrowed(name), partitions }
    });
    let total_bytes = i64::try_from(space.total).unwrap_or(i64::MAX);
    let usable_bytes = i64::try_from(space.usable).unwrap_or(i64::MAX);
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
