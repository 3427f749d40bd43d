//! Caches the positions of recent appends and reads, so that tailing and sequential readers need no index lookup or
//! disk read. Also tracks, by bytes and by time, which offsets are recent: their batches need no new check.

use std::collections::VecDeque;

use milena_types::Offset;
use parking_lot::Mutex;

use super::tail_cache::TailCache;
use super::verified::Verified;

/// Bounds for the number of batch positions kept. Within them, at most a quarter of the batches are above the high
/// watermark, so that consumers that trail it find theirs too.
const MIN_BATCHES: usize = 8;
const MAX_BATCHES: usize = 1024;

/// A batch start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Start {
    /// The offset that was looked up. It lies within the batch, or in a gap before it.
    pub(super) offset: Offset,
    /// Base offset of the segment.
    pub(super) segment: Offset,
    /// Where the batch begins in the segment, bytes.
    pub(super) position: u64,
    /// Size of the batch, bytes.
    pub(super) size: u64,
}

/// Up to twice this many bytes before the log end count as recent.
const RECENT_BYTES: u64 = 16 << 20;

/// The positions of the last batches and of the last read's start and end.
#[derive(Debug)]
pub(super) struct Recent {
    /// Ascending. Grows with the lag of the high watermark, and is freed when the log is idle.
    batches: VecDeque<Start>,
    /// [`Offset::MAX`] in a log that has no high watermark.
    pub(super) high_watermark: Offset,
    /// The result of the last index lookup for each [`End`]. Reads share the log, so this needs its own lock.
    found: Mutex<[Option<Start>; 2]>,
    /// The start of the recent range by size, and its next start after [`RECENT_BYTES`] more.
    by_bytes: [Offset; 2],
    /// Bytes appended since `by_bytes[1]`.
    since: u64,
    /// The log end offsets at the last two calls of [`age`](Self::age).
    by_time: [Offset; 2],
    /// Only while followers fetch small batches.
    pub(super) tail_cache: Option<Box<TailCache>>,
    /// The older batches that were read lately.
    pub(super) verified: Verified,
}

impl Default for Recent {
    fn default() -> Self {
        Self {
            batches: VecDeque::new(),
            high_watermark: Offset::MAX,
            found: Mutex::default(),
            by_bytes: [Offset::MAX; 2],
            since: 0,
            by_time: [Offset::MIN; 2],
            tail_cache: None,
            verified: Verified::default(),
        }
    }
}

/// Which of a read's ends a lookup is for.
#[derive(Debug, Clone, Copy)]
pub(super) enum End {
    First,
    Last,
}

impl Recent {
    /// Records an appended batch.
    #[inline]
    pub(super) fn appended(&mut self, start: Start) {
        if self.since >= RECENT_BYTES {
            self.by_bytes = [self.by_bytes[1], start.offset];
            self.since = 0;
        }

        // After a truncation, appends continue at lower offsets.
        for from in self.by_bytes.iter_mut().chain(&mut self.by_time) {
            *from = start.offset.min(*from);
        }
        self.since += start.size;

        let len = self.batches.len();
        if len == self.batches.capacity() {
            // Grow if a quarter of the batches are above the high watermark. Otherwise reuse the oldest slot.
            let should_grow =
                len < MIN_BATCHES || (len < MAX_BATCHES && self.batches[len - len / 4].offset >= self.high_watermark);
            if should_grow {
                // Most logs of a large cluster get a batch only now and then.
                let capacity = if len == 0 { 1 } else { (2 * len).clamp(MIN_BATCHES, MAX_BATCHES) };
                self.batches.reserve_exact(capacity - len);
            } else {
                self.batches.pop_front();
            }
        }
        self.batches.push_back(start);
    }

    pub(super) fn set_high_watermark(&mut self, high_watermark: Offset) {
        self.high_watermark = high_watermark;
    }

    /// Data appended before the previous call stops being recent.
    pub(super) fn age(&mut self, log_end: Offset) {
        self.by_time = [self.by_time[1], log_end];
        self.tail_cache = None;
        self.verified.age();

        let old = self.batches.partition_point(|start| start.offset < self.by_time[0]);
        if old > 0 {
            self.batches.drain(..old);
            self.batches.shrink_to_fit();
        }
    }

    /// The offsets below `end` stop being recent, until a truncation lets them be appended again.
    pub(super) fn exclude_below(&mut self, end: Offset) {
        self.by_bytes = self.by_bytes.map(|from| from.max(end));
    }

    /// Caches the result of an index lookup.
    pub(super) fn found(&self, end: End, start: Start) {
        self.found.lock()[end as usize] = Some(start);
    }

    /// The cached position for exactly this offset, from a recent append or from the last lookup for this `end`.
    pub(super) fn get(&self, end: End, offset: Offset) -> Option<Start> {
        match self.batches.binary_search_by_key(&offset, |start| start.offset) {
            Ok(at) => Some(self.batches[at]),
            Err(_) => self.found.lock()[end as usize].filter(|start| start.offset == offset),
        }
    }

    /// The first recent offset; at or past the log end if nothing is recent.
    pub(super) fn from(&self) -> Offset {
        self.by_bytes[0].max(self.by_time[0])
    }

    /// Clears the cached batches and their positions.
    pub(super) fn clear(&mut self) {
        self.batches = VecDeque::new();
        self.found = Mutex::default();
        self.tail_cache = None;
        self.verified = Verified::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn append(recent: &mut Recent, offset: i64, bytes: u64) -> i64 {
        recent.appended(Start { offset: Offset(offset), segment: Offset(0), position: 0, size: bytes });
        recent.from().0
    }

    #[test]
    fn the_positions_kept_follow_the_lag_of_the_high_watermark_and_are_freed_when_idle() {
        for (lag, kept) in [(0, MIN_BATCHES), (80, 512), (5000, MAX_BATCHES)] {
            let mut recent = Recent::default();
            assert_eq!(recent.batches.capacity(), 0);
            for offset in 0..10_000 {
                recent.set_high_watermark(Offset(offset - lag));
                append(&mut recent, offset, 1);
            }
            assert_eq!((recent.batches.len(), recent.batches.capacity()), (kept, kept), "lag {lag}");
            recent.age(Offset(10_000));
            assert_eq!(recent.batches.len(), kept);
            recent.age(Offset(10_000));
            assert_eq!(recent.batches.capacity(), 0);
        }
    }

    #[test]
    fn the_recent_range_begins_one_to_two_times_the_byte_limit_before_the_end() {
        let mut recent = Recent::default();
        assert_eq!(recent.from(), Offset::MAX);
        let begins = (100..).map(|offset| append(&mut recent, offset, RECENT_BYTES / 2)).take(7);
        assert_eq!(begins.collect::<Vec<_>>(), [100, 100, 100, 100, 102, 102, 104]);
        recent.clear();
        assert_eq!(recent.from(), Offset(104));
        assert_eq!(append(&mut recent, 50, 1), 50, "the log was truncated");
    }

    #[test]
    fn the_recent_range_begins_at_the_later_of_the_byte_and_time_limits() {
        let mut recent = Recent::default();
        append(&mut recent, 100, RECENT_BYTES);
        append(&mut recent, 101, 1);
        recent.age(Offset(102));
        assert_eq!(append(&mut recent, 102, 1), 100);
        recent.age(Offset(103));
        recent.clear();
        assert_eq!(recent.from(), Offset(102));
        let begins = [103, 104, 105].map(|offset| append(&mut recent, offset, RECENT_BYTES));
        assert_eq!(begins, [102, 102, 104]);
        assert_eq!(append(&mut recent, 50, 1), 50, "the log was truncated");
    }
}
