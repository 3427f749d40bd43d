//! Reads and creates metadata logs without running a replica, to rebuild or inspect a quorum.

use std::path::Path;

use milena_io::{Disk, FileExt, OpenMode};
use milena_log::replace_file;
use milena_metadata::{Image, VersionedRecord};
use milena_protocol::Uuid;
use milena_raft::{ElectionState, OffsetAndEpoch, VoterSet};
use milena_records::batches;
use milena_types::{BrokerId, LeaderEpoch};

use crate::batches::{BatchRecords, ControlRecord, decode, encode_value};
use crate::error::{IoContext, QuorumError};
use crate::files::create_dir;
use crate::loader::MetadataLoader;
use crate::options::MetadataLogOptions;
use crate::raft_log::{QUORUM_STATE, read_election};
use crate::recovery::{self, Recovered};
use crate::snapshot::{self, MAX_SNAPSHOT_BYTES, QuorumRecords};
use crate::{checkpoint, integrity};

/// The content of a stopped replica's log, whether it was committed or not.
#[derive(Debug)]
pub struct StoredMetadata {
    /// The metadata at `end`.
    pub image: Image,
    /// The end of the readable records.
    pub end: OffsetAndEpoch,
    /// The last epoch that the replica knew.
    pub epoch: LeaderEpoch,
    /// The voters at `end`; empty in a static quorum.
    pub voters: VoterSet,
    /// Why the records after `end` cannot be read, if there are any.
    pub damage: Option<QuorumError>,
}

impl StoredMetadata {
    /// Reads the segments and snapshots in `dir`, which may be missing. Changes nothing.
    ///
    /// # Errors
    /// When no image can be built from them.
    pub fn read(disk: &dyn Disk, dir: &Path) -> Result<Self, QuorumError> {
        // A replica that is no voter.
        let options = MetadataLogOptions::new(dir.to_owned(), BrokerId(-1), Uuid::ZERO, VoterSet::default());
        let mut range = integrity::check(disk, dir)?;
        if let Some(offset) = range.wrong_epoch_at {
            // Copies are compared by their epochs, which no checksum covers.
            range = integrity::check_below(disk, dir, offset)?;
        }
        let Recovered { mut loader, restart_at, .. } = recovery::load(disk, &options, dir, &range)?;
        if restart_at.is_none() {
            let start = loader.position.end_offset;
            integrity::replay(disk, dir, &range, start, |batch| loader.load(dir, batch).map(drop))?;
        }
        // The records are worth having without this file.
        let election = read_election(disk, dir).ok().flatten().unwrap_or_default();
        Ok(Self {
            image: loader.images.image().clone(),
            end: loader.position,
            epoch: election.epoch.max(loader.position.epoch),
            voters: loader.voters.unwrap_or_default(),
            damage: range.corruption,
        })
    }
}

/// The image at the end of one file with any name: a snapshot, or the first segment of a log.
///
/// # Errors
/// When the file is damaged or incomplete, or is neither.
pub fn read_image(disk: &dyn Disk, path: &Path) -> Result<Image, QuorumError> {
    let file = disk.open(path, OpenMode::Read).context("cannot open", path)?;
    let bytes = file.read_all(MAX_SNAPSHOT_BYTES).context("cannot read", path)?;
    let invalid = |offset, reason| QuorumError::Batch { path: path.to_owned(), offset, reason };
    let mut loader = MetadataLoader::new();
    let mut lacks_footer = false;
    for batch in batches(&bytes) {
        let offset = loader.position.end_offset;
        let batch = batch.map_err(|error| invalid(offset, error.to_string()))?;
        batch.verify_crc().map_err(|error| invalid(offset, error.to_string()))?;
        if batch.base_offset() != offset.0 || batch.last_offset() < offset.0 {
            return Err(invalid(offset, format!("the file has offset {} in its place", batch.base_offset())));
        }
        if let Some(Ok(BatchRecords::Control(records))) = batch.is_control().then(|| decode(&batch)) {
            lacks_footer |= matches!(records.first(), Some(ControlRecord::SnapshotHeader { .. }));
            lacks_footer &= records.last() != Some(&ControlRecord::SnapshotFooter);
        }
        loader.load(path, &batch)?;
    }
    if lacks_footer {
        return Err(invalid(loader.position.end_offset, "the snapshot ends without a footer".to_owned()));
    }
    Ok(loader.images.image().clone())
}

/// The last epoch that the replica of a metadata directory knew, if it has a checkpoint. That outlives its log.
pub fn checkpointed_epoch(disk: &dyn Disk, metadata_dir: &Path, directory_id: Uuid) -> Option<LeaderEpoch> {
    Some(checkpoint::read(disk, metadata_dir, directory_id).ok()??.epoch)
}

/// Creates `dir` as the log of a dynamic quorum that begins with a snapshot of `records` at `start`.
///
/// # Errors
/// When a record cannot be encoded or a file cannot be written.
pub fn create_log<'r>(
    disk: &dyn Disk,
    dir: &Path,
    start: OffsetAndEpoch,
    voters: VoterSet,
    records: impl Iterator<Item = VersionedRecord<'r>>,
    now_ms: i64,
) -> Result<(), QuorumError> {
    let kraft_version = 1;
    let election = ElectionState { epoch: start.epoch, ..ElectionState::default() };
    create_dir(disk, dir)?;
    replace_file(disk, &dir.join(QUORUM_STATE), election.to_json(kraft_version, &voters).as_bytes())?;
    replace_file(disk, &dir.join(format!("{:020}.log", start.end_offset)), &[])?;
    let quorum = QuorumRecords { last_contained_log_timestamp: now_ms, kraft_version, voters: Some(voters) };
    snapshot::write(disk, dir, start, &quorum, records.map(|record| encode_value(&record)), now_ms)
}
