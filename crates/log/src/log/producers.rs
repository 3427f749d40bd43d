//! The work that concerns all producers of a log. Appends wait for the log's lock, so no hold of it covers more than
//! [`PAGE`] of them.

use std::collections::VecDeque;
use std::ops::RangeInclusive;

use milena_types::Offset;
use parking_lot::MutexGuard;

use super::Log;
use super::flush::Shared;
use crate::error::Result;
use crate::names::PartitionFiles;
use crate::producers::{PAGE, ProducerState, ProducerTable, write_snapshot};

/// The snapshots that rolls have left to the next flush, oldest first.
pub(super) type UnwrittenSnapshots = VecDeque<(PartitionFiles, Offset, ProducerTable)>;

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

    /// Whether a snapshot is too large to be written while appends wait.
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

impl Shared {
    /// Writes the snapshots that rolls have left, as far as the disk has space. Does not need the log's lock.
    pub(super) fn write_snapshots(&self) -> Result<()> {
        if self.unwritten.lock().is_empty() {
            return Ok(());
        }

        // A snapshot stays listed until it is complete, so a removal waits here instead of fsyncing a part of it.
        let _gate = self.gate.lock();
        loop {
            let Some((files, offset, producers)) = self.unwritten.lock().front().cloned() else { return Ok(()) };

            match write_snapshot(&files, offset, &producers) {
                Ok(()) => _ = self.unwritten.lock().pop_front(),
                // Retention must be able to flush and free space. The next flush tries again.
                Err(error) if error.is_disk_full() => return Ok(()),
                Err(error) => return Err(error),
            }
        }
    }
}
