//! The offsets that readers load without the log's lock. They change only under it.

use std::sync::atomic::Ordering;

use milena_log::{Log, LogError};
use milena_types::Offset;

use super::Partition;

impl Partition {
    /// The high watermark: the offset after the last committed record, which is the last that consumers may see.
    #[inline]
    pub fn high_watermark(&self) -> Offset {
        self.high_watermark.load(Ordering::Acquire)
    }

    /// Offset of the first record that belongs to an open transaction, else the high watermark.
    #[inline]
    pub fn last_stable_offset(&self) -> Offset {
        self.last_stable_offset.load(Ordering::Acquire)
    }

    /// First offset in either tier, which followers adopt.
    #[inline]
    pub fn log_start_offset(&self) -> Offset {
        self.log_start.load(Ordering::Acquire)
    }

    /// First offset on this broker's disk. Above the log start offset only in a tiered partition.
    #[inline]
    pub fn local_log_start_offset(&self) -> Offset {
        self.local_log_start.load(Ordering::Acquire)
    }

    /// The offset of the next record.
    #[inline]
    pub fn log_end_offset(&self) -> Offset {
        self.log_end.load(Ordering::Acquire)
    }

    /// Changes the log in a way that may raise its start offset; readers and followers see it afterwards.
    ///
    /// # Errors
    /// Those of `change`; the log start offset may have been raised all the same.
    pub fn change_log_start<T>(&self, change: impl FnOnce(&mut Log) -> Result<T, LogError>) -> Result<T, LogError> {
        let mut log = self.log.lock();
        let (before, changed) = (self.log_start_offset(), change(&mut log));
        self.publish_log_start(&mut log);
        drop(log);
        if self.log_start_offset() != before {
            self.waiters.wake();
        }
        changed
    }

    /// Publishes both start offsets, and the last stable offset, which is never below the first. The log must be locked.
    pub(crate) fn publish_log_start(&self, log: &mut Log) {
        self.last_stable_offset.store(log.last_stable_offset(self.high_watermark()), Ordering::Release);
        self.log_start.store(log.log_start_offset(), Ordering::Release);
        self.local_log_start.store(log.local_log_start_offset(), Ordering::Release);
        self.assert_invariants(log);
    }

    /// Records that the log up to `written_to` waits for no fsync, and advances the high watermark towards it as far as
    /// the ISR allows. Returns whether it moved. The log must be locked.
    #[inline]
    pub(super) fn advance_high_watermark(&self, log: &mut Log, written_to: Offset) -> bool {
        self.written_to.store(written_to, Ordering::Release);
        let (end, log_end) = (written_to.min(self.high_watermark_limit.load(Ordering::Relaxed)), log.log_end_offset());
        assert!(end <= log_end, "high watermark {end} is beyond the log end {log_end}");
        let moves = end > self.high_watermark();
        if moves {
            self.high_watermark.store(end, Ordering::Release);
            self.last_stable_offset.store(log.last_stable_offset(end), Ordering::Release);
        }
        self.assert_invariants(log);
        moves
    }

    /// Publishes a follower's offsets after an append or a truncation, which may lower them. `high_watermark` is clamped
    /// to the log. The log must be locked.
    pub(super) fn publish_offsets(&self, log: &mut Log, high_watermark: Offset) {
        let (start, end) = (log.local_log_start_offset(), log.log_end_offset());
        let high_watermark = high_watermark.max(start).min(end);
        self.flushes.truncate_to(end);
        self.written_to.store(self.written_to.load(Ordering::Relaxed).min(end), Ordering::Release);
        self.log_end.store(end, Ordering::Release);
        self.recent_from.store(log.recent_from(), Ordering::Relaxed);
        let last_stable_offset = log.last_stable_offset(high_watermark);
        // Readers must never see it above the high watermark.
        self.last_stable_offset.store(last_stable_offset.min(self.last_stable_offset()), Ordering::Release);
        self.high_watermark.store(high_watermark, Ordering::Release);
        self.last_stable_offset.store(last_stable_offset, Ordering::Release);
        self.log_start.store(log.log_start_offset(), Ordering::Release);
        self.local_log_start.store(start, Ordering::Release);
        self.assert_invariants(log);
    }
}
