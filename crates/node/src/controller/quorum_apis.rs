//! The APIs of the Raft quorum. They read the metadata log's state and never reach the controller engine.

mod describe_quorum;
mod voters;

use milena_controller::{Request, RequestError};
use milena_protocol::ApiKey;
use milena_quorum::{MetadataLog, Now};
use milena_raft::VoterSet;

/// The state that a change of the voters is checked against.
struct QuorumStatus<'a> {
    cluster_id: &'a str,
    kraft_version: i16,
    voters: &'a VoterSet,
}

/// Returns the encoded response, or `None` if the request is not for the quorum.
pub(super) fn handle(
    request: &Request,
    log: &MetadataLog,
    cluster_id: &str,
    now: Now,
) -> Option<Result<Vec<u8>, RequestError>> {
    let quorum = QuorumStatus { cluster_id, kraft_version: log.kraft_version(), voters: log.voters() };
    match request.key {
        ApiKey::DESCRIBE_QUORUM => Some(describe_quorum::handle(request, log, now)),
        ApiKey::ADD_RAFT_VOTER => Some(voters::add(request, &quorum)),
        ApiKey::REMOVE_RAFT_VOTER => Some(voters::remove(request, &quorum)),
        _ => None,
    }
}
