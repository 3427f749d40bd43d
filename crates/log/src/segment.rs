//! A segment: a `.log` file of batches and its indexes. Files are opened and indexes loaded lazily, so an idle segment
//! costs only this struct.

mod holes;
mod truncate;
mod write_time;

use std::hint::black_box;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use milena_io::{CachedOnly, File, Guess, OpenMode};
use milena_types::Offset;

use crate::aborted::AbortedTxn;
use crate::error::{IoContext, LogError, Result};
use crate::index::{Index, IndexEntry, OffsetEntry, TimeEntry, WRITE_OUT};
use crate::names::{INDEX, LOG, PartitionFiles, TIME_INDEX, TXN_INDEX};
use crate::scan::{Header, HeaderScan, Hole, ScanError};

pub(crate) use write_time::trim;

/// Limit on the damaged ranges that are known. Further ones are found again when these are repaired.
pub(crate) const MAX_RANGES: usize = 1024;
/// No space is preallocated for a segment below this size, because most partitions are small.
pub(crate) const RESERVE_FROM: u64 = 32 << 10;

/// A log segment, named by its base offset. A clone is a readable snapshot of the segment's current state.
#[derive(Debug, Clone)]
pub(crate) struct Segment {
    pub(crate) base_offset: Offset,
    /// Bytes of whole batches in the `.log` file.
    pub(crate) size: u64,
    file: OnceLock<Arc<dyn File>>,
    indexes: OnceLock<Box<Indexes>>,
    /// Aborted transactions; `None` when there are none.
    aborted: Option<Box<Index<AbortedTxn>>>,
    /// Largest timestamp and the last offset of its batch; -1 without one.
    newest: OnceLock<TimeEntry>,
    tail: Option<Tail>,
    /// The damage that is known, by position.
    holes: Vec<Hole>,
    /// Space may still be reserved past the end. Cleared once the index files are durable.
    spare: bool,
    sealed: bool,
    /// The index files are complete and durable. Never true while the segment is being written.
    pub(crate) indexes_synced: bool,
    /// The [write time](Self::written_ms) of its last append by this process, or -1.
    pub(crate) appended_ms: i64,
}

/// Both indexes of a segment.
#[derive(Debug, Clone)]
pub(crate) struct Indexes {
    pub(crate) offsets: Index<OffsetEntry>,
    pub(crate) times: Index<TimeEntry>,
}

/// State that only the active segment needs.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Tail {
    /// Largest timestamp of the first batch; `None` in an empty segment.
    pub(crate) first_timestamp: Option<i64>,
    /// Bytes appended since the last indexed batch, including that batch.
    pub(crate) bytes_since_index: u64,
    /// End of the reserved space, bytes.
    pub(crate) reserved: u64,
    /// Where the appends of this process began, bytes.
    pub(crate) first_position: u64,
    /// The zero-filled length that the file was created with, bytes.
    length: u64,
    /// When the last records were first written, if they are a copy of older ones, ms since 1970.
    copied_ms: Option<i64>,
}

impl Segment {
    /// A segment whose files exist.
    pub(crate) fn existing(base_offset: Offset, size: u64) -> Self {
        Self {
            base_offset,
            size,
            file: OnceLock::new(),
            indexes: OnceLock::new(),
            aborted: None,
            newest: OnceLock::new(),
            tail: None,
            holes: Vec::new(),
            spare: false,
            sealed: false,
            indexes_synced: true,
            appended_ms: -1,
        }
    }

    /// A segment with the current length of its `.log` file.
    pub(crate) fn load(files: &PartitionFiles, base_offset: Offset) -> Result<Self> {
        Ok(Self::existing(base_offset, file_len(files, base_offset, LOG)?))
    }

    /// A read-only segment backed by an open handle. It never opens a file by name.
    pub(crate) fn held(
        base_offset: Offset,
        size: u64,
        file: &Arc<dyn File>,
        newest: TimeEntry,
        aborted: &[AbortedTxn],
    ) -> Self {
        let mut segment = Self::existing(base_offset, size);
        segment.file = OnceLock::from(Arc::clone(file));
        let indexes = Indexes { offsets: Index::new(base_offset), times: Index::new(base_offset) };
        segment.set_indexes(indexes, newest);
        for aborted in aborted {
            segment.record_aborted(*aborted);
        }
        segment
    }

