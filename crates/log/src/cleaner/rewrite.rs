//! Rewrites a group of segments into one.
//!
//! Replaced files keep their space for a while. If the disk can't hold a second copy of all groups, each is first filtered
//! without writing. It is then rewritten only if it changes and fits, so that the space goes to the segments that return it.

use std::io::IoSlice;
use std::ops::Range;

use milena_io::background;
use milena_records::{AnyBatch, Batch, any_batches};
use milena_types::Offset;

use super::filter::{Retained, Rules};
use super::transactions::Transactions;
use super::{CleanError, CleanStats, Cleaner, Round, SkippedSegment};
use crate::error::IoContext;
use crate::log::{SegmentSizes, Source, Target, record_cleaning};

/// A byte range to write, from the input chunk or the rewrite buffer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Piece {
    Read(Range<usize>),
    Rewritten(Range<usize>),
}

/// The result of filtering a group.
#[derive(Default)]
struct Filtered {
    bytes: u64,
    is_changed: bool,
    /// Modification time of the last segment, ms since 1970.
    modified_ms: i64,
}

fn size(group: &[SegmentSizes]) -> u64 {
    group.iter().map(|segment| segment.size).sum()
}

impl Cleaner {
    /// Cleans the groups in offset order. Fails with [`CleanError::NoSpace`] only after all groups that fit are done.
    pub(super) fn clean_groups(&mut self, round: &mut Round<'_>, groups: &[&[SegmentSizes]]) -> Result<(), CleanError> {
        let total = groups.iter().copied().map(size).sum();
        let all_fit = round.host.reserve_space(total, total);

        for group in groups {
            if all_fit && round.host.reserve_space(size(group), size(group)) {
                self.clean_group(round, group)?;
            } else {
                self.clean_sparingly(round, group)?;
            }
        }

        match round.skipped {
            Some(skipped) => Err(CleanError::NoSpace { bytes: skipped.cleaned_bytes, replaced: skipped.present_bytes }),
            None => Ok(()),
        }
    }

    /// Cleans a group while disk space is short. A dry run finds the cleaned size, and only that is reserved.
    fn clean_sparingly(&mut self, round: &mut Round<'_>, group: &[SegmentSizes]) -> Result<(), CleanError> {
        round.may_skip = true;

        // The dry run advances the transactions and the statistics, so a repetition must begin with these copies.
        let transactions_before = round.transactions.clone();
        let stats_before = round.stats;
        let Filtered { bytes, is_changed, .. } = self.filter_group(round, group, None)?;

        if (is_changed || group.len() > 1) && round.host.reserve_space(bytes, size(group)) {
            round.transactions = transactions_before;
            round.stats = stats_before;
            return self.clean_group(round, group);
        }

        // The whole group does not fit, but single segments may.
        if is_changed && group.len() > 1 {
            round.transactions = transactions_before;
            round.stats = stats_before;
            for segment in group.chunks(1) {
                self.clean_sparingly(round, segment)?;
            }
            return Ok(());
        }

        if is_changed {
            let skipped = SkippedSegment { cleaned_bytes: bytes, present_bytes: size(group) };
            round.skipped = Some(round.skipped.map_or(skipped, |smallest| smallest.min(skipped)));
        }

        // The segments stay as they are, with their own transaction indexes.
        round.transactions.take_retained();
        round.stats.bytes_read += size(group);
        round.stats.bytes_written += size(group);
        Ok(())
    }

