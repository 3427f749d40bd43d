//! Appends: assigns offsets and epochs in place, rolls segments and issues one vectored write.

use std::hint::black_box;
use std::io::IoSlice;

use milena_records::{AnyBatch, Batch, BatchError, BatchMut, any_batches};
use milena_types::{LeaderEpoch, Offset};
use smallvec::SmallVec;

use super::recent::Start;
use super::{Log, Segment};
use crate::config::LogConfig;
use crate::error::{IoContext, LogError, Result};
use crate::index::{IndexEntry, OffsetEntry, TimeEntry};
use crate::names::PartitionFiles;
use crate::producers::{ProducerAppendError, ProducerBatch, VerificationGuard, write_snapshot};
use crate::segment::RESERVE_FROM;

/// Bounds for the space reserved past the end, bytes. Within them, the reservation equals the segment's size.
const RESERVE: std::ops::RangeInclusive<u64> = 64 << 10..=64 << 20;
/// Base sequence of a batch without sequence numbers.
const NO_SEQUENCE: i32 = -1;
/// Positions in an index are 31 bits.
const MAX_SEGMENT_BYTES: u64 = i32::MAX as u64;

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

/// Simulates an append to the active segment before anything is written.
struct Plan<'c> {
    config: &'c LogConfig,
    segment: Offset,
    size: u64,
    first_timestamp: Option<i64>,
    /// Index entries that still fit; each batch may take one.
    free_entries: u64,
    oldest_ms: i64,
    since_ms: i64,
    now_ms: i64,
}

