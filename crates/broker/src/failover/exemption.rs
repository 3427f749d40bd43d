//! When a broker is exempt from early replacement, and so has Kafka's timeouts.
//!
//! A successor would lack the last *unreplicated* writes, those with acks=0 or acks=1. So the broker takes the first one
//! only once the controller knows of the exemption, and its peers too, which tell the next controller.
//!
//! | the broker has lately | replaced early if silent or slow | if it refuses connections |
//! |---|---|---|
//! | taken an unreplicated write | no | no |
//! | returned from a failover | no | yes: waiting for a dead process spares no move |
//! | neither | yes | yes |

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use milena_isr::Barrier;
use milena_metadata::Cluster;
use milena_protocol::messages::api_versions_request::ProberState;
use milena_types::BrokerId;

use super::{Failover, Registration, State};

/// How long the exemption lasts after an unreplicated write.
const AFTER_WRITE: Duration = Duration::from_secs(300);
/// How long it lasts after a return, so that a machine that pauses often does not move its partitions each time.
const AFTER_RETURN: Duration = Duration::from_secs(600);

#[derive(Default)]
pub(super) struct Exemption {
    writes: Option<Writes>,
    returned_at: Option<Duration>,
    /// Whether the broker has given up its leaderships, and is still slow.
    has_given_up: bool,
}

struct Writes {
    /// Its heartbeat tells the controller of them.
    barrier: Barrier,
    first_at: Duration,
    last_at: Duration,
}

impl Exemption {
    /// Why the broker is exempt, as a clause for operators.
    pub(super) fn reason(&self) -> Option<&'static str> {
        if self.protects_writes() {
            Some("writes with acks=0 or acks=1 in the last 5 minutes")
        } else {
            self.has_returned().then_some("a return after a failover in the last 10 minutes")
        }
    }

    pub(super) fn protects_writes(&self) -> bool {
        self.writes.is_some()
    }

    pub(super) fn has_returned(&self) -> bool {
        self.returned_at.is_some()
    }

    pub(super) fn on_returned(&mut self, now: Duration) {
        self.returned_at = Some(now);
    }

    pub(super) fn on_given_up(&mut self) {
        self.has_given_up = true;
    }
}

/// Whether the sender of a probe takes no unreplicated writes. Earlier releases set only the first field.
pub(super) fn is_replaceable_if_dead(prober: &ProberState) -> bool {
    prober.is_replaceable || prober.is_replaceable_if_dead
}

impl Failover {
    /// Whether an unreplicated write needs no [admission](Self::admit_unreplicated).
    #[inline]
    pub(crate) fn admits_unreplicated(&self) -> bool {
        self.admits_unreplicated.load(Relaxed)
    }

    /// Begins or extends the exemption, and returns whether the write may be appended. Otherwise call it again.
    #[cold]
    pub(crate) fn admit_unreplicated(&self, now: Duration) -> bool {
        let state = &mut *self.state.lock();
        let begun = state.exemption.writes.as_ref().map(|writes| (writes.barrier, writes.first_at));
        let (barrier, first_at) = begun.unwrap_or((state.lease.next_barrier(), now));
        if state.exemption.writes.replace(Writes { barrier, first_at, last_at: now }).is_none() {
            self.publish(state);
        }

        // The controller on this node is lost with this broker, and its successor believes the peers.
        let skips_silent = !state.is_controller_local || now >= first_at + self.session;
        let awaits_peers = !state.peers_know(skips_silent);

        // That successor may replace this broker during the wait for them, which only a later barrier would show.
        if state.is_controller_local && awaits_peers && begun.is_some() && state.rules.fences_early {
            let barrier = if state.lease.has_passed(barrier) { state.lease.next_barrier() } else { barrier };
            state.exemption.writes = Some(Writes { barrier, first_at, last_at: now });
            self.admits_unreplicated.store(false, Relaxed);
            return false;
        }

        let is_admitted = !state.rules.fences_early || (self.poll_barrier(state, barrier, now) && !awaits_peers);
        self.admits_unreplicated.store(is_admitted, Relaxed);
        is_admitted
    }

    /// Call when this broker gets a leadership of `former`. If that takes unreplicated writes, and is stopping with the
    /// only controller, this broker's exemption begins now. The first write would otherwise wait for the controller's return.
    pub(super) fn take_over_exemption(&self, cluster: &Cluster, former: BrokerId, now: Duration) {
        let Some(broker) = cluster.broker(former).filter(|broker| broker.in_controlled_shutdown) else { return };
        let has_writes = self.state.lock().prober((former, broker.epoch)).is_some_and(|it| !is_replaceable_if_dead(it));
        if has_writes && cluster.controllers().map(|controller| controller.id).eq([former]) {
            self.admit_unreplicated(now);
        }
    }

    /// Records whether the active controller is on this broker's node.
    pub(crate) fn set_controller_local(&self, is_local: bool) {
        self.state.lock().is_controller_local = is_local;
    }

    /// Why this broker has Kafka's timeouts, in a cluster that replaces brokers early.
    pub(crate) fn exemption(&self) -> Option<&'static str> {
        let state = self.state.lock();
        state.exemption.reason().filter(|_| state.rules.fences_early)
    }

    /// Runs after each heartbeat.
    pub(super) fn review_exemption(&self, State { exemption, .. }: &mut State, is_slow: bool, now: Duration) {
        // Only the first write after each review takes the lock. Others may have followed it until now.
        if self.admits_unreplicated.swap(false, Relaxed)
            && let Some(writes) = &mut exemption.writes
        {
            writes.last_at = now;
        }
        if !is_slow && std::mem::take(&mut exemption.has_given_up) {
            exemption.on_returned(now);
        }

        exemption.writes.take_if(|writes| now >= writes.last_at + AFTER_WRITE);
        exemption.returned_at.take_if(|at| now >= *at + AFTER_RETURN);
    }
}

