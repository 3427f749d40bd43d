//! When a segment's records were first written: the modification time of its file. A copy gets the time of its original,
//! or regular moves would keep records for ever.

use std::path::Path;

use milena_io::{Disk, File};

use super::Segment;
use crate::error::{IoContext, Result};
use crate::names::PartitionFiles;

impl Segment {
    /// When its last record was first written, ms since 1970.
    pub(crate) fn written_ms(&self, files: &PartitionFiles) -> Result<i64> {
        if let Some(copied_ms) = self.tail.and_then(|tail| tail.copied_ms) {
            return Ok(copied_ms);
        }
        let path = self.path(files);
        files.disk.modified_ms(&path).context("reading the modification time of", &path)
    }

    /// Call before an append. `copied_ms` is when its records were first written, unless that is now.
    #[inline]
    pub(crate) fn note_write_time(
        &mut self,
        files: &PartitionFiles,
        mut copied_ms: Option<i64>,
        now_ms: i64,
    ) -> Result<()> {
        if copied_ms.is_some() && self.size > 0 {
            copied_ms = copied_ms.max(Some(self.written_ms(files)?));
        }
        self.tail.as_mut().expect("the tail is prepared for an append").copied_ms = copied_ms;
        self.appended_ms = copied_ms.unwrap_or(now_ms);
        Ok(())
    }

    /// Gives the file of a copy its time. After a crash before this, its records stay for longer.
    pub(super) fn store_write_time(&self, files: &PartitionFiles) -> Result<()> {
        if let Some(copied_ms) = self.tail.and_then(|tail| tail.copied_ms) {
            // Only the file's owner may set the time.
            _ = self.file(files)?.set_modified_ms(copied_ms);
        }
        Ok(())
    }
}

/// Truncates a file whose records stay, so it keeps its modification time.
pub(crate) fn trim(disk: &dyn Disk, path: &Path, file: &dyn File, len: u64) -> Result<()> {
    // Retention may have renamed the file.
    let modified_ms = disk.modified_ms(path);
    file.truncate(len).context("trimming", path)?;

    // With a later time, the records stay for longer, and recovery scans the whole segment for a foreign write.
    _ = modified_ms.and_then(|modified_ms| file.set_modified_ms(modified_ms));
    Ok(())
}
