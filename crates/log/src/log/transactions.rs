//! Transaction markers, the last stable offset and aborted transactions for fetches.

use std::io::IoSlice;
use std::ops::Range;

use milena_records::{AnyBatch, BatchMut, EndTransaction};
use milena_types::{LeaderEpoch, Offset};

use super::{Log, Segment, Slice};
use crate::aborted::AbortedTxn;
use crate::error::Result;
use crate::index::Index;
use crate::names::PartitionFiles;
use crate::producers::{ProducerAppendError, VerificationGuard, VerificationStart};

/// A transaction marker that the coordinator asks to write to this partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TxnMarker {
    /// The transaction's producer.
    pub producer_id: i64,
    /// With transaction version 2, one higher than the epoch of the transaction's batches.
    pub producer_epoch: i16,
    /// Commit or abort, and the coordinator epoch.
    pub end: EndTransaction,
    /// Below version 2, a marker has the same epoch as its batches, so a late marker can't be detected.
    pub transaction_version: i16,
    /// The topic uses `LogAppendTime`.
    pub log_append_time: bool,
}

impl Log {
    /// Appends a transaction marker as a single-record batch and returns its offset. The marker is written even if the
    /// producer has no open transaction.
    ///
    /// # Errors
    /// As [`append`](Self::append). The inner error rejects the marker: [`ProducerAppendError::InvalidProducerEpoch`]
    /// or [`ProducerAppendError::CoordinatorFenced`].
    pub fn append_marker(
        &mut self,
        marker: &TxnMarker,
        leader_epoch: LeaderEpoch,
        now_ms: i64,
    ) -> Result<std::result::Result<Offset, ProducerAppendError>> {
        self.writable()?;

        let TxnMarker { producer_id, producer_epoch, end, transaction_version, log_append_time } = *marker;
        if let Err(reason) = self.producers.validate_marker(producer_id, producer_epoch, end, transaction_version) {
            return Ok(Err(reason));
        }

        let mut builder = end.marker(producer_id, producer_epoch, now_ms);
        if log_append_time {
            builder = builder.log_append_time(now_ms);
        }
        let mut bytes = builder.build().expect("a short batch without compression can be built");

        let mut batch = BatchMut::parse(&mut bytes)?;
        batch.set_base_offset(self.log_end_offset.0);
        batch.set_partition_leader_epoch(leader_epoch.0);
        self.check_appendable(&AnyBatch::Batch(batch.as_batch()), self.log_end_offset)?;
        let appended = self.append_with_offsets(&[IoSlice::new(&bytes)], now_ms)?;
        Ok(Ok(appended.first_offset))
    }

    /// Starts verification. Before a transaction's first batch is written, the coordinator must confirm that the
    /// transaction includes this partition. Pass the guard with the batch to [`append`](Self::append), which rejects
    /// the batch if the transaction ended meanwhile. Returns `None` if the transaction is already open here and needs
    /// no verification.
    ///
    /// # Errors
    /// [`ProducerAppendError::InvalidProducerEpoch`] when the producer has written in a later epoch.
    pub fn begin_verification(
        &mut self,
        start: &VerificationStart,
    ) -> std::result::Result<Option<VerificationGuard>, ProducerAppendError> {
        self.producers.verify(start)
    }

    /// Whether a producer has a transaction open in this epoch.
    pub fn has_open_transaction(&self, producer_id: i64, epoch: i16) -> bool {
        self.producers.has_open_transaction(producer_id, epoch)
    }

    /// First offset of the oldest transaction that is open or whose marker is not known to be below the high watermark.
    /// Never below the log start offset.
    pub fn first_unstable_offset(&self) -> Option<Offset> {
        self.producers.first_unstable_offset().map(|offset| offset.max(self.log_start_offset))
    }

    /// Records the high watermark and returns the last stable offset.
    pub fn last_stable_offset(&mut self, high_watermark: Offset) -> Offset {
        self.recent.set_high_watermark(high_watermark);
        self.producers.replicated_to(high_watermark);
        self.first_unstable_offset().map_or(high_watermark, |unstable| unstable.min(high_watermark))
    }

    /// The aborted transactions that overlap `slice`, in marker order. The slice was [`read`](Self::read) from `offset`
    /// up to `end_offset`. The result may include transactions that start after the slice.
    ///
    /// # Errors
    /// [`LogError::Io`](crate::LogError::Io).
    pub fn aborted_transactions(&self, offset: Offset, slice: &Slice, end_offset: Offset) -> Result<Vec<AbortedTxn>> {
        let at = self.segment_at(slice.segment);
        let aborted = self.segments[at..].iter().filter_map(Segment::aborted);
        collect_aborted_txns(&self.files, &self.segments[at], self.segment_end(at), aborted, slice, offset..end_offset)
    }
}

/// The aborted transactions that overlap a slice of `segment`, which ends at `segment_end`. `aborted` yields the
/// transaction indexes of that segment and later ones. `offsets` are the bounds of the read that returned the
/// slice.
pub(super) fn collect_aborted_txns<'l>(
    files: &PartitionFiles,
    segment: &Segment,
    segment_end: Offset,
    aborted: impl Iterator<Item = &'l Index<AbortedTxn>>,
    slice: &Slice,
    offsets: Range<Offset>,
) -> Result<Vec<AbortedTxn>> {
    let mut found = Vec::new();
    let mut aborted = aborted.peekable();
    if aborted.peek().is_none() {
        return Ok(found);
    }

    // The slice's last offset is unknown without reading it, so the next index entry serves as an upper bound.
    let after = segment.indexed_offset_after(files, slice.position + slice.len as u64);
    let upper = after.unwrap_or(segment_end).min(offsets.end);

    // A transaction is indexed in the segment of its marker, which may come long after the slice.
    for index in aborted {
        let may_have_more = index.collect(files, offsets.start, upper, &mut found)?;
        if !may_have_more {
            break;
        }
    }
    Ok(found)
}
