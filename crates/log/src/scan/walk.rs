//! Reads a segment's intact batches, and continues after the damage between them. The CRC does not cover the base
//! offset, so that is compared with the neighbours. A batch with a wrong leader epoch counts as intact.
//!
//! Each step is an intact batch or a hole. For example, a segment has batches with the offsets 0 to 4, 5 to 9 and 10
//! to 14, and the second fails its checksum. The steps are the first batch, a hole with the offsets 5 to 9, and the
//! third batch. If no intact batch follows, a hole takes all remaining bytes and offsets.

use std::io;
use std::ops::Range;

use milena_records::EndTransaction;
use milena_types::Offset;

use super::window::{next_valid_batch, peek_header};
use super::{Header, HeaderScan, Window, check_batch, end_transaction};
use crate::epochs::EpochCache;

/// Bytes of a segment that hold no intact batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Hole {
    /// From the end of the previous intact batch to the start of the next one.
    pub(crate) offsets: Range<Offset>,
    pub(crate) bytes: Range<u64>,
    pub(crate) reason: String,
}

pub(crate) enum Step {
    Batch(Header),
    Hole(Hole),
}

/// A rejected batch.
struct Rejection {
    reason: String,
    /// The position of the last batch that is in doubt.
    last: u64,
}

pub(crate) struct Walk<'w> {
    window: Window<'w>,
    /// The segment's size. The file may be shorter.
    size: u64,
    pub(crate) position: u64,
    /// The offsets that the remaining batches can have.
    pub(crate) offsets: Range<Offset>,
    /// The last two intact batches, the newer one first.
    passed: [Option<Header>; 2],
}

impl<'w> Walk<'w> {
    pub(crate) fn new(window: Window<'w>, size: u64, offsets: Range<Offset>) -> Self {
        Self { window, size, position: 0, offsets, passed: [None; 2] }
    }

    /// Continues after an intact batch.
    pub(crate) fn pass(&mut self, batch: Header) {
        self.position = batch.end();
        self.offsets.start = batch.last_offset + 1;
        self.passed = [Some(batch), self.passed[0]];
    }

    /// The next batch or hole; `None` at the end of the segment.
    pub(crate) fn next(&mut self) -> io::Result<Option<Step>> {
        if self.position >= self.size {
            return Ok(None);
        }

        let Rejection { reason, last } = match self.check(self.position)? {
            Ok(batch) => {
                self.pass(batch);
                return Ok(Some(Step::Batch(batch)));
            }
            Err(rejection) => rejection,
        };

        let mut intact = self.intact_after(last)?;
        // A batch that claims the offset of the damaged one has a wrong base offset, and must not take its place.
        if let Some(batch) = intact.filter(|batch| batch.base_offset == self.offsets.start)
            && peek_header(&mut self.window, self.position, self.size)?
                .is_some_and(|damaged| damaged.base_offset == batch.base_offset)
        {
            intact = self.intact_after(batch.position)?;
        }

        let (position, offset) = match intact {
            Some(batch) => (batch.position, HeaderScan::new(self.window.file, 0, self.size).first_offset(&batch)?),
            None => (self.size, self.offsets.end),
        };
        let hole = Hole { offsets: self.offsets.start..offset, bytes: self.position..position, reason };
        self.position = position;
        Ok(Some(Step::Hole(hole)))
    }

    pub(crate) fn end_transaction(&mut self, batch: &Header) -> io::Result<Option<EndTransaction>> {
        end_transaction(&mut self.window, batch)
    }

    /// The first intact batch after the damaged one at `position`.
    fn intact_after(&mut self, mut position: u64) -> io::Result<Option<Header>> {
        let end = self.size.min(self.window.file.len()?);
        while position < end {
            // The length comes first, because a record's value may look like a batch.
            if let Some(damaged) = peek_header(&mut self.window, position, end)?
                && let Ok(batch) = self.check(damaged.end())?
                && batch.base_offset == damaged.last_offset + 1
            {
                return Ok(Some(batch));
            }

            // The damaged header leads to no successor, so search byte by byte. A search that has run into its limit
            // returns a candidate that it has not checked.
            let Some(found) = next_valid_batch(self.window.file, position, end, self.offsets.start)? else { break };
            if check_batch(&mut self.window, found, end)?.is_err() {
                break;
            }
            match self.check(found)? {
                Ok(batch) => return Ok(Some(batch)),
                Err(rejection) => position = rejection.last,
            }
        }
        Ok(None)
    }

    /// Checks the batch at `position` by its checksum, and its offsets by those of its neighbours.
    fn check(&mut self, position: u64) -> io::Result<Result<Header, Rejection>> {
        let reject = |reason, last| Ok(Err(Rejection { reason, last }));
        let batch = match check_batch(&mut self.window, position, self.size)? {
            Ok(batch) => batch,
            Err(reason) => return reject(reason, position),
        };

        let Range { start, end } = self.offsets;
        if batch.base_offset < start || batch.last_offset >= end {
            return reject(format!("base offset {} where {start} is next", batch.base_offset), position);
        }

        if batch.base_offset == start {
            return Ok(Ok(batch));
        }

        let Some(next) = peek_header(&mut self.window, batch.end(), self.size)? else { return Ok(Ok(batch)) };
        // Either batch of such a pair may be the damaged one.
        let overlaps = (start + 1..=batch.last_offset).contains(&next.base_offset);
        if overlaps && check_batch(&mut self.window, next.position, self.size)?.is_ok() {
            // The second is intact if it fits what follows it. It may be the last copy.
            let third = peek_header(&mut self.window, next.end(), self.size)?;
            let fits = next.last_offset + 1 == third.map_or(end, |third| third.base_offset);
            let last = if fits { position } else { next.position };
            return reject(format!("the offsets after offset {start} descend"), last);
        }
        Ok(Ok(batch))
    }

    /// Whether the last batch contradicts `epochs`, and no neighbour does so in the same way.
    pub(crate) fn is_disputed(&mut self, epochs: &EpochCache) -> io::Result<bool> {
        let differs = |batch: &Header| {
            !batch.is_legacy() && epochs.epoch_of(batch.last_offset).is_some_and(|it| Some(it) != batch.leader_epoch)
        };
        let Some(batch) = self.passed[0].filter(differs) else { return Ok(false) };

        let neighbours = [self.passed[1], peek_header(&mut self.window, batch.end(), self.size)?];
        Ok(!neighbours.iter().flatten().any(|other| other.leader_epoch == batch.leader_epoch && differs(other)))
    }
}
