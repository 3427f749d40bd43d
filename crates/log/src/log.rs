//! A partition's log: an ordered sequence of segments, the last of which is active. This file holds the state and its
//! accessors. Each operation has its own submodule.
//!
//! The offsets of a tiered log with three segments, whose first 100 records are only in the remote tier:
//!
//! ```text
//! 0              100           200           300     340     350
//! |- remote only -|-- rolled ---|-- rolled ---|--- active ----|
//! log start       local log start                     flushed log end
//! ```
//!
//! Without tiering, the two start offsets are equal. The high watermark belongs to the caller.
//!
//! | state | entered by | a modification |
//! |---|---|---|
//! | open | [`Log::open`], [`Log::open_replica`] | proceeds |
//! | rollback pending | a failed append with no descriptor free to undo it | first retries the rollback |
//! | poisoned | a failure that cannot be retried, such as an fsync | is rejected |
//! | closed | [`Log::close`], or a rename for deletion | is rejected |
//!
//! Slow work runs without the caller's lock, in three steps: capture the state under the lock, do the I/O, and
//! apply the result under the lock unless the log has changed. See [`Flush`], [`Removal`] and [`LogView`].

mod abort_counts;
mod append;
mod clean;
mod close;
mod compacted;
mod flush;
mod follower;
mod future;
mod invariants;
mod journaling;
mod keep;
mod mirror;
mod open;
mod prepare;
mod producers;
mod read;
mod recent;
mod remove;
mod repair;
mod resume;
mod retention;
mod roll;
mod tail_cache;
mod tiered;
mod timestamps;
mod transactions;
mod truncate;
mod unread;
mod verified;
mod view;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use milena_io::Disk;
use milena_types::{LeaderEpoch, Offset};

use crate::compacted::CompactionRecord;
use crate::config::LogConfig;
use crate::damage::DamageList;
use crate::epochs::{EpochCache, EpochEnd, EpochEntry};
use crate::error::{IoContext, LogError, Result};
use crate::names::PartitionFiles;
use crate::producers::Producers;
use crate::segment::Segment;
pub use append::Appended;
pub use clean::{Cleanable, CleaningLimits};
pub(crate) use clean::{LogVersion, SegmentSizes, Source, Target};
pub use close::EarlyClose;
use close::FilesState;
pub(crate) use close::remove_partition_dir;
pub(crate) use compacted::record_cleaning;
pub use flush::{Flush, InPlaceSync, JointFlush};
use flush::{FlushState, Shared};
pub use follower::{FetchedBatches, write_time};
use journaling::Journaling;
pub use open::{Recovery, ReplicaParams};
pub use prepare::Preparation;
use prepare::Requested;
pub use producers::{expire_producers, first_producer_expiry};
pub use read::{MissingRecords, Slice};
use recent::Recent;
pub use remove::Removal;
pub use repair::{
    Accepted, BatchCopy, Patch, ReadCheck, ReadVerdict, RepairHost, ScrubCursor, Scrubbed, correct_epochs,
    may_hold_marker, rebuild_segment_indexes, replay_restored, scrub,
};
pub use resume::PendingResumePoint;
pub use retention::DueSegments;
pub use tail_cache::TailBudget;
use tiered::RemoteProgress;
pub use tiered::{
    ExportCheck, LocalSegment, ProducerReplay, RemoteState, SegmentBuilder, SegmentExport, export_segment,
    repair_snapshot,
};
pub use timestamps::TimestampOffset;
pub use transactions::TxnMarker;
pub use unread::Unread;
pub use view::{LogView, read_optimistically};

