//! Log compaction: keeps only the latest record for each key. Covers the offset map, segment grouping and batch
//! filtering. The files and the swap are in `log/clean`. Scheduling and threads belong to the broker.
//!
//! A cleaning reads the dirty section once to build the map. It then rewrites all segments up to the map's last offset,
//! swapping in one new segment per group. It needs memory for the map, two buffers and any single batch larger than a
//! buffer.
//!
//! A log has a clean section below the first dirty offset, a dirty section up to the task's end, and a rest that
//! the cleaner must not touch. With a first dirty offset of 2 and an end of 5:
//!
//! ```text
//! offset   0     1    | 2     3        4    | 5
//! before   a=1   b=1  | a=2   b=null   a=3  | a=4
//! after               |       b=null   a=3  | a=4
//! ```
//!
//! The map has offset 4 for `a` and offset 3 for `b`, so the records at 0, 1 and 2 are superseded. The tombstone at
//! 3 gets a delete horizon, and a cleaning after that time removes it. The new first dirty offset is 5.

mod filter;
mod group;
mod offset_map;
mod rewrite;
mod superseded;
mod transactions;

use std::path::PathBuf;
use std::time::Duration;

use milena_io::background;
use milena_memory::Share;
use milena_records::{Batch, BatchError, BuildError, RecordError, any_batches};
use milena_types::Offset;
use parking_lot::Mutex;

use filter::{Scratch, control_kind};
use group::group;
use offset_map::OffsetMap;
use rewrite::Piece;
use transactions::Transactions;

use crate::aborted::AbortedTxn;
use crate::error::{IoContext, LogError};
use crate::log::{Log, LogVersion, LogView, SegmentSizes, Source, read_optimistically};

/// Minimum buffer size: it must hold a batch header.
const MIN_BUFFER_BYTES: usize = 4 << 10;

/// The settings of one cleaner.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct CleanerConfig {
    /// Maximum bytes of the map's table (one thread's share of `log.cleaner.dedupe.buffer.size`). Its bitmap of dirty
    /// offsets takes up to a sixteenth more.
    pub map_bytes: u64,
    /// How full the map may be (`log.cleaner.io.buffer.load.factor`).
    pub load_factor: f64,
    /// Length of each of the two buffers, bytes (half of `log.cleaner.io.buffer.size`, for one thread).
    pub buffer_bytes: usize,
    /// Maximum decompressed size of a batch, bytes.
    pub decompressed_bytes: usize,
}

/// The range and parameters of one cleaning.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CleanTask {
    /// First offset that was not cleaned yet.
    pub first_dirty: Offset,
    /// Base offset of the first segment that must not be touched; from [`Log::cleanable`].
    pub end: Offset,
    /// Wall clock, ms since 1970.
    pub now_ms: i64,
    /// `delete.retention.ms`: how long tombstones and markers are kept after the cleaner first sees them, ms.
    pub delete_retention_ms: i64,
    /// Maximum record size in a compressed batch, bytes (`max.decompressed.message.bytes`).
    pub max_record_bytes: i32,
}

/// Keeps tombstones beyond their delete horizon, for a reader that is away.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Grace {
    /// For how much longer, ms.
    pub period_ms: i64,
    /// The oldest of them go nevertheless, until they add up to this size.
    pub excess_bytes: u64,
}

/// The broker's side of a cleaning.
pub trait CleanerHost {
    /// Reports `bytes` read or written and blocks as long as throttling requires. Returns false to abort the cleaning.
    fn should_continue(&mut self, bytes: u64) -> bool;

    /// The high watermark of the log: the batch that ends there keeps its header.
    fn high_watermark(&self) -> Offset;

    /// Whether expired tombstones and markers must stay, because a replica may not have copied them.
    fn has_absent_replica(&self) -> bool {
        false
    }

    /// The grace for the tombstones of this cleaning. Markers get none.
    fn grace(&self) -> Grace {
        Grace::default()
    }

    /// Replaces the cleaning's reservation with one for writing `bytes` in place of segments of `replaced` bytes. Returns
    /// false if they do not fit.
    fn reserve_space(&mut self, _bytes: u64, _replaced: u64) -> bool {
        true
    }