    /// Creates the files of an empty segment, truncating any orphaned files with the same names. The `.log` file is
    /// zero-filled to `length` until the segment is finished.
    pub(crate) fn create(files: &PartitionFiles, base_offset: Offset, length: u64) -> Result<Self> {
        let path = files.segment_file(base_offset, LOG);
        let file = files.disk.open(&path, OpenMode::Create).context("creating", &path)?;
        if file.len().context("checking the size of", &path)? > 0 {
            file.truncate(0).context("truncating", &path)?;
        }
        if length > 0 {
            file.truncate(length).context("extending", &path)?;
        }

        let indexes = Indexes { offsets: Index::reset(files, base_offset)?, times: Index::reset(files, base_offset)? };
        let mut segment = Self::existing(base_offset, 0);
        segment.file = OnceLock::from(file);
        segment.set_indexes(indexes, TimeEntry { timestamp: -1, offset: base_offset });
        segment.tail = Some(Tail { length, ..Tail::default() });
        Ok(segment)
    }

    pub(crate) fn path(&self, files: &PartitionFiles) -> PathBuf {
        files.segment_file(self.base_offset, LOG)
    }

    /// The `.log` file, opened at the first use.
    #[inline]
    pub(crate) fn file(&self, files: &PartitionFiles) -> Result<&Arc<dyn File>> {
        self.file.get().map_or_else(|| self.open_file(files), Ok)
    }

    #[cold]
    fn open_file(&self, files: &PartitionFiles) -> Result<&Arc<dyn File>> {
        let path = self.path(files);
        let file = files.disk.open(&path, OpenMode::Write).context("opening", &path)?;
        Ok(self.file.get_or_init(|| file))
    }

    /// Closes the `.log` file until it is needed again.
    pub(crate) fn release(&mut self) {
        self.file = OnceLock::new();
    }

    /// Closes the index files until they are needed again.
    pub(crate) fn release_indexes(&mut self) {
        if let Some(indexes) = self.indexes.get_mut() {
            indexes.offsets.release();
            indexes.times.release();
        }
        if let Some(aborted) = &mut self.aborted {
            aborted.release();
        }
    }

    /// Both indexes, loaded at the first use.
    pub(crate) fn indexes(&self, files: &PartitionFiles) -> Result<&Indexes> {
        if let Some(indexes) = self.indexes.get() {
            return Ok(indexes);
        }
        let offsets = Index::load(files, self.base_offset)?;
        let times = Index::load(files, self.base_offset)?;
        Ok(self.indexes.get_or_init(|| Box::new(Indexes { offsets, times })))
    }

    /// The offset index for a lookup. If its file is empty, as in most idle logs, the time index is not loaded with it.
    fn offset_index(&self, files: &PartitionFiles) -> Result<Option<&Index<OffsetEntry>>> {
        if self.indexes.get().is_none() && file_len(files, self.base_offset, INDEX)? == 0 {
            return Ok(None);
        }
        Ok(Some(&self.indexes(files)?.offsets))
    }

    pub(crate) fn indexes_mut(&mut self, files: &PartitionFiles) -> Result<&mut Indexes> {
        self.indexes(files)?;
        Ok(self.indexes.get_mut().expect("the indexes were loaded in the line above"))
    }

    /// The index files with their paths.
    pub(crate) fn index_files(&self, files: &PartitionFiles) -> Result<Vec<(PathBuf, Arc<dyn File>)>> {
        let indexes = self.indexes(files)?;
        let path = |suffix| files.segment_file(self.base_offset, suffix);
        let mut opened = vec![
            (path(INDEX), Arc::clone(indexes.offsets.file(files)?)),
            (path(TIME_INDEX), Arc::clone(indexes.times.file(files)?)),
        ];
        if let Some(aborted) = &self.aborted {
            opened.push((path(TXN_INDEX), Arc::clone(aborted.file(files)?)));
        }
        Ok(opened)
    }

    /// The aborted transactions whose markers are here.
    pub(crate) fn aborted(&self) -> Option<&Index<AbortedTxn>> {
        self.aborted.as_deref()
    }

    /// Sets a transaction index loaded from its file.
    pub(crate) fn set_aborted(&mut self, aborted: Index<AbortedTxn>) {
        self.aborted = Some(Box::new(aborted));
    }

