//! A broker's part in the fast failover from silent and slow machines. It times its followers, probes the other
//! brokers, reports on them in its heartbeats, and learns from the responses which rules apply.

mod followers;
mod probes;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use milena_isr::{Delay, Followers, Lease, Symptom};
use milena_protocol::extended::broker_heartbeat_response::FailoverState;
use milena_replica::partition::Uncommitted;
use milena_types::{BrokerEpoch, BrokerId};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::log_progress::LogProgress;
pub(crate) use followers::can_spare;

/// One process of a broker.
type Registration = (BrokerId, BrokerEpoch);

/// What this broker finds of another one that it has reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Finding {
    pub id: BrokerId,
    pub epoch: BrokerEpoch,
    pub is_silent: bool,
    pub is_slow: bool,
}

/// The part of a heartbeat that concerns failover.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct FailoverReport {
    pub peers: Vec<Finding>,
    pub gives_up_leaderships: bool,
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
    report_changed: Notify,
    rules_received: Notify,
}

#[derive(Default)]
struct State {
    /// From the last heartbeat. All are off under Kafka's controller.
    rules: FailoverState,
    /// The waits for the probed brokers; `None` until one has responded.
    probes: BTreeMap<Registration, Option<Delay>>,
    /// Once set it stays, so that one node's restart does not make the others unready.
    is_reached: bool,
    report: FailoverReport,
}

impl Failover {
    /// The task of the metadata log renews the lease from now on.
    pub(crate) fn new(uncommitted: &Arc<Uncommitted>, progress: &LogProgress) -> Arc<Self> {
        progress.attach(Arc::clone(uncommitted));
        Arc::new(Self { uncommitted: Arc::clone(uncommitted), ..Self::default() })
    }

    pub(crate) fn lease(&self) -> &Lease {
        &self.uncommitted.lease
    }

    /// Applies the response to a heartbeat.
    pub(crate) fn on_heartbeat(&self, rules: FailoverState, is_fenced: bool, now: Duration) {
        self.lease().set_required(rules.fences_early);
        if rules.is_slow {
            self.lease().doubt(now);
        }
        let has_peers = !rules.probed.is_empty();
        self.change(|state| {
            state.is_reached |= !is_fenced && !rules.is_unreached;
            state.rules = rules;
        });
        if has_peers {
            self.rules_received.notify_one();
        }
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
        let peers = state.findings(&self.followers.lock());
        let awaits_fencing = state.rules.fences_early && peers.iter().any(|peer| peer.is_silent);
        let is_urgent = awaits_fencing || (state.rules.is_unreached && !state.is_reached);
        let report = FailoverReport { peers, gives_up_leaderships: state.rules.is_slow, is_urgent };
        if report != state.report {
            state.report = report;
            self.report_changed.notify_one();
        }
        result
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
            })
            .collect()
    }

    fn symptom(&self, id: BrokerId) -> Option<Symptom> {
        let peer = self.report.peers.iter().find(|peer| peer.id == id)?;
        if peer.is_slow { Some(Symptom::Slow) } else { peer.is_silent.then_some(Symptom::Silent) }
    }
}
