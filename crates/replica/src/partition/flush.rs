//! What waits for a partition's records to be on the disk, and when its log is flushed.
//!
//! In a durable topic, each append waits for a *sync*, which the [syncer](super::syncer) runs. Responses, the high
//! watermark and a follower's next fetch wait with it. A *flush* also writes the leader epochs and the indexes, and
//! moves the recovery point. It runs in the background, and nothing waits for it.
//!
//! # Example
//!
//! The log is durable up to its end at offset 100.
//!
//! 1. The offsets 100 to 102 are appended. The partition is queued, and the high watermark stays at or below 100.
//! 2. While that sync runs, 103 and 104 are appended. The partition still counts as queued.
//! 3. The sync ends, and the high watermark may reach 103. The partition goes back into the queue for the rest.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use milena_log::{Log, LogError};
use milena_types::{AtomicOffset, Offset};

use super::flusher::Retry;
use super::{Interest, Partition};

/// A flush that has waited longer in its queue runs at full speed, so that the queue keeps up with the appends.
const MAX_QUEUE_TIME: Duration = Duration::from_secs(5);

/// The state of a partition's syncs and flushes.
#[derive(Default)]
pub(super) struct Flushes {
    /// Records below this offset are acknowledged and visible only once they are durable. Changes only under the log's
    /// lock.
    awaited_to: AtomicOffset,
    /// A sync is queued or running, or has failed for good. Changes only under the log's lock.
    has_sync: AtomicBool,
    /// An fsync has failed, so records that wait for one will never be committed.
    failed: AtomicBool,
    is_flush_queued: AtomicBool,
    /// The last flush has waited longer than [`MAX_QUEUE_TIME`].
    overdue: AtomicBool,
    /// The next flush includes the active segment.
    with_active_segment: AtomicBool,
    /// The next flush includes the active segment, and captures a resume point.
    with_resume_point: AtomicBool,
}

impl Flushes {
    /// The state of a newly opened log. After a crash, its last records may be only in the page cache.
    pub(super) fn new(log: &Log) -> Self {
        let flushes = Self::default();
        if log.config().is_durable {
            flushes.await_sync_of(log);
        }
        flushes
    }

    /// Makes all records of the locked log wait for a sync.
    #[inline]
    pub(super) fn await_sync_of(&self, log: &Log) {
        self.awaited_to.store(log.log_end_offset(), Ordering::Relaxed);
    }

    /// Records beyond the log end no longer wait for a sync. The log must be locked.
    pub(super) fn truncate_to(&self, log_end: Offset) {
        self.awaited_to.store(self.awaited_to.load(Ordering::Relaxed).min(log_end), Ordering::Relaxed);
    }

    /// Whether an fsync has failed, so that the records that wait for one will never be committed.
    pub(super) fn has_failed(&self) -> bool {
        self.failed.load(Ordering::Acquire)
    }
}

/// The work left after an append, done without the log's lock.
pub(super) struct AfterAppend {
    /// The high watermark advanced.
    pub(super) moved: bool,
    /// The partition must be queued for a sync.
    sync: bool,
    /// A rolled segment is not flushed yet.
    rolled: bool,
    /// The log requests a [preparation](Log::request_preparation).
    prepare: bool,
}

/// The syncs and flushes of the partition.
#[derive(Clone, Copy)]
pub struct FlushView<'a> {
    pub(super) partition: &'a Arc<Partition>,
    flushes: &'a Flushes,
}

impl Partition {
    /// See [`FlushView`].
    #[inline]
    pub fn flushes(self: &Arc<Self>) -> FlushView<'_> {
        FlushView { partition: self, flushes: &self.flushes }
    }

    /// Advances the high watermark after an append, unless a sync must come first. The log must be locked.
    #[inline]
    pub(super) fn after_append(&self, log: &mut Log) -> AfterAppend {
        if log.config().is_durable {
            self.flushes.await_sync_of(log);
        }

        // While any record waits for a sync, the end of that sync advances the high watermark instead.
        let awaits_sync = self.awaits_sync(log);
        let moved = !awaits_sync && self.advance_high_watermark(log, log.log_end_offset());
        let sync = awaits_sync && !self.flushes.has_sync.swap(true, Ordering::Relaxed);
        AfterAppend { moved, sync, rolled: log.needs_flush(), prepare: log.request_preparation() }
    }

    /// Flushes the whole log, or only its inactive segments. Returns false if the log was truncated in the meantime.
    ///
    /// # Errors
    /// When the disk fails.
    pub fn flush(&self, with_active_segment: bool) -> Result<bool, LogError> {
        let begin = if with_active_segment { Log::begin_flush } else { Log::begin_flush_of_finished };
        let Some(flush) = begin(&mut self.log.lock())? else { return Ok(true) };

        // The fsync runs without the log's lock, so appends continue.
        let call = self.directory().calls.begin();
        self.flusher.timed(|| if self.is_flush_urgent() { flush.sync() } else { flush.sync_in_background() })?;
        drop(call);

        // The caller would flush again, which a removed partition does not need.
        Ok(self.log.lock().flushed(flush) || self.is_retired())
    }

    /// Whether a flush must not slow down for requests. In a durable log it has little to write, and a sync in place
    /// may be waiting for its fsync.
    fn is_flush_urgent(&self) -> bool {
        self.settings().log.is_durable || self.flushes.overdue.load(Ordering::Relaxed)
    }

    /// Whether records of the locked log wait for a sync.
    #[inline]
    pub(super) fn awaits_sync(&self, log: &Log) -> bool {
        self.flushes.awaited_to.load(Ordering::Relaxed) > log.durable_to()
    }

    /// Advances the high watermark over the records that wait for no sync, and returns whether it moved. The log
    /// must be locked.
    pub(super) fn update_high_watermark(&self, log: &mut Log) -> bool {
        let written_to =
            if self.awaits_sync(log) { self.offsets.written_to().max(log.durable_to()) } else { log.log_end_offset() };
        self.advance_high_watermark(log, written_to)
    }
}

