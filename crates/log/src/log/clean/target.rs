//! The segment that a cleaning writes. Its `.cleaned` files are not read until they are swapped in.

use std::io::IoSlice;
use std::path::PathBuf;
use std::sync::Arc;

use milena_io::{File, OpenMode};
use milena_records::Batch;
use milena_types::Offset;

use crate::aborted::AbortedTxn;
use crate::error::{IoContext, LogError, Result};
use crate::index::{IndexEntry, OffsetEntry, TimeEntry};
use crate::names::{CLEANED, INDEX, LOG, PartitionFiles, TIME_INDEX, TXN_INDEX, segment_name};
use crate::segment::Segment;

/// Bytes of an index that are kept in memory.
const WRITE_OUT: usize = 8 << 10;
/// Positions in an index are 31 bits.
const MAX_BYTES: u64 = i32::MAX as u64;

/// One file of the new segment, written from its beginning on.
#[derive(Debug)]
struct Output {
    path: PathBuf,
    file: Arc<dyn File>,
    written: u64,
}

impl Output {
    /// Truncates any file left by an earlier cleaning.
    fn create(files: &PartitionFiles, base_offset: Offset, suffix: &str) -> Result<Self> {
        let path = files.dir.join(segment_name(base_offset, suffix) + CLEANED);
        let file = files.disk.open(&path, OpenMode::Create).context("creating", &path)?;
        file.truncate(0).context("truncating", &path)?;
        Ok(Self { path, file, written: 0 })
    }

    fn write(&mut self, pieces: &[IoSlice<'_>]) -> Result<()> {
        self.file.write_vectored_at(pieces, self.written).context("writing", &self.path)?;
        self.written += pieces.iter().map(|piece| piece.len() as u64).sum::<u64>();
        Ok(())
    }
}

/// An index file with a small write buffer.
#[derive(Debug)]
struct IndexOutput<E> {
    output: Output,
    pending: Vec<u8>,
    last: Option<E>,
}

impl<E: IndexEntry> IndexOutput<E> {
    fn create(files: &PartitionFiles, base_offset: Offset) -> Result<Self> {
        let output = Output::create(files, base_offset, E::SUFFIX)?;
        Ok(Self { output, pending: Vec::new(), last: None })
    }

    fn bytes(&self) -> u64 {
        self.output.written + self.pending.len() as u64
    }

    fn push(&mut self, base_offset: Offset, entry: E) -> Result<()> {
        entry.encode(base_offset, &mut self.pending);
        self.last = Some(entry);
        if self.pending.len() >= WRITE_OUT { self.write_out() } else { Ok(()) }
    }

    fn write_out(&mut self) -> Result<()> {
        self.output.write(&[IoSlice::new(&self.pending)])?;
        self.pending.clear();
        Ok(())
    }
}

/// The new segment.
#[derive(Debug)]
pub(crate) struct Target {
    base_offset: Offset,
    log: Output,
    offsets: IndexOutput<OffsetEntry>,
    times: IndexOutput<TimeEntry>,
    /// `None` until an aborted transaction is retained.
    aborted: Option<Output>,
    /// The entries written to `aborted`.
    aborted_entries: Vec<AbortedTxn>,
    newest: TimeEntry,
    /// Bytes since the batch of the last index entry, that one included.
    since_entry: u64,
    /// Total size of the batches noted so far, bytes.
    noted: u64,
    index_interval_bytes: u64,
    index_bytes: u64,
}

impl Target {
    /// Creates the files. Call with the log locked, so that `files` is the log's current directory.
    pub(crate) fn create(
        files: &PartitionFiles,
        base_offset: Offset,
        index_interval_bytes: u64,
        index_bytes: u64,
    ) -> Result<Self> {
        Ok(Self {
            base_offset,
            log: Output::create(files, base_offset, LOG)?,
            offsets: IndexOutput::create(files, base_offset)?,
            times: IndexOutput::create(files, base_offset)?,
            aborted: None,
            aborted_entries: Vec::new(),
            newest: TimeEntry { timestamp: -1, offset: base_offset },
            since_entry: 0,
            noted: 0,
            index_interval_bytes,
            index_bytes,
        })
    }

    /// Accounts for the next batch to be written.
    pub(crate) fn note(&mut self, batch: &Batch<'_>) -> Result<()> {
        self.note_header(Offset(batch.last_offset()), batch.max_timestamp(), batch.size() as u64)
    }

