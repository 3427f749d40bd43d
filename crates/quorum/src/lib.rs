//! The metadata log on disk: the Raft log, snapshots, the quorum state, and the loader of committed batches.
//!
//! This crate does the disk I/O. The logic is elsewhere: leader election and commit in `raft`, the meaning of records
//! in `metadata`, and the choice of records to write in `controller`.

mod accumulator;
mod batches;
mod bootstrap;
mod checkpoint;
mod error;
mod files;
mod integrity;
mod kept;
mod loader;
mod membership;
mod metadata_log;
mod offline;
mod options;
mod raft_log;
mod recovery;
mod replicated_log;
mod retention;
mod scrubber;
mod snapshot;
mod voter_history;

pub use bootstrap::write_bootstrap_snapshot;
pub use error::QuorumError;
pub use files::create_dir;
pub use integrity::holds_no_metadata;
pub use membership::starts_without_metadata;
pub use metadata_log::rollback::{clear_rollback_mark, has_rollback_mark, set_rollback_mark};
pub use metadata_log::{KRAFT_VERSIONS, LogCondition, MetadataLog};
pub use offline::{StoredMetadata, checkpointed_epoch, create_log, read_image};
pub use options::MetadataLogOptions;
pub use raft_log::{Now, Outgoing};
pub use snapshot::SnapshotId;
