//! Reads and appends batches.

use std::iter::once;
use std::sync::Arc;

use milena_io::FileExt;
use milena_metadata::SCHEMAS_TOPIC;
use milena_peers::controller_channel::check;
use milena_protocol::messages::fetch_request::{FetchPartition, FetchRequest, FetchTopic};
use milena_protocol::messages::produce_request::{PartitionProduceData, ProduceRequest, TopicProduceData};
use milena_protocol::{ErrorCode, Records};
use milena_records::{AnyBatch, Decompressor, any_batches};
use milena_remote::catalog::EndOffset;
use milena_replica::partition::{DelayedOperation, Partition};
use milena_rpc::RpcError;
use milena_types::{LeaderEpoch, Offset};

use super::{Leader, SchemasTopic};
use crate::purgatory::Waiting;

/// The first version of both Fetch and Produce with topic ids.
const VERSION: i16 = 13;
const MAX_READ_BYTES: i32 = 1 << 20;
const FETCH_WAIT_MS: i32 = 500;
/// How long the leader waits for the ISR.
const PRODUCE_TIMEOUT_MS: i32 = 10_000;

impl SchemasTopic {
    /// Limit on the decompressed size of a batch.
    pub(crate) const MAX_BATCH_BYTES: usize = 64 << 20;

    /// Reads committed batches from `offset` on, from the leader that reported `end`. They are whole, intact and of
    /// format 2, and there is at least one unless `offset` has reached `end`.
    ///
    /// # Errors
    /// OFFSET_OUT_OF_RANGE if the log does not continue one that ends at `offset` with a batch of `last_epoch`.
    pub async fn read(
        &self,
        end: EndOffset,
        offset: Offset,
        last_epoch: Option<LeaderEpoch>,
    ) -> Result<Vec<u8>, RpcError> {
        let expects_batch = offset < end.offset;
        let leader = match self.leader(end.topic_id, end.leader_epoch)? {
            Leader::Local(replica) => {
                return whole_batches(&read_local(&replica, end, offset, last_epoch)?, expects_batch);
            }
            Leader::Remote(id) => id,
        };
        let partition = FetchPartition {
            current_leader_epoch: end.leader_epoch.0,
            fetch_offset: offset.0,
            last_fetched_epoch: LeaderEpoch::to_wire(last_epoch),
            partition_max_bytes: MAX_READ_BYTES,
            ..FetchPartition::default()
        };
        let request = FetchRequest {
            max_wait_ms: if expects_batch { FETCH_WAIT_MS } else { 0 },
            min_bytes: 1,
            max_bytes: MAX_READ_BYTES,
            topics: vec![FetchTopic { topic_id: end.topic_id, partitions: vec![partition], ..FetchTopic::default() }],
            ..FetchRequest::default()
        };
        let response = self.call(leader, &request, VERSION).await?;
        let response = response.decode()?;
        check(response.error_code)?;
        let data = response.responses.first().and_then(|topic| topic.partitions.first());
        let data = data.ok_or(ErrorCode::THROTTLING_QUOTA_EXCEEDED)?;
        check(data.error_code)?;
        if data.diverging_epoch.end_offset >= 0 {
            return Err(ErrorCode::OFFSET_OUT_OF_RANGE.into());
        }
        whole_batches(data.records.map_or(&[], |records| records.bytes()), expects_batch)
    }

    /// Sends a batch to the leader that reported `end`, and waits for the ISR. It also succeeds if the leader drops the
    /// batch for its producer epoch or sequence, so only a read shows whether it was written.
    pub async fn append(&self, end: EndOffset, batch: &[u8]) -> Result<(), RpcError> {
        let leader = match self.leader(end.topic_id, end.leader_epoch)? {
            Leader::Local(replica) => return Ok(append_local(&replica, batch, self.env.now_ms()).await?),
            Leader::Remote(id) => id,
        };
        let partition_data = vec![PartitionProduceData { index: 0, records: Some(Records::Bytes(batch)) }];
        let topic_data = vec![TopicProduceData { name: SCHEMAS_TOPIC.into(), topic_id: end.topic_id, partition_data }];
        let request = ProduceRequest { transactional_id: None, acks: -1, timeout_ms: PRODUCE_TIMEOUT_MS, topic_data };
        let response = self.call(leader, &request, VERSION).await?;
        let response = response.decode()?;
        let result = response.responses.first().and_then(|topic| topic.partition_responses.first());
        match result.map_or(ErrorCode::CORRUPT_MESSAGE, |result| ErrorCode(result.error_code)) {
            ErrorCode::NONE | ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER | ErrorCode::INVALID_PRODUCER_EPOCH => Ok(()),
            code => Err(code.into()),
        }
    }
}

fn read_local(
    leader: &Partition,
    end: EndOffset,
    offset: Offset,
    last_epoch: Option<LeaderEpoch>,
) -> Result<Vec<u8>, ErrorCode> {
    let diverging = last_epoch.map_or(Ok(None), |epoch| leader.diverging_epoch(epoch, offset))?;
    if diverging.is_some() || !(leader.log_start_offset()..=end.offset).contains(&offset) {
        return Err(ErrorCode::OFFSET_OUT_OF_RANGE);
    }
    let slice = leader.read_written(offset, MAX_READ_BYTES as usize, end.offset).map_err(|error| {
        leader.note_error(&error);
        leader.failure_error()
    })?;
    let Some(slice) = slice else { return Ok(Vec::new()) };
    let mut bytes = vec![0; slice.len];
    slice.file.read_exact_at(&mut bytes, slice.position).map_err(|_| leader.failure_error())?;
    Ok(bytes)
}

async fn append_local(leader: &Arc<Partition>, batch: &[u8], now_ms: i64) -> Result<(), ErrorCode> {
    leader.check_min_isr()?;
    if batch.len() > leader.settings().records.max_batch_bytes {
        return Err(ErrorCode::MESSAGE_TOO_LARGE);
    }
    let appended = leader.append_as_leader(&mut [&mut batch.to_vec()], &[], now_ms);
    let (_, ticket) = appended.map_err(|error| leader.append_error(&error))?;
    let mut waiting = Waiting::join(DelayedOperation::Produce, once(Arc::clone(leader)));
    loop {
        match leader.commit_status(ticket) {
            Some(status) => return status,
            None => waiting.changed().await,
        }
    }
}

/// The intact batches at the start of `bytes`. A corrupt one is never skipped, because its ids would be used again.
fn whole_batches(bytes: &[u8], expects_batch: bool) -> Result<Vec<u8>, RpcError> {
    let mut whole = Vec::with_capacity(bytes.len());
    let mut decompressor = Decompressor::new(SchemasTopic::MAX_BATCH_BYTES);
    for batch in any_batches(bytes).map_while(Result::ok).take_while(|batch| batch.verify_crc().is_ok()) {
        match batch {
            _ if whole.len() >= MAX_READ_BYTES as usize => break,
            AnyBatch::Batch(batch) => whole.extend_from_slice(batch.bytes()),
            AnyBatch::Legacy(message) => {
                whole.extend(message.to_batch(&mut decompressor).map_err(|_| ErrorCode::CORRUPT_MESSAGE)?);
            }
        }
    }
    if whole.is_empty() && expects_batch { Err(ErrorCode::CORRUPT_MESSAGE.into()) } else { Ok(whole) }
}
