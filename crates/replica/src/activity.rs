//! Which partitions the periodic tasks visit.
//!
//! A partition is *active* from the moment that its log is locked, so no change can go unnoticed. `maintenance`
//! makes it *idle* once it has no work for some time. It is active again at the end of that time at the latest.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, OnceLock};

use milena_log::Log;
use milena_metadata::PartitionId;
use parking_lot::{Mutex, MutexGuard};

use crate::event_log::EventLog;

/// The value of [`TrackedLog::idle_until`] for an active partition.
const ACTIVE: i64 = i64::MIN;
/// Its value while [`TrackedLog::rest`] decides whether the partition becomes idle.
const EXAMINED: i64 = i64::MAX;

/// The partitions that a task visits in one hold of the lock, for which an append may wait.
const PAGE: usize = 256;

/// The activity of a broker's partitions. No other lock is taken while its own is held.
#[derive(Default)]
pub(crate) struct Activity(Mutex<Lists>);

#[derive(Default)]
struct Lists {
    active: BTreeSet<PartitionId>,
    /// By the end of their idleness, in ms since 1970.
    idle: BTreeSet<(i64, PartitionId)>,
    activations: u64,
    /// The partitions that have become idle.
    rested: EventLog<PartitionId, 4096>,
}

/// A time in which no partition was active. If two are equal, no log has changed between them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Lull(u64);

impl Lists {
    fn activate(&mut self, id: PartitionId) {
        self.active.insert(id);
        self.activations += 1;
    }

    fn rest(&mut self, id: PartitionId, until: i64) {
        self.active.remove(&id);
        self.idle.insert((until, id));
        self.rested.push(id);
    }

    /// Activates a page of the partitions whose time has ended. Returns whether more may be due.
    fn wake_page(&mut self, now_ms: i64) -> bool {
        for _ in 0..PAGE {
            let Some(&(_, id)) = self.idle.first().filter(|(until, _)| *until <= now_ms) else { return false };
            self.idle.pop_first();
            self.activate(id);
        }
        true
    }

    /// Continues a list of the active partitions by a page. Returns whether more may follow.
    fn list_page(&self, ids: &mut Vec<PartitionId>) -> bool {
        let before = ids.len();
        let start = ids.last().copied().map_or(Bound::Unbounded, Bound::Excluded);
        ids.extend(self.active.range((start, Bound::Unbounded)).take(PAGE));
        ids.len() == before + PAGE
    }
}

impl Activity {
    /// The active partitions, in order. Some may have been removed.
    pub(crate) fn active(&self) -> Vec<PartitionId> {
        let mut ids = Vec::new();
        self.in_pages(|lists| lists.list_page(&mut ids));
        ids
    }

    /// The partitions that were active at any time since the last call with this counter, unless that is too long ago.
    pub(crate) fn active_since(&self, rests: &mut usize) -> Option<Vec<PartitionId>> {
        // The rests are read last, so that they have a partition that became idle before its page.
        let mut ids = self.active();
        ids.extend(self.0.lock().rested.since(rests)?);

        ids.sort();
        ids.dedup();
        Some(ids)
    }

    /// Forgets the active partitions that were removed.
    pub(crate) fn retain(&self, exists: impl Fn(PartitionId) -> bool) {
        // An append may wait for the lock, so most lookups run without it.
        for id in self.active().into_iter().filter(|id| !exists(*id)) {
            let mut lists = self.0.lock();
            // The partition may just have been added again.
            if !exists(id) {
                lists.active.remove(&id);
            }
        }
    }

    /// Activates the partitions whose time has ended.
    pub(crate) fn wake_due(&self, now_ms: i64) {
        self.in_pages(|lists| lists.wake_page(now_ms));
    }

    /// Repeats `page` while it returns true. Waiting threads get the lock in between.
    fn in_pages(&self, mut page: impl FnMut(&mut Lists) -> bool) {
        let mut lists = self.0.lock();
        while page(&mut lists) {
            MutexGuard::bump(&mut lists);
        }
    }

    /// `None` while a partition is active.
    pub(crate) fn lull(&self) -> Option<Lull> {
        let lists = self.0.lock();
        lists.active.is_empty().then_some(Lull(lists.activations))
    }
}

