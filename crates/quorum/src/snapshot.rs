//! Snapshots of the metadata log: `<end offset>-<epoch>.checkpoint` files, each with a header, the image's records and
//! a footer. They are written under a temporary name and then renamed, so a file with the final name is complete.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use milena_io::{Disk, File, FileExt, OpenMode};
use milena_metadata::{Image, ImageBuilder, Provenance};
use milena_protocol::MetadataRecord;
use milena_raft::{OffsetAndEpoch, VoterSet};
use milena_records::batches;
use milena_types::Offset;

use crate::batches::{BatchPosition, BatchRecords, ControlRecord, MAX_BATCH_BYTES, control_batch, data_batch, decode};
use crate::error::{IoContext, QuorumError};
use crate::files::remove_if_present;

/// Maximum number of records per batch in a snapshot.
const BATCH_RECORDS: usize = 1024;
/// Largest snapshot that is read, bytes.
pub(crate) const MAX_SNAPSHOT_BYTES: u64 = 4 << 30;

const SUFFIX: &str = ".checkpoint";
const PART_SUFFIX: &str = ".checkpoint.part";

/// Identifies a snapshot of all records below `end_offset`, the last of which has `epoch`.
pub type SnapshotId = OffsetAndEpoch;

/// The snapshot that formatting writes. It holds the bootstrap records, not an image.
pub(crate) const BOOTSTRAP: SnapshotId = SnapshotId::ZERO;

/// The path of a snapshot's file.
pub(crate) fn path(dir: &Path, id: SnapshotId) -> PathBuf {
    dir.join(format!("{:020}-{:010}{SUFFIX}", id.end_offset, id.epoch))
}

/// The id in a file's name; `None` for other files.
fn id_from_file_name(name: &str) -> Option<SnapshotId> {
    let (offset, epoch) = name.strip_suffix(SUFFIX)?.split_once('-')?;
    let digits = |text: &str, len: usize| text.len() == len && text.bytes().all(|b| b.is_ascii_digit());
    if !digits(offset, 20) || !digits(epoch, 10) {
        return None;
    }
    Some(SnapshotId { end_offset: offset.parse().ok()?, epoch: epoch.parse().ok()? })
}

/// A snapshot that is being written or fetched, under its temporary name.
pub(crate) struct PartialSnapshot {
    file: Arc<dyn File>,
    pub(crate) path: PathBuf,
    size: u64,
}

impl PartialSnapshot {
    pub(crate) fn create(disk: &dyn Disk, dir: &Path, id: SnapshotId) -> Result<Self, QuorumError> {
        let path = path(dir, id).with_extension(&PART_SUFFIX[1..]);
        // A file of an earlier, interrupted attempt may be read-only already.
        remove_if_present(disk, &path)?;
        let file = disk.open(&path, OpenMode::CreateNew).context("cannot create", &path)?;
        Ok(Self { file, path, size: 0 })
    }

    pub(crate) fn append(&mut self, bytes: &[u8]) -> Result<(), QuorumError> {
        let size = self.size + bytes.len() as u64;
        if size > MAX_SNAPSHOT_BYTES {
            let reason = format!("it is larger than {MAX_SNAPSHOT_BYTES} bytes");
            return Err(QuorumError::UnusableSnapshot { path: self.path.clone(), reason });
        }
        self.file.write_at(bytes, self.size).context("cannot write", &self.path)?;
        self.size = size;
        Ok(())
    }

    /// Fsyncs the file and gives it its final name.
    pub(crate) fn complete(self, disk: &dyn Disk, dir: &Path) -> Result<(), QuorumError> {
        let (part, path) = (&self.path, self.path.with_extension(""));
        self.file.sync_all().context("cannot fsync", part)?;
        disk.set_read_only(part).context("cannot make read-only", part)?;
        disk.rename(part, &path).context("cannot rename to", &path)?;
        disk.sync_dir(dir).context("cannot fsync", dir)
    }
}

/// The quorum's part of a snapshot.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct QuorumRecords {
    pub(crate) last_contained_log_timestamp: i64,
    pub(crate) kraft_version: i16,
    pub(crate) voters: Option<VoterSet>,
}

impl QuorumRecords {
    /// The control records a snapshot begins with.
    fn header(&self) -> Vec<ControlRecord> {
        let last_contained_log_timestamp = self.last_contained_log_timestamp;
        let mut records = vec![ControlRecord::SnapshotHeader { last_contained_log_timestamp }];
        if self.kraft_version > 0 {
            records.push(ControlRecord::KRaftVersion(self.kraft_version));
            records.extend(self.voters.clone().map(ControlRecord::Voters));
        }
        records
    }
}

