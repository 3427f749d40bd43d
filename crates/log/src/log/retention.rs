//! Selects the oldest segments for deletion: by log start offset, then by size, then by age.

use milena_types::Offset;

use super::{Log, LogView};
use crate::damage::overlap;
use crate::error::{LogError, Result};

const UNLIMITED: i64 = -1;
/// The appends of a shorter time may be a burst.
const MIN_PACE_MS: i64 = 10_000;

/// What a segment's age counts from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Age {
    /// Its largest timestamp, as in Kafka.
    Timestamp,
    /// That or its last write, whichever is later.
    Write,
}

/// The number of oldest segments due for deletion, by reason. Each reason applies to the segments left by the previous
/// one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DueSegments {
    /// Segments wholly below the log start offset.
    pub below_start: usize,
    /// Segments without which the log still has at least `retention.bytes`.
    pub by_size: usize,
    /// Segments whose largest timestamp and last write are older than `retention.ms`.
    pub by_age: usize,
    /// The largest timestamp of the next segment, if that is in the future although the segment was last written more
    /// than `retention.ms` ago. It keeps all later segments too.
    pub future_timestamp: Option<i64>,
}

impl DueSegments {
    /// The total for all reasons.
    pub fn count(&self) -> usize {
        self.below_start + self.by_size + self.by_age
    }
}

impl Log {
    /// Runs [`LogView::due_segments`] on the current log.
    ///
    /// # Errors
    /// As [`LogView::due_segments`].
    pub fn due_segments(&self, high_watermark: Offset, now_ms: i64) -> Result<DueSegments> {
        let view = self.view_of_all();
        let due = view.due_segments(high_watermark, now_ms);
        assert!(self.is_intact(&view), "nothing has changed the log");
        due
    }

    /// When the segment with this offset was last written, ms since 1970. For a copy, it is the time of its original.
    ///
    /// # Errors
    /// [`LogError::Io`].
    pub fn written_ms(&self, offset: Offset) -> Result<i64> {
        self.segments[self.segment_at(offset)].written_ms(&self.files)
    }

    /// As [`written_ms`](Self::written_ms), but without I/O; `None` unless this process has appended to the segment.
    pub fn known_written_ms(&self, offset: Offset) -> Option<i64> {
        Some(self.segments[self.segment_at(offset)].appended_ms).filter(|ms| *ms >= 0)
    }

    /// The bytes that the log will gain within this time, at the pace of its active segment.
    pub fn expected_growth(&self, now_ms: i64, within_ms: i64) -> i64 {
        let active = self.active();
        let appended = active.tail().map_or(0, |tail| active.size.saturating_sub(tail.first_position));
        appended as i64 * within_ms / now_ms.saturating_sub(self.active_since_ms).max(MIN_PACE_MS)
    }

    /// Keeps a damaged segment until a later one is too old. Its newest records may be the missing ones.
    pub fn exclude_damaged(&self, mut due: DueSegments) -> DueSegments {
        let is_damaged = |at: usize| {
            let offsets = self.segments[at].base_offset..self.segment_end(at);
            self.damage().any(|damage| damage.kind.needs_records() && overlap(&damage.offsets, &offsets))
        };
        while due.by_age > 0 && is_damaged(due.count() - 1) {
            due.by_age -= 1;
        }
        due
    }
}

impl LogView {
    /// The oldest segments due for deletion, as in Kafka's `UnifiedLog.deleteOldSegments`. Requires a [view of all
    /// segments](Log::view_of_all). Excludes segments that extend past the high watermark, and an empty active segment.
    /// Without `delete` in `cleanup.policy`, only the log start offset applies. The same holds for a tiered log on a
    /// broker without a store. With one, these are the segments that have expired in both tiers, copied or not.
    ///
    /// If a segment has no timestamps or its index does not match its batches, its age is the file's modification time.
    /// `now_ms` is the wall clock, ms since 1970.
    ///
    /// # Errors
    /// [`LogError::Io`](crate::LogError::Io) if an index or file can't be read.
    pub fn due_segments(&self, high_watermark: Offset, now_ms: i64) -> Result<DueSegments> {
        self.due_after_growth(0, self.age(), high_watermark, now_ms)
    }

    /// As [`due_segments`](Self::due_segments), but also those that were written lately with old timestamps.
    ///
    /// # Errors
    /// As `due_segments`.
    pub fn due_by_timestamps(&self, high_watermark: Offset, now_ms: i64) -> Result<DueSegments> {
        self.due_after_growth(0, Age::Timestamp, high_watermark, now_ms)
    }

    fn age(&self) -> Age {
        if self.config.ages_from_write { Age::Write } else { Age::Timestamp }
    }

    /// The first offset that retention will keep at a later time, if the log has grown by so many bytes. The
    /// active segment counts as kept.
    ///
    /// # Errors
    /// As [`due_segments`](Self::due_segments).
    pub fn expected_start(&self, growth: i64, high_watermark: Offset, time_ms: i64) -> Result<Offset> {
        let due = self.due_after_growth(growth, self.age(), high_watermark, time_ms)?;
        Ok(self.segments[due.count().min(self.segments.len() - 1)].base_offset)
    }

