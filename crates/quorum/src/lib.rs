//! Drives the quorum over a directory: metadata log, snapshots, quorum state, formatting.
//!
//! This crate does the disk I/O. The logic is elsewhere: leader election in `raft`, the meaning of records in
//! `metadata`, and the choice of records to write in `controller`.

mod batches;
mod directories;
mod election;
mod error;
mod files;
mod format;
mod info;
mod integrity;
mod lifecycle;
mod load;
mod mapping;
mod metadata_log;
mod quorum_mode;
mod retention;
mod scram;
mod snapshot;

pub use directories::{Directories, DirectoryError};
pub use error::QuorumError;
pub use format::{FormatError, FormatOptions, Formatted, format};
pub use info::{Info, info};
pub use integrity::holds_no_metadata;
pub use lifecycle::{Assignment, BrokerRegistration, ControllerRegistration, TopicDefaults};
pub use mapping::{DependencyError, feature_dependencies, parse_feature, parse_features, version_mapping};
pub use metadata_log::{CommittedRecords, MetadataLog, MetadataLogOptions};
pub use quorum_mode::{InitialController, QuorumArguments, QuorumMode, QuorumModeError};
pub use scram::{ScramError, ScramMechanism, parse_scram};
pub use snapshot::SnapshotId;
