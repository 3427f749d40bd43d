//! Appends: assigns offsets and epochs in place and issues one vectored write.
//!
//! A leader's append validates all its batches before it writes any. A batch that fails its producer's checks
//! takes no offsets. With the log end at 100, and three batches of ten records of which the second is a
//! duplicate:
//!
//! ```text
//! batch 0   offsets 100..110
//! batch 1   skipped, and listed in `rejected`
//! batch 2   offsets 110..120, written together with batch 0
//! ```
//!
//! The log end offset then moves to 120. If the write fails, the log is truncated back to 100. A follower's
//! batches have their offsets already, and join this path at `append_batches`.

use std::hint::black_box;
use std::io::{self, IoSlice};
use std::ops::Range;

use milena_io::File;
use milena_records::{AnyBatch, Batch, BatchError, BatchMut};
use milena_types::{LeaderEpoch, Offset};
use smallvec::SmallVec;

use super::recent::Start;
use super::roll::{MAX_SEGMENT_BYTES, Run};
use super::{FilesState, Log};
use crate::error::{IoContext, LogError, Result};
use crate::producers::{ProducerAppendError, ProducerBatch, VerificationGuard};

/// Base sequence of a batch without sequence numbers.
const NO_SEQUENCE: i32 = -1;

/// The result of an append. Each written batch has its base offset in its first eight bytes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Appended {
    /// Offset of the first record of the first batch that was written; the log end offset when none was.
    pub first_offset: Offset,
    /// Offset of the last record of the last batch that was written; one below `first_offset` when none was.
    pub last_offset: Offset,
    /// The skipped batches by input position, ascending. Does not allocate when empty.
    pub rejected: Vec<(usize, ProducerAppendError)>,
}

/// The origin of a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Origin {
    Client,
    Coordinator,
}

/// Where the log ends in its files. A failed append is rolled back to it.
#[derive(Clone, Copy, PartialEq, Eq)]
struct EndPosition {
    /// Index of the active segment.
    at: usize,
    /// Size of that segment, bytes.
    size: u64,
}

/// Whole, validated batches whose offsets are assigned.
pub(super) trait Batches<'a>: Copy {
    fn batches(self) -> impl Iterator<Item = AnyBatch<'a>>;

    /// The batches of `run`, and the later ones if there are any.
    fn split_run(self, run: Run) -> (Self, Option<Self>);

    /// Writes all the batches with one call.
    fn write_to(self, file: &dyn File, position: u64) -> io::Result<()>;
}

/// One batch per slice.
impl<'a> Batches<'a> for &'a [IoSlice<'a>] {
    fn batches(self) -> impl Iterator<Item = AnyBatch<'a>> {
        self.iter().map(|bytes| checked(bytes))
    }

    fn split_run(self, run: Run) -> (Self, Option<Self>) {
        let (now, later) = self.split_at(run.count);
        (now, (!later.is_empty()).then_some(later))
    }

    fn write_to(self, file: &dyn File, position: u64) -> io::Result<()> {
        file.write_vectored_at(self, position)
    }
}

impl Log {
    /// Appends whole batches, one per slice. Assigns consecutive offsets from the log end and writes offset and leader
    /// epoch into the buffers. `now_ms` is the wall clock, ms since 1970.
    ///
    /// Issues one write unless a segment rolls. Index entries are buffered in memory. The log end offset advances last.
    ///
    /// A batch of an idempotent producer is validated against the producer state, including earlier batches of this
    /// call. A batch that fails is skipped and changes nothing. Its buffer must not be reused.
    ///
    /// `guards` come from [`begin_verification`](Self::begin_verification) and match `batches` by position. Unneeded
    /// guards are ignored, and there may be fewer guards than batches.
    ///
    /// # Errors
    /// [`LogError::BatchTooLarge`], [`LogError::Malformed`], [`LogError::Poisoned`], [`LogError::Io`]. Nothing was
    /// appended, unless a failed write can't be truncated: then the outcome is unknown and the log is poisoned.
    pub fn append(
        &mut self,
        batches: &mut [&mut [u8]],
        guards: &[Option<VerificationGuard>],
        leader_epoch: LeaderEpoch,
        now_ms: i64,
    ) -> Result<Appended> {
        self.append_from(Origin::Client, batches, guards, leader_epoch, now_ms)
    }

