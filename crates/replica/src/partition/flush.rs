//! When a partition is flushed, and what waits for the flush. An append that reaches `flush.messages` delays responses
//! and the high watermark until everything up to it is fsynced, matching Kafka's synchronous flush. Nothing waits for
//! other flushes.
//!
//! # States
//!
//! | State | A flush is requested | The flusher begins | The flush ends |
//! |---|---|---|---|
//! | `IDLE` | `QUEUED` | | |
//! | `QUEUED` | no change | `RUNNING` | |
//! | `RUNNING` | `AGAIN` | | `IDLE` |
//! | `AGAIN` | no change | | `QUEUED` |
//!
//! # Example
//!
//! `flush.messages` is 3, and the log is fsynced up to its end at offset 100.
//!
//! 1. The offsets 100 and 101 are appended. No flush is due, so the high watermark may reach 102.
//! 2. Offset 102 is the third record. A flush is queued, and the high watermark stays at or below 102.
//! 3. While that flush runs, 103 to 105 are appended. They reach `flush.messages` again, so the state becomes `AGAIN`.
//! 4. The flush ends, and the high watermark may reach 103. After the second flush it may reach 106.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU8, Ordering};
use std::time::Duration;

use milena_log::{Log, LogError};
use milena_types::{AtomicOffset, Offset};

use super::Partition;

/// A flush that has waited longer in the roll queue runs at full speed, so that the queue keeps up with the appends.
const MAX_QUEUE_TIME: Duration = Duration::from_secs(5);

/// No flush is pending.
const IDLE: u8 = 0;
/// A flush is queued.
const QUEUED: u8 = 1;
/// A flush is running.
const RUNNING: u8 = 2;
/// A flush is running, and later appends need another one.
const AGAIN: u8 = 3;

/// A partition's flush state.
#[derive(Default)]
pub(super) struct Flushes {
    state: AtomicU8,
    /// Whether a flush after a segment roll is queued.
    roll_queued: AtomicBool,
    /// The last such flush has waited longer than [`MAX_QUEUE_TIME`].
    overdue: AtomicBool,
    /// The next flush includes the active segment.
    with_active_segment: AtomicBool,
    /// The next flush includes the active segment, and captures a resume point.
    with_resume_point: AtomicBool,
    /// Records below this offset are acknowledged and visible only once they are durable. Changes only under the log's
    /// lock.
    must_flush_to: AtomicOffset,
    /// A flush has failed, so records that wait for one will never be committed.
    failed: AtomicBool,
    /// Whether the flusher watches the partition for `flush.ms`.
    watched: AtomicBool,
    /// When the last flush ended, or the log was opened, in ms of the monotonic clock.
    last_ms: AtomicI64,
}

impl Flushes {
    /// The state of a newly opened log.
    pub(super) fn since(ticks_ms: i64) -> Self {
        Self { last_ms: AtomicI64::new(ticks_ms), ..Self::default() }
    }

    /// Records beyond the log end no longer wait for a flush. The log must be locked.
    pub(super) fn truncate_to(&self, log_end: Offset) {
        self.must_flush_to.store(self.must_flush_to.load(Ordering::Relaxed).min(log_end), Ordering::Relaxed);
    }

    /// Whether an fsync has failed, so that the records that wait for one will never be committed.
    pub(super) fn has_failed(&self) -> bool {
        self.failed.load(Ordering::Acquire)
    }

    /// Requests a flush. Returns whether the caller must queue the partition.
    fn request(&self) -> bool {
        let next = |state| match state {
            IDLE => Some(QUEUED),
            RUNNING => Some(AGAIN),
            _ => None,
        };
        self.state.fetch_update(Ordering::AcqRel, Ordering::Acquire, next) == Ok(IDLE)
    }

    /// Ends a flush. Returns whether the caller must queue the partition again.
    fn end(&self) -> bool {
        let next = |state| Some(if state == AGAIN { QUEUED } else { IDLE });
        self.state.fetch_update(Ordering::AcqRel, Ordering::Acquire, next) == Ok(AGAIN)
    }
}

/// The work left after an append, done without the log's lock.
pub(super) struct AfterAppend {
    /// The high watermark advanced.
    pub(super) moved: bool,
    /// The append has reached `flush.messages`.
    flush: bool,
    /// A rolled segment is not flushed yet.
    rolled: bool,
    /// The log requests a [preparation](Log::request_preparation).
    prepare: bool,
    /// The `flush.ms` timer must begin to watch the partition.
    watch: bool,
}

