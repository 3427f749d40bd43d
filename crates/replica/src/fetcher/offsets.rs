//! Asks a leader for the offsets and epochs at which its followers restart, and how far it has compacted.
//! One request covers all partitions.

use std::collections::BTreeMap;
use std::sync::Arc;

use milena_metadata::Endpoint;
use milena_protocol::ErrorCode;
use milena_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use milena_protocol::messages::offset_for_leader_epoch_request::{OffsetForLeaderPartition, OffsetForLeaderTopic};
use milena_protocol::messages::{ListOffsetsRequest, ListOffsetsResponse, OffsetForLeaderEpochRequest};
use milena_rpc::{Peer, RpcError};
use milena_types::{BrokerId, LeaderEpoch, Offset};

use crate::partition::follower::FetchPosition;
use crate::partition::{CompactionReport, Partition};

/// The first version with [`EARLIEST_PENDING_UPLOAD`]. An older leader gets its own highest.
const LIST_OFFSETS_VERSION: i16 = 11;
const OFFSET_FOR_LEADER_EPOCH_VERSION: i16 = 4;
/// The ListOffsets timestamps with a special meaning.
pub(super) const LATEST: i64 = -1;
pub(super) const EARLIEST: i64 = -2;
const EARLIEST_LOCAL: i64 = -4;
const EARLIEST_PENDING_UPLOAD: i64 = -6;

type Partitions = [(Arc<Partition>, FetchPosition)];
/// One result for each partition, in order.
type Results<T> = Vec<Result<T, ErrorCode>>;

#[derive(Clone, Copy)]
pub(super) struct OffsetAndEpoch {
    pub offset: Offset,
    pub epoch: LeaderEpoch,
}

/// Where a follower of a tiered partition restarts.
pub(super) struct TieredStart {
    pub log_start: Offset,
    /// The record before the first one to fetch; `None` if that is at the log start offset.
    pub last_remote: Option<OffsetAndEpoch>,
}

pub(super) struct LeaderOffsets<'f> {
    pub peer: &'f mut Peer,
    pub endpoint: &'f Endpoint,
    pub node_id: BrokerId,
}

impl LeaderOffsets<'_> {
    /// The leader's offsets at `timestamp`.
    pub(super) async fn list(
        &mut self,
        partitions: &Partitions,
        timestamp: i64,
    ) -> Result<Results<OffsetAndEpoch>, RpcError> {
        if partitions.is_empty() {
            return Ok(Vec::new());
        }
        let request = list_request(self.node_id, partitions, timestamp);
        let response = self.peer.call(&self.endpoint.host, self.endpoint.port, &request, LIST_OFFSETS_VERSION).await?;
        Ok(listed_offsets(partitions, &response.decode()?))
    }

    /// How far the leader's logs are compacted; `None` if it does not report that.
    pub(super) async fn compaction(
        &mut self,
        partitions: &Partitions,
    ) -> Result<Results<Option<CompactionReport>>, RpcError> {
        if partitions.is_empty() {
            return Ok(Vec::new());
        }
        let request = ListOffsetsRequest { include_compaction: true, ..list_request(self.node_id, partitions, LATEST) };
        let response = self.peer.call(&self.endpoint.host, self.endpoint.port, &request, LIST_OFFSETS_VERSION).await?;
        let response = response.decode()?;

        let mut reports = BTreeMap::new();
        for log in &response.compaction {
            let report = CompactionReport {
                sparse_to: Offset(log.sparse_to),
                expired_to: Offset(log.expired_to),
                unrecorded_to: Offset(log.unrecorded_to),
                clean_to: Offset(log.clean_to),
            };
            reports.insert((log.topic_id, log.partition), report);
        }
        let ends = partitions.iter().zip(listed_offsets(partitions, &response));
        Ok(ends.map(|((partition, _), end)| end.map(|_| reports.get(&partition.id()).copied())).collect())
    }

    /// Each follower restarts at the leader's local log start offset, or if it `skips_copied`, at the first offset that
    /// is not in tiered storage.
    pub(super) async fn tiered_starts(
        &mut self,
        partitions: &Partitions,
        skips_copied: &[bool],
    ) -> Result<Results<TieredStart>, RpcError> {
        let mut firsts = self.list(partitions, EARLIEST_LOCAL).await?;
        if skips_copied.contains(&true) {
            let pending = self.list(partitions, EARLIEST_PENDING_UPLOAD).await?;
            for ((first, pending), skips) in firsts.iter_mut().zip(pending).zip(skips_copied) {
                // A new leader does not know the offset yet, and an old one not the timestamp.
                if *skips
                    && let Ok(first) = first
                    && let Ok(pending) = pending
                    && pending.offset > first.offset
                {
                    *first = pending;
                }
            }
        }

        let previous = self.previous_epoch_ends(partitions, &firsts).await?;
        let log_starts = self.list(partitions, EARLIEST).await?;
        let all = log_starts.into_iter().zip(firsts).zip(previous);
        Ok(all.map(|((log_start, first), previous)| tiered_start(log_start?.offset, first?, previous)).collect())
    }

    /// The epoch before that of each offset, and its end.
    async fn previous_epoch_ends(
        &mut self,
        partitions: &Partitions,
        offsets: &Results<OffsetAndEpoch>,
    ) -> Result<Results<OffsetAndEpoch>, RpcError> {
        if partitions.is_empty() {
            return Ok(Vec::new());
        }

        let requested = partitions.iter().zip(offsets).map(|((partition, from), offset)| OffsetForLeaderPartition {
            partition: partition.index,
            current_leader_epoch: from.leader_epoch.0,
            leader_epoch: offset.map_or(0, |offset| offset.epoch.0.max(1) - 1),
        });
        let topics = by_topic(partitions, requested)
            .map(|(name, partitions)| OffsetForLeaderTopic { topic: name.into(), partitions });
        let request = OffsetForLeaderEpochRequest { replica_id: self.node_id.0, topics: topics.collect() };

        let Endpoint { host, port, .. } = self.endpoint;
        let response = self.peer.call(host, *port, &request, OFFSET_FOR_LEADER_EPOCH_VERSION).await?;
        let response = response.decode()?;

        let found = response.topics.iter().flat_map(|topic| {
            let partitions = topic.partitions.iter();
            partitions.map(|it| ((&*topic.topic, it.partition), checked(it.error_code, it.end_offset, it.leader_epoch)))
        });
        Ok(in_order(partitions, &found.collect::<BTreeMap<_, _>>()))
    }
}

