//! Leaves the files of an idle log as a close would, so that a shutdown has no work for it. The log stays open, and is then
//! in the same state as one that was opened after a clean shutdown.

use super::FilesState;
use crate::error::{IoContext, Result};
use crate::log::{JointFlush, Log};
use crate::producers::write_snapshot;

/// A log that gets a record now and then is closed early at most this often, because that costs far more than the record.
const MIN_INTERVAL_MS: i64 = 15 * 60_000;

/// An early close that waits for a sync of the file system.
#[derive(Debug)]
pub struct EarlyClose {
    /// The steps of that sync.
    pub flush: JointFlush,
    has_snapshot: bool,
}

impl Log {
    /// From when an early close is worthwhile, ms since 1970. `None` if the active segment needs none, or if trimming
    /// its preallocated file would void the resume point.
    pub fn early_close_due_ms(&self) -> Option<i64> {
        (!self.active().indexes_synced && !self.active().is_preallocated()).then_some(self.early_close_due_ms)
    }

    /// Stages *finish*, *spare* and *snapshot*, for a log without unsynced records. Run the flush, and then call
    /// [`end_early_close`](Self::end_early_close). `None` if the log is left to its close.
    ///
    /// # Errors
    /// [`LogError::Io`](crate::LogError::Io), or the log is closed. It is unaffected.
    pub fn begin_early_close(&mut self, now_ms: i64) -> Result<Option<EarlyClose>> {
        if self.early_close_due_ms().is_none() || self.has_unsynced_records() || self.config.tiering.is_some() {
            return Ok(None);
        }
        // The snapshot of a roll may be the only record of the producers, so it is left to a close, which replaces it.
        // So is a large one, for which the next append would wait.
        let has_snapshot = self.lacks_end_snapshot();
        let must_write_snapshot = has_snapshot && self.written_snapshot != Some(self.log_end_offset);
        if must_write_snapshot && (self.active().size == 0 || self.has_many_producers()) {
            return Ok(None);
        }

        let Some(flush) = self.begin_joint_flush(!self.lacks_only_empty_epoch())? else { return Ok(None) };
        // A new log that waits a minute for its first record is not one that gets a record now and then.
        if self.size() > 0 {
            self.early_close_due_ms = now_ms.saturating_add(MIN_INTERVAL_MS);
        }

        let files = &self.files;
        self.segments.last_mut().expect("a log has a segment").finish_unmodified(files)?;

        self.forget_blanks();
        for stray in self.strays()? {
            self.files.disk.remove_file(&stray).context("removing", &stray)?;
        }

        // As in a roll, the snapshot needs no temporary file, because its checksum shows whether it is torn.
        if must_write_snapshot {
            write_snapshot(&self.files, self.log_end_offset, &self.producers)?;
        }

        self.release_files();
        self.files_state = FilesState::Completed;
        Ok(Some(EarlyClose { flush, has_snapshot }))
    }

    /// Records that the files are durable. If the log has changed meanwhile, only the flush counts.
    pub fn end_early_close(&mut self, EarlyClose { flush, has_snapshot }: EarlyClose) {
        if !self.flushed_jointly(flush) || self.files_state != FilesState::Completed {
            return;
        }

        self.segments.last_mut().expect("a log has a segment").flushed();
        if has_snapshot {
            self.synced_snapshot = Some(self.log_end_offset);
        }
        self.files_state = if self.saves_compaction_at_close() { FilesState::Changed } else { FilesState::AsClosed };
    }
}
