//! A partition's resume point. It only shortens the next recovery, so most of its errors are just logged.

use std::sync::Arc;

use milena_log::{Log, LogError, PendingResumePoint};

use super::Partition;

impl Partition {
    /// Captures the state at the end of the partition's log, if a point is due.
    pub(crate) fn begin_resume_point(&self, log: &Log) -> Option<PendingResumePoint> {
        let begun = log.begin_resume_point(self.flusher.min_resume_bytes());
        begun.inspect_err(|error| self.resume_point_failed(error)).ok()?
    }

    /// Fsyncs the indexes of a point whose records are flushed, and leaves it to the next checkpoint.
    pub(super) fn sync_resume_point(self: &Arc<Self>, point: PendingResumePoint) {
        let _call = self.directory().calls.begin();
        match point.sync_indexes() {
            Ok(()) => self.flusher.resume_points.lock().push((Arc::clone(self), point)),
            Err(error) if self.log().is_poisoned() => self.flush_failed(&error),
            Err(error) => self.resume_point_failed(&error),
        }
    }

    pub(crate) fn write_resume_point(&self, point: PendingResumePoint) {
        milena_io::background::yield_if_due();
        let directory = self.directory();
        let _call = directory.calls.begin();
        if !directory.is_offline()
            && let Err(error) = point.write()
        {
            self.resume_point_failed(&error);
        }
    }

    fn resume_point_failed(&self, error: &LogError) {
        // The segment may have been deleted meanwhile.
        if !error.is_missing_data() {
            tracing::warn!(partition = %self, %error, "a resume point can't be written; a start after a crash reads more");
        }
    }
}