/// The flushes that the flusher runs for the partition.
#[derive(Clone, Copy)]
pub struct FlushView<'a> {
    partition: &'a Arc<Partition>,
    flushes: &'a Flushes,
}

impl Partition {
    /// See [`FlushView`].
    #[inline]
    pub fn flushes(self: &Arc<Self>) -> FlushView<'_> {
        FlushView { partition: self, flushes: &self.flushes }
    }

    /// Advances the high watermark after an append, unless a flush must come first. The log must be locked.
    #[inline]
    pub(super) fn after_append(&self, log: &mut Log) -> AfterAppend {
        let end = log.log_end_offset();
        let flushed_to = log.flushed_to();

        // Records that a pending flush already covers do not count towards the next one.
        let mut must_flush_to = self.flushes.must_flush_to.load(Ordering::Relaxed);
        let due = end.saturating_since(flushed_to.max(must_flush_to)) >= log.config().flush_messages;
        if due {
            must_flush_to = end;
            self.flushes.must_flush_to.store(end, Ordering::Relaxed);
        }

        // While any record waits for an fsync, the end of that flush advances the high watermark instead.
        let moved = must_flush_to <= flushed_to && self.advance_high_watermark(log, end);
        let watch = log.config().flush_ms < i64::MAX && !self.flushes.watched.load(Ordering::Relaxed);
        AfterAppend { moved, flush: due, rolled: log.needs_flush(), prepare: log.request_preparation(), watch }
    }

    /// Fsyncs the whole log, or only its inactive segments. Returns false if the log was truncated in the meantime.
    ///
    /// # Errors
    /// When the disk fails.
    pub fn flush(&self, with_active_segment: bool) -> Result<bool, LogError> {
        let begin = if with_active_segment { Log::begin_flush } else { Log::begin_flush_of_finished };
        let begun = begin(&mut self.log.lock())?;

        // The fsync runs without the log's lock, so appends continue.
        if let Some(flush) = &begun {
            let _call = self.directory().calls.begin();
            self.flusher.timed(|| if self.is_flush_urgent() { flush.sync() } else { flush.sync_in_background() })?;
        }

        let mut log = self.log.lock();
        if let Some(flush) = begun
            && !log.flushed(flush)
        {
            // The caller would flush again, which a removed partition does not need.
            return Ok(self.is_retired());
        }

        self.update_high_watermark(&mut log);
        if with_active_segment {
            self.flushes.last_ms.store(self.flusher.ticks_ms(), Ordering::Relaxed);
        }
        Ok(true)
    }

    /// Whether a flush must not slow down for requests.
    fn is_flush_urgent(&self) -> bool {
        let config = &self.settings().log;
        config.flush_messages < i64::MAX || config.flush_ms < i64::MAX || self.flushes.overdue.load(Ordering::Relaxed)
    }

    /// Whether records wait for the fsync that `flush.messages` requires.
    pub(super) fn awaits_flush(&self) -> bool {
        self.flushes.must_flush_to.load(Ordering::Relaxed) > self.log.lock().flushed_to()
    }

    /// Advances the high watermark over the records that wait for no fsync, and returns whether it moved. The log
    /// must be locked.
    pub(super) fn update_high_watermark(&self, log: &mut Log) -> bool {
        let end = log.log_end_offset();
        let flushed_to = log.flushed_to();
        let held = self.flushes.must_flush_to.load(Ordering::Relaxed) > flushed_to;
        let written_to = if held { self.offsets.written_to().max(flushed_to) } else { end };
        self.advance_high_watermark(log, written_to)
    }
}

