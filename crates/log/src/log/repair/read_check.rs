//! Verifies the batches of a read before they are sent: checksums, lengths, offsets and leader epochs.
//!
//! A lookup trusts the headers that it passes, so a damaged one can make it skip a batch. The check therefore begins
//! before the fetch offset, at a batch that the offset index or an earlier check confirms. It ends with the last batch
//! of the slice, even if the slice has only a part of that.
//!
//! The check applies the scrubber's rules, and records its findings in the same way. A repeated lookup then stays out
//! of the damage.

use std::ops::Range;

use milena_types::Offset;
use parking_lot::Mutex;

use super::SegmentView;
use super::scrub::Flaws;
use crate::damage::DamageKind;
use crate::error::Result;
use crate::log::{Log, Slice};
use crate::scan::{Header, Step};

/// The batches that a read depends on, and that are not verified yet. [`Run`](Self::run) it without holding the log.
pub struct ReadCheck {
    /// The bounds of the read.
    offsets: Range<Offset>,
    parts: Vec<Part>,
}

/// The result of a [`ReadCheck`].
#[derive(Debug)]
pub enum ReadVerdict {
    /// The result of the lookup is valid.
    Confirmed,
    /// The lookup must be repeated. Has the file and the cause of each new damage.
    Refuted(Vec<String>),
}

/// The batches to check in one segment.
struct Part {
    view: SegmentView,
    /// The check includes the batch of this offset.
    offset: Offset,
    /// It also includes all later batches that begin below this position.
    end: u64,
    /// The last batch that needs no check.
    verified: Option<Header>,
}

/// What the check of a part has passed.
struct Passed {
    /// The offset at which it has begun.
    from: Offset,
    last: Option<Header>,
    flaws: Flaws,
}

impl Log {
    /// The check of a `slice` that was read within `offsets`. Without a slice, it checks the batches at both bounds,
    /// whose headers may have made the lookup fail. Does no I/O.
    pub fn begin_read_check(&self, offsets: Range<Offset>, slice: Option<&Slice>) -> ReadCheck {
        let mut parts = Vec::new();
        if let Some(slice) = slice {
            // The lookup has found no batch in the earlier segments, which damage can also cause.
            for segment in &self.segments[self.segment_at(offsets.start)..=self.segment_at(slice.segment)] {
                let is_last = segment.base_offset == slice.segment;
                let end = if is_last { slice.position + slice.len as u64 } else { segment.size };
                parts.extend(self.unverified_part(offsets.start.max(segment.base_offset), end));
            }
        } else {
            for offset in [offsets.start, offsets.end].into_iter().filter(|offset| *offset < self.log_end_offset) {
                parts.extend(self.unverified_part(offset, 0));
            }
        }
        ReadCheck { offsets, parts }
    }

    fn unverified_part(&self, offset: Offset, end: u64) -> Option<Part> {
        let segment = &self.segments[self.segment_at(offset)];
        let verified = self.recent.verified.last_from(segment.base_offset, offset);

        let is_verified = verified.is_some_and(|last| last.last_offset >= offset && last.end() >= end);
        if is_verified || segment.size == 0 || segment.hole_at(offset).is_some() {
            return None;
        }
        Some(Part { view: self.segment_view(offset), offset, end, verified })
    }

    /// Whether [`age_recent`](Self::age_recent) has yet to forget batches that a [`ReadCheck`] has verified.
    pub fn has_verified_batches(&self) -> bool {
        !self.recent.verified.is_empty()
    }
}

impl ReadCheck {
    /// Reads the batches, and records the result in the log. Holes are lost at once if the log `is_sole`, so that no
    /// reader waits for a repair. Blocks on disk I/O.
    ///
    /// # Errors
    /// [`LogError::Io`](crate::LogError::Io).
    pub fn run(self, log: &Mutex<Log>, is_sole: bool) -> Result<ReadVerdict> {
        for part in &self.parts {
            let passed = part.check();

            // A truncation or a swap in the meantime may be the cause of a flaw or an error.
            let mut log = log.lock();
            let Some(at) = log.index_of(&part.view) else {
                if passed.is_ok_and(|passed| passed.flaws.is_empty()) {
                    continue;
                }
                return Ok(ReadVerdict::Refuted(Vec::new()));
            };

            let Passed { from, last, mut flaws } = passed?;
            if let Some(last) = last.filter(|_| flaws.is_empty()) {
                log.recent.verified.add(part.view.offsets.start, from, last);
            }

            // A wrong epoch misleads no lookup, so it matters only in a batch that may be sent.
            flaws.disputed.retain(|batch| self.offsets.contains(&batch.last_offset));
            if !flaws.is_empty() {
                return Ok(ReadVerdict::Refuted(log.record_flaws(at, flaws, DamageKind::of_hole(is_sole))));
            }
        }
        Ok(ReadVerdict::Confirmed)
    }
}

impl Part {
    fn check(&self) -> Result<Passed> {
        let view = &self.view;
        // The readers' own handle keeps the kernel's readahead going from one fetch to the next.
        let file = &**view.segment.file(&view.files)?;

        let mut walk = view.walk_in_background(file);
        if let Some(batch) = self.verified {
            walk.pass(batch);
        } else {
            view.seek(file, &mut walk, self.offset, None)?;
        }
        if let Some(hole) = view.segment.hole_below(self.offset).filter(|hole| hole.bytes.end > walk.position) {
            walk.position = hole.bytes.end;
            walk.offsets.start = hole.offsets.end;
        }

        let mut passed = Passed { from: walk.offsets.start, last: None, flaws: Flaws::default() };
        while walk.position < self.end || walk.offsets.start <= self.offset {
            match view.reading(walk.next())? {
                Some(Step::Batch(batch)) => {
                    if view.reading(walk.is_disputed(&view.epochs))? {
                        passed.flaws.disputed.push(batch);
                    }
                    passed.last = Some(batch);
                }
                Some(Step::Hole(hole)) => passed.flaws.holes.push(hole),
                None => break,
            }
        }
        Ok(passed)
    }
}