    /// As [`append`](Self::append), for a batch from a coordinator on this broker. The batch has no sequence number,
    /// even if it is part of a producer's transaction.
    ///
    /// # Errors
    /// As `append`.
    pub fn append_as_coordinator(
        &mut self,
        batch: &mut [u8],
        guard: Option<VerificationGuard>,
        leader_epoch: LeaderEpoch,
        now_ms: i64,
    ) -> Result<Appended> {
        self.append_from(Origin::Coordinator, &mut [batch], &[guard], leader_epoch, now_ms)
    }

    fn append_from(
        &mut self,
        origin: Origin,
        batches: &mut [&mut [u8]],
        guards: &[Option<VerificationGuard>],
        leader_epoch: LeaderEpoch,
        now_ms: i64,
    ) -> Result<Appended> {
        self.prefetch();
        self.writable()?;

        // Assign the offsets and validate. A rejected batch leaves its offsets to the next one.
        let mut next_offset = self.log_end_offset;
        let mut rejected = Vec::new();
        let last = batches.len().saturating_sub(1);
        self.producers.begin_append();
        for (at, bytes) in batches.iter_mut().enumerate() {
            // The CRC covers neither the base offset nor the leader epoch, so it stays valid.
            let mut batch = BatchMut::parse(bytes)?;
            batch.set_base_offset(next_offset.0);
            batch.set_partition_leader_epoch(leader_epoch.0);

            let batch = batch.as_batch();
            let batch_end = self.check_appendable(&AnyBatch::Batch(batch), next_offset)?;
            let guard = guards.get(at).copied().flatten();
            match self.validate(&batch, origin, guard, at < last) {
                Ok(()) => next_offset = batch_end,
                Err(reason) => rejected.push((at, reason)),
            }
        }

        let are_all_rejected = !rejected.is_empty() && next_offset == self.log_end_offset;
        if are_all_rejected {
            return Ok(Appended { first_offset: next_offset, last_offset: next_offset - 1, rejected });
        }

        let appended = match batches {
            [one] => self.append_with_offsets(&[IoSlice::new(one)], now_ms),
            many => self.append_with_offsets(&accepted(many, &rejected), now_ms),
        };
        appended.map(|appended| Appended { rejected, ..appended })
    }

    /// Prefetches the heap state that an append needs. After an idle period, or with many partitions, none of it is in
    /// the CPU caches. Issuing the loads together lets the cache misses overlap.
    fn prefetch(&self) {
        black_box((self.is_poisoned(), self.epochs.latest(), self.recent.from()));
        self.active().prefetch();
        self.producers.prefetch();
    }

    /// Validates a batch against its producer's state. If `more` batches follow, they are validated as if this one were
    /// written.
    fn validate(
        &mut self,
        batch: &Batch<'_>,
        origin: Origin,
        guard: Option<VerificationGuard>,
        more: bool,
    ) -> std::result::Result<(), ProducerAppendError> {
        let Some(mut batch) = ProducerBatch::of(batch) else { return Ok(()) };
        if origin == Origin::Coordinator {
            batch.base_sequence = NO_SEQUENCE;
        }

        self.producers.validate(&batch, self.config.transaction_verification, guard)?;
        if more {
            self.producers.admit(&batch);
        }
        Ok(())
    }

    /// Validates a batch's size and that its offsets are not below `min`. Returns the next offset.
    #[inline]
    pub(super) fn check_appendable(&self, batch: &AnyBatch<'_>, min: Offset) -> Result<Offset> {
        let offsets = check_offsets(batch, min)?;
        let segment_bytes = self.config.segment_bytes.min(MAX_SEGMENT_BYTES);
        if batch.size() as u64 > segment_bytes {
            return Err(LogError::BatchTooLarge { size: batch.size() as u64, segment_bytes });
        }
        Ok(offsets.end)
    }