/// One partition's log, exactly as Kafka keeps it on disk. Not synchronised: appends need `&mut`, reads `&`.
///
/// I/O order of each operation, with the stage names that the crash tests use:
/// - append: *write* (all batches in one vectored write). Then the index entries, including the transaction index, are
///   updated in memory, and the log end offset last. A failed write is truncated (*cut*). If that fails too, the log is
///   poisoned, unless the cause was a lack of file descriptors: then the next modification retries.
/// - preparation, on another thread: *reserve* (space past the end of the active segment), *blanks* (empty files that
///   the next roll renames instead of creating files).
/// - roll: *finish* (add the final time index entry, complete the index files, trim a preallocated file), *snapshot*
///   (producer snapshot at the new base offset), *create* (the new segment's files). Nothing is fsynced. The next flush
///   makes all of it durable except the snapshot, which has a checksum and can fall back to any older one. Until then
///   the recovery point stays inside the rolled segment.
/// - flush: *spare* (free space reserved past the end of inactive segments), *data* (`.log` files from the recovery
///   point on, and of segments with unsynced indexes), *indexes* (of inactive segments), *epochs* (replace
///   `leader-epoch-checkpoint`), *names* (fsync the directory, and the parent of a new log). Then the recovery point
///   advances in memory. A flush triggered by a roll skips the active segment.
/// - sync in place: *data* and *names* only. The recovery point stays.
/// - resume point: a flush, *indexes* (of the active segment), the caller's recovery-point checkpoint, *resume*
///   (overwrite the file, without an fsync). A truncation below the point and a repair remove it first.
/// - truncation: *untag* (a sync in place, then remove the journal's tag, *names*), *drop* (later
///   segments, newest first), *names*, *cut* (the remaining segment's index files, then its
///   `.log`), *producers* (durably delete snapshots past the new end and reload the producer state), *seal* (the next
///   append goes to a new file). The caller writes the recovery-point checkpoint before it appends again.
/// - removal of the oldest segments: *keep* (flush, and fsync the producer snapshot of the first remaining segment),
///   *rename* (add the suffix `.deleted`, oldest segment first, `.log` before indexes). Durable after the next flush.
///   Segments that reappear after a power loss are below the log start offset, which stays checkpointed until that
///   flush. In a tiered log they may also be local copies of remote records.
/// - compaction, for each new segment: *clean* (write and fsync the `.cleaned` files), *record* (replace
///   `compaction-checkpoint`), *swap* (rename them to `.swap`;
///   from here on startup completes the swap), *replace* (rename the old files to `.deleted` and the new ones to their
///   final names), *names*.
/// - close: *finish*, *spare*, *snapshot* (producer snapshot at the log end), then a flush that includes the active
///   segment's indexes. An early close of an idle log has the same stages, and leaves it open.
/// - a transaction index file is created when its first entry is written out. Startup rebuilds it for recovered
///   segments, and replaces an invalid one: *contents* (to a temporary file), *rename*, *names*.
/// - deletion: *rename* (the directory), later *remove*.
/// - promotion of a future log: *keep* (flush it if it is less durable than the current log, write the producer
///   snapshot), *leave* (rename the current log's directory for deletion), *names* (its parent), *enter* (drop the
///   future directory's suffix).
#[derive(Debug)]
pub struct Log {
    files: PartitionFiles,
    config: Arc<LogConfig>,
    /// Sorted by base offset; never empty.
    segments: Vec<Segment>,
    /// The last segments as a failed append left them, while its rollback waits for a free descriptor. The
    /// retry puts them in place of the last of `segments`.
    rollback: Vec<Segment>,
    log_start_offset: Offset,
    log_end_offset: Offset,
    flushes: FlushState,
    /// `None` while the directory has no tag.
    journaling: Option<Box<Journaling>>,
    /// Whether the log is on its log directory's file system, whose `syncfs` may still do nothing; `None` until
    /// a joint flush needs to know.
    is_on_parent_file_system: Option<bool>,
    epochs: EpochCache,
    remote: RemoteProgress,
    damage: DamageList,
    compaction: CompactionRecord,
    /// Number of segments that were swapped in.
    swaps: u64,
    recent: Recent,
    producers: Producers,
    /// Offset of a producer snapshot that is durable.
    synced_snapshot: Option<Offset>,
    /// Offset of a producer snapshot that startup found valid. It may not be durable.
    written_snapshot: Option<Offset>,
    shared: Arc<Shared>,
    /// Epoch cache version that differs from the durable one only by a trailing epoch without records. Stale after any
    /// other change.
    only_empty_epoch: u64,
    requested: Requested,
    /// When the active segment was created or opened, ms since 1970.
    active_since_ms: i64,
    files_state: FilesState,
    /// The earliest time of the next [early close](Self::begin_early_close), ms since 1970.
    early_close_due_ms: i64,
    closed: bool,
    had_kept_files: bool,
    saved_abort_counts: abort_counts::AbortCounts,
}

