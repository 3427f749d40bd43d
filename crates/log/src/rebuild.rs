//! Rebuilds the index files of a stopped broker's partition from its batches. Each file is replaced atomically and
//! durably, and only if its content changes. The `.log` files are only read.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use milena_io::{Disk, File, OpenMode};
use milena_types::Offset;

use crate::aborted::AbortedTxn;
use crate::error::{IoContext, Result};
use crate::index::{IndexEntry, OffsetEntry, TimeEntry};
use crate::names::{LOG, PartitionFiles, RESUME_POINT, SNAPSHOT, segment_name, segment_offset};
use crate::producers::{ProducerBatch, Producers, snapshot};
use crate::scan::{Header, Window, check_batch, end_transaction};
use crate::text::{read_file, replace_file};

/// A rebuilt index file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RebuiltIndex {
    /// The file.
    pub path: PathBuf,
    /// The number of entries that the file has now.
    pub entries: usize,
    /// The content changed. Otherwise the file was left untouched.
    pub changed: bool,
}

/// The point where a segment becomes unreadable. Existing indexes are kept, because they may point to valid batches
/// after it. Missing indexes are built up to this point.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnreadableSegment {
    /// The `.log` file.
    pub path: PathBuf,
    /// Byte position in the file.
    pub position: u64,
    /// Why the segment can't be read.
    pub reason: String,
}

/// Receives the progress and results of a rebuild.
pub trait RebuildReport {
    /// An index file was rebuilt.
    fn rebuilt(&mut self, index: RebuiltIndex);
    /// A segment can't be read to its end.
    fn unreadable(&mut self, segment: UnreadableSegment);
    /// Another `bytes` of `.log` files have been read.
    fn progress(&mut self, bytes: u64);
}

/// Rebuilds the indexes of all segments of a partition, with an entry every `interval` bytes. The log directory must be
/// locked.
///
/// # Errors
/// [`LogError::Io`](crate::LogError::Io); every file then has its old content or its new one.
pub fn rebuild_indexes(disk: &Arc<dyn Disk>, dir: &Path, interval: u64, report: &mut dyn RebuildReport) -> Result<()> {
    let files = PartitionFiles { disk: Arc::clone(disk), dir: dir.to_owned() };
    let names: Vec<String> = disk.list(dir).context("listing", dir)?.into_iter().map(|entry| entry.name).collect();

    if names.iter().any(|name| name == RESUME_POINT) {
        // Recovery would return to the indexes that the resume point describes.
        let path = dir.join(RESUME_POINT);
        disk.remove_file(&path).and_then(|()| disk.sync_dir(dir)).context("removing", &path)?;
    }

    let mut bases: Vec<Offset> = names.iter().filter_map(|name| segment_offset(name, LOG)).collect();
    bases.sort_unstable();

    // The producer state tracks the open transactions from segment to segment. It is unknown after unreadable data.
    let mut producers = match bases.first() {
        Some(&first) => Some(producers_at(&files, first)?),
        None => Some(Producers::default()),
    };
    for base in bases {
        let path = files.segment_file(base, LOG);
        let file = disk.open(&path, OpenMode::Read).context("opening", &path)?;
        let contents = Contents::read(&*file, &path, base, interval, &mut producers, report)?;

        // An existing index may point to valid batches after the unreadable data, so a partial one must not replace it.
        let is_retained = |suffix| contents.is_partial && names.contains(&segment_name(base, suffix));
        if !is_retained(OffsetEntry::SUFFIX) {
            replace::<OffsetEntry>(&files, base, &contents.offsets, report)?;
        }
        if !is_retained(TimeEntry::SUFFIX) {
            replace::<TimeEntry>(&files, base, &contents.times, report)?;
        }
        if producers.is_some() {
            replace_aborted(&files, base, &contents.aborted, report)?;
        }
    }
    Ok(())
}

/// The producer state at the start of the log. Empty without a valid snapshot.
fn producers_at(files: &PartitionFiles, base: Offset) -> Result<Producers> {
    let bytes = read_file(&*files.disk, &files.segment_file(base, SNAPSHOT))?;
    Ok(bytes.as_deref().and_then(snapshot::parse).map_or_else(Producers::default, Producers::from_states))
}

