//! Closing and deleting a log.

mod early;

use std::io;
use std::path::{Path, PathBuf};

use milena_io::{Disk, OpenMode};
use milena_types::Offset;

use super::Log;
use super::prepare::BLANKS;
use crate::error::{IoContext, Result};
use crate::names::{
    COMPACTION, DirKind, EPOCHS, FIRST_SEGMENT, PartitionDirName, PartitionFiles, SNAPSHOT, offset_before,
    segment_name, segment_offset,
};
use crate::producers::snapshot;
use crate::text::{Replacement, bad};
pub use early::EarlyClose;

/// How a log's files compare with those that [`Log::close`] leaves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FilesState {
    /// Every modification sets this.
    Changed,
    /// An early close has completed them, but they may not be durable.
    Completed,
    /// They are the same, and durable.
    AsClosed,
}

/// The files that a close has written but not yet fsynced.
#[derive(Debug)]
pub(crate) struct Closing {
    /// Checkpoints and the producer snapshot, under temporary names.
    small: Vec<Replacement>,
    /// A file that is already up to date but may not be durable.
    written: Option<PathBuf>,
    /// Producer snapshots and blanks that the closed log does not need.
    strays: Vec<PathBuf>,
    /// The active segment's `.log` was trimmed.
    shortened: bool,
}

impl Closing {
    /// Renames the small files into place. Their contents must be durable. The caller then fsyncs the directory.
    fn rename(&self, files: &PartitionFiles) -> Result<()> {
        for stray in &self.strays {
            files.disk.remove_file(stray).context("removing", stray)?;
        }
        for small in &self.small {
            small.rename(&*files.disk)?;
        }
        Ok(())
    }
}

impl Log {
    /// Leaves the files durable and as after Kafka's clean shutdown: trimmed indexes, the final time index entry and a
    /// producer snapshot at the log end. The log becomes read-only. Does no I/O if the log was opened clean or
    /// [closed early](Self::begin_early_close), is unchanged and is not tiered.
    ///
    /// # Errors
    /// The [`LogError`](crate::LogError) of the failed stage. The caller must then not write the clean-shutdown marker.
    pub fn close(&mut self) -> Result<()> {
        if let Some(closing) = self.begin_close()? {
            let closed = self.sync_closing(&closing);
            self.end_close(closed)?;
        }
        Ok(())
    }

    /// Stages *data* and *indexes*, then fsyncs the small files, renames them and fsyncs the directory.
    fn sync_closing(&self, closing: &Closing) -> Result<()> {
        let files = &self.files;
        let last = self.segments.len() - 1;
        for (at, segment) in self.segments.iter().enumerate() {
            if self.has_unsynced_data(at) || (at == last && closing.shortened) {
                segment.file(files)?.sync_data().context_at("syncing", || segment.path(files))?;
            }
        }
        for segment in self.segments.iter().filter(|segment| !segment.indexes_synced) {
            for (path, file) in segment.index_files(files)? {
                file.sync_data().context("syncing", &path)?;
            }
        }

        for small in &closing.small {
            small.sync(&*files.disk)?;
        }
        if let Some(path) = &closing.written {
            let synced = files.disk.open(path, OpenMode::Write).and_then(|file| file.sync_data());
            synced.context("syncing", path)?;
        }

        closing.rename(files)?;
        files.disk.sync_dir(&files.dir).context("syncing", &files.dir)?;
        if self.flushes.has_unsynced_parent() {
            files.disk.sync_dir(files.parent()).context("syncing", files.parent())?;
        }
        Ok(())
    }

    /// Stages *finish* and *spare*, then *snapshot* and *epochs* into temporary files. `None` if the log is clean, and
    /// now closed.
    pub(crate) fn begin_close(&mut self) -> Result<Option<Closing>> {
        self.writable()?;
        self.save_abort_counts();

        if self.config.tiering.is_some() {
            // This file names the first segment, so that startup can tell its loss from local retention. It is
            // only evidence, so a failure must not prevent a clean shutdown.
            let path = self.files.segment_file(self.segments[0].base_offset, FIRST_SEGMENT);
            _ = self.files.disk.open(&path, OpenMode::Create);
        }
        if self.is_as_closed() {
            self.flushes.closed(self.log_end_offset, self.epochs.version());
            self.closed = true;
            return Ok(None);
        }

        self.supersede_flushes();
        let files = &self.files;
        let active = self.segments.last_mut().expect("a log has a segment");
        let shortened = !active.indexes_synced && active.finish(files)?;
        for segment in &mut self.segments {
            segment.free_spare(files)?;
        }

        let mut closing = Closing { small: Vec::new(), written: None, strays: Vec::new(), shortened };
        if self.flushes.has_unsynced_epochs(self.epochs.version()) && !self.lacks_only_empty_epoch() {
            let text = self.epochs.format();
            closing.small.push(Replacement::write(&*files.disk, &files.dir.join(EPOCHS), text.as_bytes())?);
        }
        if self.saves_compaction_at_close() {
            let text = self.compaction.format();
            closing.small.push(Replacement::write(&*files.disk, &files.dir.join(COMPACTION), text.as_bytes())?);
        }
        self.plan_snapshots(&mut closing)?;
        Ok(Some(closing))
    }

    pub(super) fn is_as_closed(&self) -> bool {
        self.files_state == FilesState::AsClosed
    }

    /// The time at which a follower was last caught up changes only in memory.
    fn saves_compaction_at_close(&self) -> bool {
        self.config.compact && self.compaction.caught_up.log_end > Offset::ZERO
    }

