//! Reads the state that a replica starts with: its newest readable snapshot, and its voters.

use std::path::{Path, PathBuf};

use milena_io::Disk;
use milena_log::read_file;
use milena_metadata::VersionedRecord;
use milena_types::Offset;

use crate::batches::encode_value;
use crate::error::{IoContext, QuorumError};
use crate::integrity::ValidRange;
use crate::loader::MetadataLoader;
use crate::options::MetadataLogOptions;
use crate::snapshot::{self, SnapshotId, SnapshotReadError};
use crate::voter_history::VoterHistory;

/// The bootstrap snapshot that older releases wrote into every log directory.
const LEGACY_BOOTSTRAP: &str = "bootstrap.checkpoint";

/// The state of the metadata log on disk.
pub(crate) struct Recovered {
    /// Has loaded the newest snapshot, which is all that is known to be committed.
    pub(crate) loader: MetadataLoader,
    pub(crate) voters: VoterHistory,
    /// The encoded bootstrap records of a new cluster.
    pub(crate) bootstrap: Vec<Vec<u8>>,
    /// The snapshots up to the loaded one, ascending, without the bootstrap snapshot.
    pub(crate) snapshots: Vec<SnapshotId>,
    /// The snapshots after the loaded one.
    pub(crate) unreadable: Vec<PathBuf>,
    /// If the newest snapshot is ahead of the log, the offset at which the fully truncated log must start.
    pub(crate) restart_at: Option<Offset>,
}

/// Loads the newest snapshot, and the voters up to the end of the checked log. Changes nothing on disk.
pub(crate) fn load(
    disk: &dyn Disk,
    options: &MetadataLogOptions,
    dir: &Path,
    range: &ValidRange,
) -> Result<Recovered, QuorumError> {
    let mut snapshots = match disk.metadata(dir).context("cannot stat", dir)? {
        Some(_) => snapshot::list(disk, dir)?,
        None => Vec::new(),
    };
    let mut loader = MetadataLoader::new();
    let bootstrap = read_bootstrap(disk, &options.metadata_dir, dir, &snapshots, &mut loader)?;
    let mut voters = VoterHistory::new(loader.kraft_version, loader.voters.clone(), &options.static_voters);
    if let Some((id, snapshot)) = newest_readable(disk, dir, range, &snapshots)? {
        voters.reset(id.end_offset, &snapshot.quorum);
        loader.load_snapshot(id, snapshot);
    }
    let loaded = loader.position;
    let unreadable = snapshots.iter().filter(|id| **id > loaded).map(|id| snapshot::path(dir, *id)).collect();
    snapshots.retain(|id| *id != snapshot::BOOTSTRAP && *id <= loaded);
    // A crash may have separated a fetched snapshot from the truncation of the log that it replaces.
    let was_replaced = !options.is_only_voter(voters.latest()) && range.start < range.end && loaded.epoch > range.epoch;
    let is_ahead = loaded.end_offset > range.end || was_replaced;
    if !is_ahead {
        voters.extend(range.quorum_records.iter().filter(|(end, _)| *end > loaded.end_offset).cloned());
    }
    Ok(Recovered {
        loader,
        voters,
        bootstrap,
        snapshots,
        unreadable,
        restart_at: is_ahead.then_some(loaded.end_offset),
    })
}

/// Finds the newest intact snapshot. An older one is usable if the log covers everything after it.
fn newest_readable(
    disk: &dyn Disk,
    dir: &Path,
    range: &ValidRange,
    ids: &[SnapshotId],
) -> Result<Option<(SnapshotId, snapshot::Snapshot)>, QuorumError> {
    let log_start_offset = range.start;
    let mut corrupt: Option<(PathBuf, String)> = None;
    for id in ids.iter().rev().copied().filter(|id| *id != snapshot::BOOTSTRAP) {
        if id.end_offset < log_start_offset {
            break;
        }
        match snapshot::read(disk, &snapshot::path(dir, id), id) {
            Ok(snapshot) => return Ok(Some((id, snapshot))),
            Err(SnapshotReadError::Io(error)) => return Err(error),
            Err(SnapshotReadError::Content(reason)) => {
                let path = snapshot::path(dir, id);
                tracing::warn!("{}: {reason}", path.display());
                if id.end_offset > range.end {
                    return Err(QuorumError::Snapshot { path, reason, log_start_offset });
                }
                corrupt.get_or_insert((path, reason));
            }
        }
    }
    match corrupt {
        _ if log_start_offset == Offset::ZERO => Ok(None),
        Some((path, reason)) => Err(QuorumError::Snapshot { path, reason, log_start_offset }),
        None => Err(QuorumError::MissingSnapshot { dir: dir.to_owned(), log_start_offset }),
    }
}

/// Reads the bootstrap snapshot, in its current or legacy location. Gives its voters to `loader`, and returns its records.
fn read_bootstrap(
    disk: &dyn Disk,
    metadata_dir: &Path,
    dir: &Path,
    ids: &[SnapshotId],
    loader: &mut MetadataLoader,
) -> Result<Vec<Vec<u8>>, QuorumError> {
    let candidates = [
        (snapshot::path(dir, snapshot::BOOTSTRAP), ids.contains(&snapshot::BOOTSTRAP)),
        (metadata_dir.join(LEGACY_BOOTSTRAP), true),
    ];
    let mut bootstrap = Vec::new();
    for (path, _) in candidates.into_iter().filter(|(_, expected)| *expected) {
        let Some(bytes) = read_file(disk, &path)? else { continue };
        let mut records = Vec::new();
        let quorum = snapshot::parse(&bytes, |record| {
            let record = VersionedRecord::new(record.clone(), record.max_version());
            records.push(encode_value(&record).map_err(|e| e.to_string())?);
            Ok(())
        });
        let quorum = match quorum {
            Ok(quorum) => quorum,
            Err(reason) => return Err(QuorumError::Snapshot { path, reason, log_start_offset: Offset::ZERO }),
        };
        loader.kraft_version = loader.kraft_version.max(quorum.kraft_version);
        loader.voters = loader.voters.take().or(quorum.voters);
        if bootstrap.is_empty() {
            bootstrap = records;
        }
    }
    Ok(bootstrap)
}
