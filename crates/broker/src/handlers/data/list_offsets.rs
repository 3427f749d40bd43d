//! ListOffsets. v1: one offset for a timestamp. v2: isolation level, throttle time. v4: leader epochs. v6: flexible.
//! v7: -3, the largest timestamp. v8: -4, the local log start. v9: -5, the last tiered offset. v10: timeout. v11: -6, the
//! first offset that waits for tiering. Milena's tagged fields can request [`times`] instead.

mod times;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use indexmap::IndexMap;
use milena_acl::Operation;
use milena_api::{defer, frame};
use milena_log::{Log, LogError, LogView, TimestampOffset};
use milena_net::{Outgoing, Replies};
use milena_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsRequest};
use milena_protocol::messages::list_offsets_response::{
    CompactedLog, ListOffsetsPartitionResponse, ListOffsetsResponse, ListOffsetsTopicResponse,
};
use milena_protocol::{ApiKey, ErrorCode};
use milena_remote::read::ReadError;
use milena_replica::millis::millis;
use milena_types::{LeaderEpoch, Offset};

use crate::ages::Ages;
use crate::failover::{Failover, POLL_INTERVAL, Resolution};
use crate::guarded::{GuardedCoordinators, GuardedEnv, GuardedReplicas, GuardedTopics};
use crate::handlers::services::{Readers, RemoteReader};
use milena_api::ListenerKind;
use milena_api::{Api, Cost, Handler};
use milena_api::{Call, OwnedRequest, RequestError};
use milena_replica::partition::{Partition, decompressor};

type State = (GuardedReplicas, Readers, RemoteReader, Arc<Ages>, (Arc<Failover>, Arc<GuardedCoordinators>), GuardedEnv);

/// Looks up a partition's offset by timestamp, or its earliest or latest offset.
pub(in crate::handlers) const API: Api<State> =
    Api::per_resource(ApiKey::LIST_OFFSETS, 1..=11, ListenerKind::Broker, Cost::Size, Handler::MaybeDeferred(serve));

/// First version that returns leader epochs.
const FIRST_LEADER_EPOCH_VERSION: i16 = 4;
/// The client does not know the current leader epoch.
const NO_EPOCH: i32 = -1;
/// The replica id that a consumer sends.
const CONSUMER: i32 = -1;
/// The replica id of a tool that may also ask followers.
const DEBUGGING: i32 = -2;
/// First version whose clients know OFFSET_NOT_AVAILABLE.
const FIRST_NOT_AVAILABLE_VERSION: i16 = 5;

const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
const MAX_TIMESTAMP: i64 = -3;
const EARLIEST_LOCAL: i64 = -4;
const LATEST_TIERED: i64 = -5;
const EARLIEST_PENDING_UPLOAD: i64 = -6;

/// The partitions that may have another leader, by the name of their topic.
type Unconfirmed = BTreeMap<String, BTreeSet<i32>>;

/// Responds inline unless a lookup has to read records, or its result depends on whether this broker still leads.
fn serve(call: &Call<'_>, state: &State, replies: &mut Replies<'_>) -> Result<(), RequestError> {
    let request: ListOffsetsRequest<'_> = call.request()?;
    if !request.positions.is_empty() || request.only_timestamps {
        times::serve(call, &request, state, replies);
        return Ok(());
    }

    let doubted = doubted(call, &request, state);
    if !doubted.is_empty() {
        defer(Box::pin(serve_confirmed(OwnedRequest::new(call, replies), state.clone(), doubted)), replies);
    } else if needs_search(&request) {
        defer(Box::pin(serve_search(OwnedRequest::new(call, replies), state.clone(), Unconfirmed::new())), replies);
    } else {
        return replies.try_ready(|out| call.respond(out, &handle(call, &request, state).0));
    }
    Ok(())
}

fn needs_search(request: &ListOffsetsRequest<'_>) -> bool {
    request.topics.iter().flat_map(|topic| &topic.partitions).any(|requested| is_in_records(requested.timestamp))
}

