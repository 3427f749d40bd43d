//! The size of a topic's batches. An idempotent producer has at most five requests in flight, so slow acknowledgements
//! limit its throughput unless the batches grow. Those that have queued up are joined, so no record waits longer.

use std::time::Duration;

use milena_records::BatchBuilder;

/// Faster acknowledgements leave the size at `batch.size`.
const SLOW: Duration = Duration::from_millis(50);
/// Beyond that, a batch has `batch.size` for each such part of the latency.
const STEP: Duration = Duration::from_millis(5);
/// Below the default `max.message.bytes` of every Kafka version.
pub(super) const MAX_GROWN_BYTES: usize = 1_000_000;
/// What a record can gain in another batch, from larger deltas of its offset and timestamp and a longer length.
const MAX_RECORD_GROWTH: usize = 12;

#[derive(Debug, Clone, Copy)]
pub(super) struct BatchSize {
    /// In bytes.
    pub(super) current: usize,
    min: usize,
    max: usize,
}

impl BatchSize {
    pub(super) fn new(min: usize, max: usize) -> Self {
        Self { current: min, min, max }
    }

    pub(super) fn acknowledged(&mut self, latency: Duration) {
        let steps = if latency < SLOW { 1 } else { latency.div_duration_f32(STEP) as usize };
        self.current = self.min.saturating_mul(steps).min(self.max).max(self.min);
    }

    /// How many of a partition's queued batches to send as one, and a bound of its uncompressed size.
    pub(super) fn joinable<'b>(&self, mut queued: impl Iterator<Item = &'b BatchBuilder>) -> (usize, usize) {
        let (mut count, mut size) = (1, queued.next().map_or(0, BatchBuilder::uncompressed_size));
        for next in queued.take_while(|_| self.current > self.min) {
            let joined = size + next.uncompressed_size() + next.count() as usize * MAX_RECORD_GROWTH;
            if joined > self.current {
                break;
            }
            (count, size) = (count + 1, joined);
        }
        (count, size)
    }

    /// The topic takes no batch of this size.
    pub(super) fn rejected(&mut self, bytes: usize) {
        self.max = self.max.min(bytes / 2);
        self.current = self.current.min(self.max).max(self.min);
    }
}
