//! The replicas that a broker hosts: partitions with their role and high watermark, the log directories that hold them,
//! and the background work on their logs. This crate knows no request handler.

mod activity;
pub mod buffer;
pub mod checks;
pub mod cleaner;
pub mod conditions;
pub mod directory;
mod event_log;
pub mod fetcher;
mod floor;
pub mod leaderless;
pub mod maintenance;
mod marks;
pub mod metrics;
pub mod millis;
pub mod mover;
pub mod partition;
pub mod repair;
pub mod replicas;
pub mod reserve;
mod retention;
pub mod settings;
pub mod space;
pub mod storage;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
mod topic;
#[cfg(test)]
mod visits;
