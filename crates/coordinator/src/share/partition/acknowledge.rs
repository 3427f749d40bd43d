//! The ways in which an acquisition ends: an acknowledgement, a lock timeout, or the end of the member's session.

use std::ops::Range;
use std::sync::Arc;

use milena_protocol::ErrorCode;
use milena_types::Offset;

use super::spans::Stage;
use super::{RecordState, SharePartition};
use crate::share::ShareError;

/// The offset has no record for the application.
pub(super) const GAP: i8 = 0;
pub(super) const ACCEPT: i8 = 1;
pub(super) const RELEASE: i8 = 2;
pub(super) const REJECT: i8 = 3;
/// Restarts the acquisition lock (KIP-1222).
pub(super) const RENEW: i8 = 4;

/// An acknowledgement batch, as on the wire.
#[derive(Debug, Clone, Copy)]
pub struct Acknowledgement<'r> {
    /// The first offset.
    pub first_offset: i64,
    /// The last offset, inclusive.
    pub last_offset: i64,
    /// One acknowledge type for all offsets, or one for each.
    pub types: &'r [i8],
}

impl Acknowledgement<'_> {
    /// Checks the form of a partition's batches. `is_renewal` is the request's `IsRenewAck`.
    ///
    /// # Errors
    /// INVALID_REQUEST.
    pub fn validate(batches: &[Self], is_renewal: bool) -> Result<(), ShareError> {
        let known = GAP..=if is_renewal { RENEW } else { REJECT };
        let invalid = |message| Err(ShareError::new(ErrorCode::INVALID_REQUEST, message));

        let mut previous = -1;
        for &Self { first_offset, last_offset, types } in batches {
            if !(previous..=last_offset).contains(&first_offset) {
                return invalid("the acknowledged offsets are not in ascending order");
            }
            if types.len() != 1 && last_offset.saturating_sub(first_offset) != types.len() as i64 - 1 {
                return invalid("an acknowledgement batch needs one type, or one for each offset");
            }
            if !types.iter().all(|kind| known.contains(kind)) {
                return invalid("an acknowledge type is unknown, or RENEW lacks IsRenewAck");
            }
            previous = last_offset;
        }
        Ok(())
    }

    /// The runs of offsets with the same type, from `start` on.
    fn runs(&self, start: Offset) -> impl Iterator<Item = (Range<Offset>, i8)> {
        let mut next = Offset(self.first_offset);
        self.types.chunk_by(i8::eq).filter_map(move |run| {
            let end = if self.types.len() == 1 { Offset(self.last_offset) + 1 } else { next + run.len() as i64 };
            let first = std::mem::replace(&mut next, end).max(start);
            (first < end).then_some((first..end, run[0]))
        })
    }
}

