//! A future log: a copy in another log directory that catches up and then replaces the current log. Until then its
//! directory has the suffix `-future`.

use milena_types::Offset;

use super::{FilesState, Log};
use crate::error::{IoContext, Result};
use crate::names::{DirKind, PartitionDirName};
use crate::producers::write_snapshot;

impl Log {
    /// Truncates this log, an older copy of `source`, to where their leader epochs diverge. If they share no records,
    /// restarts at the local log start offset of `source`.
    ///
    /// # Errors
    /// As [`truncate_to`](Self::truncate_to).
    pub fn truncate_to_common_epoch(&mut self, source: &Log) -> Result<()> {
        let mut ours = self.leader_epochs().iter().rev().map(|entry| entry.epoch);
        let common = ours.find(|epoch| source.leader_epochs().iter().any(|entry| entry.epoch == *epoch));
        let end = |log: &Log, epoch| log.end_offset_for_epoch(epoch).expect("both logs have this epoch").end_offset;
        let agreed = common.map_or(Offset::ZERO, |epoch| end(self, epoch).min(end(source, epoch)));

        if agreed < source.local_log_start_offset() || agreed < self.local_log_start_offset() {
            return self.restart_at_local_start(source);
        }
        self.truncate_to(agreed).map(|_| ())
    }

    /// Replaces `source` with this fully caught-up copy. The copy is first made at least as durable as `source`.
    /// Afterwards `source` is read-only and its directory is renamed for deletion.
    ///
    /// Stages: *keep* (flush the copy if needed, write the producer snapshot), *leave* (add `-delete` to the source),
    /// *names* (fsync its log directory), *enter* (drop `-future` from the copy; durable after its next flush). A crash
    /// before *leave* keeps the source. A later crash leaves a complete copy and no source.
    ///
    /// # Errors
    /// [`LogError::Io`](crate::LogError::Io). The source stays the current log if the disk allows it.
    pub fn replace_current(&mut self, source: &mut Log, unique: u128) -> Result<()> {
        self.writable()?;
        source.writable()?;
        assert_eq!(self.log_end_offset, source.log_end_offset, "the copy ends where the log does");

        // Take over the state that the copied batches do not carry.
        self.set_log_start_offset(source.log_start_offset)?;
        for entry in source.leader_epochs() {
            self.epochs.assign(entry.epoch, entry.start_offset);
        }
        if self.config.tiered {
            self.log_start_offset = source.log_start_offset;
        }
        self.set_needs_remote_check(source.needs_remote_check())?;
        self.remote = source.remote;
        for damage in source.damage() {
            self.add_damage(damage.offsets.clone(), damage.kind);
        }
        self.save_damage()?;
        self.inherit_compaction(source)?;

        // Stage *keep*. A tiered log is always flushed, because recovery cannot rebuild the epochs of remote
        // records.
        if self.flushed_to() < source.durable_to() || self.config.tiered {
            self.flush()?;
        }
        write_snapshot(&self.files, self.log_end_offset, &source.producers)?;

        // Stages *leave*, *names* and *enter*. If one of the last two fails, the source gets its name back.
        let name = source.dir_name()?;
        let name = PartitionDirName::format(&name.topic, name.partition, DirKind::Current, 0);
        source.rename_for_deletion(unique)?;
        let parent = source.files.parent();
        let entered =
            source.files.disk.sync_dir(parent).context("syncing", parent).and_then(|()| self.rename_to(&name));
        if let Err(error) = entered {
            source.rename_to(&name)?;
            source.closed = false;
            return Err(error);
        }

        std::mem::swap(&mut self.producers, &mut source.producers);
        self.files_state = FilesState::Changed;
        self.flushes.names_changed();
        self.flushes.parent_changed();
        self.assert_invariants();
        Ok(())
    }
}
