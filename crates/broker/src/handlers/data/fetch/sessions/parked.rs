//! The idle partitions of a follower's session. They leave its slots, so that a round of fetching costs nothing for them,
//! and return when they change or a request names them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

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

#[derive(Default)]
pub(super) struct ParkedSlots {
    /// Each with its id as a waiter of its partition.
    slots: BTreeMap<SlotKey, (Slot, u64)>,
    woken: Option<Arc<WokenList>>,
    /// The time and the mode of the last request.
    requested_at: Duration,
    relay: RelayMode,
    /// Shows that time to the parked partitions.
    clock: Option<SessionClock>,
}

impl ParkedSlots {
    pub(super) fn len(&self) -> usize {
        self.slots.len()
    }

    /// Whether no partition was ever parked.
    pub(super) fn is_unused(&self) -> bool {
        self.woken.is_none()
    }

    pub(super) fn take(&mut self, key: SlotKey) -> Option<Slot> {
        let (slot, waiter) = self.slots.remove(&key)?;
        leave(&slot, waiter);
        Some(slot)
    }
}

impl Drop for ParkedSlots {
    fn drop(&mut self) {
        for (slot, waiter) in self.slots.values() {
            leave(slot, *waiter);
        }
    }
}

fn leave(slot: &Slot, waiter: u64) {
    if let Ok(partition) = &slot.partition {
        partition.waiters().leave(Interest::Append, waiter);
    }
}

impl FetchPartitions {
    /// Parks the slots that are idle.
    pub(crate) fn park(&mut self, follower: BrokerId, is_idle: impl Fn(&Slot) -> bool) {
        if self.len() < MIN_PARTITIONS || !self.slots.iter().any(&is_idle) {
            return;
        }

        let Self { slots, positions, forgotten, parked, .. } = self;
        let woken = parked.woken.get_or_insert_default();
        let clock = parked.clock.get_or_insert_default();
        clock.set(parked.requested_at);

        // In the order of the slots, so that the order of the waiters does not depend on a hash seed.
        let idle = positions.iter().map(|(&key, &at)| (at, key)).filter(|&(at, _)| is_idle(&slots[at]));
        let mut idle = reused!((usize, SlotKey)).with(idle);
        idle.sort_unstable();

        for &(at, key) in idle.iter() {
            let slot = &mut slots[at];
            let Ok(partition) = &slot.partition else { continue };
            let waiter = partition.waiters().join(Interest::Append, Waiter::Parked(Arc::clone(woken), key));
            // The partition may have changed before the waiter was added.
            if is_idle(slot) && partition.park_follower(follower, slot.log_start..slot.offset, clock) {
                parked.slots.insert(key, (slot.clone(), waiter));
                positions.remove(&key);
                slot.forgotten = true;
                *forgotten += 1;
            } else {
                leave(slot, waiter);
            }
        }

        self.drop_forgotten(KEPT_CAPACITY);
    }

    /// The number of slots, with the parked ones that have changed and are about to return.
    pub(super) fn unparked_count(&self) -> usize {
        self.slots.len() + self.parked.woken.as_ref().map_or(0, |woken| woken.keys.lock().len())
    }

    /// Ready when a parked partition has changed and is back in the slots. Only the task that polled last is woken.
    pub(crate) fn poll_unparked(&mut self, cx: &Context<'_>) -> Poll<()> {
        while self.parked.woken.as_ref().is_some_and(|woken| woken.signal.poll(cx).is_ready()) {
            if self.unpark_woken() {
                return Poll::Ready(());
            }
        }
        Poll::Pending
    }

    /// Returns the parked partitions that have changed to the slots. Returns whether there were any.
    pub(crate) fn unpark_woken(&mut self) -> bool {
        let Some(woken) = self.parked.woken.as_ref().filter(|woken| !woken.keys.lock().is_empty()) else {
            return false;
        };

        let before = self.slots.len();
        // The list must be unlocked when a waiter leaves its partition.
        let keys = reused!(SlotKey).with(woken.keys.lock().drain(..));
        for &key in keys.iter() {
            self.unpark(key);
        }
        self.slots.len() > before
    }

    /// Counts a request for the parked partitions. They return if it changes the use of the relay, which each must record.
    pub(crate) fn note_request(&mut self, now: Duration, relay: RelayMode) {
        self.parked.requested_at = now;
        if let Some(clock) = &self.parked.clock {
            clock.set(now);
        }

        if std::mem::replace(&mut self.parked.relay, relay) != relay {
            let keys = Vec::from_iter(self.parked.slots.keys().copied());
            for key in keys {
                self.unpark(key);
            }
        }
    }

    fn unpark(&mut self, key: SlotKey) {
        if let Some(slot) = self.parked.take(key) {
            self.positions.insert(key, self.slots.len());
            // The follower may have left the ISR, so its next request must be recorded.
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
        for (idle_rounds, unparked) in [(0, 3), (1, 1)] {
            partitions.slots()[1..3].iter_mut().for_each(|slot| slot.idle_rounds = idle_rounds);
            partitions.park(BrokerId(2), |slot| slot.idle_rounds > 0);
            assert_eq!(partitions.slots().len(), unparked);
        }
        partition.retire();
        assert!(partitions.unpark_woken());
        partitions.park(BrokerId(2), |slot| slot.idle_rounds > 0);
        assert_eq!(partitions.slots().len(), 20, "a woken partition is no longer idle");
    }
}
