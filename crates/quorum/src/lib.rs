//! Drives the quorum over a directory: metadata log, snapshots, quorum state.
//!
//! This crate does the disk I/O. The logic is elsewhere: leader election in `raft`, the meaning of records in
//! `metadata`, and the choice of records to write in `controller`.

mod batches;
mod bootstrap;
mod election;
mod error;
mod files;
mod integrity;
mod lifecycle;
mod load;
mod metadata_log;
mod retention;
mod snapshot;

pub use bootstrap::write_bootstrap_snapshot;
pub use error::QuorumError;
pub use files::create_dir;
pub use integrity::holds_no_metadata;
pub use lifecycle::{Assignment, BrokerRegistration, ControllerRegistration, TopicDefaults};
pub use metadata_log::{CommittedRecords, KRAFT_VERSIONS, MetadataLog, MetadataLogOptions};
pub use snapshot::SnapshotId;