/// The requested partitions that may have a successor. An application that reads up to a former leader's end offset would
/// miss committed records. A former leader's start offset does no harm. The lease proves nothing here, because only
/// coordinators wait for it.
fn doubted(call: &Call<'_>, request: &ListOffsetsRequest<'_>, state: &State) -> Vec<Arc<Partition>> {
    let (replicas, .., (failover, _), _) = state;
    if request.replica_id != CONSUMER || !failover.needs_lease() {
        return Vec::new();
    }

    let topics = replicas.topics(&call.session.caller, Operation::Describe);
    let mut doubted = Vec::new();
    for topic in &request.topics {
        let ends = topic.partitions.iter().filter(|it| !matches!(it.timestamp, EARLIEST | EARLIEST_LOCAL));
        let led = ends.flat_map(|it| topics.by_name(&topic.name)?.leader(it.partition_index));
        doubted.extend(led.filter(|partition| partition.has_followers()).cloned());
    }

    doubted.sort_unstable_by_key(|partition| partition.id());
    doubted.dedup_by_key(|partition| partition.id());
    doubted
}

/// Waits until the leaderships are confirmed: by a round trip to the followers, or else by the controller.
async fn serve_confirmed(
    request: OwnedRequest,
    state: State,
    doubted: Vec<Arc<Partition>>,
) -> Result<Outgoing, RequestError> {
    let (.., (failover, coordinators), env) = &state;
    let clock = env.clock();
    let doubt = failover.doubt(clock.monotonic());
    let doubted = coordinators.successors().unconfirmed(doubted).await;

    let mut doubted = Vec::from_iter(doubted.into_iter().map(|partition| (partition, doubt)));
    let mut unconfirmed = Unconfirmed::new();
    loop {
        doubted.retain_mut(|(partition, doubt)| {
            let resolution = failover.confirm(doubt, partition, &*clock);
            // Nobody else can serve the records of the last broker, and many readers first ask for their end.
            if resolution == Some(Resolution::TimedOut) && !failover.is_last_broker() {
                unconfirmed.entry(partition.topic.name.to_string()).or_default().insert(partition.index);
            }
            resolution.is_none()
        });
        if doubted.is_empty() {
            break;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }

    let call = request.call();
    let decoded = call.request()?;
    if unconfirmed.is_empty() && !needs_search(&decoded) {
        return frame(|out| call.respond(out, &handle(&call, &decoded, &state).0));
    }
    serve_search(request, state, unconfirmed).await
}

/// Searches the local logs on a reader thread. No thread waits for the searches in tiered storage (KIP-1075).
async fn serve_search(request: OwnedRequest, state: State, unconfirmed: Unconfirmed) -> Result<Outgoing, RequestError> {
    let Readers(readers) = state.1.clone();
    let local = readers.call(move || {
        let call = request.call();
        let decoded = call.request()?;
        let (response, searches) = call.session.throttle.timed(|| handle(&call, &decoded, &state));

        // The response must stop borrowing from the request, because both leave this thread.
        let topics = response.topics.into_iter().map(|ListOffsetsTopicResponse { name, partitions }| {
            ListOffsetsTopicResponse { name: Cow::Owned(name.into_owned()), partitions }
        });
        let response =
            ListOffsetsResponse { topics: topics.collect(), compaction: response.compaction, ..Default::default() };
        Ok::<_, RequestError>((request, response, searches))
    });
    let (request, mut response, mut searches) = local.await.ok_or(RequestError::Abandoned)??;

    // The remote searches are queued in the order of the response. Each replaces its partition's local result.
    let call = request.call();
    for topic in &mut response.topics {
        for data in &mut topic.partitions {
            let is_next = |(partition, _): &mut RemoteSearch| {
                partition.topic.name == topic.name && partition.index == data.partition_index
            };
            if let Some((_, search)) = searches.pop_front_if(is_next) {
                *data = partition_response(data.partition_index, search.await, call.header.version);
            }
            if unconfirmed.get(&*topic.name).is_some_and(|partitions| partitions.contains(&data.partition_index)) {
                *data = failed(data.partition_index, ErrorCode::NOT_LEADER_OR_FOLLOWER);
            }
        }
    }
    frame(|out| call.respond(out, &response))
}

/// The result of a lookup; `None` when there is no such record.
type Found = Result<Option<TimestampOffset>, ErrorCode>;

/// A running search whose result replaces that of its partition.
type RemoteSearch = (Arc<Partition>, BoxFuture<'static, Found>);

fn handle<'r>(
    call: &Call<'_>,
    request: &'r ListOffsetsRequest<'r>,
    (replicas, _, remote, ..): &State,
) -> (ListOffsetsResponse<'r>, VecDeque<RemoteSearch>) {
    // A follower asks for the compaction, and a leader checks its followers' epochs. Replication needs no permission on the
    // topic.
    let is_replication = request.include_compaction || request.replica_id == DEBUGGING;
    let caller = &call.session.caller;
    let topics = if is_replication && caller.may_on_cluster(Operation::ClusterAction) {
        replicas.for_follower(caller.cluster(Operation::ClusterAction).ok().as_ref())
    } else {
        replicas.topics(caller, Operation::Describe)
    };
    response(request, call.header.version, &topics, remote)
}

/// The response from the local logs, and the remote searches in its order.
fn response<'r>(
    request: &'r ListOffsetsRequest<'r>,
    version: i16,
    topics: &GuardedTopics<'_>,
    remote: &RemoteReader,
) -> (ListOffsetsResponse<'r>, VecDeque<RemoteSearch>) {
    let Some(bound) = Bound::of(request) else {
        return (ListOffsetsResponse { topics: fail(request), ..Default::default() }, VecDeque::new());
    };

    let mut lookup = Lookup::new(request, version, bound, remote);
    let results = result(request, &mut lookup, topics);
    let compaction = if request.include_compaction { compaction(&results, topics) } else { Vec::new() };
    (ListOffsetsResponse { topics: results, compaction, ..Default::default() }, lookup.searches)
}

