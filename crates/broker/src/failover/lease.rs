//! Runs the broker's [lease](milena_isr::Lease). Without it, a response from a leader's own state waits until the
//! leadership is confirmed: a successor may have committed offsets or transactions that this broker has never seen.

use std::sync::atomic::Ordering::{Acquire, Release};
use std::time::Duration;

use milena_io::Clock;
use milena_isr::Barrier;
use milena_replica::partition::Partition;
use milena_types::Offset;

use super::{Failover, State};

/// How often a request checks whether its wait for a barrier is over. Such waits are rare.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A request's wait for proof that this broker still led a partition when the request arrived.
#[derive(Clone, Copy)]
pub(crate) struct Doubt {
    since: Duration,
    barrier: Barrier,
    /// How many more times the possible successors must fetch, and since when. Their first fetches may have been sent
    /// before an election, but the second ones follow this broker's responses.
    fetches_left: u8,
    fetches_since: Duration,
}

/// How a [`Doubt`] ends.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Resolution {
    /// This broker knows whether the partition is still its own. The caller checks that.
    Informed,
    /// The controller has not responded for a session, and the ISR has not confirmed it. The client must look for a successor.
    TimedOut,
}

impl Failover {
    /// Whether the controller may replace this broker during its session.
    #[inline]
    pub(crate) fn needs_lease(&self) -> bool {
        self.needs_lease.load(Acquire)
    }

    /// Whether this broker's coordinators have no successor that it does not know of.
    #[inline]
    pub(crate) fn has_lease(&self, now: Duration) -> bool {
        !self.needs_lease() || now < Duration::from_millis(self.lease_until_ms.load(Acquire))
    }

    /// Whether an error that rests on this broker's log end may be wrong, because a successor has later records. That
    /// lasts while the controller is not heard, for at most one session. The lease would be too strict: a healthy broker
    /// regains it only on demand.
    #[cold]
    pub(crate) fn may_have_successor(&self, now: Duration) -> bool {
        let mut state = self.state.lock();
        let barrier = state.lease.next_barrier();
        state.rules.fences_early && !state.lease.has_contact(now) && !self.poll_barrier(&mut state, barrier, now)
    }

    /// Begins the wait of a request that cannot rely on the lease.
    pub(crate) fn doubt(&self, now: Duration) -> Doubt {
        Doubt { since: now, barrier: self.state.lock().lease.next_barrier(), fetches_left: 2, fetches_since: now }
    }

    /// [`confirm`](Self::confirm) for a coordinator's partition, whose successor waits for the lease.
    pub(crate) fn resolve(&self, doubt: &mut Doubt, partition: &Partition, clock: &dyn Clock) -> Option<Resolution> {
        if self.has_lease(clock.monotonic()) {
            Some(Resolution::Informed)
        } else {
            self.confirm(doubt, partition, clock)
        }
    }

    /// `None` while the wait lasts. Even late in an outage of the controllers, the ISR gets its time to confirm.
    pub(crate) fn confirm(&self, doubt: &mut Doubt, partition: &Partition, clock: &dyn Clock) -> Option<Resolution> {
        while doubt.fetches_left > 0 && partition.have_successors_fetched(doubt.fetches_since) {
            doubt.fetches_left -= 1;
            // After the check, so that no fetch counts twice.
            doubt.fetches_since = clock.monotonic();
        }

        let now = clock.monotonic();
        if !self.needs_lease() || !partition.is_leader() {
            return Some(Resolution::Informed);
        }
        match self.request_barrier(&mut self.state.lock(), doubt.barrier, now) {
            Some(waited) if doubt.fetches_left > 0 => {
                (waited >= self.session && now >= doubt.since + self.confirmation_time).then_some(Resolution::TimedOut)
            }
            _ => Some(Resolution::Informed),
        }
    }

    /// Requests a barrier, and returns whether the wait for it is over. That takes at most a session: after so long
    /// without a controller, a broker of Kafka may have a successor too, and still takes writes.
    pub(super) fn poll_barrier(&self, state: &mut State, barrier: Barrier, now: Duration) -> bool {
        self.request_barrier(state, barrier, now).is_none_or(|waited| waited >= self.session)
    }

    /// Returns for how long the controller has owed a barrier; `None` if this one is passed.
    fn request_barrier(&self, state: &mut State, barrier: Barrier, now: Duration) -> Option<Duration> {
        if state.lease.has_passed(barrier) {
            return None;
        }

        let waited = state.lease.request_barrier(now);
        if state.report.barrier != state.lease.requested() {
            self.publish(state);
        }
        Some(waited)
    }

    /// Call before a heartbeat asks to shut down.
    pub(crate) fn give_up_lease(&self) {
        self.change(|state| state.lease.give_up());
    }

    /// Call before a heartbeat is sent. `gives_up` tells whether it asks the controller for successors.
    pub(crate) fn before_heartbeat(&self, gives_up: bool, now: Duration) {
        self.change(|state| {
            if gives_up {
                state.lease.revoke();
            }
            // This starts the session's time, so that no request waits long late in an outage of the controllers.
            if state.rules.fences_early && !state.lease.has_contact(now) {
                state.lease.request_barrier(now);
            }
        });
    }

    /// Records the last contact with the controller.
    pub(crate) fn on_contact(&self, at: Duration) {
        let mut state = self.state.lock();
        state.lease.on_contact(at);
        self.publish_lease(&state);
    }

    /// Records that the connection to the controller has broken.
    pub(crate) fn on_disconnected(&self) {
        self.change(|state| state.lease.on_disconnected());
    }

    /// Records that the metadata up to this offset is committed.
    pub(crate) fn on_received(&self, offset: Offset, now: Duration) {
        let mut state = self.state.lock();
        state.lease.on_received(offset, now);
        self.publish_lease(&state);
    }

    /// Records that the partitions and coordinators have their roles as of this metadata offset.
    pub(crate) fn on_applied(&self, offset: Offset) {
        let mut state = self.state.lock();
        state.lease.on_applied(offset);
        self.publish_lease(&state);
    }

    pub(super) fn publish_lease(&self, state: &State) {
        self.lease_until_ms.store(state.lease.valid_until().as_millis().try_into().unwrap_or(u64::MAX), Release);
        self.needs_lease.store(state.rules.fences_early, Release);
    }
}
