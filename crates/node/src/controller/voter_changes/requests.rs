//! Decodes and validates AddRaftVoter, RemoveRaftVoter and UpdateRaftVoter, and encodes their responses. AddRaftVoter v1:
//! the response need not wait for the commit.

use std::time::Duration;

use milena_controller::{Request, RequestError};
use milena_metadata::ApiError;
use milena_protocol::messages::update_raft_voter_response::CurrentLeader;
use milena_protocol::messages::{
    AddRaftVoterRequest, AddRaftVoterResponse, RemoveRaftVoterRequest, RemoveRaftVoterResponse, UpdateRaftVoterRequest,
    UpdateRaftVoterResponse,
};
use milena_protocol::{ApiKey, DecodeError, ErrorCode};
use milena_quorum::MetadataLog;
use milena_raft::{ReplicaKey, Voter, VoterEndpoint};
use milena_replica::millis::millis;
use milena_types::{BrokerId, LeaderEpoch};

/// For the requests that have no timeout field.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);
/// Limit on a voter's endpoints, which keeps a voter set within one batch.
const MAX_ENDPOINTS: usize = 16;
const MAX_NAME_BYTES: usize = 255;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    Add,
    Remove,
    /// By a follower in this epoch.
    Update(LeaderEpoch),
}

pub(super) struct Change {
    pub action: Action,
    pub voter: Voter,
    pub timeout: Duration,
    /// Whether the response waits for the commit. A Kafka follower cannot fetch until it has its response.
    pub awaits_commit: bool,
    cluster_id: Option<String>,
}

impl Change {
    pub(super) fn decode(request: &Request) -> Result<Self, DecodeError> {
        macro_rules! change {
            ($action:expr, $body:ident $(, $listeners:ident)?) => {{
                let key = ReplicaKey { id: BrokerId($body.voter_id), directory_id: $body.voter_directory_id };
                let endpoints = std::iter::empty()$(.chain($body.$listeners.iter().map(|it| {
                    VoterEndpoint { name: it.name.to_uppercase(), host: it.host.to_string(), port: it.port }
                })))?;
                let voter = Voter { key, endpoints: endpoints.take(MAX_ENDPOINTS + 1).collect(), kraft_versions: (0, 0) };
                let cluster_id = $body.cluster_id.as_deref().map(str::to_owned);
                Self { action: $action, voter, timeout: DEFAULT_TIMEOUT, awaits_commit: true, cluster_id }
            }};
        }
        Ok(match request.key {
            ApiKey::ADD_RAFT_VOTER => {
                let body: AddRaftVoterRequest<'_> = request.decode()?;
                let (timeout, awaits_commit) = (millis(body.timeout_ms), body.ack_when_committed);
                Self { timeout, awaits_commit, ..change!(Action::Add, body, listeners) }
            }
            ApiKey::REMOVE_RAFT_VOTER => {
                let body: RemoveRaftVoterRequest<'_> = request.decode()?;
                change!(Action::Remove, body)
            }
            _ => {
                let body: UpdateRaftVoterRequest<'_> = request.decode()?;
                let mut change = change!(Action::Update(LeaderEpoch(body.current_leader_epoch)), body, listeners);
                let versions = &body.kraft_version_feature;
                change.voter.kraft_versions = (versions.min_supported_version, versions.max_supported_version);
                Self { awaits_commit: false, ..change }
            }
        })
    }