/// How far the partitions without an error are compacted. A follower asks for it before it copies a gap.
fn compaction(results: &[ListOffsetsTopicResponse<'_>], topics: &GuardedTopics<'_>) -> Vec<CompactedLog> {
    let mut logs = Vec::new();
    for topic in results {
        let Ok(hosted) = topics.by_name(&topic.name) else { continue };
        for result in topic.partitions.iter().filter(|result| result.error_code == ErrorCode::NONE.0) {
            let Ok(partition) = hosted.replica(result.partition_index) else { continue };
            let report = partition.compaction().report();
            logs.push(CompactedLog {
                topic_id: partition.topic.id,
                partition: partition.index,
                sparse_to: report.sparse_to.0,
                expired_to: report.expired_to.0,
                unrecorded_to: report.unrecorded_to.0,
                clean_to: report.clean_to.0,
            });
        }
    }
    logs
}

/// Upper bound on the offsets visible to the client.
#[derive(Clone, Copy)]
enum Bound {
    /// Up to the last record that the whole ISR has.
    HighWatermark,
    /// Up to the first open transaction.
    LastStableOffset,
    /// Up to the end of the log.
    LogEnd,
}

impl Bound {
    /// `None` for an invalid isolation level.
    fn of(request: &ListOffsetsRequest<'_>) -> Option<Self> {
        match request.isolation_level {
            0 | 1 if request.replica_id != CONSUMER => Some(Self::LogEnd),
            0 => Some(Self::HighWatermark),
            1 => Some(Self::LastStableOffset),
            _ => None,
        }
    }

    fn offset(self, partition: &Partition) -> Offset {
        match self {
            Self::HighWatermark => partition.high_watermark(),
            Self::LastStableOffset => partition.last_stable_offset(),
            Self::LogEnd => partition.log_end_offset(),
        }
    }
}

/// One result per partition, grouped by topic. A partition that is named twice gets INVALID_REQUEST.
fn result<'r>(
    request: &'r ListOffsetsRequest<'r>,
    lookup: &mut Lookup,
    topics: &GuardedTopics<'_>,
) -> Vec<ListOffsetsTopicResponse<'r>> {
    let mut requested: IndexMap<&str, IndexMap<i32, Result<&ListOffsetsPartition, ErrorCode>>> = IndexMap::new();
    for topic in request.topics.iter().filter(|topic| !topic.partitions.is_empty()) {
        let partitions = requested.entry(&*topic.name).or_default();
        for partition in &topic.partitions {
            let named = partitions.entry(partition.partition_index);
            named.and_modify(|requested| *requested = Err(ErrorCode::INVALID_REQUEST)).or_insert(Ok(partition));
        }
    }

    let mut results = Vec::with_capacity(requested.len());
    for (name, partitions) in requested {
        let hosted = topics.by_name(name);
        let is_denied = hosted.err() == Some(ErrorCode::TOPIC_AUTHORIZATION_FAILED);
        let partitions = partitions.into_iter().map(|(index, requested)| match requested {
            _ if is_denied => failed(index, ErrorCode::TOPIC_AUTHORIZATION_FAILED),
            Ok(requested) => {
                let partition = hosted.and_then(|topic| topic.replica(index));
                partition_response(index, lookup.find(requested, partition), lookup.version)
            }
            Err(error) => failed(index, error),
        });
        results.push(ListOffsetsTopicResponse { name: Cow::Borrowed(name), partitions: partitions.collect() });
    }
    results
}

