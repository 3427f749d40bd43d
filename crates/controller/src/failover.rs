//! Decides which brokers are replaced during their sessions: the silent ones are fenced, and the slow ones give up
//! their leaderships. The evidence is not in the metadata log. The brokers repeat it in their heartbeats.
//! Only a broker that has called itself replaceable is replaced.

use std::collections::BTreeMap;
use std::time::Duration;

use milena_config::BrokerConfig;
use milena_metadata::{Broker, Cluster};
use milena_ordered::CollectOrdered;
use milena_protocol::extended::BrokerHeartbeatRequest;
use milena_protocol::extended::broker_heartbeat_request::PeerReport;
use milena_protocol::extended::broker_heartbeat_response::{FailoverState, ProbedBroker};
use milena_types::{BrokerEpoch, BrokerId, Offset};

/// A broker fetches the metadata log twice a second.
const MAX_SILENCE: Duration = Duration::from_secs(2);
/// The term of `milena_isr::Lease`.
const LEASE: Duration = Duration::from_millis(1500);
/// A witness repeats its report four times a second.
const MAX_REPORT_AGE: Duration = Duration::from_secs(1);
/// The fetches of any broker cause steps more often, so a longer gap is a pause of this process.
const MAX_STEP: Duration = Duration::from_millis(600);
/// A broker whose heartbeats are further apart has paused.
const MAX_HEARTBEAT_GAP: Duration = Duration::from_secs(4);
/// The time that the brokers have to find a new controller.
const DISCOVERY: Duration = Duration::from_secs(1);
/// The time between two scans of a silent broker's partitions.
const RESCAN: Duration = Duration::from_secs(1);
/// A slow broker is well once its peers have not agreed on that for this long.
const CONVALESCENCE: Duration = Duration::from_secs(10);
/// Kafka's default `broker.session.timeout.ms`. An operator who raises it wants to wait for brokers.
const DEFAULT_SESSION_TIMEOUT: Duration = Duration::from_secs(9);

#[derive(Default)]
pub(crate) struct Failover {
    local: Option<BrokerId>,
    shrinks_early: bool,
    fences_early: bool,
    /// The monotonic clock at the last step.
    stepped_at: Duration,
    /// The time for which this controller has been running and active. All other times are on this clock.
    now: Duration,
    /// The previous controller, and how long it had been silent at the activation.
    predecessor: Option<(BrokerId, Duration)>,
    /// When each registered broker last fetched the metadata log.
    fetched_at: BTreeMap<BrokerId, Duration>,
    brokers: BTreeMap<BrokerId, Process>,
    /// When each silent broker was last found to be needed by a partition.
    needed_at: BTreeMap<BrokerId, Duration>,
}

/// What is known of one process of a broker.
#[derive(Default)]
struct Process {
    epoch: Option<BrokerEpoch>,
    /// Its findings, by broker. `None` for Kafka and older releases.
    peers: Option<BTreeMap<BrokerId, PeerReport>>,
    reported_at: Duration,
    /// The offset of its early fencing, until its session ends or it returns.
    fenced_at: Option<Offset>,
    is_replaceable: bool,
    slow_until: Duration,
    gives_up_leaderships: bool,
}

impl Failover {
    /// `predecessor` is the previous controller, with the time at which this node last heard it.
    pub(crate) fn new(config: &BrokerConfig, predecessor: Option<(BrokerId, Duration)>, now: Duration) -> Self {
        let shrinks_early = config.milena_fast_failover_enable();
        Self {
            local: Some(config.node_id()),
            shrinks_early,
            fences_early: shrinks_early && config.broker_session_timeout() <= DEFAULT_SESSION_TIMEOUT,
            stepped_at: now,
            predecessor: predecessor.map(|(id, heard_at)| (id, now.saturating_sub(heard_at))),
            ..Self::default()
        }
    }

    pub(crate) fn set_clock(&mut self, now: Duration) {
        self.now += now.saturating_sub(self.stepped_at).min(MAX_STEP);
        self.stepped_at = now;
    }

    fn of(&self, broker: &Broker) -> Option<&Process> {
        self.brokers.get(&broker.id).filter(|process| process.epoch == Some(broker.epoch))
    }

