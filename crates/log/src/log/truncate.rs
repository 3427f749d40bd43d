//! Log truncation.
//!
//! A log always ends after a whole batch. With the batches 100..110, 110..120 and, after a gap that compaction
//! has left, 150..160, a truncation to 115 ends the log at 110, and one to 150 ends it at 120.

use milena_types::Offset;

use super::{FilesState, Log};
use crate::error::{IoContext, LogError, Result};
use crate::names::{EPOCHS, SNAPSHOT, segment_offset};
use crate::producers::{Producers, RestoreSource, remove_snapshots, restore};
use crate::segment::{Segment, remove_if_exists};

impl Log {
    /// Removes every record at and above `offset`. Returns whether any was removed.
    ///
    /// The log then ends after its last remaining batch, which is below an `offset` inside a batch or a compaction gap.
    /// The caller must write the recovery-point checkpoint before the next append, because the old checkpoint may mark
    /// offsets as durable that are about to be rewritten.
    ///
    /// A last leader epoch without records is removed in any case. Its leader was deposed before it wrote anything,
    /// and the next leader does not know the epoch.
    ///
    /// Later appends go to another file, so a [`Slice`](crate::Slice) from before never yields their bytes.
    ///
    /// # Errors
    /// [`LogError::Io`] or a corrupt file. Either poisons the log.
    pub fn truncate_to(&mut self, offset: Offset) -> Result<bool> {
        self.writable()?;
        if offset >= self.log_end_offset {
            let before = self.epochs.version();
            self.epochs.truncate_from_end(self.log_end_offset);
            if self.epochs.version() != before {
                self.files_state = FilesState::Changed;
            }
            return Ok(false);
        }

        let offset = self.before_holes(offset);
        if let Err(error) = self.remove_records_from(offset) {
            self.poison();
            return Err(error);
        }

        self.assert_truncated_to(offset);
        self.assert_invariants();
        Ok(true)
    }

    /// The stages of a truncation to an offset below the log end.
    fn remove_records_from(&mut self, offset: Offset) -> Result<()> {
        if offset < self.segments[0].base_offset {
            self.restart_at(offset.max(Offset::ZERO))?;
        } else {
            self.truncate_log(offset)?;
            self.truncate_gap()?;
            self.seal_active()?;
        }
        self.trim_compaction(self.log_end_offset)
    }

    /// Removes all records and restarts the log at `offset`.
    ///
    /// # Errors
    /// As [`truncate_to`](Self::truncate_to).
    pub fn truncate_fully_and_start_at(&mut self, offset: Offset) -> Result<()> {
        self.writable()?;
        let restarted = self.restart_at(offset).and_then(|()| self.trim_compaction(Offset::MAX));
        if restarted.is_err() {
            self.poison();
        }
        self.assert_invariants();
        restarted
    }

    /// Stages *drop*, *names*, *cut*, *producers*. Also undoes a failed append, whose batches are above the log
    /// end offset.
    pub(super) fn truncate_log(&mut self, offset: Offset) -> Result<()> {
        self.invalidate_from(offset)?;
        self.recent.clear();

        self.drop_segments(|segment| segment.base_offset > offset)?;
        let files = &self.files;
        let active = self.segments.last_mut().expect("the first segment begins at or below the offset");
        let removed = active.truncate_to_offset(files, offset)?;

        // The first removed batch may begin below the offset.
        let end = removed.map_or(offset, |base_offset| base_offset.min(offset));
        self.log_end_offset = end.min(self.log_end_offset);
        self.log_start_offset = self.log_start_offset.min(self.log_end_offset);
        self.flushes.truncated_to(self.log_end_offset);
        self.epochs.truncate_from_end(self.log_end_offset);
        self.remote.invalidate_from(self.log_end_offset);
        self.files_state = FilesState::Changed;
        self.damage.truncate_from_end(self.log_end_offset);

        self.restore_producers()
    }