    /// The files that a closed log does not need: the blanks, and the snapshots that are not at a segment's base offset.
    fn strays(&self) -> Result<Vec<PathBuf>> {
        let PartitionFiles { disk, dir } = &self.files;
        let is_stray = |name: &str| {
            segment_offset(name, SNAPSHOT).is_some_and(|offset| self.is_stray_snapshot(offset))
                || BLANKS.iter().any(|(blank, _)| *blank == name)
        };
        let entries = disk.list(dir).context("listing", dir)?;
        Ok(entries.iter().filter(|entry| is_stray(&entry.name)).map(|entry| dir.join(&entry.name)).collect())
    }

    /// Whether no durable snapshot is at the log end. A log that never held a record needs none.
    fn lacks_end_snapshot(&self) -> bool {
        (self.size() > 0 || !self.producers.is_empty()) && self.synced_snapshot != Some(self.log_end_offset)
    }

    fn plan_snapshots(&self, closing: &mut Closing) -> Result<()> {
        let PartitionFiles { disk, dir } = &self.files;
        closing.strays = self.strays()?;
        if !self.lacks_end_snapshot() {
            return Ok(());
        }

        let path = dir.join(segment_name(self.log_end_offset, SNAPSHOT));
        if self.written_snapshot == Some(self.log_end_offset) {
            closing.written = Some(path);
        } else {
            closing.small.push(Replacement::write(&**disk, &path, &snapshot::format(self.producers.states()))?);
        }
        Ok(())
    }

    /// Whether `offset` is neither the log end offset nor a segment's base offset.
    fn is_stray_snapshot(&self, offset: Offset) -> bool {
        offset != self.log_end_offset && self.segments[self.segment_at(offset)].base_offset != offset
    }

    /// Completes the close, or poisons the log if a sync stage failed.
    pub(crate) fn end_close(&mut self, closed: Result<()>) -> Result<()> {
        if closed.is_err() {
            self.poison();
            return closed;
        }

        self.flushes.closed(self.log_end_offset, self.epochs.version());
        self.synced_snapshot = Some(self.log_end_offset);
        for segment in &mut self.segments {
            segment.indexes_synced = true;
        }
        self.closed = true;
        Ok(())
    }

    /// For [`LogDirectory::close_logs`](crate::LogDirectory::close_logs), between its two syncs.
    pub(crate) fn rename_closing(&self, closing: &Closing) -> Result<()> {
        closing.rename(&self.files)
    }

    /// Stage *rename* of a deletion: renames the directory to `topic-N.<32 hex of unique>-delete`, which frees the name
    /// for a new topic. The log becomes read-only.
    ///
    /// The rename is durable once the log directory is fsynced. If a crash undoes it, the partition reappears under its
    /// old name with its old topic id.
    ///
    /// # Errors
    /// [`LogError::Io`](crate::LogError::Io). Nothing has changed.
    pub fn rename_for_deletion(&mut self, unique: u128) -> Result<()> {
        self.close_as(DirKind::Delete, unique)
    }

    /// As [`rename_for_deletion`](Self::rename_for_deletion), but the directory becomes a stray, which no
    /// startup removes.
    ///
    /// # Errors
    /// [`LogError::Io`](crate::LogError::Io).
    pub fn set_aside(&mut self, unique: u128) -> Result<()> {
        self.close_as(DirKind::Stray, unique)
    }

    fn close_as(&mut self, kind: DirKind, unique: u128) -> Result<()> {
        let name = self.dir_name()?;
        self.rename_to(&PartitionDirName::format(&name.topic, name.partition, kind, unique))?;
        self.closed = true;
        Ok(())
    }

    /// Closes all files until they are needed again. A deleted file occupies disk space while it is open.
    pub fn release_files(&mut self) {
        for segment in &mut self.segments {
            segment.release();
            segment.release_indexes();
        }
    }

    /// The directory's name.
    pub(super) fn dir_name(&self) -> Result<PartitionDirName> {
        let name = self.files.dir.file_name().and_then(|name| name.to_str()).and_then(PartitionDirName::parse);
        name.ok_or_else(|| bad(&self.files.dir, "is not a partition directory"))
    }

    /// Renames the directory within its parent.
    pub(super) fn rename_to(&mut self, name: &str) -> Result<()> {
        let to = self.files.parent().join(name);
        self.supersede_flushes();
        self.files.disk.rename(&self.files.dir, &to).context("renaming to", &to)?;
        self.files.dir = to;
        Ok(())
    }

    /// Whether one sync of the log directory's file system covers what a close writes.
    pub(crate) fn syncs_with(&self, root: &Path) -> bool {
        self.is_as_closed() || self.is_on_file_system_of(root)
    }

    pub(super) fn is_on_file_system_of(&self, root: &Path) -> bool {
        self.files.disk.syncs_together(root, &[&self.files.dir, &self.active().path(&self.files)])
    }

    /// Stage *remove* of a deletion: removes the directory recursively.
    ///
    /// # Errors
    /// [`LogError::Io`](crate::LogError::Io). Leftovers are removed after the next startup.
    pub fn delete(self) -> Result<()> {
        remove_partition_dir(&*self.files.disk, &self.files.dir).context("removing", &self.files.dir)
    }
}

/// Removes a partition's directory. For a symbolic link, as in Kafka, removes the link and the target's segments,
/// indexes and producer snapshots. The target directory and its other files remain.
///
/// # Errors
/// Any I/O error.
pub(crate) fn remove_partition_dir(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    if disk.is_link(dir) && disk.metadata(dir)?.is_some_and(|target| target.is_dir) {
        for entry in disk.list(dir)? {
            if !entry.is_dir && offset_before(&entry.name, "").is_some() {
                disk.remove_file(&dir.join(entry.name))?;
            }
        }
    }
    disk.remove_dir_all(dir)
}
