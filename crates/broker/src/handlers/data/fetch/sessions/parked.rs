//! The idle partitions of a session. They leave its slots, so that a round of fetching costs nothing for them, and return
//! when they change, when a request names them, or when a request has other [`Terms`].

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::ops::Bound;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use milena_api::MAX_INLINE_ITEMS;
use milena_isr::SessionClock;
use milena_protocol::reused;
use milena_replica::fetcher::RelayMode;
use milena_replica::partition::{Interest, Waiter, WokenList};
use milena_types::BrokerId;

use super::{FetchPartitions, Slot, SlotKey};

/// A session with fewer partitions parks none.
const MIN_PARTITIONS: usize = 16;
/// Parking keeps the memory for this many slots, so that a partition that comes and goes causes no reallocation.
const KEPT_CAPACITY: usize = 28;

/// What a partition's result depends on that can change without waking its waiters.
#[derive(Default, PartialEq, Eq)]
pub(crate) struct Terms {
    /// `None` for a consumer.
    pub follower: Option<BrokerId>,
    pub isolation: i8,
    pub allows_follower: bool,
    pub closer_brokers: Vec<BrokerId>,
    /// The version of the ACLs and the client's host, if they can deny a topic.
    pub acls: Option<(u64, IpAddr)>,
}

struct ParkedSlot {
    slot: Slot,
    interest: Interest,
    /// Its id as a waiter of its partition.
    waiter: u64,
}

impl ParkedSlot {
    fn leave(&self) {
        if let Ok(partition) = &self.slot.partition {
            partition.waiters().leave(self.interest, self.waiter);
        }
    }
}

#[derive(Default)]
pub(super) struct ParkedSlots {
    slots: BTreeMap<SlotKey, ParkedSlot>,
    woken: Option<Arc<WokenList>>,
    /// Those under which the slots were idle.
    terms: Terms,
    /// A request had other terms, so the next one returns all slots.
    is_stale: bool,
    /// How many woken slots have returned since the newest request was opened.
    returned: usize,
    /// The time and the mode of a follower's last request.
    requested_at: Duration,
    relay: RelayMode,
    /// Shows that time to the parked partitions.
    clock: Option<SessionClock>,
}

impl ParkedSlots {
    pub(super) fn len(&self) -> usize {
        self.slots.len()
    }

    pub(super) fn begin_request(&mut self) {
        self.returned = 0;
    }

    pub(super) fn take(&mut self, key: SlotKey) -> Option<Slot> {
        let parked = self.slots.remove(&key)?;
        parked.leave();
        Some(parked.slot)
    }

    fn woken_count(&self) -> usize {
        self.woken.as_ref().map_or(0, |woken| woken.keys.lock().len())
    }
}

impl Drop for ParkedSlots {
    fn drop(&mut self) {
        for parked in self.slots.values() {
            parked.leave();

            // The memory of a waiter is counted only while its session lasts.
            if let Ok(partition) = &parked.slot.partition {
                partition.waiters().shrink(parked.interest);
            }
        }
    }
}

impl FetchPartitions {
    /// Whether the session is large enough to park partitions.
    pub(crate) fn may_park(&self) -> bool {
        self.len() >= MIN_PARTITIONS
    }

    /// Whether any partition is parked.
    pub(crate) fn has_parked(&self) -> bool {
        !self.parked.slots.is_empty()
    }

    /// Parks the slots that are idle under the terms of the request that was just answered.
    pub(crate) fn park(&mut self, terms: impl FnOnce() -> Terms, is_idle: impl Fn(&Slot) -> bool) {
        if !self.may_park() || !self.slots.iter().any(&is_idle) {
            return;
        }

        let Self { slots, positions, forgotten, parked, .. } = self;
        parked.terms = terms();
        let woken = parked.woken.get_or_insert_default();
        let follower = parked.terms.follower.map(|id| (id, &*parked.clock.get_or_insert_default()));
        let interest = if follower.is_some() { Interest::Append } else { Interest::Commit };
        if let Some((_, clock)) = follower {
            clock.set(parked.requested_at);
        }

        // In the order of the slots, so that the order of the waiters does not depend on a hash seed.
        let idle = positions.iter().map(|(&key, &at)| (at, key)).filter(|&(at, _)| is_idle(&slots[at]));
        let mut idle = reused!((usize, SlotKey)).with(idle);
        idle.sort_unstable();

        for &(at, key) in idle.iter() {
            let slot = &mut slots[at];
            let Ok(partition) = &slot.partition else { continue };
            let waiter = partition.waiters().join(interest, Waiter::Parked(Arc::clone(woken), key));

            // The partition may have changed before the waiter was added.
            let log = slot.log_start..slot.offset;
            if is_idle(slot) && follower.is_none_or(|(id, clock)| partition.park_follower(id, log, clock)) {
                parked.slots.insert(key, ParkedSlot { slot: slot.clone(), interest, waiter });
                positions.remove(&key);
                slot.forgotten = true;
                *forgotten += 1;
            } else {
                partition.waiters().leave(interest, waiter);
            }
        }

        self.drop_forgotten(KEPT_CAPACITY);
    }

