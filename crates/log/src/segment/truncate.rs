//! Shortens a segment: removes batches from its end, or frees the space reserved after them.

use std::sync::OnceLock;

use milena_io::OpenMode;
use milena_types::Offset;

use super::{RESERVE_FROM, Segment, trim};
use crate::error::{IoContext, Result};
use crate::index::TimeEntry;
use crate::names::PartitionFiles;

/// The new file of an emptied segment, until it is renamed. Startup removes it, also Kafka's.
const REPLACEMENT: &str = "empty.deleted";

impl Segment {
    /// Whether reserved space past the end may remain to be freed.
    pub(crate) fn has_spare(&self) -> bool {
        self.spare
    }

    /// Frees spare space.
    pub(crate) fn free_spare(&mut self, files: &PartitionFiles) -> Result<()> {
        if self.spare { self.truncate_to_size(files) } else { Ok(()) }
    }

    /// Frees space past the end that may have been reserved before a crash. A small segment has some only if it
    /// followed a large one, which had `previous_size` bytes unless it is gone.
    pub(crate) fn free_reserved(&mut self, files: &PartitionFiles, previous_size: Option<u64>) -> Result<()> {
        let followed_large = previous_size.map_or(self.base_offset > Offset::ZERO, |size| size >= RESERVE_FROM);
        if self.size >= RESERVE_FROM || followed_large { self.truncate_to_size(files) } else { Ok(()) }
    }

    /// Frees the space reserved ahead of the appends. The file keeps its length and its modification time.
    pub(crate) fn free_ahead(&self, files: &PartitionFiles) -> Result<()> {
        let Some(tail) = self.tail.filter(|tail| tail.reserved > self.size) else { return Ok(()) };
        trim(&*files.disk, &self.path(files), &**self.file(files)?, self.size.max(tail.length))
    }

    /// Truncates the file to `size`, which also frees reserved space. It keeps its modification time.
    pub(crate) fn truncate_to_size(&mut self, files: &PartitionFiles) -> Result<()> {
        trim(&*files.disk, &self.path(files), &**self.file(files)?, self.size)?;
        self.spare = false;
        if let Some(tail) = &mut self.tail {
            tail.reserved = self.size;
            tail.length = 0;
        }
        Ok(())
    }

    /// Removes the batch that holds `offset` and all later ones. Returns the base offset of the first one removed.
    pub(crate) fn truncate_to_offset(&mut self, files: &PartitionFiles, offset: Offset) -> Result<Option<Offset>> {
        // A hole has no known batch boundaries, so all of it goes.
        if let Some(hole) = self.hole_at(offset).cloned() {
            self.truncate_at(files, hole.bytes.start, hole.offsets.start)?;
            return Ok(Some(hole.offsets.start));
        }

        let Some(first) = self.locate(files, offset)? else {
            // A retry of an interrupted truncation comes here too.
            self.finish_truncation(files)?;
            return Ok(None);
        };

        let base_offset =
            self.scan(files, first.position)?.first_offset(&first).context("reading", &self.path(files))?;
        self.truncate_at(files, first.position, base_offset)?;
        Ok(Some(base_offset))
    }

    /// Removes the bytes from `position` on, and the index entries from `offset` on.
    pub(crate) fn truncate_at(&mut self, files: &PartitionFiles, position: u64, offset: Offset) -> Result<()> {
        self.tail = None;
        let indexes = self.indexes_mut(files)?;
        indexes.offsets.truncate_to_offset(files, offset)?;
        indexes.times.truncate_to_offset(files, offset)?;
        self.truncate_aborted(files, offset)?;

        self.size = position;
        self.holes.retain(|hole| hole.bytes.start < position);
        self.indexes_synced = false;
        self.finish_truncation(files)
    }

    /// Ends all writes to the `.log` file. An empty segment gets a new file instead, because its successor would have
    /// the same name.
    pub(crate) fn seal(&mut self, files: &PartitionFiles) -> Result<()> {
        self.tail = None;
        self.sealed = self.size > 0;
        if !self.sealed {
            let blank = files.dir.join(REPLACEMENT);
            let file = files.disk.open(&blank, OpenMode::Create).context("creating", &blank)?;
            files.disk.rename(&blank, &self.path(files)).context("renaming", &blank)?;
            self.file = OnceLock::from(file);
        }
        Ok(())
    }

    /// Whether the `.log` file was truncated while readers could hold ranges of it, and so takes no more batches.
    pub(crate) fn is_sealed(&self) -> bool {
        self.sealed
    }

    /// Brings the file and the newest timestamp in line with `size`.
    fn finish_truncation(&mut self, files: &PartitionFiles) -> Result<()> {
        self.truncate_to_size(files)?;
        // Fsync, so that a power loss cannot mix truncated data with later appends.
        self.file(files)?.sync_data().context("syncing", &self.path(files))?;

        let last = self.indexes(files)?.times.last();
        self.newest = OnceLock::from(self.newest_after(files, last)?);
        Ok(())
    }

    /// The newest timestamp that a truncation to `offset` would leave.
    pub(crate) fn newest_below(&self, files: &PartitionFiles, offset: Offset) -> Result<TimeEntry> {
        let last = self.indexes(files)?.times.floor(files, offset - 1)?;

        let mut rest = self.clone();
        rest.size = self.locate(files, offset)?.map_or(self.size, |first| first.position);
        rest.remove_holes(&(rest.size..u64::MAX));
        rest.newest_after(files, last)
    }

    /// The newest timestamp when the time index ends with `last`.
    pub(crate) fn newest_after(&self, files: &PartitionFiles, last: Option<TimeEntry>) -> Result<TimeEntry> {
        let mut newest = last.unwrap_or(TimeEntry { timestamp: -1, offset: self.base_offset });

        // The index is sparse, so the batches after its last entry may be newer. A scan cannot cross a hole.
        let from = match last {
            _ if !self.holes.is_empty() => self.after_holes(Offset::MAX),
            Some(last) => self.locate(files, last.offset)?.map_or(0, |header| header.position),
            None => 0,
        };

        let mut scan = self.scan(files, from)?;
        while let Some(header) = self.next_header(files, &mut scan)? {
            if header.max_timestamp > newest.timestamp {
                newest = TimeEntry { timestamp: header.max_timestamp, offset: header.last_offset };
            }
        }
        Ok(newest)
    }

    fn truncate_aborted(&mut self, files: &PartitionFiles, offset: Offset) -> Result<()> {
        let Some(aborted) = &mut self.aborted else { return Ok(()) };
        aborted.truncate_to_offset(files, offset)?;
        if aborted.len() == 0 { self.reset_aborted(files) } else { Ok(()) }
    }
}
