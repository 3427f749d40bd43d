//! Decides when a broker is replaced *early*, which is before its session has expired.
//!
//! The evidence is not in the metadata log. Every broker probes its peers, and repeats its *findings* in its
//! heartbeats. A peer is *silent* once a probe has waited for 1 s. It is *slow* if it was more than 250 ms late for
//! over half of the last 10 s, and twice as late as some other peer.
//!
//! # When a broker is replaced
//!
//! The early replacement of a silent or slow broker needs all of these:
//!
//! - `milena.fast.failover.enable` is on, and `broker.session.timeout.ms` is at most its default of 9 s.
//! - The broker has called itself *replaceable*. Kafka's brokers never do. Milena's are *exempt* for 5 minutes after
//!   a write with acks=0 or acks=1, which a successor would lack, and for 10 minutes after a return from a failover.
//! - The replaced brokers, with this one, are in one rack and are fewer than half of all ([`Failover::may_replace`]).
//!   So a cluster needs three brokers, and without racks only one is replaced at a time.
//!
//! A **silent** broker is fenced if, in addition:
//!
//! 1. it has not fetched the metadata log for 2 s ([`Failover::may_fence`]);
//! 2. a *witness* has reported it as silent within the last second, and neither of the two is on the controller's
//!    node ([`Failover::silent_brokers`]);
//! 3. it is not one of two ISR members of a partition with `min.insync.replicas=1`, because the other would commit
//!    alone;
//! 4. no ISR falls below `min.insync.replicas` without it, or it leads a partition that becomes writable.
//!    `fence_silent` in `engine/fencing.rs` checks these two, and fences the broker.
//!
//! A **slow** broker gives up its leaderships if, in addition:
//!
//! 1. all peers that have reached it, and at least two, find it slow ([`Failover::is_found_slow`]);
//! 2. its heartbeat confirms that it knows so ([`Failover::gives_up_leaderships`]);
//! 3. the rest of the partition's ISR is well, has `min.insync.replicas` members and at least two, and spans two
//!    racks if the ISR did. `hand_over` in `cluster/heartbeat.rs` checks that, and elects the new leaders.
//!
//! A broker that **refuses connections** has probably ended. But a firewall or a restarting proxy refuses too, while
//! clients still reach the broker. It is replaced at once, whatever the session's length and the other failures, if:
//!
//! 1. `milena.fast.failover.enable` is on, and there is another broker;
//! 2. it has told this controller that it takes no writes with acks=0 or acks=1, or its peers have
//!    ([`Failover::refusing_broker`]). A recent return does not count here;
//! 3. it leads a partition, or no ISR falls below `min.insync.replicas` without it.
//!
//! It keeps its coordinators until its lease has run out, and is fenced early then (`replace_refusing` in
//! `engine/fencing.rs`). Only the registration of a new process proves that the former one has ended.
//!
//! # States of a broker
//!
//! | state | meaning | ends |
//! |---|---|---|
//! | well | no peer finds it silent or slow | with such a finding |
//! | silent | it has a witness, and has not fetched for 1.5 s | with its next fetch, or its fencing |
//! | refusing | it has refused a connection | with its next heartbeat, or its replacement |
//! | fenced early | it is fenced, but its session goes on | when it has read its fencing, or its session ends |
//! | slow | its peers have agreed on that | 10 s after they last did |
//! | demoted | it is slow and replaceable, so preferred elections skip it | when it is no longer both |
//!
//! # Example
//!
//! The controller runs on node 1 of three. Broker 2 leads one partition, and has read the metadata up to offset 499.
//!
//! ```text
//! 0.0 s  Broker 2 fetches the metadata log, and then its process pauses.
//! 1.5 s  Its lease has lapsed, and broker 3 reports it as silent.
//! 2.0 s  The controller appends the partition's new leader at offset 500, and the fencing at 501.
//! 5.0 s  Broker 2 resumes. Its heartbeat reports offset 499, so it stays fenced.
//! 5.1 s  Its heartbeat reports offset 501. It knows that it has been replaced, and is unfenced.
//! ```

use std::collections::BTreeMap;
use std::time::Duration;

