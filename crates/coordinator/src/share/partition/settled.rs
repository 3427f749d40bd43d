//! The records above the start offset whose delivery is complete and written. They never change again, so adjacent ones
//! form one run, whatever their outcomes.
//!
//! The share coordinator keeps different outcomes apart, such as a job and the marker of its transaction. Behind a record
//! that waits, its state would grow without end. So once there are many such *seams*, a write gives each of their runs the
//! highest outcome that it has. That wins the merge of every coordinator, also of Kafka's, and leaves one batch.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use milena_types::Offset;

use crate::share::StateBatch;

/// The seams that the stored state may have. Below this number, it has each record's own outcome.
const MAX_SEAMS: usize = 100;

/// The delivery count and the persistent delivery state, which is the order in which they win a merge.
type Outcome = (i16, i8);

/// Runs of such records.
#[derive(Debug, Default)]
pub(super) struct Settled {
    /// The end and the highest outcome of each, by first offset.
    runs: BTreeMap<Offset, (Offset, Outcome)>,
    records: i64,
    /// The offsets within runs at which different outcomes were joined.
    seams: BTreeSet<Offset>,
    /// The seams that the write in flight closes.
    closing: BTreeSet<Offset>,
}

impl Settled {
    pub(super) fn records(&self) -> i64 {
        self.records
    }

    pub(super) fn runs(&self) -> impl ExactSizeIterator<Item = Range<Offset>> {
        self.runs.iter().map(|(first, (end, _))| *first..*end)
    }

    pub(super) fn add(&mut self, Range { start, mut end }: Range<Offset>, mut outcome: Outcome) {
        self.records += end - start;
        if let Some((next_end, next)) = self.runs.remove(&end) {
            self.seams.extend((next != outcome).then_some(end));
            end = next_end;
            outcome = outcome.max(next);
        }

        match self.runs.range_mut(..start).next_back() {
            Some((_, (previous_end, previous))) if *previous_end == start => {
                self.seams.extend((*previous != outcome).then_some(start));
                *previous_end = end;
                *previous = outcome.max(*previous);
            }
            _ => _ = self.runs.insert(start, (end, outcome)),
        }
    }

    /// Forgets the runs that the start offset has passed. It never lies within one.
    pub(super) fn forget_below(&mut self, start: Offset) {
        while let Some(run) = self.runs.first_entry().filter(|run| *run.key() < start) {
            let (first, (end, _)) = run.remove_entry();
            self.records -= end - first;
        }
        while self.seams.first().is_some_and(|seam| *seam < start) {
            self.seams.pop_first();
        }
    }

    /// Adds the batches that close the seams to a write, if there are too many.
    pub(super) fn close_seams(&mut self, batches: &mut Vec<StateBatch>) {
        if self.seams.len() <= MAX_SEAMS {
            return;
        }
        self.closing = std::mem::take(&mut self.seams);

        let mut from = Offset::ZERO;
        while let Some(seam) = self.closing.range(from..).next() {
            let (first, &(end, (delivery_count, delivery_state))) =
                self.runs.range(..seam).next_back().expect("a seam is within a run");
            batches.push(StateBatch { first_offset: first.0, last_offset: end.0 - 1, delivery_state, delivery_count });
            from = end;
        }
        batches.sort_unstable_by_key(|batch| batch.first_offset);
    }

    /// Completes the write in flight. Call [`forget_below`](Self::forget_below) afterwards.
    pub(super) fn written(&mut self, succeeded: bool) {
        let closing = std::mem::take(&mut self.closing);
        if !succeeded {
            self.seams.extend(closing);
        }
    }
}
