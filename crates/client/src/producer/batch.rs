//! A sealed batch: encoded bytes that are sent, and resent, until the broker has them.

use std::sync::Arc;

use bytes::Bytes;
use milena_records::{Batch, BatchBuilder, BatchMut, Compression, Compressor, Decompressor};
use rustc_hash::FxHashMap;
use tokio::time::Instant;

use super::accumulator::{Accumulator, Key, OpenBatch};
use super::delivery::{Completion, Outcome};
use super::sequences::ProducerIdAndEpoch;
use crate::error::Error;

/// The limit on the decompressed size of the producer's own batches.
const MAX_DECOMPRESSED: usize = i32::MAX as usize;

#[derive(Debug)]
pub(super) struct SealedBatch {
    pub(super) number: u64,
    /// Its order in its partition: the number of the original batch, and the index of its first record in that batch.
    pub(super) order: (u64, i32),
    pub(super) key: Key,
    pub(super) completion: Arc<Completion>,
    pub(super) created_at: Instant,
    /// The buffer memory that it releases on completion, in bytes.
    pub(super) memory: usize,
    pub(super) bytes: Bytes,
    pub(super) records: i32,
    /// The base sequence. Meaningless unless the producer is idempotent.
    pub(super) sequence: i32,
    /// The number of send attempts.
    pub(super) sent: u32,
    /// Whether an attempt got no response or an ambiguous error, so that the broker may have the batch.
    pub(super) in_doubt: bool,
    /// Whether its retry was out of sequence, so that the retry of a later batch must show whether it was written.
    pub(super) awaits_successor: bool,
}

impl OpenBatch {
    /// Takes over the records of the partition's next batch.
    pub(super) fn join(&mut self, next: Self) {
        const OWN: &str = "the producer has built this batch, and it is small and uncompressed";
        next.completion.complete(Outcome::Split([(-self.builder.count(), Arc::clone(&self.completion))].into()));
        let bytes = next.builder.compression(Compression::None, 0).build().expect(OWN);
        let batch = Batch::parse(&bytes).expect(OWN);
        for record in batch.records(&mut Decompressor::new(MAX_DECOMPRESSED)).expect(OWN) {
            let record = record.expect(OWN);
            self.builder.push_record(self.builder.count(), record.timestamp(&batch), &record);
        }
    }
}

impl SealedBatch {
    /// Encodes and compresses a batch, with the producer identity and base sequence in `producer_state`.
    pub(super) fn seal(
        mut open: OpenBatch,
        producer_state: Option<(ProducerIdAndEpoch, i32)>,
        compressor: &mut Compressor,
    ) -> Result<Self, Box<(OpenBatch, Error)>> {
        let (memory, records) = (open.builder.uncompressed_size(), open.builder.count());
        let sequence = producer_state.map_or(-1, |(_, sequence)| sequence);
        if let Some((identity, sequence)) = producer_state {
            open.builder.set_producer(identity.id, identity.epoch, sequence);
        }
        let bytes = match open.builder.take(compressor) {
            Ok(bytes) => Bytes::from(bytes),
            Err(error) => return Err(Box::new((open, error.into()))),
        };
        let OpenBatch { number, key, completion, created_at, .. } = open;
        let order = (number, 0);
        Ok(Self {
            number,
            order,
            key,
            completion,
            created_at,
            memory,
            bytes,
            records,
            sequence,
            sent: 0,
            in_doubt: false,
            awaits_successor: false,
        })
    }

    /// Rewrites the batch's producer id, epoch and base sequence.
    pub(super) fn set_producer_state(&mut self, identity: ProducerIdAndEpoch, sequence: i32) {
        self.awaits_successor = false;
        let mut bytes: Vec<u8> = std::mem::take(&mut self.bytes).into();
        if let Ok(mut batch) = BatchMut::parse(&mut bytes) {
            batch.set_producer(identity.id, identity.epoch, sequence);
            batch.update_crc();
        }
        self.bytes = bytes.into();
        self.sequence = sequence;
    }