/// Fails every requested partition.
fn fail<'r>(request: &'r ListOffsetsRequest<'r>) -> Vec<ListOffsetsTopicResponse<'r>> {
    let rejected =
        |requested: &ListOffsetsPartition| failed(requested.partition_index, ErrorCode::UNKNOWN_SERVER_ERROR);
    let topics = request.topics.iter().map(|topic| ListOffsetsTopicResponse {
        name: Cow::Borrowed(&topic.name),
        partitions: topic.partitions.iter().map(rejected).collect(),
    });
    topics.collect()
}

fn failed(partition_index: i32, error: ErrorCode) -> ListOffsetsPartitionResponse {
    ListOffsetsPartitionResponse { partition_index, error_code: error.0, timestamp: -1, offset: -1, leader_epoch: -1 }
}

fn partition_response(partition_index: i32, found: Found, version: i16) -> ListOffsetsPartitionResponse {
    match found {
        Ok(Some(found)) => ListOffsetsPartitionResponse {
            partition_index,
            error_code: ErrorCode::NONE.0,
            timestamp: found.timestamp,
            offset: found.offset.0,
            leader_epoch: LeaderEpoch::to_wire(found.leader_epoch.filter(|_| version >= FIRST_LEADER_EPOCH_VERSION)),
        },
        Ok(None) => failed(partition_index, ErrorCode::NONE),
        Err(error) => failed(partition_index, error),
    }
}

/// State shared by the lookups of one request.
struct Lookup {
    version: i16,
    bound: Bound,
    needs_leader: bool,
    remote: RemoteReader,
    /// The request's limit for remote searches.
    timeout: Option<Duration>,
    searches: VecDeque<RemoteSearch>,
}

impl Lookup {
    fn new(request: &ListOffsetsRequest<'_>, version: i16, bound: Bound, remote: &RemoteReader) -> Self {
        Self {
            version,
            bound,
            needs_leader: request.replica_id != DEBUGGING,
            remote: remote.clone(),
            timeout: (request.timeout_ms > 0).then(|| millis(request.timeout_ms)),
            searches: VecDeque::new(),
        }
    }

    fn find(&mut self, requested: &ListOffsetsPartition, partition: Result<&Arc<Partition>, ErrorCode>) -> Found {
        if !is_served(requested.timestamp, self.version) {
            return Err(ErrorCode::UNSUPPORTED_VERSION);
        }
        let partition = partition?;
        if requested.current_leader_epoch != NO_EPOCH {
            partition.check_leader_epoch(LeaderEpoch(requested.current_leader_epoch))?;
        }
        if self.needs_leader {
            partition.check_leader(None)?;
        }

        // This check precedes the load of the high watermark, which could otherwise catch up between the two.
        let is_current = self.check_high_watermark(partition);
        match requested.timestamp {
            LATEST => {
                is_current?;
                let offset = self.bound.offset(partition);
                let leader_epoch = Some(partition.leader_epoch());
                Ok(Some(TimestampOffset { timestamp: -1, offset, leader_epoch }))
            }
            timestamp if is_in_records(timestamp) => self.find_record(timestamp, partition, is_current),
            timestamp => {
                let log = partition.log();
                let found =
                    |offset| TimestampOffset { timestamp: -1, offset, leader_epoch: log.epoch_for_offset(offset) };
                Ok(self.tier_boundary(timestamp, &log, self.bound.offset(partition)).map(found))
            }
        }
    }

