//! Selects the acquired records from fetched batches. The batches can also hold records of other members, and an acquired
//! offset need not have a record.

use std::collections::VecDeque;
use std::ops::Deref;
use std::sync::Weak;
use std::time::Duration;

use bytes::Bytes;
use milena_protocol::messages::share_fetch_response::AcquiredRecords;
use tokio::time::Instant;

use super::ShareContext;
use super::acknowledgements::{AcknowledgeType, OffsetRun};
use super::routes::TopicIdPartition;
use crate::consumer::range::{Decoder, Range};
use crate::consumer::records::{ConsumerRecord, ConsumerRecordIter, ConsumerRecords};
use crate::error::{Corruption, Error};

/// The share session and partition in which records were acquired.
#[derive(Debug, Clone)]
pub(super) struct Origin {
    pub(super) consumer: Weak<ShareContext>,
    pub(super) broker: i32,
    pub(super) generation: u64,
    pub(super) partition: TopicIdPartition,
}

/// Records of one partition that a [`ShareConsumer`](super::ShareConsumer) has acquired. Dereferences to [`ConsumerRecords`].
#[derive(Debug)]
pub struct ShareRecords {
    records: ConsumerRecords,
    /// Exactly the offsets of `records`, in ascending order.
    deliveries: Vec<AcquiredRecords>,
    pub(super) origin: Origin,
}

impl ShareRecords {
    /// How often the group has delivered the record at `offset`, including this time; `None` if it is not one of these.
    pub fn delivery_count(&self, offset: i64) -> Option<i16> {
        let range = self.deliveries.get(self.deliveries.partition_point(|range| range.last_offset < offset))?;
        (range.first_offset <= offset).then_some(range.delivery_count)
    }

    pub(super) fn runs(&self, kind: AcknowledgeType) -> Vec<OffsetRun> {
        let ranges = self.deliveries.iter();
        ranges.map(|range| OffsetRun { first: range.first_offset, last: range.last_offset, kind: Some(kind) }).collect()
    }
}

impl Deref for ShareRecords {
    type Target = ConsumerRecords;

    fn deref(&self) -> &ConsumerRecords {
        &self.records
    }
}

impl<'a> IntoIterator for &'a ShareRecords {
    type Item = ConsumerRecord<'a>;
    type IntoIter = ConsumerRecordIter<'a>;

    fn into_iter(self) -> ConsumerRecordIter<'a> {
        self.records.iter()
    }
}

/// One partition of a ShareFetch response.
pub(super) struct Acquired {
    pub(super) origin: Origin,
    received: Instant,
    batches: Range,
    /// The acquired offsets that were neither returned nor skipped yet, in ascending order.
    offsets: VecDeque<AcquiredRecords>,
}

impl Acquired {
    pub(super) fn new(origin: Origin, received: Instant, batches: Bytes, mut offsets: Vec<AcquiredRecords>) -> Self {
        offsets.retain(|range| range.first_offset <= range.last_offset && range.last_offset < i64::MAX);
        offsets.sort_unstable_by_key(|range| range.first_offset);
        Self { origin, received, batches: Range::unchecked(batches), offsets: offsets.into() }
    }

    /// Discards first deliveries whose lock has expired, because another member may hold them by now. A later delivery is
    /// kept: it may have been the last, and the record would then never be processed.
    pub(super) fn discard_expired(&mut self, lock_timeout: Duration) {
        if self.received.elapsed() >= lock_timeout {
            self.offsets.retain(|range| range.delivery_count > 1);
        }
    }

    /// Decodes the next records, or returns `None` at the end. Adds the acquired offsets that it passes over to `skipped`.
    pub(super) fn next(
        &mut self,
        decoder: &mut Decoder,
        skipped: &mut Vec<OffsetRun>,
    ) -> Option<Result<ShareRecords, Error>> {
        loop {
            let from = self.offsets.front()?.first_offset;
            let mut chunk = match self.batches.next(from, decoder) {
                Ok(Some(chunk)) => chunk,
                Ok(None) => {
                    self.skip_to(i64::MAX, None, skipped);
                    return None;
                }
                Err(corruption) => return Some(Err(self.release_batch(corruption, from, skipped))),
            };
            let mut deliveries = Vec::new();
            chunk.index.retain(|entry| {
                self.skip_to(entry.offset, None, skipped);
                self.deliver(entry.offset, &mut deliveries)
            });
            self.skip_to(chunk.end.offset, None, skipped);
            if !chunk.index.is_empty() {
                let records = decoder.finish(chunk, self.origin.partition.name.clone());
                return Some(Ok(ShareRecords { records, deliveries, origin: self.origin.clone() }));
            }
            decoder.recycle(Some(chunk));
        }
    }

    /// Another member may be able to decode the batch. Otherwise it reaches the delivery limit.
    fn release_batch(&mut self, corruption: Corruption, offset: i64, skipped: &mut Vec<OffsetRun>) -> Error {
        let end = self.batches.skip_batch().unwrap_or(i64::MAX);
        self.skip_to(end, Some(AcknowledgeType::Release), skipped);
        let partition = self.origin.partition.name.clone();
        Error::Partition { partition, offset: Some(offset), cause: Box::new(corruption.into()) }
    }

    /// Removes the first range's offsets below `end`.
    fn take_below(&mut self, end: i64) -> Option<AcquiredRecords> {
        let range = self.offsets.front_mut().filter(|range| range.first_offset < end)?;
        if range.last_offset < end {
            return self.offsets.pop_front();
        }
        let first_offset = std::mem::replace(&mut range.first_offset, end);
        Some(AcquiredRecords { first_offset, last_offset: end - 1, delivery_count: range.delivery_count })
    }

    fn skip_to(&mut self, end: i64, kind: Option<AcknowledgeType>, skipped: &mut Vec<OffsetRun>) {
        while let Some(range) = self.take_below(end) {
            skipped.push(OffsetRun { first: range.first_offset, last: range.last_offset, kind });
        }
    }

    /// Moves `offset` to `deliveries`, and returns whether it was acquired. All lower offsets must have been taken.
    fn deliver(&mut self, offset: i64, deliveries: &mut Vec<AcquiredRecords>) -> bool {
        let Some(taken) = self.take_below(offset.saturating_add(1)) else { return false };
        match deliveries.last_mut() {
            Some(last) if last.last_offset + 1 == offset && last.delivery_count == taken.delivery_count => {
                last.last_offset = offset;
            }
            _ => deliveries.push(taken),
        }
        true
    }
}
