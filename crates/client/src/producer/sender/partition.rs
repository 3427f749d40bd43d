//! The sender's state for one partition: in-flight batches, batches to retry, and sequence numbers.

use std::collections::VecDeque;

use tokio::time::Instant;

use crate::error::Error;
use crate::producer::batch::SealedBatch;
use crate::producer::sequences::{ProducerIdAndEpoch, Sequences};

#[derive(Debug, Default)]
pub(super) struct Partition {
    /// Batches to retry, in their original order.
    pub(super) retry_queue: VecDeque<SealedBatch>,
    /// The end of the retry backoff.
    pub(super) not_before: Option<Instant>,
    /// Consecutive failures.
    pub(super) failures: u32,
    /// The broker's last retriable error since a batch was written. It explains a delivery timeout.
    pub(super) rejection: Option<Box<Error>>,
    /// The number of in-flight batches. They all go to `broker`.
    in_flight: usize,
    broker: i32,
    pub(super) sequences: Sequences,
}

impl Partition {
    /// Whether a batch may be sent to this broker. Retries go first, once the partition has nothing in flight. A new
    /// leader gets no batches until the requests to the old one have completed.
    pub(super) fn may_send(&self, broker: i32, is_retry: bool, now: Instant) -> bool {
        let idle = self.in_flight == 0;
        if is_retry {
            return idle && self.not_before.is_none_or(|not_before| not_before <= now);
        }
        self.retry_queue.is_empty() && (idle || self.broker == broker)
    }

    pub(super) fn is_idle(&self) -> bool {
        self.in_flight == 0
    }

    /// Records that a batch is in flight to this broker.
    pub(super) fn sending(&mut self, broker: i32) {
        self.in_flight += 1;
        self.broker = broker;
    }

    /// Records that the oldest in-flight batch has returned.
    pub(super) fn request_completed(&mut self) {
        self.in_flight -= 1;
    }

    /// Whether a returned batch precedes all batches that wait for a retry.
    pub(super) fn is_first(&self, batch: &SealedBatch) -> bool {
        self.retry_queue.iter().find(|it| !it.awaits_successor).is_none_or(|first| batch.order < first.order)
    }

    /// The position in the queue of the next batch to retry.
    pub(super) fn next_retry(&self) -> usize {
        self.retry_queue.iter().position(|batch| !batch.awaits_successor).unwrap_or(0)
    }

    /// Queues a batch for a retry, in its original order.
    pub(super) fn enqueue_retry(&mut self, batch: SealedBatch) {
        let index = self.retry_queue.partition_point(|other| other.order < batch.order);
        self.retry_queue.insert(index, batch);
    }

    /// Whether the broker may have the next batch to retry. It detects the duplicate only by the same epoch and sequence,
    /// even if another partition has bumped the producer's epoch since.
    pub(super) fn must_retry_unchanged(&self) -> bool {
        self.retry_queue.front().is_some_and(|batch| batch.in_doubt) && !self.sequences.are_lost()
    }

    /// Repairs the sequence numbers while nothing is in flight. Returns `false` if that needs a new epoch.
    pub(super) fn settle(&mut self, current: ProducerIdAndEpoch) -> bool {
        if self.sequences.needs_epoch(self.retry_queue.is_empty()) && self.sequences.identity() == Some(current) {
            return false;
        }
        if self.sequences.needs_renumbering(current) {
            self.sequences.restart(current);
            for batch in &mut self.retry_queue {
                let sequence = self.sequences.assign(batch.records);
                batch.set_producer_state(current, sequence);
            }
        }
        true
    }
}
