//! Reads the records below the high watermark, and notices divergence.

use std::time::Duration;

use bytes::Bytes;
use milena_io::FileExt;
use milena_protocol::messages::fetch_request::{FetchPartition, FetchRequest, FetchTopic};
use milena_protocol::messages::fetch_response::PartitionData;
use milena_protocol::{ErrorCode, Uuid};
use milena_replica::replicas::Replicas;
use milena_rpc::RpcError;
use milena_types::{BrokerId, LeaderEpoch, Offset};

use super::TopicClient;
use crate::controller_channel::check;
use crate::sender::BrokerLink;

/// The first version with topic ids.
const VERSION: i16 = 13;

/// A `read_uncommitted` fetch from partitions of one topic.
pub struct Fetch {
    /// The id of the topic.
    pub topic_id: Uuid,
    /// The partitions.
    pub positions: Vec<FetchPosition>,
    /// How long the leader waits for a record. The direct route does not wait.
    pub max_wait: Duration,
    /// Limit on a response. The direct route has none.
    pub max_bytes: i32,
    /// Limit on the records of one partition.
    pub max_partition_bytes: i32,
}

/// A reader's position in a partition.
pub struct FetchPosition {
    /// The partition index.
    pub index: i32,
    /// The epoch that the leader must be in.
    pub leader_epoch: LeaderEpoch,
    /// The next offset to read.
    pub offset: Offset,
    /// The epoch of the last batch that was read.
    pub last_epoch: Option<LeaderEpoch>,
    /// An earlier high watermark of this leader, at which the direct route stops.
    pub end: Option<Offset>,
}

/// The result for one partition.
#[derive(Debug, PartialEq, Eq)]
pub struct Fetched {
    /// The partition index.
    pub index: i32,
    /// Unverified batches, the last of which may be partial. OFFSET_OUT_OF_RANGE if the log does not continue one that
    /// ends at the position.
    pub records: Result<Bytes, ErrorCode>,
}

impl TopicClient {
    /// Fetches from a leader. A throttled response has no partitions. The direct route blocks on the disk.
    ///
    /// # Errors
    /// When there is no valid response, or the whole request has failed.
    pub async fn fetch(&self, leader: BrokerId, fetch: &Fetch) -> Result<Vec<Fetched>, RpcError> {
        let Some(replicas) = self.direct(leader) else {
            return self.with_link(leader, async |link| request(link, fetch).await).await;
        };
        Ok(fetch.positions.iter().map(|it| Fetched { index: it.index, records: local(replicas, fetch, it) }).collect())
    }
}

fn local(replicas: &Replicas, fetch: &Fetch, position: &FetchPosition) -> Result<Bytes, ErrorCode> {
    let FetchPosition { index, leader_epoch, offset, last_epoch, end } = *position;
    let leader = replicas.topics().by_id(fetch.topic_id).ok_or(ErrorCode::UNKNOWN_TOPIC_ID)?.replica(index).cloned()?;
    leader.check_leader(Some(leader_epoch))?;
    let end = match end {
        Some(end) => end,
        // The position may be above it without having diverged.
        None if leader.is_high_watermark_stale() => return Err(ErrorCode::OFFSET_NOT_AVAILABLE),
        None => leader.high_watermark(),
    };
    let diverging = last_epoch.map_or(Ok(None), |epoch| leader.diverging_epoch(epoch, offset))?;
    if diverging.is_some() || !(leader.log_start_offset()..=end).contains(&offset) {
        return Err(ErrorCode::OFFSET_OUT_OF_RANGE);
    }
    let slice = leader.read_written(offset, fetch.max_partition_bytes as usize, end).map_err(|error| {
        leader.note_error(&error);
        leader.failure_error()
    })?;
    let Some(slice) = slice else { return Ok(Bytes::new()) };
    let mut bytes = vec![0; slice.len];
    slice.file.read_exact_at(&mut bytes, slice.position).map_err(|_| leader.failure_error())?;
    Ok(bytes.into())
}

async fn request(link: &mut BrokerLink, fetch: &Fetch) -> Result<Vec<Fetched>, RpcError> {
    let partitions = fetch.positions.iter().map(|position| FetchPartition {
        partition: position.index,
        current_leader_epoch: position.leader_epoch.0,
        fetch_offset: position.offset.0,
        last_fetched_epoch: LeaderEpoch::to_wire(position.last_epoch),
        partition_max_bytes: fetch.max_partition_bytes,
        ..FetchPartition::default()
    });
    let request = FetchRequest {
        max_wait_ms: i32::try_from(fetch.max_wait.as_millis()).unwrap_or(i32::MAX),
        min_bytes: 1,
        max_bytes: fetch.max_bytes,
        topics: vec![FetchTopic {
            topic_id: fetch.topic_id,
            partitions: partitions.collect(),
            ..FetchTopic::default()
        }],
        ..FetchRequest::default()
    };
    let response = link.call(&request, VERSION).await?;
    let decoded = response.decode()?;
    link.note_response(&decoded);
    check(decoded.error_code)?;
    let partitions = decoded.responses.iter().flat_map(|topic| &topic.partitions);
    Ok(partitions.map(|it| Fetched { index: it.partition_index, records: records(it, response.frame()) }).collect())
}

fn records(data: &PartitionData<'_>, frame: &Bytes) -> Result<Bytes, ErrorCode> {
    check(data.error_code)?;
    if data.diverging_epoch.end_offset >= 0 {
        return Err(ErrorCode::OFFSET_OUT_OF_RANGE);
    }
    Ok(frame.slice_ref(data.records.map_or(&[], |records| records.bytes())))
}
