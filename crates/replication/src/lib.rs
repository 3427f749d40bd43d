//! The replication state of one partition on one broker: its role, its leader epoch, and how far the ISR lets the high
//! watermark advance. This crate does no I/O; `replica` applies its decisions to the log.

mod state;
mod ticket;

pub use state::{Leadership, ReplicaState, Transition};
pub use ticket::CommitTicket;