use milena_config::BrokerConfig;
use milena_metadata::{Broker, Cluster};
use milena_protocol::messages::BrokerHeartbeatRequest;
use milena_protocol::messages::broker_heartbeat_request::PeerReport;
use milena_protocol::messages::broker_heartbeat_response::{FailoverState, ProbedBroker};
use milena_types::{BrokerEpoch, BrokerId, Offset};

/// The time without a fetch of the metadata log after which a broker may be fenced. It fetches twice a second.
const MAX_SILENCE: Duration = Duration::from_secs(2);
/// The term of `milena_isr::Lease`: for this long after a fetch, a broker assumes that it has no successor.
const LEASE: Duration = Duration::from_millis(1500);
/// The age up to which a witness's report counts. A witness repeats it four times a second.
const MAX_REPORT_AGE: Duration = Duration::from_secs(1);
/// The most that one step advances the clock. The fetches of any broker cause steps more often, so a longer gap is a
/// pause of this process, which must not count as a broker's silence.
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

/// The active controller's evidence on silent and slow brokers.
#[derive(Default)]
pub(crate) struct Failover {
    /// The id of this node.
    local: Option<BrokerId>,
    /// `milena.fast.failover.enable`.
    is_enabled: bool,
    /// Whether the settings allow the early replacement of silent and slow brokers.
    replaces_unresponsive: bool,
    /// The monotonic clock at the last step.
    stepped_at: Duration,
    /// The time for which this controller has been running and active. All other times are on this clock.
    now: Duration,
    predecessor: Option<Predecessor>,
    /// When each registered broker last fetched the metadata log.
    fetched_at: BTreeMap<BrokerId, Duration>,
    brokers: BTreeMap<BrokerId, Process>,
    /// When each silent or refusing broker was last found to be needed by a partition.
    needed_at: BTreeMap<BrokerId, Duration>,
    /// The processes that have refused a connection since their last heartbeat.
    refusals: BTreeMap<BrokerId, BrokerEpoch>,
}

/// The previous active controller.
#[derive(Clone, Copy)]
struct Predecessor {
    id: BrokerId,
    /// How long it had been silent when this controller became active.
    silence: Duration,
}

/// The state of one process of a broker, according to its heartbeats.
#[derive(Default)]
struct Process {
    epoch: Option<BrokerEpoch>,
    /// The findings of its probes, by peer. `None` for Kafka and older releases.
    peers: Option<BTreeMap<BrokerId, PeerReport>>,
    reported_at: Duration,
    /// The offset of its early fencing, until its session ends or it returns.
    fenced_at: Option<Offset>,
    consent: Consent,
    /// The broker counts as slow until this time.
    slow_until: Duration,
    /// Whether the broker has confirmed that it is slow and replaceable.
    gives_up_leaderships: bool,
}

/// When a broker may be replaced early, by its own word. Each case includes those before it.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Consent {
    /// It takes writes with acks=0 or acks=1, or is Kafka's.
    #[default]
    Never,
    /// It has lately returned from a failover, so a mere pause must not move its partitions again.
    IfDead,
    /// Also if it is silent or slow.
    Always,
}

impl Consent {
    /// Earlier releases send only the first field.
    fn new(is_replaceable: bool, is_replaceable_if_dead: bool) -> Self {
        match (is_replaceable, is_replaceable_if_dead) {
            (true, _) => Self::Always,
            (false, true) => Self::IfDead,
            (false, false) => Self::Never,
        }
    }
}

/// An active broker that probes the broker in question.
struct Observer<'a> {
    id: BrokerId,
    process: &'a Process,
    /// `None` if it has not reached that broker's current process.
    finding: Option<&'a PeerReport>,
}

/// A broker that neither the controller nor a witness hears.
#[derive(Clone, Copy)]
pub(crate) struct SilentBroker<'a> {
    pub(crate) broker: &'a Broker,
    pub(crate) witness: BrokerId,
}

impl Failover {
    /// `predecessor` is the previous controller, with the time at which this node last heard it.
    pub(crate) fn new(config: &BrokerConfig, predecessor: Option<(BrokerId, Duration)>, now: Duration) -> Self {
        let is_enabled = config.milena_fast_failover_enable();
        Self {
            local: Some(config.node_id()),
            is_enabled,
            replaces_unresponsive: is_enabled && config.broker_session_timeout() <= DEFAULT_SESSION_TIMEOUT,
            stepped_at: now,
            predecessor: predecessor.map(|(id, heard_at)| Predecessor { id, silence: now.saturating_sub(heard_at) }),
            ..Self::default()
        }
    }

