//! Segment recovery: validates every batch and rebuilds the indexes. Uses one bounded buffer, whatever the length
//! fields claim.
//!
//! Without a [`Tolerance`], a segment ends before its first invalid batch. With one, recovery passes damage that
//! begins among the committed records, because another replica can repair it.
//!
//! For example, the last segment has batches at offsets 0, 10 and 20, and the second fails its checksum. If the
//! offsets below 30 are committed, 10 to 19 become a hole and the third batch stays. If only those below 10 are, the
//! segment ends at offset 10.

use milena_types::Offset;

use crate::epochs::EpochCache;
use crate::error::{IoContext, Result};
use crate::index::{Index, OffsetEntry, TimeEntry};
use crate::names::PartitionFiles;
use crate::producers::{ProducerBatch, Producers};
use crate::resume::Prefix;
use crate::scan::{Header, Hole, Step, Walk, Window, check_batch, end_transaction, peek_base_offset};
use crate::segment::{Indexes, Segment};

/// The result of recovering a segment.
#[derive(Debug)]
pub(crate) struct RecoveredSegment {
    /// Offset after the last valid batch; the base offset of an empty segment.
    pub(crate) next_offset: Offset,
    /// Bytes of valid batches.
    pub(crate) valid: u64,
    /// Bytes read.
    pub(crate) read: u64,
    /// Why reading stopped before the end of the file.
    pub(crate) reason: Option<String>,
    /// Offsets are missing between or inside batches, so the segment was compacted. A legacy wrapper of several
    /// messages also counts, because its header has no base offset.
    pub(crate) has_gaps: bool,
    /// The last valid batch is of format 0 or 1. Avoid needless truncation then: the file's modification time may serve
    /// as its records' age.
    pub(crate) ends_with_legacy: bool,
    /// The leading bytes that were not read.
    skipped: u64,
}

impl RecoveredSegment {
    /// The state after `last_batch`, or at the segment's start.
    fn after(segment: &Segment, last_batch: Option<Header>) -> Self {
        let skipped = last_batch.map_or(0, |batch| batch.end());
        Self {
            next_offset: last_batch.map_or(segment.base_offset, |batch| batch.last_offset + 1),
            valid: skipped,
            read: segment.size - skipped,
            reason: None,
            has_gaps: false,
            ends_with_legacy: last_batch.is_some_and(|batch| batch.is_legacy()),
            skipped,
        }
    }

    /// Extends `has_gaps` to the skipped batches. That may read them all, so it is left until a gap needs an explanation.
    pub(crate) fn find_skipped_gaps(&mut self, segment: &Segment, files: &PartitionFiles) -> Result<()> {
        self.has_gaps = self.has_gaps || has_gaps(&[Segment::existing(segment.base_offset, self.skipped)], files)?;
        Ok(())
    }
}

/// Tells the holes of a replicated log, which recovery passes, from a torn tail.
pub(crate) struct Tolerance {
    /// A hole begins below this offset.
    pub(crate) committed: Offset,
    /// The recovery point.
    pub(crate) durable: Offset,
    /// The base offset of the next segment, if records follow this one.
    pub(crate) next_segment: Option<Offset>,
    /// Compaction may have removed offsets below this one.
    pub(crate) sparse_to: Offset,
}

impl Tolerance {
    fn walk<'w>(&self, file: &'w dyn milena_io::File, segment: &Segment) -> Walk<'w> {
        // Index entries hold offsets as 32-bit distances from the base offset.
        let limit = segment.base_offset.saturating_add(1 << 31);
        let offsets = segment.base_offset..self.next_segment.map_or(limit, |next| next.min(limit));
        Walk::new(Window::new(file, segment.size), segment.size, offsets)
    }

    /// Accepts the next step in a segment of `size` bytes, or returns the reason to truncate there.
    fn judge(&self, step: Step, size: u64, so_far: &RecoveredSegment) -> std::result::Result<Step, String> {
        let is_last = |end: u64| end == size && self.next_segment.is_none();
        match step {
            Step::Hole(Hole { offsets, bytes, reason })
                if is_last(bytes.end) || offsets.is_empty() || offsets.start >= self.committed =>
            {
                Err(reason)
            }
            // No neighbour vouches for the base offset, which the CRC does not cover.
            Step::Batch(batch) if is_last(batch.end()) && !batch.is_legacy() => {
                let may_skip = so_far.has_gaps || batch.base_offset <= self.sparse_to;
                let skips = batch.base_offset > so_far.next_offset && !may_skip;
                if skips { Err("a wrong base offset".to_owned()) } else { Ok(step) }
            }
            step => Ok(step),
        }
    }
}