impl FlushView<'_> {
    /// Requests the work that an append has made due.
    #[inline]
    pub(super) fn request_due(self, after: &AfterAppend) {
        if after.sync {
            self.queue_sync();
        }
        if after.rolled {
            self.flush_finished_soon();
        }
        if after.prepare {
            self.partition.flusher.queue_preparation(Arc::clone(self.partition));
        }
    }

    /// Whether records wait for a sync that is not queued. The caller must then run it.
    pub(crate) fn claim_sync(self) -> bool {
        let log = self.partition.log.lock();
        self.partition.awaits_sync(&log) && !self.flushes.has_sync.swap(true, Ordering::Relaxed)
    }

    /// Queues the sync that the caller has claimed.
    pub(super) fn queue_sync(self) {
        let partition = self.partition;
        partition.flusher.syncer(&partition.directory()).add(Arc::clone(partition));
    }

    /// Publishes how far the locked log is durable. Returns whether the caller must queue another sync.
    pub(super) fn end_sync(self, log: &mut Log) -> bool {
        self.partition.update_high_watermark(log);
        let awaits_more = self.partition.awaits_sync(log) && !self.partition.is_retired();
        self.flushes.has_sync.store(awaits_more, Ordering::Relaxed);
        awaits_more
    }

    /// Wakes whatever waits for a sync. The followers have their records already, unless the relay holds them.
    pub(super) fn wake_synced(self) {
        let partition = self.partition;
        partition.waiters.wake_for(Interest::Commit);
        if partition.relay().is_relaying() {
            partition.waiters.wake_for(Interest::Append);
        }
        partition.notify_commit_listeners();
    }

    /// Ends a claimed sync that has failed.
    pub(super) fn sync_failed(self, error: &LogError) {
        if !self.is_handled(error, |flushes| flushes.queue_sync()) {
            self.partition.log.lock().poison();
            self.flush_failed(error);
        }
    }

    /// Requests a flush of the inactive segments and of the log's directory entries. Call this after rolling the log
    /// explicitly.
    pub fn flush_finished_soon(self) {
        if !self.flushes.is_flush_queued.swap(true, Ordering::AcqRel) {
            self.partition.flusher.queue_flush(Arc::clone(self.partition));
        }
    }

    /// Requests a flush of the whole log.
    pub(super) fn flush_soon(self) {
        self.flushes.with_active_segment.store(true, Ordering::Release);
        self.flush_finished_soon();
    }

    /// Requests a flush of the whole log, with a resume point.
    pub(crate) fn flush_in_background(self) {
        self.flushes.with_resume_point.store(true, Ordering::Release);
        self.flush_finished_soon();
    }

    /// Records how long the next flush has waited in its queue.
    pub(super) fn note_queue_time(self, waited: Duration) {
        self.flushes.overdue.store(waited > MAX_QUEUE_TIME, Ordering::Relaxed);
    }

    /// Runs on a flusher thread and performs the flushes requested so far.
    pub(crate) fn flush_now(self) {
        let partition = self.partition;
        self.flushes.is_flush_queued.swap(false, Ordering::AcqRel);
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
            Ok(false) => self.flush_finished_soon(),
            Err(error) if self.is_handled(&error, |flushes| flushes.flush_finished_soon()) => {}
            Err(error) => self.flush_failed(&error),
        }
    }

    /// Deals with an error that says nothing about the disk, and returns whether it was one.
    fn is_handled(self, error: &LogError, retry: Retry) -> bool {
        let partition = self.partition;
        if partition.is_retired() {
            tracing::debug!(%partition, %error, "not flushed");
            return true;
        }

        let is_transient = error.is_out_of_files() && !partition.log.lock().is_poisoned();
        if is_transient {
            tracing::warn!(%partition, %error, "a flush failed and will be retried");
            partition.flusher.retry_later(Arc::clone(partition), retry);
        }
        is_transient
    }

    /// A failed fsync cannot be retried, so pending records are never acknowledged and further appends are rejected.
    pub(super) fn flush_failed(self, error: &LogError) {
        let partition = self.partition;
        if !partition.log.lock().is_poisoned() {
            tracing::error!(%partition, %error, "a flush failed; the next one retries it");
            return;
        }

        // The failure of a directory has been logged once for all of its partitions.
        let is_first = !self.flushes.failed.swap(true, Ordering::AcqRel);
        if is_first && !matches!(error, LogError::Offline { .. }) {
            tracing::error!(%partition, %error, "a flush failed; the partition takes no more writes");
        }
        partition.note_error(error);
        partition.waiters.wake();
        partition.notify_commit_listeners();
    }
}

#[cfg(test)]
mod tests;
