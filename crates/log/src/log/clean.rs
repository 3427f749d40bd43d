//! The log's side of compaction: the cleanable range, segment access and the swap.

mod source;
mod target;

use std::path::PathBuf;
use std::sync::Arc;

use milena_io::OpenMode;
use milena_types::Offset;

pub(crate) use source::Source;
pub(crate) use target::Target;

use super::flush::Shared;
use super::{FilesState, Log, LogView, Segment, segment_at};
use crate::aborted::AbortedTxn;
use crate::error::{IoContext, LogError, Result};
use crate::index::Index;
use crate::names::{CLEANED, SNAPSHOT, SWAP, TXN_INDEX, segment_name};

/// Identifies a log and its generation, to detect truncation.
#[derive(Debug, Clone)]
pub(crate) struct LogVersion {
    shared: Arc<Shared>,
    generation: u64,
}

/// The sizes that determine a segment's group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SegmentSizes {
    pub(crate) base_offset: Offset,
    /// Size of the `.log` file, bytes.
    pub(crate) size: u64,
    /// Size of the `.index` entries, bytes.
    pub(crate) index: u64,
    /// Size of the `.timeindex` entries, bytes.
    pub(crate) time_index: u64,
}

/// The limits on a log's cleanable range.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CleaningLimits {
    /// Last stable offset: nothing at or above it is cleaned.
    pub last_stable_offset: Offset,
    /// `min.compaction.lag.ms`: a segment with a younger record is not cleaned.
    pub min_lag_ms: i64,
    /// `max.compaction.lag.ms`: an older record is cleaned regardless of the dirty ratio.
    pub max_lag_ms: i64,
    /// Wall clock, ms since 1970.
    pub now_ms: i64,
}

/// The part of a log that can be cleaned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Cleanable {
    /// First offset that was not cleaned yet.
    pub first_dirty: Offset,
    /// Base offset of the first segment that can't be cleaned.
    pub end: Offset,
    /// Bytes of the segments that begin below `first_dirty`.
    pub clean_bytes: u64,
    /// Bytes of the segments from `first_dirty` to `end`.
    pub cleanable_bytes: u64,
    /// How much longer than `max.compaction.lag.ms` the oldest dirty segment has waited, ms; 0 when it has not.
    pub delay_ms: i64,
    /// The checkpoint was out of range, so the log start offset is used instead.
    pub reset: bool,
}

impl Cleanable {
    /// The dirty ratio, to compare with `min.cleanable.dirty.ratio`. NaN if there are no clean or cleanable bytes.
    pub fn ratio(&self) -> f64 {
        self.cleanable_bytes as f64 / (self.clean_bytes + self.cleanable_bytes) as f64
    }
}

impl Log {
    /// For how long the active segment has been that in this process, ms.
    pub fn active_for_ms(&self, now_ms: i64) -> i64 {
        now_ms.saturating_sub(self.active_since_ms)
    }

    /// Runs [`LogView::cleanable`] on the current log.
    ///
    /// # Errors
    /// As [`LogView::cleanable`].
    pub fn cleanable(&self, cleaned_to: Option<Offset>, limits: &CleaningLimits) -> Result<Cleanable> {
        self.view_of_all().cleanable(cleaned_to, limits)
    }
}

impl LogView {
    /// The cleanable range, given that offsets below `cleaned_to` (from `cleaner-offset-checkpoint`) are clean.
    /// Requires a [view of all segments](Log::view_of_all).
    ///
    /// The active segment and offsets above the last stable offset are never cleanable.
    ///
    /// # Errors
    /// An index or batch header needed for a lag check can't be read.
    pub fn cleanable(&self, cleaned_to: Option<Offset>, limits: &CleaningLimits) -> Result<Cleanable> {
        let cleaned_to = cleaned_to.unwrap_or(self.local_log_start_offset);
        let reset = cleaned_to < self.local_log_start_offset || cleaned_to > self.end_offset;
        let first_dirty = if reset { self.local_log_start_offset } else { cleaned_to };

        let last = self.segments.len() - 1;
        let first = segment_at(&self.segments, first_dirty).min(last);
        let dirty = &self.segments[first..last];

        // The range ends at the last stable offset, the active segment or the first segment with a record
        // younger than `min.compaction.lag.ms`, whichever comes first.
        let mut uncleanable = limits.last_stable_offset.min(self.segments[last].base_offset);
        if limits.min_lag_ms > 0 {
            let oldest = limits.now_ms.saturating_sub(limits.min_lag_ms);
            for segment in dirty {
                if segment.size > 0 && self.largest_timestamp(segment)? > oldest {
                    uncleanable = uncleanable.min(segment.base_offset);
                    break;
                }
            }
        }
        let end = segment_at(&self.segments, uncleanable.max(first_dirty));

        let size = |segments: &[Segment]| segments.iter().map(|segment| segment.size).sum();
        let clean = self.segments.partition_point(|segment| segment.base_offset < first_dirty);
        Ok(Cleanable {
            first_dirty,
            end: self.segments[end].base_offset,
            clean_bytes: size(&self.segments[..clean]),
            cleanable_bytes: size(&self.segments[first.min(end)..end]),
            delay_ms: self.delay_ms(dirty, limits)?,
            reset,
        })
    }

