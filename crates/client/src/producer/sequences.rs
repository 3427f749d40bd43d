//! An idempotent producer's sequence numbers for one partition: the next to assign, the next that the broker expects,
//! and their recovery after a failure (KIP-360).

use milena_records::add_sequence;

/// A producer id and epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProducerIdAndEpoch {
    pub(super) id: i64,
    pub(super) epoch: i16,
}

impl ProducerIdAndEpoch {
    /// `None` when the epochs are used up.
    pub(super) fn next(self) -> Option<Self> {
        Some(Self { epoch: self.epoch.checked_add(1)?, ..self })
    }
}

/// The repair needed before the partition can send again. It is applied once nothing is in flight.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
enum Repair {
    #[default]
    Nothing,
    /// A batch was rejected, so later batches must be renumbered to close the gap.
    Renumber,
    /// The broker's producer state is unknown or inconsistent, so a new epoch must start at sequence 0.
    NewEpoch,
}

#[derive(Debug, Default)]
pub(super) struct Sequences {
    identity: Option<ProducerIdAndEpoch>,
    /// The base sequence for the next new batch.
    next: i32,
    /// The sequence that follows the last record that the broker has acknowledged.
    expected: i32,
    repair: Repair,
    /// Whether an abandoned batch may or may not have been written.
    in_doubt: bool,
    /// Whether the broker has a batch with this producer id. Until then it accepts any sequence, even from a batch that
    /// overtook the first.
    is_known: bool,
}

impl Sequences {
    /// Assigns the base sequence for a batch of `records` records.
    pub(super) fn assign(&mut self, records: i32) -> i32 {
        let sequence = self.next;
        self.next = add_sequence(sequence, records);
        sequence
    }

    /// The identity that batches are sent with.
    pub(super) fn identity(&self) -> Option<ProducerIdAndEpoch> {
        self.identity
    }

    /// Records that the broker has written a batch. `next` is the sequence after it.
    pub(super) fn written(&mut self, next: i32) {
        self.expected = next;
        self.in_doubt = false;
        self.is_known = true;
    }

    /// Records that the broker has permanently rejected a batch.
    pub(super) fn rejected(&mut self) {
        self.repair = self.repair.max(Repair::Renumber);
    }

    /// Records that a sent batch was abandoned, and may or may not have been written.
    pub(super) fn abandoned(&mut self) {
        self.in_doubt = true;
    }

    /// Whether an abandoned batch may have left a gap before the unacknowledged ones.
    pub(super) fn may_have_gap(&self) -> bool {
        self.in_doubt
    }

    /// Records that the broker rejected the sequence of the oldest unacknowledged batch.
    pub(super) fn lost(&mut self) {
        self.repair = Repair::NewEpoch;
    }

    /// Whether the broker has rejected the sequence of the oldest unacknowledged batch.
    pub(super) fn are_lost(&self) -> bool {
        self.repair == Repair::NewEpoch
    }

    /// Whether a new epoch is needed. Call it only when nothing is in flight. `is_idle` means that no batch waits for a
    /// retry either.
    pub(super) fn needs_epoch(&self, is_idle: bool) -> bool {
        // A renumbered batch must not reuse the sequence of a batch that the broker may have.
        self.are_lost() || self.in_doubt && (is_idle || self.repair == Repair::Renumber)
    }

    /// Whether batches can be sent as `current` without a repair.
    pub(super) fn are_valid(&self, current: ProducerIdAndEpoch) -> bool {
        self.identity == Some(current) && self.repair == Repair::Nothing
    }

    /// Whether a batch may be sent while others are in flight. That is safe once the broker would reject the batches
    /// that follow a rejected one.
    pub(super) fn allow_pipelining(&self, current: ProducerIdAndEpoch) -> bool {
        self.is_known && self.are_valid(current)
    }

    /// Whether queued batches must be renumbered before a retry. Call it only when nothing is in flight.
    pub(super) fn needs_renumbering(&self, current: ProducerIdAndEpoch) -> bool {
        self.repair != Repair::Nothing || self.identity != Some(current)
    }

    /// Resumes as `current`. Queued batches must then be renumbered with [`assign`](Self::assign).
    pub(super) fn restart(&mut self, current: ProducerIdAndEpoch) {
        if self.identity != Some(current) {
            self.is_known &= self.identity.is_some_and(|identity| identity.id == current.id);
            self.identity = Some(current);
            self.expected = 0;
        }
        self.next = self.expected;
        self.repair = Repair::Nothing;
        self.in_doubt = false;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: ProducerIdAndEpoch = ProducerIdAndEpoch { id: 9, epoch: 0 };
    const SECOND: ProducerIdAndEpoch = ProducerIdAndEpoch { id: 9, epoch: 1 };

    fn started() -> Sequences {
        let mut sequences = Sequences::default();
        assert!(sequences.needs_renumbering(FIRST));
        sequences.restart(FIRST);
        sequences
    }

    #[test]
    fn rejected_records_leave_no_sequence_gap() {
        let mut sequences = started();
        assert_eq!([sequences.assign(10), sequences.assign(5), sequences.assign(1)], [0, 10, 15]);
        sequences.written(10);
        sequences.rejected();
        assert!(sequences.needs_renumbering(FIRST) && !sequences.needs_epoch(true));
        sequences.restart(FIRST);
        assert_eq!(sequences.assign(1), 10);
        assert!(!sequences.needs_renumbering(FIRST));
    }

    #[test]
    fn lost_producer_state_starts_a_new_epoch_at_sequence_zero() {
        let mut sequences = started();
        sequences.assign(10);
        sequences.lost();
        assert!(sequences.needs_epoch(false));
        sequences.restart(SECOND);
        assert_eq!((sequences.assign(3), sequences.identity()), (0, Some(SECOND)));
        assert!(!sequences.needs_epoch(true));
    }

    #[test]
    fn an_unknown_result_is_resolved_by_the_next_response_or_a_new_epoch() {
        let mut sequences = started();
        sequences.assign(10);
        sequences.abandoned();
        assert!(!sequences.needs_epoch(false) && sequences.needs_epoch(true));
        sequences.written(20);
        assert!(!sequences.needs_epoch(true));
    }

    #[test]
    fn sequences_wrap_around() {
        let mut sequences = started();
        sequences.written(i32::MAX);
        sequences.rejected();
        sequences.restart(FIRST);
        assert_eq!([sequences.assign(2), sequences.assign(1)], [i32::MAX, 1]);
    }
}