    /// An offset at which the local or the remote tier begins or ends. The client sees the records below `limit`.
    fn tier_boundary(&self, timestamp: i64, log: &Log, limit: Offset) -> Option<Offset> {
        let is_follower = matches!(self.bound, Bound::LogEnd);
        let log_start = log.log_start_offset();
        let is_all_local = log_start == log.local_log_start_offset();
        match timestamp {
            // A consumer resets to this offset, so it must be readable. A follower takes it as its log start offset.
            EARLIEST if is_follower || self.remote.0.is_some() => Some(log_start),
            EARLIEST | EARLIEST_LOCAL => Some(log.local_log_start_offset()),
            _ if log.config().tiering.is_none() => None,
            LATEST_TIERED => log.highest_remote_offset(),
            _ => {
                let pending = log.highest_remote_offset().map(|highest| log_start.max(highest + 1));
                // A new follower starts there even if no record waits.
                pending
                    .or(is_all_local.then_some(log_start))
                    .filter(|offset| *offset < limit || (is_follower && !is_all_local))
            }
        }
    }

    /// A consumer must not see the end of a partition move backwards after a change of leader (KIP-207).
    fn check_high_watermark(&self, partition: &Partition) -> Result<(), ErrorCode> {
        match self.bound {
            Bound::LogEnd => Ok(()),
            _ if !partition.is_high_watermark_stale() => Ok(()),
            _ if self.version < FIRST_NOT_AVAILABLE_VERSION => Err(ErrorCode::LEADER_NOT_AVAILABLE),
            _ => Err(ErrorCode::OFFSET_NOT_AVAILABLE),
        }
    }

    /// Finds a record by timestamp, if it is visible to the client. If there is none, `is_current` is the result.
    fn find_record(&mut self, timestamp: i64, partition: &Arc<Partition>, is_current: Result<(), ErrorCode>) -> Found {
        let limit = self.bound.offset(partition);
        let expected = Some(timestamp).filter(|&timestamp| timestamp != MAX_TIMESTAMP);
        let local = Self::search_local(expected, partition).map_err(|error| code_of(partition, &error))?;
        let visible = move |found: Option<TimestampOffset>| match found {
            Some(found) if found.offset < limit => Ok(Some(found)),
            _ => is_current.map(|()| None),
        };

        // The result of a remote search replaces the local one in `serve_search`.
        if let Some(reader) = self.remote.0.as_ref().filter(|_| partition.has_remote_records()) {
            let search = reader.find_timestamp(partition, expected, local, self.timeout);
            let search = async move {
                match search.await {
                    Ok(found) => visible(found),
                    Err(ReadError::TimedOut) => Err(ErrorCode::REQUEST_TIMED_OUT),
                    Err(error) => Err(error.code()),
                }
            };
            self.searches.push_back((Arc::clone(partition), Box::pin(search)));
        }
        visible(local)
    }

    /// Searches the local log for the first record from the `expected` timestamp on, or else for the largest timestamp.
    fn search_local(expected: Option<i64>, partition: &Partition) -> Result<Option<TimestampOffset>, LogError> {
        let mut decompressor = decompressor(partition);
        let search = |view: &LogView| match expected {
            Some(timestamp) => view.offset_for_timestamp(timestamp, &mut decompressor),
            None => view.max_timestamp_offset(&mut decompressor),
        };
        let found = partition.read_view(|log: &Log| log.view_since(expected), search)?;

        // A damaged range may hide a better match: one before the record found, or anywhere for the largest timestamp.
        let searched_to = found.filter(|_| expected.is_some()).map(|found| found.offset);
        partition.repair().check_intact(searched_to)?;
        Ok(found)
    }
}

/// Whether the lookup has to search the records.
fn is_in_records(timestamp: i64) -> bool {
    timestamp >= 0 || timestamp == MAX_TIMESTAMP
}

/// Whether `version` supports this timestamp. Negative timestamps are special values.
fn is_served(timestamp: i64, version: i16) -> bool {
    match timestamp {
        LATEST | EARLIEST => true,
        MAX_TIMESTAMP => version >= 7,
        EARLIEST_LOCAL => version >= 8,
        LATEST_TIERED => version >= 9,
        EARLIEST_PENDING_UPLOAD => version >= 11,
        timestamp => timestamp >= 0,
    }
}

fn code_of(partition: &Partition, error: &LogError) -> ErrorCode {
    tracing::error!(%partition, %error, "a timestamp can't be looked up");
    partition.note_error(error);
    match error {
        LogError::Io { .. } | LogError::Damaged { .. } => partition.failure_error(),
        LogError::Corrupt { .. } if partition.repair().may_be_repaired() => partition.failure_error(),
        LogError::BadRecord { .. } => ErrorCode::INVALID_RECORD,
        _ => ErrorCode::UNKNOWN_SERVER_ERROR,
    }
}

#[cfg(test)]
mod tests;
