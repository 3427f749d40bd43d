//! The metrics of the quorum and the controller. The quorum's task copies its state after each round, so that a scrape
//! does not wait for it.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use milena_metadata::{Image, Loaded, PartitionSet, Update};
use milena_metrics::{Collector, Exposition, Labels};
use milena_net::Outgoing;
use milena_protocol::{ApiKey, ErrorCode};
use milena_quorum::{LogCondition, MetadataLog};
use milena_runtime::Env;
use milena_types::{BrokerId, Offset};

use crate::controller::{decisions, top_level_error};

pub(crate) struct QuorumMetrics {
    env: Env,
    is_controller: bool,
    state: Mutex<State>,
}

#[derive(Clone, Default)]
struct State {
    image: Image,
    role: &'static str,
    leader: Option<BrokerId>,
    vote: Option<BrokerId>,
    epoch: i32,
    high_watermark: Offset,
    end_offset: Offset,
    voters: usize,
    is_active: bool,
    has_caught_up: bool,
    condition: LogCondition,
    has_lost_vote: bool,
    /// The last epoch whose leader was known.
    led_epoch: Option<i32>,
    new_leaders: i64,
    unclean_elections: u64,
    elr_elections: u64,
}

impl QuorumMetrics {
    pub(super) fn new(env: &Env, is_controller: bool) -> Arc<Self> {
        let state = Mutex::new(State { role: "unattached", ..State::default() });
        env.metrics().register(Arc::new(Self { env: env.clone(), is_controller, state }))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// `updates` are the changes that were committed since the last call.
    pub(super) fn update(&self, log: &MetadataLog, updates: &[Update]) {
        let (mut state, leader) = (self.state(), log.engine().current_leader());
        // Only the active controller counts, so that the sum over all nodes is right and a replay adds nothing.
        if state.is_active {
            updates.iter().for_each(|update| state.record_decisions(&update.loaded));
        }
        if leader.id.is_some() && state.led_epoch.replace(leader.epoch.0) != Some(leader.epoch.0) {
            state.new_leaders += 1;
        }
        state.role = match leader.id {
            _ if log.engine().is_leader() => "leader",
            Some(_) if log.voters().iter().any(|voter| voter.key.id == log.options().node_id) => "follower",
            Some(_) => "observer",
            None => "unattached",
        };
        (state.image, state.voters) = (log.image().clone(), log.voters().iter().count());
        // A leader no longer stores its vote for itself.
        state.vote = if log.engine().is_leader() { leader.id } else { log.engine().vote() };
        state.condition = log.condition();
        let key = log.engine().local();
        state.has_lost_vote = self.is_controller && log.voters().get(key.id).is_some() && !log.voters().contains(key);
        (state.leader, state.epoch) = (leader.id, leader.epoch.0);
        (state.high_watermark, state.end_offset) = (log.high_watermark(), log.end_offset());
        (state.is_active, state.has_caught_up) = (log.active_epoch().is_some(), log.has_caught_up());
    }

    /// Whether the voters include this controller's id only with another directory.
    pub(crate) fn has_lost_vote(&self) -> bool {
        self.state().has_lost_vote
    }

    /// Whether the node knows the quorum's leader, and has loaded the committed metadata.
    pub(crate) fn has_joined(&self) -> bool {
        let state = self.state();
        state.has_caught_up && state.leader.is_some()
    }
}

impl State {
    /// Logs a change that this controller has committed, and counts its elections.
    fn record_decisions(&mut self, loaded: &Loaded) {
        let before = std::mem::replace(&mut self.image, loaded.image.clone());
        decisions::log(&before, loaded);
        for change in decisions::changed_partitions(&before, loaded) {
            self.elr_elections += u64::from(change.is_elr_election());
            self.unclean_elections += u64::from(change.unclean_leader().is_some());
        }
    }

