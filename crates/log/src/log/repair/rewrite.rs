//! Applies a patch: writes each affected segment anew, with its indexes, and swaps it in.

use std::io::IoSlice;
use std::ops::Range;
use std::path::PathBuf;

use milena_io::File;
use milena_types::Offset;
use parking_lot::{Mutex, MutexGuard};

use super::{Patch, SegmentView};
use crate::cleaned_segments::remove_cleaned_segments;
use crate::damage::{DamageKind, overlap};
use crate::error::{IoContext, LogError, Result};
use crate::kept::keep_bytes;
use crate::log::{Log, SegmentSizes, Target};
use crate::names::{CLEANED, SWAP};
use crate::scan::{Header, Hole, Step, Window, check_batch};
use crate::segment::remove_if_exists;

/// Bytes copied at once.
const COPY_BYTES: u64 = 256 << 10;

/// The broker's side of a repair.
pub trait RepairHost {
    /// Returns false to abort the repair.
    fn should_continue(&self) -> bool;

    /// Called before each write to a new segment. Returns false to abort the repair.
    fn may_write(&self, _bytes: u64) -> bool {
        true
    }

    /// Schedules replaced files for deletion.
    fn remove_later(&self, files: Vec<PathBuf>);
}

impl Patch {
    /// The bytes that [`apply`](Self::apply) writes at most, besides indexes. The old segments stay until their
    /// deletion.
    pub fn bytes_to_apply(&self, log: &Log) -> u64 {
        let affected =
            log.segment_at(self.offsets.start)..=log.segment_at(self.offsets.start.max(self.offsets.end - 1));
        let copied = affected.filter(|at| !self.replaces(&(log.segments[*at].base_offset..log.segment_end(*at))));
        self.size + copied.map(|at| log.segments[at].size).sum::<u64>()
    }

    /// Whether the patch covers all offsets of a segment, so that nothing is copied from the old file.
    fn replaces(&self, segment: &Range<Offset>) -> bool {
        self.size > 0 && self.offsets.start <= segment.start && segment.end <= self.offsets.end
    }

    /// Replaces the patch's offsets in the log. An empty patch rewrites the segment at its offset. The segments
    /// must be finished and flushed.
    ///
    /// # Errors
    /// [`LogError::Interrupted`], or [`LogError::Io`]. The damage then stays recorded.
    pub fn apply(mut self, log: &Mutex<Log>, host: &dyn RepairHost) -> Result<()> {
        let mut locked = self.lock(log)?;
        // Aborts a cleaning, which uses the same file names.
        locked.invalidate_from(Offset::ZERO)?;
        self.version = locked.version();

        // Record the change before any file is replaced, so that the replay is still due after a crash.
        let start = locked.segments[locked.segment_at(self.offsets.start)].base_offset;
        let end = locked.segment_end(locked.segment_at(self.offsets.start.max(self.offsets.end - 1)));
        if self.adds_gaps() {
            // Tombstones may have expired on the other replica.
            let expired_to = if self.is_given_up { Offset::ZERO } else { self.offsets.end };
            let compacted = locked.compacted().after_rewrite(end, expired_to);
            locked.set_compacted(compacted)?;
            remove_cleaned_segments(&self.files)?;
        }
        locked.damage.add(start..end, DamageKind::Restored);
        locked.save_damage()?;
        drop(locked);

        self.remove_cleaned()?;
        if let Err(error) = self.rewrite_all(log, host, start..end) {
            _ = self.remove_cleaned();
            return Err(error);
        }

        // A hole may have hidden the start of an epoch, which the patch's batches show.
        let mut log = self.lock(log)?;
        let log_start = log.log_start_offset;
        if self.overrules_epochs {
            for entry in self.epochs.entries() {
                log.epochs.overwrite(entry.start_offset..self.offsets.end, entry.epoch);
            }
        }
        log.epochs.merge(&self.epochs);
        log.epochs.truncate_from_start(log_start);

        // Forget the damage that is repaired. Only a fresh copy clears a stale range, and the restored range
        // stays until its replay.
        let is_copy = self.damage.kind == DamageKind::Stale;
        log.damage.subtract(&self.offsets, |kind| !kind.is_local() && (is_copy || kind != DamageKind::Stale));
        log.damage.subtract(&(start..end), |kind| kind == DamageKind::Files);
        if self.damage.kind == DamageKind::Lost && self.size == 0 {
            log.damage.add(self.offsets(), DamageKind::Lost);
        }

        // The repair itself is done, so a full disk must not fail it.
        if self.adds_gaps()
            && let Err(error) = log.list_rewritten()
            && !error.is_disk_full()
        {
            return Err(error);
        }
        Ok(())
    }

