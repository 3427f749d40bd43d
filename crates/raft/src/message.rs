//! The requests and responses between replicas, without records and independent of versions.

use std::time::Duration;

use milena_protocol::{ApiKey, ErrorCode};
use milena_types::{BrokerId, LeaderEpoch, Offset};

use crate::log::OffsetAndEpoch;
use crate::voters::{Address, ReplicaKey, VoterEndpoint};

/// A request from one replica to another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// To the leader, or to any voter in order to find the leader.
    Fetch(Fetch),
    /// To the leader.
    FetchSnapshot(FetchSnapshot),
    /// From a prospective leader or a candidate to a voter.
    Vote(Vote),
    /// From the leader to a voter that does not fetch.
    BeginQuorumEpoch(BeginQuorumEpoch),
    /// From a resigned leader to a voter.
    EndQuorumEpoch(EndQuorumEpoch),
}

impl Request {
    /// The request's API.
    pub fn key(&self) -> ApiKey {
        match self {
            Self::Fetch(_) => ApiKey::FETCH,
            Self::FetchSnapshot(_) => ApiKey::FETCH_SNAPSHOT,
            Self::Vote(_) => ApiKey::VOTE,
            Self::BeginQuorumEpoch(_) => ApiKey::BEGIN_QUORUM_EPOCH,
            Self::EndQuorumEpoch(_) => ApiKey::END_QUORUM_EPOCH,
        }
    }

    /// The sender's epoch.
    pub fn epoch(&self) -> LeaderEpoch {
        match self {
            Self::Fetch(Fetch { epoch, .. })
            | Self::FetchSnapshot(FetchSnapshot { epoch, .. })
            | Self::Vote(Vote { epoch, .. })
            | Self::BeginQuorumEpoch(BeginQuorumEpoch { epoch, .. })
            | Self::EndQuorumEpoch(EndQuorumEpoch { epoch, .. }) => *epoch,
        }
    }
}

/// Requests the records after `log_end`, and acknowledges those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fetch {
    /// The sender. Its id is negative if it is not a replica.
    pub replica: ReplicaKey,
    /// The sender's epoch.
    pub epoch: LeaderEpoch,
    /// The end of the sender's log.
    pub log_end: OffsetAndEpoch,
    /// The sender's high watermark. The leader does not wait for records if its own is higher (KIP-1166).
    pub high_watermark: Option<Offset>,
    /// How long the leader may wait for records.
    pub max_wait: Duration,
    /// Limit on the records, which the first batch may exceed.
    pub max_bytes: usize,
}

/// Requests a byte range of a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FetchSnapshot {
    /// The sender.
    pub replica: ReplicaKey,
    /// The sender's epoch.
    pub epoch: LeaderEpoch,
    /// The snapshot.
    pub snapshot: OffsetAndEpoch,
    /// The first byte.
    pub position: u64,
    /// Limit on the bytes.
    pub max_bytes: usize,
}

/// Requests a vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Vote {
    /// The sender.
    pub candidate: ReplicaKey,
    /// The intended recipient; `None` in version 0.
    pub voter: Option<ReplicaKey>,
    /// The sender's epoch. For a pre-vote it has not been incremented yet.
    pub epoch: LeaderEpoch,
    /// The end of the sender's log.
    pub log_end: OffsetAndEpoch,
    /// Whether the vote is not binding (KIP-996).
    pub pre_vote: bool,
}

/// Announces an epoch's leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BeginQuorumEpoch {
    /// The sender.
    pub leader_id: BrokerId,
    /// The intended recipient; `None` in version 0.
    pub voter: Option<ReplicaKey>,
    /// The epoch that the sender leads.
    pub epoch: LeaderEpoch,
    /// The sender's listeners.
    pub endpoints: Vec<VoterEndpoint>,
}

/// Announces a leader's resignation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EndQuorumEpoch {
    /// The sender.
    pub leader_id: BrokerId,
    /// The epoch that the sender led.
    pub epoch: LeaderEpoch,
    /// The voters in the order in which they should start an election: longest log first.
    pub successors: Vec<ReplicaKey>,
    /// The sender's listeners.
    pub endpoints: Vec<VoterEndpoint>,
}

/// The response to any [`Request`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Response {
    /// The responder's epoch and leader.
    pub leader: CurrentLeader,
    /// The outcome.
    pub result: Result<Reply, ErrorCode>,
}

impl Response {
    /// An error without an epoch, such as NETWORK_EXCEPTION for a request that got no response.
    pub fn failure(code: ErrorCode) -> Self {
        Self { leader: CurrentLeader { epoch: LeaderEpoch(-1), id: None, address: None }, result: Err(code) }
    }
}

/// A replica's epoch, and what it knows of that epoch's leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CurrentLeader {
    /// The epoch; negative in a response that does not have one.
    pub epoch: LeaderEpoch,
    /// The leader's id.
    pub id: Option<BrokerId>,
    /// The leader's address.
    pub address: Option<Address>,
}

/// The content of a successful response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reply {
    /// Fetch: the logs match up to the fetch offset. The records after it are the response's payload.
    Records {
        /// The leader's high watermark; `None` until it has committed a record of its epoch.
        high_watermark: Option<Offset>,
        /// The first offset in the leader's log.
        log_start_offset: Offset,
    },
    /// Fetch: the logs diverge. This is the end, in the leader's log, of the last epoch that they may have in common.
    Diverging(OffsetAndEpoch),
    /// Fetch: the sender must fetch this snapshot first.
    Snapshot(OffsetAndEpoch),
    /// FetchSnapshot: the bytes are the response's payload. They need not end at a batch boundary.
    Chunk {
        /// The snapshot.
        snapshot: OffsetAndEpoch,
        /// Size of the whole snapshot, bytes.
        size: u64,
        /// Position of the first byte.
        position: u64,
        /// The number of bytes.
        len: u64,
    },
    /// Vote: whether it is granted.
    Vote(bool),
    /// BeginQuorumEpoch and EndQuorumEpoch.
    Acknowledged,
}
