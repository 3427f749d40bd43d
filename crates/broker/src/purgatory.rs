//! Requests that wait for a partition to change. A partition wakes only its own waiters, which then decide what to do.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering, fence};

use milena_net::spare;
use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use crate::partition::Partition;
use crate::request::YieldBudget;

/// A registration as a waiter on several partitions. Dropping it unregisters.
pub struct Waiting {
    notify: Arc<Notify>,
    places: Vec<Place>,
    turns: YieldBudget,
}

/// A partition and the waiter's ticket in it.
type Place = (Arc<Partition>, u64);

/// The reusable allocations of a finished [`Waiting`]: no pending notification and no partitions.
#[derive(Default)]
struct SpareWaiting(Arc<Notify>, Vec<Place>);

impl Waiting {
    /// Registers with these partitions. Earlier changes are not reported, so check the partitions after this call.
    pub fn join(partitions: impl Iterator<Item = Arc<Partition>>) -> Self {
        let SpareWaiting(notify, mut places) = spare::take().unwrap_or_default();
        let join = |partition: Arc<Partition>| {
            let ticket = partition.waiters().join(&notify);
            (partition, ticket)
        };
        places.extend(partitions.map(join));
        Self { notify, places, turns: YieldBudget::default() }
    }

    /// Returns when one of the partitions may have changed.
    pub async fn changed(&self) {
        self.notify.notified().await;
    }

    /// Waits for a change and returns whether it came before the deadline. Partitions that change constantly neither
    /// extend the deadline nor starve the reactor's other connections.
    pub async fn changed_before(&mut self, deadline: Instant) -> bool {
        self.turns.tick().await;
        Instant::now() < deadline && timeout_at(deadline, self.changed()).await.is_ok()
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        for (partition, ticket) in self.places.drain(..) {
            partition.waiters().leave(ticket);
        }
        if let Some(notify) = Arc::get_mut(&mut self.notify) {
            // Discard a late wake-up, so that the next user does not see it.
            *notify = Notify::new();
            let bytes = size_of::<Notify>() + self.places.capacity() * size_of::<Place>();
            spare::keep(SpareWaiting(Arc::clone(&self.notify), std::mem::take(&mut self.places)), bytes);
        }
    }
}

/// The waiters of one partition.
#[derive(Default)]
pub struct Waiters {
    waiting: Mutex<Tickets>,
    count: AtomicUsize,
}

#[derive(Default)]
struct Tickets {
    next: u64,
    by_ticket: FxHashMap<u64, Arc<Notify>>,
}

impl Waiters {
    /// Adds a waiter until the returned ticket is given back to [`Waiters::leave`].
    pub fn join(&self, notify: &Arc<Notify>) -> u64 {
        let mut waiting = self.waiting.lock();
        let ticket = waiting.next;
        waiting.next += 1;
        waiting.by_ticket.insert(ticket, Arc::clone(notify));
        self.count.store(waiting.by_ticket.len(), Ordering::Relaxed);
        drop(waiting);
        // Either the waiter sees the change, or the writer sees the waiter.
        fence(Ordering::SeqCst);
        ticket
    }

    /// Removes a waiter.
    pub fn leave(&self, ticket: u64) {
        let mut waiting = self.waiting.lock();
        waiting.by_ticket.remove(&ticket);
        self.count.store(waiting.by_ticket.len(), Ordering::Relaxed);
    }

    /// Wakes all waiters. Costs only a fence and a load when there are none.
    pub fn wake(&self) {
        fence(Ordering::SeqCst);
        if self.count.load(Ordering::Relaxed) == 0 {
            return;
        }
        for notify in self.waiting.lock().by_ticket.values() {
            notify.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn news_without_a_pause_leaves_time_to_others_and_ends_at_the_deadline() {
        let mut waiting = Waiting::join(std::iter::empty());
        let other = tokio::spawn(async {});
        for _ in 0..1000 {
            waiting.notify.notify_one();
            assert!(waiting.changed_before(Instant::now() + Duration::from_secs(3600)).await);
        }
        assert!(other.is_finished());
        waiting.notify.notify_one();
        assert!(!waiting.changed_before(Instant::now()).await);
    }
}
