//! Reports on mirrors, and the commands that change them. `target` is the cluster that has the mirror.
//!
//! The only clocks are tokio's and the brokers', so the simulator runs the same code. A command that was interrupted can be
//! run again.

mod report;

pub use milena_config::mirror::{Mirror, State, key};
pub use report::{MirrorReport, Notice, PartitionReport, Report, SyncReport, TopicReport, TopicSync};
