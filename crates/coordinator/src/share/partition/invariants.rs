//! The relations between a share partition's spans and its writes.

use super::{Durability, RecordState, SharePartition};

/// A larger state is not checked, because each of its many events would visit all of it.
const MAX_CHECKED_SPANS: usize = 500;

impl SharePartition {
    /// Checks the whole state, in builds with debug assertions.
    pub(super) fn assert_invariants(&self) {
        if !cfg!(debug_assertions) || self.spans.by_offset().len() > MAX_CHECKED_SPANS {
            return;
        }

        let mut next = self.start_offset();
        assert!(self.progress.0 <= next.0, "the stored start offset is ahead: {self:?}");
        let mut settled = self.settled.runs().peekable();
        let mut pass_settled = |next: &mut _| {
            while let Some(run) = settled.next_if(|run| run.start == *next) {
                *next = run.end;
            }
        };
        for (first, span) in self.spans.by_offset() {
            assert!(*first == next && *first < span.end, "the spans do not join at {next}: {self:?}");
            next = span.end;
            pass_settled(&mut next);

            let reaches_disk = match span.durability {
                Durability::Written => true,
                Durability::Changed => self.needs_write,
                Durability::Writing => self.writing.is_some(),
            };
            assert!(reaches_disk, "no write has the change at {first}: {self:?}");

            if matches!(span.state, RecordState::Acquired { .. }) {
                assert_eq!(span.durability, Durability::Written, "{first} is delivered before its write: {self:?}");
                assert!(span.delivery_count > 0, "the delivery of {first} is not counted: {self:?}");
            }
        }
        assert!(self.spans.is_indexed(&self.backoff), "the index is outdated: {self:?}");
        assert_eq!(next, self.end, "the spans end early: {self:?}");
        assert_eq!(self.settled.runs().map(|run| run.end - run.start).sum::<i64>(), self.settled.records());
    }
}
