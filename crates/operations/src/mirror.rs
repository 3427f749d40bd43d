//! Reports on mirrors, and the commands that change them. `target` is the cluster that has the mirror.
//!
//! The only clocks are tokio's and the brokers', so the simulator runs the same code. A command that was interrupted can be
//! run again.

pub mod alter;
pub mod change;
mod compare;
mod configs;
pub mod create;
mod error;
pub mod failback;
pub mod freeze;
pub mod local_allows;
mod logs;
mod notices;
mod patterns;
pub mod promote;
mod reader;
pub mod rejoin;
mod report;
pub mod resync;
mod selection;
pub mod verify;
mod wait;

pub use change::Settings;
pub use compare::{Difference, Field};
pub use error::MirrorError;
pub use logs::read_only;
pub use milena_config::mirror::{Mirror, NoticeKind, State, key};
pub use notices::Notice;
pub use patterns::PatternMatch;
pub use report::{MirrorReport, PartitionReport, Report, SyncReport, TopicReport, TopicSync};
pub use wait::Wait;
