//! The replication state of one partition on one broker: its role and leader epoch, and as leader its followers'
//! progress, the ISR, and how far the high watermark may advance. This crate does no I/O and reads no clock; `replica`
//! applies its decisions to the log. Across partitions, it has a broker's silent and slow followers, and its lease.

mod delay;
mod followers;
mod leader;
mod leadership;
mod lease;
mod quota;
mod session_clock;
#[cfg(test)]
mod simulation;
mod state;
mod ticket;

pub use delay::{Delay, Lateness, Symptom, TICK};
pub use followers::{Behind, Exclusion, Followers, SLOW_DISK_FACTOR, Sick};
pub use leader::{AlterPartitionOutcome, FollowerFetch, IsrProposal, Leader, LogOffsets};
pub use leadership::Leadership;
pub use lease::{Barrier, Lease, MAX_SILENCE};
pub use quota::ReplicationQuota;
pub use session_clock::SessionClock;
pub use state::{ReplicaState, Transition};
pub use ticket::CommitTicket;
