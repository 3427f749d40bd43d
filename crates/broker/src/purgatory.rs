//! Requests that wait for a partition to change. A partition wakes only those who wait for it; what they then do is
//! theirs.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering, fence};

use milena_net::spare;
use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use crate::partition::Partition;
use crate::request::YieldBudget;

/// A place among the waiters of several partitions; given up when dropped.
pub struct Waiting {
    notify: Arc<Notify>,
    places: Vec<Place>,
    turns: YieldBudget,
}

/// A partition, and the ticket among its waiters.
type Place = (Arc<Partition>, u64);

/// The memory of a [`Waiting`] that is over: not notified, no places.
#[derive(Default)]
struct SpareWaiting(Arc<Notify>, Vec<Place>);

impl Waiting {
    /// Waits for these. What has happened before is not told: look at them after this.
    pub fn join(partitions: impl Iterator<Item = Arc<Partition>>) -> Self {
        let SpareWaiting(notify, mut places) = spare::take().unwrap_or_default();
        let join = |partition: Arc<Partition>| {
            let ticket = partition.waiters().join(&notify);
            (partition, ticket)
        };
        places.extend(partitions.map(join));
        Self { notify, places, turns: YieldBudget::default() }
    }

    /// Comes back when one of them may have changed.
    pub async fn changed(&self) {
        self.notify.notified().await;
    }

    /// Whether that is so before the deadline. Partitions that change during every look at them put off neither the deadline nor
    /// the other connections of the reactor.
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
            // A wake-up that came too late is not for the next one.
            *notify = Notify::new();
            let bytes = size_of::<Notify>() + self.places.capacity() * size_of::<Place>();
            spare::keep(SpareWaiting(Arc::clone(&self.notify), std::mem::take(&mut self.places)), bytes);
        }
    }
}

/// Those who wait for one partition.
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
        // Either the waiter sees what has changed, or who changed it sees the waiter.
        fence(Ordering::SeqCst);
        ticket
    }

    /// Removes a waiter.
    pub fn leave(&self, ticket: u64) {
        let mut waiting = self.waiting.lock();
        waiting.by_ticket.remove(&ticket);
        self.count.store(waiting.by_ticket.len(), Ordering::Relaxed);
    }

    /// Wakes everyone who waits. A fence and a load when nobody does.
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
