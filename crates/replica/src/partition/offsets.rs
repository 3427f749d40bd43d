//! The offsets that readers load without the log's lock, and that change only under it.

use std::sync::atomic::Ordering;

use milena_log::Log;
use milena_types::{AtomicOffset, Offset};

use super::{Interest, Partition};

/// The readers' copy of a partition's offsets.
pub(super) struct PublishedOffsets {
    high_watermark: AtomicOffset,
    /// Stored after the high watermark, so a reader that loads it first never sees it above the high watermark.
    last_stable_offset: AtomicOffset,
    log_start: AtomicOffset,
    local_log_start: AtomicOffset,
    log_end: AtomicOffset,
    written_to: AtomicOffset,
    recent_from: AtomicOffset,
}

impl PublishedOffsets {
    /// `high_watermark` is clamped to the log.
    pub(super) fn new(log: &mut Log, high_watermark: Offset) -> Self {
        let high_watermark = high_watermark.max(log.local_log_start_offset()).min(log.log_end_offset());
        let written_to = if log.config().is_durable { log.durable_to() } else { log.log_end_offset() };
        Self {
            high_watermark: AtomicOffset::new(high_watermark),
            last_stable_offset: AtomicOffset::new(log.last_stable_offset(high_watermark)),
            log_start: AtomicOffset::new(log.log_start_offset()),
            local_log_start: AtomicOffset::new(log.local_log_start_offset()),
            log_end: AtomicOffset::new(log.log_end_offset()),
            written_to: AtomicOffset::new(written_to),
            recent_from: AtomicOffset::new(log.recent_from()),
        }
    }

    /// The leader's records below this offset wait for no fsync.
    #[inline]
    pub(super) fn written_to(&self) -> Offset {
        self.written_to.load(Ordering::Acquire)
    }

    /// Reads from this offset on need no check.
    #[inline]
    pub(super) fn recent_from(&self) -> Offset {
        self.recent_from.load(Ordering::Relaxed)
    }

    /// Publishes where the locked log's recent records begin and end.
    #[inline]
    pub(super) fn publish_end(&self, log: &Log) {
        self.recent_from.store(log.recent_from(), Ordering::Relaxed);
        self.log_end.store(log.log_end_offset(), Ordering::Release);
    }
}

impl Partition {
    /// The high watermark: the offset after the last committed record, which is the last that consumers may see.
    #[inline]
    pub fn high_watermark(&self) -> Offset {
        self.offsets.high_watermark.load(Ordering::Acquire)
    }

    /// Offset of the first record that belongs to an open transaction, else the high watermark.
    #[inline]
    pub fn last_stable_offset(&self) -> Offset {
        self.offsets.last_stable_offset.load(Ordering::Acquire)
    }

    /// First offset in either tier, which followers adopt.
    #[inline]
    pub fn log_start_offset(&self) -> Offset {
        self.offsets.log_start.load(Ordering::Acquire)
    }

    /// First offset on this broker's disk. Above the log start offset only in a tiered partition.
    #[inline]
    pub fn local_log_start_offset(&self) -> Offset {
        self.offsets.local_log_start.load(Ordering::Acquire)
    }

    /// The offset of the next record.
    #[inline]
    pub fn log_end_offset(&self) -> Offset {
        self.offsets.log_end.load(Ordering::Acquire)
    }

    /// Publishes both start offsets, and the last stable offset, which is never below the first. The log must be locked.
    pub(crate) fn publish_log_start(&self, log: &mut Log) {
        let before = [self.last_stable_offset(), self.log_start_offset()];
        self.offsets.last_stable_offset.store(log.last_stable_offset(self.high_watermark()), Ordering::Release);
        self.offsets.log_start.store(log.log_start_offset(), Ordering::Release);
        self.offsets.local_log_start.store(log.local_log_start_offset(), Ordering::Release);
        self.assert_invariants(log);

        // A consumer's parked partition is not read again until it is woken, whatever has moved these offsets.
        if before != [self.last_stable_offset(), self.log_start_offset()] {
            self.waiters.wake_for(Interest::Commit);
        }
    }

    /// Records that the log up to `written_to` waits for no fsync, and advances the high watermark towards it as far as
    /// the ISR allows. Returns whether it moved. The log must be locked.
    #[inline]
    pub(super) fn advance_high_watermark(&self, log: &mut Log, written_to: Offset) -> bool {
        self.offsets.written_to.store(written_to, Ordering::Release);

        let end = written_to.min(self.role.high_watermark_limit());
        let log_end = log.log_end_offset();
        assert!(end <= log_end, "high watermark {end} is beyond the log end {log_end}");

        let moves = end > self.high_watermark();
        if moves {
            self.offsets.high_watermark.store(end, Ordering::Release);
            self.offsets.last_stable_offset.store(log.last_stable_offset(end), Ordering::Release);
        }

        self.assert_invariants(log);
        moves
    }

    /// Publishes a follower's offsets after an append or a truncation, which may lower them. `high_watermark` is clamped
    /// to the log. The log must be locked.
    pub(super) fn publish_offsets(&self, log: &mut Log, high_watermark: Offset) {
        let start = log.local_log_start_offset();
        let end = log.log_end_offset();
        let high_watermark = high_watermark.max(start).min(end);

        self.flushes.truncate_to(end);
        self.offsets.written_to.store(self.offsets.written_to().min(end), Ordering::Release);
        self.offsets.publish_end(log);

        // Readers must never see the last stable offset above the high watermark. So it falls before the high
        // watermark is stored, and rises afterwards.
        let last_stable_offset = log.last_stable_offset(high_watermark);
        self.offsets.last_stable_offset.store(last_stable_offset.min(self.last_stable_offset()), Ordering::Release);
        self.offsets.high_watermark.store(high_watermark, Ordering::Release);
        self.offsets.last_stable_offset.store(last_stable_offset, Ordering::Release);

        self.offsets.log_start.store(log.log_start_offset(), Ordering::Release);
        self.offsets.local_log_start.store(start, Ordering::Release);
        self.assert_invariants(log);
    }
}