    fn lock<'l>(&self, log: &'l Mutex<Log>) -> Result<MutexGuard<'l, Log>> {
        let log = log.lock();
        if !log.is_version(&self.version) {
            return Err(LogError::Interrupted);
        }
        Ok(log)
    }

    /// Removes leftover `.cleaned` files, because startup would discard a `.swap` file that follows one of them.
    fn remove_cleaned(&self) -> Result<()> {
        let dir = &self.files.dir;
        let entries = self.files.disk.list(dir).context("listing", dir)?;

        // After a failed swap, the `.cleaned` files show startup that the `.swap` files are incomplete.
        if !entries.iter().any(|entry| entry.name.ends_with(SWAP)) {
            for entry in entries.iter().filter(|entry| entry.name.ends_with(CLEANED)) {
                remove_if_exists(&self.files, &dir.join(&entry.name))?;
            }
        }
        self.files.disk.sync_dir(dir).context("syncing", dir)
    }

    /// Rewrites the segments with these offsets, oldest first.
    fn rewrite_all(&self, log: &Mutex<Log>, host: &dyn RepairHost, mut offsets: Range<Offset>) -> Result<()> {
        let mut position = 0;
        while !offsets.is_empty() {
            let locked = self.lock(log)?;
            let view = locked.segment_view(offsets.start);
            if view.offsets.start != offsets.start {
                return Err(LogError::Interrupted);
            }
            let max_size = locked.config.segment_bytes.max(view.segment.size);
            let target = locked.new_target(offsets.start)?;
            drop(locked);

            let mut rewrite =
                Rewrite { patch: self, log, host, view: &view, target, max_size, unwritten: 0..0, holes: Vec::new() };
            rewrite.run(&mut position)?;
            offsets.start = view.offsets.end;
        }
        Ok(())
    }
}

/// The rewrite of one segment.
struct Rewrite<'r> {
    patch: &'r Patch,
    log: &'r Mutex<Log>,
    host: &'r dyn RepairHost,
    view: &'r SegmentView,
    target: Target,
    max_size: u64,
    /// Bytes of the current source file that the target has noted.
    unwritten: Range<u64>,
    /// The damage that remains, with its new positions.
    holes: Vec<Hole>,
}

