//! The waits between the deliveries of a record. They are kept only in memory, so a new leader delivers at once.

use milena_types::Offset;

use super::spans::Stage;
use super::{RecordState, SharePartition};

/// How a group spaces out the deliveries of a record.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Backoff {
    /// `milena.share.retry.backoff.ms`: the waits after the first, second and later deliveries. The last one repeats.
    pub waits_ms: Vec<i64>,
    /// Whether only incomplete records count as in flight, so that one that waits does not stop its partition. Otherwise
    /// all offsets from the start offset on count, as in Kafka, which stalls on a wider state.
    pub is_sparse: bool,
    /// The delivery limit, if the records that reach it are retried instead of being archived.
    pub retries_from: Option<i16>,
}

/// The first wait past the delivery limit, and all later ones.
const OVERDUE_WAITS_MS: [i64; 2] = [60_000, 600_000];

impl Backoff {
    pub(super) fn wait_ms(&self, delivery_count: i16) -> i64 {
        let index = usize::try_from(delivery_count - 1).unwrap_or(0);
        let wait_ms = self.waits_ms.get(index).or(self.waits_ms.last()).copied().unwrap_or(0);
        match self.retries_from.filter(|limit| delivery_count >= *limit) {
            Some(limit) => wait_ms.max(OVERDUE_WAITS_MS[usize::from(delivery_count > limit)]),
            None => wait_ms,
        }
    }

    pub(super) fn is_past_limit(&self, failures: i16) -> bool {
        self.retries_from.is_some_and(|limit| failures >= limit)
    }
}

impl SharePartition {
    /// Sets the group's current back-off. It counts also for the waits that have begun.
    pub fn set_backoff(&mut self, backoff: Backoff) {
        if backoff != self.backoff {
            self.spans.reindex(&backoff);
            self.backoff = backoff;
        }
    }

    /// Whether records may be waiting for long.
    pub fn has_waits(&self) -> bool {
        !self.backoff.waits_ms.is_empty() || self.is_sparse()
    }

    /// The number of records that wait for their next delivery.
    pub fn waiting(&self) -> i64 {
        self.spans.totals().waiting
    }

    /// When [`end_waits`](Self::end_waits) has something to do. A wait counts once its release is written.
    pub fn next_due_ms(&self) -> i64 {
        self.first_wait().map_or(i64::MAX, |(due_ms, _)| due_ms).min(self.delayed_until_ms.unwrap_or(i64::MAX))
    }

    /// Makes the records that are due available.
    pub fn end_waits(&mut self, now_ms: i64) {
        self.delayed_until_ms.take_if(|due_ms| *due_ms <= now_ms);

        while let Some((_, first)) = self.first_wait().filter(|(due_ms, _)| *due_ms <= now_ms) {
            // Both states are stored alike, so this needs no write.
            self.spans.update(first, &self.backoff, |span| span.state = RecordState::Available);
        }
    }

    /// The end of the wait that ends first, and the first offset of its span.
    fn first_wait(&self) -> Option<(i64, Offset)> {
        match self.spans.seek(Stage::Waiting(i64::MIN), Offset::ZERO)? {
            (Stage::Waiting(due_ms), first) => Some((due_ms, first)),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests;
