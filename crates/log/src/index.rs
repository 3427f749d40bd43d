//! A segment's offset index, time index and transaction index: entries of fixed size, appended in order.
//!
//! New entries are buffered in memory and written [`WRITE_OUT`] at a time. The file is read with `pread`, never mapped.
//! An index is only a hint: callers check the batch header that an entry points to.

mod files;
mod resume;

use std::fmt;
use std::sync::{Arc, OnceLock};

use milena_io::{File, FileExt, OpenMode};
use milena_types::Offset;

use crate::error::{IoContext, Result};
use crate::names::{INDEX, PartitionFiles, TIME_INDEX};
use crate::scan::field;
pub(crate) use files::IndexFiles;

/// Entries kept in memory before they are written out together.
pub(crate) const WRITE_OUT: usize = 512;

/// Bytes of the file that a search reads at once.
const WINDOW: usize = 1536;
/// Reads that an offset search spends on interpolation before it bisects.
const GUESSES: usize = 4;
/// Bytes of the longest entry.
const MAX_ENTRY_BYTES: usize = 34;

/// An index entry and its on-disk encoding.
pub(crate) trait IndexEntry: Copy + fmt::Debug + fmt::Display + PartialEq {
    /// Bytes in the file.
    const SIZE: usize;
    /// Suffix of the file's name.
    const SUFFIX: &'static str;
    /// Appends the `SIZE` bytes.
    fn encode(&self, base_offset: Offset, out: &mut Vec<u8>);
    /// Reads `SIZE` bytes.
    fn decode(base_offset: Offset, bytes: &[u8]) -> Self;
    /// Offset of the entry; never decreases within an index.
    fn offset(&self) -> Offset;
}

/// `.index`: the batch with this last offset begins at this position.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct OffsetEntry {
    /// Last offset of the batch.
    pub(crate) offset: Offset,
    /// Where the batch begins, bytes.
    pub(crate) position: u64,
}

/// `.timeindex`: the largest timestamp up to here, and the last offset of the batch that has it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TimeEntry {
    /// Largest timestamp so far, ms since 1970; strictly increases.
    pub(crate) timestamp: i64,
    /// Last offset of the first batch with it.
    pub(crate) offset: Offset,
}

impl fmt::Display for OffsetEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "offset {} at byte {}", self.offset, self.position)
    }
}

impl fmt::Display for TimeEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "timestamp {} at offset {}", self.timestamp, self.offset)
    }
}

impl IndexEntry for OffsetEntry {
    const SIZE: usize = 8;
    const SUFFIX: &'static str = INDEX;

    fn encode(&self, base_offset: Offset, out: &mut Vec<u8>) {
        out.extend(((self.offset - base_offset) as i32).to_be_bytes());
        out.extend((self.position as u32).to_be_bytes());
    }

    fn decode(base_offset: Offset, bytes: &[u8]) -> Self {
        let relative = u32::from_be_bytes(field(bytes, 0));
        let position = u32::from_be_bytes(field(bytes, 4));
        Self { offset: base_offset.saturating_add(i64::from(relative)), position: u64::from(position) }
    }

    fn offset(&self) -> Offset {
        self.offset
    }
}

impl IndexEntry for TimeEntry {
    const SIZE: usize = 12;
    const SUFFIX: &'static str = TIME_INDEX;

    fn encode(&self, base_offset: Offset, out: &mut Vec<u8>) {
        out.extend(self.timestamp.to_be_bytes());
        out.extend(((self.offset - base_offset) as i32).to_be_bytes());
    }

    fn decode(base_offset: Offset, bytes: &[u8]) -> Self {
        let relative = u32::from_be_bytes(field(bytes, 8));
        Self { timestamp: i64::from_be_bytes(field(bytes, 0)), offset: base_offset.saturating_add(i64::from(relative)) }
    }

    fn offset(&self) -> Offset {
        self.offset
    }
}

/// One index of one segment.
#[derive(Debug, Clone)]
pub(crate) struct Index<E> {
    base_offset: Offset,
    file: OnceLock<Arc<dyn File>>,
    /// Entries in the file.
    written: u64,
    /// Later entries, not yet written.
    pending: Vec<E>,
    last: Option<E>,
}

impl<E: IndexEntry> Index<E> {
    /// Bytes of an entry.
    pub(crate) const ENTRY: u64 = E::SIZE as u64;
    /// Entries in [`WINDOW`].
    const WINDOW: u64 = (WINDOW / E::SIZE) as u64;

