//! Writes records at given offsets. The client's producer would renumber its batches after an error, and a new run could
//! not continue its sequences.

use futures_util::future::try_join_all;
use milena_client::{Admin, Target, TopicPartition, check};
use milena_protocol::messages::produce_request::{PartitionProduceData, ProduceRequest, TopicProduceData};
use milena_protocol::{ErrorCode, Records};
use milena_records::{BatchBuilder, Compressor};

use super::checkpoint::{Checkpoint, Epoch};
use super::cursors::Entry;
use super::{CopyError, Result, failed};

const MAX_BATCH_BYTES: usize = 512 << 10;
/// The errors for a batch that does not follow the producer's last one.
const REJECTIONS: [ErrorCode; 3] =
    [ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER, ErrorCode::DUPLICATE_SEQUENCE_NUMBER, ErrorCode::INVALID_PRODUCER_EPOCH];

struct SealedBatch {
    offset: i64,
    bytes: Vec<u8>,
}

#[derive(Default)]
struct Queue {
    sealed: Vec<SealedBatch>,
    builder: BatchBuilder,
    /// Of the builder's first record.
    offset: i64,
}

impl Queue {
    fn seal(&mut self, compressor: &mut Compressor) -> Result<()> {
        if !self.builder.is_empty() {
            let bytes = self.builder.take(compressor).map_err(|error| failed("building", "a batch")(error.into()))?;
            self.sealed.push(SealedBatch { offset: self.offset, bytes });
        }
        Ok(())
    }
}

pub(super) struct Writer<'a> {
    admin: &'a Admin,
    topic: &'a str,
    producer_id: i64,
    epoch: Epoch,
    max_batch_bytes: usize,
    compressor: Compressor,
    queues: Vec<Queue>,
}

impl<'a> Writer<'a> {
    pub(super) fn new(admin: &'a Admin, topic: &'a str, checkpoint: &Checkpoint, max_message_bytes: usize) -> Self {
        Self {
            admin,
            topic,
            producer_id: checkpoint.producer_id(),
            epoch: checkpoint.epoch.clone(),
            // Compression can enlarge a batch.
            max_batch_bytes: MAX_BATCH_BYTES.min(max_message_bytes / 4 * 3),
            compressor: Compressor::new(),
            queues: checkpoint.offsets.iter().map(|_| Queue::default()).collect(),
        }
    }

    /// Buffers a record. The offsets of a partition must be consecutive.
    pub(super) fn push(&mut self, partition: usize, offset: i64, entry: &Entry) -> Result<()> {
        let queue = &mut self.queues[partition];
        if queue.builder.uncompressed_size() + entry.size() > self.max_batch_bytes {
            queue.seal(&mut self.compressor)?;
        }

        if queue.builder.is_empty() {
            let sequence = self.epoch.sequence(partition, offset);
            let builder = BatchBuilder::new().compression(entry.codec, entry.codec.default_level());
            queue.builder = builder.producer(self.producer_id, self.epoch.number, sequence);
            queue.offset = offset;
        }
        queue.builder.push_record(queue.builder.count(), entry.timestamp, &entry.record());
        Ok(())
    }

    /// Sends all records, with one batch of each partition in flight.
    pub(super) async fn flush(&mut self) -> Result<()> {
        let mut batches = Vec::new();
        for queue in &mut self.queues {
            queue.seal(&mut self.compressor)?;
            batches.push(std::mem::take(&mut queue.sealed));
        }

        let sends = (0..).zip(batches).map(|(partition, batches)| self.send(partition, batches));
        try_join_all(sends).await.map(drop)
    }

    async fn send(&self, index: i32, batches: Vec<SealedBatch>) -> Result<()> {
        for batch in batches {
            let partition_data = vec![PartitionProduceData { index, records: Some(Records::Bytes(&batch.bytes)) }];
            let topic_data = vec![TopicProduceData { name: self.topic.into(), partition_data, ..Default::default() }];
            let request = ProduceRequest { transactional_id: None, acks: -1, timeout_ms: 30_000, topic_data };

            // Later versions identify topics by id.
            let call = self.admin.client().call(Target::Leader(self.topic, index), &request).versions(3..13);
            let read = call.read(|response| {
                let result = response.responses.first().and_then(|topic| topic.partition_responses.first());
                let result = result.ok_or(ErrorCode::UNKNOWN_SERVER_ERROR)?;
                if REJECTIONS.contains(&ErrorCode(result.error_code)) {
                    return Ok(None);
                }
                check(result.error_code, result.error_message.as_deref())?;
                Ok(Some(result.base_offset))
            });

            let partition = TopicPartition::new(self.topic, index);
            if read.await.map_err(failed("writing to partition", &partition))? != Some(batch.offset) {
                return Err(CopyError::Overtaken(partition));
            }
        }
        Ok(())
    }
}
