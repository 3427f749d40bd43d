//! The leader's side of a dynamic quorum (KIP-853). The voters change one at a time, and each change is committed before
//! the next begins, so that the majorities of two successive voter sets always overlap.

mod requests;

use std::collections::BTreeMap;
use std::time::Duration;

use milena_controller::Request;
use milena_metadata::{ApiError, KRAFT_VERSION};
use milena_protocol::messages::{
    ApiVersionsRequest, ApiVersionsResponse, UpdateFeaturesRequest, UpdateFeaturesResponse,
};
use milena_protocol::{ErrorCode, Message, Reader};
use milena_quorum::MetadataLog;
use milena_raft::{Voter, VoterSet};
use milena_rpc::RpcError;
use milena_types::{BrokerId, LeaderEpoch, Offset};

use super::driver::{Responder, Response, RoundOutput};
use super::own_request;
use requests::{Action, Change};

/// The first version of ApiVersions that lists features whose lowest level is 0.
const API_VERSIONS_VERSION: i16 = 4;

pub(super) struct VoterChanges {
    /// Whether other controllers can connect to this one.
    is_listening: bool,
    pending: Option<Pending>,
    /// Whether an ApiVersions request is in flight. It can outlast its change.
    is_calling: bool,
    /// The static voters, as they have described themselves to this leader.
    reported: BTreeMap<BrokerId, Voter>,
}

struct Pending {
    request: Request,
    responder: Responder,
    change: Change,
    epoch: LeaderEpoch,
    deadline: Duration,
    stage: Stage,
}

enum Stage {
    /// Waits for the new voter's ApiVersions response.
    Checking,
    Checked(Result<(), ApiError>),
    /// The Voters record ends at this offset.
    Appended(Offset),
}

impl VoterChanges {
    pub(super) fn new(is_listening: bool) -> Self {
        Self { is_listening, pending: None, is_calling: false, reported: BTreeMap::new() }
    }

    pub(super) fn next_deadline(&self) -> Option<Duration> {
        self.pending.as_ref().map(|pending| pending.deadline)
    }

    /// Handles AddRaftVoter, RemoveRaftVoter or UpdateRaftVoter.
    pub(super) fn on_request(
        &mut self,
        (request, responder): (Request, Responder),
        log: &MetadataLog,
        cluster_id: &str,
        now: Duration,
        output: &mut RoundOutput,
    ) {
        let change = match Change::decode(&request) {
            Ok(change) => change,
            Err(error) => return output.responses.push((responder, Err(error.into()))),
        };
        match change.check_request(log, cluster_id).and_then(|()| self.begin(&change, log, output)) {
            Ok(Some(stage)) => {
                let (epoch, deadline) = (log.epoch(), now + change.timeout);
                self.pending = Some(Pending { request, responder, change, epoch, deadline, stage });
            }
            result => output.responses.push((responder, requests::response(&request, result.map(drop), log))),
        }
    }

    /// Returns `None` if the change needs no record.
    fn begin(
        &mut self,
        change: &Change,
        log: &MetadataLog,
        output: &mut RoundOutput,
    ) -> Result<Option<Stage>, ApiError> {
        if self.is_busy(log) {
            return Err(timed_out("The previous change of the voters has not completed".to_owned()));
        }
        change.check_voters(log)?;
        let voter = &change.voter;
        Ok(match change.action {
            Action::Add if !self.is_listening => {
                return Err(timed_out(
                    "The leader has no open controller listener for the voter to fetch from".to_owned(),
                ));
            }
            Action::Add => {
                let address = log.options().raft.address(&voter.endpoints).expect("the request was checked");
                let request = ApiVersionsRequest {
                    client_software_name: "milena".into(),
                    client_software_version: env!("CARGO_PKG_VERSION").into(),
                    ..Default::default()
                };
                output.calls.push((address, own_request(&request, API_VERSIONS_VERSION)));
                self.is_calling = true;
                Some(Stage::Checking)
            }
            Action::Update(_) if log.kraft_version() == 0 => {
                self.reported.insert(voter.key.id, voter.clone());
                None
            }
            Action::Update(_) if !is_outdated(voter, log) => None,
            Action::Update(_) | Action::Remove => Some(Stage::Checked(Ok(()))),
        })
    }

    fn is_busy(&self, log: &MetadataLog) -> bool {
        self.pending.is_some() || self.is_calling || log.engine().outgoing_voters(log.view()).is_some()
    }

    pub(super) fn on_api_versions(&mut self, response: Result<Vec<u8>, RpcError>, log: &MetadataLog, now: Duration) {
        self.is_calling = false;
        if let Some(Pending { change, stage, .. }) = &mut self.pending {
            *stage = Stage::Checked(check_new_voter(&mut change.voter, response, log, now));
        }
    }

