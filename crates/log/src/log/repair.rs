//! The log's side of a repair: it records damage, and keeps readers out of it.
//!
//! A repair collects another replica's batches in a [`Patch`], rewrites the affected segments as compaction does, and
//! [replays](replay_restored) the transactions. The damage checkpoint names the range until the last step is durable.
//!
//! For a corrupt batch with the offsets 120..130, in a segment with the offsets 100..200:
//!
//! ```text
//! step                                  recorded damage
//! the scrubber finds the hole           120..130 missing
//! a patch collects the batch            120..130 missing
//! the segment is rewritten              120..130 missing, 100..200 restored
//! the patch is applied                  100..200 restored
//! the replay ends, the caller flushes   none
//! ```

mod epochs;
mod indexes;
mod markers;
mod patch;
mod read_check;
mod replay;
mod rewrite;
mod scrub;

use std::ops::Range;
use std::sync::Arc;

use milena_io::File;
use milena_types::Offset;

pub use epochs::{BatchCopy, correct_epochs};
pub use indexes::rebuild_segment_indexes;
pub use markers::may_hold_marker;
pub use patch::{Accepted, Patch};
pub use read_check::{ReadCheck, ReadVerdict};
pub use replay::replay_restored;
pub use rewrite::RepairHost;
pub use scrub::{ScrubCursor, Scrubbed, scrub};

use super::{Log, LogVersion};
use crate::damage::{Damage, DamageKind};
use crate::epochs::EpochCache;
use crate::error::{IoContext, LogError, Result};
use crate::names::PartitionFiles;
use crate::scan::{Header, Hole, Step, Walk, Window};
use crate::segment::Segment;

/// A segment that is read without the log's lock.
#[derive(Clone)]
pub(super) struct SegmentView {
    pub(super) files: PartitionFiles,
    pub(super) segment: Segment,
    pub(super) offsets: Range<Offset>,
    pub(super) epochs: EpochCache,
    version: LogVersion,
    /// The log's count of replaced segments.
    swaps: u64,
}

impl SegmentView {
    pub(super) fn walk<'v>(&'v self, file: &'v dyn File) -> Walk<'v> {
        self.walk_through(Window::new(file, self.segment.size))
    }

    pub(super) fn walk_in_background<'v>(&'v self, file: &'v dyn File) -> Walk<'v> {
        self.walk_through(Window::in_background(file))
    }

    fn walk_through<'v>(&'v self, window: Window<'v>) -> Walk<'v> {
        Walk::new(window, self.segment.size, self.offsets.clone())
    }

    /// `None` if the file was removed, and the log does not hold it open.
    fn file(&self) -> Result<Option<Arc<dyn File>>> {
        let opened = self.segment.file(&self.files).and_then(|file| {
            self.reading(file.len())?;
            Ok(Arc::clone(file))
        });
        match opened {
            Err(error) if error.is_missing_data() => Ok(None),
            opened => opened.map(Some),
        }
    }

    /// The next batch of a walk that tolerates neither a hole nor a disputed epoch.
    pub(super) fn next_verified(&self, walk: &mut Walk<'_>) -> Result<Option<Header>> {
        match self.reading(walk.next())? {
            Some(Step::Hole(hole)) => Err(self.corrupt(hole)),
            Some(Step::Batch(batch)) if self.reading(walk.is_disputed(&self.epochs))? => {
                let reason = format!("a wrong leader epoch at offset {}", batch.base_offset);
                Err(LogError::Corrupt { path: self.segment.path(&self.files), position: batch.position, reason })
            }
            Some(Step::Batch(batch)) => Ok(Some(batch)),
            None => Ok(None),
        }
    }

    fn corrupt(&self, hole: Hole) -> LogError {
        LogError::Corrupt { path: self.segment.path(&self.files), position: hole.bytes.start, reason: hole.reason }
    }

    pub(super) fn reading<T>(&self, result: std::io::Result<T>) -> Result<T> {
        result.context_at("reading", || self.segment.path(&self.files))
    }
}

impl Log {
    /// The damaged ranges that reach above the log start offset.
    pub fn damage(&self) -> impl Iterator<Item = &Damage> {
        self.damage.iter().filter(|damage| damage.offsets.end > self.local_log_start_offset())
    }

    /// Whether a repair is [pending](DamageKind::is_pending).
    pub fn awaits_repair(&self) -> bool {
        self.damage().any(|damage| damage.kind.is_pending())
    }

    /// Records a damaged range, in memory.
    pub fn add_damage(&mut self, offsets: Range<Offset>, kind: DamageKind) {
        self.damage.add(offsets, kind);
    }

    /// Changes the kind of a range or forgets it, in memory. Returns whether the log still had it.
    pub fn reclassify(&mut self, damage: &Damage, kind: Option<DamageKind>) -> bool {
        self.damage.reclassify(damage, kind)
    }

    /// Writes the damage checkpoint, if it has changed.
    ///
    /// # Errors
    /// [`LogError::Io`], or the log is closed.
    pub fn save_damage(&mut self) -> Result<()> {
        self.damage.truncate_from_start(self.local_log_start_offset());
        if !self.damage.is_saved() {
            self.check_open()?;
            self.damage.save(&self.files)?;
        }
        Ok(())
    }

    /// Whether the log shows signs of transactions.
    pub fn has_transactions(&self) -> bool {
        self.segments.iter().any(|segment| segment.aborted().is_some())
            || self.producers().any(|state| state.coordinator_epoch >= 0 || state.current_txn_first_offset.is_some())
    }

    /// When the last record was written, ms since 1970: its timestamp, unless its file is older. `None` without
    /// records.
    ///
    /// # Errors
    /// [`LogError::Io`].
    pub fn last_written_ms(&self) -> Result<Option<i64>> {
        let Some(last) = self.segments.iter().rfind(|segment| segment.size > 0) else { return Ok(None) };
        Ok(Some(last.newest(&self.files)?.timestamp.min(last.written_ms(&self.files)?)))
    }

    /// Rolls the active segment if it begins below `offset`, because only a finished segment can be replaced.
    ///
    /// # Errors
    /// As [`roll`](Self::roll).
    pub fn roll_below(&mut self, offset: Offset, now_ms: i64) -> Result<()> {
        self.writable()?;
        if self.active().base_offset < offset {
            self.roll_to(self.log_end_offset, now_ms)?;
        }
        Ok(())
    }

    /// Lowers the offset of a truncation, so that the log does not end in a hole.
    pub fn before_holes(&self, mut offset: Offset) -> Offset {
        let holes = || self.damage().filter(|it| matches!(it.kind, DamageKind::Missing | DamageKind::Torn));
        while let Some(hole) = holes().find(|hole| hole.offsets.contains(&(offset - 1))) {
            offset = hole.offsets.start;
        }
        offset
    }

    /// A view of the segment that would hold `offset`. Does no I/O.
    pub(super) fn segment_view(&self, offset: Offset) -> SegmentView {
        let at = self.segment_at(offset);
        SegmentView {
            files: self.files.clone(),
            segment: self.segments[at].clone(),
            offsets: self.segments[at].base_offset..self.segment_end(at),
            epochs: self.epochs.clone(),
            version: self.version(),
            swaps: self.swaps,
        }
    }

    /// The index of a view's segment; `None` if it may have been truncated, replaced or removed.
    pub(super) fn index_of(&self, view: &SegmentView) -> Option<usize> {
        let at = self.segments.binary_search_by_key(&view.offsets.start, |segment| segment.base_offset).ok()?;
        (self.is_version(&view.version) && self.swaps == view.swaps && !self.is_poisoned()).then_some(at)
    }
}