    /// Splits a batch that the broker rejected as too large into batches of about `batch_size` bytes. It must have more
    /// than one record.
    pub(super) fn split(
        self,
        accumulator: &Accumulator,
        template: &BatchBuilder,
        batch_size: usize,
        compressor: &mut Compressor,
    ) -> Result<Vec<Self>, Box<(Self, Error)>> {
        // Create at least two parts, even if all records would fit into one.
        let builders = match self.parts(template, batch_size.min(self.memory / 2), &FxHashMap::default()) {
            Ok(builders) => builders,
            Err(error) => return Err(Box::new((self, error))),
        };
        let mut parts = Vec::with_capacity(builders.len());
        let mut first = 0;
        for builder in builders {
            let completion = Arc::new(Completion::new(Arc::clone(&self.completion.topic), self.key.1));
            let records = builder.count();
            let open =
                OpenBatch { number: self.number, key: self.key, builder, completion, created_at: self.created_at };
            match Self::seal(open, None, compressor) {
                Ok(part) => parts.push((first, part)),
                Err(failed) => return Err(Box::new((self, failed.1))),
            }
            first += records;
        }
        // Together, the parts release no more memory than the original batch held.
        let mut left = self.memory;
        for (first, part) in &mut parts {
            part.order = (self.order.0, self.order.1 + *first);
            part.number = accumulator.register_split_part(&part.completion);
            part.memory = part.memory.min(left);
            left -= part.memory;
        }
        let completions = parts.iter().map(|(first, part)| (*first, Arc::clone(&part.completion))).collect();
        self.completion.complete(Outcome::Split(completions));
        accumulator.finished(self.number, left);
        Ok(parts.into_iter().map(|(_, part)| part).collect())
    }

    /// Fails the records that the broker has `rejected`, and returns the others as a batch that takes this one's place. `None`,
    /// and no change, unless there are both kinds.
    pub(super) fn sift(
        &self,
        rejected: &FxHashMap<i32, Error>,
        accumulator: &Accumulator,
        template: &BatchBuilder,
        compressor: &mut Compressor,
    ) -> Option<Self> {
        let builder = self.parts(template, usize::MAX, rejected).ok()?.pop()?;
        if !(1..self.records).contains(&builder.count()) {
            return None;
        }

        let completion = Arc::new(Completion::new(Arc::clone(&self.completion.topic), self.key.1));
        let open = OpenBatch { number: self.number, key: self.key, builder, completion, created_at: self.created_at };
        let rest = Self::seal(open, None, compressor).ok()?;
        let number = accumulator.register_split_part(&rest.completion);

        let rejected = (0..self.records).filter_map(|index| Some((index, rejected.get(&index)?.clone()))).collect();
        self.completion.complete(Outcome::Sifted { rejected, rest: Arc::clone(&rest.completion) });
        accumulator.finished(self.number, 0);
        Some(Self { number, order: self.order, memory: self.memory, ..rest })
    }

    /// Copies the records into builders of about `limit` bytes, apart from those whose indexes are `skipped`.
    fn parts(
        &self,
        template: &BatchBuilder,
        limit: usize,
        skipped: &FxHashMap<i32, Error>,
    ) -> Result<Vec<BatchBuilder>, Error> {
        let unreadable = |_| Error::from(milena_protocol::ErrorCode::CORRUPT_MESSAGE);
        let batch = Batch::parse(&self.bytes).map_err(|_| Error::from(milena_protocol::ErrorCode::CORRUPT_MESSAGE))?;
        let mut decompressor = Decompressor::new(MAX_DECOMPRESSED);
        let mut parts = vec![template.clone()];
        for (index, record) in (0..).zip(batch.records(&mut decompressor).map_err(unreadable)?) {
            let record = record.map_err(unreadable)?;
            if skipped.contains_key(&index) {
                continue;
            }
            let mut last = parts.len() - 1;
            let size = record.key.map_or(0, <[u8]>::len) + record.value.map_or(0, <[u8]>::len);
            if !parts[last].is_empty() && parts[last].uncompressed_size() + size > limit {
                parts.push(template.clone());
                last += 1;
            }
            let delta = parts[last].count();
            parts[last].push_record(delta, record.timestamp(&batch), &record);
        }
        Ok(parts)
    }
}