    fn entry(&mut self, broker: &Broker) -> &mut Process {
        let process = self.brokers.entry(broker.id).or_default();
        if process.epoch != Some(broker.epoch) {
            *process = Process { epoch: Some(broker.epoch), ..Process::default() };
        }
        process
    }

    /// Records a registered broker's fetch of the metadata log.
    pub(crate) fn on_fetch(&mut self, broker: &Broker) {
        self.fetched_at.insert(broker.id, self.now);
    }

    /// Records a heartbeat.
    pub(crate) fn on_heartbeat(&mut self, cluster: &Cluster, broker: &Broker, heartbeat: &BrokerHeartbeatRequest<'_>) {
        let now = self.now;
        let is_slow =
            self.is_found_slow(cluster, broker) && (self.is_slow(broker) || self.may_replace(cluster, broker));
        let process = self.entry(broker);
        let Some(peers) = &heartbeat.peers else { return };

        let peers = peers.iter().map(|peer| (BrokerId(peer.broker_id), peer.clone()));
        process.peers = Some(peers.filter(|(id, _)| cluster.broker(*id).is_some()).collect_map());
        process.reported_at = now;
        process.is_replaceable = heartbeat.is_replaceable;
        process.gives_up_leaderships = heartbeat.gives_up_leaderships && heartbeat.is_replaceable;

        // A broker that can only send never reads its fencing.
        process.fenced_at.take_if(|fenced_at| Offset(heartbeat.current_metadata_offset) >= *fenced_at);
        if is_slow {
            process.slow_until = now + CONVALESCENCE;
        }
    }

