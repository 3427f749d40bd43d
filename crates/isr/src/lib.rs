//! The replication state of one partition on one broker: its role and leader epoch, and as leader its followers'
//! progress, the ISR, and how far the high watermark may advance. This crate does no I/O and reads no clock; `replica`
//! applies its decisions to the log.

mod leader;
mod leadership;
mod quota;
#[cfg(test)]
mod simulation;
mod state;
mod ticket;

pub use leader::{AlterPartitionOutcome, FollowerFetch, IsrProposal, Leader, LogOffsets};
pub use leadership::Leadership;
pub use quota::ReplicationQuota;
pub use state::{ReplicaState, Transition};
pub use ticket::CommitTicket;