impl Log {
    /// Offset of the first record in either tier. The leader epochs reach back to it.
    pub fn log_start_offset(&self) -> Offset {
        self.log_start_offset
    }

    /// Offset of the first record that can be read from the segments. Above the log start offset only in a
    /// [tiered](LogConfig::tiered) log.
    #[inline]
    pub fn local_log_start_offset(&self) -> Offset {
        self.log_start_offset.max(self.segments[0].base_offset)
    }

    /// Offset that the next record will get.
    pub fn log_end_offset(&self) -> Offset {
        self.log_end_offset
    }

    /// The offset where recovery starts after an unclean shutdown, for the recovery-point checkpoint.
    ///
    /// All data below it is durable, as are the indexes of segments that end at or before it. It stays inside the
    /// active segment while that is being written: the segment may roll before the next checkpoint, and recovery must
    /// then rebuild its indexes.
    pub fn recovery_point(&self) -> Offset {
        let first_unsynced = self.segments.iter().position(|segment| !segment.indexes_synced);
        let limit = match first_unsynced {
            // Recovery begins with the segment that holds the recovery point, so stop at this one's last offset.
            Some(at) => self.segments[at].base_offset.max(self.segment_end(at) - 1),
            None => self.log_end_offset,
        };
        self.flushed_to().min(limit)
    }

    /// Checks that no other process writes to the active segment, by comparing its file length with the expected size.
    ///
    /// # Errors
    /// [`LogError::Corrupt`] if the lengths differ, or [`LogError::Io`].
    pub fn check_sole_writer(&self) -> Result<()> {
        let active = self.active();
        let path = active.path(&self.files);
        let found = self.files.disk.metadata(&path).and_then(|found| found.ok_or(std::io::ErrorKind::NotFound.into()));
        let len = found.context("checking the size of", &path)?.len;

        if len != active.size {
            let reason = format!("another process writes to it: it has {len} bytes instead of {}", active.size);
            return Err(LogError::Corrupt { path, position: active.size, reason });
        }
        Ok(())
    }

    /// Total size of the `.log` files, bytes.
    pub fn size(&self) -> u64 {
        self.segments.iter().map(|segment| segment.size).sum()
    }

    /// Base offset of each segment, ascending.
    pub fn segment_base_offsets(&self) -> impl Iterator<Item = Offset> {
        self.segments.iter().map(|segment| segment.base_offset)
    }

    /// The partition's directory.
    pub fn dir(&self) -> &Path {
        &self.files.dir
    }

    /// Whether the directory had quarantined records (`.cut` files) once the log was open.
    pub fn had_kept_files(&self) -> bool {
        self.had_kept_files
    }

    /// The disk that the log is on.
    pub fn disk(&self) -> &Arc<dyn Disk> {
        &self.files.disk
    }

    /// The base offset and the bytes of each segment.
    pub fn segment_bytes(&self) -> impl Iterator<Item = (Offset, u64)> {
        self.segments.iter().map(|segment| (segment.base_offset, segment.size))
    }

    /// The current config.
    pub fn config(&self) -> &Arc<LogConfig> {
        &self.config
    }

    /// Replaces the config, effective from the next append. A log that is no longer tiered starts at its first segment.
    pub fn set_config(&mut self, config: Arc<LogConfig>) {
        if config.tiered != self.config.tiered {
            self.remote.invalidate_from(Offset::ZERO);
        }
        self.config = config;
        if !self.config.tiered {
            self.raise_log_start(self.local_log_start_offset());
        }
    }

    /// Raises the log start offset (DeleteRecords, retention). A lower offset is ignored. The caller persists it in the
    /// log-start checkpoint.
    ///
    /// # Errors
    /// [`LogError::OffsetOutOfRange`] beyond the log end offset.
    pub fn set_log_start_offset(&mut self, offset: Offset) -> Result<()> {
        if offset > self.log_end_offset {
            return Err(self.out_of_range(offset));
        }
        self.raise_log_start(offset);
        self.assert_invariants();
        Ok(())
    }

    fn raise_log_start(&mut self, offset: Offset) {
        if offset > self.log_start_offset {
            self.log_start_offset = offset;
            self.epochs.truncate_from_start(offset);
            self.files_state = FilesState::Changed;
        }
    }