    /// Writes a group's segments into one and swaps it in.
    fn clean_group(&mut self, round: &mut Round<'_>, group: &[SegmentSizes]) -> Result<(), CleanError> {
        let base_offset = group[0].base_offset;
        // A fresh slice makes a preemption under the lock unlikely.
        background::yield_if_due();
        let target = round.log.lock().create_target(round.version, base_offset)?;
        let mut target = target.ok_or(CleanError::Aborted)?;

        let swapped = self.write_group(round, group, &mut target).and_then(|()| swap_in(round, group, &target));
        if swapped.is_err() {
            round.log.lock().discard_target(round.version, &target);
            return swapped;
        }
        round.stats.bytes_read += size(group);
        round.stats.bytes_written += target.size();

        // The fsync that makes the swap durable runs without the log's lock.
        let (disk, dir) = {
            let log = round.log.lock();
            (std::sync::Arc::clone(log.disk()), log.dir().to_owned())
        };
        background::yield_if_due();
        let synced = disk.sync_dir(&dir).context("syncing", &dir);
        // Without a descriptor no fsync has failed, and the next flush syncs the directory.
        if synced.as_ref().is_err_and(|error| !error.is_out_of_files()) {
            round.log.lock().poison();
        }
        Ok(synced?)
    }

    /// Completes the files of `target`, and records the cleaning ahead of the swap.
    fn write_group(
        &mut self,
        round: &mut Round<'_>,
        group: &[SegmentSizes],
        target: &mut Target,
    ) -> Result<(), CleanError> {
        let last = group[group.len() - 1].base_offset;
        let expired_before = round.stats.expired_to;
        let Filtered { modified_ms, .. } = self.filter_group(round, group, Some(target))?;

        let aborted = round.transactions.take_retained();
        if !aborted.is_empty() {
            round.log.lock().add_aborted(round.version, target, last, &aborted)?;
        }
        target.finish(modified_ms)?;

        let expired_to = round.stats.expired_to;
        if !record_cleaning(round.log, round.version, last, expired_to)? {
            return Err(CleanError::Aborted);
        }

        // A replica that has left the ISR meanwhile may rely on the previous record.
        if expired_to > expired_before && round.host.has_absent_replica() {
            return Err(CleanError::Aborted);
        }
        Ok(())
    }

    /// Filters a group's batches, and writes the retained ones if there is a target.
    fn filter_group(
        &mut self,
        round: &mut Round<'_>,
        group: &[SegmentSizes],
        mut target: Option<&mut Target>,
    ) -> Result<Filtered, CleanError> {
        let producers = round.log.lock().producer_table();
        let mut filtered = Filtered::default();
        for segment in group {
            let mut source = round.source(segment.base_offset)?;
            let high_watermark = round.host.high_watermark();
            filtered.modified_ms = round.modified_ms(&source)?;
            // Above the cleaner's checkpoint, earlier releases take a gap between segments for a loss.
            let retained_end = Some(source.offsets.end).filter(|end| round.may_skip && *end > round.task.first_dirty);

            loop {
                let start = source.position;
                let len = source.read(&mut self.chunk, self.scratch.decompressor.max_whole_bytes())?;
                if len == 0 {
                    break;
                }

                let rules = Rules {
                    map: &round.map,
                    first_dirty: round.task.first_dirty,
                    now_ms: round.task.now_ms,
                    delete_retention_ms: round.task.delete_retention_ms,
                    grace: round.grace,
                    high_watermark,
                    has_absent_replica: round.host.has_absent_replica(),
                    retained_end,
                    follows_skipped: round.skipped.is_some(),
                    keeps_legacy_tombstones: filtered.modified_ms > round.legacy_horizon_ms,
                    producers: &producers,
                };
                self.filter_chunk(
                    &mut source,
                    start,
                    len,
                    &rules,
                    (&mut round.transactions, &mut round.stats),
                    target.as_deref_mut(),
                )?;

                let retained =
                    self.pieces.iter().map(|(Piece::Read(range) | Piece::Rewritten(range))| range.len() as u64).sum();
                filtered.bytes += retained;
                filtered.is_changed |= self.pieces != [Piece::Read(0..len)];

                let written = match &mut target {
                    Some(_) if !round.host.spend_space(retained) => return Err(CleanError::Aborted),
                    Some(target) => self.write_pieces(target)?,
                    None => 0,
                };
                round.should_continue(len + written)?;
            }
        }
        Ok(filtered)
    }