/// Replaces the transaction index unless it already has these transactions. After compaction, a valid index may have
/// earlier first offsets than the log does.
fn replace_aborted(
    files: &PartitionFiles,
    base: Offset,
    aborted: &[AbortedTxn],
    report: &mut dyn RebuildReport,
) -> Result<()> {
    let found = read_file(&*files.disk, &files.segment_file(base, AbortedTxn::SUFFIX))?;
    let bytes = found.unwrap_or_default();
    let is_whole = bytes.len() == aborted.len() * AbortedTxn::SIZE;
    let mut pairs = bytes.chunks_exact(AbortedTxn::SIZE).zip(aborted);
    if is_whole && pairs.all(|(bytes, entry)| is_same_transaction(AbortedTxn::decode(base, bytes), entry, base)) {
        return Ok(());
    }

    let mut bytes = Vec::new();
    for entry in aborted {
        entry.encode(base, &mut bytes);
    }
    replace::<AbortedTxn>(files, base, &bytes, report)
}

/// Whether the `indexed` entry of the segment at `base` is valid, and covers a transaction `scanned` from the log.
fn is_same_transaction(indexed: AbortedTxn, scanned: &AbortedTxn, base: Offset) -> bool {
    indexed.is_valid(base - 1, Offset::MAX)
        && (indexed.producer_id, indexed.last_offset) == (scanned.producer_id, scanned.last_offset)
        && indexed.first_offset <= scanned.first_offset
}

/// Replaces an index file unless it already has these entries.
fn replace<E: IndexEntry>(
    files: &PartitionFiles,
    base: Offset,
    bytes: &[u8],
    report: &mut dyn RebuildReport,
) -> Result<()> {
    let path = files.segment_file(base, E::SUFFIX);
    let changed = read_file(&*files.disk, &path)?.as_deref() != Some(bytes);
    if changed {
        replace_file(&*files.disk, &path, bytes)?;
    }
    report.rebuilt(RebuiltIndex { path, entries: bytes.len() / E::SIZE, changed });
    Ok(())
}

/// The expected contents of a segment's index files.
#[derive(Default)]
struct Contents {
    offsets: Vec<u8>,
    times: Vec<u8>,
    aborted: Vec<AbortedTxn>,
    /// The segment can't be read to its end.
    is_partial: bool,
}

impl Contents {
    fn read(
        file: &dyn File,
        path: &Path,
        base: Offset,
        interval: u64,
        producers: &mut Option<Producers>,
        report: &mut dyn RebuildReport,
    ) -> Result<Contents> {
        let size = file.len().context("checking the size of", path)?;
        let mut window = Window::new(file, size);
        let mut contents = Contents::default();
        let mut newest = TimeEntry { timestamp: -1, offset: base };
        let mut position = 0;
        let mut indexed_position = 0;
        let mut indexed_timestamp = -1;

        while position < size {
            let checked = check_batch(&mut window, position, size).context("reading", path)?;
            let batch = match checked.and_then(|batch| fits(batch, base)) {
                Ok(batch) => batch,
                Err(reason) => {
                    report.unreadable(UnreadableSegment { path: path.to_owned(), position, reason });
                    // The unreadable data may begin or end transactions.
                    *producers = None;
                    contents.is_partial = true;
                    break;
                }
            };

            if let Some(producers) = producers {
                let end = end_transaction(&mut window, &batch).context("reading", path)?;
                if let Some(batch) = ProducerBatch::of_header(&batch, end)
                    && let Some(aborted) = producers.apply(&batch)
                {
                    contents.aborted.push(aborted);
                }
            }

            if batch.max_timestamp > newest.timestamp {
                newest = TimeEntry { timestamp: batch.max_timestamp, offset: batch.last_offset };
            }
            if position - indexed_position > interval {
                OffsetEntry { offset: batch.last_offset, position }.encode(base, &mut contents.offsets);
                contents.push_time(base, newest, &mut indexed_timestamp);
                indexed_position = position;
            }

            position = batch.end();
            report.progress(batch.size);
        }

        // A finished segment ends with its largest timestamp.
        contents.push_time(base, newest, &mut indexed_timestamp);
        Ok(contents)
    }

    fn push_time(&mut self, base: Offset, newest: TimeEntry, last: &mut i64) {
        if newest.timestamp > *last {
            newest.encode(base, &mut self.times);
            *last = newest.timestamp;
        }
    }
}

/// Checks that the segment's indexes can represent the batch's offsets.
fn fits(batch: Header, base: Offset) -> std::result::Result<Header, String> {
    if batch.base_offset >= base && batch.last_offset - base <= i64::from(i32::MAX) {
        return Ok(batch);
    }
    Err(format!("offsets {} to {} do not belong to this segment", batch.base_offset, batch.last_offset))
}
