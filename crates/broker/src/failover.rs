//! A broker's part in the fast failover from silent and slow machines. It times its followers, probes the other
//! brokers, reports on them in its heartbeats, and learns from the responses which rules apply.
//!
//! | module | contents |
//! |---|---|
//! | `followers` | taking silent and slow followers out of ISRs |
//! | `probes` | timing the other brokers, and telling them this one's state |
//! | `disks` | exchanging the times of the disks |
//! | `exemption` | when this broker must not be replaced early |
//! | `lease` | waiting until this broker knows that it still leads |
//! | `predecessors` | waiting until a coordinator's former leaders have stopped |
//! | `successors` | requests to the brokers that may lead in place of this one |
//! | `absences` | which brokers have left ISRs and leaderships |
//! | `handover` | returning those leaderships |

mod absences;
mod disks;
mod exemption;
mod followers;
mod handover;
mod lease;
mod predecessors;
mod probes;
mod successors;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use milena_config::BrokerConfig;
use milena_isr::{Barrier, Delay, Followers, Lease, Symptom};
use milena_protocol::messages::BrokerHeartbeatResponse;
use milena_protocol::messages::api_versions_request::ProberState;
use milena_protocol::messages::broker_heartbeat_request::Handover;
use milena_protocol::messages::broker_heartbeat_response::FailoverState;
use milena_replica::partition::Uncommitted;
use milena_types::{BrokerEpoch, BrokerId, LeaderEpoch, Offset};
use parking_lot::Mutex;
use tokio::sync::Notify;

use absences::Absences;
pub(crate) use disks::{PeerSyncTimes, syncs_appends};
use exemption::{Exemption, is_replaceable_if_dead};
pub(crate) use followers::can_spare;
pub(crate) use handover::MAX_DRAIN;
pub(crate) use lease::{Doubt, POLL_INTERVAL, Resolution};
pub(crate) use successors::Successors;

/// One process of a broker.
type Registration = (BrokerId, BrokerEpoch);

/// What this broker finds of another one that it has reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Finding {
    pub id: BrokerId,
    pub epoch: BrokerEpoch,
    pub is_silent: bool,
    pub is_slow: bool,
    pub is_replaceable: bool,
    pub is_replaceable_if_dead: bool,
}

/// The part of a heartbeat that concerns failover.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct FailoverReport {
    pub peers: Vec<Finding>,
    pub is_replaceable: bool,
    pub is_replaceable_if_dead: bool,
    pub gives_up_leaderships: bool,
    pub barrier: Option<Barrier>,
    pub handovers: Vec<Handover>,
    /// A change causes a heartbeat at once. A new controller replaces a dead broker only when it has the peers' findings.
    pub controller_epoch: Option<LeaderEpoch>,
    /// Whether heartbeats should be frequent, because a fencing or this broker's readiness depends on the next one.
    pub is_urgent: bool,
}

/// No partition's lock is taken while one of its locks is held.
#[derive(Default)]
pub(crate) struct Failover {
    uncommitted: Arc<Uncommitted>,
    /// Lock it after `state`.
    pub followers: Mutex<Followers>,
    state: Mutex<State>,
    /// `broker.session.timeout.ms`.
    session: Duration,
    /// The time in which a whole ISR fetches twice.
    confirmation_time: Duration,
    /// For requests, which take no lock: whether the broker needs a lease, and when that ends, in ms.
    needs_lease: AtomicBool,
    lease_until_ms: AtomicU64,
    /// Whether writes with acks=0 and acks=1 may skip [`admit_unreplicated`](Self::admit_unreplicated).
    admits_unreplicated: AtomicBool,
    absences: Mutex<Absences>,
    predecessors: Mutex<predecessors::Predecessors>,
    peer_returned: Notify,
    exempted: Notify,
    report_changed: Notify,
    rules_received: Notify,
}

#[derive(Default)]
struct State {
    /// From the last heartbeat. All are off under Kafka's controller.
    rules: FailoverState,
    /// When its response arrived.
    heartbeat_at: Duration,
    /// The waits for the probed brokers; `None` until one has responded.
    probes: BTreeMap<Registration, Option<Delay>>,
    /// The last probe of each registered broker.
    probers: BTreeMap<BrokerId, ProberState>,
    /// The probed brokers that have refused the last connection.
    refusing: BTreeSet<Registration>,
    /// The probed brokers that may take this one for replaceable, at least if it is dead.
    told_replaceable: BTreeSet<Registration>,
    lease: Lease,
    exemption: Exemption,
    /// Only the heartbeats of their barrier carry them, because the partitions take writes again after it.
    handovers: Option<(Barrier, Vec<Handover>)>,
    /// Whether the controller runs Kafka, which knows neither barriers nor handovers.
    is_controller_kafka: bool,
    /// The epoch of the last known leader of the quorum.
    controller_epoch: Option<LeaderEpoch>,
    is_controller_local: bool,
    was_unfenced: bool,
    /// Once set it stays, so that one node's restart does not make the others unready.
    is_reached: bool,
    report: FailoverReport,
}

impl Failover {
    pub(crate) fn new(uncommitted: &Arc<Uncommitted>, config: &BrokerConfig) -> Arc<Self> {
        let session = config.broker_session_timeout();
        let confirmation_time = 2 * config.replica_fetch_wait_max() + Duration::from_secs(1);
        Arc::new(Self { uncommitted: Arc::clone(uncommitted), session, confirmation_time, ..Self::default() })
    }