    fn collect_controller(&self, lag_ms: i64, out: &mut Exposition) {
        let (topics, brokers) = (self.image.topics(), || self.image.cluster().brokers());
        let mut gauge = |name: &str, help, value: i64| {
            out.gauge(&format!("kafka_controller_kafkacontroller_{name}"), help).value(value);
        };
        let count = |set| topics.partitions_in(set).count() as i64;
        let stopping = brokers().filter(|it| it.is_stopping());
        let applied = Offset::to_wire(self.image.provenance().last_contained_offset);
        gauge("activecontrollercount", "1 on the active controller.", self.is_active.into());
        gauge("newactivecontrollerscount", "Quorum leaders that this node has seen.", self.new_leaders);
        gauge("activebrokercount", "Unfenced brokers.", brokers().filter(|it| !it.fenced).count() as i64);
        gauge("fencedbrokercount", "Fenced brokers.", brokers().filter(|it| it.fenced).count() as i64);
        gauge("controlledshutdownbrokercount", "Brokers in a controlled shutdown.", stopping.count() as i64);
        gauge("globaltopiccount", "Topics.", topics.len() as i64);
        gauge("globalpartitioncount", "Partitions.", topics.iter().map(|it| it.partitions.len() as i64).sum());
        gauge("offlinepartitionscount", "Partitions without a leader.", count(PartitionSet::Leaderless));
        gauge("preferredreplicaimbalancecount", "Partitions led by another replica.", count(PartitionSet::Imbalanced));
        gauge("lastcommittedrecordoffset", "Last committed metadata offset.", self.high_watermark.0 - 1);
        gauge("lastappliedrecordoffset", "Last applied metadata offset.", applied);
        gauge("lastappliedrecordlagms", "Age of the last applied metadata record.", lag_ms);
        for (name, help, count) in [
            ("uncleanleaderelections", "Leaders elected from outside the ISR and the ELR.", self.unclean_elections),
            ("electionfromeligibleleaderreplicas", "Leaders elected from the ELR.", self.elr_elections),
        ] {
            out.counter(&format!("kafka_controller_controllerstats_{name}_total"), help).value(count);
        }
    }
}

impl Collector for QuorumMetrics {
    fn collect(&self, out: &mut Exposition) {
        let state = self.state().clone();
        // The only voter appends nothing while it is idle, so the age of its last record is no lag.
        let age_ms = self.env.now_ms().saturating_sub(state.image.provenance().last_contained_timestamp).max(0);
        let lag_ms = if state.voters > 1 && state.has_caught_up { age_ms } else { 0 };
        let mut gauge = |name: &str, help, value: i64| out.gauge(&format!("kafka_server_{name}"), help).value(value);
        let (leader, version) = (BrokerId::to_wire(state.leader), state.image.features().metadata_version().level());
        gauge("raft_metrics_current_leader", "The quorum's leader, or -1.", leader.into());
        gauge(
            "raft_metrics_current_vote",
            "This node's vote in the epoch, or -1.",
            BrokerId::to_wire(state.vote).into(),
        );
        gauge("raft_metrics_current_epoch", "The quorum's epoch.", state.epoch.into());
        gauge("raft_metrics_high_watermark", "High watermark of the metadata log.", state.high_watermark.0);
        gauge("raft_metrics_log_end_offset", "End offset of the metadata log.", state.end_offset.0);
        gauge("raft_metrics_number_of_voters", "Voters of the quorum.", state.voters as i64);
        gauge("metadataloader_currentcontrollerid", "The active controller, or -1.", leader.into());
        gauge("metadataloader_currentmetadataversion", "The level of metadata.version.", version.into());
        gauge("broker_metadata_metrics_last_applied_record_lag_ms", "Age of the last loaded metadata record.", lag_ms);
        out.gauge("kafka_server_raft_metrics_current_state_info", "This node's role in the quorum.")
            .sample(&Labels::new("current_state", state.role).with("state", state.role), 1);
        let LogCondition { is_damaged, is_incomplete, awaited_voters, damage_found } = state.condition;
        out.gauge("milena_metadata_log_damaged", "1 until damaged metadata files are repaired.")
            .value(i64::from(is_damaged));
        out.gauge("milena_metadata_log_incomplete", "1 while this controller may lack metadata that it had.")
            .value(i64::from(is_incomplete));
        out.gauge("milena_metadata_log_awaited_voters", "Voters that an incomplete voter waits for.")
            .value(awaited_voters as i64);
        out.counter("milena_metadata_log_damage_total", "Findings of damaged or lost metadata.").value(damage_found);
        if self.is_controller {
            state.collect_controller(lag_ms, out);
        }
    }
}

/// Counts the error of an encoded response to one of the requests that keep a broker in the cluster.
pub(crate) fn note_top_level_error(key: ApiKey, body: &[u8], out: &mut Outgoing) {
    let apis =
        [ApiKey::BROKER_REGISTRATION, ApiKey::BROKER_HEARTBEAT, ApiKey::ALTER_PARTITION, ApiKey::ALLOCATE_PRODUCER_IDS];
    if apis.contains(&key) && top_level_error(body) != ErrorCode::NONE {
        out.note_error(key.0, top_level_error(body).0);
    }
}