    /// Returns all parked partitions to the slots if the request has other terms. If they are too many for a reactor, it
    /// leaves them to the next request, whose cost will count them, and returns false.
    pub(crate) fn apply_terms(&mut self, terms: &Terms) -> bool {
        let was_stale = std::mem::take(&mut self.parked.is_stale);
        if !was_stale && self.parked.terms == *terms {
            return true;
        }

        self.parked.is_stale = !was_stale && self.parked.len() > MAX_INLINE_ITEMS;
        if !self.parked.is_stale {
            self.unpark_all();
        }
        !self.parked.is_stale
    }

    /// The number of slots, with the parked ones that are about to return.
    pub(super) fn unparked_count(&self) -> usize {
        if self.parked.is_stale { self.len() } else { self.slots.len() + self.parked.woken_count() }
    }

    /// A parked slot of each topic that has any.
    pub(crate) fn parked_topics(&self) -> impl Iterator<Item = &Slot> {
        let slots = &self.parked.slots;
        let next_topic =
            |(key, _): &(&SlotKey, _)| slots.range((Bound::Excluded((key.0, i32::MAX)), Bound::Unbounded)).next();
        std::iter::successors(slots.first_key_value(), next_topic).map(|(_, parked)| &parked.slot)
    }

    /// Ready when a parked partition has changed. Only the task that polled last is woken.
    ///
    /// Returns whether the changed ones are back in the slots. A consumer may be waiting on a reactor, so it takes only a
    /// limited number, and must then leave the others to its next request.
    pub(crate) fn poll_unparked(&mut self, cx: &Context<'_>) -> Poll<bool> {
        let limit = if self.parked.terms.follower.is_some() { usize::MAX } else { MAX_INLINE_ITEMS };
        while !self.parked.is_stale && self.parked.woken.as_ref().is_some_and(|woken| woken.signal.poll(cx).is_ready())
        {
            let has_returned = self.unpark_woken(limit.saturating_sub(self.parked.returned));
            let is_complete = self.parked.returned < limit;
            if has_returned || !is_complete {
                return Poll::Ready(is_complete);
            }
        }
        Poll::Pending
    }

    /// Forgets the task that has polled, which would otherwise count as a fetch that waits.
    pub(crate) fn end_wait(&self) {
        if let Some(woken) = &self.parked.woken {
            woken.signal.reset();
        }
    }

    /// Returns up to `limit` parked partitions that have changed to the slots. Returns whether there were any.
    pub(crate) fn unpark_woken(&mut self, limit: usize) -> bool {
        let count = self.parked.woken_count().min(limit);
        let Some(woken) = self.parked.woken.as_ref().filter(|_| count > 0) else { return false };

        let before = self.slots.len();
        // The list must be unlocked when a waiter leaves its partition.
        let keys = reused!(SlotKey).with(woken.keys.lock().drain(..count));
        for &key in keys.iter() {
            self.unpark(key);
        }
        self.parked.returned += count;
        self.slots.len() > before
    }

    /// Counts a request for the parked partitions. They return if it changes the use of the relay, which each must record.
    pub(crate) fn note_request(&mut self, now: Duration, relay: RelayMode) {
        self.parked.requested_at = now;
        if let Some(clock) = &self.parked.clock {
            clock.set(now);
        }

        if std::mem::replace(&mut self.parked.relay, relay) != relay {
            self.unpark_all();
        }
    }

    fn unpark_all(&mut self) {
        for key in Vec::from_iter(self.parked.slots.keys().copied()) {
            self.unpark(key);
        }
    }

    fn unpark(&mut self, key: SlotKey) {
        if let Some(slot) = self.parked.take(key) {
            self.positions.insert(key, self.slots.len());
            // A follower may have left the ISR, so its next request must be recorded.
            self.slots.push(Slot { idle_rounds: 0, ..slot });
        }
    }
}

#[cfg(test)]
mod tests {
    use milena_io::SimDisk;
    use milena_replica::testing::partitions::{EPOCH, follower_fetch, led_by, topic_on};

    use super::super::TopicKey;
    use super::*;

    #[test]
    fn a_few_partitions_that_become_idle_after_the_others_are_parked_too() {
        let replicas = topic_on(&Arc::new(SimDisk::new(0)), &[&[&[1]]]);
        let partition = Arc::clone(replicas.topics().by_name("t").unwrap().partition(0).unwrap());
        partition.apply_leadership(&led_by(1, EPOCH, &[1, 2])).unwrap();
        follower_fetch(&partition, 2, 0, -1);
        let mut partitions = FetchPartitions::default();
        for index in 0..20 {
            let slot = || Slot::new(Arc::clone(&partition.topic), index, Ok(Arc::clone(&partition)));
            partitions.topic(TopicKey::Name("t".into())).entry(index, slot).idle_rounds = u8::from(index >= 3);
        }
        let terms = || Terms { follower: Some(BrokerId(2)), ..Terms::default() };
        for (idle_rounds, unparked) in [(0, 3), (1, 1)] {
            partitions.slots()[1..3].iter_mut().for_each(|slot| slot.idle_rounds = idle_rounds);
            partitions.park(terms, |slot| slot.idle_rounds > 0);
            assert_eq!(partitions.slots().len(), unparked);
        }
        partition.retire();
        assert!(partitions.unpark_woken(usize::MAX));
        partitions.park(terms, |slot| slot.idle_rounds > 0);
        assert_eq!(partitions.slots().len(), 20, "a woken partition is no longer idle");
    }
}