    /// Advances the clock to the monotonic time `now`, but by at most [`MAX_STEP`].
    pub(crate) fn set_clock(&mut self, now: Duration) {
        self.now += now.saturating_sub(self.stepped_at).min(MAX_STEP);
        self.stepped_at = now;
    }

    /// The state of the broker's registered process. That of an earlier process does not count.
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

    /// Records a heartbeat: the broker's findings on its peers, and its own state. Also decides whether it is slow.
    pub(crate) fn on_heartbeat(&mut self, cluster: &Cluster, broker: &Broker, heartbeat: &BrokerHeartbeatRequest<'_>) {
        let now = self.now;
        self.refusals.remove(&broker.id);

        // The limit on replacements applies only when a broker becomes slow.
        let is_slow =
            self.is_found_slow(cluster, broker) && (self.is_slow(broker) || self.may_replace(cluster, broker));

        let process = self.entry(broker);
        let Some(peers) = &heartbeat.peers else { return };

        let peers = peers.iter().map(|peer| (BrokerId(peer.broker_id), peer.clone()));
        process.peers = Some(peers.filter(|(id, _)| cluster.broker(*id).is_some()).collect());
        process.reported_at = now;
        process.consent = Consent::new(heartbeat.is_replaceable, heartbeat.is_replaceable_if_dead);
        process.gives_up_leaderships = heartbeat.gives_up_leaderships && heartbeat.is_replaceable;

        // A heartbeat alone does not end an early fencing, because a broker that can only send never reads it.
        if process.fenced_at.is_some_and(|fenced_at| Offset(heartbeat.current_metadata_offset) >= fenced_at) {
            process.fenced_at = None;
        }

        if is_slow {
            process.slow_until = now + CONVALESCENCE;
        }
    }

