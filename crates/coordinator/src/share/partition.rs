//! A share partition on its leader. The in-flight records are kept as spans of offsets with the same state, so the cost
//! of a request depends on its own ranges, and neither on its records nor on the other spans.
//!
//! Acquisitions are not persisted. Every other change is, with one write in flight at a time. A changed span is neither
//! delivered again nor passed by the start offset until it is written. A failed write is repeated and never rolled back.
//!
//! # The states of a record
//!
//! | state | next state |
//! |---|---|
//! | Available | Acquired by a fetch; Archived if it is aborted or compaction has removed it |
//! | Acquired | Acknowledged if accepted; Available or Waiting if released or its lock expires; Archived as a gap |
//! | Waiting | Available, once the group's [back-off](Backoff) has passed |
//! | Archiving | Archived, once the dead-letter queue has dealt with it |
//! | Acknowledged, Archived | None: the delivery is complete, and the start offset may pass the record |
//!
//! A record that is rejected, or is released at the delivery limit, becomes Archiving if the group has a
//! dead-letter queue, and Archived otherwise. If the group has neither set a limit nor a queue, it is [`overdue`] and waits.
//!
//! # Example
//!
//! 1. The start offset is 100. A member acquires the offsets 100 to 109, as one span with delivery count 1.
//! 2. It accepts 100 to 104, and releases 105. There are three spans now, and the first two are changed.
//! 3. [`SharePartition::take_write`] returns those two changes. Offset 105 cannot be acquired yet.
//! 4. [`SharePartition::written`] moves the start offset to 105. The next fetch gets 105 with delivery count 2.

mod acknowledge;
mod acquire;
mod backoff;
mod invariants;
mod limits;
mod overdue;
mod settled;
mod spans;

use std::ops::Range;
use std::sync::Arc;

use milena_types::Offset;

pub use acknowledge::Acknowledgement;
pub use acquire::{AcquireLimits, LogBatch};
pub use backoff::Backoff;
pub use limits::Stop;

use self::overdue::Evidence;
use self::settled::Settled;
use self::spans::{Spans, Stage};
use super::batches::{append, merge};
use super::{ShareState, StateBatch};

/// The group configs that govern delivery.
#[derive(Debug, Clone, Copy)]
pub struct DeliveryRules {
    /// `share.delivery.count.limit`.
    pub delivery_limit: i16,
    /// `share.partition.max.record.locks`.
    pub max_in_flight: i64,
    /// `share.record.lock.duration.ms`.
    pub lock_duration_ms: i32,
    /// `share.renew.acknowledge.enable`.
    pub may_renew: bool,
    /// Whether the group has a dead-letter queue (KIP-1191).
    pub has_dead_letter_queue: bool,
}

impl DeliveryRules {
    /// The state of a record that will not be delivered again, although no consumer has accepted it.
    fn undeliverable(&self, is_rejected: bool) -> RecordState {
        if self.has_dead_letter_queue { RecordState::Archiving { is_rejected } } else { RecordState::Archived }
    }
}

/// A record that waits for the dead-letter queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DeadLetter {
    /// The record's offset.
    pub offset: Offset,
    /// How often it was delivered.
    pub delivery_count: i16,
    /// Whether a consumer rejected it. Otherwise it has reached the delivery limit.
    pub is_rejected: bool,
}

/// Records that were archived at or past the delivery limit, in a group without a dead-letter queue.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Discarded {
    /// The number of their offsets.
    pub count: u64,
    /// The smallest range that has them all.
    pub offsets: Option<Range<Offset>>,
}