    /// Whether the log start offset must be checkpointed: the log is tiered, it starts above its first segment's base
    /// offset, or the removal of earlier segments is not durable yet.
    pub fn log_start_needs_checkpoint(&self) -> bool {
        self.config.tiered
            || self.log_start_offset > self.segments[0].base_offset
            || self.flushes.has_unsynced_removal()
    }

    /// The leader epochs and their start offsets, ascending.
    pub fn leader_epochs(&self) -> &[EpochEntry] {
        self.epochs.entries()
    }

    /// The newest leader epoch; `None` in a log that has none.
    pub fn latest_epoch(&self) -> Option<LeaderEpoch> {
        self.epochs.latest()
    }

    /// Records that leader `epoch` starts at `start_offset`, removing conflicting entries. Idempotent.
    ///
    /// # Errors
    /// [`LogError::Poisoned`].
    pub fn assign_epoch(&mut self, epoch: LeaderEpoch, start_offset: Offset) -> Result<()> {
        self.writable()?;

        let before = self.epochs.version();
        let was_durable = !self.flushes.has_unsynced_epochs(before) || self.lacks_only_empty_epoch();
        self.epochs.assign(epoch, start_offset);

        // The next leader's epoch replaces one without records, so assigning it does not make the log dirty.
        let is_without_records = start_offset == self.log_end_offset;
        if was_durable && is_without_records {
            self.only_empty_epoch = self.epochs.version();
        }
        if self.epochs.version() != before && !is_without_records {
            self.files_state = FilesState::Changed;
        }

        self.assert_invariants();
        Ok(())
    }

    /// Whether the epoch checkpoint lacks only a trailing epoch without records.
    fn lacks_only_empty_epoch(&self) -> bool {
        let last = self.epochs.entries().last();
        self.only_empty_epoch == self.epochs.version()
            && last.is_some_and(|last| last.start_offset == self.log_end_offset)
    }

    /// Epoch of the leader that wrote `offset`; `None` when unknown.
    pub fn epoch_for_offset(&self, offset: Offset) -> Option<LeaderEpoch> {
        self.epochs.epoch_of(offset)
    }

    /// The end offset of a leader epoch, for OffsetForLeaderEpoch and fetch divergence checks. `None` if the epoch is
    /// -1 or newer than all that the log knows.
    pub fn end_offset_for_epoch(&self, epoch: LeaderEpoch) -> Option<EpochEnd> {
        self.epochs.end_offset_for(epoch, self.log_end_offset)
    }

    /// Rejects all further modifications. Used when a disk failure elsewhere affects this log.
    pub fn poison(&self) {
        self.shared.poisoned.store(true, Ordering::Release);
    }

    /// Whether the log rejects modifications.
    pub fn is_poisoned(&self) -> bool {
        self.shared.poisoned.load(Ordering::Acquire)
    }

    /// Called before every modification. Also completes the rollback of a failed append.
    fn writable(&mut self) -> Result<()> {
        self.check_open()?;
        if !self.rollback.is_empty() { self.retry_rollback() } else { Ok(()) }
    }

    fn check_open(&self) -> Result<()> {
        if self.closed || self.is_poisoned() {
            return Err(LogError::Poisoned { dir: self.files.dir.clone() });
        }
        Ok(())
    }

    fn out_of_range(&self, offset: Offset) -> LogError {
        LogError::OffsetOutOfRange { offset, start: self.local_log_start_offset(), end: self.log_end_offset }
    }

    /// The active segment.
    #[inline]
    fn active(&self) -> &Segment {
        self.segments.last().expect("a log has a segment")
    }

    /// All segments except the active one.
    fn finished_segments(&self) -> &[Segment] {
        &self.segments[..self.segments.len() - 1]
    }

    /// Index of the segment that would hold `offset`.
    fn segment_at(&self, offset: Offset) -> usize {
        segment_at(&self.segments, offset)
    }

    /// Exclusive end offset of the segment at index `at`.
    fn segment_end(&self, at: usize) -> Offset {
        self.segments.get(at + 1).map_or(self.log_end_offset, |next| next.base_offset)
    }
}

/// Index of the segment that would hold `offset`.
fn segment_at(segments: &[Segment], offset: Offset) -> usize {
    segments.partition_point(|segment| segment.base_offset <= offset).saturating_sub(1)
}
