//! Makes a log's batches durable in their segments, and no more than that. Recovery rebuilds the leader epochs and the
//! indexes, so the recovery point does not move.

use std::sync::Arc;

use milena_types::Offset;

use super::{Flush, Log};
use crate::error::{LogError, Result};
use crate::overwrite::Overwrite;
use crate::resume::Boundary;

/// Stages *data* and *names* of a flush. Call [`sync`](Self::sync) without holding the log, or sync the file system
/// of a log that [allows it](Log::is_on_parent_file_system). Then call [`Log::synced`].
#[derive(Debug)]
pub struct InPlaceSync {
    flush: Flush,
    bytes: u64,
}

impl InPlaceSync {
    /// The size of the batches that were not durable, bytes.
    pub fn batch_bytes(&self) -> u64 {
        self.bytes
    }

    /// Blocks on disk I/O.
    ///
    /// # Errors
    /// As [`Flush::sync`].
    pub fn sync(&self) -> Result<()> {
        self.flush.sync()
    }
}

impl Log {
    /// The batches below this offset survive a power loss, in their segments or in the journal.
    #[inline]
    pub fn durable_to(&self) -> Offset {
        self.flushes.durable_end().next_offset
    }

    /// Prepares a sync of all batches.
    ///
    /// # Errors
    /// As [`begin_flush`](Self::begin_flush).
    pub fn begin_sync(&mut self) -> Result<InPlaceSync> {
        self.writable()?;

        let start = self.flushes.durable_end();
        let scope = self.flushes.begin_batches(self.end_boundary());
        let mut sync = InPlaceSync { flush: self.flush_of(scope), bytes: 0 };

        // A rolled segment counts even if its batches are durable: it may have been journaled, or trimmed since.
        let first = self.segment_at(start.next_offset - 1);
        for (at, segment) in self.segments.iter().enumerate().skip(first) {
            if segment.base_offset >= start.segment && self.has_unsynced_data(at) {
                sync.flush.data.push((segment.path(&self.files), Arc::clone(segment.file(&self.files)?)));
                sync.bytes += segment.size - if segment.base_offset == start.segment { start.position } else { 0 };
            }
        }
        Ok(sync)
    }

    /// Records a completed sync, unless the log was truncated, replaced or poisoned meanwhile.
    pub fn synced(&mut self, InPlaceSync { flush, .. }: &InPlaceSync) {
        if self.is_current(flush) && !self.is_poisoned() {
            self.flushes.complete_batches(&flush.scope);
        }
    }

    /// Call after a recovery, before anything is synced: writes the batches from `offset` on again.
    ///
    /// After a failed fsync, Linux keeps the unwritten pages as clean ones. Recovery finds their batches valid, and a
    /// later fsync succeeds without writing them.
    ///
    /// # Errors
    /// [`LogError::Io`].
    pub fn rewrite_from(&self, offset: Offset) -> Result<()> {
        if offset >= self.log_end_offset {
            return Ok(());
        }

        for segment in &self.segments[self.segment_at(offset)..] {
            // The clone closes its files again.
            let segment = segment.clone();
            let start = match segment.locate(&self.files, offset) {
                Ok(Some(batch)) if segment.holes().is_empty() => batch.position,
                Ok(None) => continue,
                Ok(Some(_)) | Err(LogError::Corrupt { .. }) => 0,
                Err(error) => return Err(error),
            };

            let file = Overwrite::open(&*self.files.disk, segment.path(&self.files))?;
            file.repeat_from(start)?;
            file.finish()?;
        }
        Ok(())
    }

    pub(in crate::log) fn end_boundary(&self) -> Boundary {
        let active = self.active();
        Boundary { segment: active.base_offset, position: active.size, next_offset: self.log_end_offset }
    }
}
