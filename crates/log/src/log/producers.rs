//! The work that concerns all producers of a log. Appends wait for the log's lock, so it uses a copy, or holds the lock
//! for [`PAGE`] of them at a time. Snapshots are the exception: a segment must not exist without its own.

use std::ops::RangeInclusive;

use parking_lot::MutexGuard;

use super::Log;
use crate::producers::{PAGE, ProducerState, ProducerTable};

impl Log {
    /// The state of each idempotent producer, ordered by producer id. If the log is shared, iterate over the
    /// [table](Self::producer_table) instead.
    pub fn producers(&self) -> impl Iterator<Item = ProducerState> {
        self.producers.states()
    }

    /// A copy of the producers, which outlives the log's lock.
    pub fn producer_table(&self) -> ProducerTable {
        self.producers.table().clone()
    }

    /// Expires the producers that have been idle for `producer.id.expiration.ms`, all at once. `now_ms` is the wall clock,
    /// ms since 1970.
    pub fn expire_producers(&mut self, now_ms: i64) {
        self.producers.expire(i64::MIN..=i64::MAX, now_ms, self.config.producer_id_expiration_ms);
    }

    /// Whether a snapshot is so large that appends should wait for it only if they must.
    pub(super) fn has_many_producers(&self) -> bool {
        self.producers.len() > PAGE
    }
}

/// As [`Log::expire_producers`], but other threads get the lock after each page of producers.
pub fn expire_producers(log: &mut MutexGuard<'_, Log>, now_ms: i64) {
    for_each_page(log, |log, ids| log.producers.expire(ids, now_ms, log.config.producer_id_expiration_ms));
}

/// The first time at which [`expire_producers`] has anything to do, ms since 1970. Other threads get the lock after each
/// page of producers.
pub fn first_producer_expiry(log: &mut MutexGuard<'_, Log>) -> Option<i64> {
    let mut oldest_ms = None;
    for_each_page(log, |log, ids| oldest_ms = log.producers.oldest_ms(ids).into_iter().chain(oldest_ms).min());
    Some(oldest_ms?.saturating_add(log.config.producer_id_expiration_ms))
}

fn for_each_page(log: &mut MutexGuard<'_, Log>, mut visit: impl FnMut(&mut Log, RangeInclusive<i64>)) {
    let mut first = i64::MIN;
    loop {
        let last = log.producers.page_end(first);
        visit(log, first..=last);

        let Some(next) = last.checked_add(1) else { return };
        first = next;
        MutexGuard::bump(log);
    }
}