impl SharePartition {
    /// Applies [valid](Acknowledgement::validate) acknowledgements, all or none. Those below the start offset are
    /// ignored. Returns whether the response has to wait for the next write.
    ///
    /// # Errors
    /// INVALID_RECORD_STATE if the member does not hold a record, INVALID_REQUEST beyond the in-flight records.
    pub fn acknowledge(
        &mut self,
        member: &str,
        batches: &[Acknowledgement<'_>],
        now_ms: i64,
    ) -> Result<bool, ShareError> {
        // All batches are checked before any is applied.
        let start = self.start_offset();
        let batches = &batches[batches.partition_point(|batch| batch.last_offset < start.0)..];
        self.check_holder(member, batches)?;

        let rules = self.rules;
        let mut has_changed = false;
        for (offsets, kind) in batches.iter().flat_map(|batch| batch.runs(start)) {
            // A renewal needs no write, because locks are not persisted.
            has_changed |= kind != RENEW;
            self.released.acceptances += u64::from(kind == ACCEPT);
            self.spans.update_range(offsets, &self.backoff, |first, span| match (kind, &mut span.state) {
                (GAP, _) => span.change(RecordState::Archived),
                (ACCEPT, _) => span.change(RecordState::Acknowledged),
                (RELEASE, _) => span.release(first, &rules, &self.backoff, Some(now_ms), &mut self.released),
                (REJECT, _) => span.change(rules.undeliverable(true)),
                (RENEW, RecordState::Acquired { deadline_ms, .. }) => {
                    *deadline_ms = now_ms + i64::from(rules.lock_duration_ms);
                }
                (_, state) => unreachable!("acknowledge type {kind} for a record that is {state:?}"),
            });
        }

        self.needs_write |= has_changed;
        self.assert_invariants();
        Ok(has_changed)
    }

    /// Checks that `holder` has acquired every in-flight record of the batches, and may acknowledge it in this
    /// way.
    fn check_holder(&self, holder: &str, batches: &[Acknowledgement<'_>]) -> Result<(), ShareError> {
        let invalid = |message| Err(ShareError::new(ErrorCode::INVALID_RECORD_STATE, message));
        let is_held = |state: &_| matches!(state, RecordState::Acquired { member, .. } if **member == *holder);

        let mut previous = None;
        for batch in batches {
            let first = Offset(batch.first_offset);
            let last = Offset(batch.last_offset);
            if self.spans.first().is_none() {
                return invalid("no record of the partition is acquired");
            }
            if last >= self.end {
                return Err(ShareError::new(ErrorCode::INVALID_REQUEST, "an offset is beyond the acquired records"));
            }

            // `validate` lets a batch begin at the last offset of the previous one, which acknowledges it twice.
            let is_repeated = previous == Some(first);
            previous = Some(last);

            // The member's spans must join, from the last offset back. A gap between two has settled records.
            let mut held_from = last + 1;
            for (start, span) in self.spans.by_offset().range(..=last).rev() {
                if held_from <= first || span.end < held_from || !is_held(&span.state) {
                    break;
                }
                held_from = *start;
            }
            if is_repeated || held_from > first.max(self.start_offset()) {
                return invalid(
                    "the member does not hold a record: its lock has expired, or it is acknowledged already",
                );
            }

            if !self.rules.may_renew && batch.types.contains(&RENEW) {
                return invalid("share.renew.acknowledge.enable is false for this group");
            }
        }
        Ok(())
    }

    /// Releases the records that were acquired with this very `Arc`. Those of the member's next session, which has another
    /// one, stay acquired. A record in its first delivery does not wait, so that a deployment delays no fresh one.
    pub fn release_member(&mut self, member: &Arc<str>, now_ms: i64) {
        let is_own = |first: &Offset| match &self.spans.by_offset()[first].state {
            RecordState::Acquired { member: holder, .. } => Arc::ptr_eq(holder, member),
            _ => false,
        };
        let own = Vec::from_iter(self.locks().map(|(_, first)| first).filter(is_own));

        for first in own {
            self.unlock(first, now_ms, 2);
        }
        self.assert_invariants();
    }

    /// Releases the records whose locks have expired, and returns when the next lock expires.
    pub fn expire_locks(&mut self, now_ms: i64) -> Option<i64> {
        loop {
            let (deadline_ms, first) = self.locks().next()?;
            if deadline_ms > now_ms {
                return Some(deadline_ms);
            }
            self.unlock(first, now_ms, 1);
        }
    }

    /// The deadlines and first offsets of the acquired spans, in that order.
    fn locks(&self) -> impl Iterator<Item = (i64, Offset)> {
        self.spans.stages_from(Stage::Held(i64::MIN)).map_while(|(stage, first)| match stage {
            Stage::Held(deadline_ms) => Some((deadline_ms, first)),
            _ => None,
        })
    }

    /// Releases an acquired span. It waits if it has had `waits_from` deliveries.
    fn unlock(&mut self, first: Offset, now_ms: i64, waits_from: i16) {
        self.spans.update(first, &self.backoff, |span| {
            let wait_since_ms = (span.delivery_count >= waits_from).then_some(now_ms);
            span.release(first, &self.rules, &self.backoff, wait_since_ms, &mut self.released);
        });
        self.needs_write = true;
    }
}
