//! The KRaft protocol as a state machine, for voters and observers: events in, effects out.
//!
//! The crate uses no clock, disk or network, and never sees a record. A driver executes the effects in order, and calls
//! [`Raft::poll`] once they are on disk. [`wire`] converts requests and responses to and from Kafka's messages.

mod config;
mod election;
mod engine;
mod log;
mod message;
mod voters;
pub mod wire;

pub use config::RaftConfig;
pub use election::{ElectionState, ElectionStateError};
pub use engine::{Effect, FormerLog, REBUILD_EPOCH_STEP, Raft, RaftError, ReplicaProgress, RequestId, rebuilt_epoch};
pub use log::{LogView, OffsetAndEpoch};
pub use message::{
    BeginQuorumEpoch, CurrentLeader, EndQuorumEpoch, Fetch, FetchSnapshot, Reply, Request, Response, Vote,
};
pub use voters::{Address, ReplicaKey, Voter, VoterEndpoint, VoterSet};
