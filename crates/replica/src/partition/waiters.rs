//! The requests that wait for one partition to change.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering, fence};

use parking_lot::Mutex;
use rustc_hash::FxHashMap;

use super::signal::Signal;

/// A list of waiters keeps the memory for this many, so that those who come and go cause no reallocation.
const KEPT_CAPACITY: usize = 16;

/// The change that a waiter is interested in. Every waiter is also woken by a change of the role, the ISR or the log
/// start offset, and by the partition's removal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Interest {
    /// The high watermark advances, or a flush ends.
    Commit,
    /// A follower has something to fetch.
    Append,
}

/// The kind of request that waits, named as Kafka's purgatories are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DelayedOperation {
    /// A write waits for its commit.
    Produce,
    /// A consumer or a follower waits for records.
    Fetch,
    /// A member of a share group waits for records.
    ShareFetch,
    /// A new log start offset waits for the followers.
    DeleteRecords,
}

/// How a waiter is woken.
pub enum Waiter {
    /// At every change.
    Request(Arc<Signal>, DelayedOperation),
    /// Once, by adding this key to the list. So one list can watch many idle partitions at no cost.
    Parked(Arc<WokenList>, (u64, i32)),
}

/// The keys of the [parked](Waiter::Parked) waiters that were woken.
#[derive(Default)]
pub struct WokenList {
    /// In the order of their wake-ups.
    pub keys: Mutex<Vec<(u64, i32)>>,
    /// Raised after a key is added.
    pub signal: Signal,
}

/// The waiters of one partition.
#[derive(Default)]
pub struct Waiters([WaitList; 2]);

#[derive(Default)]
struct WaitList {
    waiting: Mutex<Registrations>,
    count: AtomicUsize,
}

#[derive(Default)]
struct Registrations {
    next: u64,
    by_id: FxHashMap<u64, Waiter>,
}

impl Waiters {
    /// Adds a waiter until the returned id is given back to [`Waiters::leave`].
    pub fn join(&self, interest: Interest, waiter: Waiter) -> u64 {
        let list = &self.0[interest as usize];
        let mut waiting = list.waiting.lock();
        let id = waiting.next;
        waiting.next += 1;
        waiting.by_id.insert(id, waiter);
        list.count.store(waiting.by_id.len(), Ordering::Relaxed);
        drop(waiting);

        // Either the waiter sees the change, or the writer sees the waiter.
        fence(Ordering::SeqCst);
        id
    }

    /// Removes a waiter.
    pub fn leave(&self, interest: Interest, id: u64) {
        let list = &self.0[interest as usize];
        let mut waiting = list.waiting.lock();
        waiting.by_id.remove(&id);
        list.count.store(waiting.by_id.len(), Ordering::Relaxed);
    }

    /// Frees the memory of many waiters that have left. Requests that return for every record should not call it.
    pub fn shrink(&self, interest: Interest) {
        let mut waiting = self.0[interest as usize].waiting.lock();
        if waiting.by_id.capacity() > KEPT_CAPACITY + 4 * waiting.by_id.len() {
            waiting.by_id.shrink_to_fit();
        }
    }

    /// Adds the kind and the [waker](Signal::waker_id) of each request that waits to `found`.
    pub fn list(&self, found: &mut Vec<(DelayedOperation, usize)>) {
        for list in self.0.iter().filter(|list| list.count.load(Ordering::Relaxed) > 0) {
            found.extend(list.waiting.lock().by_id.values().filter_map(|waiter| match waiter {
                Waiter::Request(signal, operation) => Some((*operation, signal.waker_id()?)),
                Waiter::Parked(woken, _) => Some((DelayedOperation::Fetch, woken.signal.waker_id()?)),
            }));
        }
    }

    /// Wakes all waiters. Costs only a fence and two loads when there are none.
    #[inline]
    pub(crate) fn wake(&self) {
        fence(Ordering::SeqCst);
        for list in &self.0 {
            list.wake();
        }
    }

    /// Wakes the waiters with this interest.
    #[inline]
    pub(super) fn wake_for(&self, interest: Interest) {
        fence(Ordering::SeqCst);
        self.0[interest as usize].wake();
    }
}

impl WaitList {
    #[inline]
    fn wake(&self) {
        if self.count.load(Ordering::Relaxed) > 0 {
            self.wake_each();
        }
    }

    fn wake_each(&self) {
        let mut waiting = self.waiting.lock();
        waiting.by_id.retain(|_, waiter| match waiter {
            Waiter::Request(signal, _) => {
                signal.raise();
                true
            }
            Waiter::Parked(list, key) => {
                list.keys.lock().push(*key);
                list.signal.raise();
                false
            }
        });
        self.count.store(waiting.by_id.len(), Ordering::Relaxed);
    }
}
