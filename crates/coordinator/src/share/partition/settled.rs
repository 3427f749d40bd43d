//! The records above the start offset whose delivery is complete and written. They never change again, so they are kept
//! apart from the spans, and no request has to walk them.

use std::collections::BTreeMap;
use std::ops::Range;

use milena_types::Offset;

/// The persistent delivery state and the delivery count.
type Outcome = (i8, i16);

/// Runs of such records, merged as the share coordinator merges its batches.
#[derive(Debug, Default)]
pub(super) struct Settled {
    /// The end and the outcome of each, by first offset.
    runs: BTreeMap<Offset, (Offset, Outcome)>,
    records: i64,
}

impl Settled {
    pub(super) fn records(&self) -> i64 {
        self.records
    }

    pub(super) fn runs(&self) -> impl ExactSizeIterator<Item = Range<Offset>> {
        self.runs.iter().map(|(first, (end, _))| *first..*end)
    }

    pub(super) fn add(&mut self, Range { start, mut end }: Range<Offset>, outcome: Outcome) {
        self.records += end - start;
        if let Some(&(next_end, next)) = self.runs.get(&end)
            && next == outcome
        {
            self.runs.remove(&end);
            end = next_end;
        }

        match self.runs.range_mut(..start).next_back() {
            Some((_, previous)) if *previous == (start, outcome) => previous.0 = end,
            _ => _ = self.runs.insert(start, (end, outcome)),
        }
    }

    /// Forgets the runs that the start offset has passed. It never lies within one.
    pub(super) fn forget_below(&mut self, start: Offset) {
        while let Some(run) = self.runs.first_entry().filter(|run| *run.key() < start) {
            let (first, (end, _)) = run.remove_entry();
            self.records -= end - first;
        }
    }
}
