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

use super::limits::MAX_RANGES;
use super::spans::Stage;
use super::{Durability, RecordState, SharePartition, Span};

/// The ranges by which single new records may exceed a full state.
const MAX_PROBES: i64 = 100;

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
    /// Whether only incomplete records count as in flight.
    pub fn is_sparse(&self) -> bool {
        // The count of an acquired record includes its current delivery.
        let failures =
            |span: &Span| span.delivery_count - i16::from(matches!(span.state, RecordState::Acquired { .. }));
        self.backoff.is_sparse || self.spans.first().is_some_and(|it| self.backoff.is_past_limit(failures(it)))
    }

    /// Whether a full state takes one more record, because only its acceptance can show that the first one is bad.
    pub(super) fn needs_probe(&self) -> bool {
        self.ranges() < MAX_RANGES + MAX_PROBES
            && self.spans.first().is_some_and(|it| it.evidence == Evidence::Since(self.released.acceptances))
    }

    /// Whether the next acquisition passes over the overdue records. They take at most every second one while other records
    /// are ready, or they would starve those.
    pub(super) fn skips_overdue(&self) -> bool {
        self.has_just_retried
            && ((self.end < self.readable_to && self.capacity() > 0)
                || self.spans.next_at(Stage::Ready, Offset::ZERO).is_some())
    }

    /// Notes how far the log can be read, and archives the bad records that keep new ones from being delivered. Returns whether
    /// there were any.
    pub fn make_way(&mut self, readable_to: Offset) -> bool {
        self.readable_to = readable_to;
        if self.end >= readable_to || self.spans.first().is_none_or(|first| first.evidence != Evidence::Bad) {
            return false;
        }

        // A record that the start offset passes frees its own range, and mostly the settled one that follows it.
        let excess = ((self.ranges() + 1 - MAX_RANGES).max(0) as usize).div_ceil(2);

        let is_bad = |span: &Span| {
            span.evidence == Evidence::Bad && span.is_overdue(&self.backoff) && span.durability == Durability::Written
        };
        let leading = self.spans.by_offset().iter().take(excess).take_while(|(_, span)| is_bad(span));
        let bad = Vec::from_iter(leading.map(|(first, span)| *first..span.end));
        for offsets in &bad {
            self.spans.update(offsets.start, &self.backoff, |span| span.change(RecordState::Archived));
            self.released.discard(offsets.clone());
        }

        self.needs_write |= !bad.is_empty();
        self.assert_invariants();
        !bad.is_empty()
    }
}
