//! Single Fetch requests to a partition's leader, for what a consumer would hide.

use std::ops::RangeInclusive;

use milena_client::admin::OffsetSpec;
use milena_client::{Admin, Error, Target, TopicPartition, check};
use milena_protocol::ErrorCode;
use milena_protocol::messages::fetch_request::{FetchPartition, FetchRequest, FetchTopic};
use milena_protocol::messages::fetch_response::PartitionData;

/// The last version of Fetch in which a leader cannot refer to a follower. Kafka has it from 2.1 on.
pub(crate) const FETCH_VERSION: i16 = 10;

/// The offset up to which the leader serves records: its high watermark, or with `is_committed` its last stable offset.
/// Unlike ListOffsets, this works while the leader cannot confirm that it still leads, so a successor may have more.
///
/// # Errors
/// The leader does not respond, or rejects the request.
pub async fn served_end(admin: &Admin, partition: &TopicPartition, is_committed: bool) -> Result<i64, Error> {
    let mut starts = admin.list_offsets(vec![(partition.clone(), OffsetSpec::EarliestLocal)]).await;
    let (_, start) = starts.pop().ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;

    let end = |data: &PartitionData<'_>| Ok(if is_committed { data.last_stable_offset } else { data.high_watermark });
    fetch(admin, partition, start?.offset.unwrap_or(0), 0..=1, end).await
}

/// Fetches so many `bytes` or one batch from `fetch_offset`, and passes the partition's part of the response to `read`.
pub(crate) async fn fetch<T>(
    admin: &Admin,
    partition: &TopicPartition,
    fetch_offset: i64,
    bytes: RangeInclusive<i32>,
    read: impl Fn(&PartitionData<'_>) -> Result<T, Error>,
) -> Result<T, Error> {
    let index = partition.partition;
    let (min_bytes, partition_max_bytes) = bytes.into_inner();
    let asked = FetchPartition { partition: index, fetch_offset, partition_max_bytes, ..Default::default() };
    let topic = FetchTopic { topic: (*partition.topic).into(), partitions: vec![asked], ..Default::default() };
    let request = FetchRequest { max_wait_ms: 500, min_bytes, topics: vec![topic], ..Default::default() };
    let call = admin.client().call(Target::Leader(&partition.topic, index), &request).versions(..=FETCH_VERSION);
    let read = call.read(|response| {
        check(response.error_code, None)?;
        // A throttled response has no partitions.
        let data = response.responses.iter().flat_map(|topic| &topic.partitions).next();
        let data = data.ok_or(ErrorCode::THROTTLING_QUOTA_EXCEEDED)?;
        check(data.error_code, None)?;
        read(data)
    });
    read.await
}
