//! Appends batches verbatim, with the offsets and epochs that another log gave them: a partition's leader, the
//! leader of the metadata quorum, or the original of a moving replica.

use std::io;
use std::ops::Range;

use milena_io::{File, FileExt};
use milena_records::{AnyBatch, BATCH_OVERHEAD, BatchError, any_batches};
use milena_types::{LeaderEpoch, Offset};

use super::Log;
use super::append::{Batches, check_offsets};
use super::roll::Run;
use crate::error::{LogError, Result};

/// The whole batches of a fetch response, with valid checksums and ascending offsets. Offsets may be missing between
/// them, and a batch may have no records, as compaction leaves it.
#[derive(Debug, Clone, Copy)]
pub struct FetchedBatches<'a> {
    bytes: &'a [u8],
    /// The base offset of the first batch.
    start: Offset,
    /// The offset after the first batch.
    first_end: Offset,
    /// The offset after the last batch.
    end: Offset,
    /// Whether any batch is empty.
    has_empty: bool,
    /// See [`Self::copied`].
    copied_ms: Option<i64>,
}

/// When verified batches were first written, ms since 1970. `reported_ms` is what their source says, or negative. Kafka
/// says nothing, so their timestamps stand in.
pub fn write_time(batches: &[u8], reported_ms: i64, now_ms: i64) -> i64 {
    let newest = || batches.batches().map(|batch| batch.max_timestamp()).max().unwrap_or(-1);
    let written_ms = if reported_ms < 0 { newest() } else { reported_ms };
    if written_ms < 0 { now_ms } else { written_ms.min(now_ms) }
}

impl<'a> FetchedBatches<'a> {
    /// Verifies the records of a fetch response. This reads every byte, so call it without holding the log.
    ///
    /// Drops a partial last batch. Also drops everything from the first batch whose epoch is above `max_epoch`, the
    /// leader epoch of the fetch: a deposed leader may send what it has since replicated from its successor
    /// (KAFKA-18723).
    ///
    /// # Errors
    /// [`LogError::Malformed`] for a wrong checksum, length or magic, and [`LogError::OutOfOrder`].
    pub fn verify(bytes: &'a [u8], max_epoch: LeaderEpoch) -> Result<Self> {
        let mut size = 0;
        let mut first = None;
        let mut end = Offset::ZERO;
        let mut has_empty = false;
        for batch in any_batches(bytes) {
            let batch = match batch {
                Err(BatchError::Truncated { .. }) => break,
                batch => batch?,
            };
            if LeaderEpoch(batch.partition_leader_epoch()) > max_epoch {
                break;
            }

            batch.verify_crc()?;
            let offsets = check_offsets(&batch, end)?;
            end = offsets.end;
            size += batch.size();
            has_empty |= batch.size() == BATCH_OVERHEAD;
            first.get_or_insert(offsets);
        }

        let first = first.unwrap_or_default();
        Ok(Self { bytes: &bytes[..size], start: first.start, first_end: first.end, end, has_empty, copied_ms: None })
    }

    /// Marks the batches as a copy of older ones, so that they keep their [age](write_time).
    #[must_use]
    pub fn copied(self, reported_ms: i64, now_ms: i64) -> Self {
        Self { copied_ms: Some(write_time(self.bytes, reported_ms, now_ms)), ..self }
    }