    /// Appends a leader's batches, which have their offsets and have passed validation. An empty list is
    /// malformed.
    pub(super) fn append_with_offsets(&mut self, batches: &[IoSlice<'_>], now_ms: i64) -> Result<Appended> {
        if batches.is_empty() {
            return Err(BatchError::Truncated { needed: milena_records::BATCH_OVERHEAD, available: 0 }.into());
        }

        let first_offset = self.log_end_offset;
        self.append_batches(batches, None, now_ms)?;
        Ok(Appended { first_offset, last_offset: self.log_end_offset - 1, rejected: Vec::new() })
    }

    /// Appends one or more batches that start at or above the log end offset. `copied_ms` is when they were first
    /// written, unless that is now.
    pub(super) fn append_batches<'a>(
        &mut self,
        batches: impl Batches<'a>,
        copied_ms: Option<i64>,
        now_ms: i64,
    ) -> Result<()> {
        let before = self.end_position();
        let end = self.write_all(batches, copied_ms, now_ms).inspect_err(|error| self.undo_append(before, error))?;

        // Nothing fails from here on. A follower's log gets each new leader epoch from its first batch.
        for batch in batches.batches() {
            if let AnyBatch::Batch(batch) = batch
                && self.epochs.latest() != Some(LeaderEpoch(batch.partition_leader_epoch()))
            {
                self.epochs.assign(LeaderEpoch(batch.partition_leader_epoch()), Offset(batch.base_offset()));
            }
        }

        self.files_state = FilesState::Changed;
        self.log_end_offset = end;
        self.assert_invariants();
        Ok(())
    }

    /// Whether the next append needs no read from the disk. It may take a system call.
    pub fn is_end_cached(&self) -> bool {
        self.active().is_end_cached()
    }

