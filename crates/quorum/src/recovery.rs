//! Builds the metadata image from disk: the newest readable snapshot, then the log after it.

use std::path::{Path, PathBuf};

use milena_io::Disk;
use milena_log::read_file;
use milena_metadata::{Loader, VersionedRecord};
use milena_types::Offset;

use crate::batches::encode_value;
use crate::error::{IoContext, QuorumError};
use crate::integrity::{self, ValidRange};
use crate::loader::MetadataLoader;
use crate::snapshot::{self, SnapshotId, SnapshotReadError};

/// The bootstrap snapshot that older releases wrote into every log directory.
const LEGACY_BOOTSTRAP: &str = "bootstrap.checkpoint";

/// The state of the metadata log on disk.
pub(crate) struct Recovered {
    pub(crate) loader: MetadataLoader,
    /// The encoded bootstrap records of a new cluster.
    pub(crate) bootstrap: Vec<Vec<u8>>,
    /// If the newest snapshot is ahead of the log, the offset at which the fully truncated log must start.
    pub(crate) restart_at: Option<Offset>,
}

/// Loads the snapshots and the checked log. Changes nothing on disk.
///
/// The whole log counts as committed: no other voter can make the only one truncate it.
pub(crate) fn load(
    disk: &dyn Disk,
    metadata_dir: &Path,
    dir: &Path,
    range: &ValidRange,
) -> Result<Recovered, QuorumError> {
    let ids = match disk.metadata(dir).context("cannot stat", dir)? {
        Some(_) => snapshot::list(disk, dir)?,
        None => Vec::new(),
    };
    let mut recovered = Recovered { loader: MetadataLoader::new(), bootstrap: Vec::new(), restart_at: None };
    recovered.read_bootstrap(disk, metadata_dir, dir, &ids)?;
    let loader = &mut recovered.loader;
    let start = match newest_readable(disk, dir, range, &ids)? {
        None => range.start,
        Some((id, snapshot)) => {
            if snapshot.quorum.kraft_version > 0 {
                loader.kraft_version = snapshot.quorum.kraft_version;
                loader.voters_unlogged = false;
            }
            loader.voters = snapshot.quorum.voters.or(loader.voters.take());
            loader.images = Loader::new(snapshot.image);
            loader.position = id;
            recovered.restart_at = (id.end_offset > range.end).then_some(id.end_offset);
            id.end_offset
        }
    };
    integrity::replay(disk, dir, range, start, |batch| loader.load(dir, batch).map(drop))?;
    Ok(recovered)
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
    for id in ids.iter().rev().copied().filter(|id| *id != SnapshotId::BOOTSTRAP) {
        if id.end_offset < log_start_offset {
            break;
        }
        match snapshot::read(disk, dir, id) {
            Ok(snapshot) => return Ok(Some((id, snapshot))),
            Err(SnapshotReadError::Io(error)) => return Err(error),
            Err(SnapshotReadError::Content(reason)) => {
                let path = dir.join(id.file_name());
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

impl Recovered {
    /// Reads the voters and the bootstrap records from the bootstrap snapshot, in its current or legacy location.
    fn read_bootstrap(
        &mut self,
        disk: &dyn Disk,
        metadata_dir: &Path,
        dir: &Path,
        ids: &[SnapshotId],
    ) -> Result<(), QuorumError> {
        let candidates = [
            (dir.join(SnapshotId::BOOTSTRAP.file_name()), ids.contains(&SnapshotId::BOOTSTRAP)),
            (metadata_dir.join(LEGACY_BOOTSTRAP), true),
        ];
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
            self.loader.kraft_version = self.loader.kraft_version.max(quorum.kraft_version);
            self.loader.voters_unlogged |= quorum.voters.is_some();
            self.loader.voters = self.loader.voters.take().or(quorum.voters);
            if self.bootstrap.is_empty() {
                self.bootstrap = records;
            }
        }
        Ok(())
    }
}
