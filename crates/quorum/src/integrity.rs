//! Distinguishes corruption from a torn write before the log is opened, because recovery would truncate both. A leader
//! fsyncs every batch, so only the last batch can be torn. A bad batch followed by a valid one was acknowledged, as was
//! the data after it, so an only voter that truncated there would lose topics. Any other replica fetches them again.

use std::path::{Path, PathBuf};

use milena_io::{Disk, File, FileExt, OpenMode};
use milena_raft::OffsetAndEpoch;
use milena_records::layout::{BATCH_OVERHEAD, MAGIC, MAGIC_AT};
use milena_records::{Batch, BatchError, batches};
use milena_types::{LeaderEpoch, Offset};

use crate::batches::{ControlRecord, continues, end_of, quorum_records};
use crate::error::{IoContext, QuorumError};
use crate::files::METADATA_DIR;
use crate::snapshot;

/// Size of the read window, bytes. It holds more than two batches of the maximum size.
const WINDOW: usize = 32 << 20;

/// The first invalid batch of a segment.
struct InvalidBatch {
    position: u64,
    /// The expected base offset of the batch.
    offset: Offset,
    reason: String,
}

/// The range of valid batches in the log's files.
#[derive(Debug, Default)]
pub(crate) struct ValidRange {
    /// Offset of the first batch.
    pub(crate) start: Offset,
    /// Offset after the last valid batch.
    pub(crate) end: Offset,
    /// Epoch of the last valid batch, or 0 if there is none.
    pub(crate) epoch: LeaderEpoch,
    /// The valid KRaftVersion and Voters records, each with the end offset of its batch.
    pub(crate) quorum_records: Vec<(Offset, ControlRecord)>,
    /// [`QuorumError::Corrupt`], if valid batches follow the end.
    pub(crate) corruption: Option<QuorumError>,
    /// The first batch that may have a wrong epoch, judging by its neighbours.
    pub(crate) wrong_epoch_at: Option<Offset>,
    /// The offset below which each batch shares its epoch with a neighbour, or precedes a later epoch.
    confirmed_to: Offset,
}

impl ValidRange {
    pub(crate) fn last(&self) -> OffsetAndEpoch {
        OffsetAndEpoch { end_offset: self.end, epoch: self.epoch }
    }

    fn push(&mut self, batch: &Batch<'_>) {
        let is_first = self.end == self.start;
        if !is_first && !continues(self.last(), batch) {
            self.wrong_epoch_at.get_or_insert(self.confirmed_to);
        }
        let end = end_of(batch);
        self.confirmed_to = if is_first || end.epoch != self.epoch { self.end } else { end.end_offset };
        self.end = end.end_offset;
        self.epoch = end.epoch;
        self.quorum_records.extend(quorum_records(batch));
    }
}

/// Scans all batches for a bad one that is followed by a valid one. A missing log counts as empty.
///
/// # Errors
/// [`QuorumError::Io`]. No file is changed.
pub(crate) fn check(disk: &dyn Disk, dir: &Path) -> Result<ValidRange, QuorumError> {
    check_below(disk, dir, Offset::MAX)
}

/// As [`check`], but the batch that holds `limit` is bad, and no bad batch counts as torn.
pub(crate) fn check_below(disk: &dyn Disk, dir: &Path, limit: Offset) -> Result<ValidRange, QuorumError> {
    let mut range = ValidRange::default();
    if disk.metadata(dir).context("cannot stat", dir)?.is_none() {
        return Ok(range);
    }
    let segments = segments(disk, dir)?;
    range.start = segments.first().map_or(Offset::ZERO, |(base_offset, _)| *base_offset);
    range.end = range.start;
    let mut bad: Option<(PathBuf, InvalidBatch)> = None;
    for (base_offset, path) in segments {
        let file = disk.open(&path, OpenMode::Read).context("cannot open", &path)?;
        let is_empty = file.len().context("cannot read", &path)? == 0;
        if let Some((path, bad)) = bad.take() {
            // A later segment gets records only after the previous one is complete and flushed.
            range.corruption = (!is_empty).then(|| corrupt(path, bad));
            break;
        }
        if base_offset != range.end && !is_empty {
            let reason = format!("the segment begins with {base_offset}");
            range.corruption = Some(corrupt(path, InvalidBatch { position: 0, offset: range.end, reason }));
            break;
        }
        if let Some(found) = first_invalid(&*file, &path, &mut range, limit)? {
            if limit < Offset::MAX || has_valid_batch_after(disk, &found, &path)? {
                range.corruption = Some(corrupt(path, found));
                break;
            }
            bad = Some((path, found));
        }
    }
    Ok(range)
}