/// Writes a snapshot of encoded records and fsyncs it.
pub(crate) fn write(
    disk: &dyn Disk,
    dir: &Path,
    id: SnapshotId,
    quorum: &QuorumRecords,
    values: impl Iterator<Item = Result<Vec<u8>, QuorumError>>,
    now_ms: i64,
) -> Result<(), QuorumError> {
    let at = BatchPosition { base_offset: Offset::ZERO, epoch: id.epoch, timestamp: now_ms };
    let mut writer = SnapshotWriter { file: PartialSnapshot::create(disk, dir, id)?, at };
    writer.control(&quorum.header())?;
    let mut pending = Vec::new();
    let mut bytes = 0;
    for value in values {
        let value = value?;
        if pending.len() == BATCH_RECORDS || bytes + value.len() > MAX_BATCH_BYTES {
            writer.data(&pending)?;
            pending.clear();
            bytes = 0;
        }
        bytes += value.len();
        pending.push(value);
    }
    if !pending.is_empty() {
        writer.data(&pending)?;
    }
    writer.control(&[ControlRecord::SnapshotFooter])?;
    writer.file.complete(disk, dir)
}

struct SnapshotWriter {
    file: PartialSnapshot,
    at: BatchPosition,
}

impl SnapshotWriter {
    fn control(&mut self, records: &[ControlRecord]) -> Result<(), QuorumError> {
        self.append(&control_batch(self.at, records)?, records.len())
    }

    fn data(&mut self, values: &[Vec<u8>]) -> Result<(), QuorumError> {
        self.append(&data_batch(self.at, values)?, values.len())
    }

    fn append(&mut self, batch: &[u8], records: usize) -> Result<(), QuorumError> {
        self.file.append(batch)?;
        self.at.base_offset += records as i64;
        Ok(())
    }
}

/// A snapshot's content.
pub(crate) struct Snapshot {
    pub(crate) quorum: QuorumRecords,
    pub(crate) image: Image,
}

/// Why a snapshot cannot be used: an I/O error or invalid content.
pub(crate) enum SnapshotReadError {
    Io(QuorumError),
    Content(String),
}

/// Reads a snapshot into an image. Its provenance is the snapshot's end.
pub(crate) fn read(disk: &dyn Disk, path: &Path, id: SnapshotId) -> Result<Snapshot, SnapshotReadError> {
    let mut builder = ImageBuilder::new(&Image::default());
    let quorum = read_records(disk, path, |record| builder.replay(record).map_err(|e| e.to_string()))?;
    let provenance = Provenance {
        last_contained_offset: (id.end_offset > Offset::ZERO).then(|| id.end_offset - 1),
        last_contained_epoch: id.epoch,
        last_contained_timestamp: quorum.last_contained_log_timestamp,
    };
    let (image, _) = builder.finish(provenance).map_err(|e| SnapshotReadError::Content(e.to_string()))?;
    Ok(Snapshot { quorum, image })
}