    /// Whether the active segment keeps a record from compaction for longer than `max.compaction.lag.ms`.
    ///
    /// # Errors
    /// Its first batch can't be read.
    pub fn is_active_overdue(&self, limits: &CleaningLimits) -> Result<bool> {
        Ok(self.delay_ms(&self.segments[self.segments.len() - 1..], limits)? > 0)
    }

    /// See [`Cleanable::delay_ms`].
    fn delay_ms(&self, dirty: &[Segment], limits: &CleaningLimits) -> Result<i64> {
        let until = limits.now_ms.saturating_sub(limits.max_lag_ms.max(0));
        let mut earliest = i64::MAX;
        // Valid timestamps are positive, so skip the reads if the lag reaches back before 1970.
        if until > 0 {
            for segment in dirty {
                if let Some(first) = segment.first_timestamp(&self.files)?
                    && first > 0
                {
                    earliest = earliest.min(first);
                }
            }
        }
        Ok(until.saturating_sub(earliest).max(0))
    }

    /// The segment sizes of a [view below an offset](Log::view_below).
    pub(crate) fn sizes(&self) -> Result<Vec<SegmentSizes>> {
        let sizes = self.segments.iter().map(|segment| {
            let (index, time_index) = segment.index_bytes(&self.files)?;
            Ok(SegmentSizes { base_offset: segment.base_offset, size: segment.size, index, time_index })
        });
        sizes.collect()
    }

    /// The byte position of the batch that holds `offset`, or the segment's size if no later batch exists. Requires a
    /// [view below an offset](Log::view_below).
    pub(crate) fn position_of(&self, offset: Offset) -> Result<u64> {
        let segment = &self.segments[segment_at(&self.segments, offset)];
        Ok(segment.locate(&self.files, offset)?.map_or(segment.size, |found| found.position))
    }
}

impl Log {
    /// For [`is_version`](Self::is_version).
    pub(crate) fn version(&self) -> LogVersion {
        LogVersion { shared: Arc::clone(&self.shared), generation: self.flushes.generation() }
    }

    /// Whether this is the same log, still open and not truncated since.
    pub(crate) fn is_version(&self, version: &LogVersion) -> bool {
        Arc::ptr_eq(&self.shared, &version.shared) && self.flushes.generation() == version.generation && !self.closed
    }

    /// Opens a segment for reading from its start. `None` if it was removed or the log was truncated.
    pub(crate) fn source(&self, version: &LogVersion, base_offset: Offset) -> Result<Option<Source>> {
        let at = self.finished_segments().binary_search_by_key(&base_offset, |segment| segment.base_offset);
        let Ok(at) = at else { return Ok(None) };
        if !self.is_version(version) {
            return Ok(None);
        }

        let segment = &self.segments[at];
        let path = segment.path(&self.files);
        // Use a separate handle, so that an occasional cleaning does not leave the file open.
        let file = self.files.disk.open(&path, OpenMode::Read).context("opening", &path)?;
        let offsets = base_offset..self.segments[at + 1].base_offset;
        Ok(Some(Source { file, path, position: 0, end: segment.size, offsets }))
    }

    /// Creates the files of a cleaned segment. `None` if the log was truncated or closed, or awaits a repair.
    pub(crate) fn create_target(&self, version: &LogVersion, base_offset: Offset) -> Result<Option<Target>> {
        if !self.is_version(version) || self.awaits_repair() {
            return Ok(None);
        }
        self.new_target(base_offset).map(Some)
    }

    pub(super) fn new_target(&self, base_offset: Offset) -> Result<Target> {
        self.check_open()?;
        let config = &self.config;
        Target::create(&self.files, base_offset, config.index_interval_bytes, config.segment_index_bytes)
    }

    /// Adds to the transaction index of a new segment that replaces those up to the one at `last`. An entry
    /// from a damaged index is rejected here, because after the swap it would poison the log.
    pub(crate) fn add_aborted(
        &self,
        version: &LogVersion,
        target: &mut Target,
        last: Offset,
        aborted: &[AbortedTxn],
    ) -> Result<()> {
        if !self.is_version(version) {
            return Ok(());
        }

        let end = self.segment_end(self.segment_at(last));
        let mut previous = target.base_offset() - 1;
        for entry in aborted {
            if !entry.is_valid(previous, end) {
                let reason = format!("a transaction index has {entry}, which is invalid");
                return Err(LogError::BadFile { path: self.files.dir.clone(), reason });
            }
            previous = entry.last_offset;
        }

        target.add_aborted(&self.files, aborted)
    }

