//! Keeps a log's [record of compaction](crate::compacted) up to date.

use std::collections::BTreeMap;

use milena_io::OpenMode;
use milena_types::Offset;
use parking_lot::Mutex;

use super::{Log, LogVersion};
use crate::cleaned_segments::{ListEnd, read_cleaned_segments, remove_cleaned_segments, write_list};
use crate::compacted::{CaughtUp, Compacted, CompactionRecord};
use crate::error::{IoContext, Result};
use crate::names::{COMPACTION, COMPACTION_TRACKED, NEXT_COMPACTION};
use crate::segment::remove_if_exists;
use crate::text::{Replacement, replace_file};

impl Log {
    /// How far compaction has changed the log.
    pub fn compacted(&self) -> Compacted {
        self.compaction.compacted
    }

    /// The offset below which the record does not show whether tombstones or markers have expired.
    pub fn unrecorded_to(&self) -> Offset {
        if self.compaction.is_complete {
            self.compacted().unrecorded_to.min(self.log_end_offset)
        } else {
            self.log_end_offset
        }
    }

    /// Durably records a change that is about to be made. Does no I/O if it is recorded already.
    ///
    /// # Errors
    /// [`LogError::Io`](crate::LogError::Io), or the log is closed. The change must not be made then.
    pub fn set_compacted(&mut self, compacted: Compacted) -> Result<()> {
        if compacted == self.compacted() {
            return Ok(());
        }
        self.save_compaction(CompactionRecord { compacted, ..self.compaction })
    }

    /// Records that [`compacted`](Self::compacted) explains every gap that is no loss, as it does in a new log. That
    /// holds until Kafka or an earlier release opens the log, and is durable with the directory's next fsync.
    ///
    /// # Errors
    /// [`LogError::Io`](crate::LogError::Io).
    pub fn track_compaction(&mut self) -> Result<()> {
        let path = self.files.dir.join(COMPACTION_TRACKED);
        self.files.disk.open(&path, OpenMode::Create).context("creating", &path)?;
        self.compaction.is_complete = true;
        Ok(())
    }

    /// As [`track_compaction`](Self::track_compaction), but only until the log closes. Does no I/O.
    pub fn track_compaction_in_memory(&mut self) {
        self.compaction.is_complete = true;
    }

    /// Notes that a follower's log is empty, or has all committed records. Does no I/O.
    #[inline]
    pub fn note_caught_up(&mut self, now_ms: i64) {
        self.compaction.caught_up = CaughtUp { time_ms: now_ms, log_end: self.log_end_offset };
    }

    /// The last time at which the log is known to have been empty or up to date, ms since 1970.
    ///
    /// # Errors
    /// [`LogError::Io`](crate::LogError::Io).
    pub fn caught_up_ms(&self) -> Result<i64> {
        // A leader notes no time, and a crash loses a follower's latest.
        Ok(self.last_written_ms()?.unwrap_or(0).max(self.compaction.caught_up.time_ms))
    }

    fn save_compaction(&mut self, record: CompactionRecord) -> Result<()> {
        self.check_open()?;
        replace_file(&*self.files.disk, &self.files.dir.join(COMPACTION), record.format().as_bytes())?;
        self.compaction = record;
        Ok(())
    }

    /// Completes the record of a log that Kafka or an earlier release may have used, and that has no unexplained gap
    /// between its segments. The cleaner's checkpoint is `cleaned_to`.
    pub(super) fn rebuild_compaction(&mut self, cleaned_to: Offset) -> Result<()> {
        let cleaned_to = cleaned_to.min(self.active().base_offset);
        let mut compacted = self.compacted().after_rewrite(cleaned_to, Offset::ZERO);
        if self.config.compact || compacted.sparse_to > Offset::ZERO {
            // As a follower, it may have copied gaps anywhere.
            compacted.sparse_to = compacted.sparse_to.max(self.log_end_offset);
            compacted.unrecorded_to = compacted.sparse_to;
        }

        let needs_list = compacted.rewritten_to > cleaned_to
            || (cleaned_to > Offset::ZERO
                && read_cleaned_segments(&self.files, ListEnd::Rewritten(cleaned_to)).is_some());
        let mut rebuilt = self.set_compacted(compacted);
        if rebuilt.is_ok() && needs_list {
            rebuilt = self.list_rewritten();
        }
        match rebuilt.and_then(|()| self.track_compaction()) {
            // The next startup retries it.
            Err(error) if error.is_disk_full() => Ok(()),
            rebuilt => rebuilt,
        }
    }

