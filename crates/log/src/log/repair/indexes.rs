//! Compares a segment's indexes with consecutive intact batches, and rebuilds them.

use std::collections::BTreeMap;

use milena_records::EndTransaction;
use milena_types::Offset;
use parking_lot::Mutex;

use super::{RepairHost, SegmentView};
use crate::damage::{Damage, DamageKind};
use crate::error::{IoContext, LogError, Result};
use crate::index::{Index, IndexFiles};
use crate::log::{FilesState, Log};
use crate::names::{INDEX, TIME_INDEX, TXN_INDEX};
use crate::scan::{Header, Step};
use crate::segment::Indexes;
use crate::text::replace_file;

pub(super) struct CheckedBatch {
    pub(super) header: Header,
    /// Set for a transaction marker.
    pub(super) end: Option<EndTransaction>,
}

/// Limit on the producers that a check remembers between its steps.
const MAX_PRODUCERS: usize = 10_000;

/// The transactions in the batches below `end`, by producer id.
#[derive(Debug, Default)]
pub(super) struct Transactions {
    /// The first offset seen of each open transaction.
    first_offsets: BTreeMap<i64, Offset>,
    /// The offset of each producer's last marker.
    markers: BTreeMap<i64, Offset>,
    end: Option<Offset>,
}

/// Whether the segment's indexes agree with these batches. An index that can't be read does not. Kafka has
/// indexed formats 0 and 1 in several ways, so those always match.
pub(super) fn indexes_match(
    view: &SegmentView,
    batches: &[CheckedBatch],
    transactions: &mut Transactions,
) -> Result<bool> {
    let (Some(first), Some(last)) = (batches.first(), batches.last()) else { return Ok(true) };
    if batches.iter().any(|batch| batch.header.is_legacy()) {
        return Ok(true);
    }

    let run = Run { view, batches, first: first.header, last: last.header };
    match run.matches_lookups().and_then(|matches| Ok(matches && run.matches_aborted(transactions)?)) {
        Err(error) if !error.is_out_of_files() => Ok(false),
        matches => matches,
    }
}

/// Repairs [wrong files](DamageKind::Files) of a finished and flushed segment without copying its batches. The
/// transaction index is left to the replay. Returns false if the `.log` file must be rewritten too, or there is
/// no space.
///
/// # Errors
/// [`LogError::Interrupted`] or [`LogError::Io`].
pub fn rebuild_segment_indexes(log: &Mutex<Log>, damage: &Damage, host: &dyn RepairHost) -> Result<bool> {
    let view = log.lock().segment_view(damage.offsets.start);
    let interval = log.lock().config.index_interval_bytes;
    let SegmentView { files, segment, offsets, .. } = &view;
    if view.reading(files.disk.metadata(&segment.path(files)))?.is_none() {
        return Ok(false);
    }

    // Build both indexes in memory, without the lock.
    let mut rebuilt = IndexFiles::new(offsets.start);
    let mut walk = view.walk_in_background(&**segment.file(files)?);
    while let Some(step) = view.reading(walk.next())? {
        if !host.should_continue() {
            return Err(LogError::Interrupted);
        }
        match step {
            Step::Batch(batch) => rebuilt.add(&batch, interval),
            Step::Hole(_) => return Ok(false),
        }
    }
    rebuilt.add_time();
    if !host.may_write((rebuilt.offsets.len() + rebuilt.times.len()) as u64) {
        return Ok(false);
    }

    let mut log = log.lock();
    let at = log.index_of(&view).filter(|at| *at < log.finished_segments().len()).ok_or(LogError::Interrupted)?;
    log.invalidate_from(Offset::ZERO)?;
    log.files_state = FilesState::Changed;

    replace_file(&*files.disk, &files.segment_file(offsets.start, INDEX), &rebuilt.offsets)?;
    replace_file(&*files.disk, &files.segment_file(offsets.start, TIME_INDEX), &rebuilt.times)?;
    let indexes = Indexes { offsets: Index::load(files, offsets.start)?, times: Index::load(files, offsets.start)? };
    log.segments[at].set_indexes(indexes, rebuilt.newest);
    log.segments[at].release_indexes();

    // A restored range is replayed, which rebuilds its transaction index.
    Ok(log.reclassify(damage, Some(DamageKind::Restored)))
}

/// Consecutive intact batches of one segment.
struct Run<'r> {
    view: &'r SegmentView,
    batches: &'r [CheckedBatch],
    first: Header,
    last: Header,
}

