//! Writes and removes the [resume point](crate::resume) of an open log.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use milena_types::Offset;

use super::Log;
use super::flush::Shared;
use crate::error::{LogError, Result};
use crate::index::{OffsetEntry, TimeEntry};
use crate::names::{PartitionFiles, RESUME_POINT};
use crate::producers::{CapturedProducers, Producers};
use crate::resume::{Boundary, ResumePoint};
use crate::segment::{Segment, remove_if_exists};

/// A point with more producers than this must save [`SAVED_BYTES_PER_PRODUCER`] of scanning for each further one.
const FREE_PRODUCERS: usize = 1000;
const SAVED_BYTES_PER_PRODUCER: u64 = 1024;

/// A resume point at a former log end. Flush the log, [sync the indexes](Self::sync_indexes), checkpoint the recovery
/// point, and then [`write`](Self::write) it. Neither method needs the log's lock.
#[derive(Debug)]
pub struct PendingResumePoint {
    files: PartitionFiles,
    shared: Arc<Shared>,
    generation: u64,
    segment: Segment,
    end_offset: Offset,
    producers: CapturedProducers,
}

impl PendingResumePoint {
    /// An estimate of the memory that the point holds, bytes.
    pub fn size(&self) -> usize {
        let entries = self.segment.indexes(&self.files).map_or(0, |indexes| indexes.offsets.pending());
        size_of::<Self>() + entries * size_of::<(OffsetEntry, TimeEntry)>() + self.producers.size()
    }

    /// Fsyncs the segment's index files, which a flush skips while it is active. A sync of the file system also
    /// covers them.
    ///
    /// # Errors
    /// [`LogError::Io`]. A failed fsync poisons the log.
    pub fn sync_indexes(&self) -> Result<()> {
        let files = &self.files;
        let indexes = self.segment.indexes(files)?;
        let synced = indexes.offsets.sync_written(files).and_then(|()| indexes.times.sync_written(files));
        let synced = synced.and_then(|()| self.segment.aborted().map_or(Ok(()), |aborted| aborted.sync_written(files)));

        if synced.as_ref().is_err_and(|error| !error.is_out_of_files() && !error.is_not_found()) {
            self.shared.poisoned.store(true, Ordering::Release);
        }
        synced
    }

    /// Stage *resume*. Does nothing if the log was truncated, compacted, repaired, renamed or closed meanwhile.
    ///
    /// # Errors
    /// The segment can't be read, or the file can't be written. The log is unaffected.
    pub fn write(self) -> Result<()> {
        let Self { files, shared, segment, .. } = &self;
        let last = match segment.last_header(files) {
            // A file that was closed meanwhile is reopened by its name, which may belong to a compacted copy by now.
            Err(LogError::Corrupt { .. }) => None,
            read => read?,
        };
        let Some(last) = last.filter(|last| last.last_offset + 1 == self.end_offset) else { return Ok(()) };

        let cache_id = shared.cache_id.get_or_init(|| files.disk.cache_id(&files.dir).unwrap_or_default());
        let content = ResumePoint::format(files, segment, &last, &self.producers.encode(), cache_id)?;

        // A truncation takes the gate before it removes the point, so it either supersedes this write or sees
        // its result.
        let gate = shared.gate.lock();
        if self.generation < gate.generation || shared.poisoned.load(Ordering::Acquire) {
            return Ok(());
        }

        let written = ResumePoint::write(files, &content);
        // After a failure the point is due again, and a truncation must still remove what is in the file.
        let position = if written.is_ok() { segment.size } else { 0 };
        *shared.resume_point.lock() =
            Some(Boundary { segment: segment.base_offset, position, next_offset: self.end_offset });
        written
    }
}

impl Log {
    /// The bytes of the active segment that a new resume point would spare the next recovery; 0 if none is worthwhile.
    pub fn bytes_since_resume_point(&self) -> u64 {
        let active = self.active();
        let point = self.shared.resume_point.lock().filter(|point| point.segment == active.base_offset);
        let bytes = active.size.saturating_sub(point.map_or(0, |point| point.position));
        let cost = self.producers.len().saturating_sub(FREE_PRODUCERS) as u64 * SAVED_BYTES_PER_PRODUCER;
        if bytes >= cost && self.can_resume() { bytes } else { 0 }
    }

    fn can_resume(&self) -> bool {
        let is_damaged = self.damage().any(|damage| damage.prevents_resume(self.active().base_offset));
        !is_damaged && self.active().holes().is_empty() && self.rollback.is_empty() && !self.is_poisoned()
    }

    /// Captures the state at the log end. `None` if the active segment has less than `min_bytes`, or if the log
    /// [needs no new point](Self::bytes_since_resume_point).
    ///
    /// # Errors
    /// [`LogError::Io`] if the indexes can't be loaded.
    pub fn begin_resume_point(&self, min_bytes: u64) -> Result<Option<PendingResumePoint>> {
        // A close trims the file, which the old point would take for a foreign write.
        let is_due =
            if self.closed { !self.is_as_closed() && self.can_resume() } else { self.bytes_since_resume_point() > 0 };
        if !is_due || self.active().size < min_bytes {
            return Ok(None);
        }

        // Load the indexes under the lock. Later, their files may have the entries of further batches.
        let segment = self.active().clone();
        segment.indexes(&self.files)?;

        Ok(Some(PendingResumePoint {
            files: self.files.clone(),
            shared: Arc::clone(&self.shared),
            generation: self.flushes.generation(),
            segment,
            end_offset: self.log_end_offset,
            producers: self.producers.capture(),
        }))
    }

    /// Call before the batches from `offset` on change. Voids their entries in the journal, supersedes the flushes in
    /// flight, and removes a resume point above the offset. The next flush makes that durable before the recovery point
    /// can vouch for it again.
    pub(super) fn invalidate_from(&mut self, offset: Offset) -> Result<()> {
        if offset < self.log_end_offset {
            self.stop_journaling()?;
        }
        self.supersede_flushes();
        self.flushes.rewriting_from(offset);

        let mut point = self.shared.resume_point.lock();
        if point.is_some_and(|point| point.next_offset > offset) {
            remove_if_exists(&self.files, &self.files.dir.join(RESUME_POINT))?;
            self.flushes.names_changed();
            *point = None;
        } else if let Some(point) = &mut *point {
            // A new one is due, because the file's modification time changes.
            point.position = 0;
        }
        Ok(())
    }

    /// The offset of the resume point and the producer state there, if it is in the active segment.
    pub(super) fn resumed_producers(&self) -> Option<(Offset, Producers)> {
        let point = ResumePoint::read(&self.files)?;
        let (_, producers) = point.resume(&self.files, self.active())?;
        Some((point.boundary.next_offset, producers))
    }
}
