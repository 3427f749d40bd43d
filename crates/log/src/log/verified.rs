//! Remembers which batches a [read check](super::ReadCheck) has found intact, so that the next readers need none.

use milena_types::Offset;

use crate::scan::Header;

/// Limit on the runs of a log. A sequential reader needs two.
const MAX_RUNS: usize = 64;

/// Adjacent batches of one segment.
#[derive(Debug, Clone, Copy)]
struct Run {
    /// Base offset of the segment.
    segment: Offset,
    /// The first offset, which may lie in a gap before the first batch.
    from: Offset,
    last: Header,
    /// It was verified before the last call of [`Verified::age`].
    is_old: bool,
}

/// The verified runs of a log, oldest first. They may overlap.
#[derive(Debug, Default)]
pub(super) struct Verified(Vec<Run>);

impl Verified {
    /// Records the batches of a segment from the offset `from` up to and including `last`.
    pub(super) fn add(&mut self, segment: Offset, from: Offset, last: Header) {
        // An old run is not extended, or a steady reader would keep its first batches verified for good.
        let precedes = |run: &&mut Run| !run.is_old && run.segment == segment && run.last.last_offset + 1 == from;
        if let Some(run) = self.0.iter_mut().find(precedes) {
            run.last = last;
            return;
        }

        if self.0.len() == MAX_RUNS {
            self.0.remove(0);
        }
        self.0.push(Run { segment, from, last, is_old: false });
    }

    /// The batch after which a check of a segment from `offset` on can continue.
    pub(super) fn last_from(&self, segment: Offset, offset: Offset) -> Option<Header> {
        let furthest = |offset: Offset| {
            let reaches =
                |run: &&Run| run.segment == segment && (run.from..=run.last.last_offset + 1).contains(&offset);
            self.0.iter().filter(reaches).map(|run| run.last).max_by_key(|last| last.position)
        };

        let mut last = furthest(offset)?;
        while let Some(next) = furthest(last.last_offset + 1).filter(|next| next.position > last.position) {
            last = next;
        }
        Some(last)
    }

    /// Forgets the runs that were verified before the previous call. Their pages may have been read from the disk again.
    pub(super) fn age(&mut self) {
        self.0.retain(|run| !run.is_old);
        self.0.shrink_to_fit();
        for run in &mut self.0 {
            run.is_old = true;
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}