    /// An index without entries and without a file.
    pub(crate) fn new(base_offset: Offset) -> Self {
        Self { base_offset, file: OnceLock::new(), written: 0, pending: Vec::new(), last: None }
    }

    /// An empty index. Truncates any existing file.
    pub(crate) fn reset(files: &PartitionFiles, base_offset: Offset) -> Result<Self> {
        let mut index = Self::new(base_offset);
        index.trim(files)?;
        // Close it: most segments do not need the file again before they roll.
        index.release();
        Ok(index)
    }

    /// Loads an index from its file, ignoring the zero padding that Kafka preallocates.
    pub(crate) fn load(files: &PartitionFiles, base_offset: Offset) -> Result<Self> {
        let mut index = Self::new(base_offset);
        let path = files.segment_file(base_offset, E::SUFFIX);
        let len = files.disk.metadata(&path).context("checking", &path)?.map_or(0, |found| found.len);

        index.written = len / E::SIZE as u64;
        index.skip_padding(files)?;
        index.last = index.written.checked_sub(1).map(|last| index.entry(files, last)).transpose()?;
        Ok(index)
    }

    /// No entry but the first can be all zeros: their offsets or timestamps increase.
    fn skip_padding(&mut self, files: &PartitionFiles) -> Result<()> {
        let zero = E::decode(self.base_offset, &[0; MAX_ENTRY_BYTES]);
        if self.written > 0 && self.entry(files, self.written - 1)? == zero {
            self.written = self.partition_point(files, |entry| *entry != zero)?;
        }
        Ok(())
    }

    /// Number of entries.
    pub(crate) fn len(&self) -> u64 {
        self.written + self.pending.len() as u64
    }

    pub(crate) fn last(&self) -> Option<E> {
        self.last
    }

    pub(crate) fn push(&mut self, entry: E) {
        self.pending.push(entry);
        self.last = Some(entry);
    }

    /// Number of entries not yet written.
    pub(crate) fn pending(&self) -> usize {
        self.pending.len()
    }

    /// The last entry not yet written.
    pub(crate) fn last_pending(&self) -> Option<E> {
        self.pending.last().copied()
    }

    /// The file, opened or created on first use.
    pub(crate) fn file(&self, files: &PartitionFiles) -> Result<&Arc<dyn File>> {
        self.file_in_mode(files, OpenMode::Create)
    }

    /// Opens the file if a clone has needed it. The clone's handle may be that of a file which has been replaced since.
    pub(crate) fn open_like(&self, clone: &Self, files: &PartitionFiles) {
        if clone.file.get().is_some() {
            // A failure comes again when the file is read.
            _ = self.file_in_mode(files, OpenMode::Write);
        }
    }

    fn file_in_mode(&self, files: &PartitionFiles, mode: OpenMode) -> Result<&Arc<dyn File>> {
        if let Some(file) = self.file.get() {
            return Ok(file);
        }
        let path = files.segment_file(self.base_offset, E::SUFFIX);
        let file = files.disk.open(&path, mode).context("opening", &path)?;
        Ok(self.file.get_or_init(|| file))
    }

    /// Appends the pending entries to the file in one write.
    pub(crate) fn write_out(&mut self, files: &PartitionFiles) -> Result<()> {
        if self.pending.is_empty() {
            return Ok(());
        }

        let mut bytes = Vec::with_capacity(self.pending.len() * E::SIZE);
        for entry in &self.pending {
            entry.encode(self.base_offset, &mut bytes);
        }
        let path = files.segment_file(self.base_offset, E::SUFFIX);
        self.file(files)?.write_at(&bytes, self.written * E::SIZE as u64).context("writing", &path)?;

        self.written += self.pending.len() as u64;
        self.pending = Vec::new();
        Ok(())
    }

    /// Truncates the file to its entries.
    pub(crate) fn trim(&self, files: &PartitionFiles) -> Result<()> {
        let path = files.segment_file(self.base_offset, E::SUFFIX);
        let file = self.file(files)?;
        let exact = self.written * E::SIZE as u64;
        if file.len().context("checking the size of", &path)? != exact {
            file.truncate(exact).context("truncating", &path)?;
        }
        Ok(())
    }

    /// Closes the file until it is needed again.
    pub(crate) fn release(&mut self) {
        self.file = OnceLock::new();
    }

