//! Finds durable records that a log's files have lost, as after a file system repair or an incomplete copy.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use milena_io::Disk;
use milena_types::Offset;

use crate::config::LogConfig;
use crate::error::{IoContext, LogError, Result};
use crate::log::OpenParams;
use crate::names::{INDEX, LOG, PartitionFiles, SNAPSHOT, SWAP, TIME_INDEX, segment_offset};
use crate::recover::{has_gaps, valid_prefix};
use crate::scan::{Window, check_batch};
use crate::segment::Segment;

/// The first offset that is missing because a segment of the log in `dir` ends early or is gone. Changes no file, and
/// reads only the end of an intact segment. After a crash, the segments that recovery will scan are left to it.
///
/// # Errors
/// [`LogError::Io`].
pub fn first_missing_offset(
    disk: Arc<dyn Disk>,
    dir: &Path,
    config: &LogConfig,
    params: OpenParams,
) -> Result<Option<Offset>> {
    let files = PartitionFiles { disk, dir: dir.to_owned() };
    let entries = files.disk.list(dir).context("listing", dir)?;
    if entries.iter().any(|entry| entry.name.ends_with(SWAP)) {
        // The segments do not join until opening the log has completed the compaction.
        return Ok(None);
    }
    let offsets_of = |suffix| entries.iter().filter_map(move |entry| segment_offset(&entry.name, suffix));
    let logs: BTreeSet<Offset> = offsets_of(LOG).collect();
    let mut bases = logs.clone();
    // A crash can leave the indexes of a deleted segment behind, and a late reader can create empty ones.
    for base in offsets_of(TIME_INDEX).filter(|base| params.clean && !logs.contains(base)) {
        if Segment::existing(base, 0).index_bytes(&files)?.1 > 0 {
            bases.insert(base);
        }
    }
    // A clean shutdown leaves both the recovery point and a snapshot at the log end.
    let durable_end = offsets_of(SNAPSHOT).filter(|_| params.clean).fold(params.recovery_point, Offset::max);
    for (&base, &next) in bases.iter().zip(bases.iter().skip(1)) {
        if next <= params.log_start_offset || (!params.clean && next > durable_end) {
            continue;
        }
        if !logs.contains(&base) {
            return Ok(Some(base));
        }
        let segment = Segment::load(&files, base)?;
        // An interrupted cleaning has not advanced the checkpoint.
        let is_emptied = config.compact && segment.size == 0 && offsets_of(INDEX).any(|indexed| indexed == base);
        let is_compacted = is_emptied || next <= params.cleaned_to;
        if let Some(end) = lost_tail(&files, segment, next, is_compacted)? {
            return Ok(Some(end));
        }
    }
    let end = match bases.last() {
        _ if !params.clean => return Ok(None),
        Some(&base) => SegmentEnd::of(&files, &Segment::load(&files, base)?)?.offset,
        None => params.log_start_offset,
    };
    Ok((end < durable_end).then_some(end))
}

/// The end of a rolled segment, if that is below the `next` segment's base offset and compaction is not the cause.
fn lost_tail(files: &PartitionFiles, segment: Segment, next: Offset, is_compacted: bool) -> Result<Option<Offset>> {
    let end = SegmentEnd::of(files, &segment)?;
    if end.offset >= next {
        return Ok(None);
    }
    // Compaction leaves neither a partial batch nor an index entry for a batch that it has removed.
    let indexes = segment.indexes(files)?;
    let indexed = [indexes.offsets.last().map(|entry| entry.offset), indexes.times.last().map(|entry| entry.offset)];
    if end.is_torn || indexed.iter().flatten().any(|offset| (end.offset..next).contains(offset)) {
        return Ok(Some(end.offset));
    }
    // A follower has no cleaner checkpoint for what its leader has compacted.
    let is_explained = is_compacted || has_gaps(&[segment, Segment::load(files, next)?], files)?;
    Ok((!is_explained).then_some(end.offset))
}

/// Where the valid batches of a segment end.
struct SegmentEnd {
    offset: Offset,
    /// Other bytes follow them.
    is_torn: bool,
}

impl SegmentEnd {
    fn of(files: &PartitionFiles, segment: &Segment) -> Result<Self> {
        let intact_end = match segment.last_header(files) {
            Ok(None) => Some(segment.base_offset),
            Ok(Some(last)) => {
                let mut window = Window::new(&**segment.file(files)?, last.size);
                let checked = check_batch(&mut window, last.position, segment.size);
                checked.context_at("reading", || segment.path(files))?.ok().map(|last| last.last_offset + 1)
            }
            Err(LogError::Corrupt { .. }) => None,
            Err(error) => return Err(error),
        };
        match intact_end {
            Some(offset) => Ok(Self { offset, is_torn: false }),
            None => Ok(Self { offset: valid_prefix(segment, files, Offset::MAX)?.1, is_torn: true }),
        }
    }
}