impl Discarded {
    /// Adds further records.
    pub fn merge(&mut self, other: Self) {
        self.count += other.count;
        let ranges = self.offsets.take().into_iter().chain(other.offsets);
        self.offsets = ranges.reduce(|one, other| one.start.min(other.start)..one.end.max(other.end));
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum RecordState {
    Available,
    Acquired { member: Arc<str>, deadline_ms: i64 },
    Waiting { since_ms: i64 },
    Acknowledged,
    Archiving { is_rejected: bool },
    Archived,
}

impl RecordState {
    /// The persistent delivery state. Acquisitions and waits are not persisted, so such a record counts as available.
    fn to_wire(&self) -> i8 {
        match self {
            Self::Available | Self::Acquired { .. } | Self::Waiting { .. } => 0,
            Self::Acknowledged => 2,
            Self::Archiving { .. } => 3,
            Self::Archived => 4,
        }
    }

    fn from_wire(batch: &StateBatch, rules: &DeliveryRules) -> Self {
        match batch.delivery_state {
            2 => Self::Acknowledged,
            // The cause is not stored, but a record below the delivery limit must have been rejected.
            3 => Self::Archiving { is_rejected: batch.delivery_count < rules.delivery_limit },
            4 => Self::Archived,
            _ => Self::Available,
        }
    }
}

/// Whether the share coordinator has a span's state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Durability {
    /// The coordinator has the state, apart from an acquisition.
    Written,
    /// The span waits for the next write.
    Changed,
    /// The write in flight has the state.
    Writing,
}

/// Consecutive offsets with the same state.
#[derive(Debug, Clone)]
struct Span {
    end: Offset,
    state: RecordState,
    delivery_count: i16,
    durability: Durability,
    /// The offsets that were first acquired together, and are therefore redelivered together.
    acquisition: Range<Offset>,
    evidence: Evidence,
}

impl Span {
    fn is_acquirable(&self) -> bool {
        self.state == RecordState::Available && self.durability == Durability::Written
    }

    fn is_complete(&self) -> bool {
        matches!(self.state, RecordState::Acknowledged | RecordState::Archived)
    }

    /// Whether it is past the delivery limit, and is neither delivered nor complete.
    fn is_overdue(&self, backoff: &Backoff) -> bool {
        backoff.is_past_limit(self.delivery_count)
            && matches!(self.state, RecordState::Available | RecordState::Waiting { .. })
    }

    fn change(&mut self, state: RecordState) {
        self.state = state;
        self.durability = Durability::Changed;
    }

    /// Ends an acquisition without success. `first` is the first offset of this span. With `wait_since_ms`, the back-off
    /// applies.
    fn release(
        &mut self,
        first: Offset,
        rules: &DeliveryRules,
        backoff: &Backoff,
        wait_since_ms: Option<i64>,
        released: &mut Released,
    ) {
        let is_overdue = backoff.is_past_limit(self.delivery_count);
        if is_overdue {
            self.evidence = self.evidence.after_failure(released.acceptances);
        }

        if self.delivery_count >= rules.delivery_limit && !is_overdue {
            self.change(rules.undeliverable(false));
        } else if let Some(since_ms) = wait_since_ms.filter(|_| backoff.wait_ms(self.delivery_count) > 0) {
            self.change(RecordState::Waiting { since_ms });
        } else {
            self.change(RecordState::Available);
        }

        if self.state == RecordState::Archived {
            released.discard(first..self.end);
        }
    }
}

/// What has become of the released records that are not available.
#[derive(Debug, Default)]
struct Released {
    discarded: Discarded,
    /// Rises whenever a consumer accepts records.
    acceptances: u64,
}

impl Released {
    fn discard(&mut self, offsets: Range<Offset>) {
        self.discarded.merge(Discarded { count: (offsets.end - offsets.start).unsigned_abs(), offsets: Some(offsets) });
    }
}

/// One group's delivery state of one partition. Times are in ms of a monotonic clock.
#[derive(Debug)]
pub struct SharePartition {
    /// The group's current rules.
    pub rules: DeliveryRules,
    /// The limit on [`bytes`](Self::bytes), up to which new records are acquired.
    pub max_bytes: usize,
    backoff: Backoff,
    state_epoch: i32,
    leader_epoch: i32,
    /// The in-flight records. With the settled ones, they reach from the start offset to `end`.
    spans: Spans,
    settled: Settled,
    /// The first offset that has never been in flight.
    end: Offset,
    needs_write: bool,
    /// See [`Self::progress`].
    progress: (i64, i32),
    /// The progress of the write in flight.
    writing: Option<(i64, i32)>,
    released: Released,
    /// The time at which the first new record is due, if it is known to be early.
    delayed_until_ms: Option<i64>,
    /// How far the log could be read at the last fetch.
    readable_to: Offset,
    /// Whether the last acquisition took an overdue record.
    has_just_retried: bool,
}

impl SharePartition {
    /// Resumes from a persistent state, which must have a start offset.
    pub fn new(state: ShareState, rules: DeliveryRules) -> Self {
        let ShareState { state_epoch, leader_epoch, start_offset, delivery_complete_count, batches } = state;
        assert!(start_offset >= 0, "a share partition can't start at offset {start_offset}");

        let mut partition = Self {
            rules,
            max_bytes: usize::MAX,
            backoff: Backoff::default(),
            state_epoch,
            leader_epoch,
            spans: Spans::default(),
            settled: Settled::default(),
            end: Offset(start_offset),
            needs_write: false,
            progress: (start_offset, delivery_complete_count),
            writing: None,
            released: Released::default(),
            delayed_until_ms: None,
            readable_to: Offset::ZERO,
            has_just_retried: false,
        };

        // The offsets between the stored batches are available.
        for batch in merge(batches, start_offset) {
            partition.extend(Offset(batch.first_offset), RecordState::Available, 0);
            let end = Offset(batch.last_offset).saturating_add(1);
            partition.extend(end, RecordState::from_wire(&batch, &rules), batch.delivery_count.max(0));
        }
        partition.forget_passed();
        partition
    }