    /// Checks that the request is well-formed and has reached the leader.
    pub(super) fn check_request(&self, log: &MetadataLog, cluster_id: &str) -> Result<(), ApiError> {
        if let Some(given) = self.cluster_id.as_deref().filter(|given| *given != cluster_id) {
            let message = format!("The given id \"{given:.64}\" doesn't match the cluster id \"{cluster_id}\"");
            return Err(ApiError::new(ErrorCode::INCONSISTENT_CLUSTER_ID, message));
        }
        let Voter { key, endpoints, .. } = &self.voter;
        let listener = &log.options().raft.listener_name;
        let invalid = |message: String| Err(ApiError::new(ErrorCode::INVALID_REQUEST, message));
        let is_long = |it: &VoterEndpoint| it.name.len().max(it.host.len()) > MAX_NAME_BYTES;
        match self.action {
            Action::Update(epoch) if epoch < log.epoch() => Err(ApiError::code(ErrorCode::FENCED_LEADER_EPOCH)),
            Action::Update(epoch) if epoch > log.epoch() => Err(ApiError::code(ErrorCode::UNKNOWN_LEADER_EPOCH)),
            _ if log.active_epoch().is_none() => Err(ApiError::code(ErrorCode::NOT_LEADER_OR_FOLLOWER)),
            _ if key.id < BrokerId(0) || key.directory_id.is_zero() => invalid("Invalid voter".to_owned()),
            Action::Remove => Ok(()),
            _ if endpoints.len() > MAX_ENDPOINTS || endpoints.iter().any(is_long) => invalid(format!(
                "A voter can have {MAX_ENDPOINTS} listeners, with names and hosts of up to {MAX_NAME_BYTES} bytes"
            )),
            _ if endpoints.iter().any(|endpoint| endpoint.name.eq_ignore_ascii_case(listener)) => Ok(()),
            _ => invalid(format!("The voter has no listener named {listener}")),
        }
    }

    /// Checks that the change applies to the current voters.
    pub(super) fn check_voters(&self, log: &MetadataLog) -> Result<(), ApiError> {
        let (key, voters) = (self.voter.key, log.voters());
        let list = voters.iter().map(|voter| voter.key.to_string()).collect::<Vec<_>>().join(", ");
        let (code, message) = match self.action {
            Action::Add | Action::Remove if log.kraft_version() == 0 => {
                let action = if self.action == Action::Add { "adding" } else { "removing" };
                let message = format!("Cluster doesn't support {action} voter because the kraft.version feature is 0");
                (ErrorCode::UNSUPPORTED_VERSION, message)
            }
            Action::Add if voters.get(key.id).is_some() => (
                ErrorCode::DUPLICATE_VOTER,
                format!("The voter id for {key} is already part of the set of voters [{list}]."),
            ),
            Action::Remove if !voters.contains(key) || voters.len() == 1 => {
                (ErrorCode::VOTER_NOT_FOUND, format!("Cannot remove voter {key} from the set of voters [{list}]"))
            }
            Action::Update(_) => {
                check_kraft_version(&self.voter, log)?;
                return if voters.contains(key) { Ok(()) } else { Err(ApiError::code(ErrorCode::VOTER_NOT_FOUND)) };
            }
            _ => return Ok(()),
        };
        Err(ApiError::new(code, message))
    }
}

pub(super) fn check_kraft_version(voter: &Voter, log: &MetadataLog) -> Result<(), ApiError> {
    let ((min, max), level) = (voter.kraft_versions, log.kraft_version());
    if min >= 0 && (min..=max).contains(&level) {
        return Ok(());
    }
    Err(ApiError::new(
        ErrorCode::INVALID_REQUEST,
        format!("Node {} does not support kraft.version {level}", voter.key.id),
    ))
}

pub(super) fn response(
    request: &Request,
    result: Result<(), ApiError>,
    log: &MetadataLog,
) -> Result<Vec<u8>, RequestError> {
    let (error_code, error_message) = result.map_or_else(|error| (error.code.0, error.message), |()| (0, None));
    let throttle_time_ms = 0;
    Ok(match request.key {
        ApiKey::ADD_RAFT_VOTER => {
            request.encode_response(&AddRaftVoterResponse { throttle_time_ms, error_code, error_message })
        }
        ApiKey::REMOVE_RAFT_VOTER => {
            request.encode_response(&RemoveRaftVoterResponse { throttle_time_ms, error_code, error_message })
        }
        _ => {
            let leader = log.engine().current_leader();
            let (host, port) = leader.address.map(|it| (it.host.into(), it.port.into())).unwrap_or_default();
            let current_leader =
                CurrentLeader { leader_id: BrokerId::to_wire(leader.id), leader_epoch: leader.epoch.0, host, port };
            request.encode_response(&UpdateRaftVoterResponse { throttle_time_ms, error_code, current_leader })
        }
    }?)
}
