//! Flushes many logs with one or two syncs of their file system, instead of several fsyncs for each.

use milena_io::{FileExt, OpenMode};

use super::{Flush, Log};
use crate::error::{IoContext, Result};
use crate::names::EPOCHS;

/// The new epoch checkpoint until it is renamed. Another flush may use the `.tmp` name meanwhile.
const NEXT_EPOCHS: &str = "next-epochs.deleted";

/// One log's part in a sync of the file system. Call [`write_epochs`](Self::write_epochs), sync,
/// [`rename_epochs`](Self::rename_epochs), sync again if that has renamed a file, and then [`Log::flushed_jointly`].
#[derive(Debug)]
pub struct JointFlush {
    flush: Flush,
    /// The epoch checkpoint stays outdated, so the recovery point can't advance.
    skips_epochs: bool,
}

impl JointFlush {
    /// Writes the epoch checkpoint under a temporary name, if it has changed.
    ///
    /// # Errors
    /// [`LogError::Io`](crate::LogError::Io). The log is unaffected.
    pub fn write_epochs(&self) -> Result<()> {
        let Flush { disk, dir, shared, scope, epochs: Some(epochs), .. } = &self.flush else { return Ok(()) };
        let gate = shared.gate.lock();
        if scope.generation < gate.generation {
            return Ok(());
        }

        let path = dir.join(NEXT_EPOCHS);
        let file = disk.open(&path, OpenMode::Create).context("creating", &path)?;
        file.write_at(epochs.as_bytes(), 0).context("writing", &path)?;
        // A leftover of an earlier flush may be longer.
        file.truncate(epochs.len() as u64).context("writing", &path)
    }

    /// Renames the new epoch checkpoint into place, unless it is outdated. Returns whether it did.
    ///
    /// # Errors
    /// As [`write_epochs`](Self::write_epochs).
    pub fn rename_epochs(&self) -> Result<bool> {
        let Flush { disk, dir, shared, scope, epochs: Some(_), .. } = &self.flush else {
            return Ok(false);
        };
        let path = dir.join(NEXT_EPOCHS);

        let mut gate = shared.gate.lock();
        if scope.generation < gate.generation || scope.number < gate.newest {
            // Startup removes a leftover.
            _ = disk.remove_file(&path);
            return Ok(false);
        }

        disk.rename(&path, &dir.join(EPOCHS)).context("renaming", &path)?;
        gate.newest = scope.number;
        Ok(true)
    }
}

impl Log {
    /// Prepares a joint flush of the whole log. Without `with_epochs` it writes no file. `None` if the log
    /// needs a flush of its own, because it has rolled, or a link or a mount puts it on another file system
    /// than its log directory.
    ///
    /// # Errors
    /// As [`begin_flush`](Self::begin_flush).
    pub fn begin_joint_flush(&mut self, with_epochs: bool) -> Result<Option<JointFlush>> {
        self.writable()?;

        if !self.is_on_parent_file_system() || self.finished_segments().iter().any(|segment| !segment.indexes_synced) {
            return Ok(None);
        }

        let mut flush = self.new_flush(self.end_boundary());
        let skips_epochs = !with_epochs && flush.epochs.is_some();
        if skips_epochs {
            flush.epochs = None;
        }
        Ok(Some(JointFlush { flush, skips_epochs }))
    }

    /// Whether a sync of the log directory's file system covers this log.
    pub fn is_on_parent_file_system(&mut self) -> bool {
        let is_local = self.is_on_parent_file_system.unwrap_or_else(|| self.is_on_file_system_of(self.files.parent()));
        *self.is_on_parent_file_system.insert(is_local)
    }

    /// Records a completed joint flush, unless the log has been truncated, replaced or poisoned meanwhile. Returns
    /// whether it has.
    pub fn flushed_jointly(&mut self, joint: JointFlush) -> bool {
        if !self.is_current(&joint.flush) || self.is_poisoned() {
            return false;
        }

        self.flushes.complete_jointly(&joint.flush.scope);
        if !joint.skips_epochs {
            return self.flushed(joint.flush);
        }
        self.restore_tag();
        true
    }

    /// Whether the log has records that no flush has covered, and a flush can still succeed. The journal or a sync in
    /// place may have made them durable.
    pub fn has_unsynced_records(&self) -> bool {
        self.flushes.synced_to() < self.log_end_offset && self.check_open().is_ok()
    }
}
