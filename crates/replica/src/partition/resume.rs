//! A partition's resume point. It only shortens the next recovery, so most of its errors are just logged.

use std::sync::Arc;

use milena_log::{Log, LogError, PendingResumePoint};

use super::Partition;

/// The partition's resume points.
#[derive(Clone, Copy)]
pub(crate) struct ResumeView<'a> {
    partition: &'a Arc<Partition>,
}

impl Partition {
    /// See [`ResumeView`].
    #[inline]
    pub(crate) fn resume_points(self: &Arc<Self>) -> ResumeView<'_> {
        ResumeView { partition: self }
    }
}

impl ResumeView<'_> {
    /// Captures the state at the end of the partition's log, if a point is due.
    pub(crate) fn begin(self, log: &Log) -> Option<PendingResumePoint> {
        let begun = log.begin_resume_point(self.partition.flusher.min_resume_bytes());
        begun.inspect_err(|error| self.log_failure(error)).ok()?
    }

    /// Fsyncs the indexes of a point whose records are flushed, and leaves it to the next checkpoint.
    pub(super) fn sync(self, point: PendingResumePoint) {
        let partition = self.partition;
        let _call = partition.directory().calls.begin();
        match point.sync_indexes() {
            Ok(()) => partition.flusher.resume_points.lock().push((Arc::clone(partition), point)),
            Err(error) if partition.log().is_poisoned() => partition.flushes().flush_failed(&error),
            Err(error) => self.log_failure(&error),
        }
    }

    pub(crate) fn write(self, point: PendingResumePoint) {
        milena_io::background::yield_if_due();
        let directory = self.partition.directory();
        let _call = directory.calls.begin();
        if !directory.is_offline()
            && let Err(error) = point.write()
        {
            self.log_failure(&error);
        }
    }

    fn log_failure(self, error: &LogError) {
        // The segment may have been deleted meanwhile.
        if !error.is_missing_data() {
            tracing::warn!(partition = %self.partition, %error, "a resume point can't be written; a start after a crash reads more");
        }
    }
}