impl Plan<'_> {
    /// Adds a batch; false when it needs a new segment.
    fn try_add(&mut self, batch: &AnyBatch<'_>) -> bool {
        let size = batch.size() as u64;
        let age = match self.first_timestamp {
            Some(first) if first >= 0 => batch.max_timestamp().saturating_sub(first),
            _ => self.now_ms.saturating_sub(self.since_ms),
        };
        let full = self.size + size > self.config.segment_bytes.min(MAX_SEGMENT_BYTES) || age > self.oldest_ms;
        let far = Offset(batch.last_offset()) - self.segment > i64::from(i32::MAX);
        if (self.size > 0 && full) || far || self.free_entries == 0 {
            return false;
        }
        self.size += size;
        self.free_entries -= 1;
        self.first_timestamp.get_or_insert(batch.max_timestamp());
        true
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
        let mut next = self.log_end_offset;
        let mut rejected = Vec::new();
        let last = batches.len().saturating_sub(1);
        self.producers.begin_append();
        for (at, bytes) in batches.iter_mut().enumerate() {
            let mut batch = BatchMut::parse(bytes)?;
            batch.set_base_offset(next.0);
            batch.set_partition_leader_epoch(leader_epoch.0);
            let batch = batch.as_batch();
            let after = self.check_appendable(&AnyBatch::Batch(batch), next)?;
            match self.validate(&batch, origin, guards.get(at).copied().flatten(), at < last) {
                Ok(()) => next = after,
                Err(reason) => rejected.push((at, reason)),
            }
        }
        if !rejected.is_empty() && next == self.log_end_offset {
            return Ok(Appended { first_offset: next, last_offset: next - 1, rejected });
        }
        let appended = match batches {
            [one] => self.append_with_offsets(&[IoSlice::new(one)], now_ms),
            many => self.append_with_offsets(&written(many, &rejected), now_ms),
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

    /// Appends whole batches whose offsets and epochs were assigned by the partition leader or the metadata quorum.
    ///
    /// # Errors
    /// As [`append`](Self::append), and [`LogError::OutOfOrder`] when a batch begins below the log end offset.
    pub fn append_as_follower(&mut self, bytes: &[u8], now_ms: i64) -> Result<Appended> {
        self.writable()?;
        let mut next = self.log_end_offset;
        let mut slices = Vec::new();
        for batch in any_batches(bytes) {
            let batch = batch?;
            next = self.check_appendable(&batch, next)?;
            slices.push(IoSlice::new(batch.bytes()));
        }
        self.append_with_offsets(&slices, now_ms)
    }

    /// Validates a batch's size and that its offsets are not below `min`. Returns the next offset.
    #[inline]
    pub(super) fn check_appendable(&self, batch: &AnyBatch<'_>, min: Offset) -> Result<Offset> {
        let (base_offset, last_offset) = (Offset(batch.base_offset()), Offset(batch.last_offset()));
        if base_offset < min || last_offset < base_offset || last_offset == Offset::MAX {
            return Err(LogError::OutOfOrder { base_offset, last_offset, log_end_offset: min });
        }
        let segment_bytes = self.config.segment_bytes.min(MAX_SEGMENT_BYTES);
        if batch.size() as u64 > segment_bytes {
            return Err(LogError::BatchTooLarge { size: batch.size() as u64, segment_bytes });
        }
        Ok(last_offset + 1)
    }

    pub(super) fn append_with_offsets(&mut self, batches: &[IoSlice<'_>], now_ms: i64) -> Result<Appended> {
        let (Some(first), Some(last)) = (batches.first(), batches.last()) else {
            return Err(BatchError::Truncated { needed: milena_records::BATCH_OVERHEAD, available: 0 }.into());
        };
        let (first_offset, last_offset) = (Offset(checked(first).base_offset()), Offset(checked(last).last_offset()));
        let log_end = self.log_end_offset;
        assert!(first_offset >= log_end, "an append at offset {first_offset} is below the log end offset {log_end}");
        let before = (self.segments.len(), self.active().size);
        if let Err(error) = self.write_all(batches, now_ms) {
            self.undo_append(before, &error);
            return Err(error);
        }
        for bytes in batches {
            if let AnyBatch::Batch(batch) = checked(bytes)
                && self.epochs.latest() != Some(LeaderEpoch(batch.partition_leader_epoch()))
            {
                self.epochs.assign(LeaderEpoch(batch.partition_leader_epoch()), Offset(batch.base_offset()));
            }
        }
        self.closed_cleanly = false;
        self.log_end_offset = last_offset + 1;
        Ok(Appended { first_offset, last_offset, rejected: Vec::new() })
    }

    /// Writes the batches in as few runs as rolling allows.
    fn write_all(&mut self, mut batches: &[IoSlice<'_>], now_ms: i64) -> Result<()> {
        self.roll_if_tail_is_corrupt(now_ms)?;
        let files = &self.files;
        let active = self.segments.last_mut().expect("a log has a segment");
        active.write_out_if_many(files)?;
        active.prepare_tail(files)?;
        while !batches.is_empty() {
            let run = self.run_length(batches, now_ms);
            if run == 0 {
                let base_offset = Offset(checked(&batches[0]).base_offset());
                self.roll_to(base_offset, now_ms)?;
                assert!(
                    self.run_length(batches, now_ms) > 0,
                    "a batch does not fit into the new segment {base_offset}"
                );
                continue;
            }
            let (now, later) = batches.split_at(run);
            self.write_run(now)?;
            batches = later;
        }
        Ok(())
    }

    /// Before the first append, rolls if the active segment does not end at the log end offset. Batches written after
    /// corrupt data would be unreachable.
    fn roll_if_tail_is_corrupt(&mut self, now_ms: i64) -> Result<()> {
        let active = self.active();
        if active.tail().is_some() || active.size == 0 {
            return Ok(());
        }
        match active.end_offset(&self.files) {
            Ok(end) if end == self.log_end_offset => Ok(()),
            Err(error @ LogError::Io { .. }) => Err(error),
            Err(error) if active.base_offset == self.log_end_offset => Err(error),
            _ => self.roll_to(self.log_end_offset, now_ms),
        }
    }

    /// How many of the batches fit into the active segment.
    fn run_length(&self, batches: &[IoSlice<'_>], now_ms: i64) -> usize {
        let active = self.active();
        let mut plan = Plan {
            config: &self.config,
            segment: active.base_offset,
            size: active.size,
            first_timestamp: active.tail().and_then(|tail| tail.first_timestamp),
            free_entries: self.free_index_entries(active),
            oldest_ms: self.config.segment_ms.saturating_sub(self.jitter(active.base_offset)),
            since_ms: self.active_since_ms,
            now_ms,
        };
        batches.iter().take_while(|bytes| plan.try_add(&checked(bytes))).count()
    }

    /// Index entries that still fit. One time index entry is reserved for the end of the segment.
    fn free_index_entries(&self, active: &Segment) -> u64 {
        let Some((offsets, times)) = active.index_lengths() else { return 0 };
        let limit = self.config.segment_index_bytes;
        let offsets = (limit / OffsetEntry::SIZE as u64).saturating_sub(offsets);
        let times = (limit / TimeEntry::SIZE as u64).saturating_sub(1).saturating_sub(times);
        // An empty segment always accepts a batch. Otherwise the log would roll forever.
        offsets.min(times).max(u64::from(active.size == 0))
    }

    /// The jitter subtracted from `segment.ms` for this segment, ms. Deterministic.
    fn jitter(&self, base_offset: Offset) -> i64 {
        let limit = self.config.segment_jitter_ms.min(self.config.segment_ms);
        if limit <= 0 {
            return 0;
        }
        let seed = self.files.dir.as_os_str().as_encoded_bytes().iter();
        let hash = seed.fold(base_offset.0 as u64 ^ 0xcbf2_9ce4_8422_2325, |hash, byte| {
            (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
        });
        (hash >> 1) as i64 % limit
    }

    /// Stages *reserve* and *write* for batches that all fit into the active segment.
    fn write_run(&mut self, batches: &[IoSlice<'_>]) -> Result<()> {
        let files = &self.files;
        let active = self.segments.last_mut().expect("a log has a segment");
        let position = active.size;
        let bytes: u64 = batches.iter().map(|bytes| bytes.len() as u64).sum();
        reserve(active, files, position + bytes, self.config.segment_bytes)?;
        active.file(files)?.write_vectored_at(batches, position).context_at("writing", || active.path(files))?;
        for bytes in batches {
            let batch = checked(bytes);
            let size = batch.size() as u64;
            active.record_batch(
                Offset(batch.last_offset()),
                batch.max_timestamp(),
                size,
                self.config.index_interval_bytes,
            );
            if let Some(aborted) =
                batch.as_batch().and_then(ProducerBatch::of).and_then(|batch| self.producers.apply(&batch))
            {
                active.record_aborted(aborted);
            }
        }
        let first = checked(&batches[0]);
        let start = Start {
            offset: Offset(first.base_offset()),
            segment: active.base_offset,
            position,
            size: first.size() as u64,
        };
        self.recent.appended(start, bytes);
        Ok(())
    }

    /// Stage *cut*: truncates back to the log end offset, or poisons the log.
    fn undo_append(&mut self, (segments, size): (usize, u64), cause: &LogError) {
        if self.segments.len() != segments || self.active().size != size {
            // The append reports its own error.
            let _ = self.roll_back(segments - 1, size);
        } else if self.active().tail().is_some() && !cause.is_out_of_files() {
            // The failed write may have left a prefix.
            match self.segments.last_mut().expect("a log has a segment").truncate_to_size(&self.files) {
                Err(error) if error.is_out_of_files() => self.defer_rollback(segments - 1, size),
                Err(_) => self.poison(),
                Ok(()) => {}
            }
        }
    }

    /// Truncates to the log end offset, which is at byte `size` of segment number `last`.
    fn roll_back(&mut self, last: usize, size: u64) -> Result<()> {
        self.truncate_log(self.log_end_offset).inspect_err(|error| match error.is_out_of_files() {
            true => self.defer_rollback(last, size),
            false => self.poison(),
        })
    }

    /// Hides the bytes beyond the log end offset from readers until they can be truncated.
    fn defer_rollback(&mut self, last: usize, size: u64) {
        self.rollback = self.segments.split_off(last);
        let mut visible = self.rollback[0].clone();
        visible.size = size;
        self.segments.push(visible);
    }

    #[cold]
    pub(super) fn retry_rollback(&mut self) -> Result<()> {
        let (last, size) = (self.segments.len() - 1, self.active().size);
        self.segments.splice(last.., std::mem::take(&mut self.rollback));
        self.roll_back(last, size)
    }

    /// Rolls a new segment at the log end. Does nothing if the active segment is empty.
    ///
    /// # Errors
    /// [`LogError::Io`]. The current segment stays active.
    pub fn roll(&mut self, now_ms: i64) -> Result<()> {
        self.writable()?;
        if self.active().size == 0 {
            return Ok(());
        }
        self.roll_to(self.log_end_offset, now_ms)
    }

    /// Stages *finish*, *snapshot* and *create*. Does not fsync, because the caller holds the log.
    pub(super) fn roll_to(&mut self, base_offset: Offset, now_ms: i64) -> Result<()> {
        let files = &self.files;
        let active = self.segments.last_mut().expect("a log has a segment");
        if active.base_offset == base_offset {
            return Ok(());
        }
        active.finish(files)?;
        if self.synced_snapshot != Some(base_offset) {
            write_snapshot(files, base_offset, &self.producers)?;
        }
        self.changes.names += 1;
        match Segment::create(files, base_offset, self.config.new_length()) {
            Ok(next) => self.segments.push(next),
            Err(error) => {
                // Remove partly created files: startup must not find them while the previous segment keeps growing.
                if Segment::existing(base_offset, 0).remove(files).is_err() {
                    self.poison();
                }
                return Err(error);
            }
        }
        self.active_since_ms = now_ms;
        self.closed_cleanly = false;
        self.rolled = true;
        Ok(())
    }
}

/// The batches that were not skipped.
fn written<'b>(batches: &'b [&mut [u8]], rejected: &[(usize, ProducerAppendError)]) -> SmallVec<[IoSlice<'b>; 64]> {
    let mut left_out = rejected.iter().map(|(at, _)| *at).peekable();
    let written = batches.iter().enumerate().filter(|(at, _)| left_out.next_if_eq(at).is_none());
    written.map(|(_, bytes)| IoSlice::new(bytes)).collect()
}

/// Parses a batch that was already validated at the start of the append.
#[inline(always)]
fn checked<'a>(bytes: &'a [u8]) -> AnyBatch<'a> {
    AnyBatch::first(bytes).expect("the append began by parsing every batch")
}

/// Preallocates space up to and beyond `end`. An allocation failure is ignored: the write reports any real error.
fn reserve(active: &mut Segment, files: &PartitionFiles, end: u64, segment_bytes: u64) -> Result<()> {
    let Some(tail) = active.tail().filter(|tail| end > tail.reserved && end >= RESERVE_FROM) else { return Ok(()) };
    let from = tail.reserved.max(active.size);
    let to = (end + end.clamp(*RESERVE.start(), *RESERVE.end())).min(segment_bytes.max(end));
    let reserved = match active.file(files)?.allocate(from, to - from) {
        Ok(()) => to,
        Err(error) if error.kind() == std::io::ErrorKind::Unsupported => u64::MAX,
        Err(_) => end,
    };
    active.tail_mut().expect("it had a tail in the lines above").reserved = reserved;
    Ok(())
}