impl FlushView<'_> {
    /// Requests the flushes that an append has made due.
    #[inline]
    pub(super) fn request_due(self, after: &AfterAppend) {
        if after.flush {
            self.flush_soon();
        } else if after.rolled {
            self.flush_finished_soon();
        }
        if after.prepare {
            self.partition.flusher.queue_preparation(Arc::clone(self.partition));
        }
        if after.watch {
            self.watch();
        }
    }

    /// Requests a flush of the whole log.
    fn flush_soon(self) {
        self.flushes.with_active_segment.store(true, Ordering::Release);
        self.queue();
    }

    /// Queues the requested flush, unless it is already queued.
    pub(crate) fn queue(self) {
        if self.flushes.request() {
            self.partition.flusher.queue(Arc::clone(self.partition));
        }
    }

    /// Requests a flush of the inactive segments and of the log's directory entries. Call this after rolling the log
    /// explicitly.
    pub fn flush_finished_soon(self) {
        if !self.flushes.roll_queued.swap(true, Ordering::AcqRel) {
            self.partition.flusher.queue_roll(Arc::clone(self.partition));
        }
    }

    /// Requests a flush of the whole log that nothing waits for, with a resume point.
    pub(crate) fn flush_in_background(self) {
        self.flushes.with_resume_point.store(true, Ordering::Release);
        self.flush_finished_soon();
    }

    /// Leaves the roll queue. Returns true if the caller must flush, false if another flush will do it.
    pub(crate) fn take_roll_flush(self, waited: Duration) -> bool {
        self.flushes.overdue.store(waited > MAX_QUEUE_TIME, Ordering::Relaxed);
        self.flushes.roll_queued.swap(false, Ordering::AcqRel) && self.flushes.request()
    }

    /// Registers the partition with the `flush.ms` timer.
    pub(super) fn watch(self) {
        if !self.flushes.watched.swap(true, Ordering::AcqRel) {
            self.partition.flusher.watch(Arc::clone(self.partition));
        }
    }

    /// Requests a flush if `flush.ms` has elapsed since the last one. Returns true if the partition no longer needs
    /// watching.
    pub(crate) fn flush_if_late(self, ticks_ms: i64) -> bool {
        let flush_ms = self.partition.settings().log.flush_ms;
        let late = ticks_ms.saturating_sub(self.flushes.last_ms.load(Ordering::Relaxed)) >= flush_ms;
        let done = late || flush_ms == i64::MAX || self.partition.is_retired();

        if done {
            self.flushes.watched.store(false, Ordering::Release);
        }
        if late {
            self.flush_soon();
        }
        done
    }

    /// Runs on a flusher thread and performs the flushes requested so far.
    pub(crate) fn flush_now(self) {
        let partition = self.partition;
        self.flushes.state.store(RUNNING, Ordering::Release);
        let with_resume_point = self.flushes.with_resume_point.swap(false, Ordering::AcqRel);
        let with_active_segment = self.flushes.with_active_segment.swap(false, Ordering::AcqRel) || with_resume_point;

        // The resume point is captured first, so that the flush covers all its records.
        let point = if with_resume_point { partition.resume_points().begin(&partition.log()) } else { None };
        let flushed = partition.flush(with_active_segment);
        if with_active_segment && !matches!(flushed, Ok(true)) {
            // The request was taken above, and still stands for the next attempt.
            self.flushes.with_active_segment.store(true, Ordering::Release);
        }

        match flushed {
            Ok(true) => {
                if let Some(point) = point {
                    partition.resume_points().sync(point);
                }
            }
            // The log was truncated during the flush.
            Ok(false) => self.flushes.state.store(AGAIN, Ordering::Release),
            Err(error) if partition.is_retired() => tracing::debug!(%partition, %error, "not flushed"),
            Err(error) if error.is_out_of_files() && !partition.log.lock().is_poisoned() => {
                tracing::warn!(%partition, %error, "a flush failed and will be retried");
                partition.flusher.retry_later(Arc::clone(partition));
            }
            Err(error) => self.flush_failed(&error),
        }

        partition.waiters.wake();
        partition.notify_commit_listeners();
        if self.flushes.end() {
            partition.flusher.queue(Arc::clone(partition));
        }
    }

    /// A failed fsync cannot be retried, so pending records are never acknowledged and further appends are rejected.
    pub(super) fn flush_failed(self, error: &LogError) {
        let partition = self.partition;
        let log = partition.log.lock();
        let waited_for = self.flushes.must_flush_to.load(Ordering::Relaxed) > log.flushed_to();
        if !waited_for && !log.is_poisoned() {
            tracing::error!(%partition, %error, "a flush failed; the next one retries it");
            return;
        }

        log.poison();
        drop(log);
        self.flushes.failed.store(true, Ordering::Release);
        tracing::error!(%partition, %error, "a flush failed; the partition takes no more writes");
        partition.note_error(error);
    }
}

#[cfg(test)]
mod tests;