/// Reads the records of a snapshot file, which must have its header and its footer.
fn read_records(
    disk: &dyn Disk,
    path: &Path,
    sink: impl FnMut(&MetadataRecord<'_>) -> Result<(), String>,
) -> Result<QuorumRecords, SnapshotReadError> {
    let file = disk.open(path, OpenMode::Read).context("cannot open", path).map_err(SnapshotReadError::Io)?;
    let bytes = file.read_all(MAX_SNAPSHOT_BYTES).context("cannot read", path).map_err(SnapshotReadError::Io)?;
    parse(&bytes, sink).map_err(SnapshotReadError::Content)
}

/// Parses a snapshot. Verifies every batch's checksum, and that the header comes first and the footer last.
pub(crate) fn parse(
    bytes: &[u8],
    mut sink: impl FnMut(&MetadataRecord<'_>) -> Result<(), String>,
) -> Result<QuorumRecords, String> {
    let mut quorum = QuorumRecords::default();
    let (mut header, mut footer) = (false, false);
    for batch in batches(bytes) {
        let batch = batch.map_err(|e| e.to_string())?;
        batch.verify_crc().map_err(|e| e.to_string())?;
        if footer {
            return Err("a batch follows the footer".to_owned());
        }
        match decode(&batch)? {
            BatchRecords::Control(records) => {
                for record in records {
                    match record {
                        ControlRecord::SnapshotHeader { last_contained_log_timestamp } => {
                            header = true;
                            quorum.last_contained_log_timestamp = last_contained_log_timestamp;
                        }
                        ControlRecord::SnapshotFooter => footer = true,
                        ControlRecord::KRaftVersion(level) => quorum.kraft_version = level,
                        ControlRecord::Voters(voters) => quorum.voters = Some(voters),
                        ControlRecord::LeaderChange { .. } => {}
                    }
                }
            }
            BatchRecords::Data(_) if !header => return Err("there is no header".to_owned()),
            BatchRecords::Data(records) => records.iter().try_for_each(&mut sink)?,
        }
    }
    match (header, footer) {
        (false, _) => Err("there is no header".to_owned()),
        (true, false) => Err("there is no footer".to_owned()),
        (true, true) => Ok(quorum),
    }
}

/// Reads up to `max_bytes` of a snapshot's file from `position`, and returns them with the file's size.
pub(crate) fn read_chunk(
    disk: &dyn Disk,
    path: &Path,
    position: u64,
    max_bytes: usize,
) -> Result<(Vec<u8>, u64), QuorumError> {
    let file = disk.open(path, OpenMode::Read).context("cannot open", path)?;
    let size = file.len().context("cannot read", path)?;
    let mut bytes = vec![0; size.saturating_sub(position).min(max_bytes as u64) as usize];
    file.read_exact_at(&mut bytes, position.min(size)).context("cannot read", path)?;
    Ok((bytes, size))
}

/// The outcome of checking a part of a snapshot's file.
pub(crate) enum Scanned {
    /// The batches before this byte are intact, and more follow.
    Until(u64),
    Intact,
    Damaged,
}

/// Verifies the checksums of about `max_bytes` from the batch at `start`, and that the file ends with its footer.
pub(crate) fn scan(disk: &dyn Disk, path: &Path, start: u64, max_bytes: u64) -> Result<Scanned, QuorumError> {
    if disk.metadata(path).context("cannot stat", path)?.is_none() {
        return Ok(Scanned::Damaged);
    }
    let mut position = start;
    while position - start < max_bytes {
        // The base offset and the length.
        let (prefix, size) = read_chunk(disk, path, position, 12)?;
        let len = prefix.last_chunk().map_or(0, |len| u32::from_be_bytes(*len) as usize);
        let (bytes, _) = read_chunk(disk, path, position, prefix.len() + len.min(2 * MAX_BATCH_BYTES))?;
        let batch = batches(&bytes).next().and_then(Result::ok).filter(|batch| batch.verify_crc().is_ok());
        let Some(batch) = batch else { return Ok(Scanned::Damaged) };
        position += batch.size() as u64;
        if position == size {
            let is_footer = decode(&batch) == Ok(BatchRecords::Control(vec![ControlRecord::SnapshotFooter]));
            return Ok(if is_footer { Scanned::Intact } else { Scanned::Damaged });
        }
    }
    Ok(Scanned::Until(position))
}

/// Whether a snapshot's bytes are known to be wrong. Records that this version does not support are no damage.
pub(crate) fn is_damaged(disk: &dyn Disk, path: &Path) -> bool {
    matches!(scan(disk, path, 0, u64::MAX), Ok(Scanned::Damaged))
}

/// The snapshots of a directory, ascending.
pub(crate) fn list(disk: &dyn Disk, dir: &Path) -> Result<Vec<SnapshotId>, QuorumError> {
    let entries = disk.list(dir).context("cannot list", dir)?;
    let files = entries.iter().filter(|entry| !entry.is_dir);
    let mut ids: Vec<_> = files.filter_map(|entry| id_from_file_name(&entry.name)).collect();
    ids.sort_unstable();
    Ok(ids)
}

/// Removes the files left by interrupted snapshot writes and deletions.
pub(crate) fn remove_leftovers(disk: &dyn Disk, dir: &Path) -> Result<(), QuorumError> {
    let entries = disk.list(dir).context("cannot list", dir)?;
    let is_leftover = |name: &str| name.ends_with(PART_SUFFIX) || name.ends_with(".checkpoint.deleted");
    for entry in entries.iter().filter(|entry| !entry.is_dir && is_leftover(&entry.name)) {
        let path: PathBuf = dir.join(&entry.name);
        disk.remove_file(&path).context("cannot remove", &path)?;
    }
    Ok(())
}