    /// Called before each write. Returns false to abort the cleaning, because the reserved space is gone.
    fn spend_space(&mut self, _bytes: u64) -> bool {
        true
    }

    /// The time since any fixed moment, for the durations in [`CleanStats`].
    fn monotonic_time(&self) -> Duration;

    /// Schedules replaced files for deletion after `file.delete.delay.ms`.
    fn remove_later(&mut self, files: Vec<PathBuf>);
}

/// Statistics of a cleaning.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct CleanStats {
    /// Bytes read for the map.
    pub map_bytes_read: u64,
    /// Records and markers read for the map.
    pub map_messages_read: u64,
    /// Time spent building the map.
    pub map_time: Duration,
    /// Fraction of the map's capacity used.
    pub map_utilization: f64,
    /// Bytes of the segments that were cleaned.
    pub bytes_read: u64,
    /// Bytes of the segments that replace them.
    pub bytes_written: u64,
    /// Records and markers read while cleaning, excluding aborted batches and expired markers that were dropped unread.
    pub messages_read: u64,
    /// Records and markers retained.
    pub messages_written: u64,
    /// Records dropped because they have no key.
    pub invalid_messages: u64,
    /// The estimated bytes of the tombstones that only their [`Grace`] has kept.
    pub graced_bytes: u64,
    /// The same for those that went as its excess.
    pub evicted_bytes: u64,
    /// The offset after the last tombstone or marker that has expired; 0 if none has.
    pub expired_to: Offset,
    /// Total duration.
    pub time: Duration,
}

/// A finished cleaning.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Cleaned {
    /// The new first dirty offset, for `cleaner-offset-checkpoint`.
    pub end: Offset,
    /// Statistics of this cleaning.
    pub stats: CleanStats,
}

/// Why a cleaning ended early. Segments already swapped in remain.
#[derive(Debug, thiserror::Error)]
pub enum CleanError {
    /// Aborted by the host or by a change to the log. The cleaning can be retried.
    #[error("the cleaning was aborted")]
    Aborted,
    /// A batch below the first dirty offset was never cleaned. [`Cleaner::clean`] begins again there.
    #[error("the batch at offset {0} is not compacted")]
    Dirty(Offset),
    /// Not even one batch's keys fit into the map.
    #[error("the keys of the batch after offset {offset} do not fit into log.cleaner.dedupe.buffer.size")]
    MapTooSmall {
        /// Where the dirty section begins.
        offset: Offset,
    },
    /// Some segments were skipped for lack of disk space. The others are cleaned.
    #[error("there is no space for a segment of {bytes} bytes")]
    NoSpace {
        /// The cleaned size of the smallest one.
        bytes: u64,
        /// The present size of that segment.
        replaced: u64,
    },
    /// File corruption or a disk failure.
    #[error(transparent)]
    Log(#[from] LogError),
}

/// An error in reading or rewriting a batch.
#[derive(Debug, thiserror::Error)]
enum RewriteError {
    #[error(transparent)]
    Batch(#[from] BatchError),
    #[error(transparent)]
    Records(#[from] RecordError),
    #[error(transparent)]
    Build(#[from] BuildError),
}

impl RewriteError {
    fn at(self, source: &Source, position: u64) -> LogError {
        match self {
            Self::Records(reason) => source.unreadable(position, reason),
            _ => source.corrupt(position, self),
        }
    }
}

/// Cleans one log at a time, reusing its buffers. Use one per thread.
#[derive(Debug)]
pub struct Cleaner {
    config: CleanerConfig,
    chunk: Vec<u8>,
    rewritten: Vec<u8>,
    pieces: Vec<Piece>,
    scratch: Scratch,
}

/// The state of one cleaning, carried across segments.
struct Round<'c> {
    log: &'c Mutex<Log>,
    task: CleanTask,
    grace: Grace,
    host: &'c mut dyn CleanerHost,
    version: &'c LogVersion,
    map: OffsetMap,
    transactions: Transactions,
    /// Tombstones of formats 0 and 1 have no delete horizon. They stay if their segment was modified after this, ms since 1970.
    legacy_horizon_ms: i64,
    /// The smallest segment that did not fit so far.
    skipped: Option<SkippedSegment>,
    /// Space is short, so the cleaning may remain partial.
    may_skip: bool,
    stats: CleanStats,
}

/// A segment that stays uncleaned for lack of disk space. Ordered by its cleaned size.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct SkippedSegment {
    cleaned_bytes: u64,
    present_bytes: u64,
}

impl Round<'_> {
    fn should_continue(&mut self, bytes: usize) -> Result<(), CleanError> {
        background::yield_if_due();
        if self.host.should_continue(bytes as u64) { Ok(()) } else { Err(CleanError::Aborted) }
    }

