//! ListOffsets. v1: one offset for a timestamp. v2: isolation level, throttle time. v4: leader epochs. v6: flexible.
//! v7: -3, the largest timestamp. v8: -4, the local log start. v9: -5, the last tiered offset. v10: timeout. v11: -6, the
//! first offset that waits for tiering.

use std::borrow::Cow;

use indexmap::IndexMap;
use milena_acl::Operation;
use milena_api::{defer, run_on};
use milena_log::{Log, LogError, LogView, TimestampOffset};
use milena_net::{Outgoing, Replies};
use milena_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsRequest};
use milena_protocol::messages::list_offsets_response::{
    ListOffsetsPartitionResponse, ListOffsetsResponse, ListOffsetsTopicResponse,
};
use milena_protocol::{ApiKey, ErrorCode};
use milena_records::Decompressor;
use milena_types::{LeaderEpoch, Offset};

use crate::guarded::{GuardedReplicas, GuardedTopics};
use crate::handlers::services::Readers;
use milena_api::ListenerKind;
use milena_api::{Api, Handler};
use milena_api::{Call, OwnedRequest, RequestError};
use milena_replica::partition::Partition;

type State = (GuardedReplicas, Readers);

/// Looks up a partition's offset by timestamp, or its earliest or latest offset.
pub(in crate::handlers) const API: Api<State> =
    Api::per_resource(ApiKey::LIST_OFFSETS, 1..=11, ListenerKind::Broker, Handler::MaybeDeferred(serve));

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
/// Maximum decompressed size of a batch that is searched for a timestamp, in bytes.
const MAX_DECOMPRESSED: usize = 256 << 20;

const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
const MAX_TIMESTAMP: i64 = -3;
const EARLIEST_LOCAL: i64 = -4;
const LATEST_TIERED: i64 = -5;
const EARLIEST_PENDING_UPLOAD: i64 = -6;

/// Responds inline unless a lookup has to read log files. Such requests go to a reader thread.
fn serve(call: &Call<'_>, (replicas, readers): &State, replies: &mut Replies<'_>) -> Result<(), RequestError> {
    let request: ListOffsetsRequest<'_> = call.request()?;
    let mut requested = request.topics.iter().flat_map(|topic| &topic.partitions);
    if !requested.any(|requested| is_in_records(requested.timestamp)) {
        return replies.try_ready(|out| handle(call, &request, replicas, out));
    }
    let request = OwnedRequest::new(call, replies);
    let search =
        |call: &Call<'_>, replicas: &GuardedReplicas, out: &mut Outgoing| handle(call, &call.request()?, replicas, out);
    defer(run_on(&readers.0, request, replicas, search), replies);
    Ok(())
}

fn handle(
    call: &Call<'_>,
    request: &ListOffsetsRequest<'_>,
    replicas: &GuardedReplicas,
    out: &mut Outgoing,
) -> Result<(), RequestError> {
    let topics = replicas.topics(&call.session.caller, Operation::Describe);
    call.respond(out, &response(request, call.header.version, &topics))
}

fn response<'r>(
    request: &'r ListOffsetsRequest<'r>,
    version: i16,
    topics: &GuardedTopics<'_>,
) -> ListOffsetsResponse<'r> {
    let results = match Bound::of(request) {
        Some(bound) => {
            let (needs_leader, decompressor) = (request.replica_id != DEBUGGING, Decompressor::new(MAX_DECOMPRESSED));
            let mut lookup = Lookup { version, bound, needs_leader, decompressor };
            result(request, &mut lookup, topics)
        }
        None => fail(request),
    };
    ListOffsetsResponse { topics: results, ..Default::default() }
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
    let results = requested.into_iter().map(|(name, partitions)| {
        let hosted = topics.by_name(name);
        let result = |(index, requested): (i32, Result<&ListOffsetsPartition, ErrorCode>)| match requested {
            _ if hosted.err() == Some(ErrorCode::TOPIC_AUTHORIZATION_FAILED) => {
                failed(index, ErrorCode::TOPIC_AUTHORIZATION_FAILED)
            }
            Ok(requested) => {
                let partition = hosted.and_then(|topic| topic.replica(index));
                lookup.result(requested, partition.map(|partition| &**partition))
            }
            Err(error) => failed(index, error),
        };
        let partitions = partitions.into_iter().map(result).collect();
        ListOffsetsTopicResponse { name: Cow::Borrowed(name), partitions }
    });
    results.collect()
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

