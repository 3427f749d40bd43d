//! The requests that wait for one partition to change.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering, fence};

use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use tokio::sync::Notify;

/// The waiters of one partition.
#[derive(Default)]
pub struct Waiters {
    waiting: Mutex<Registrations>,
    count: AtomicUsize,
}

#[derive(Default)]
struct Registrations {
    next: u64,
    by_id: FxHashMap<u64, Arc<Notify>>,
}

impl Waiters {
    /// Adds a waiter until the returned id is given back to [`Waiters::leave`].
    pub fn join(&self, notify: &Arc<Notify>) -> u64 {
        let mut waiting = self.waiting.lock();
        let id = waiting.next;
        waiting.next += 1;
        waiting.by_id.insert(id, Arc::clone(notify));
        self.count.store(waiting.by_id.len(), Ordering::Relaxed);
        drop(waiting);
        // Either the waiter sees the change, or the writer sees the waiter.
        fence(Ordering::SeqCst);
        id
    }

    /// Removes a waiter.
    pub fn leave(&self, id: u64) {
        let mut waiting = self.waiting.lock();
        waiting.by_id.remove(&id);
        self.count.store(waiting.by_id.len(), Ordering::Relaxed);
    }

    /// Wakes all waiters. Costs only a fence and a load when there are none.
    #[inline]
    pub(super) fn wake(&self) {
        fence(Ordering::SeqCst);
        if self.count.load(Ordering::Relaxed) == 0 {
            return;
        }
        for notify in self.waiting.lock().by_id.values() {
            notify.notify_one();
        }
    }
}