    fn source(&self, base_offset: Offset) -> Result<Source, CleanError> {
        background::yield_if_due();
        self.log.lock().source(self.version, base_offset)?.ok_or(CleanError::Aborted)
    }

    /// Modification time of a segment's file, ms since 1970.
    fn modified_ms(&self, source: &Source) -> Result<i64, CleanError> {
        let disk = std::sync::Arc::clone(self.log.lock().disk());
        Ok(disk.modified_ms(&source.path).context("reading the modification time of", &source.path)?)
    }

    /// Opens a segment at the start of its dirty part.
    fn dirty_source(&self, base_offset: Offset) -> Result<Source, CleanError> {
        let mut source = self.source(base_offset)?;
        let CleanTask { first_dirty, end, .. } = self.task;
        if first_dirty > base_offset {
            source.position =
                read_optimistically(self.log, |log| log.view_below(end), |view| view.position_of(first_dirty)).0?;
        }
        Ok(source)
    }
}

impl Cleaner {
    /// Creates a cleaner.
    pub fn new(config: CleanerConfig) -> Self {
        Self {
            config,
            chunk: Vec::new(),
            rewritten: Vec::new(),
            pieces: Vec::new(),
            scratch: Scratch::new(config.decompressed_bytes),
        }
    }

    /// Takes the memory for large batches from `share`. A larger one than that holds fails the cleaning.
    #[must_use]
    pub fn within(mut self, share: &Share) -> Self {
        self.scratch.decompressor.set_share(Some(share));
        self
    }

    /// Cleans a log. Holds its lock only briefly, to open, create and swap files.
    ///
    /// # Errors
    /// [`CleanError`]. If the log was truncated, closed or lost segments meanwhile, [`CleanError::Aborted`] replaces
    /// any other error.
    pub fn clean(
        &mut self,
        log: &Mutex<Log>,
        task: CleanTask,
        host: &mut dyn CleanerHost,
    ) -> Result<Cleaned, CleanError> {
        let version = log.lock().version();
        let mut cleaned = self.clean_version(log, task, host, &version);

        // Each retry begins at a lower offset than the last, so the loop ends.
        while let Err(CleanError::Dirty(first_dirty)) = cleaned {
            cleaned = self.clean_version(log, CleanTask { first_dirty, ..task }, host, &version);
        }

        // Either buffer may have grown for a large batch.
        self.chunk = Vec::new();
        self.rewritten = Vec::new();

        cleaned.map_err(|error| if log.lock().is_version(&version) { error } else { CleanError::Aborted })
    }

