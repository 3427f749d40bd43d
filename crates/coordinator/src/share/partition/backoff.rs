//! The waits between the deliveries of a record. They are kept only in memory, so a new leader delivers at once.

use super::{RecordState, SharePartition};

/// How a group spaces out the deliveries of a record.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Backoff {
    /// `milena.share.retry.backoff.ms`: the waits after the first, second and later deliveries. The last one repeats.
    pub waits_ms: Vec<i64>,
    /// Whether only incomplete records count as in flight, so that one that waits does not stop its partition. Otherwise
    /// all offsets from the start offset on count, as in Kafka, which stalls on a wider state.
    pub is_sparse: bool,
}

impl Backoff {
    pub(super) fn wait_ms(&self, delivery_count: i16) -> i64 {
        let index = usize::try_from(delivery_count - 1).unwrap_or(0);
        self.waits_ms.get(index).or(self.waits_ms.last()).copied().unwrap_or(0)
    }
}

impl SharePartition {
    /// The number of records that wait for their next delivery.
    pub fn waiting(&self) -> i64 {
        let waiting = self.spans.iter().filter(|(_, span)| matches!(span.state, RecordState::Waiting { .. }));
        waiting.map(|(first, span)| span.end - *first).sum()
    }

    /// When [`end_waits`](Self::end_waits) has something to do.
    pub fn next_due_ms(&self) -> i64 {
        self.released.next_due_ms.min(self.delayed_until_ms.unwrap_or(i64::MAX))
    }

    /// Makes the records that are due available. The current settings count, also for waits that have begun.
    pub fn end_waits(&mut self, now_ms: i64) {
        self.delayed_until_ms.take_if(|due_ms| *due_ms <= now_ms);

        self.released.next_due_ms = i64::MAX;
        for span in self.spans.values_mut() {
            let RecordState::Waiting { since_ms } = span.state else { continue };
            let due_ms = since_ms + self.backoff.wait_ms(span.delivery_count);
            if due_ms <= now_ms {
                // Both states are stored alike, so this needs no write.
                span.state = RecordState::Available;
            } else {
                self.released.next_due_ms = self.released.next_due_ms.min(due_ms);
            }
        }
    }
}

#[cfg(test)]
mod tests;