    /// The share-partition start offset: delivery of the records below it is complete.
    pub fn start_offset(&self) -> Offset {
        self.spans.by_offset().first_key_value().map_or(self.end, |(first, _)| *first)
    }

    /// The first offset that has never been in flight.
    pub fn first_new_offset(&self) -> Offset {
        self.end
    }

    /// Forgets the records below the log start offset. Their acknowledgements still succeed.
    pub fn skip_to(&mut self, log_start: Offset) {
        if log_start <= self.start_offset() {
            return;
        }

        self.spans.split_at(log_start, &self.backoff);
        self.end = self.end.max(log_start);
        while self.start_offset() < log_start {
            self.spans.remove(self.start_offset(), &self.backoff);
        }
        self.needs_write = true;
        self.forget_passed();
    }

    /// The start offset and delivery complete count of the last successful write. Only a reset lowers the stored pair.
    pub fn progress(&self) -> (i64, i32) {
        self.progress
    }

    /// Whether the coordinator's state has been reset or deleted. `progress` is from before `summary` was requested. The
    /// state epoch alone does not show it, because a group that is created again repeats its epochs.
    pub fn is_superseded(&self, summary: &ShareState, progress: (i64, i32)) -> bool {
        let complete = if summary.delivery_complete_count < 0 { i32::MAX } else { summary.delivery_complete_count };
        summary.state_epoch != self.state_epoch
            || (summary.start_offset, complete) < progress
            || summary.start_offset > self.start_offset().0
    }

    /// Whether the persistent state is all there is, so that the partition can be unloaded.
    pub fn is_idle(&self) -> bool {
        let earliest = self.spans.stages_from(Stage::Changed).next();
        !self.needs_write && self.writing.is_none() && earliest.is_none_or(|(stage, _)| stage >= Stage::Ready)
    }

    /// Whether there are changes that no write has taken yet.
    pub fn needs_write(&self) -> bool {
        self.needs_write
    }