/// Reads the segment, rebuilds its indexes in memory and adds any newer epochs to `epochs`.
///
/// The index files are overwritten rather than truncated: the entries are mostly the same, and freeing blocks is slow.
/// If the segment is corrupt they are trimmed, because old entries point into truncated data. The segment's size
/// becomes that of its valid batches, but the `.log` file is not modified.
///
/// Given `producers` as of the segment's start, also rebuilds the transaction index and advances them to the segment's
/// end. Given a `prefix`, reads only the batches after it, and `producers` are those at its end.
pub(crate) fn rebuild(
    segment: &mut Segment,
    files: &PartitionFiles,
    interval: u64,
    epochs: &mut EpochCache,
    mut producers: Option<&mut Producers>,
    tolerance: Option<&Tolerance>,
    prefix: Option<Prefix>,
) -> Result<RecoveredSegment> {
    let path = segment.path(files);
    let base = segment.base_offset;
    let last_batch = prefix.as_ref().map(|prefix| prefix.last_batch);

    // Begin with the indexes of the resume point, or else with empty ones.
    let mut indexes = Indexes { offsets: Index::new(base), times: Index::new(base) };
    let mut newest = TimeEntry { timestamp: -1, offset: base };
    if let Some(prefix) = prefix {
        indexes = prefix.indexes;
        newest = prefix.newest;
        segment.resume_aborted(files, prefix.aborted)?;
    } else if producers.is_some() {
        segment.reset_aborted(files)?;
    }

    let mut rebuilt = RecoveredSegment::after(segment, last_batch);
    let mut indexed_position = indexes.offsets.last().map_or(0, |entry| entry.position);
    let file = std::sync::Arc::clone(segment.file(files)?);
    let mut window = Window::new(&*file, segment.size);
    let mut walk = tolerance.map(|tolerance| (tolerance, tolerance.walk(&*file, segment)));
    if let Some((_, walk)) = &mut walk
        && let Some(last_batch) = last_batch
    {
        walk.pass(last_batch);
    }

    while rebuilt.valid < segment.size {
        let step = if let Some((tolerance, walk)) = &mut walk {
            let step = walk.next().context("reading", &path)?.expect("bytes are left");
            // A gap before the last batch is acceptable in a compacted segment, which the skipped batches may show.
            if let Step::Batch(batch) = &step
                && batch.end() == segment.size
                && batch.base_offset > rebuilt.next_offset
            {
                rebuilt.find_skipped_gaps(segment, files)?;
            }
            tolerance.judge(step, segment.size, &rebuilt)
        } else {
            let batch = check_batch(&mut window, rebuilt.valid, segment.size).context("reading", &path)?;
            match batch.and_then(|batch| check_offsets(batch, base, rebuilt.next_offset)) {
                Ok(batch)
                    if has_jumped(&mut window, &batch, rebuilt.next_offset, segment.size)
                        .context("reading", &path)? =>
                {
                    Err(format!("base offset {} where {} is next", batch.base_offset, rebuilt.next_offset))
                }
                batch => batch.map(Step::Batch),
            }
        };

        let batch = match step {
            Ok(Step::Batch(batch)) => batch,
            Ok(Step::Hole(hole)) => {
                rebuilt.next_offset = hole.offsets.end;
                rebuilt.valid = hole.bytes.end;
                segment.add_hole(hole);
                continue;
            }
            Err(reason) => {
                rebuilt.reason = Some(reason);
                indexes.offsets.trim(files)?;
                indexes.times.trim(files)?;
                break;
            }
        };

        if batch.max_timestamp > newest.timestamp {
            newest = TimeEntry { timestamp: batch.max_timestamp, offset: batch.last_offset };
        }
        if rebuilt.valid - indexed_position > interval {
            indexes.note(OffsetEntry { offset: batch.last_offset, position: rebuilt.valid }, newest);
            indexes.write_out_if_many(files)?;
            indexed_position = rebuilt.valid;
        }

        epochs.assign_if_newer(batch.leader_epoch, batch.base_offset);
        if let Some(producers) = &mut producers {
            let end = end_transaction(&mut window, &batch).context("reading", &path)?;
            if let Some(aborted) = ProducerBatch::of_header(&batch, end).and_then(|batch| producers.apply(&batch)) {
                segment.record_aborted(aborted);
                segment.write_out_if_many(files)?;
            }
        }

        rebuilt.has_gaps |= batch.base_offset > rebuilt.next_offset || batch.has_gap();
        rebuilt.ends_with_legacy = batch.is_legacy();
        rebuilt.next_offset = batch.last_offset + 1;
        rebuilt.valid = batch.end();
    }

    segment.size = rebuilt.valid;
    segment.set_indexes(indexes, newest);
    Ok(rebuilt)
}