    /// Removes the offsets after the last batch. A read of them would find no batch to return.
    fn truncate_gap(&mut self) -> Result<()> {
        let start = self.local_log_start_offset();
        let last = self.segments.iter().rfind(|segment| segment.size > 0);
        let batches_end = last.map_or(Ok(start), |last| last.end_offset(&self.files));
        match batches_end {
            Ok(end) if end.max(start) < self.log_end_offset => self.truncate_log(end.max(start)),
            Err(error @ LogError::Io { .. }) => Err(error),
            // The end of a corrupt segment is unknown.
            _ => Ok(()),
        }
    }

    /// Stage *seal*. A socket may still hold pages of the truncated file, so no check before `sendfile` could keep new
    /// bytes in them from being sent.
    fn seal_active(&mut self) -> Result<()> {
        let active = self.segments.last_mut().expect("a log has a segment");
        // An empty segment cannot roll, so it is sealed by renaming a new file over its `.log`.
        if active.size == 0 {
            self.flushes.names_changed();
        }
        active.seal(&self.files)
    }

    /// Stage *producers*.
    fn restore_producers(&mut self) -> Result<()> {
        let files = &self.files;
        let entries = files.disk.list(&files.dir).context("listing", &files.dir)?;
        let snapshots: Vec<Offset> = entries.iter().filter_map(|entry| segment_offset(&entry.name, SNAPSHOT)).collect();

        let end = self.log_end_offset;
        let source = RestoreSource { files, segments: &self.segments, end, clean: false, expire: None };
        self.producers = restore(&source, &snapshots, self.resumed_producers())?.producers;
        self.producers.assume_write_times(&self.files, &self.segments);
        self.synced_snapshot = None;
        self.written_snapshot = None;
        Ok(())
    }

    /// Removes all segments, and continues with an empty one at `offset`.
    fn restart_at(&mut self, offset: Offset) -> Result<()> {
        self.invalidate_from(Offset::ZERO)?;
        self.recent.clear();
        self.producers = Producers::default();
        self.damage.clear();
        self.remote.invalidate_from(Offset::ZERO);
        self.synced_snapshot = None;
        self.written_snapshot = None;

        remove_snapshots(&self.files)?;
        if !self.config.tiered {
            // After a crash, epochs below the first segment would count as lost records.
            remove_if_exists(&self.files, &self.files.dir.join(EPOCHS))?;
        }

        // Once the last segment is gone, the state must describe the new log, even if the directory's fsync has
        // failed.
        let dropped = self.drop_segments(|_| true);
        if self.segments.is_empty() {
            // A placeholder until the files are created. It stays if that fails.
            self.segments.push(Segment::existing(offset, 0));
            if self.config.tiered && (self.log_start_offset..=self.log_end_offset).contains(&offset) {
                // The log start offset and the earlier epochs stay, because they also cover the remote tier.
                self.epochs.truncate_from_end(offset);
            } else {
                self.log_start_offset = offset;
                self.epochs.clear();
            }
            self.log_end_offset = offset;
            self.flushes.restarted_at(offset);
        }
        dropped?;

        self.segments[0] = Segment::create(&self.files, offset, self.config.new_length())?;
        self.files_state = FilesState::Changed;
        Ok(())
    }

    /// Stages *drop* and *names*: removes the trailing segments that match `which`.
    ///
    /// Removes newest first, so that a crash leaves no gap. Fsyncs the directory, so that no segment reappears after
    /// later appends.
    pub(super) fn drop_segments(&mut self, which: impl Fn(&Segment) -> bool) -> Result<()> {
        let keep = self.segments.iter().rposition(|segment| !which(segment)).map_or(0, |last| last + 1);
        if keep == self.segments.len() {
            return Ok(());
        }

        let dir = &self.files.dir;
        while self.segments.len() > keep {
            self.active().remove(&self.files)?;
            self.segments.pop();
        }
        self.files.disk.sync_dir(dir).context("syncing", dir)
    }
}