    /// The voter set that the active controller must append and flush now.
    pub(super) fn take_due(&mut self, log: &MetadataLog) -> Option<VoterSet> {
        if !self.is_busy(log) && self.is_listening && log.kraft_version() > 0 {
            let local = log.local_voter();
            return is_outdated(&local, log).then(|| log.voters().with(local));
        }
        let pending = self.pending.as_mut().filter(|it| matches!(it.stage, Stage::Checked(Ok(()))))?;
        pending.stage = Stage::Appended(log.end_offset() + 1);
        let Change { action, voter, .. } = &pending.change;
        Some(if *action == Action::Remove {
            log.voters().without(voter.key.id)
        } else {
            log.voters().with(voter.clone())
        })
    }

    /// Responds if the pending change has an outcome. Call it after a flush.
    pub(super) fn complete(&mut self, log: &MetadataLog, now: Duration) -> Option<(Responder, Response)> {
        if log.active_epoch().is_none() {
            self.reported.clear();
        }
        let Pending { change, epoch, deadline, stage, .. } = self.pending.as_ref()?;
        let is_written = |end| log.epoch() == *epoch && log.view().last_voter_change().is_some_and(|(at, _)| at == end);
        let result = match stage {
            Stage::Appended(end) if is_written(*end) && (!change.awaits_commit || log.high_watermark() >= *end) => {
                Ok(())
            }
            _ if log.active_epoch() != Some(*epoch) => Err(ApiError::code(ErrorCode::NOT_LEADER_OR_FOLLOWER)),
            Stage::Appended(end) if !is_written(*end) => Err(ApiError::code(ErrorCode::KAFKA_STORAGE_ERROR)),
            Stage::Checked(Err(error)) => Err(error.clone()),
            _ if now >= *deadline => Err(timed_out("The change of the voters was not committed in time".to_owned())),
            _ => return None,
        };
        let Pending { request, responder, .. } = self.pending.take()?;
        Some((responder, requests::response(&request, result, log)))
    }

    /// The static voters with their directory ids, or the first one that has not reported support for a dynamic quorum.
    pub(super) fn upgraded_voters(&self, log: &MetadataLog) -> Result<VoterSet, BrokerId> {
        let local = log.local_voter();
        let upgraded = |id| {
            let voter = if id == local.key.id { Some(&local) } else { self.reported.get(&id) };
            voter.filter(|voter| voter.kraft_versions.1 > 0).cloned().ok_or(id)
        };
        log.voters().iter().map(|voter| upgraded(voter.key.id)).collect::<Result<Vec<_>, _>>().map(VoterSet::new)
    }

    /// Rejects an UpdateFeatures request that raises `kraft.version` before all voters are ready for it.
    pub(super) fn reject_upgrade(&self, request: &Request, log: &MetadataLog) -> Option<Response> {
        let id =
            self.upgraded_voters(log).err().filter(|_| log.active_epoch().is_some() && log.kraft_version() == 0)?;
        let body: UpdateFeaturesRequest<'_> = request.decode().ok()?;
        body.feature_updates.iter().find(|update| update.feature == KRAFT_VERSION && update.max_version_level > 0)?;
        let response = UpdateFeaturesResponse {
            error_code: ErrorCode::INVALID_UPDATE_VERSION.0,
            error_message: Some(
                format!("Voter {id} has not reported that it supports kraft.version 1. Is it running?").into(),
            ),
            ..Default::default()
        };
        Some(request.encode_response(&response).map_err(Into::into))
    }
}

fn is_outdated(voter: &Voter, log: &MetadataLog) -> bool {
    log.voters().get(voter.key.id).is_some_and(|listed| listed.key == voter.key && !listed.is_same_as(voter))
}

/// Takes the voter's supported versions from its ApiVersions response, and checks that it has caught up.
fn check_new_voter(
    voter: &mut Voter,
    response: Result<Vec<u8>, RpcError>,
    log: &MetadataLog,
    now: Duration,
) -> Result<(), ApiError> {
    let key = voter.key;
    let body = response.map_err(|error| timed_out(format!("The leader cannot reach node {}: {error}", key.id)))?;
    let response = ApiVersionsResponse::decode(&mut Reader::new(&body), API_VERSIONS_VERSION).unwrap_or_default();
    let feature = response.supported_features.iter().find(|feature| feature.name == KRAFT_VERSION);
    voter.kraft_versions = feature.map_or((0, 0), |feature| (feature.min_version, feature.max_version));
    requests::check_kraft_version(voter, log)?;
    let progress = log.engine().progress(now, log.view());
    if progress.iter().any(|(replica, progress)| *replica == key && progress.last_caught_up.is_some()) {
        return Ok(());
    }
    Err(timed_out(format!("{key} has not caught up with the leader's metadata log")))
}

fn timed_out(message: String) -> ApiError {
    ApiError::new(ErrorCode::REQUEST_TIMED_OUT, message)
}