/// A log whose lock activates its partition.
pub(crate) struct TrackedLog {
    mutex: Mutex<Log>,
    idle_until: AtomicI64,
    listing: OnceLock<(Arc<Activity>, PartitionId)>,
}

impl TrackedLog {
    pub(crate) fn new(log: Log) -> Self {
        Self { mutex: Mutex::new(log), idle_until: AtomicI64::new(ACTIVE), listing: OnceLock::new() }
    }

    #[cfg(test)]
    pub(crate) fn into_inner(self) -> Log {
        self.mutex.into_inner()
    }

    /// Lists the partition as active.
    pub(crate) fn register(&self, activity: &Arc<Activity>, id: PartitionId) {
        self.listing.get_or_init(|| (Arc::clone(activity), id));
        self.activate();
    }

    #[inline]
    pub(crate) fn lock(&self) -> MutexGuard<'_, Log> {
        let log = self.observe();
        self.note_use();
        log
    }

    /// Locks the log to read it. An idle partition stays idle, unless the lock is taken.
    #[inline]
    pub(crate) fn observe(&self) -> MutexGuard<'_, Log> {
        #[cfg(test)]
        crate::visits::note();
        self.mutex.try_lock().unwrap_or_else(|| self.wait_for_lock())
    }

    /// Activates the partition first, because the holder may hang and the watchdog sees only active partitions.
    #[cold]
    fn wait_for_lock(&self) -> MutexGuard<'_, Log> {
        self.note_use();
        self.mutex.lock()
    }

    /// Locks the log if the partition is idle, and leaves it so.
    pub(crate) fn lock_if_idle(&self) -> Option<MutexGuard<'_, Log>> {
        self.mutex.try_lock().filter(|_| ![ACTIVE, EXAMINED].contains(&self.idle_until.load(Ordering::Relaxed)))
    }

    /// The mutex itself, which leaves an idle partition idle.
    #[inline]
    pub(crate) fn untracked(&self) -> &Mutex<Log> {
        &self.mutex
    }

    /// Call it while holding the [untracked](Self::untracked) lock, if the log may change.
    #[inline]
    pub(crate) fn note_use(&self) {
        if self.idle_until.load(Ordering::Relaxed) != ACTIVE {
            self.activate();
        }
    }

    #[cold]
    fn activate(&self) {
        let Some((activity, id)) = self.listing.get() else { return };
        let mut lists = activity.0.lock();
        let idle_until = self.idle_until.swap(ACTIVE, Ordering::Relaxed);
        lists.idle.remove(&(idle_until, *id));
        lists.activate(*id);
    }

    /// Makes the partition idle until the time that `examine` returns, unless the log is locked again meanwhile. Returns
    /// whether it has.
    pub(crate) fn rest(&self, examine: impl FnOnce(MutexGuard<'_, Log>) -> Option<i64>) -> bool {
        let log = self.lock();
        self.idle_until.store(EXAMINED, Ordering::Relaxed);
        let Some((until, (activity, id))) = examine(log).zip(self.listing.get()) else {
            self.idle_until.store(ACTIVE, Ordering::Relaxed);
            return false;
        };

        // `examine` has released the lock. Any use of the log since then has replaced `EXAMINED` with `ACTIVE`.
        let mut lists = activity.0.lock();
        let is_idle = self.idle_until.compare_exchange(EXAMINED, until, Ordering::Relaxed, Ordering::Relaxed).is_ok();
        if is_idle {
            lists.rest(*id, until);
        }
        is_idle
    }
}

#[cfg(test)]
mod tests {
    use milena_protocol::Uuid;

    use super::*;

    #[test]
    fn partitions_are_woken_and_listed_in_pages() {
        let ids = Vec::from_iter((0..3 * PAGE as i32).map(|index| (Uuid::ZERO, index)));
        let activity = Activity::default();
        for id in &ids {
            activity.0.lock().rest(*id, 10);
        }

        assert!(activity.0.lock().wake_page(10));
        assert_eq!(activity.active(), ids[..PAGE]);
        activity.wake_due(10);
        assert_eq!(activity.active(), ids);

        let mut page = Vec::new();
        assert!(activity.0.lock().list_page(&mut page));
        assert_eq!(page, ids[..PAGE]);
    }
}