impl Rewrite<'_> {
    /// Merges the old segment with the patch in offset order, and swaps the result in. Advances `position` in
    /// the patch's file.
    fn run(&mut self, position: &mut u64) -> Result<()> {
        let view = self.view;
        let patched = self.patch.offsets();
        if !self.patch.replaces(&view.offsets)
            && let Some(file) = view.file()?
        {
            let mut walk = view.walk(&*file);
            while let Some(step) = view.reading(walk.next())? {
                let start = match &step {
                    Step::Batch(batch) => batch.last_offset,
                    Step::Hole(hole) => hole.offsets.start,
                };
                // The patch goes before the first batch or hole that follows it.
                if start >= patched.end && *position < self.patch.size {
                    self.write(&*file)?;
                    self.copy_patch(position)?;
                }

                match step {
                    // The patch has its own copy of this batch.
                    Step::Batch(_) if patched.contains(&start) && !self.patch.is_given_up => {}
                    Step::Batch(batch) => self.copy_batch(&*file, &batch)?,
                    Step::Hole(hole) => self.pass_hole(&*file, hole)?,
                }
            }
            self.write(&*file)?;
        } else {
            self.record_missing(&view.offsets)?;
        }

        // The patch is still to be copied if nothing in the old segment has followed it.
        self.copy_patch(position)?;
        self.swap(view.offsets.end)
    }

    /// Durably records the offsets that the patch does not restore, because the new segment will not show their loss.
    fn record_missing(&self, offsets: &Range<Offset>) -> Result<()> {
        let mut log = self.patch.lock(self.log)?;
        log.damage.add(offsets.start..offsets.end.min(self.patch.offsets.start), DamageKind::Missing);
        log.damage.add(offsets.start.max(self.patch.offsets.end)..offsets.end, DamageKind::Missing);
        log.save_damage()
    }

    /// Leaves out a hole that has no offsets or that overlaps the patch. Any other hole is copied as it is.
    fn pass_hole(&mut self, file: &dyn File, hole: Hole) -> Result<()> {
        self.record_missing(&hole.offsets)?;

        if hole.offsets.is_empty() {
            // Segments overlap if they were copied during a compaction, and the next one may lack these batches.
            let first = check_batch(&mut Window::new(file, hole.bytes.end), hole.bytes.start, hole.bytes.end);
            if let Ok(Ok(batch)) = self.view.reading(first) {
                keep_bytes(&self.view.files, &self.view.segment, hole.bytes, batch.base_offset)?;
            }
            return Ok(());
        }

        if overlap(&hole.offsets, &self.patch.offsets) {
            // No replica has these records, so their damaged bytes are quarantined.
            if self.patch.damage.kind == DamageKind::Lost && !hole.bytes.is_empty() {
                keep_bytes(&self.view.files, &self.view.segment, hole.bytes, hole.offsets.start)?;
            }
            return Ok(());
        }

        let bytes = self.target.note_unindexed(hole.bytes.end - hole.bytes.start);
        self.copy(file, hole.bytes.clone())?;
        self.holes.push(Hole { bytes, ..hole });
        Ok(())
    }

    /// Copies the patch's batches from `position` on that belong to this segment.
    fn copy_patch(&mut self, position: &mut u64) -> Result<()> {
        let patch = self.patch;
        let Some(file) = patch.file.as_deref() else { return Ok(()) };

        let mut window = Window::new(file, patch.size);
        while *position < patch.size {
            let batch = check_batch(&mut window, *position, patch.size).context_at("reading", || patch.path())?;
            let batch =
                batch.map_err(|reason| LogError::Corrupt { path: patch.path(), position: *position, reason })?;
            if batch.last_offset >= self.view.offsets.end {
                break;
            }

            let size = self.target.size() + (self.unwritten.end - self.unwritten.start);
            // A crash between the two swaps must lose none of the segment's own batches.
            let may_split = size > 0 && patch.offsets.end >= self.view.offsets.end && !batch.is_wrapper();
            if may_split && size + batch.size > self.max_size {
                self.write(file)?;
                self.swap(batch.base_offset)?;
                self.target = patch.lock(self.log)?.new_target(batch.base_offset)?;
            }

            if batch.base_offset >= self.view.offsets.start {
                self.copy_batch(file, &batch)?;
            }
            *position = batch.end();
        }
        self.write(file)
    }

    fn copy_batch(&mut self, file: &dyn File, batch: &Header) -> Result<()> {
        self.target.note_header(batch.last_offset, batch.max_timestamp, batch.size)?;
        self.copy(file, batch.position..batch.end())
    }

    /// Queues bytes of `file`, so that adjacent batches share one write. Call [`write`](Self::write) before
    /// changing to another file.
    fn copy(&mut self, file: &dyn File, bytes: Range<u64>) -> Result<()> {
        if self.unwritten.end != bytes.start || bytes.end - self.unwritten.start > COPY_BYTES {
            self.write(file)?;
            self.unwritten.start = bytes.start;
        }
        self.unwritten.end = bytes.end;
        Ok(())
    }

    /// Copies the queued bytes from `file` to the target.
    fn write(&mut self, file: &dyn File) -> Result<()> {
        while !self.unwritten.is_empty() {
            let len = COPY_BYTES.min(self.unwritten.end - self.unwritten.start);
            if !self.host.should_continue() || !self.host.may_write(len) {
                return Err(LogError::Interrupted);
            }

            // A hole may reach past the end of the file, and is then filled with zeros.
            let mut bytes = vec![0; len as usize];
            self.view.reading(file.read_at(&mut bytes, self.unwritten.start))?;
            self.target.write(&[IoSlice::new(&bytes)])?;
            self.unwritten.start += bytes.len() as u64;
        }
        Ok(())
    }

    /// Swaps in the target, which ends at `end`. The new segment keeps the old transaction index until the
    /// replay.
    fn swap(&mut self, end: Offset) -> Result<()> {
        let SegmentView { files, segment, .. } = self.view;
        let base_offset = self.target.base_offset();
        let is_first = base_offset == segment.base_offset;

        // An invalid entry would poison the log after the swap.
        let mut aborted = if is_first { self.view.aborted()?.unwrap_or_default() } else { Vec::new() };
        let mut previous = base_offset - 1;
        aborted.retain(|entry| {
            let is_valid = entry.is_valid(previous, end);
            if is_valid {
                previous = entry.last_offset;
            }
            is_valid
        });
        self.target.add_aborted(files, &aborted)?;

        let modified_ms = files.disk.modified_ms(&segment.path(files));
        let modified_ms = modified_ms.unwrap_or_else(|_| self.log.lock().active_since_ms);
        self.target.finish(modified_ms)?;

        // If the segment was split, its first part has replaced the old files, and the later parts replace
        // nothing.
        let replaced = is_first.then_some(SegmentSizes { base_offset, size: segment.size, index: 0, time_index: 0 });
        let mut deleted = Vec::new();
        let mut log = self.patch.lock(self.log)?;
        let swapped = log.swap_in(&self.patch.version, &self.target, replaced.as_slice(), &mut deleted);
        if matches!(swapped, Ok(true)) {
            let at = log.segment_at(base_offset);
            for hole in self.holes.drain(..) {
                log.segments[at].add_hole(hole);
            }
        }
        drop(log);

        self.host.remove_later(deleted);
        if !swapped? {
            return Err(LogError::Interrupted);
        }
        files.disk.sync_dir(&files.dir).context("syncing", &files.dir)
    }
}
