//! Writes bytes that a segment should have already.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use milena_io::{Disk, File, FileExt, OpenMode};

use crate::error::{IoContext, Result};

/// The bytes that are written again in one step.
const STEP_BYTES: u64 = 1 << 20;

/// A `.log` file that keeps its modification time unless it grows. Resume points rest on that time, and so does the
/// age of records without timestamps.
pub(crate) struct Overwrite {
    path: PathBuf,
    file: Arc<dyn File>,
    /// The length and the modification time before the first write.
    len: u64,
    modified_ms: i64,
}

impl Overwrite {
    pub(crate) fn open(disk: &dyn Disk, path: PathBuf) -> Result<Self> {
        let file = disk.open(&path, OpenMode::Write).context("opening", &path)?;
        let len = file.len().context("checking the size of", &path)?;
        let modified_ms = disk.modified_ms(&path).context("reading the modification time of", &path)?;
        Ok(Self { path, file, len, modified_ms })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn write(&self, bytes: &[u8], position: u64) -> Result<()> {
        self.file.write_at(bytes, position).context("writing", &self.path)
    }

    /// Writes the file's own bytes from `start` on, so that the next fsync sends them to the disk.
    pub(crate) fn repeat_from(&self, start: u64) -> Result<()> {
        let mut buffer = vec![0; STEP_BYTES.min(self.len.saturating_sub(start)) as usize];
        for position in (start..self.len).step_by(STEP_BYTES as usize) {
            let read = self.file.read_at(&mut buffer, position).context("reading", &self.path)?;
            self.write(&buffer[..read], position)?;
        }
        Ok(())
    }

    /// Call after the last write. Returns the bytes by which the file has grown.
    pub(crate) fn finish(&self) -> Result<u64> {
        let grown = self.file.len().context("checking the size of", &self.path)?.saturating_sub(self.len);
        if grown == 0 {
            // Only the file's owner may do this. Without it, another crash costs a full scan.
            _ = self.file.set_modified_ms(self.modified_ms);
        }
        Ok(grown)
    }

    pub(crate) fn sync(&self) -> Result<()> {
        self.file.sync_data().context("syncing", &self.path)
    }
}
