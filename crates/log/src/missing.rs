//! Finds durable records that a log's files have lost, as after a file system repair or an incomplete copy.

use std::cell::LazyCell;
use std::collections::BTreeSet;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use milena_io::{Disk, Entry, OpenMode};
use milena_types::Offset;

use crate::cleaned_segments::{ListEnd, read_cleaned_segments};
use crate::compacted::CompactionRecord;
use crate::config::{LogConfig, OpenParams};
use crate::damage::{Damage, DamageKind};
use crate::epochs::EpochCache;
use crate::error::{IoContext, LogError, Result};
use crate::index::TimeEntry;
use crate::names::{DELETED, FIRST_SEGMENT, LOG, PartitionFiles, SNAPSHOT, SWAP, TIME_INDEX, segment_offset};
use crate::recover::valid_prefix;
use crate::scan::{Window, check_batch};
use crate::segment::Segment;

/// More records than a batch has in practice.
const MAX_BATCH_RECORDS: i64 = 1 << 24;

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
    let survey = Survey::of(&files, &entries, config, params)?;

    let gaps = survey.gaps.iter().filter(|gap| gap.kind == DamageKind::Missing).map(|gap| gap.offsets.start);
    let tail = survey.unexpected_end.filter(|end| *end < survey.durable_end);
    Ok(gaps.chain(survey.corrupt).chain(tail).min())
}

/// The losses that the names of a log's files and the ends of its segments show.
#[derive(Default)]
pub(crate) struct Survey {
    /// The offsets between segments, and before the first one.
    pub(crate) gaps: Vec<Damage>,
    /// The first corrupt offset of each rolled segment that does not end with an intact batch.
    pub(crate) corrupt: Vec<Offset>,
    /// A base offset for the oldest records, if their segments are gone.
    pub(crate) lost_head: Option<Offset>,
    /// Where the intact batches end, if a clean shutdown has not left them so.
    pub(crate) unexpected_end: Option<Offset>,
    /// The segments could not be compared.
    pub(crate) is_skipped: bool,
    /// The log is known to have reached this offset durably.
    durable_end: Offset,
}

impl Survey {
    pub(crate) fn of(
        files: &PartitionFiles,
        entries: &[Entry],
        config: &LogConfig,
        params: OpenParams,
    ) -> Result<Self> {
        let mut survey = Self::default();
        if entries.iter().any(|entry| entry.name.ends_with(SWAP)) {
            // The segments do not join until opening the log has completed the compaction.
            return Ok(Self { is_skipped: true, ..survey });
        }

        let offsets_of = |suffix| entries.iter().filter_map(move |entry| segment_offset(&entry.name, suffix));
        let logs = offsets_of(LOG).collect::<BTreeSet<_>>();
        let mut orphans = BTreeSet::new();
        // A crash can leave the indexes of a deleted segment behind, and a late reader can create empty ones.
        for base in offsets_of(TIME_INDEX).filter(|base| !logs.contains(base)) {
            if Segment::existing(base, 0).index_bytes(files)?.1 > 0 {
                orphans.insert(base);
            }
        }

        // A clean shutdown leaves both the recovery point and a snapshot at the log end.
        survey.durable_end = offsets_of(SNAPSHOT).filter(|_| params.clean).fold(params.recovery_point, Offset::max);

        // Records may be lost before the first segment. A tiered log's epochs prove nothing there, because they also
        // cover its remote segments.
        if let Some(&first) = logs.first().filter(|first| **first > params.log_start_offset) {
            let oldest_named = offsets_of(FIRST_SEGMENT).chain(orphans.first().copied()).min();
            survey.lost_head = oldest_named.filter(|base| params.clean && *base < first);
            if survey.lost_head.is_none() && !config.tiered && !config.was_tiered {
                survey.lost_head = former_start(files, entries, params, first)?;
            }
            if let Some(base) = survey.lost_head {
                survey.gaps.push(Damage { offsets: base..first, kind: DamageKind::Missing });
            }
        }

        // Compaction leaves gaps between segments too. The list of the segments that it has left tells those from a
        // loss, and is read only if there is a gap.
        let compaction = CompactionRecord::read(files, entries)?.unwrap_or_default();
        let cleaned = LazyCell::new(|| {
            // Kafka changes the segments without changing the record.
            let rewritten = compaction.is_complete.then_some(ListEnd::Rewritten(compaction.compacted.rewritten_to));
            let mut ends = [ListEnd::Cleaned(params.cleaned_to)].into_iter().chain(rewritten);
            ends.find_map(|end| read_cleaned_segments(files, end)).unwrap_or_default()
        });

        for (&base, &next) in logs.iter().zip(logs.iter().skip(1)) {
            // Deleted records are no loss, and after a crash recovery scans the segments from the recovery point on.
            if next <= params.log_start_offset || (!params.clean && next > survey.durable_end) {
                continue;
            }

            let segment = Segment::load(files, base)?;
            let end = SegmentEnd::of(files, &segment)?;
            let offsets = end.offset..next;
            if offsets.is_empty() {
                continue;
            }

            let has_orphan = orphans.range(offsets.clone()).next().is_some();
            let is_removed = cleaned.range(offsets.clone()).any(|(listed, _)| *listed > base);
            let is_shortened = cleaned.get(&base).is_some_and(|size| segment.size < *size);
            if end.is_torn {
                survey.corrupt.push(end.offset);
            } else if is_removed
                || is_shortened
                || (has_orphan && params.clean)
                || is_indexed(files, &segment, &offsets)?
            {
                survey.gaps.push(Damage { offsets, kind: DamageKind::Missing });
            } else if next > params.cleaned_to.max(compaction.compacted.rewritten_to) {
                // Kafka and earlier releases record neither an interrupted cleaning nor the gaps that they copy.
                let kind = if compaction.is_complete { DamageKind::Missing } else { DamageKind::Doubtful };
                survey.gaps.push(Damage { offsets, kind });
            } else if has_orphan {
                survey.gaps.push(Damage { offsets, kind: DamageKind::Doubtful });
            }
        }

        // Only a clean shutdown guarantees where the last segment ends.
        if !params.clean {
            return Ok(survey);
        }

        let mut end = params.log_start_offset;
        let mut is_unexpected = false;
        if let Some(&base) = logs.last() {
            let last = SegmentEnd::of(files, &Segment::load(files, base)?)?;
            end = last.offset;
            is_unexpected = last.is_torn || (survey.durable_end > base && end > survey.durable_end);
        }
        if is_unexpected || end < survey.durable_end {
            survey.unexpected_end = Some(end);
        }
        Ok(survey)
    }
}

