//! Which partitions the periodic tasks visit.
//!
//! A partition is *active* from the moment that its log is locked, so no change can go unnoticed. `maintenance`
//! makes it *idle* once it has no work for some time. It is active again at the end of that time at the latest.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, OnceLock};

use milena_log::Log;
use milena_metadata::PartitionId;
use milena_ordered::SortIndirect;
use parking_lot::{Mutex, MutexGuard};

use crate::journal::Journal;

/// The value of [`TrackedLog::idle_until`] for an active partition.
const ACTIVE: i64 = i64::MIN;
/// Its value while [`TrackedLog::rest`] decides whether the partition becomes idle.
const EXAMINED: i64 = i64::MAX;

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
    rested: Journal<PartitionId, 4096>,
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
}

impl Activity {
    /// The active partitions, in order. Some may have been removed.
    pub(crate) fn active(&self) -> Vec<PartitionId> {
        self.0.lock().active.iter().copied().collect()
    }

    /// The partitions that were active at any time since the last call with this counter, unless that is too long ago.
    pub(crate) fn active_since(&self, rests: &mut usize) -> Option<Vec<PartitionId>> {
        let lists = self.0.lock();
        let mut ids = Vec::from_iter(lists.rested.since(rests)?.chain(&lists.active).copied());
        drop(lists);

        ids.sort_indirect();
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
        let mut lists = self.0.lock();
        while let Some(&(_, id)) = lists.idle.first().filter(|(until, _)| *until <= now_ms) {
            lists.idle.pop_first();
            lists.activate(id);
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
