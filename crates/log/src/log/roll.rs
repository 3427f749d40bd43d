//! Decides when the active segment is full, and rolls a new one.

use milena_records::AnyBatch;
use milena_types::Offset;

use super::{FilesState, Log, Segment};
use crate::config::LogConfig;
use crate::error::{LogError, Result};
use crate::index::{IndexEntry, OffsetEntry, TimeEntry};
use crate::producers::write_snapshot;

/// Positions in an index are 31 bits.
pub(super) const MAX_SEGMENT_BYTES: u64 = i32::MAX as u64;

/// The leading batches of an append that go into one segment.
#[derive(Debug, Clone, Copy)]
pub(super) struct Run {
    pub(super) count: usize,
    pub(super) bytes: usize,
}

/// Simulates an append to the active segment before anything is written.
struct Plan<'c> {
    config: &'c LogConfig,
    /// Base offset of the active segment.
    segment: Offset,
    size: u64,
    first_timestamp: Option<i64>,
    /// Index entries that still fit; each batch may take one.
    free_entries: u64,
    /// The age at which the segment rolls, ms.
    max_age_ms: i64,
    /// When the segment became active, ms since 1970.
    since_ms: i64,
    now_ms: i64,
}

impl Plan<'_> {
    /// Adds a batch; false when it needs a new segment.
    #[inline]
    fn try_add(&mut self, batch: &AnyBatch<'_>) -> bool {
        let size = batch.size() as u64;

        // The age is measured in record timestamps. The wall clock counts only if the first batch has none.
        let age = match self.first_timestamp {
            Some(first) if first >= 0 => batch.max_timestamp().saturating_sub(first),
            _ => self.now_ms.saturating_sub(self.since_ms),
        };
        let is_full = self.size + size > self.config.segment_bytes.min(MAX_SEGMENT_BYTES) || age > self.max_age_ms;
        // An index holds offsets as 31-bit deltas from the segment's base offset.
        let is_too_far = Offset(batch.last_offset()) - self.segment > i64::from(i32::MAX);
        // An empty segment takes a batch of any size, which a follower needs for one above `segment.bytes`.
        if (self.size > 0 && is_full) || is_too_far || self.free_entries == 0 {
            return false;
        }

        self.size += size;
        self.free_entries -= 1;
        self.first_timestamp.get_or_insert(batch.max_timestamp());
        true
    }
}

impl Log {
    /// Before the first append to the active segment, rolls if it is [sealed](Segment::is_sealed) or does not
    /// end at the log end offset. Batches written after corrupt data would be unreachable, and a gap inside a
    /// segment would go unnoticed.
    #[inline]
    pub(super) fn roll_if_unusable(&mut self, now_ms: i64) -> Result<()> {
        let active = self.active();
        // A segment has a tail from its creation or first append in this process, until it is truncated or sealed.
        if active.tail().is_some() || (active.size == 0 && active.base_offset == self.log_end_offset) {
            return Ok(());
        }
        if active.is_sealed() {
            return self.roll_to(self.log_end_offset, now_ms);
        }

        match active.end_offset(&self.files) {
            Ok(end) if end == self.log_end_offset => Ok(()),
            Err(error @ LogError::Io { .. }) => Err(error),
            // A new segment would have the same base offset as the corrupt one.
            Err(error) if active.base_offset == self.log_end_offset => Err(error),
            _ => self.roll_to(self.log_end_offset, now_ms),
        }
    }

    /// The leading batches that fit into the active segment.
    #[inline]
    pub(super) fn next_run<'a>(&self, batches: impl Iterator<Item = AnyBatch<'a>>, now_ms: i64) -> Run {
        let active = self.active();
        let mut plan = Plan {
            config: &self.config,
            segment: active.base_offset,
            size: active.size,
            first_timestamp: active.tail().and_then(|tail| tail.first_timestamp),
            free_entries: self.free_index_entries(active),
            max_age_ms: self.max_segment_age(),
            since_ms: self.active_since_ms,
            now_ms,
        };

        let count = batches.take_while(|batch| plan.try_add(batch)).count();
        Run { count, bytes: (plan.size - active.size) as usize }
    }

    /// Index entries that still fit. One time index entry is reserved for the end of the segment.
    #[inline]
    fn free_index_entries(&self, active: &Segment) -> u64 {
        let Some((offsets, times)) = active.index_lengths() else { return 0 };
        let limit = self.config.segment_index_bytes;
        let offsets = (limit / OffsetEntry::SIZE as u64).saturating_sub(offsets);
        let times = (limit / TimeEntry::SIZE as u64).saturating_sub(1).saturating_sub(times);

        // An empty segment always accepts a batch. Otherwise the log would roll forever.
        offsets.min(times).max(u64::from(active.size == 0))
    }

    /// `segment.ms` less the active segment's jitter, ms.
    #[inline]
    pub fn max_segment_age(&self) -> i64 {
        self.config.segment_ms.saturating_sub(self.jitter(self.active().base_offset))
    }

    /// The jitter subtracted from `segment.ms` for this segment, ms. Deterministic.
    fn jitter(&self, base_offset: Offset) -> i64 {
        let limit = self.config.segment_jitter_ms.min(self.config.segment_ms);
        if limit <= 0 {
            return 0;
        }

        // FNV-1a of the directory's path, seeded with the base offset.
        let seed = self.files.dir.as_os_str().as_encoded_bytes().iter();
        let hash = seed.fold(base_offset.0 as u64 ^ 0xcbf2_9ce4_8422_2325, |hash, byte| {
            (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
        });
        (hash >> 1) as i64 % limit
    }

    /// The base offset of a new segment whose `first` batch follows the offset `end`.
    ///
    /// A gap that a follower copies goes into the new segment, so that a gap between two segments still shows a loss.
    #[cold]
    pub(super) fn next_base_offset(&mut self, end: Offset, first: &AnyBatch<'_>) -> Result<Offset> {
        if Offset(first.last_offset()) - end <= i64::from(i32::MAX) {
            return Ok(end);
        }

        // An index cannot span this gap.
        let base_offset = Offset(first.base_offset());
        self.set_compacted(self.compacted().after_rewrite(base_offset, Offset::ZERO))?;
        Ok(base_offset)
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

        let reserved = self.use_blanks(base_offset);
        let files = &self.files;
        // Writing a durable snapshot again would leave it without an fsync.
        let has_snapshot = self.synced_snapshot == Some(base_offset);
        let snapshot = if has_snapshot { Ok(()) } else { write_snapshot(files, base_offset, &self.producers) };
        self.flushes.names_changed();
        match snapshot.and_then(|()| Segment::create(files, base_offset, self.config.new_length())) {
            Ok(mut next) => {
                next.tail_mut().expect("a new segment has a tail").reserved = reserved;
                self.segments.push(next);
            }
            Err(error) => {
                // Remove partly created files: startup must not find them while the previous segment keeps growing.
                if Segment::existing(base_offset, 0).remove(files).is_err() {
                    self.poison();
                }
                return Err(error);
            }
        }

        self.active_since_ms = now_ms;
        self.files_state = FilesState::Changed;
        self.flushes.set_rolled(true);
        Ok(())
    }
}