    fn due_after_growth(&self, growth: i64, age: Age, high_watermark: Offset, now_ms: i64) -> Result<DueSegments> {
        let config = &self.config;
        if !config.delete || (config.tiered && config.tiering.is_none()) {
            return self.due_by(UNLIMITED, UNLIMITED, age, high_watermark, now_ms);
        }

        // The remote segments come first, and may have newer timestamps.
        let has_remote = self.log_start_offset < self.local_log_start_offset;
        let retention_ms = if has_remote { UNLIMITED } else { config.retention_ms };
        let retention_bytes = config.retention_bytes - growth.min(config.retention_bytes.max(0));
        self.due_by(retention_bytes, retention_ms, age, high_watermark, now_ms)
    }

    /// As [`due_segments`](Self::due_segments), by `local.retention.*` and up to the offset `end`. It deletes
    /// no record, so it applies to every `cleanup.policy`.
    ///
    /// # Errors
    /// As `due_segments`.
    pub fn locally_due_segments(&self, end: Offset, now_ms: i64) -> Result<DueSegments> {
        let Some(tiering) = self.config.tiering else { return Ok(DueSegments::default()) };
        self.due_by(tiering.local_retention_bytes, tiering.local_retention_ms, Age::Timestamp, end, now_ms)
    }

    /// The segments that end at or below `end` and exceed these limits. A negative limit is none.
    fn due_by(
        &self,
        retention_bytes: i64,
        retention_ms: i64,
        age: Age,
        end: Offset,
        now_ms: i64,
    ) -> Result<DueSegments> {
        let mut due = DueSegments::default();
        let deletable = self.segments_below(end);

        let is_below_start =
            |at: &usize| self.segments.get(at + 1).is_some_and(|next| next.base_offset <= self.local_log_start_offset);
        due.below_start = (0..deletable).take_while(is_below_start).count();
        let mut at = due.below_start;

        // A segment is due by size only if all of it fits into the excess, so the log never falls below the
        // limit.
        if let Ok(limit) = u64::try_from(retention_bytes) {
            let size: u64 = self.segments[at..].iter().map(|segment| segment.size).sum();
            let mut excess = size.checked_sub(limit);
            while at < deletable
                && let Some(left) = excess.and_then(|excess| excess.checked_sub(self.segments[at].size))
            {
                excess = Some(left);
                at += 1;
            }
            due.by_size = at - due.below_start;
        }

        while at < deletable && self.is_too_old(at, retention_ms, age, now_ms)? {
            at += 1;
            due.by_age += 1;
        }
        if at < deletable && retention_ms >= 0 {
            due.future_timestamp = self.future_timestamp(at, retention_ms, now_ms)?;
        }
        Ok(due)
    }

    /// See [`DueSegments::future_timestamp`]. The file's age rules out a producer whose clock is just a little ahead.
    fn future_timestamp(&self, at: usize, retention_ms: i64, now_ms: i64) -> Result<Option<i64>> {
        let segment = &self.segments[at];
        let Some(newest) = segment.known_newest().filter(|newest| newest.timestamp > now_ms) else { return Ok(None) };
        Ok((now_ms.saturating_sub(segment.written_ms(&self.files)?) > retention_ms).then_some(newest.timestamp))
    }

    /// The number of oldest segments that end at or below the high watermark, excluding an empty active segment.
    fn segments_below(&self, high_watermark: Offset) -> usize {
        let is_empty = self.segments.last().is_some_and(|last| last.size == 0);
        let count = self.segments.len() - usize::from(is_empty);
        (0..count).take_while(|at| self.segment_end(*at) <= high_watermark).count()
    }

    /// Whether the newest record of the segment at index `at` is older than `retention_ms`.
    fn is_too_old(&self, at: usize, retention_ms: i64, age: Age, now_ms: i64) -> Result<bool> {
        let files = &self.files;
        let older = |timestamp: i64| now_ms.saturating_sub(timestamp) > retention_ms;
        if retention_ms < 0 {
            return Ok(false);
        }

        // Use a clone, so that an infrequent check leaves no files open or indexes loaded.
        let segment = self.segments[at].clone();
        let newest = segment.newest(files)?;
        self.segments[at].cache_newest(newest);
        if newest.timestamp >= 0 && !older(newest.timestamp) {
            return Ok(false);
        }

        // An import carries the times of its events, and a device's clock may be wrong.
        if age == Age::Write && !older(segment.written_ms(files)?) {
            return Ok(false);
        }

        // Never delete on the evidence of the index alone.
        if newest.timestamp >= 0 && segment.holds(files, newest)? {
            // The index may lack its last entries.
            return match segment.newest_after(files, Some(newest)) {
                Err(LogError::Corrupt { .. }) => Ok(true),
                found => Ok(older(found?.timestamp)),
            };
        }

        Ok(older(segment.written_ms(files)?))
    }
}