/// Checks that a batch begins at or above `min` and fits into the segment that begins at `base`.
fn check_offsets(batch: Header, base: Offset, min: Offset) -> std::result::Result<Header, String> {
    if batch.base_offset < min {
        return Err(format!("base offset {} is below the minimum of {min}", batch.base_offset));
    }
    if batch.last_offset - base > i64::from(i32::MAX) {
        return Err(format!("last offset {} is too far from the segment's base", batch.last_offset));
    }
    Ok(batch)
}

/// Whether a batch begins above `min`, although its successor continues as if it began there. The CRC does not cover the
/// base offset.
fn has_jumped(window: &mut Window<'_>, batch: &Header, min: Offset, size: u64) -> std::io::Result<bool> {
    let end_without_gap = min + (batch.last_offset - batch.base_offset + 1);
    Ok(batch.base_offset > min && peek_base_offset(window, batch.end(), size)? == Some(end_without_gap))
}

/// The size and the end offset of the segment's leading valid batches below `limit`.
pub(crate) fn valid_prefix(segment: &Segment, files: &PartitionFiles, limit: Offset) -> Result<(u64, Offset)> {
    let mut window = Window::new(&**segment.file(files)?, segment.size);
    let mut size = 0;
    let mut end = segment.base_offset;
    while size < segment.size {
        let checked = check_batch(&mut window, size, segment.size).context_at("reading", || segment.path(files))?;
        match checked.and_then(|batch| check_offsets(batch, segment.base_offset, end)) {
            Ok(batch) if batch.last_offset < limit => {
                size = batch.end();
                end = batch.last_offset + 1;
            }
            _ => break,
        }
    }
    Ok((size, end))
}

/// Whether the data of these segments begins with a valid batch. If not, recovery leaves them all empty.
pub(crate) fn has_batches(segments: &[Segment], files: &PartitionFiles) -> Result<bool> {
    let Some(segment) = segments.iter().find(|segment| segment.size > 0) else { return Ok(false) };
    let mut window = Window::new(&**segment.file(files)?, segment.size);
    Ok(check_batch(&mut window, 0, segment.size).context_at("reading", || segment.path(files))?.is_ok())
}

/// Whether one of these segments, and therefore every earlier one, was compacted: offsets are missing between or inside
/// valid batches.
pub(crate) fn has_gaps(segments: &[Segment], files: &PartitionFiles) -> Result<bool> {
    for segment in segments.iter().filter(|segment| segment.size > 0) {
        let file = segment.file(files)?;
        let mut window = Window::new(&**file, segment.size);

        let mut position = 0;
        let mut next_offset = segment.base_offset;
        while position < segment.size {
            let checked = check_batch(&mut window, position, segment.size);
            let Ok(batch) = checked.context_at("reading", || segment.path(files))? else { break };
            if batch.base_offset > next_offset || batch.has_gap() {
                return Ok(true);
            }
            position = batch.end();
            next_offset = batch.last_offset + 1;
        }
    }
    Ok(false)
}