    /// Takes all changes, unless a write is in flight. Report the outcome with [`written`](Self::written).
    pub fn take_write(&mut self) -> Option<ShareState> {
        if self.writing.is_some() || !self.needs_write {
            return None;
        }
        self.needs_write = false;

        let mut batches = Vec::new();
        while let Some(first) = self.spans.next_at(Stage::Changed, Offset::ZERO) {
            self.spans.update(first, &self.backoff, |span| {
                span.durability = Durability::Writing;
                let batch = StateBatch {
                    first_offset: first.0,
                    last_offset: span.end.0 - 1,
                    delivery_state: span.state.to_wire(),
                    delivery_count: span.delivery_count,
                };
                append(&mut batches, batch);
            });
        }
        self.settled.close_seams(&mut batches);

        // Beyond its 32 bits, the count makes the lag look larger than it is. Nothing else depends on it.
        let complete = self.settled.records() + self.spans.totals().complete;
        let start_offset = self.start_offset().0;
        let delivery_complete_count = i32::try_from(complete).unwrap_or(i32::MAX);
        self.writing = Some((start_offset, delivery_complete_count));
        self.assert_invariants();
        Some(ShareState {
            state_epoch: self.state_epoch,
            leader_epoch: self.leader_epoch,
            start_offset,
            delivery_complete_count,
            batches,
        })
    }

    /// Completes the write in flight. The changes of a failed one become part of the next.
    pub fn written(&mut self, succeeded: bool) {
        let progress = self.writing.take().expect("a write is in flight");
        if succeeded {
            self.progress = progress;
        } else {
            self.needs_write = true;
        }

        self.settled.written(succeeded);
        let durability = if succeeded { Durability::Written } else { Durability::Changed };
        while let Some(first) = self.spans.next_at(Stage::Writing, Offset::ZERO) {
            let span = self.spans.remove(first, &self.backoff);
            self.place(first, Span { durability, ..span });
        }
        self.forget_passed();
    }

    /// The records that were discarded since the last call.
    pub fn take_discarded(&mut self) -> Discarded {
        std::mem::take(&mut self.released.discarded)
    }

    /// The records to write to the dead-letter queue, in order.
    pub fn dead_letters(&self) -> impl Iterator<Item = DeadLetter> {
        let letters = self.spans.stages_from(Stage::Letter).take_while(|(stage, _)| *stage == Stage::Letter);
        letters.flat_map(|(_, first)| {
            let Span { end, ref state, delivery_count, .. } = self.spans.by_offset()[&first];
            let is_rejected = *state == RecordState::Archiving { is_rejected: true };
            (first.0..end.0).map(move |offset| DeadLetter { offset: Offset(offset), delivery_count, is_rejected })
        })
    }

    /// Archives [dead letters](Self::dead_letters) that have been dealt with.
    pub fn archive(&mut self, letters: &[DeadLetter]) {
        for run in letters.chunk_by(|a, b| a.offset + 1 == b.offset) {
            let first = run[0].offset;
            let offsets = first..first + run.len() as i64;
            self.spans.update_range(offsets, &self.backoff, |_, span| span.change(RecordState::Archived));
            self.needs_write = true;
        }
        self.assert_invariants();
    }

    /// Adds a span up to `end`, if that is beyond the in-flight records.
    fn extend(&mut self, end: Offset, state: RecordState, delivery_count: i16) {
        if end > self.end {
            let span = Span {
                end,
                state,
                delivery_count,
                durability: Durability::Written,
                acquisition: self.end..end,
                evidence: Evidence::None,
            };
            self.place(self.end, span);
            self.end = end;
        }
    }

    /// Adds a span. One that is complete and written is settled, or the start offset passes it if no other precedes it.
    fn place(&mut self, first: Offset, span: Span) {
        if !span.is_complete() || span.durability != Durability::Written {
            self.spans.insert(first, span, &self.backoff);
        } else if self.start_offset() < first {
            self.settled.add(first..span.end, (span.delivery_count, span.state.to_wire()));
        }
    }

    /// Call after the start offset may have moved.
    fn forget_passed(&mut self) {
        self.settled.forget_below(self.start_offset());
        self.assert_invariants();
    }
}

#[cfg(test)]
mod tests;