    fn entry(&self, files: &PartitionFiles, number: u64) -> Result<E> {
        if let Some(in_memory) = number.checked_sub(self.written) {
            return Ok(self.pending[in_memory as usize]);
        }
        let mut bytes = [0; MAX_ENTRY_BYTES];
        self.read(files, &mut bytes[..E::SIZE], number)?;
        Ok(E::decode(self.base_offset, &bytes))
    }

    /// Reads entries of the file from number `first` on.
    fn read(&self, files: &PartitionFiles, bytes: &mut [u8], first: u64) -> Result<()> {
        let path = || files.segment_file(self.base_offset, E::SUFFIX);
        self.existing_file(files)?.read_exact_at(bytes, first * E::SIZE as u64).context_at("reading", path)
    }

    /// Does not create the file: if it is missing, a deletion has raced with the caller.
    fn existing_file(&self, files: &PartitionFiles) -> Result<&Arc<dyn File>> {
        self.file_in_mode(files, OpenMode::Write)
    }

    /// The number of leading entries that satisfy `before`. No later entry may satisfy it.
    fn partition_point(&self, files: &PartitionFiles, before: impl Fn(&E) -> bool) -> Result<u64> {
        Ok(self.search(files, None, before)?.0)
    }

    /// The number of leading entries that satisfy `before`, and the last of them. Given an offset `near` that entry,
    /// the first reads interpolate. All other reads bisect.
    fn search(
        &self,
        files: &PartitionFiles,
        near: Option<Offset>,
        before: impl Fn(&E) -> bool,
    ) -> Result<(u64, Option<E>)> {
        // If the result is among the buffered entries, the file is not read.
        if self.pending.first().is_some_and(&before) {
            let count = self.pending.partition_point(before);
            return Ok((self.written + count as u64, self.pending[..count].last().copied()));
        }

        // Entries below `low` satisfy `before`, and those from `high` on do not.
        let (mut low, mut high) = (0, self.written);
        // The entries that bound the remaining range. `above` is used only for interpolation.
        let mut below = None;
        let mut above = self.pending.first().copied().or(self.last);
        // Interpolation finds evenly spread offsets in one read. Bisection bounds the reads for any others.
        let mut guesses = near.into_iter().cycle().take(GUESSES);
        let mut bytes = [0; WINDOW];

        while low < high {
            // Read a window around the guess, without leaving the remaining range.
            let offset = |entry: Option<E>| entry.map_or(self.base_offset, |entry| entry.offset());
            let fraction = guesses.next().map_or(0.5, |near| share(near, offset(below), offset(above)));
            let count = (high - low).min(Self::WINDOW);
            let guess = low + ((high - low) as f64 * fraction) as u64;
            let first = guess.saturating_sub(count / 2).clamp(low, high - count);
            self.read(files, &mut bytes[..count as usize * E::SIZE], first)?;

            // Bisect the window in memory. Each step narrows the remaining range too.
            let (mut from, mut to) = (first, first + count);
            while from < to {
                let number = from.midpoint(to);
                let entry = E::decode(self.base_offset, &bytes[(number - first) as usize * E::SIZE..]);
                if before(&entry) {
                    from = number + 1;
                    low = number + 1;
                    below = Some(entry);
                } else {
                    to = number;
                    high = number;
                    above = Some(entry);
                }
            }
        }
        Ok((low, below))
    }

    /// Skips the leading entries that satisfy `before`, then calls `each` until it returns false. No later entry may
    /// satisfy `before`.
    pub(crate) fn for_each_after(
        &self,
        files: &PartitionFiles,
        before: impl Fn(&E) -> bool,
        mut each: impl FnMut(E) -> bool,
    ) -> Result<()> {
        let mut number = self.partition_point(files, before)?;

        let mut bytes = [0; WINDOW];
        while number < self.written {
            let count = (self.written - number).min(Self::WINDOW);
            let bytes = &mut bytes[..count as usize * E::SIZE];
            self.read(files, bytes, number)?;
            for entry in bytes.chunks_exact(E::SIZE) {
                if !each(E::decode(self.base_offset, entry)) {
                    return Ok(());
                }
            }
            number += count;
        }

        // The buffered entries follow those of the file.
        for entry in &self.pending[(number - self.written) as usize..] {
            if !each(*entry) {
                break;
            }
        }
        Ok(())
    }

    /// The first entry that satisfies `after`, by binary search.
    pub(crate) fn first_where(&self, files: &PartitionFiles, after: impl Fn(&E) -> bool) -> Result<Option<E>> {
        let number = self.partition_point(files, |entry| !after(entry))?;
        (number < self.len()).then(|| self.entry(files, number)).transpose()
    }

