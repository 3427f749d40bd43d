//! The limits on the new records that a share partition takes. Records that are in flight already are delivered again
//! beyond all of them.

use super::spans::Stage;
use super::{RecordState, SharePartition};

/// With this many ranges, a sparse state takes no new record, so that its snapshot fits one batch.
pub(super) const MAX_RANGES: i64 = 10_000;
/// The memory of an incomplete record: a span and its entry in the index, in trees whose nodes are half full. It is
/// reserved at the acquisition, because an acknowledgement can split a span into single records and must not fail.
pub(super) const RECORD_BYTES: usize = 240;
/// The memory of a run of settled records.
const RUN_BYTES: usize = 56;
/// The incomplete records that need no memory of their own, because they fit the roots of the trees.
pub(super) const FREE_RECORDS: i64 = 10;

/// The limit that keeps a share partition from taking new records, although its consumers may be idle.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stop {
    /// Records in their back-off fill the limit of records in flight.
    Waiting,
    /// Records that the dead-letter queue has not taken hold that limit.
    DeadLetters,
    /// The state has as many ranges as it may.
    Ranges,
    /// The state has reached [`SharePartition::max_bytes`].
    Memory,
}

impl SharePartition {
    /// The memory that the state can take without a further acquisition.
    pub fn bytes(&self) -> usize {
        self.bytes_with(self.incomplete())
    }

    fn bytes_with(&self, incomplete: i64) -> usize {
        let records = incomplete.max(self.spans.by_offset().len() as i64);
        (records - FREE_RECORDS).max(0) as usize * RECORD_BYTES + self.settled.runs().len() * RUN_BYTES
    }

    /// Why no new record can be acquired, unless that is only because consumers hold so many.
    pub fn stop(&self) -> Option<Stop> {
        let first = self.spans.first().filter(|_| self.capacity() <= 0 && self.delayed_until_ms.is_none())?;
        let is_sparse = self.is_sparse();
        let is_held_by_waits = if is_sparse {
            2 * self.spans.totals().waiting_in_flight >= self.rules.max_in_flight
        } else {
            matches!(first.state, RecordState::Waiting { .. })
        };

        if is_sparse && self.ranges() >= MAX_RANGES {
            Some(Stop::Ranges)
        } else if self.memory_capacity() <= 0 {
            Some(Stop::Memory)
        } else if is_held_by_waits {
            Some(Stop::Waiting)
        } else {
            self.spans.next_at(Stage::Letter, self.start_offset()).map(|_| Stop::DeadLetters)
        }
    }

    /// How many more offsets may be in flight.
    pub(super) fn capacity(&self) -> i64 {
        if self.delayed_until_ms.is_some() {
            return 0;
        }

        let width = self.end - self.start_offset();
        let by_rules = if self.is_sparse() {
            let limit = if self.ranges() < MAX_RANGES { self.rules.max_in_flight } else { self.needs_probe().into() };
            limit - (width - self.settled.records() - self.spans.totals().overdue)
        } else {
            self.rules.max_in_flight - width
        };
        by_rules.min(self.memory_capacity())
    }

    /// For how many more records there is memory.
    pub(super) fn memory_capacity(&self) -> i64 {
        let incomplete = self.incomplete();
        let affordable = self.max_bytes.saturating_sub(self.bytes_with(incomplete)) / RECORD_BYTES;
        affordable as i64 + (FREE_RECORDS - incomplete).max(0)
    }

    /// The size of the state. A run of complete records counts once, however long it is.
    pub(super) fn ranges(&self) -> i64 {
        self.spans.totals().ranges + self.settled.runs().len() as i64
    }

    fn incomplete(&self) -> i64 {
        self.end - self.start_offset() - self.settled.records() - self.spans.totals().complete
    }
}