    /// The other active brokers that probe their peers.
    fn observers<'a>(&'a self, cluster: &'a Cluster, broker: &'a Broker) -> impl Iterator<Item = Observer<'a>> {
        cluster.brokers().filter(|other| other.id != broker.id && other.is_active()).filter_map(|other| {
            let process = self.of(other)?;
            let finding = process.peers.as_ref()?.get(&broker.id).filter(|it| it.broker_epoch == broker.epoch.0);
            Some(Observer { id: other.id, process, finding })
        })
    }

    /// The findings on `broker` of the observers that have reached it.
    fn findings<'a>(&'a self, cluster: &'a Cluster, broker: &'a Broker) -> impl Iterator<Item = &'a PeerReport> {
        self.observers(cluster, broker).filter_map(|observer| observer.finding)
    }

    /// Whether the broker's peers agree that it is slow.
    fn is_found_slow(&self, cluster: &Cluster, broker: &Broker) -> bool {
        // Right after a pause, its peers have yet to notice its return.
        let has_paused = self.of(broker).is_some_and(|process| self.now - process.reported_at > MAX_HEARTBEAT_GAP);
        let agrees = |finding: &PeerReport| finding.is_slow && !(finding.is_silent && has_paused);

        // A single peer cannot tell a slow broker from a slow link.
        self.replaces_unresponsive
            && self.findings(cluster, broker).all(agrees)
            && self.findings(cluster, broker).count() >= 2
    }

    /// Whether its peers have found the broker slow lately.
    pub(crate) fn is_slow(&self, broker: &Broker) -> bool {
        self.of(broker).is_some_and(|process| self.now < process.slow_until)
    }

    /// Whether the broker should lead nothing that another one can. An exempt one is treated as in Kafka.
    pub(crate) fn is_demoted(&self, broker: &Broker) -> bool {
        self.is_slow(broker) && self.of(broker).is_some_and(|process| process.consent == Consent::Always)
    }

    /// Whether the broker is slow, and knows it.
    pub(crate) fn gives_up_leaderships(&self, broker: &Broker) -> bool {
        self.is_slow(broker) && self.of(broker).is_some_and(|process| process.gives_up_leaderships)
    }

    /// Whether the broker is not slow, and no other than `accuser` finds fault with it.
    pub(crate) fn is_well(&self, cluster: &Cluster, broker: &Broker, accuser: BrokerId) -> bool {
        let others = self.observers(cluster, broker).filter(|observer| observer.id != accuser);
        let mut findings = others.filter_map(|observer| observer.finding);
        !self.is_slow(broker) && findings.all(|finding| !finding.is_silent && !finding.is_slow)
    }

    /// Whether the broker is fenced although its session lasts.
    pub(crate) fn is_fenced_early(&self, broker: &Broker) -> bool {
        self.of(broker).is_some_and(|process| process.fenced_at.is_some())
    }

    /// Whether the broker has refused a connection, and is unfenced only until its lease has run out.
    pub(crate) fn is_being_replaced(&self, broker: &Broker) -> bool {
        !broker.fenced && self.of(broker).is_some_and(|process| process.fenced_at == Some(Offset::MAX))
    }

    /// Whether the broker has yet to fetch from this controller, which has been active for less than a lease.
    pub(crate) fn awaits_first_fetch(&self, id: BrokerId) -> bool {
        self.is_enabled && self.now < LEASE && !self.fetched_at.contains_key(&id)
    }

    /// Whether the broker may be replaced in addition to those that are already: all must be in one rack, and be
    /// fewer than half of the cluster. More failures at once are more likely those of the network, or of this
    /// controller.
    fn may_replace(&self, cluster: &Cluster, broker: &Broker) -> bool {
        let others = cluster.brokers().filter(|other| other.id != broker.id);
        let replaced = Vec::from_iter(others.filter(|other| self.is_fenced_early(other) || self.is_demoted(other)));

        let is_one_rack = replaced.iter().all(|other| other.rack.is_some() && other.rack == broker.rack);
        is_one_rack && 2 * (replaced.len() + 1) < cluster.brokers().count()
    }

    /// The time since the broker last fetched the metadata log.
    fn silence(&self, id: BrokerId) -> Duration {
        if let Some(fetched_at) = self.fetched_at.get(&id) {
            return self.now - *fetched_at;
        }

        // The time without a controller counts too, but the other brokers keep `DISCOVERY` to find this one.
        match self.predecessor {
            Some(predecessor) if predecessor.id == id => self.now + predecessor.silence,
            Some(predecessor) => self.now + predecessor.silence.min(MAX_SILENCE - DISCOVERY),
            None => self.now,
        }
    }

    /// The unfenced brokers whose leases have lapsed, and that have a witness. Brokers probe only peers that have a
    /// lease, so none of these is Kafka's.
    pub(crate) fn silent_brokers<'c>(&self, cluster: &'c Cluster) -> impl Iterator<Item = SilentBroker<'c>> {
        let unheard = cluster.brokers().filter(move |it| {
            self.replaces_unresponsive && !it.fenced && self.is_remote(it.id) && self.silence(it.id) >= LEASE
        });
        unheard.filter_map(move |broker| Some(SilentBroker { broker, witness: self.witness(cluster, broker)? }))
    }

    /// A broker on another node than the controller's that has just reported `broker` as silent.
    fn witness(&self, cluster: &Cluster, broker: &Broker) -> Option<BrokerId> {
        let witness = self.observers(cluster, broker).find(|observer| {
            let is_recent = self.now - observer.process.reported_at <= MAX_REPORT_AGE;
            self.is_remote(observer.id) && is_recent && observer.finding.is_some_and(|finding| finding.is_silent)
        });
        witness.map(|observer| observer.id)
    }

    fn is_remote(&self, id: BrokerId) -> bool {
        Some(id) != self.local
    }

    /// Whether one of the [`silent_brokers`](Self::silent_brokers) may be fenced now, unless a partition needs it.
    pub(crate) fn may_fence(&self, cluster: &Cluster, broker: &Broker) -> bool {
        !self.is_needed(broker)
            && self.silence(broker.id) >= MAX_SILENCE
            && self.consent(cluster, broker) == Consent::Always
            && self.findings(cluster, broker).all(|finding| finding.is_replaceable)
            && self.may_replace(cluster, broker)
    }

    /// What this controller has been told of the broker's exemption. A new controller may never have heard the broker
    /// itself. It then asks the peers that the broker has probed, and believes the most cautious.
    fn consent(&self, cluster: &Cluster, broker: &Broker) -> Consent {
        if let Some(process) = self.of(broker) {
            return process.consent;
        }

        let told = self.findings(cluster, broker).map(|it| Consent::new(it.is_replaceable, it.is_replaceable_if_dead));
        told.min().unwrap_or(Consent::Never)
    }

    /// Whether any broker can be replaced early, so that all need leases and exemptions.
    pub(crate) fn fences_early(&self, cluster: &Cluster) -> bool {
        self.is_enabled && cluster.brokers().count() >= 2
    }

    /// Records that a broker's process has refused a connection.
    pub(crate) fn on_refused(&mut self, id: BrokerId, epoch: BrokerEpoch) {
        // A partition that has needed the silent broker may do better without a dead one.
        if self.refusals.insert(id, epoch) != Some(epoch) {
            self.needed_at.remove(&id);
        }

        if self.brokers.get(&id).is_some_and(|it| it.epoch == Some(epoch) && it.consent == Consent::Never) {
            tracing::info!(
                broker = id.0,
                "a broker refuses connections, but keeps its session: it takes writes with acks=0 or acks=1, or is Kafka's"
            );
        }
    }

    /// An unfenced broker that refuses connections, and may be replaced for that.
    pub(crate) fn refusing_broker<'c>(&self, cluster: &'c Cluster) -> Option<&'c Broker> {
        let mut refusing = self.refusals.iter().filter_map(|(id, epoch)| {
            cluster.broker(*id).filter(|broker| broker.epoch == *epoch && !broker.fenced).map(|broker| &**broker)
        });
        refusing.find(|broker| {
            self.fences_early(cluster) && self.consent(cluster, broker) >= Consent::IfDead && !self.is_needed(broker)
        })
    }

    /// Records that a refusing broker begins to lose its partitions, and returns for how long its lease may still last.
    /// Later fetches do not extend that: the broker gives up its lease when it reads that it has left an ISR.
    pub(crate) fn begin_replacement(&mut self, broker: &Broker) -> Duration {
        self.refusals.remove(&broker.id);
        // Unclean elections wait from now on. The broker has no fencing to read yet.
        self.on_fenced(broker, Offset::MAX);

        // The previous controller may have had a majority, and extended leases, until this one was elected.
        MAX_SILENCE.saturating_sub(self.silence(broker.id)).max(LEASE.saturating_sub(self.now))
    }

    fn is_needed(&self, broker: &Broker) -> bool {
        self.needed_at.get(&broker.id).is_some_and(|at| self.now < *at + RESCAN)
    }

    /// Records that a partition cannot do without a lost broker. The next attempt to fence it waits for [`RESCAN`].
    pub(crate) fn on_needed(&mut self, broker: &Broker) {
        self.needed_at.insert(broker.id, self.now);
    }

    /// Records an early fencing, whose records begin at this offset.
    pub(crate) fn on_fenced(&mut self, broker: &Broker, offset: Offset) {
        self.entry(broker).fenced_at = Some(offset);
    }

    /// Records the end of a broker's session, and returns whether the broker was fenced early.
    pub(crate) fn on_session_ended(&mut self, id: BrokerId) -> bool {
        self.needed_at.remove(&id);
        self.refusals.remove(&id);
        self.brokers.get_mut(&id).and_then(|process| process.fenced_at.take()).is_some()
    }

    /// The part of a heartbeat's response that tells the broker the rules, and which peers to probe. `None` for
    /// a broker that sends no findings.
    pub(crate) fn state(&self, cluster: &Cluster, broker: &Broker) -> Option<FailoverState> {
        self.of(broker)?.peers.as_ref()?;

        let probed = self.observers(cluster, broker).map(|observer| ProbedBroker {
            broker_id: observer.id.0,
            broker_epoch: BrokerEpoch::to_wire(observer.process.epoch),
        });
        // An active broker that this controller has not heard yet may be an observer without a finding.
        let has_unheard = cluster.brokers().any(|other| other.is_active() && self.of(other).is_none());
        Some(FailoverState {
            shrinks_early: self.is_enabled,
            fences_early: self.fences_early(cluster),
            is_slow: self.is_slow(broker),
            is_unreached: has_unheard || self.observers(cluster, broker).any(|observer| observer.finding.is_none()),
            probed: probed.collect(),
        })
    }
}
