//! The KRaft quorum as a state machine: events in, effects out.
//!
//! The crate uses no clock, disk or network. A driver executes the effects in order and reports back. Only elections
//! with a single voter are implemented. The states, the persisted election and the voter set are Kafka's, so votes and
//! fetches from other voters can be added as further events.

mod election;
mod engine;
mod voters;

pub use election::{ElectionState, ElectionStateError};
pub use engine::{Effect, Event, Quorum, State};
pub use voters::{ReplicaKey, Voter, VoterEndpoint, VoterSet};