    /// Records an aborted transaction that ends in this segment, in memory only.
    pub(crate) fn record_aborted(&mut self, entry: AbortedTxn) {
        let base_offset = self.base_offset;
        self.aborted.get_or_insert_with(|| Box::new(Index::new(base_offset))).push(entry);
    }

    /// Removes the transaction index so that it can be rebuilt.
    pub(crate) fn reset_aborted(&mut self, files: &PartitionFiles) -> Result<()> {
        self.aborted = None;
        self.indexes_synced = false;
        remove_if_exists(files, &files.segment_file(self.base_offset, TXN_INDEX))
    }

    /// Sets the transaction index of a resume point, and removes later entries from its file.
    pub(crate) fn resume_aborted(&mut self, files: &PartitionFiles, aborted: Index<AbortedTxn>) -> Result<()> {
        if aborted.len() == 0 {
            return self.reset_aborted(files);
        }
        aborted.trim(files)?;
        self.set_aborted(aborted);
        Ok(())
    }

    /// Replaces the loaded indexes with rebuilt ones.
    pub(crate) fn set_indexes(&mut self, indexes: Indexes, newest: TimeEntry) {
        self.indexes = OnceLock::from(Box::new(indexes));
        self.newest = OnceLock::from(newest);
        self.tail = None;
        self.indexes_synced = false;
    }

    /// Largest timestamp, and the last offset of the first batch that has it; timestamp -1 when there is none.
    pub(crate) fn newest(&self, files: &PartitionFiles) -> Result<TimeEntry> {
        if let Some(newest) = self.newest.get() {
            return Ok(*newest);
        }
        let last = self.indexes(files)?.times.last();
        let newest = last.unwrap_or(TimeEntry { timestamp: -1, offset: self.base_offset });
        Ok(*self.newest.get_or_init(|| newest))
    }

    /// Caches the largest timestamp that a clone has loaded.
    pub(crate) fn cache_newest(&self, newest: TimeEntry) {
        // The timestamp may already be cached.
        let _ = self.newest.set(newest);
    }

    /// Whether a batch matches `entry`.
    pub(crate) fn holds(&self, files: &PartitionFiles, entry: TimeEntry) -> Result<bool> {
        let batch = match self.locate(files, entry.offset) {
            Err(LogError::Corrupt { .. }) => None,
            located => located?,
        };

        // A wrapper's header has only its last offset.
        let batch = batch.filter(|batch| batch.is_wrapper() || batch.base_offset <= entry.offset);
        Ok(batch.is_some_and(|batch| batch.max_timestamp == entry.timestamp))
    }

    /// As [`newest`](Self::newest), but only if it is cached.
    pub(crate) fn known_newest(&self) -> Option<TimeEntry> {
        self.newest.get().copied()
    }

    /// Caches the state that a clone has loaded. The clone must have the same files and size.
    pub(crate) fn cache_from(&self, clone: &Segment) {
        // Each value may already be cached, and then stays.
        if let Some(file) = clone.file.get() {
            let _ = self.file.set(Arc::clone(file));
        }
        if self.indexes.get().is_none()
            && let Some(indexes) = clone.indexes.get()
        {
            let _ = self.indexes.set(indexes.clone());
        }
        if let Some(newest) = clone.newest.get() {
            self.cache_newest(*newest);
        }
    }

    /// Opens the index files that a clone has opened, so that the next lookup on a network thread finds them open.
    pub(crate) fn open_like(&self, clone: &Segment, files: &PartitionFiles) {
        if let Some((own, of_clone)) = self.indexes.get().zip(clone.indexes.get()) {
            own.offsets.open_like(&of_clone.offsets, files);
        }
        if let Some((own, of_clone)) = self.aborted().zip(clone.aborted()) {
            own.open_like(of_clone, files);
        }
    }

    /// Whether the next append needs nothing from the disk. The kernel reads a partly filled page before it adds to it.
    pub(crate) fn is_end_cached(&self) -> bool {
        let Some(last) = self.size.checked_sub(1) else { return true };
        let Some(file) = self.file.get().filter(|_| self.tail.is_some()) else { return false };

        let cached_only = CachedOnly::begin(Guess::Cached);
        // Any other error is the append's to report.
        _ = file.check_cached(last..self.size);
        !cached_only.has_missed()
    }