    /// The other active brokers that probe, each with its finding if it has reached `broker`.
    fn observers<'a>(
        &'a self,
        cluster: &'a Cluster,
        broker: &'a Broker,
    ) -> impl Iterator<Item = (BrokerId, &'a Process, Option<&'a PeerReport>)> {
        cluster.brokers().filter(|other| other.id != broker.id && other.is_active()).filter_map(|other| {
            let process = self.of(other)?;
            let finding = process.peers.as_ref()?.get(&broker.id).filter(|it| it.broker_epoch == broker.epoch.0);
            Some((other.id, process, finding))
        })
    }

    fn is_found_slow(&self, cluster: &Cluster, broker: &Broker) -> bool {
        let findings = || self.observers(cluster, broker).filter_map(|(.., finding)| finding);
        // Right after a pause, its peers have yet to notice its return.
        let has_paused = self.of(broker).is_some_and(|process| self.now - process.reported_at > MAX_HEARTBEAT_GAP);
        let agrees = |finding: &PeerReport| finding.is_slow && !(finding.is_silent && has_paused);
        // A single peer cannot tell a slow broker from a slow link.
        self.fences_early && findings().all(agrees) && findings().count() >= 2
    }

    /// Whether its peers have found the broker slow lately.
    pub(crate) fn is_slow(&self, broker: &Broker) -> bool {
        self.of(broker).is_some_and(|process| self.now < process.slow_until)
    }

    /// Whether the broker should lead nothing that another one can. An exempt one is treated as in Kafka.
    pub(crate) fn is_demoted(&self, broker: &Broker) -> bool {
        self.is_slow(broker) && self.of(broker).is_some_and(|process| process.is_replaceable)
    }

    /// Whether the broker is slow, and knows it.
    pub(crate) fn gives_up_leaderships(&self, broker: &Broker) -> bool {
        self.is_slow(broker) && self.of(broker).is_some_and(|process| process.gives_up_leaderships)
    }

    /// Whether the broker is not slow, and no other than `accuser` finds fault with it.
    pub(crate) fn is_well(&self, cluster: &Cluster, broker: &Broker, accuser: BrokerId) -> bool {
        let mut findings = self.observers(cluster, broker).filter(|(id, ..)| *id != accuser).filter_map(|(.., it)| it);
        !self.is_slow(broker) && findings.all(|finding| !finding.is_silent && !finding.is_slow)
    }

    /// Whether the broker is fenced although its session lasts.
    pub(crate) fn is_fenced_early(&self, broker: &Broker) -> bool {
        self.of(broker).is_some_and(|process| process.fenced_at.is_some())
    }

    /// More failures at once are more likely those of the network, or of this controller.
    fn may_replace(&self, cluster: &Cluster, broker: &Broker) -> bool {
        let others = cluster.brokers().filter(|other| other.id != broker.id);
        let replaced = Vec::from_iter(others.filter(|other| self.is_fenced_early(other) || self.is_demoted(other)));
        let is_one_rack = replaced.iter().all(|other| other.rack.is_some() && other.rack == broker.rack);
        is_one_rack && 2 * (replaced.len() + 1) < cluster.brokers().count()
    }

    fn silence(&self, id: BrokerId) -> Duration {
        match (self.fetched_at.get(&id), self.predecessor) {
            (Some(fetched_at), _) => self.now - *fetched_at,
            (None, Some((predecessor, before))) if predecessor == id => self.now + before,
            (None, Some((_, before))) => self.now + before.min(MAX_SILENCE - DISCOVERY),
            (None, None) => self.now,
        }
    }

    /// The brokers whose leases have lapsed, each with a witness. Brokers probe only those that have a lease, so none is Kafka's.
    pub(crate) fn silent<'c>(&self, cluster: &'c Cluster) -> impl Iterator<Item = (&'c Broker, BrokerId)> {
        let is_remote = move |id: BrokerId| Some(id) != self.local;
        let unheard = cluster
            .brokers()
            .filter(move |it| self.fences_early && !it.fenced && is_remote(it.id) && self.silence(it.id) >= LEASE);
        unheard.filter_map(move |broker| {
            let (witness, ..) = self.observers(cluster, broker).find(|(id, process, finding)| {
                let is_recent = self.now - process.reported_at <= MAX_REPORT_AGE;
                is_remote(*id) && is_recent && finding.is_some_and(|finding| finding.is_silent)
            })?;
            Some((&**broker, witness))
        })
    }

    /// Whether a [`silent`](Self::silent) broker may be fenced now.
    pub(crate) fn may_fence(&self, cluster: &Cluster, broker: &Broker) -> bool {
        let is_needed = self.needed_at.get(&broker.id).is_some_and(|at| self.now < *at + RESCAN);
        !is_needed
            && self.silence(broker.id) >= MAX_SILENCE
            && self.is_replaceable(cluster, broker)
            && self.may_replace(cluster, broker)
    }

    /// A new controller has never heard a silent broker, and knows its last word only from the peers that it has probed.
    fn is_replaceable(&self, cluster: &Cluster, broker: &Broker) -> bool {
        let mut findings = self.observers(cluster, broker).filter_map(|(.., finding)| finding);
        self.of(broker).is_none_or(|process| process.is_replaceable) && findings.all(|finding| finding.is_replaceable)
    }

    /// Whether any broker can be replaced early. In a smaller cluster, one would be half of all.
    pub(crate) fn fences_early(&self, cluster: &Cluster) -> bool {
        self.fences_early && cluster.brokers().count() >= 3
    }

    /// Records that a partition cannot do without a silent broker.
    pub(crate) fn on_needed(&mut self, broker: &Broker) {
        self.needed_at.insert(broker.id, self.now);
    }

    /// Records an early fencing, whose records begin at this offset.
    pub(crate) fn on_fenced(&mut self, broker: &Broker, offset: Offset) {
        self.entry(broker).fenced_at = Some(offset);
    }

    /// Returns whether the broker was fenced early.
    pub(crate) fn on_session_ended(&mut self, id: BrokerId) -> bool {
        self.needed_at.remove(&id);
        self.brokers.get_mut(&id).and_then(|process| process.fenced_at.take()).is_some()
    }

    /// The response to a heartbeat with findings.
    pub(crate) fn state(&self, cluster: &Cluster, broker: &Broker) -> Option<FailoverState> {
        self.of(broker)?.peers.as_ref()?;
        let probed = self.observers(cluster, broker).map(|(id, process, _)| ProbedBroker {
            broker_id: id.0,
            broker_epoch: BrokerEpoch::to_wire(process.epoch),
        });
        let has_unheard = cluster.brokers().any(|other| other.is_active() && self.of(other).is_none());
        Some(FailoverState {
            shrinks_early: self.shrinks_early,
            fences_early: self.fences_early(cluster),
            is_slow: self.is_slow(broker),
            is_unreached: has_unheard || self.observers(cluster, broker).any(|(.., finding)| finding.is_none()),
            probed: probed.collect(),
        })
    }
}
