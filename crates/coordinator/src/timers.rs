//! Deadlines by key. Extending a deadline costs one lookup: the queue entry keeps its old time and is requeued only
//! when that time arrives.

use std::collections::{BTreeMap, BTreeSet};

/// Keyed deadlines, in milliseconds of a monotonic clock.
#[derive(Debug)]
pub struct Timers<K> {
    deadlines: BTreeMap<K, Deadline>,
    queue: BTreeSet<(i64, K)>,
}

#[derive(Debug, Clone, Copy)]
struct Deadline {
    at: i64,
    /// The time of the queue entry, never later than `at`.
    queued: i64,
}

impl<K> Default for Timers<K> {
    fn default() -> Self {
        Self { deadlines: BTreeMap::new(), queue: BTreeSet::new() }
    }
}

impl<K: Ord + Clone> Timers<K> {
    /// Sets or replaces the deadline of `key`.
    pub fn set(&mut self, key: K, at: i64) {
        if let Some(deadline) = self.deadlines.get_mut(&key) {
            if deadline.queued <= at {
                deadline.at = at;
                return;
            }
            self.queue.remove(&(deadline.queued, key.clone()));
        }

        self.deadlines.insert(key.clone(), Deadline { at, queued: at });
        self.queue.insert((at, key));
    }

    /// Whether `key` has a deadline.
    pub fn contains(&self, key: &K) -> bool {
        self.deadlines.contains_key(key)
    }

    /// Cancels the deadline of `key` and returns it.
    pub fn cancel(&mut self, key: &K) -> Option<i64> {
        let (key, deadline) = self.deadlines.remove_entry(key)?;
        self.queue.remove(&(deadline.queued, key));
        Some(deadline.at)
    }

    /// The next time to poll. No deadline is earlier.
    pub fn next(&self) -> Option<i64> {
        self.queue.first().map(|(at, _)| *at)
    }

    /// Removes and returns the first key whose deadline is at or before `now`.
    pub fn pop(&mut self, now: i64) -> Option<K> {
        while self.queue.first().is_some_and(|(at, _)| *at <= now) {
            let (queued, key) = self.queue.pop_first()?;
            let deadline = self.deadlines.get_mut(&key)?;
            debug_assert!(queued == deadline.queued && queued <= deadline.at, "{deadline:?} was queued for {queued}");
            if deadline.at <= now {
                self.deadlines.remove(&key);
                return Some(key);
            }

            // The deadline has been extended since it was queued.
            deadline.queued = deadline.at;
            self.queue.insert((deadline.at, key));
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::Timers;

    #[test]
    fn deadlines_come_in_their_order_and_once() {
        let mut timers = Timers::default();
        timers.set("b", 20);
        timers.set("a", 10);
        timers.set("c", 30);
        assert_eq!((timers.next(), timers.pop(9)), (Some(10), None));
        assert_eq!([timers.pop(20), timers.pop(20), timers.pop(20)], [Some("a"), Some("b"), None]);
        timers.cancel(&"c");
        assert_eq!((timers.next(), timers.pop(99)), (None, None));
    }

    #[test]
    fn a_deadline_moves_both_ways() {
        let mut timers = Timers::default();
        timers.set("a", 10);
        timers.set("a", 50);
        assert_eq!((timers.pop(49), timers.next()), (None, Some(50)));
        timers.set("a", 30);
        assert_eq!((timers.next(), timers.pop(30), timers.pop(99)), (Some(30), Some("a"), None));
    }
}
