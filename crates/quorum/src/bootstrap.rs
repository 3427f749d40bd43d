//! The bootstrap records of a new cluster.

use std::path::Path;

use milena_io::Disk;
use milena_metadata::VersionedRecord;
use milena_raft::VoterSet;

use crate::batches::encode_value;
use crate::error::QuorumError;
use crate::files::{METADATA_DIR, create_dir};
use crate::snapshot::{self, QuorumRecords, SnapshotId};

/// Creates the metadata log's directory in `metadata_dir`, with the snapshot `0-0` that holds the bootstrap records.
///
/// # Errors
/// [`QuorumError`] when a record cannot be encoded or the snapshot cannot be written.
pub fn write_bootstrap_snapshot<'r>(
    disk: &dyn Disk,
    metadata_dir: &Path,
    kraft_version: i16,
    voters: Option<VoterSet>,
    records: impl Iterator<Item = VersionedRecord<'r>>,
    now_ms: i64,
) -> Result<(), QuorumError> {
    let dir = metadata_dir.join(METADATA_DIR);
    create_dir(disk, &dir)?;
    let quorum = QuorumRecords { last_contained_log_timestamp: now_ms, kraft_version, voters };
    snapshot::write(disk, &dir, SnapshotId::BOOTSTRAP, &quorum, records.map(|record| encode_value(&record)), now_ms)
}