    /// Lists the segments between which the record allows gaps, so that it hides no later loss of one.
    pub(super) fn list_rewritten(&self) -> Result<()> {
        let sizes = self.segments.iter().map(|segment| (segment.base_offset, segment.size)).collect::<BTreeMap<_, _>>();
        write_list(&self.files, sizes, ListEnd::Rewritten(self.compacted().rewritten_to))
    }

    /// Gives a future log the record of the log that it replaces.
    pub(super) fn inherit_compaction(&mut self, source: &Log) -> Result<()> {
        let rewritten_to = source.compacted().rewritten_to.min(self.active().base_offset);
        let rewritten_to = rewritten_to.max(self.compacted().rewritten_to);
        self.compaction.caught_up = source.compaction.caught_up;
        self.set_compacted(Compacted { rewritten_to, ..source.compacted() })?;

        if !source.compaction.is_complete {
            remove_if_exists(&self.files, &self.files.dir.join(COMPACTION_TRACKED))?;
            self.compaction.is_complete = false;
        }
        Ok(())
    }

    /// Fits the record to a log that may have become shorter. From `diverged_at` on, the log will get other
    /// records than it had.
    pub(super) fn trim_compaction(&mut self, diverged_at: Offset) -> Result<()> {
        let mut record = self.compaction;
        let compacted = &mut record.compacted;
        // The record must not explain the gap that a power loss leaves among later segments.
        compacted.rewritten_to = compacted.rewritten_to.min(self.active().base_offset);
        compacted.sparse_to = compacted.sparse_to.min(diverged_at);
        compacted.expired_to = compacted.expired_to.min(diverged_at);
        compacted.unrecorded_to = compacted.unrecorded_to.min(diverged_at);
        compacted.copied_clean_to = compacted.copied_clean_to.min(diverged_at);
        if record.caught_up.log_end > self.log_end_offset {
            record.caught_up = CaughtUp::default();
        }

        let before = std::mem::replace(&mut self.compaction, record);
        if record.compacted == before.compacted {
            return Ok(());
        }
        match self.save_compaction(record) {
            // A truncation must work on a full disk.
            Err(error) if error.is_disk_full() => self.discard_compaction(),
            saved => saved,
        }
    }

    /// Removes the record's files, so that startup treats the log as one that Kafka has used.
    pub(super) fn discard_compaction(&mut self) -> Result<()> {
        self.compaction.is_complete = false;
        for name in [COMPACTION_TRACKED, COMPACTION] {
            remove_if_exists(&self.files, &self.files.dir.join(name))?;
        }
        self.files.disk.sync_dir(&self.files.dir).context("syncing", &self.files.dir)
    }
}

/// Stage *record* of a cleaning that is about to replace the segments up to the one at `last`. Returns false if the log
/// has changed meanwhile.
pub(crate) fn record_cleaning(
    log: &Mutex<Log>,
    version: &LogVersion,
    last: Offset,
    expired_to: Offset,
) -> Result<bool> {
    let locked = log.lock();
    let files = locked.files.clone();
    let before = locked.compaction;
    let compacted = before.compacted.after_rewrite(locked.segment_end(locked.segment_at(last)), expired_to);
    drop(locked);

    // A cleaning below its end would leave such a list valid, but wrong.
    if read_cleaned_segments(&files, ListEnd::Rewritten(before.compacted.rewritten_to)).is_some() {
        remove_cleaned_segments(&files)?;
    }
    if compacted == before.compacted {
        return Ok(true);
    }

    // Appends do not wait for this fsync.
    let text = CompactionRecord { compacted, ..before }.format();
    let tmp = files.dir.join(NEXT_COMPACTION);
    let replacement = Replacement::write_via(&*files.disk, tmp, &files.dir.join(COMPACTION), text.as_bytes())?;
    replacement.sync(&*files.disk)?;

    // The renames of a directory become durable in order, so this one precedes the swap.
    let mut locked = log.lock();
    if !locked.is_version(version) || locked.compacted() != before.compacted {
        return Ok(false);
    }
    locked.check_open()?;
    replacement.rename(&*files.disk)?;
    locked.compaction.compacted = compacted;
    locked.flushes.names_changed();
    Ok(true)
}
