//! What an error of a partition's log means for its directory. A directory that fails is reported to the controller, which
//! then elects other replicas. So an error that only blocks writes also fails it, if another replica can take over.

use std::sync::atomic::{AtomicBool, Ordering};

use milena_log::{Log, LogError};
use milena_types::{Condition, Offset};
use parking_lot::Mutex;

use super::Partition;

/// For how long a failed append is reported, ms. Producers retry sooner while the cause lasts.
const RECENT_FAILURE_MS: i64 = 30_000;

/// The failures of a partition's latest appends.
#[derive(Default)]
pub(super) struct WriteFailures {
    is_failing: AtomicBool,
    /// Whether the replica has the condition `DiskFull`.
    is_full: AtomicBool,
    /// When the disk last rejected an append, in ms of the monotonic clock, and why. Valid while `is_failing` is set.
    last: Mutex<Option<(i64, String)>>,
}

impl Partition {
    /// Sets a condition of this replica or replaces its detail. Returns whether it is new.
    pub fn set_condition(&self, condition: Condition, detail: String) -> bool {
        let is_new = self.directory().health.conditions.set(&self.topic, self.index, condition, detail);
        // Checked afterwards, because the removal may have cleared the conditions a moment ago.
        if self.is_retired() {
            self.clear_condition(condition);
        }
        is_new
    }

    /// Ends a condition. Returns whether it was set.
    pub fn clear_condition(&self, condition: Condition) -> bool {
        self.directory().health.conditions.clear(self.id(), condition)
    }

    /// Whether this replica has a condition.
    pub fn has_condition(&self, condition: Condition) -> bool {
        self.directory().health.conditions.has(self.id(), condition)
    }

    /// Logs only the first of consecutive failures: a full disk fails every request, and may also hold the broker's own
    /// log file.
    pub(super) fn append_failed(&self, log: &Log, error: &LogError) {
        if !self.write_failures.is_failing.swap(true, Ordering::Relaxed) {
            tracing::error!(partition = %self, %error, "append failed");
        }
        let is_io = matches!(error, LogError::Io { .. });
        *self.write_failures.last.lock() = is_io.then(|| (self.flusher.ticks_ms(), error.to_string()));

        self.note_error(error);
        self.resign_if_full(error);
        if self.is_replaceable() {
            self.fail_if_poisoned(log);
        }
    }

    #[inline]
    pub(super) fn append_succeeded(&self) {
        if self.write_failures.is_failing.load(Ordering::Relaxed) {
            self.write_failures.is_failing.store(false, Ordering::Relaxed);
            tracing::info!(partition = %self, "appends succeed again");
        }
    }

    /// Why the partition rejects writes: its log is unusable until a restart, or the disk rejected the last append a moment ago.
    pub fn write_error(&self) -> Option<String> {
        if self.log().is_poisoned() {
            return Some("its log has failed and takes no writes until the broker restarts".to_owned());
        }

        let (at_ms, error) = self
            .write_failures
            .last
            .lock()
            .clone()
            .filter(|_| self.write_failures.is_failing.load(Ordering::Relaxed))?;
        (self.flusher.ticks_ms().saturating_sub(at_ms) < RECENT_FAILURE_MS).then_some(error)
    }

    /// Call when records found by [`read`](Self::read) can't be read from the segment with this base offset.
    pub fn read_failed(&self, segment: Offset, source: std::io::Error) {
        let path = self.log().dir().join(format!("{segment:020}.log"));
        self.note_error(&LogError::Io { operation: "reading", path, source });
    }

    /// Call for every error of the log. A disk failure takes the directory offline, and so does a failed fsync if another
    /// replica can take over. Missing files of a deleted partition are ignored.
    pub fn note_error(&self, error: &LogError) {
        if self.flushes.has_failed() && self.is_replaceable() {
            self.directory().fail(error);
            return;
        }

        let is_left_to_repair = self.repair().request_check_for(error);
        if is_left_to_repair || (error.is_not_found() && self.is_retired()) {
            return;
        }
        self.directory().note_error(error);
    }

    /// Call for an error that blocks appends. A follower on a full disk has the condition `DiskFull` until it appends
    /// again. A leader with other ISR members fails its directory, unless that is below its floor and so hands over.
    pub(crate) fn resign_if_full(&self, error: &LogError) {
        if !error.is_disk_full() {
            return;
        }

        if !self.is_leader() {
            self.set_condition(Condition::DiskFull, error.to_string());
            self.write_failures.is_full.store(true, Ordering::Release);
            return;
        }

        let directory = self.directory();
        directory.measure();
        if !directory.is_full() && self.is_replaceable() {
            directory.fail(error);
        }
    }

    pub(super) fn clear_disk_full(&self) {
        if self.write_failures.is_full.load(Ordering::Relaxed)
            && self.write_failures.is_full.swap(false, Ordering::AcqRel)
        {
            self.clear_condition(Condition::DiskFull);
        }
    }

    /// Fails the directory if `log`, the partition's, takes no writes until a restart. For a partition with other replicas.
    pub fn fail_if_poisoned(&self, log: &Log) {
        if log.is_poisoned() {
            self.directory().fail(&LogError::Poisoned { dir: log.dir().to_owned() });
        }
    }

    /// Whether another broker leads the partition or is in the ISR.
    fn is_replaceable(&self) -> bool {
        let mut state = self.state.lock();
        let has_leader = state.leader().is_some();
        !self.is_retired() && state.leading().map_or(has_leader, |leader| leader.isr().len() > 1)
    }
}