impl State {
    /// What a probe of `receiver` says about the exemption.
    pub(super) fn tell(&mut self, receiver: Registration) -> ProberState {
        if self.report.is_replaceable_if_dead {
            self.told_replaceable.insert(receiver);
        }
        ProberState {
            is_replaceable: self.report.is_replaceable,
            is_replaceable_if_dead: self.report.is_replaceable_if_dead,
            has_returned: self.exemption.has_returned(),
            ..Default::default()
        }
    }

    /// Records that `receiver` has responded to a probe with `told`.
    pub(super) fn on_told(&mut self, receiver: Registration, told: &ProberState) {
        if !told.is_replaceable_if_dead {
            self.told_replaceable.remove(&receiver);
        }
    }

    /// Whether each peer knows of the exemption, possibly except for those that do not respond.
    fn peers_know(&self, skips_silent: bool) -> bool {
        let mut awaited = self.report.peers.iter().filter(|peer| !(skips_silent && peer.is_silent));
        awaited.all(|peer| !self.told_replaceable.contains(&(peer.id, peer.epoch)))
    }
}

#[cfg(test)]
mod tests {
    use milena_protocol::messages::BrokerHeartbeatResponse;
    use milena_protocol::messages::broker_heartbeat_response::FailoverState;
    use milena_types::{BrokerEpoch, Offset};

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Returns whether the broker is replaceable afterwards. A barrier is at the offset `seconds`.
    fn heartbeat(failover: &Failover, seconds: u32) -> bool {
        let rules = Some(FailoverState { fences_early: true, ..Default::default() });
        let response = BrokerHeartbeatResponse {
            failover: rules,
            is_fenced: false,
            barrier_offset: seconds.into(),
            ..Default::default()
        };
        failover.on_heartbeat(&failover.report(), &response, seconds * SECOND);
        failover.report().is_replaceable
    }

    #[test]
    fn each_exemption_for_writes_begins_with_a_barrier_and_ends_five_minutes_after_the_last() {
        let failover = Failover { session: 9 * SECOND, ..Failover::default() };
        for start in [10, 1000] {
            assert!(heartbeat(&failover, start));
            assert!(!failover.admits_unreplicated() && !failover.admit_unreplicated(start * SECOND));
            assert!(!heartbeat(&failover, start) && !failover.admit_unreplicated(start * SECOND));
            failover.on_applied(Offset(start.into()));
            assert!(failover.admit_unreplicated(start * SECOND) && failover.admits_unreplicated());

            assert_eq!([400, 699, 700].map(|later| heartbeat(&failover, start + later)), [false, false, true]);
        }
    }

    #[test]
    fn the_response_of_a_kafka_controller_passes_a_barrier_unless_the_broker_is_fenced() {
        let failover = Failover { session: 9 * SECOND, ..Failover::default() };
        let barrier = failover.state.lock().lease.next_barrier();
        assert!(!failover.poll_barrier(&mut failover.state.lock(), barrier, SECOND));

        let has_passed_after_heartbeat = |is_fenced| {
            let response = BrokerHeartbeatResponse { is_fenced, ..Default::default() };
            failover.on_heartbeat(&failover.report(), &response, SECOND);
            failover.state.lock().lease.has_passed(barrier)
        };
        assert_eq!([true, false].map(has_passed_after_heartbeat), [false, true]);
    }

    #[test]
    fn only_a_fencing_of_this_process_exempts_it_for_ten_minutes() {
        let failover = Failover::default();
        failover.on_fenced(Duration::ZERO);
        assert!(heartbeat(&failover, 1));
        failover.on_fenced(2 * SECOND);
        assert_eq!([601, 602].map(|seconds| heartbeat(&failover, seconds)), [false, true]);
    }

    #[test]
    fn only_writes_exempt_a_dead_broker() {
        for (has_returned, has_written, expected) in [
            (false, false, [true, true]),
            (true, false, [false, true]),
            (false, true, [false, false]),
            (true, true, [false, false]),
        ] {
            let failover = Failover { session: 9 * SECOND, ..Failover::default() };
            heartbeat(&failover, 1);
            if has_returned {
                failover.on_fenced(SECOND);
            }
            if has_written {
                failover.admit_unreplicated(SECOND);
            }

            let report = failover.report();
            assert_eq!([report.is_replaceable, report.is_replaceable_if_dead], expected);
        }
    }

    #[test]
    fn the_first_write_after_a_return_waits_until_the_peers_know_of_it() {
        let failover = Failover { session: 9 * SECOND, ..Failover::default() };
        let peer = (BrokerId(2), BrokerEpoch(1));
        failover.state.lock().probes.insert(peer, Some(milena_isr::Delay::default()));
        let probe = || {
            let mut state = failover.state.lock();
            let told = state.tell(peer);
            state.on_told(peer, &told);
        };
        heartbeat(&failover, 1);
        failover.on_fenced(SECOND);
        probe();

        assert!(!failover.admit_unreplicated(2 * SECOND));
        heartbeat(&failover, 2);
        failover.on_applied(Offset(2));
        assert!(!failover.admit_unreplicated(2 * SECOND));

        probe();
        assert!(failover.admit_unreplicated(2 * SECOND));
    }
}