/// A base offset for the records before the `first` segment, if the leader epochs cover any. Retention and DeleteRecords
/// remove the epochs with the records, unless those are in tiered storage.
fn former_start(
    files: &PartitionFiles,
    entries: &[Entry],
    params: OpenParams,
    first: Offset,
) -> Result<Option<Offset>> {
    let start = EpochCache::read(files).and_then(|epochs| Some(epochs.entries().first()?.start_offset));
    let Some(start) = start.filter(|start| *start < first) else { return Ok(None) };

    // Retention renames its segments before their epochs leave the checkpoint, and a crash can come in between.
    if start < renamed_end(files, entries, first)? {
        return Ok(None);
    }

    // A checkpointed log start offset can lie inside a batch.
    Ok(Some(if start > params.log_start_offset {
        start
    } else {
        (params.log_start_offset - MAX_BATCH_RECORDS).max(Offset::ZERO)
    }))
}

/// Where the segments before the `first` one end that were renamed for deletion.
fn renamed_end(files: &PartitionFiles, entries: &[Entry], first: Offset) -> Result<Offset> {
    let renamed =
        entries.iter().filter_map(|entry| Some((segment_offset(entry.name.strip_suffix(DELETED)?, LOG)?, entry)));
    let Some((base, entry)) = renamed.filter(|(base, _)| *base < first).max_by_key(|(base, _)| *base) else {
        return Ok(Offset::ZERO);
    };

    let path = files.dir.join(&entry.name);
    let file = files.disk.open(&path, OpenMode::Read).context("opening", &path)?;
    let size = file.len().context("checking the size of", &path)?;
    let segment = Segment::held(base, size, &file, TimeEntry { timestamp: -1, offset: base }, &[]);
    Ok(SegmentEnd::of(files, &segment)?.offset)
}

/// Whether a segment's indexes end within these offsets. Compaction leaves no entry for a batch that it has removed.
fn is_indexed(files: &PartitionFiles, segment: &Segment, offsets: &Range<Offset>) -> Result<bool> {
    let indexes = segment.indexes(files)?;
    let indexed = [indexes.offsets.last().map(|entry| entry.offset), indexes.times.last().map(|entry| entry.offset)];
    Ok(indexed.iter().flatten().any(|offset| offsets.contains(offset)))
}

/// Where the valid batches of a segment end.
struct SegmentEnd {
    offset: Offset,
    /// Other bytes follow the valid batches.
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

        // Only a segment whose last batch is not intact is read from its start.
        match intact_end {
            Some(offset) => Ok(Self { offset, is_torn: false }),
            None => Ok(Self { offset: valid_prefix(segment, files, Offset::MAX)?.1, is_torn: true }),
        }
    }
}