    /// The last entry that satisfies `before`, by binary search.
    pub(crate) fn last_where(&self, files: &PartitionFiles, before: impl Fn(&E) -> bool) -> Result<Option<E>> {
        Ok(self.search(files, None, before)?.1)
    }

    /// The last entry at or below `offset`.
    pub(crate) fn floor(&self, files: &PartitionFiles, offset: Offset) -> Result<Option<E>> {
        Ok(self.search(files, Some(offset), |entry| entry.offset() <= offset)?.1)
    }

    /// Drops the entries at and above `offset`, in the file too.
    pub(crate) fn truncate_to_offset(&mut self, files: &PartitionFiles, offset: Offset) -> Result<()> {
        let (keep, last) = self.search(files, None, |entry| entry.offset() < offset)?;
        self.pending.truncate(keep.saturating_sub(self.written) as usize);
        if keep < self.written {
            self.written = keep;
        }

        self.trim(files)?;
        self.last = last;
        Ok(())
    }
}

/// The position of `offset` between `from` and `to`, from 0 to 1. A corrupt index can supply arbitrary values.
fn share(offset: Offset, from: Offset, to: Offset) -> f64 {
    (offset.saturating_since(from) as f64 / to.saturating_since(from).max(1) as f64).clamp(0.0, 1.0)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use milena_io::{Disk, SimDisk};

    use super::*;

    const BASE: i64 = 1 << 40;

    /// An index of these offsets relative to [`BASE`], with the last `pending` entries in memory.
    fn index_of(disk: &SimDisk, offsets: &[i64], pending: usize) -> (PartitionFiles, Index<OffsetEntry>) {
        let files = PartitionFiles { disk: Arc::new(disk.clone()), dir: "/".into() };
        let mut index = Index::new(Offset(BASE));
        for (number, offset) in offsets.iter().enumerate() {
            index.push(OffsetEntry { offset: Offset(BASE + offset), position: number as u64 });
            if number + 1 + pending == offsets.len() {
                index.write_out(&files).unwrap();
            }
        }
        (files, index)
    }

    #[test]
    fn an_offset_is_found_in_few_reads_however_offsets_are_spread() {
        let even: Vec<i64> = (1..50_000).map(|number| number * 63).collect();
        let growing = (1..40_000).map(|number| number * number).collect();
        let jump = (1..50_000).chain([i64::from(i32::MAX)]).collect();
        let halving = GUESSES as u64 + 9;
        for (offsets, max_reads) in [(even, 1), (growing, halving), (jump, halving), (vec![5], 1), (vec![], 0)] {
            for pending in [0, 3] {
                let disk = SimDisk::new(0);
                let (files, index) = index_of(&disk, &offsets, pending);
                let some = offsets.iter().step_by(47).chain(offsets.iter().rev().take(5));
                for offset in some.flat_map(|offset| BASE + offset - 1..BASE + offset + 2).chain([i64::MIN, i64::MAX]) {
                    let before = disk.reads();
                    let found = index.floor(&files, Offset(offset)).unwrap();
                    let expected = offsets.partition_point(|other| BASE + other <= offset).checked_sub(1);
                    assert_eq!(found.map(|entry| entry.position as usize), expected);
                    assert!(disk.reads() - before <= max_reads, "{} reads for {offset}", disk.reads() - before);
                }
            }
        }
    }

    #[test]
    fn a_search_ends_among_entries_without_order() {
        let offsets: Vec<i64> = (0..5000).map(|number| number * 7919 % 4999).collect();
        let disk = SimDisk::new(0);
        let (files, index) = index_of(&disk, &offsets, 0);
        for offset in BASE - 1..BASE + 5001 {
            let before = disk.reads();
            index.floor(&files, Offset(offset)).unwrap();
            assert!(disk.reads() - before <= GUESSES as u64 + 5);
        }
    }

    #[test]
    fn a_read_does_not_recreate_a_deleted_file() {
        let disk = Arc::new(SimDisk::new(0));
        let files = PartitionFiles { disk: Arc::<SimDisk>::clone(&disk), dir: "/".into() };
        let mut index = Index::new(Offset(0));
        index.push(OffsetEntry { offset: Offset(3), position: 0 });
        index.write_out(&files).unwrap();
        index.release();
        disk.remove_file(&files.segment_file(Offset(0), INDEX)).unwrap();
        index.last_where(&files, |_| true).unwrap_err();
        assert_eq!(disk.list(Path::new("/")).unwrap(), []);
    }
}