/// State shared by the lookups of one request.
struct Lookup {
    version: i16,
    bound: Bound,
    needs_leader: bool,
    decompressor: Decompressor,
}

impl Lookup {
    fn result(
        &mut self,
        requested: &ListOffsetsPartition,
        partition: Result<&Partition, ErrorCode>,
    ) -> ListOffsetsPartitionResponse {
        let found = match self.find(requested, partition) {
            Ok(Some(found)) => found,
            Ok(None) => return failed(requested.partition_index, ErrorCode::NONE),
            Err(error) => return failed(requested.partition_index, error),
        };
        ListOffsetsPartitionResponse {
            partition_index: requested.partition_index,
            error_code: ErrorCode::NONE.0,
            timestamp: found.timestamp,
            offset: found.offset.0,
            leader_epoch: if self.version < FIRST_LEADER_EPOCH_VERSION {
                -1
            } else {
                LeaderEpoch::to_wire(found.leader_epoch)
            },
        }
    }

    /// `None` when there is no such record.
    fn find(
        &mut self,
        requested: &ListOffsetsPartition,
        partition: Result<&Partition, ErrorCode>,
    ) -> Result<Option<TimestampOffset>, ErrorCode> {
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
        // Before the high watermark is loaded.
        let is_current = self.check_high_watermark(partition);
        match requested.timestamp {
            LATEST => {
                is_current?;
                let (offset, leader_epoch) = (self.bound.offset(partition), Some(partition.leader_epoch()));
                Ok(Some(TimestampOffset { timestamp: -1, offset, leader_epoch }))
            }
            EARLIEST | EARLIEST_LOCAL => {
                let log = partition.log();
                // A consumer resets to this offset, so it must be readable. A follower takes it as its log start offset.
                let has_remote = requested.timestamp == EARLIEST && matches!(self.bound, Bound::LogEnd);
                let offset = if has_remote { log.log_start_offset() } else { log.local_log_start_offset() };
                let leader_epoch = log.epoch_for_offset(offset);
                Ok(Some(TimestampOffset { timestamp: -1, offset, leader_epoch }))
            }
            LATEST_TIERED | EARLIEST_PENDING_UPLOAD => Ok(None),
            timestamp => self.find_record(timestamp, partition)?.map_or(is_current.map(|()| None), |it| Ok(Some(it))),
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

    /// Finds a record by timestamp, if it is visible to the client.
    fn find_record(&mut self, timestamp: i64, partition: &Partition) -> Result<Option<TimestampOffset>, ErrorCode> {
        let limit = self.bound.offset(partition);
        let expected = Some(timestamp).filter(|&timestamp| timestamp != MAX_TIMESTAMP);
        let view = |log: &Log| log.view_since(expected);
        let found = partition.read_optimistically(view, |view| self.search(expected, view)).0;
        let found = found.and_then(|found| {
            partition.check_intact(found.filter(|_| expected.is_some()).map(|it| it.offset)).map(|()| found)
        });
        Ok(found.map_err(|error| code_of(partition, &error))?.filter(|found| found.offset < limit))
    }

    fn search(&mut self, expected: Option<i64>, view: &LogView) -> Result<Option<TimestampOffset>, LogError> {
        match expected {
            Some(timestamp) => view.offset_for_timestamp(timestamp, &mut self.decompressor),
            None => view.max_timestamp_offset(&mut self.decompressor),
        }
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
        LogError::Corrupt { .. } if partition.may_be_repaired() => partition.failure_error(),
        LogError::BadRecord { .. } => ErrorCode::INVALID_RECORD,
        _ => ErrorCode::UNKNOWN_SERVER_ERROR,
    }
}

#[cfg(test)]
mod tests;