    /// Writes the batches in as few runs as rolling allows. Returns the offset after them.
    fn write_all<'a>(&mut self, batches: impl Batches<'a>, copied_ms: Option<i64>, now_ms: i64) -> Result<Offset> {
        self.roll_if_unusable(now_ms)?;

        // Do the fallible index work first, so that the batches can be recorded in memory once they are written.
        let files = &self.files;
        let active = self.segments.last_mut().expect("a log has a segment");
        active.write_out_if_many(files)?;
        active.prepare_tail(files)?;

        let mut rest = Some(batches);
        let mut end = self.log_end_offset;
        while let Some(batches) = rest {
            let mut run = self.next_run(batches.batches(), now_ms);
            if run.count == 0 {
                let first = batches.batches().next().expect("the rest has a batch");
                let base_offset = self.next_base_offset(end, &first)?;
                self.roll_to(base_offset, now_ms)?;
                run = self.next_run(batches.batches(), now_ms);
                assert!(run.count > 0, "a batch does not fit into the new segment {base_offset}");
            }

            let (now, later) = batches.split_run(run);
            end = self.write_run(now, end, copied_ms, now_ms)?;
            rest = later;
        }
        Ok(end)
    }

    /// Stage *write* for batches that all fit into the active segment, which ends at offset `end`. Returns its new end.
    fn write_run<'a>(
        &mut self,
        batches: impl Batches<'a>,
        mut end: Offset,
        copied_ms: Option<i64>,
        now_ms: i64,
    ) -> Result<Offset> {
        let files = &self.files;
        let active = self.segments.last_mut().expect("a log has a segment");
        active.note_write_time(files, copied_ms, now_ms)?;
        batches.write_to(&**active.file(files)?, active.size).context_at("writing", || active.path(files))?;

        for batch in batches.batches() {
            let last_offset = Offset(batch.last_offset());
            let size = batch.size() as u64;
            assert!(last_offset >= end, "a batch that ends at offset {last_offset} is appended at offset {end}");

            // `active.size` is this batch's position until `record_batch` advances it. The position is cached
            // under the previous end offset, which a reader at the log end fetches next, even if a gap follows
            // it.
            self.recent.appended(Start { offset: end, segment: active.base_offset, position: active.size, size });
            if let Some(cache) = &mut self.recent.tail_cache {
                let are_committed = self.recent.high_watermark >= end;
                cache.push(active.file(files)?, active.size, batch.bytes(), are_committed);
            }
            active.record_batch(last_offset, batch.max_timestamp(), size, self.config.index_interval_bytes);

            // A marker that aborts a transaction adds an entry to the transaction index.
            let producer_batch = batch.as_batch().and_then(ProducerBatch::of);
            let producer_batch =
                producer_batch.map(|it| ProducerBatch { written_ms: copied_ms.unwrap_or(now_ms), ..it });
            if let Some(aborted) = producer_batch.and_then(|batch| self.producers.apply(&batch)) {
                active.record_aborted(aborted);
            }

            end = last_offset + 1;
        }
        Ok(end)
    }

    fn end_position(&self) -> EndPosition {
        EndPosition { at: self.segments.len() - 1, size: self.active().size }
    }

    /// Stage *cut*: truncates back to the log end offset, or poisons the log.
    fn undo_append(&mut self, before: EndPosition, cause: &LogError) {
        if self.end_position() != before {
            // The append has rolled, or has recorded an earlier run in the indexes and the producer state. Only
            // a full truncation undoes that. Its error is dropped, because the append reports its own.
            let _ = self.roll_back(before);
        } else if self.active().tail().is_some() && !cause.is_out_of_files() {
            // The failed write may have left a prefix.
            let active = self.segments.last_mut().expect("a log has a segment");
            match active.truncate_to_size(&self.files) {
                Err(error) if error.is_out_of_files() => self.defer_rollback(before),
                Err(_) => self.poison(),
                Ok(()) => {}
            }
        }
    }

    /// Truncates to the log end offset, which is at `end`.
    fn roll_back(&mut self, end: EndPosition) -> Result<()> {
        let truncated = self.truncate_log(self.log_end_offset);
        match &truncated {
            Err(error) if error.is_out_of_files() => self.defer_rollback(end),
            Err(_) => self.poison(),
            Ok(()) => {}
        }
        truncated
    }

    /// Hides the bytes beyond the log end offset from readers until they can be truncated.
    fn defer_rollback(&mut self, end: EndPosition) {
        self.rollback = self.segments.split_off(end.at);
        let mut visible = self.rollback[0].clone();
        visible.size = end.size;
        self.segments.push(visible);
    }

    /// Puts back the segments that a deferred rollback has hidden, and truncates them.
    #[cold]
    pub(super) fn retry_rollback(&mut self) -> Result<()> {
        let end = self.end_position();
        self.segments.splice(end.at.., std::mem::take(&mut self.rollback));
        self.roll_back(end)
    }
}

/// The offsets of a batch, which must not be below `min`.
#[inline]
pub(super) fn check_offsets(batch: &AnyBatch<'_>, min: Offset) -> Result<Range<Offset>> {
    let base_offset = Offset(batch.base_offset());
    let last_offset = Offset(batch.last_offset());

    // An index holds 31-bit offset deltas. Only a compressed message of format 0 or 1 can claim more.
    if base_offset < min
        || last_offset < base_offset
        || last_offset == Offset::MAX
        || last_offset - base_offset > i64::from(i32::MAX)
    {
        return Err(LogError::OutOfOrder { base_offset, last_offset, log_end_offset: min });
    }
    Ok(base_offset..last_offset + 1)
}

/// The batches that were not skipped.
fn accepted<'b>(batches: &'b [&mut [u8]], rejected: &[(usize, ProducerAppendError)]) -> SmallVec<[IoSlice<'b>; 64]> {
    // `rejected` is ascending, so one pass over both lists is enough.
    let mut skipped = rejected.iter().map(|(at, _)| *at).peekable();
    let accepted = batches.iter().enumerate().filter(|(at, _)| skipped.next_if_eq(at).is_none());
    accepted.map(|(_, bytes)| IoSlice::new(bytes)).collect()
}

/// Parses a batch that was already validated at the start of the append.
#[inline(always)]
fn checked<'a>(bytes: &'a [u8]) -> AnyBatch<'a> {
    AnyBatch::first(bytes).expect("the append began by parsing every batch")
}