    /// Collects the pieces of a chunk of `len` bytes, which was read at `start`.
    fn filter_chunk(
        &mut self,
        source: &mut Source,
        start: u64,
        len: usize,
        rules: &Rules<'_>,
        (transactions, stats): (&mut Transactions, &mut CleanStats),
        mut target: Option<&mut Target>,
    ) -> Result<(), CleanError> {
        self.rewritten.clear();
        self.pieces.clear();

        let mut at = 0;
        for entry in any_batches(&self.chunk[..len]) {
            let position = start + at as u64;
            let entry = entry.map_err(|error| source.corrupt(position, error))?;
            let legacy_codec = match entry {
                AnyBatch::Batch(_) => None,
                AnyBatch::Legacy(message) => message.header().compression(),
            };
            let retained = self.scratch.for_one_batch(|scratch, converted| {
                let batch = source.check(&entry, position, &mut scratch.decompressor, converted)?;
                let retained = rules.filter(&batch, legacy_codec, transactions, scratch, stats, &mut self.rewritten);
                match retained.map_err(|fault| fault.at(source, position))? {
                    Retained::Dirty => Err(CleanError::Dirty(Offset(batch.base_offset()))),
                    retained => Ok(retained),
                }
            })?;

            match retained {
                Retained::Nothing | Retained::Dirty => {}
                Retained::Verbatim => {
                    // A legacy message is never kept verbatim.
                    if let (Some(target), Some(batch)) = (&mut target, entry.as_batch()) {
                        target.note(batch)?;
                    }
                    push(&mut self.pieces, Piece::Read(at..at + entry.size()));
                }
                Retained::Rewritten(range) => {
                    let bytes = &self.rewritten[range.clone()];
                    let rewritten = Batch::parse(bytes).map_err(|error| source.corrupt(position, error))?;
                    if let Some(target) = &mut target {
                        target.note(&rewritten)?;
                    }

                    // Every cleaning rebuilds a batch without records. The same bytes must not count as a change.
                    let piece = if bytes == entry.bytes() {
                        Piece::Read(at..at + bytes.len())
                    } else {
                        Piece::Rewritten(range)
                    };
                    push(&mut self.pieces, piece);
                }
            }

            at += entry.size();
            background::yield_after(entry.size());
        }
        Ok(())
    }

    /// Writes the retained parts of a chunk and returns their size.
    fn write_pieces(&self, target: &mut Target) -> Result<usize, CleanError> {
        if self.pieces.is_empty() {
            return Ok(0);
        }

        let bytes = |piece: &Piece| match piece {
            Piece::Read(range) => IoSlice::new(&self.chunk[range.clone()]),
            Piece::Rewritten(range) => IoSlice::new(&self.rewritten[range.clone()]),
        };
        let slices: Vec<IoSlice<'_>> = self.pieces.iter().map(bytes).collect();
        target.write(&slices)?;
        Ok(slices.iter().map(|slice| slice.len()).sum())
    }
}

/// Replaces the segments of `group` with `target`.
fn swap_in(round: &mut Round<'_>, group: &[SegmentSizes], target: &Target) -> Result<(), CleanError> {
    let mut deleted = Vec::new();
    background::yield_if_due();
    let swapped = round.log.lock().swap_in(round.version, target, group, &mut deleted);

    // A swap that fails may have renamed some files already.
    round.host.remove_later(deleted);
    if swapped? { Ok(()) } else { Err(CleanError::Aborted) }
}

/// Adds a piece, merging it with the previous one if they are adjacent.
fn push(pieces: &mut Vec<Piece>, piece: Piece) {
    match (pieces.last_mut(), &piece) {
        (Some(Piece::Read(last)), Piece::Read(next)) | (Some(Piece::Rewritten(last)), Piece::Rewritten(next))
            if last.end == next.start =>
        {
            last.end = next.end;
        }
        _ => pieces.push(piece),
    }
}
