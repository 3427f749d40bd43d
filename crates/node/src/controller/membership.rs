//! The requests with which a controller keeps the leader informed about itself: ControllerRegistration, UpdateRaftVoter
//! when its endpoints have changed, and with `controller.quorum.auto.join.enable` RemoveRaftVoter and AddRaftVoter.
//! A voter of `controller.quorum.voters` that has lost its disk takes its place again without that setting, as it did
//! while the quorum was static.

use std::time::Duration;

use milena_config::BrokerConfig;
use milena_controller::Request;
use milena_protocol::messages::{
    AddRaftVoterRequest, RemoveRaftVoterRequest, UpdateRaftVoterRequest, add_raft_voter_request,
    update_raft_voter_request,
};
use milena_protocol::{ApiKey, ErrorCode, Uuid};
use milena_quorum::MetadataLog;
use milena_raft::Voter;
use milena_types::{LeaderEpoch, Offset};

use super::own_request;
use super::registration::LocalController;

/// The pause after a response, in which this replica can fetch the request's records.
const BACKOFF: Duration = Duration::from_millis(100);
/// The backoff doubles with each consecutive failure, this many times. The last doubling is logged.
const MAX_DOUBLINGS: u32 = 5;
const ADD_VOTER_TIMEOUT_MS: i32 = 2000;

macro_rules! listeners {
    ($voter:expr, $module:ident) => {
        Vec::from_iter($voter.endpoints.iter().map(|endpoint| $module::Listener {
            name: endpoint.name.as_str().into(),
            host: endpoint.host.as_str().into(),
            port: endpoint.port,
        }))
    };
}

pub(super) struct Membership {
    local: LocalController,
    /// Cleared once this process has been a voter, so that it does not undo its removal.
    wants_to_join: bool,
    /// Whether it may add itself although no voter has its id.
    may_add: bool,
    /// Whether the log was empty before the first fetch.
    started_empty: Option<bool>,
    /// The epoch of the request that is in flight.
    in_flight: Option<LeaderEpoch>,
    retry_at: Option<Duration>,
    failures: u32,
    /// The last epoch whose leader has this static voter's directory id, for an upgrade of `kraft.version`.
    reported_in: Option<LeaderEpoch>,
}

impl Membership {
    pub(super) fn new(config: &BrokerConfig, incarnation_id: Uuid) -> Self {
        let local = LocalController::new(config, incarnation_id);
        let may_add = config.controller_quorum_auto_join_enable();
        let wants_to_join = may_add || config.quorum_voters().iter().any(|voter| voter.id == config.node_id());
        Self {
            local,
            wants_to_join,
            may_add,
            started_empty: None,
            in_flight: None,
            retry_at: None,
            failures: 0,
            reported_in: None,
        }
    }

    pub(super) fn next_deadline(&self) -> Option<Duration> {
        self.retry_at
    }

    /// This controller's registration, if the metadata lacks it.
    pub(super) fn registration(&self, log: &MetadataLog) -> Option<Request> {
        self.local.must_register(log.image()).then(|| self.local.registration())
    }

    /// The request that is due to a leader on another node. Its outcome must be reported.
    pub(super) fn next_request(&mut self, log: &MetadataLog, cluster_id: &str, now: Duration) -> Option<Request> {
        self.retry_at.take_if(|time| *time <= now);
        let started_empty = *self.started_empty.get_or_insert(log.end_offset() == Offset::ZERO);
        let engine = log.engine();
        if !log.options().raft.is_controller || !log.has_caught_up() || !engine.is_caught_up() {
            return None;
        }
        let local = log.local_voter();
        self.wants_to_join &= !log.voters().contains(local.key) || engine.outgoing_voters(log.view()).is_some();
        if engine.is_leader() || self.in_flight.is_some() || self.retry_at.is_some() {
            return None;
        }
        if let Some(other) = log.voters().get(local.key.id).filter(|listed| !listed.key.matches(local.key)) {
            // A replaced machine that returns with its disk must not evict its successor.
            let is_successor = started_empty || self.local.has_registered_last(log.image());
            if !is_successor && !other.endpoints.iter().any(|endpoint| local.endpoints.contains(endpoint)) {
                return None;
            }
            self.may_add = true;
        }
        let request = self.registration(log).or_else(|| self.voter_request(&local, log, cluster_id))?;
        self.in_flight = Some(log.epoch());
        Some(request)
    }

    fn voter_request(&self, local: &Voter, log: &MetadataLog, cluster_id: &str) -> Option<Request> {
        let (cluster_id, voter_id, voter_directory_id) =
            (Some(cluster_id.into()), local.key.id.0, local.key.directory_id);
        let is_static = log.kraft_version() == 0;
        match log.voters().get(local.key.id) {
            Some(listed) if listed.key.matches(local.key) => {
                let is_current =
                    if is_static { self.reported_in == Some(log.epoch()) } else { listed.is_same_as(local) };
                let (min_supported_version, max_supported_version) = local.kraft_versions;
                let request = UpdateRaftVoterRequest {
                    cluster_id,
                    current_leader_epoch: log.epoch().0,
                    voter_id,
                    voter_directory_id,
                    listeners: listeners!(local, update_raft_voter_request),
                    kraft_version_feature: update_raft_voter_request::KRaftVersionFeature {
                        min_supported_version,
                        max_supported_version,
                    },
                };
                (!is_current).then(|| own_request(&request, 0))
            }
            _ if is_static || !self.wants_to_join => None,
            // This node before it lost its disk.
            Some(stale) => {
                let request =
                    RemoveRaftVoterRequest { cluster_id, voter_id, voter_directory_id: stale.key.directory_id };
                Some(own_request(&request, 0))
            }
            None if !self.may_add => None,
            None => {
                let request = AddRaftVoterRequest {
                    cluster_id,
                    timeout_ms: ADD_VOTER_TIMEOUT_MS,
                    voter_id,
                    voter_directory_id,
                    listeners: listeners!(local, add_raft_voter_request),
                    ack_when_committed: true,
                };
                Some(own_request(&request, 0))
            }
        }
    }

    pub(super) fn on_response(&mut self, key: ApiKey, error: ErrorCode, now: Duration) {
        let epoch = self.in_flight.take();
        // Kafka before 4.1 cannot upgrade a static quorum.
        if key == ApiKey::UPDATE_RAFT_VOTER && matches!(error, ErrorCode::NONE | ErrorCode::UNSUPPORTED_VERSION) {
            self.reported_in = epoch;
        }
        self.failures = if error == ErrorCode::NONE { 0 } else { self.failures.saturating_add(1) };
        if self.failures == MAX_DOUBLINGS {
            tracing::warn!(
                "this controller's {} request keeps failing with {error}; check that the quorum's leader can reach \
                 its advertised controller listener",
                key.name()
            );
        }
        self.retry_at = Some(now + BACKOFF * (1 << self.failures.min(MAX_DOUBLINGS)));
    }
}
