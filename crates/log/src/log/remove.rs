//! Removes the oldest segments from the log.

use std::path::PathBuf;
use std::sync::Arc;

use milena_io::{Disk, OpenMode};
use milena_types::Offset;

use super::{FilesState, Flush, Log, Shared};
use crate::error::{IoContext, Result};
use crate::kept::keep_segment;
use crate::names::SNAPSHOT;

/// A pending removal of the oldest segments. Call [`sync`](Removal::sync) without holding the log, then pass it to
/// [`Log::remove_segments`].
#[derive(Debug)]
pub struct Removal {
    disk: Arc<dyn Disk>,
    flush: Option<Flush>,
    shared: Arc<Shared>,
    generation: u64,
    /// Producer snapshot of the segment that will be the first.
    snapshot: PathBuf,
    /// Base offset of that segment.
    below: Offset,
}

impl Removal {
    /// The offset after the segments.
    pub fn end_offset(&self) -> Offset {
        self.below
    }

    /// Stage *keep*: fsyncs the leader epochs and producer state, which can't be rebuilt once the segments are gone.
    /// Blocks on disk I/O.
    ///
    /// # Errors
    /// [`LogError::Io`](crate::LogError::Io); nothing is removed then.
    pub fn sync(&self) -> Result<()> {
        if let Some(flush) = &self.flush {
            flush.sync_in_background()?;
        }

        match self.disk.open(&self.snapshot, OpenMode::Write).and_then(|file| file.sync_data()) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
            synced => synced.context("syncing", &self.snapshot),
        }
    }
}

impl Log {
    /// Quarantines the segments below a log start offset that may be wrong as `.cut` files, which retention
    /// leaves alone.
    ///
    /// # Errors
    /// [`LogError::Io`](crate::LogError::Io).
    pub fn keep_segments_below_start(&mut self) -> Result<()> {
        self.writable()?;
        for _ in 0..self.segment_at(self.log_start_offset) {
            keep_segment(&self.files, &self.segments[0])?;
            self.segments.remove(0);
            self.recent.clear();
            self.flushes.segments_removed();
            self.files_state = FilesState::Changed;
        }
        self.files.disk.sync_dir(&self.files.dir).context("syncing", &self.files.dir)
    }

    /// Prepares the fsyncs required before the `count` oldest segments are removed.
    ///
    /// # Errors
    /// As [`begin_flush_of_finished`](Self::begin_flush_of_finished).
    ///
    /// # Panics
    /// If no segment would remain. Roll the active segment before removing it.
    pub fn begin_removal(&mut self, count: usize) -> Result<Removal> {
        let below = self.segments[count].base_offset;
        let snapshot = self.files.segment_file(below, SNAPSHOT);
        Ok(Removal {
            disk: Arc::clone(&self.files.disk),
            flush: self.begin_flush_of_finished()?,
            shared: Arc::clone(&self.shared),
            generation: self.flushes.generation(),
            snapshot,
            below,
        })
    }

    /// Removes the segments of `removal`, oldest first, and raises the log start offset to at least the next segment's
    /// base offset. A tiered log keeps its start offset, and the segments that are not [copied](Self::copied_to).
    ///
    /// Stage *rename* adds the suffix `.deleted` to their files and to the producer snapshots at their base offsets.
    /// Readers are unaffected. The new paths are added to `deleted`, even on failure. The caller deletes them after
    /// `file.delete.delay.ms`, and startup deletes them immediately. Does nothing if no segment starts at their end
    /// offset any more: the log was truncated, compacted or replaced meanwhile.
    ///
    /// # Errors
    /// [`LogError::Poisoned`](crate::LogError::Poisoned), [`LogError::Io`](crate::LogError::Io). Segments before the
    /// failed one stay removed.
    pub fn remove_segments(&mut self, removal: Removal, deleted: &mut Vec<PathBuf>) -> Result<()> {
        self.writable()?;

        let Removal { flush, shared, generation, below, .. } = removal;
        if !Arc::ptr_eq(&shared, &self.shared) || generation != self.flushes.generation() {
            return Ok(());
        }
        if let Some(flush) = flush {
            self.flushed(flush);
        }

        let count = self.segments.partition_point(|segment| segment.base_offset < below);
        let is_boundary = self.segments.get(count).is_some_and(|segment| segment.base_offset == below);
        // The log may have become tiered since the segments were selected.
        let is_needed = self.config.tiered && below > self.copied_to();
        if count == 0 || !is_boundary || is_needed || below > self.recovery_point() {
            return Ok(());
        }

        if !self.config.tiered {
            self.set_log_start_offset(below)?;
        }
        self.recent.clear();
        self.files_state = FilesState::Changed;
        self.flushes.segments_removed();
        let renamed = self.rename_oldest(count, deleted);

        let first = self.segments[0].base_offset;
        let start = self.log_start_offset;
        assert!(
            first <= start || self.config.tiered,
            "the segment that holds the log start offset {start} was removed; the first begins at {first}"
        );
        assert!(first <= self.copied_to(), "the records below {first} were removed before their copy");
        self.assert_invariants();
        renamed
    }

    /// Stage *rename* for the `count` oldest segments, which then leave the log. Stops at the first failure.
    fn rename_oldest(&mut self, count: usize, deleted: &mut Vec<PathBuf>) -> Result<()> {
        let files = &self.files;
        let mut gone = 0;
        let mut renamed = Ok(());
        for segment in &self.segments[..count] {
            let before = deleted.len();
            renamed = segment.rename_deleted(files, deleted);
            // The `.log` is renamed first, so the segment is gone even if one of its index files fails.
            if renamed.is_ok() || deleted.len() > before {
                gone += 1;
            }

            renamed = renamed.and_then(|()| files.rename_deleted(segment.base_offset, SNAPSHOT, deleted));
            if renamed.is_err() {
                break;
            }
        }

        self.segments.drain(..gone);
        renamed
    }
}
