//! Resolves a fetch to a byte range of a segment file without reading any record data.
//!
//! A read finds two positions: the batch that holds the fetch offset, and the batch that holds the end offset.
//! Each comes from the cache of recent positions, or else from the offset index and a scan of batch headers.
//!
//! ```text
//! offsets   100..110   110..120     120..130     130..140
//! bytes     0..1000    1000..2000   2000..3000   3000..4000
//! ```
//!
//! A fetch of offset 115 with the high watermark at 130 gets the bytes 1000..3000. With a limit of 1500 bytes
//! it gets 1000..2500, which ends in a partial batch. A range also ends before known damage.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

use milena_io::File;
use milena_types::Offset;

use super::recent::{End, Recent, Start};
use super::{Log, LogView, Segment, segment_at};
use crate::error::{LogError, Result};
use crate::names::PartitionFiles;
use crate::scan::Hole;

/// A byte range of one segment file. It starts at a batch boundary, and its last batch may be partial.
#[derive(Debug, Clone)]
pub struct Slice {
    /// The segment's file. It stays readable after the segment is deleted.
    pub file: Arc<dyn File>,
    /// Where the first batch begins, bytes.
    pub position: u64,
    /// Length in bytes; never 0.
    pub len: usize,
    /// Base offset of the segment.
    pub segment: Offset,
    /// The bytes are not recent, and so count as uncached where the kernel cannot tell.
    pub cold: bool,
    /// Records that are unexpectedly missing before the first batch.
    pub missing: Option<Box<MissingRecords>>,
}

/// Records missing from a log because a file was lost, truncated or overwritten.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MissingRecords {
    /// The file that should contain or precede them.
    pub path: PathBuf,
    /// Its length, bytes.
    pub size: u64,
    /// The first offset that is known to be missing.
    pub from: Offset,
    /// The first offset present after the gap.
    pub to: Offset,
}

impl fmt::Display for MissingRecords {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { path, size, from, to } = self;
        write!(f, "the records from offset {from} to {to} (exclusive) are missing: {} has {size} bytes", path.display())
    }
}

impl Log {
    /// The range to read for `offset`, starting at the batch that holds it. The range is limited by `max_bytes`, the
    /// end of the segment and `end_offset` (exclusive: the high watermark, last stable offset or log end offset).
    ///
    /// With `at_least_one_batch`, the first batch is complete even if it exceeds `max_bytes`. Returns `None` if
    /// `offset` is at or past `end_offset`, or if the first batch does not fit.
    ///
    /// # Errors
    /// [`LogError::OffsetOutOfRange`](crate::LogError::OffsetOutOfRange) outside local log start to log end
    /// (inclusive), or a corrupt file.
    pub fn read(
        &self,
        offset: Offset,
        max_bytes: usize,
        end_offset: Offset,
        at_least_one_batch: bool,
    ) -> Result<Option<Slice>> {
        if offset < self.local_log_start_offset() || offset > self.log_end_offset {
            return Err(self.out_of_range(offset));
        }

        let read = Read {
            files: &self.files,
            segments: &self.segments,
            log_end: self.log_end_offset,
            recent: Some(&self.recent),
            compact: self.config.compact,
        };
        read.slice(offset, max_bytes, end_offset, at_least_one_batch)
    }

    /// The first recently appended offset. The batches from here on were verified on arrival, and are probably cached.
    /// At or past the log end offset if nothing is recent.
    ///
    /// An empty batch that was mirrored or replicated is never recent, so a read from memory need not look for one.
    #[inline]
    pub fn recent_from(&self) -> Offset {
        self.recent.from()
    }

    /// Ages the [recent](Self::recent_from) range: data appended before the previous call stops being recent, however
    /// little has followed. Batches that were [verified](Self::begin_read_check) before that call need a new check.
    pub fn age_recent(&mut self) {
        self.recent.age(self.log_end_offset);
    }
}

impl LogView {
    /// As [`Log::read`]. Also returns `None` if the view's subset of segments has no batch at or after `offset`.
    ///
    /// # Errors
    /// As [`Log::read`].
    pub fn read(
        &self,
        offset: Offset,
        max_bytes: usize,
        end_offset: Offset,
        at_least_one_batch: bool,
    ) -> Result<Option<Slice>> {
        if offset < self.local_log_start_offset {
            return Err(LogError::OffsetOutOfRange {
                offset,
                start: self.local_log_start_offset,
                end: self.end_offset,
            });
        }

        let read = Read {
            files: &self.files,
            segments: &self.segments,
            log_end: self.end_offset,
            recent: None,
            compact: self.config.compact,
        };
        read.slice(offset, max_bytes, end_offset, at_least_one_batch)
    }
}

/// The segments that a read can use.
struct Read<'l> {
    files: &'l PartitionFiles,
    segments: &'l [Segment],
    /// Exclusive end offset of `segments`.
    log_end: Offset,
    /// `None` when reading through a view.
    recent: Option<&'l Recent>,
    /// `cleanup.policy` includes `compact`, so offset gaps are expected.
    compact: bool,
}

/// The location of a batch.
struct BatchLocation {
    /// Index of its segment.
    at: usize,
    start: Start,
    /// Records missing before it.
    missing: Option<Box<MissingRecords>>,
}

