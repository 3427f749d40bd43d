//! The incomplete records of a share partition. They are indexed by their next step, so that an event visits only those
//! that it concerns, however many others wait.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use milena_types::Offset;

use super::{Backoff, Durability, RecordState, Span};

/// What a span waits for. Each is at exactly one stage.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    /// The next write.
    Changed,
    /// The write in flight.
    Writing,
    /// The dead-letter queue.
    Letter,
    /// An acknowledgement, until this deadline.
    Held(i64),
    /// This end of its back-off.
    Waiting(i64),
    /// A fetch.
    Ready,
    /// A fetch of its own, because it is [overdue](super::overdue).
    Retry,
}

impl Stage {
    fn of(span: &Span, backoff: &Backoff) -> Self {
        match (span.durability, &span.state) {
            (Durability::Changed, _) => Self::Changed,
            (Durability::Writing, _) => Self::Writing,
            (_, RecordState::Archiving { .. }) => Self::Letter,
            (_, RecordState::Acquired { deadline_ms, .. }) => Self::Held(*deadline_ms),
            (_, RecordState::Waiting { since_ms }) => Self::Waiting(since_ms + backoff.wait_ms(span.delivery_count)),
            (_, RecordState::Available) if span.is_overdue(backoff) => Self::Retry,
            (_, RecordState::Available) => Self::Ready,
            (_, state) => unreachable!("a record that is {state:?} and written belongs to the settled ones"),
        }
    }
}

/// Sums over all spans.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Totals {
    /// The records whose back-off runs.
    pub waiting: i64,
    /// Those of them that are not overdue, and so count as in flight.
    pub waiting_in_flight: i64,
    /// The records that are overdue.
    pub overdue: i64,
    /// The records that are complete, and not yet written.
    pub complete: i64,
    /// One for each span, but for each record of an overdue one, because those are retried alone.
    pub ranges: i64,
}

impl Totals {
    /// Adds a span if `sign` is 1, and takes it away if that is -1.
    fn count(&mut self, first: Offset, span: &Span, backoff: &Backoff, sign: i64) {
        let records = sign * (span.end - first);
        let is_overdue = span.is_overdue(backoff);
        let is_waiting = matches!(span.state, RecordState::Waiting { .. });

        self.waiting += records * i64::from(is_waiting);
        self.waiting_in_flight += records * i64::from(is_waiting && !is_overdue);
        self.overdue += records * i64::from(is_overdue);
        self.complete += records * i64::from(span.is_complete());
        self.ranges += if is_overdue { records } else { sign };
    }
}

/// What follows from the spans and the back-off.
#[derive(Debug, Default, PartialEq, Eq)]
struct Index {
    stages: BTreeSet<(Stage, Offset)>,
    totals: Totals,
}

impl Index {
    fn of(spans: &BTreeMap<Offset, Span>, backoff: &Backoff) -> Self {
        let mut index = Self::default();
        for (first, span) in spans {
            index.add(*first, span, backoff);
        }
        index
    }

    fn add(&mut self, first: Offset, span: &Span, backoff: &Backoff) {
        self.stages.insert((Stage::of(span, backoff), first));
        self.totals.count(first, span, backoff, 1);
    }

    fn remove(&mut self, first: Offset, span: &Span, backoff: &Backoff) {
        let was_indexed = self.stages.remove(&(Stage::of(span, backoff), first));
        assert!(was_indexed, "the span at {first} has changed without its index: {span:?}");
        self.totals.count(first, span, backoff, -1);
    }
}

/// Disjoint spans, by first offset. All changes need the back-off of the last [`reindex`](Self::reindex).
#[derive(Debug, Default)]
pub(super) struct Spans {
    by_offset: BTreeMap<Offset, Span>,
    index: Index,
}

impl Spans {
    pub(super) fn by_offset(&self) -> &BTreeMap<Offset, Span> {
        &self.by_offset
    }

    pub(super) fn totals(&self) -> &Totals {
        &self.index.totals
    }

    pub(super) fn first(&self) -> Option<&Span> {
        Some(self.by_offset.first_key_value()?.1)
    }

    /// The stages from `first` on, with the first offsets of their spans, in the order of both.
    pub(super) fn stages_from(&self, first: Stage) -> impl Iterator<Item = (Stage, Offset)> {
        self.index.stages.range((first, Offset(i64::MIN))..).copied()
    }

    /// The first span at `stage` that begins at `from` or later, or else the first at a later stage.
    pub(super) fn seek(&self, stage: Stage, from: Offset) -> Option<(Stage, Offset)> {
        // Mostly there are one or two spans, and a range costs more than both ends.
        let stages = &self.index.stages;
        let (first, last) = stages.first().zip(stages.last())?;
        match (stage, from) {
            wanted if wanted <= *first => Some(*first),
            wanted if wanted > *last => None,
            wanted => stages.range(wanted..).next().copied(),
        }
    }

    /// The first span at a stage that begins at `from` or later.
    pub(super) fn next_at(&self, stage: Stage, from: Offset) -> Option<Offset> {
        self.seek(stage, from).filter(|(found, _)| *found == stage).map(|(_, first)| first)
    }

    pub(super) fn reindex(&mut self, backoff: &Backoff) {
        self.index = Index::of(&self.by_offset, backoff);
    }

    pub(super) fn is_indexed(&self, backoff: &Backoff) -> bool {
        self.index == Index::of(&self.by_offset, backoff)
    }

    pub(super) fn insert(&mut self, first: Offset, span: Span, backoff: &Backoff) {
        self.index.add(first, &span, backoff);
        self.by_offset.insert(first, span);
    }

    pub(super) fn remove(&mut self, first: Offset, backoff: &Backoff) -> Span {
        let span = self.by_offset.remove(&first).expect("the caller has found the span");
        self.index.remove(first, &span, backoff);
        span
    }

    /// Changes the span that begins at `first`.
    pub(super) fn update(&mut self, first: Offset, backoff: &Backoff, change: impl FnOnce(&mut Span)) {
        let span = self.by_offset.get_mut(&first).expect("the caller has found the span");
        self.index.remove(first, span, backoff);
        change(span);
        self.index.add(first, span, backoff);
    }

    /// Changes the spans of exactly these offsets, as far as there are any. `change` also gets the first offset of each.
    pub(super) fn update_range(
        &mut self,
        offsets: Range<Offset>,
        backoff: &Backoff,
        mut change: impl FnMut(Offset, &mut Span),
    ) {
        // Records are usually acquired and acknowledged together.
        if self.by_offset.get(&offsets.start).is_some_and(|span| span.end == offsets.end) {
            return self.update(offsets.start, backoff, |span| change(offsets.start, span));
        }

        self.split_at(offsets.start, backoff);
        self.split_at(offsets.end, backoff);
        for (first, span) in self.by_offset.range_mut(offsets) {
            self.index.remove(*first, span, backoff);
            change(*first, span);
            self.index.add(*first, span, backoff);
        }
    }

    /// Splits the span that has `offset`, so that one begins there.
    pub(super) fn split_at(&mut self, offset: Offset, backoff: &Backoff) {
        if let Some((&first, span)) = self.by_offset.range(..offset).next_back().filter(|(_, span)| span.end > offset) {
            let rest = span.clone();
            self.update(first, backoff, |span| span.end = offset);
            self.insert(offset, rest, backoff);
        }
    }
}
