//! The APIs of the Raft quorum. They read the metadata log's state and never reach the controller engine.

mod describe_quorum;
mod voters;

use milena_controller::{Request, RequestError};
use milena_protocol::ApiKey;
use milena_quorum::MetadataLog;
use milena_raft::VoterSet;
use milena_types::{BrokerId, LeaderEpoch, Offset};

/// The quorum as its leader sees it.
pub(super) struct QuorumStatus<'a> {
    cluster_id: &'a str,
    leader: BrokerId,
    epoch: LeaderEpoch,
    high_watermark: Offset,
    kraft_version: i16,
    voters: &'a VoterSet,
}

impl<'a> QuorumStatus<'a> {
    pub(super) fn new(log: &'a MetadataLog, leader: BrokerId, cluster_id: &'a str) -> Self {
        let (epoch, high_watermark) = (log.epoch(), log.high_watermark());
        Self { cluster_id, leader, epoch, high_watermark, kraft_version: log.kraft_version(), voters: log.voters() }
    }
}

/// Returns the encoded response, or `None` if the request is not for the quorum.
pub(super) fn handle(
    request: &Request,
    quorum: &QuorumStatus<'_>,
    now_ms: i64,
) -> Option<Result<Vec<u8>, RequestError>> {
    match request.key {
        ApiKey::DESCRIBE_QUORUM => Some(describe_quorum::handle(request, quorum, now_ms)),
        ApiKey::ADD_RAFT_VOTER => Some(voters::add(request, quorum)),
        ApiKey::REMOVE_RAFT_VOTER => Some(voters::remove(request, quorum)),
        _ => None,
    }
}
