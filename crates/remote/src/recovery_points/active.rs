//! When a tiered leader rolls its active segment without an append. Only a rolled segment is copied, so the last records of a
//! quiet partition would otherwise never reach the store.
//!
//! The age runs on the broker's clock, because a record's timestamp may be old, in the future or missing. Followers do not
//! roll for it. One that is elected estimates the age from its files, as does a leader that has restarted.

use milena_log::Log;
use milena_types::Offset;

/// The time after which a failed roll is repeated.
const RETRY_MS: i64 = 60_000;

/// An active segment with records that no remote segment has.
#[derive(Clone, Copy)]
pub(super) struct Segment {
    pub base: Offset,
    /// The first of these records.
    pub uncopied_from: Offset,
    /// `segment.ms`, less the jitter.
    pub max_age_ms: i64,
}

impl Segment {
    /// `None` if the active segment has no such record. Does no I/O.
    pub(super) fn of(log: &Log) -> Option<Self> {
        let base = log.segment_base_offsets().last()?;
        let uncopied_from = base.max(log.copied_to());
        let segment = Self { base, uncopied_from, max_age_ms: log.max_segment_age() };
        (uncopied_from < log.log_end_offset()).then_some(segment)
    }

    /// When the first record was written, for a segment whose beginning this leader has not seen. `timestamp` is that record's,
    /// and `modified_ms` the time of the last write.
    pub(super) fn estimate_start(self, timestamp: Option<i64>, modified_ms: i64) -> i64 {
        // A segment that had begun earlier would have been rolled before its last write.
        let possible = modified_ms.saturating_sub(self.max_age_ms).max(0)..modified_ms;
        timestamp.filter(|timestamp| possible.contains(timestamp)).unwrap_or(modified_ms)
    }
}

/// A segment that waits for its roll. Times are in milliseconds since the Unix epoch.
#[derive(Clone, Copy)]
pub(super) struct Waiting {
    pub segment: Segment,
    /// When its first uncopied record was written.
    pub since_ms: i64,
    last_attempt_ms: Option<i64>,
}

impl Waiting {
    /// Continues `last` if that is the same segment. Otherwise the wait has begun at `start_ms`.
    pub(super) fn new(segment: Segment, last: Option<Self>, now_ms: i64, start_ms: impl FnOnce() -> i64) -> Self {
        let last = last.filter(|last| last.segment.base == segment.base);
        // A clock that is set back must not put off the roll.
        let since_ms = last.map_or_else(start_ms, |last| last.since_ms).min(now_ms);
        Self { segment, since_ms, last_attempt_ms: last.and_then(|last| last.last_attempt_ms) }
    }

    /// Whether to roll the segment now. The caller must then try that.
    pub(super) fn take_turn(&mut self, now_ms: i64) -> bool {
        let is_paused = self.last_attempt_ms.is_some_and(|time_ms| (0..RETRY_MS).contains(&(now_ms - time_ms)));
        let is_due = !is_paused && now_ms.saturating_sub(self.since_ms) >= self.segment.max_age_ms;
        if is_due {
            self.last_attempt_ms = Some(now_ms);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn segment(base: i64) -> Segment {
        Segment { base: Offset(base), uncopied_from: Offset(base), max_age_ms: 100_000 }
    }

    #[test]
    fn a_timestamp_tells_the_start_only_if_the_segment_can_have_begun_then() {
        for (case, timestamp, expected) in [
            ("a live producer's", Some(950_000), 950_000),
            ("a backfill's", Some(5), 1_000_000),
            ("in the future", Some(2_000_000), 1_000_000),
            ("none", Some(-1), 1_000_000),
            ("unreadable", None, 1_000_000),
        ] {
            assert_eq!(segment(0).estimate_start(timestamp, 1_000_000), expected, "{case}");
        }
    }

    #[test]
    fn a_segment_is_rolled_at_its_age_and_again_a_minute_after_a_failure() {
        let mut last = None;
        for (case, second, base, is_due) in [
            ("the first record", 1000, 0, false),
            ("too young", 1099, 0, false),
            ("old enough", 1100, 0, true),
            ("the roll has failed", 1159, 0, false),
            ("the retry", 1160, 0, true),
            ("the next segment", 1300, 5, false),
            ("the clock is set back", 500, 5, false),
            ("the age counts from then", 600, 5, true),
        ] {
            let now_ms = second * 1000;
            let mut waiting = Waiting::new(segment(base), last, now_ms, || now_ms);
            assert_eq!(waiting.take_turn(now_ms), is_due, "{case}");
            last = Some(waiting);
        }
    }
}
