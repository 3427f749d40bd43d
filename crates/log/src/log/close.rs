//! Closing and deleting a log.

use std::io;
use std::path::{Path, PathBuf};

use milena_io::{Disk, OpenMode};

use super::Log;
use super::flush::Marks;
use crate::error::{IoContext, Result};
use crate::names::{
    DirKind, EPOCHS, PartitionDirName, PartitionFiles, SNAPSHOT, offset_before, segment_name, segment_offset,
};
use crate::snapshot;
use crate::text::{Replacement, bad};

/// The files that a close has written but not yet fsynced.
#[derive(Debug)]
pub(crate) struct Closing {
    small: Vec<Replacement>,
    /// A file that is already up to date but may not be durable.
    written: Option<PathBuf>,
    strays: Vec<PathBuf>,
    /// The active segment's `.log` was trimmed.
    shortened: bool,
}

impl Closing {
    /// Renames the small files into place. Their contents must be durable. The caller then fsyncs the directory.
    fn rename(&self, home: &PartitionFiles) -> Result<()> {
        for stray in &self.strays {
            home.disk.remove_file(stray).context("removing", stray)?;
        }
        self.small.iter().try_for_each(|small| small.rename(&*home.disk))
    }
}

impl Log {
    /// Leaves the files durable and as after Kafka's clean shutdown: trimmed indexes, the final time index entry and a
    /// producer snapshot at the log end. The log becomes read-only. Does no I/O if the log was opened clean and is
    /// unchanged.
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
        let home = &self.home;
        let last = self.segments.len() - 1;
        let to_sync = |at: &usize| self.has_unsynced_data(*at) || (*at == last && closing.shortened);
        for segment in (0..=last).filter(to_sync).map(|at| &self.segments[at]) {
            segment.file(home)?.sync_data().context_at("syncing", || segment.path(home))?;
        }
        for segment in self.segments.iter().filter(|segment| !segment.indexes_synced) {
            for (path, file) in segment.index_files(home)? {
                file.sync_data().context("syncing", &path)?;
            }
        }
        for small in &closing.small {
            small.sync(&*home.disk)?;
        }
        if let Some(path) = &closing.written {
            let synced = home.disk.open(path, OpenMode::Write).and_then(|file| file.sync_data());
            synced.context("syncing", path)?;
        }
        closing.rename(home)?;
        home.disk.sync_dir(&home.dir).context("syncing", &home.dir)?;
        let new = self.marks.parent != self.synced.parent;
        if new { home.disk.sync_dir(home.parent()).context("syncing", home.parent()) } else { Ok(()) }
    }

    /// Stages *finish* and *spare*, then *snapshot* and *epochs* into temporary files. `None` if the log is clean, and
    /// now closed.
    pub(crate) fn begin_close(&mut self) -> Result<Option<Closing>> {
        self.writable()?;
        self.closed = self.closed_cleanly;
        if self.closed {
            return Ok(None);
        }
        self.supersede_flushes();
        let home = &self.home;
        let active = self.segments.last_mut().expect("a log has a segment");
        let shortened = !active.indexes_synced && active.finish(home)?;
        self.segments.iter_mut().try_for_each(|segment| segment.give_back_spare(home))?;
        let mut closing = Closing { small: Vec::new(), written: None, strays: Vec::new(), shortened };
        if self.epochs.version() != self.synced.epochs && !self.has_only_led() {
            let text = self.epochs.format();
            closing.small.push(Replacement::write(&*home.disk, &home.dir.join(EPOCHS), text.as_bytes())?);
        }
        self.plan_snapshots(&mut closing)?;
        Ok(Some(closing))
    }

    /// Keeps the snapshots at segment base offsets and drops the others. A log that never held a record needs none at
    /// its end.
    fn plan_snapshots(&self, closing: &mut Closing) -> Result<()> {
        let (disk, dir) = (&self.home.disk, &self.home.dir);
        let name = segment_name(self.log_end_offset, SNAPSHOT);
        let mut needed = self.size() > 0 || !self.producers.is_empty();
        needed &= self.synced_snapshot != Some(self.log_end_offset);
        for entry in disk.list(dir).context("listing", dir)? {
            let Some(offset) = segment_offset(&entry.name, SNAPSHOT) else { continue };
            if offset != self.log_end_offset && self.segments[self.segment_at(offset)].base_offset != offset {
                closing.strays.push(dir.join(&entry.name));
            }
        }
        if needed && self.written_snapshot == Some(self.log_end_offset) {
            closing.written = Some(dir.join(name));
        } else if needed {
            closing.small.push(Replacement::write(
                &**disk,
                &dir.join(name),
                &snapshot::format(self.producers.states()),
            )?);
        }
        Ok(())
    }

    /// Completes the close, or poisons the log if a sync stage failed.
    pub(crate) fn end_close(&mut self, closed: Result<()>) -> Result<()> {
        if closed.is_err() {
            self.poison();
            return closed;
        }
        self.flushed_to = self.log_end_offset;
        self.synced_snapshot = Some(self.log_end_offset);
        self.synced = Marks { epochs: self.epochs.version(), ..self.marks };
        for segment in &mut self.segments {
            segment.indexes_synced = true;
        }
        self.closed = true;
        Ok(())
    }

    /// For [`LogDirectory::close_logs`](crate::LogDirectory::close_logs), between its two syncs.
    pub(crate) fn rename_closing(&self, closing: &Closing) -> Result<()> {
        closing.rename(&self.home)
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
        let name = self.dir_name()?;
        self.rename_to(&PartitionDirName::format(&name.topic, name.partition, DirKind::Delete, unique))?;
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
        let name = self.home.dir.file_name().and_then(|name| name.to_str()).and_then(PartitionDirName::parse);
        name.ok_or_else(|| bad(&self.home.dir, "is no directory of a partition"))
    }

    /// Renames the directory within its parent.
    pub(super) fn rename_to(&mut self, name: &str) -> Result<()> {
        let to = self.home.parent().join(name);
        self.supersede_flushes();
        self.home.disk.rename(&self.home.dir, &to).context("renaming to", &to)?;
        self.home.dir = to;
        Ok(())
    }

    /// Whether one sync of the log directory's file system covers what a close writes.
    pub(crate) fn syncs_with(&self, root: &Path) -> bool {
        self.closed_cleanly || self.home.disk.syncs_together(root, &[&self.home.dir, &self.active().path(&self.home)])
    }

    /// Stage *remove* of a deletion: removes the directory recursively.
    ///
    /// # Errors
    /// [`LogError::Io`](crate::LogError::Io). Leftovers are removed after the next startup.
    pub fn delete(self) -> Result<()> {
        remove_partition_dir(&*self.home.disk, &self.home.dir).context("removing", &self.home.dir)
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