    /// Largest timestamp of the first batch; `None` in an empty segment. In a finished segment, fillers are skipped.
    pub(crate) fn first_timestamp(&self, files: &PartitionFiles) -> Result<Option<i64>> {
        if let Some(tail) = &self.tail {
            return Ok(tail.first_timestamp);
        }

        let mut scan = self.scan(files, 0)?;
        while let Some(header) = self.next_header(files, &mut scan)? {
            if !header.is_filler() {
                return Ok(Some(header.max_timestamp));
            }
        }
        Ok(None)
    }

    /// Scans the headers from `position`, which must be a batch boundary.
    pub(crate) fn scan(&self, files: &PartitionFiles, position: u64) -> Result<HeaderScan<'_>> {
        Ok(HeaderScan::new(&**self.file(files)?, position, self.size))
    }

    /// The next header of a scan. Errors include this segment's path.
    pub(crate) fn next_header(&self, files: &PartitionFiles, scan: &mut HeaderScan<'_>) -> Result<Option<Header>> {
        scan.next().map_err(|error| match error {
            ScanError::Io(source) => LogError::Io { operation: "reading", path: self.path(files), source },
            ScanError::Corrupt { position, reason } => LogError::Corrupt { path: self.path(files), position, reason },
        })
    }

    /// The first batch whose last offset is at or after `offset`; `None` when this segment has no such batch.
    ///
    /// If the index entry does not match the batch it points to, the index is ignored and the scan starts at the
    /// beginning of the segment, or after the last hole.
    pub(crate) fn locate(&self, files: &PartitionFiles, offset: Offset) -> Result<Option<Header>> {
        // A scan cannot cross a hole, so an index entry before the last one below `offset` is of no use.
        let start = self.after_holes(offset);
        if let Some(offsets) = self.offset_index(files)?
            && let Ok(Some(entry)) = offsets.floor(files, offset)
            && (start..self.size).contains(&entry.position)
        {
            let mut scan = self.scan(files, entry.position)?;
            // Batches longer than the index interval have an entry each; a wrong guess costs one read.
            scan.expect_size(self.size / (offsets.len() + 1));
            if let Ok(Some(first)) = scan.next()
                && scan.fits_index_entry(&first, entry.offset)
            {
                return self.walk_to(files, &mut scan, first, offset);
            }
        }

        let mut scan = self.scan(files, start)?;
        match self.next_header(files, &mut scan)? {
            Some(first) => self.walk_to(files, &mut scan, first, offset),
            None => Ok(None),
        }
    }

    /// Last offset of an indexed batch that starts at or after `position`, if any.
    pub(crate) fn indexed_offset_after(&self, files: &PartitionFiles, position: u64) -> Option<Offset> {
        let indexes = self.indexes(files).ok()?;
        let entry = indexes.offsets.first_where(files, |entry| entry.position >= position).ok()??;
        let header = self.scan(files, entry.position).ok()?.next().ok()??;
        (entry.position >= position && header.last_offset == entry.offset).then_some(entry.offset)
    }

    /// Advances from the batch `first` to the first one whose last offset is at or after `offset`.
    fn walk_to(
        &self,
        files: &PartitionFiles,
        scan: &mut HeaderScan<'_>,
        first: Header,
        offset: Offset,
    ) -> Result<Option<Header>> {
        let mut at = first;
        while at.last_offset < offset {
            match self.next_header(files, scan)? {
                Some(next) => at = next,
                None => return Ok(None),
            }
        }
        Ok(Some(at))
    }

    /// Offset after the last batch, found by scanning from the last index entry.
    ///
    /// # Errors
    /// [`LogError::Corrupt`] when the bytes do not end with a whole batch.
    pub(crate) fn end_offset(&self, files: &PartitionFiles) -> Result<Offset> {
        Ok(self.last_header(files)?.map_or(self.base_offset, |last| last.last_offset + 1))
    }

    /// The last batch; `None` in an empty segment. Fails as [`end_offset`](Self::end_offset) does.
    pub(crate) fn last_header(&self, files: &PartitionFiles) -> Result<Option<Header>> {
        self.last_header_below(files, Offset::MAX)
    }

    /// The last batch whose offsets are all below `end`.
    pub(crate) fn last_header_below(&self, files: &PartitionFiles, end: Offset) -> Result<Option<Header>> {
        if self.size == 0 {
            return Ok(None);
        }

        // Find the last indexed batch below `end`. `locate` checks the entry against the log.
        let last_entry = match self.offset_index(files)? {
            Some(index) if index.last().is_some_and(|last| last.offset >= end) => index.floor(files, end - 1)?,
            index => index.and_then(Index::last),
        };
        let at = last_entry.map(|entry| self.locate(files, entry.offset)).transpose()?.flatten();

        let is_below = |header: &Header| header.last_offset < end;
        let mut last = None;
        let mut scan = self.scan(files, at.filter(is_below).map_or(0, |header| header.position))?;
        while let Some(header) = self.next_header(files, &mut scan)?.filter(is_below) {
            last = Some(header);
        }
        Ok(last)
    }

    /// Loads the state that an append needs: file, indexes, newest timestamp, tail.
    pub(crate) fn prepare_tail(&mut self, files: &PartitionFiles) -> Result<&mut Tail> {
        if self.tail.is_none() {
            self.newest(files)?;
            self.file(files)?;
            let last = self.indexes(files)?.offsets.last();
            let first_timestamp = match self.first_timestamp(files) {
                // The timestamp decides only when the segment rolls, so corruption need not stop the appends.
                Err(LogError::Corrupt { .. }) => None,
                read => read?,
            };

            let tail = Tail {
                first_timestamp,
                bytes_since_index: self.size - last.map_or(0, |last| last.position.min(self.size)),
                reserved: self.size,
                first_position: self.size,
                length: 0,
                copied_ms: None,
            };
            self.tail = Some(tail);
        }

        self.indexes_synced = false;
        Ok(self.tail.as_mut().expect("the tail was set in the lines above"))
    }

    /// Bytes of the entries of both indexes, without loading them.
    pub(crate) fn index_bytes(&self, files: &PartitionFiles) -> Result<(u64, u64)> {
        if let Some((offsets, times)) = self.index_lengths() {
            return Ok((offsets * OffsetEntry::SIZE as u64, times * TimeEntry::SIZE as u64));
        }
        let len = |suffix| file_len(files, self.base_offset, suffix);
        Ok((len(INDEX)?, len(TIME_INDEX)?))
    }

    /// Number of entries of both indexes, if they are loaded.
    pub(crate) fn index_lengths(&self) -> Option<(u64, u64)> {
        self.indexes.get().map(|indexes| (indexes.offsets.len(), indexes.times.len()))
    }

    /// Prefetches the file handle and the last index entries into the CPU caches.
    pub(crate) fn prefetch(&self) {
        black_box((self.size, self.tail, self.file.get().map(Arc::strong_count)));
        black_box(self.indexes.get().map(|indexes| (indexes.offsets.last_pending(), indexes.times.last_pending())));
    }

    pub(crate) fn tail(&self) -> Option<&Tail> {
        self.tail.as_ref()
    }

    pub(crate) fn tail_mut(&mut self) -> Option<&mut Tail> {
        self.tail.as_mut()
    }

    /// Accounts for a newly appended batch, in memory only. The tail must be prepared.
    pub(crate) fn record_batch(&mut self, last_offset: Offset, max_timestamp: i64, size: u64, index_interval: u64) {
        let (Some(tail), Some(indexes), Some(newest)) =
            (self.tail.as_mut(), self.indexes.get_mut(), self.newest.get_mut())
        else {
            panic!("segment {} is appended to without its tail prepared", self.base_offset);
        };

        if max_timestamp > newest.timestamp {
            *newest = TimeEntry { timestamp: max_timestamp, offset: last_offset };
        }

        // The entry points to the start of this batch, so it is added before the size grows.
        if tail.bytes_since_index > index_interval {
            indexes.note(OffsetEntry { offset: last_offset, position: self.size }, *newest);
            tail.bytes_since_index = 0;
        }

        tail.first_timestamp.get_or_insert(max_timestamp);
        tail.bytes_since_index += size;
        self.size += size;
    }

    /// Bounds the index entries buffered in memory.
    pub(crate) fn write_out_if_many(&mut self, files: &PartitionFiles) -> Result<()> {
        if let Some(aborted) = self.aborted.as_mut().filter(|aborted| aborted.pending() >= WRITE_OUT) {
            aborted.write_out(files)?;
        }
        if let Some(indexes) = self.indexes.get_mut() {
            indexes.write_out_if_many(files)?;
        }
        Ok(())
    }

    /// Completes the files for a roll or close: adds the final time index entry, writes all index entries and trims the
    /// files. Returns true if the zero padding of a preallocated `.log` file was removed.
    ///
    /// Space reserved past the end stays [spare](Self::has_spare), because freeing it can be slow.
    pub(crate) fn finish(&mut self, files: &PartitionFiles) -> Result<bool> {
        // The next startup takes the segment's largest timestamp from the last time entry.
        let newest = self.newest(files)?;
        let indexes = self.indexes_mut(files)?;
        indexes.push_time(newest);
        indexes.write_out(files)?;
        indexes.offsets.trim(files)?;
        indexes.times.trim(files)?;

        if let Some(aborted) = &mut self.aborted {
            aborted.write_out(files)?;
            aborted.trim(files)?;
        }
        self.release_indexes();

        let Some(Tail { reserved, length, .. }) = self.tail else { return Ok(false) };
        let shortened = length > self.size;
        if shortened {
            trim(&*files.disk, &self.path(files), &**self.file(files)?, self.size)?;
        }
        self.store_write_time(files)?;

        // Clear the tail last, so that a retry repeats a failed trim.
        self.tail = None;
        self.spare |= !shortened && reserved > self.size;
        Ok(shortened)
    }

    /// Whether the `.log` file is longer than its batches.
    pub(crate) fn is_preallocated(&self) -> bool {
        self.tail.is_some_and(|tail| tail.length > self.size)
    }

    /// As [`finish`](Self::finish), and frees the spare space. The `.log` file keeps its modification time, with which a
    /// resume point stays valid. It must not be preallocated.
    pub(crate) fn finish_unmodified(&mut self, files: &PartitionFiles) -> Result<()> {
        self.free_ahead(files)?;
        if let Some(tail) = &mut self.tail {
            tail.reserved = self.size;
        }
        self.finish(files).map(drop)
    }

    /// Records that the index files are durable and the spare space is freed.
    pub(crate) fn flushed(&mut self) {
        self.indexes_synced = true;
        self.spare = false;
        self.release_indexes();
    }

    /// Adds the suffix `.deleted` to the files, the `.log` first: after a crash, startup removes orphaned indexes. Adds
    /// the new paths to `deleted`, including those renamed before a failure.
    pub(crate) fn rename_deleted(&self, files: &PartitionFiles, deleted: &mut Vec<PathBuf>) -> Result<()> {
        for suffix in [LOG, INDEX, TIME_INDEX, TXN_INDEX] {
            files.rename_deleted(self.base_offset, suffix, deleted)?;
        }
        Ok(())
    }

    /// Removes the files.
    pub(crate) fn remove(&self, files: &PartitionFiles) -> Result<()> {
        for suffix in [LOG, INDEX, TIME_INDEX, TXN_INDEX] {
            remove_if_exists(files, &files.segment_file(self.base_offset, suffix))?;
        }
        Ok(())
    }
}