    /// Removes the files of a cleaned segment that will not be swapped in. The next startup removes any leftovers.
    pub(crate) fn discard_target(&self, version: &LogVersion, target: &Target) {
        if !self.is_version(version) || self.is_poisoned() {
            return;
        }
        for suffix in target.suffixes() {
            let name = segment_name(target.base_offset(), suffix) + CLEANED;
            let _ = self.files.disk.remove_file(&self.files.dir.join(name));
        }
    }

    /// Replaces adjacent segments with the finished cleaned segment. Returns false and changes nothing if they have
    /// changed.
    ///
    /// Stage *swap* renames the new files to `.swap`. From here on, startup completes the swap. Stage *replace* renames
    /// the old files to `.deleted`, newest segment first, and then gives the new files their final names. In each
    /// segment the `.log` is renamed first. Readers of the old files are unaffected. The `.deleted` paths are added to
    /// `deleted`, even on failure. The renames are durable once the directory is fsynced.
    ///
    /// # Errors
    /// [`LogError::Io`](crate::LogError::Io), which poisons the log unless nothing has changed. The log stays readable:
    /// from the old segments while their files keep their names, then from the new one under any file name.
    pub(crate) fn swap_in(
        &mut self,
        version: &LogVersion,
        target: &Target,
        replaced: &[SegmentSizes],
        deleted: &mut Vec<PathBuf>,
    ) -> Result<bool> {
        // The target was written without the lock, so retention or a truncation may have changed the segments.
        let at = self.finished_segments().partition_point(|segment| segment.base_offset < target.base_offset());
        if !self.has_segments(at, replaced) || !self.is_version(version) {
            return Ok(false);
        }
        self.writable()?;

        let range = at..at + replaced.len();
        self.stop_journaling_below(self.segments[range.end].base_offset)?;
        self.rename_target(target, CLEANED, SWAP).inspect_err(|_| self.poison())?;

        let swapped = self.replace(target, &self.segments[range.clone()], deleted);
        self.segments.splice(range, [Segment::existing(target.base_offset(), target.size())]);
        let loaded = swapped.and_then(|()| self.load_swapped(at, target));
        if loaded.is_err() {
            // The new files may have either name, so readers use the handle that the target has open.
            self.poison();
            self.segments[at] = target.held();
        }

        self.recent.clear();
        self.flushes.names_changed();
        self.swaps += 1;
        self.files_state = FilesState::Changed;
        self.assert_invariants();
        loaded.map(|()| true)
    }

    /// Whether the rolled segments from index `at` on begin with these base offsets and sizes.
    fn has_segments(&self, at: usize, expected: &[SegmentSizes]) -> bool {
        let found = self.finished_segments().get(at..at + expected.len()).unwrap_or_default();
        found.len() == expected.len()
            && found.iter().zip(expected).all(|(now, was)| now.base_offset == was.base_offset && now.size == was.size)
    }

    /// Loads the transaction index of the segment that was swapped in.
    fn load_swapped(&mut self, at: usize, target: &Target) -> Result<()> {
        if !target.suffixes().any(|suffix| suffix == TXN_INDEX) {
            return Ok(());
        }

        let loaded = match Index::load_valid(&self.files, target.base_offset(), self.segment_end(at)) {
            // A lack of descriptors need not poison the log, because the target has the entries in memory.
            Err(error) if error.is_out_of_files() => {
                for aborted in target.aborted_entries() {
                    self.segments[at].record_aborted(*aborted);
                }
                return Ok(());
            }
            loaded => loaded?,
        };
        let Some(index) = loaded else {
            let path = self.files.segment_file(target.base_offset(), TXN_INDEX);
            let reason = "the file differs from the entries that were written".to_owned();
            return Err(LogError::Corrupt { path, position: 0, reason });
        };

        self.segments[at].set_aborted(index);
        Ok(())
    }

    fn rename_target(&self, target: &Target, from: &str, to: &str) -> Result<()> {
        for suffix in target.suffixes() {
            let name = segment_name(target.base_offset(), suffix);
            let old_path = self.files.dir.join(name.clone() + from);
            let new_path = self.files.dir.join(name + to);
            self.files.disk.rename(&old_path, &new_path).context("renaming to", &new_path)?;
        }
        Ok(())
    }

    /// Stage *replace*.
    fn replace(&self, target: &Target, replaced: &[Segment], deleted: &mut Vec<PathBuf>) -> Result<()> {
        let files = &self.files;
        for segment in replaced.iter().rev() {
            segment.rename_deleted(files, deleted)?;
            // The producer snapshot at the new segment's base offset is still needed.
            if segment.base_offset != target.base_offset() {
                files.rename_deleted(segment.base_offset, SNAPSHOT, deleted)?;
            }
        }
        self.rename_target(target, SWAP, "")
    }
}