    fn clean_version(
        &mut self,
        log: &Mutex<Log>,
        task: CleanTask,
        host: &mut dyn CleanerHost,
        version: &LogVersion,
    ) -> Result<Cleaned, CleanError> {
        let begun = host.monotonic_time();
        let config = std::sync::Arc::clone(log.lock().config());
        let segments = read_optimistically(log, |log| log.view_below(task.end), LogView::sizes).0?;
        let first_dirty_segment =
            segments.partition_point(|segment| segment.base_offset <= task.first_dirty).saturating_sub(1);
        let mut round = Round {
            log,
            task,
            grace: host.grace(),
            host,
            version,
            map: OffsetMap::new(task.first_dirty, self.config.map_bytes, self.config.load_factor),
            transactions: Transactions::new(aborted_between(log, task.first_dirty, task.end)?),
            legacy_horizon_ms: i64::MIN,
            skipped: None,
            may_skip: false,
            stats: CleanStats::default(),
        };

        if let Some(last_clean) = segments.iter().rfind(|segment| segment.base_offset < task.first_dirty) {
            let modified_ms = round.modified_ms(&round.source(last_clean.base_offset)?)?;
            round.legacy_horizon_ms =
                modified_ms.saturating_sub(task.delete_retention_ms).saturating_sub(round.grace.period_ms);
        }

        // The first pass maps each key of the dirty section to its latest offset.
        self.chunk = vec![0; self.config.buffer_bytes.max(MIN_BUFFER_BYTES)];
        self.scratch.decompressor.set_max_record_size(task.max_record_bytes);
        self.build_map(&mut round, &segments[first_dirty_segment..])?;
        round.stats.map_time = round.host.monotonic_time().saturating_sub(begun);
        round.stats.map_utilization = round.map.utilization();

        // A map that has filled up ends early, and leaves the rest of the dirty section to the next cleaning.
        let end = round.map.latest_offset() + 1;
        if end <= task.first_dirty && task.first_dirty < task.end {
            return Err(CleanError::MapTooSmall { offset: task.first_dirty });
        }

        // The second pass begins again at the first segment, so it needs the transactions from there on.
        let reached = segments.partition_point(|segment| segment.base_offset < end);
        let from = segments.first().map_or(end, |segment| segment.base_offset);
        // The map may end inside a segment, but that segment is still rewritten in full.
        let to = segments.get(reached).map_or(task.end, |segment| segment.base_offset);
        round.transactions = Transactions::new(aborted_between(log, from, to)?);

        let groups = group(&segments[..reached], config.segment_bytes, config.segment_index_bytes, task.end);
        self.clean_groups(&mut round, &groups)?;

        round.stats.time = round.host.monotonic_time().saturating_sub(begun);
        Ok(Cleaned { end, stats: round.stats })
    }

    /// Builds the map from the dirty segments, stopping when it is full.
    fn build_map(&mut self, round: &mut Round<'_>, dirty: &[SegmentSizes]) -> Result<(), CleanError> {
        for (at, segment) in dirty.iter().enumerate() {
            let mut source = round.dirty_source(segment.base_offset)?;
            loop {
                let start = source.position;
                let len = source.read(&mut self.chunk, self.scratch.decompressor.max_whole_bytes())?;
                if len == 0 {
                    break;
                }
                round.stats.map_bytes_read += len as u64;
                round.should_continue(len)?;

                let mut position = start;
                for entry in any_batches(&self.chunk[..len]) {
                    let entry = entry.map_err(|error| source.corrupt(position, error))?;
                    let is_mapped = self.scratch.for_one_batch(|scratch, converted| {
                        let batch = source.check(&entry, position, &mut scratch.decompressor, converted)?;
                        map_batch(round, scratch, &batch).map_err(|fault| fault.at(&source, position))
                    })?;
                    if !is_mapped {
                        return Ok(());
                    }

                    position += entry.size() as u64;
                    background::yield_after(entry.size());
                }
            }

            // The map also covers any gap between the segment's last batch and the next segment.
            let next = dirty.get(at + 1).map_or(round.task.end, |next| next.base_offset);
            round.map.cover(next - 1);
        }
        Ok(())
    }
}

/// The aborted transactions that overlap an offset range, and possibly others. Their markers are at or above `start`.
fn aborted_between(log: &Mutex<Log>, start: Offset, end: Offset) -> crate::Result<Vec<AbortedTxn>> {
    read_optimistically(log, |log| log.view_of_aborted_from(start), |view| view.aborted_between(start, end)).0
}

/// Adds a batch's keys to the map. Returns false if the map is full; it then covers only the offsets before this batch.
fn map_batch(round: &mut Round<'_>, scratch: &mut Scratch, batch: &Batch<'_>) -> Result<bool, RewriteError> {
    if batch.is_control() {
        round.transactions.marker(batch, control_kind(batch)?);
        round.stats.map_messages_read += 1;
    } else if round.transactions.batch(batch) {
        // An aborted record must not supersede a committed one, so its key stays out of the map.
        round.stats.map_messages_read += u64::try_from(batch.count()).unwrap_or(0);
    } else {
        let records = batch.records(&mut scratch.decompressor)?;
        if !round.map.put_all(batch, records, &mut round.stats.map_messages_read)? {
            return Ok(false);
        }
    }

    if Offset(batch.last_offset()) >= round.task.first_dirty {
        round.map.cover(Offset(batch.last_offset()));
    }
    Ok(true)
}