    /// Accounts for bytes that are no batch, and returns their positions.
    pub(crate) fn note_unindexed(&mut self, size: u64) -> std::ops::Range<u64> {
        self.noted += size;
        self.noted - size..self.noted
    }

    /// As [`note`](Self::note).
    pub(crate) fn note_header(&mut self, last_offset: Offset, max_timestamp: i64, size: u64) -> Result<()> {
        if self.noted + size > MAX_BYTES || last_offset - self.base_offset > i64::from(i32::MAX) {
            let reason = format!("offset {last_offset} in {} bytes is too far for a segment", self.noted + size);
            return Err(LogError::Corrupt { path: self.log.path.clone(), position: self.noted, reason });
        }

        if max_timestamp > self.newest.timestamp {
            self.newest = TimeEntry { timestamp: max_timestamp, offset: last_offset };
        }
        if self.since_entry > self.index_interval_bytes && self.has_index_capacity() {
            let entry = OffsetEntry { offset: last_offset, position: self.noted };
            self.offsets.push(self.base_offset, entry)?;
            self.push_time()?;
            self.since_entry = 0;
        }

        self.since_entry += size;
        self.noted += size;
        Ok(())
    }

    /// Whether both indexes can take another entry, plus the final time index entry.
    fn has_index_capacity(&self) -> bool {
        let times = self.times.bytes() + 2 * TimeEntry::SIZE as u64;
        self.offsets.bytes() + OffsetEntry::SIZE as u64 <= self.index_bytes && times <= self.index_bytes
    }

    fn push_time(&mut self) -> Result<()> {
        if self.newest.timestamp > self.times.last.map_or(-1, |last| last.timestamp) {
            self.times.push(self.base_offset, self.newest)?;
        }
        Ok(())
    }

    /// Writes noted batches in one write.
    pub(crate) fn write(&mut self, pieces: &[IoSlice<'_>]) -> Result<()> {
        self.log.write(pieces)
    }

    /// Adds to the transaction index.
    pub(crate) fn add_aborted(&mut self, files: &PartitionFiles, aborted: &[AbortedTxn]) -> Result<()> {
        if aborted.is_empty() {
            return Ok(());
        }

        let output = match &mut self.aborted {
            Some(output) => output,
            none => none.insert(Output::create(files, self.base_offset, TXN_INDEX)?),
        };

        let mut bytes = Vec::with_capacity(aborted.len() * AbortedTxn::SIZE);
        for entry in aborted {
            entry.encode(self.base_offset, &mut bytes);
        }
        self.aborted_entries.extend(aborted);
        output.write(&[IoSlice::new(&bytes)])
    }

    /// The entries of its transaction index.
    pub(crate) fn aborted_entries(&self) -> &[AbortedTxn] {
        &self.aborted_entries
    }

    /// A segment that reads from the open file by scanning, whatever the files are named.
    pub(crate) fn held(&self) -> Segment {
        Segment::held(self.base_offset, self.log.written, &self.log.file, self.newest, &self.aborted_entries)
    }

    /// Stage *clean*: completes and fsyncs the files, but not the directory.
    ///
    /// The segment takes over the modification time of the last one that it replaces, as in Kafka: that is the
    /// age of records without a timestamp.
    pub(crate) fn finish(&mut self, modified_ms: i64) -> Result<()> {
        // Some file systems cannot set times. Such records are then only retained for longer.
        let _ = self.log.file.set_modified_ms(modified_ms);

        self.push_time()?;
        self.offsets.write_out()?;
        self.times.write_out()?;

        for output in self.outputs() {
            output.file.sync_data_in_background().context("syncing", &output.path)?;
        }
        Ok(())
    }

    fn outputs(&self) -> impl Iterator<Item = &Output> {
        [&self.log, &self.offsets.output, &self.times.output].into_iter().chain(&self.aborted)
    }

    /// Base offset of the new segment.
    pub(crate) fn base_offset(&self) -> Offset {
        self.base_offset
    }

    /// Bytes of its batches.
    pub(crate) fn size(&self) -> u64 {
        self.log.written
    }

    /// The suffixes of its files, `.log` first.
    pub(crate) fn suffixes(&self) -> impl Iterator<Item = &'static str> {
        [LOG, INDEX, TIME_INDEX].into_iter().chain(self.aborted.iter().map(|_| TXN_INDEX))
    }
}