    /// The accepted prefix of the response's records.
    pub fn bytes(&self) -> &'a [u8] {
        self.bytes
    }

    /// Whether offsets are missing from `offset` on: between the batches, or with `is_inside` also in them.
    pub fn has_gap(&self, mut offset: Offset, is_inside: bool) -> bool {
        for batch in self.bytes.batches() {
            // A batch without gaps has one record more than its last offset delta.
            let is_sparse = matches!(batch, AnyBatch::Batch(batch) if batch.count() <= batch.last_offset_delta());
            if Offset(batch.base_offset()) > offset || (is_inside && is_sparse) {
                return true;
            }
            offset = offset.max(Offset(batch.next_offset()));
        }
        false
    }

    /// Whether a batch has a lower leader epoch than its predecessor. The first batch is compared with `epoch`.
    pub fn has_descending_epoch(&self, epoch: Option<LeaderEpoch>) -> bool {
        let epochs = self.bytes.batches().map(|batch| LeaderEpoch::from_wire(batch.partition_leader_epoch()));
        !std::iter::once(epoch).chain(epochs).is_sorted()
    }

    /// The leading batches that only end transactions.
    #[must_use]
    pub fn leading_markers(&self) -> Self {
        let mut size = 0;
        let mut end = Offset::ZERO;
        for batch in self.bytes.batches() {
            if !matches!(batch, AnyBatch::Batch(batch) if batch.is_control()) {
                break;
            }
            size += batch.size();
            end = Offset(batch.next_offset());
        }

        if size == 0 {
            return Self { bytes: &[], start: Offset::ZERO, first_end: Offset::ZERO, end, has_empty: false, ..*self };
        }
        Self { bytes: &self.bytes[..size], end, ..*self }
    }

    /// Whether no batch was accepted.
    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// From the base offset of the first batch to the offset after the last one; `None` if there is no batch.
    pub fn offsets(&self) -> Option<Range<Offset>> {
        (!self.is_empty()).then_some(self.start..self.end)
    }
}

/// Batches that follow each other in one buffer.
impl<'a> Batches<'a> for &'a [u8] {
    fn batches(self) -> impl Iterator<Item = AnyBatch<'a>> {
        any_batches(self).map(|batch| batch.expect("the batches were verified"))
    }

    fn split_run(self, run: Run) -> (Self, Option<Self>) {
        let (now, later) = self.split_at(run.bytes);
        (now, (!later.is_empty()).then_some(later))
    }

    fn write_to(self, file: &dyn File, position: u64) -> io::Result<()> {
        file.write_at(self, position)
    }
}

impl Log {
    /// Appends fetched batches with one write, unless a segment rolls. Updates the leader epochs, the producer state
    /// and the transaction index from the batch headers and the markers. A batch above `segment.bytes` gets a
    /// segment of its own, because the leader has already accepted it.
    ///
    /// The leader's log start offset can lie inside a batch. An empty log that starts there takes the whole batch.
    ///
    /// # Errors
    /// [`LogError::OutOfOrder`] for any other first batch that begins below the log end offset, or as
    /// [`append`](Self::append). After a failed write of such a whole batch, the log starts and ends at its
    /// base offset.
    pub fn append_fetched(&mut self, batches: FetchedBatches<'_>, now_ms: i64) -> Result<()> {
        if batches.is_empty() {
            return Ok(());
        }
        self.writable()?;

        let base_offset = batches.start;
        let log_end_offset = self.log_end_offset;
        if base_offset >= log_end_offset {
            // A former leader may have an epoch without records here.
            self.epochs.truncate_from_end(log_end_offset);
            return self.append_verified(batches, now_ms);
        }

        let is_empty = self.log_start_offset >= log_end_offset;
        let starts_in_first_batch = is_empty && log_end_offset < batches.first_end;
        if !starts_in_first_batch {
            return Err(LogError::OutOfOrder { base_offset, last_offset: batches.first_end - 1, log_end_offset });
        }

        // For example, the log is empty at 105 and the batch has the offsets 100..110. The log restarts at 100
        // and takes the whole batch. Its log start offset then returns to 105, which hides the first five
        // records.
        self.truncate_fully_and_start_at(base_offset)?;
        self.append_verified(batches, now_ms)?;
        self.set_log_start_offset(log_end_offset)
    }

    #[inline(always)]
    fn append_verified(&mut self, batches: FetchedBatches<'_>, now_ms: i64) -> Result<()> {
        self.append_batches(batches.bytes, batches.copied_ms, now_ms)?;
        if batches.has_empty {
            self.recent.exclude_below(batches.end);
        }
        Ok(())
    }

    /// [Verifies](FetchedBatches::verify) and [appends](Self::append_fetched) the whole batches in `bytes`, of any
    /// epoch. Returns their total size.
    ///
    /// # Errors
    /// The errors of both steps.
    pub fn append_copy(&mut self, bytes: &[u8], now_ms: i64) -> Result<usize> {
        let batches = FetchedBatches::verify(bytes, LeaderEpoch(i32::MAX))?;
        self.append_fetched(batches, now_ms)?;
        Ok(batches.bytes.len())
    }
}