impl Run<'_> {
    /// Whether no index file is missing. Only the run at the start of the segment checks that.
    fn has_index_files(&self) -> Result<bool> {
        if self.first.position != 0 {
            return Ok(true);
        }

        let SegmentView { files, segment, offsets, .. } = self.view;
        for suffix in [INDEX, TIME_INDEX, TXN_INDEX] {
            let path = files.segment_file(offsets.start, suffix);
            // A transaction index has no file until its first entry is written out.
            let is_expected = suffix != TXN_INDEX || segment.aborted().is_some_and(|it| it.len() > it.pending() as u64);
            if is_expected && files.disk.metadata(&path).context("checking", &path)?.is_none() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Whether the offset index and the time index agree with the batches.
    fn matches_lookups(&self) -> Result<bool> {
        if !self.has_index_files()? {
            return Ok(false);
        }

        let SegmentView { files, segment, offsets, .. } = self.view;
        let indexes = segment.indexes(files)?;
        // An entry for the timestamp 0 at the base offset looks like padding.
        let newest = segment.newest(files)?.timestamp.max(0);
        let mut matches = self.batches.iter().all(|batch| batch.header.max_timestamp <= newest);

        // Each offset entry within the run must point to the start of a batch.
        indexes.offsets.for_each_after(
            files,
            |entry| entry.position < self.first.position,
            |entry| {
                matches &= entry.position < segment.size && entry.offset < offsets.end;
                let is_here = entry.position < self.last.end();
                let at = self.batches.binary_search_by_key(&entry.position, |batch| batch.header.position);
                // Kafka's followers have indexed several batches by the last offset of all.
                matches &= !is_here || at.is_ok_and(|at| self.batches[at].header.base_offset <= entry.offset);
                matches && is_here
            },
        )?;

        // Each time entry within the run must have the largest timestamp of its batch.
        indexes.times.for_each_after(
            files,
            |entry| entry.offset < self.first.base_offset,
            |entry| {
                let batch = self.batches.get(self.batches.partition_point(|it| it.header.last_offset < entry.offset));
                matches &=
                    entry.offset < offsets.end && batch.is_none_or(|it| it.header.max_timestamp == entry.timestamp);
                matches && batch.is_some()
            },
        )?;
        Ok(matches)
    }

    /// Whether the transaction index agrees with the markers among the batches. `transactions` carries the
    /// state from one run to the next.
    fn matches_aborted(&self, transactions: &mut Transactions) -> Result<bool> {
        let mut entries = BTreeMap::new();
        if let Some(index) = self.view.segment.aborted() {
            index.for_each_after(
                &self.view.files,
                |entry| entry.last_offset < self.first.base_offset,
                |entry| {
                    entry.last_offset <= self.last.last_offset && entries.insert(entry.last_offset, entry).is_none()
                },
            )?;
        }

        let Transactions { mut first_offsets, mut markers, end } = std::mem::take(transactions);
        let covered: i64 = self.batches.iter().map(|it| it.header.last_offset - it.header.base_offset + 1).sum();
        // A gap may hide a lost marker.
        if end != Some(self.last.last_offset + 1 - covered) || first_offsets.len() > MAX_PRODUCERS {
            first_offsets.clear();
        }
        if end > Some(self.first.base_offset) || markers.len() > MAX_PRODUCERS {
            markers.clear();
        }

        for CheckedBatch { header, end } in self.batches {
            let Some(end) = end else {
                if header.is_transactional() && !header.is_control() && header.count > 0 {
                    first_offsets.entry(header.producer_id).or_insert(header.base_offset);
                }
                continue;
            };

            let first_offset = first_offsets.remove(&header.producer_id);
            let previous_marker = markers.insert(header.producer_id, header.last_offset);
            let matches = match entries.remove(&header.last_offset) {
                // Only an abort of an open transaction needs an entry.
                None => end.committed || first_offset.is_none(),
                // The transaction may have begun before the first batch that this check has seen.
                Some(entry) => {
                    !end.committed
                        && entry.producer_id == header.producer_id
                        && previous_marker < Some(entry.first_offset)
                        && first_offset.is_none_or(|first| entry.first_offset <= first)
                }
            };
            if !matches {
                return Ok(false);
            }
        }

        *transactions = Transactions { first_offsets, markers, end: Some(self.last.last_offset + 1) };
        // An entry that is left has no marker.
        Ok(entries.is_empty())
    }
}