/// A missing file counts as empty.
fn file_len(files: &PartitionFiles, base_offset: Offset, suffix: &str) -> Result<u64> {
    let path = files.segment_file(base_offset, suffix);
    let found = files.disk.metadata(&path).context("checking the size of", &path)?;
    Ok(found.map_or(0, |found| found.len))
}

pub(crate) fn remove_if_exists(files: &PartitionFiles, path: &Path) -> Result<()> {
    match files.disk.remove_file(path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        result => result.context("removing", path),
    }
}

impl Indexes {
    /// Adds index entries for the batch at `batch.position`. `newest` is the largest timestamp up to and including that
    /// batch.
    pub(crate) fn note(&mut self, batch: OffsetEntry, newest: TimeEntry) {
        self.offsets.push(batch);
        self.push_time(newest);
    }

    /// Adds a time entry if its timestamp is above the last one.
    pub(crate) fn push_time(&mut self, newest: TimeEntry) {
        if newest.timestamp > self.times.last().map_or(-1, |last| last.timestamp) {
            self.times.push(newest);
        }
    }

    /// Bounds the index entries buffered in memory.
    pub(crate) fn write_out_if_many(&mut self, files: &PartitionFiles) -> Result<()> {
        if self.offsets.pending() >= WRITE_OUT { self.write_out(files) } else { Ok(()) }
    }

    pub(crate) fn write_out(&mut self, files: &PartitionFiles) -> Result<()> {
        self.offsets.write_out(files)?;
        self.times.write_out(files)
    }
}