impl Read<'_> {
    fn slice(
        &self,
        offset: Offset,
        max_bytes: usize,
        end_offset: Offset,
        at_least_one_batch: bool,
    ) -> Result<Option<Slice>> {
        let end_offset = end_offset.min(self.log_end);
        if offset >= end_offset {
            return Ok(None);
        }

        // A slice covers one segment. The reader gets the next one with its next fetch.
        let Some(BatchLocation { at, start, missing }) = self.find(offset)? else { return self.nothing_from(offset) };
        let mut end = self.end_position(at, end_offset)?;
        if let Some(hole) = self.segments[at].holes().iter().find(|hole| hole.bytes.end > start.position) {
            if hole.bytes.start <= start.position {
                return Err(self.corrupt(at, hole));
            }
            end = end.min(hole.bytes.start);
        }
        let available = end.saturating_sub(start.position);

        // Only the first batch must be whole, so the limit needs no search for a batch boundary.
        let limit = if start.size <= max_bytes as u64 {
            max_bytes as u64
        } else if at_least_one_batch {
            start.size
        } else {
            0
        };
        let len = available.min(limit).min(i32::MAX as u64) as usize;
        if len == 0 {
            return Ok(None);
        }

        let file = Arc::clone(self.segments[at].file(self.files)?);
        let cold = self.recent.is_none();
        Ok(Some(Slice { file, position: start.position, len, segment: start.segment, cold, missing }))
    }

    /// The first batch whose last offset is at or after `offset`, which is below the log end.
    fn find(&self, offset: Offset) -> Result<Option<BatchLocation>> {
        if let Some(start) = self.recent.and_then(|recent| recent.get(End::First, offset)) {
            return Ok(Some(BatchLocation { at: segment_at(self.segments, start.segment), start, missing: None }));
        }

        // If the offset is in a gap at the end of its segment, the next batch is in a later segment.
        let first = segment_at(self.segments, offset);
        for (at, segment) in self.segments.iter().enumerate().skip(first) {
            if let Some(hole) = segment.hole_at(offset.max(segment.base_offset)) {
                return Err(self.corrupt(at, hole));
            }
            if let Some((start, base_offset)) = self.locate(End::First, at, offset)? {
                let is_loss = base_offset > offset && !self.compact;
                let missing = if is_loss { Some(Box::new(self.missing(first, offset, base_offset))) } else { None };
                return Ok(Some(BatchLocation { at, start, missing }));
            }
        }
        Ok(None)
    }

    #[cold]
    fn corrupt(&self, at: usize, hole: &Hole) -> LogError {
        let path = self.segments[at].path(self.files);
        LogError::Corrupt { path, position: hole.bytes.start, reason: hole.reason.clone() }
    }

    fn missing(&self, at: usize, from: Offset, to: Offset) -> MissingRecords {
        let segment = &self.segments[at];
        MissingRecords { path: segment.path(self.files), size: segment.size, from, to }
    }

    /// Handles an offset below the log end that has no batch at or after it.
    fn nothing_from(&self, offset: Offset) -> Result<Option<Slice>> {
        // A view has only some of the segments, so the batch may be in a later one.
        if self.recent.is_none() {
            return Ok(None);
        }

        let missing = self.missing(self.segments.len() - 1, offset, self.log_end);
        let reason = missing.to_string();
        Err(LogError::Corrupt { path: missing.path, position: missing.size, reason })
    }

    /// The first batch of a segment whose last offset is at or after `offset`, and its base offset. For a legacy
    /// wrapper message, returns the segment's base offset as a lower bound.
    fn locate(&self, end: End, at: usize, offset: Offset) -> Result<Option<(Start, Offset)>> {
        let segment = &self.segments[at];
        let Some(header) = segment.locate(self.files, offset)? else { return Ok(None) };

        // The CRC does not cover the base offset, and a consumer would continue from a corrupt one.
        let limit = self.end_of(at);
        if matches!(end, End::First) && header.last_offset >= limit {
            let reason = format!("last offset {} where the segment ends at {limit}", header.last_offset);
            return Err(LogError::Corrupt { path: segment.path(self.files), position: header.position, reason });
        }

        let start = Start { offset, segment: segment.base_offset, position: header.position, size: header.size };
        if let Some(recent) = self.recent {
            recent.found(end, start);
        }

        let base_offset = if header.is_wrapper() { segment.base_offset } else { header.base_offset };
        Ok(Some((start, base_offset)))
    }

    /// Exclusive end offset of the segment at index `at`.
    fn end_of(&self, at: usize) -> Offset {
        self.segments.get(at + 1).map_or(self.log_end, |next| next.base_offset)
    }

    /// The byte position in the segment at index `at` where a read must stop to exclude `end_offset`.
    fn end_position(&self, at: usize, end_offset: Offset) -> Result<u64> {
        let segment = &self.segments[at];
        if end_offset >= self.end_of(at) {
            return Ok(segment.size);
        }

        let known = self.recent.and_then(|recent| recent.get(End::Last, end_offset));
        if let Some(start) = known.filter(|start| start.segment == segment.base_offset) {
            return Ok(start.position);
        }

        // The next intact batch is after the hole, so stopping at that batch would include the damaged bytes.
        if let Some(hole) = segment.hole_at(end_offset) {
            return Ok(hole.bytes.start);
        }

        let excluded = self.locate(End::Last, at, end_offset)?;
        Ok(excluded.map_or(segment.size, |(start, _)| start.position))
    }
}
