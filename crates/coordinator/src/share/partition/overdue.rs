//! The records that have used up the delivery limit of a group that has not set one. Kafka archives them, so an outage of
//! seconds loses every job. Here they are retried until a consumer accepts or rejects them, or retention deletes them.
//!
//! They take no place among the records in flight, but their state must fit one snapshot. When it is full, it takes no new
//! record until its first one is complete:
//!
//! | the first record | outcome |
//! |---|---|
//! | has failed again after another one was accepted | It is bad and not the victim of an outage. It is archived and reported |
//! | any other | It stays, and the lag grows |
//!
//! A new leader does not know what was accepted when. So that it can find out, a full state still takes single new records
//! until one is accepted.

use milena_types::Offset;

use super::acquire::{MAX_SPANS, MAX_WIDTH};
use super::{Durability, RecordState, SharePartition, Span};

/// The ranges by which single new records may exceed a full state.
const MAX_PROBES: usize = 100;

/// What the failures of an overdue record show. It is kept only in memory.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Evidence {
    #[default]
    None,
    /// It became overdue when the partition had seen this many acceptances.
    Since(u64),
    /// It has failed again after a later one.
    Bad,
}

impl Evidence {
    pub(super) fn after_failure(self, acceptances: u64) -> Self {
        match self {
            Self::None => Self::Since(acceptances),
            Self::Since(then) if acceptances > then => Self::Bad,
            known => known,
        }
    }
}

impl SharePartition {
    /// Whether a span is past the delivery limit, and is neither delivered nor complete.
    pub(super) fn is_overdue(&self, span: &Span) -> bool {
        self.backoff.is_past_limit(span.delivery_count)
            && matches!(span.state, RecordState::Available | RecordState::Waiting { .. })
    }

    /// Whether only incomplete records count as in flight.
    pub fn is_sparse(&self) -> bool {
        // The count of an acquired record includes its current delivery.
        let failures =
            |span: &Span| span.delivery_count - i16::from(matches!(span.state, RecordState::Acquired { .. }));
        self.backoff.is_sparse || self.spans.values().next().is_some_and(|it| self.backoff.is_past_limit(failures(it)))
    }

    /// The number of overdue records, and the ranges of the state. Each of those records is retried alone, and so counts as
    /// a range.
    pub(super) fn overdue_and_ranges(&self) -> (i64, usize) {
        let (mut overdue, mut ranges) = (0, self.settled.runs().len());
        for (first, span) in &self.spans {
            let records = if self.is_overdue(span) { span.end - *first } else { 0 };
            overdue += records;
            ranges += records.max(1) as usize;
        }
        (overdue, ranges)
    }

    /// Whether a full state with this many ranges takes one more record, because only its acceptance can show that the first
    /// one is bad.
    pub(super) fn needs_probe(&self, ranges: usize) -> bool {
        let first = self.spans.values().next();
        ranges < MAX_SPANS + MAX_PROBES
            && first.is_some_and(|it| it.evidence == Evidence::Since(self.released.acceptances))
    }

    /// Whether the next acquisition passes over the overdue records. They take at most every second one while other records
    /// are ready, or they would starve those.
    pub(super) fn skips_overdue(&self) -> bool {
        self.has_just_retried
            && ((self.end < self.readable_to && self.capacity() > 0)
                || self.spans.values().any(|span| span.is_acquirable() && !self.is_overdue(span)))
    }

    /// Notes how far the log can be read, and archives the bad records that keep new ones from being delivered. Returns whether
    /// there were any.
    pub fn make_way(&mut self, readable_to: Offset) -> bool {
        self.readable_to = readable_to;
        if self.end >= readable_to || self.spans.values().next().is_none_or(|first| first.evidence != Evidence::Bad) {
            return false;
        }

        // A record that the start offset passes frees its own range, and mostly the settled one that follows it.
        let (_, ranges) = self.overdue_and_ranges();
        let is_too_wide = self.end - self.start_offset() >= MAX_WIDTH;
        let excess = (ranges + 1).saturating_sub(MAX_SPANS).div_ceil(2).max(usize::from(is_too_wide));

        let is_bad = |span: &Span| {
            span.evidence == Evidence::Bad && self.is_overdue(span) && span.durability == Durability::Written
        };
        let count = self.spans.values().take(excess).take_while(|span| is_bad(span)).count();
        for (first, span) in self.spans.iter_mut().take(count) {
            span.change(RecordState::Archived);
            self.released.discard(*first..span.end);
        }

        self.needs_write |= count > 0;
        self.assert_invariants();
        count > 0
    }
}