    /// Applies the response to a heartbeat that has carried `sent`.
    pub(crate) fn on_heartbeat(&self, sent: &FailoverReport, response: &BrokerHeartbeatResponse<'_>, now: Duration) {
        let rules = response.failover.clone().unwrap_or_default();
        let has_peers = !rules.probed.is_empty();

        self.change(|state| {
            // Kafka's response has the barrier -1, which is passed at once. That must not end the wait of a broker that
            // is fenced, and may not have applied that yet.
            state.is_controller_kafka = response.barrier_offset < 0;
            if let Some(barrier) = sent.barrier.filter(|_| !(state.is_controller_kafka && response.is_fenced)) {
                state.lease.on_barrier(barrier, Offset(response.barrier_offset));
            }
            if sent.gives_up_leaderships {
                state.exemption.on_given_up();
            }
            self.review_exemption(state, rules.is_slow, now);

            state.was_unfenced |= !response.is_fenced;
            state.is_reached |= !response.is_fenced && !rules.is_unreached;
            state.rules = rules;
            state.heartbeat_at = now;
        });
        if has_peers {
            self.rules_received.notify_one();
        }
    }

    /// Records that the quorum has a leader in this epoch.
    pub(crate) fn on_controller(&self, epoch: LeaderEpoch) {
        let mut state = self.state.lock();
        if state.controller_epoch.replace(epoch) != Some(epoch) {
            self.publish(&mut state);
        }
    }

    /// Records that the metadata log has fenced this node's broker outside of a controlled shutdown.
    pub(crate) fn on_fenced(&self, now: Duration) {
        self.change(|state| {
            // Before the first unfencing, it concerns an earlier process.
            if state.was_unfenced && state.rules.fences_early {
                self.uncommitted.on_fenced(now);
                state.lease.revoke();
                state.exemption.on_returned(now);
            }
        });
    }

    /// Whether this broker may have lost leaderships in the last minutes, in its own failover or at a peer's return,
    /// or is waiting to learn that.
    pub(crate) fn is_recent(&self) -> bool {
        let state = self.state.lock();
        state.rules.is_slow
            || state.lease.awaits_barrier()
            || state.exemption.has_returned()
            || state.probers.values().any(|peer| peer.has_returned)
    }

    /// Whether all other brokers have reached this one since its start, as far as the controller can tell.
    pub(crate) fn is_reached(&self) -> bool {
        self.state.lock().is_reached
    }

    pub(crate) fn report(&self) -> FailoverReport {
        self.state.lock().report.clone()
    }

    /// Returns when there is a new [`report`](Self::report). For one caller.
    pub(crate) async fn report_changed(&self) {
        self.report_changed.notified().await;
    }

    fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state.lock();
        let result = change(&mut state);
        self.publish(&mut state);
        result
    }

    /// Shows a changed state to the requests, the probes and the heartbeats.
    fn publish(&self, state: &mut State) {
        self.publish_lease(state);

        let is_replaceable = state.exemption.reason().is_none();
        let is_replaceable_if_dead = !state.exemption.protects_writes();
        if (state.report.is_replaceable && !is_replaceable)
            || (state.report.is_replaceable_if_dead && !is_replaceable_if_dead)
        {
            self.exempted.notify_waiters();
        }

        let peers = state.findings(&self.followers.lock());
        let awaits_fencing = state.rules.fences_early && peers.iter().any(|peer| peer.is_silent);
        let barrier = state.lease.requested();
        let handovers = state.handovers.as_ref().filter(|(own, _)| Some(*own) == barrier);
        let report = FailoverReport {
            peers,
            is_replaceable,
            is_replaceable_if_dead,
            gives_up_leaderships: state.rules.is_slow && is_replaceable,
            barrier,
            handovers: handovers.map(|(_, list)| list.clone()).unwrap_or_default(),
            controller_epoch: state.controller_epoch,
            is_urgent: awaits_fencing || (state.rules.is_unreached && !state.is_reached),
        };
        if report != state.report {
            state.report = report;
            self.report_changed.notify_one();
        }
    }
}

impl State {
    fn findings(&self, followers: &Followers) -> Vec<Finding> {
        let reached = self.probes.iter().filter_map(|(&(id, epoch), delay)| {
            let delay = delay.as_ref()?;
            Some((id, epoch, delay.is_silent(), delay.lateness().max(followers.lateness(id, epoch))))
        });
        let best = reached.clone().map(|(.., lateness)| lateness).min().unwrap_or_default();
        reached
            .map(|(id, epoch, is_silent, lateness)| Finding {
                id,
                epoch,
                is_silent,
                is_slow: lateness.is_slow_beside(best),
                is_replaceable: self.prober((id, epoch)).is_some_and(|prober| prober.is_replaceable),
                is_replaceable_if_dead: self.prober((id, epoch)).is_some_and(is_replaceable_if_dead),
            })
            .collect()
    }

    fn prober(&self, (id, epoch): Registration) -> Option<&ProberState> {
        self.probers.get(&id).filter(|prober| prober.broker_epoch == epoch.0)
    }

    fn symptom(&self, id: BrokerId) -> Option<Symptom> {
        let peer = self.report.peers.iter().find(|peer| peer.id == id)?;
        if peer.is_slow { Some(Symptom::Slow) } else { peer.is_silent.then_some(Symptom::Silent) }
    }
}
