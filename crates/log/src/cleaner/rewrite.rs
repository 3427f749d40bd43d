//! Rewrites a group of segments into one.

use std::io::IoSlice;
use std::ops::Range;

use milena_io::background;
use milena_records::{AnyBatch, Batch, any_batches};

use super::filter::{Kept, Rules};
use super::{CleanError, Cleaner, Round};
use crate::error::IoContext;
use crate::log::{SegmentSizes, Target};

/// A byte range to write, from the input chunk or the rewrite buffer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Piece {
    Read(Range<usize>),
    Rewritten(Range<usize>),
}

impl Cleaner {
    /// Writes a group's segments into one and swaps it in.
    pub(super) fn clean_group(&mut self, round: &mut Round<'_>, group: &[SegmentSizes]) -> Result<(), CleanError> {
        let base_offset = group[0].base_offset;
        // A fresh slice makes a preemption under the lock unlikely.
        background::yield_if_due();
        let target = round.log.lock().create_target(round.version, base_offset)?;
        let mut target = target.ok_or(CleanError::Aborted)?;
        let written = self.write_group(round, group, &mut target);
        let swapped = written.and_then(|()| {
            let mut deleted = Vec::new();
            background::yield_if_due();
            let swapped = round.log.lock().swap_in(round.version, &target, group, &mut deleted);
            round.host.remove_later(deleted);
            if swapped? { Ok(()) } else { Err(CleanError::Aborted) }
        });
        if swapped.is_err() {
            round.log.lock().discard_target(round.version, &target);
            return swapped;
        }
        round.stats.bytes_read += group.iter().map(|segment| segment.size).sum::<u64>();
        round.stats.bytes_written += target.size();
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

    fn write_group(
        &mut self,
        round: &mut Round<'_>,
        group: &[SegmentSizes],
        target: &mut Target,
    ) -> Result<(), CleanError> {
        let producers = round.log.lock().last_written();
        let mut modified_ms = 0;
        for segment in group {
            let mut source = round.source(segment.base_offset)?;
            let high_watermark = round.host.high_watermark();
            modified_ms = round.modified_ms(&source)?;
            loop {
                let start = source.position;
                let len = source.read(&mut self.chunk)?;
                if len == 0 {
                    break;
                }
                self.rewritten.clear();
                self.pieces.clear();
                let rules = Rules {
                    map: &round.map,
                    now_ms: round.task.now_ms,
                    delete_retention_ms: round.task.delete_retention_ms,
                    high_watermark,
                    has_absent_replica: round.host.has_absent_replica(),
                    keeps_legacy_tombstones: modified_ms > round.legacy_horizon_ms,
                    producers: &producers,
                };
                let (mut at, mut converted) = (0, Vec::new());
                for entry in any_batches(&self.chunk[..len]) {
                    let position = start + at as u64;
                    let entry = entry.map_err(|error| source.corrupt(position, error))?;
                    let batch = source.check(&entry, position, &mut self.scratch.decompressor, &mut converted)?;
                    let legacy_codec = match entry {
                        AnyBatch::Batch(_) => None,
                        AnyBatch::Legacy(message) => message.header().compression(),
                    };
                    let (transactions, stats) = (&mut round.transactions, &mut round.stats);
                    let kept =
                        rules.filter(&batch, legacy_codec, transactions, &mut self.scratch, stats, &mut self.rewritten);
                    match kept.map_err(|fault| source.corrupt(position, fault))? {
                        Kept::Nothing => {}
                        Kept::Verbatim => {
                            target.note(&batch)?;
                            push(&mut self.pieces, Piece::Read(at..at + batch.size()));
                        }
                        Kept::Rewritten(range) => {
                            let bytes = &self.rewritten[range.clone()];
                            target.note(&Batch::parse(bytes).map_err(|error| source.corrupt(position, error))?)?;
                            push(&mut self.pieces, Piece::Rewritten(range));
                        }
                    }
                    at += entry.size();
                    background::yield_after(entry.size());
                }
                let written = self.write_pieces(target)?;
                round.should_continue(len + written)?;
            }
        }
        let kept = round.transactions.take_kept();
        if !kept.is_empty() {
            round.log.lock().add_aborted(round.version, target, &kept)?;
        }
        Ok(target.finish(modified_ms)?)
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