/// Passes the batches of a checked log to `sink`, starting with the one that contains `offset`.
pub(crate) fn replay(
    disk: &dyn Disk,
    dir: &Path,
    range: &ValidRange,
    offset: Offset,
    mut sink: impl FnMut(&Batch<'_>) -> Result<(), QuorumError>,
) -> Result<(), QuorumError> {
    let mut next = offset;
    if next >= range.end {
        return Ok(());
    }
    for (_, path) in segments(disk, dir)? {
        let file = disk.open(&path, OpenMode::Read).context("cannot open", &path)?;
        let mut position = 0;
        loop {
            let bytes = window(&*file, position, &path)?;
            let mut used = 0;
            for batch in
                batches(&bytes).map_while(Result::ok).take_while(|batch| Offset(batch.next_offset()) <= range.end)
            {
                used += batch.size();
                if Offset(batch.last_offset()) >= next {
                    sink(&batch)?;
                    next = Offset(batch.next_offset());
                }
            }
            if used == 0 {
                break;
            }
            position += used as u64;
        }
    }
    if next < range.end {
        let reason = "the log has no batch at this offset".to_owned();
        return Err(QuorumError::Batch { path: dir.to_owned(), offset: next, reason });
    }
    Ok(())
}

/// Whether a metadata directory holds no metadata records: no snapshot except the bootstrap snapshot, and no segment
/// that starts with a valid batch.
///
/// # Errors
/// [`QuorumError::Io`].
pub fn holds_no_metadata(disk: &dyn Disk, metadata_dir: &Path) -> Result<bool, QuorumError> {
    let dir = metadata_dir.join(METADATA_DIR);
    if disk.metadata(&dir).context("cannot stat", &dir)?.is_none() {
        return Ok(true);
    }
    if snapshot::list(disk, &dir)?.iter().any(|id| *id != snapshot::BOOTSTRAP) {
        return Ok(false);
    }
    for (_, path) in segments(disk, &dir)? {
        let file = disk.open(&path, OpenMode::Read).context("cannot open", &path)?;
        let bytes = window(&*file, 0, &path)?;
        if batches(&bytes).next().is_some_and(|first| first.is_ok_and(|batch| batch.verify_crc().is_ok())) {
            return Ok(false);
        }
    }
    Ok(true)
}

fn corrupt(path: PathBuf, bad: InvalidBatch) -> QuorumError {
    QuorumError::Corrupt { path, position: bad.position, offset: bad.offset, reason: bad.reason }
}

/// The segment files, ascending by base offset.
pub(crate) fn segments(disk: &dyn Disk, dir: &Path) -> Result<Vec<(Offset, PathBuf)>, QuorumError> {
    let entries = disk.list(dir).context("cannot list", dir)?;
    let base = |name: &str| name.strip_suffix(".log").filter(|n| n.len() == 20).and_then(|n| n.parse().ok());
    let mut found: Vec<(Offset, PathBuf)> =
        entries.iter().filter(|e| !e.is_dir).filter_map(|e| Some((base(&e.name)?, dir.join(&e.name)))).collect();
    found.sort_unstable();
    Ok(found)
}

/// Reads up to one window of a file, starting at `position`.
pub(crate) fn window(file: &dyn File, position: u64, path: &Path) -> Result<Vec<u8>, QuorumError> {
    let len = file.len().context("cannot read", path)?.saturating_sub(position);
    let mut bytes = vec![0; usize::try_from(len).unwrap_or(WINDOW).min(WINDOW)];
    file.read_exact_at(&mut bytes, position).context("cannot read", path)?;
    Ok(bytes)
}

/// Finds the first batch of a segment that is invalid or has an unexpected base offset.
fn first_invalid(
    file: &dyn File,
    path: &Path,
    range: &mut ValidRange,
    limit: Offset,
) -> Result<Option<InvalidBatch>, QuorumError> {
    let mut position = 0;
    loop {
        let bytes = window(file, position, path)?;
        if bytes.is_empty() {
            return Ok(None);
        }
        let mut used = 0;
        for batch in batches(&bytes) {
            let batch = batch.and_then(|batch| batch.verify_crc().map(|()| batch));
            let reason = match batch {
                Ok(batch) if Offset(batch.next_offset()) > limit => "it does not fit its neighbours".to_owned(),
                Ok(batch) if Offset(batch.base_offset()) == range.end => {
                    used += batch.size();
                    range.push(&batch);
                    continue;
                }
                Ok(batch) => format!("its base offset is {}", batch.base_offset()),
                // The rest of the batch is in the next window.
                Err(BatchError::Truncated { .. }) if used > 0 && bytes.len() == WINDOW => break,
                Err(error) => error.to_string(),
            };
            return Ok(Some(InvalidBatch { position: position + used as u64, offset: range.end, reason }));
        }
        position += used as u64;
    }
}

/// Whether a valid batch with a later offset starts at any position after a bad one.
fn has_valid_batch_after(disk: &dyn Disk, bad: &InvalidBatch, path: &Path) -> Result<bool, QuorumError> {
    let mut found = false;
    for_each_intact(disk, path, bad.position + 1, |_, batch| found |= Offset(batch.base_offset()) >= bad.offset)?;
    Ok(found)
}

/// The end of the last batch with a valid checksum, even after damage.
pub(crate) fn last_intact(disk: &dyn Disk, dir: &Path) -> Result<OffsetAndEpoch, QuorumError> {
    let mut last = None;
    for (_, path) in segments(disk, dir)?.iter().rev() {
        if last.is_none() {
            for_each_intact(disk, path, 0, |_, batch| last = Some(end_of(batch)))?;
        }
    }
    Ok(last.unwrap_or_default())
}

/// Passes each batch with a valid checksum and its position to `sink`, and skips the bytes between them.
pub(crate) fn for_each_intact(
    disk: &dyn Disk,
    path: &Path,
    mut position: u64,
    mut sink: impl FnMut(u64, &Batch<'_>),
) -> Result<(), QuorumError> {
    let file = disk.open(path, OpenMode::Read).context("cannot open", path)?;
    loop {
        let bytes = window(&*file, position, path)?;
        // A batch that starts in the first half of a window lies entirely within it.
        let limit = if bytes.len() < WINDOW { bytes.len().saturating_sub(BATCH_OVERHEAD) } else { WINDOW / 2 };
        let mut at = 0;
        while at < limit {
            let batch = intact_batch(&bytes[at..]).inspect(|batch| sink(position + at as u64, batch));
            at += batch.map_or(1, |batch| batch.size());
        }
        if bytes.len() < WINDOW {
            return Ok(());
        }
        position += at as u64;
    }
}

fn intact_batch(bytes: &[u8]) -> Option<Batch<'_>> {
    let batch = (bytes[MAGIC_AT] == MAGIC.cast_unsigned()).then(|| batches(bytes).next())??.ok()?;
    (batch.count() > 0 && batch.partition_leader_epoch() >= 0 && batch.verify_crc().is_ok()).then_some(batch)
}