fn list_request(node_id: BrokerId, partitions: &Partitions, timestamp: i64) -> ListOffsetsRequest<'_> {
    let requested = partitions.iter().map(|(partition, from)| ListOffsetsPartition {
        partition_index: partition.index,
        current_leader_epoch: from.leader_epoch.0,
        timestamp,
    });
    let topics =
        by_topic(partitions, requested).map(|(name, partitions)| ListOffsetsTopic { name: name.into(), partitions });
    ListOffsetsRequest { replica_id: node_id.0, topics: topics.collect(), ..Default::default() }
}

fn listed_offsets(partitions: &Partitions, response: &ListOffsetsResponse<'_>) -> Results<OffsetAndEpoch> {
    let found = response.topics.iter().flat_map(|topic| {
        let partitions = topic.partitions.iter();
        partitions.map(|it| ((&*topic.name, it.partition_index), checked(it.error_code, it.offset, it.leader_epoch)))
    });
    in_order(partitions, &found.collect::<BTreeMap<_, _>>())
}

fn tiered_start(
    log_start: Offset,
    first: OffsetAndEpoch,
    previous_end: Result<OffsetAndEpoch, ErrorCode>,
) -> Result<TieredStart, ErrorCode> {
    if first.offset <= log_start {
        return Ok(TieredStart { log_start, last_remote: None });
    }

    // The record before `first` has the previous epoch if that reaches up to `first`, and otherwise the same.
    let previous_end = previous_end?;
    let epoch = if previous_end.offset >= first.offset { previous_end.epoch } else { first.epoch };
    Ok(TieredStart { log_start, last_remote: Some(OffsetAndEpoch { offset: first.offset - 1, epoch }) })
}

fn by_topic<T>(partitions: &Partitions, requested: impl Iterator<Item = T>) -> impl Iterator<Item = (&str, Vec<T>)> {
    let mut topics: BTreeMap<&str, Vec<T>> = BTreeMap::new();
    for ((partition, _), requested) in partitions.iter().zip(requested) {
        topics.entry(&partition.topic.name).or_default().push(requested);
    }
    topics.into_iter()
}

fn checked(error_code: i16, offset: i64, epoch: i32) -> Result<OffsetAndEpoch, ErrorCode> {
    match ErrorCode(error_code) {
        ErrorCode::NONE if (0..i64::MAX).contains(&offset) => {
            Ok(OffsetAndEpoch { offset: Offset(offset), epoch: LeaderEpoch(epoch) })
        }
        ErrorCode::NONE => Err(ErrorCode::OFFSET_NOT_AVAILABLE),
        code => Err(code),
    }
}

fn in_order<T: Copy>(partitions: &Partitions, found: &BTreeMap<(&str, i32), Result<T, ErrorCode>>) -> Results<T> {
    let result = |partition: &Partition| found.get(&(partition.topic.name.as_str(), partition.index)).copied();
    let missing = Err(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
    partitions.iter().map(|(partition, _)| result(partition).unwrap_or(missing)).collect()
}
