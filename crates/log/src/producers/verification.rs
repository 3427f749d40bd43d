//! Verifies that the coordinator knows of a transaction before its first batch is written (KIP-890). Otherwise a late
//! batch could open a hanging transaction.
//!
//! A producer has at most one verification, in one of two states:
//!
//! - *Postponed*: the log has rejected a batch that the producer will retry. No coordinator is involved, and the
//!   entry only keeps later batches from overtaking the retry.
//! - *Pending*: its guard has been handed out. The transaction's first batch, a marker or expiration ends it.
//!
//! For example, with transaction version 1 a batch gets a guard, and the coordinator confirms its transaction. Before
//! the batch is appended, an abort marker is written at offset 20 and ends the verification. The guard no longer
//! matches, so the batch is rejected. At offset 21 it would have opened a transaction that no marker ends.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicU64, Ordering};

/// A unique token for one verification.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct VerificationGuard(u64);

impl VerificationGuard {
    fn new() -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        Self(NEXT.fetch_add(1, Ordering::Relaxed))
    }
}

/// The batch that starts a verification.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VerificationStart {
    /// The batch's producer.
    pub producer_id: i64,
    /// The producer's epoch.
    pub epoch: i16,
    /// The batch's first sequence.
    pub base_sequence: i32,
    /// The producer's epoch is bumped for every transaction, so each starts at sequence 0 (transaction version 2).
    pub epoch_bumps: bool,
    /// Wall clock, ms since 1970.
    pub now_ms: i64,
}

/// A pending verification.
#[derive(Debug, Clone, Copy)]
pub(super) struct Verification {
    pub(super) guard: VerificationGuard,
    /// The lowest base sequence of the waiting batches. A later batch must not overtake it.
    pub(super) lowest_sequence: i32,
    pub(super) epoch_bumps: bool,
    /// The entry only remembers a rejected batch.
    is_postponed: bool,
    epoch: i16,
    begun_ms: i64,
}

/// The verifications of one partition, by producer id.
#[derive(Debug, Default)]
pub(super) struct Verifications(BTreeMap<i64, Verification>);

impl Verifications {
    pub(super) fn get(&self, producer_id: i64) -> Option<&Verification> {
        self.0.get(&producer_id)
    }

    /// Starts a verification or joins the pending one.
    pub(super) fn begin(&mut self, start: &VerificationStart) -> VerificationGuard {
        let verification = self.postpone(start);
        if verification.is_postponed {
            verification.is_postponed = false;
            verification.epoch_bumps = start.epoch_bumps;
        }
        verification.guard
    }

    /// Keeps the producer's later batches from overtaking this one.
    pub(super) fn postpone(&mut self, start: &VerificationStart) -> &mut Verification {
        let verification = self.0.entry(start.producer_id).or_insert_with(|| Verification {
            guard: VerificationGuard::new(),
            lowest_sequence: start.base_sequence,
            epoch_bumps: false,
            is_postponed: true,
            epoch: start.epoch,
            begun_ms: start.now_ms,
        });

        // Sequences restart in each epoch, so only those of the newest epoch are compared.
        if start.epoch > verification.epoch {
            verification.epoch = start.epoch;
            verification.lowest_sequence = start.base_sequence;
        } else if start.epoch == verification.epoch {
            verification.lowest_sequence = verification.lowest_sequence.min(start.base_sequence);
        }
        verification
    }

    /// Forgets a postponed batch, once its producer has written a batch outside of a transaction.
    #[inline]
    pub(super) fn end_postponed(&mut self, producer_id: i64) {
        if !self.0.is_empty() && self.get(producer_id).is_some_and(|known| known.is_postponed) {
            self.0.remove(&producer_id);
        }
    }

    /// Ends the verification, once a batch of the transaction or a marker in `marker_epoch` is written. With
    /// transaction version 2, the next transaction has the marker's epoch and may be waiting for it, so that
    /// verification goes on.
    pub(super) fn end(&mut self, producer_id: i64, marker_epoch: Option<i16>) {
        let is_for_next_transaction =
            self.get(producer_id).is_some_and(|next| next.epoch_bumps && marker_epoch == Some(next.epoch));
        if !is_for_next_transaction {
            self.0.remove(&producer_id);
        }
    }

    pub(super) fn ids_from(&self, first: i64) -> impl Iterator<Item = i64> {
        self.0.range(first..).map(|(id, _)| *id)
    }

    /// When the oldest verification of the producers `ids` began, ms since 1970.
    pub(super) fn oldest_ms(&self, ids: RangeInclusive<i64>) -> Option<i64> {
        self.0.range(ids).map(|(_, verification)| verification.begun_ms).min()
    }

    /// `is_expired` gets the time at which a verification began.
    pub(super) fn expire(&mut self, ids: RangeInclusive<i64>, is_expired: impl Fn(i64) -> bool) {
        self.0.extract_if(ids, |_, verification| is_expired(verification.begun_ms)).for_each(drop);
    }
}
