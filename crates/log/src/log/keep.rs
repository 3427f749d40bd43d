//! Records that a leader may lack: a read to compare them, and a truncation that quarantines them in `.cut`
//! files, because they may be the last copy.

use milena_io::FileExt;
use milena_types::Offset;

use super::Log;
use crate::error::{IoContext, Result};
use crate::kept::{keep_segment, keep_tail};
use crate::segment::Segment;

impl Log {
    /// The bytes of the first batch that ends after `offset`, unless there is none or it cannot be read.
    pub fn read_batch(&self, offset: Offset) -> Option<Vec<u8>> {
        let slice = self.read(offset, 1, self.log_end_offset(), true).ok()??;
        let mut bytes = vec![0; slice.len];
        slice.file.read_exact_at(&mut bytes, slice.position).ok()?;
        Some(bytes)
    }

    /// As [`truncate_to`](Self::truncate_to), but the removed batches are quarantined in `.cut` files.
    ///
    /// # Errors
    /// As `truncate_to`. If there is no space for the copy, the log is unchanged.
    pub fn truncate_committed(&mut self, offset: Offset) -> Result<bool> {
        self.writable()?;
        let offset = self.before_holes(offset);
        let at = self.segment_at(offset);

        // The segment that is divided needs a copy of its end. The later ones are only renamed.
        let segment = &self.segments[at];
        if let Some((position, base_offset)) = self.first_removed(segment, offset)? {
            let remaining = Segment::existing(segment.base_offset, position);
            keep_tail(&self.files, &remaining, segment.size, base_offset, true)?;
        }
        self.quarantine_segments_after(at).inspect_err(|_| self.poison())?;

        self.truncate_to(offset)
    }

    /// The bytes that [`truncate_committed`](Self::truncate_committed) copies; the whole segment if it can't be read.
    pub fn bytes_to_keep(&self, offset: Offset) -> u64 {
        let offset = self.before_holes(offset);
        let segment = &self.segments[self.segment_at(offset)];
        match self.first_removed(segment, offset) {
            Ok(Some((position, _))) => segment.size - position,
            Ok(None) => 0,
            Err(_) => segment.size,
        }
    }

    /// The position and the offset at which a truncation to `offset` divides its segment.
    fn first_removed(&self, segment: &Segment, offset: Offset) -> Result<Option<(u64, Offset)>> {
        Ok(match segment.hole_at(offset) {
            Some(hole) => Some((hole.bytes.start, hole.offsets.start)),
            None => segment.locate(&self.files, offset)?.map(|batch| (batch.position, batch.base_offset)),
        })
    }

    /// Renames the newest first, so that a crash leaves no gap.
    fn quarantine_segments_after(&mut self, at: usize) -> Result<()> {
        self.stop_journaling()?;
        self.supersede_flushes();
        while self.segments.len() > at + 1 {
            keep_segment(&self.files, self.active())?;
            self.segments.pop();
        }
        self.files.disk.sync_dir(&self.files.dir).context("syncing", &self.files.dir)
    }
}
