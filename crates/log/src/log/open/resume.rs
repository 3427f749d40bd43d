//! Decides whether recovery begins at the [resume point](crate::resume).

use milena_types::Offset;

use super::{DirContents, Loader, Recovery};
use crate::damage::DamageList;
use crate::error::Result;
use crate::names::RESUME_POINT;
use crate::producers::Producers;
use crate::resume::{Boundary, Prefix};
use crate::segment::{Segment, remove_if_exists};

impl Loader {
    /// The state at the resume point, if that is valid for `segment`, which holds the recovery point. Any other point
    /// is removed.
    pub(super) fn resume(&mut self, segment: &Segment, found: &DirContents) -> Result<Option<(Prefix, Producers)>> {
        let resumed = self.check_resume_point(segment, found);
        if resumed.is_none() {
            self.remove_resume_point()?;
        }
        Ok(resumed)
    }

    /// Kafka and earlier releases ignore the point and may have changed the log under it, so it must agree with
    /// the files, the recovery point and the epoch checkpoint.
    fn check_resume_point(&self, segment: &Segment, found: &DirContents) -> Option<(Prefix, Producers)> {
        let point = self.resume_point.as_ref()?;
        let base = segment.base_offset;
        let is_damaged = DamageList::read(&self.files).ok()?.iter().any(|damage| damage.prevents_resume(base));
        if is_damaged || found.unindexed.contains(&base) || point.is_overwritten(&self.files, segment) {
            return None;
        }

        let (prefix, producers) = point.resume(&self.files, segment)?;
        let last = &prefix.last_batch;
        // The recovery point stays below the end of an active segment, but a flush covers whole batches.
        let is_durable = last.last_offset <= self.params.recovery_point;
        let epoch = self.epochs_in_file.as_ref().map(|_| self.epochs.epoch_of(last.last_offset));
        (is_durable && epoch == Some(last.leader_epoch)).then_some((prefix, producers))
    }

    fn remove_resume_point(&mut self) -> Result<()> {
        if self.resume_point.take().is_some() {
            remove_if_exists(&self.files, &self.files.dir.join(RESUME_POINT))?;
        }
        Ok(())
    }

    /// Undoes the effect of recovery's trim on the modification time, which the next start would take for a
    /// foreign write.
    pub(super) fn restore_modification_time(&self, segment: &Segment) -> Result<()> {
        if let Some(point) = self.resume_point.as_ref().filter(|point| point.boundary.position == segment.size) {
            // Only the file's owner may do this. Without it, another crash costs a full scan.
            _ = segment.file(&self.files)?.set_modified_ms(point.modified_ms);
        }
        Ok(())
    }

    /// The point that stays in a log which ends at `end`.
    pub(super) fn remaining_resume_point(&mut self, end: Offset) -> Result<Option<Boundary>> {
        let is_repaired = self.params.clean && self.recovery != Recovery::default();
        if is_repaired || self.resume_point.as_ref().is_some_and(|point| point.boundary.next_offset > end) {
            self.remove_resume_point()?;
        }
        Ok(self.resume_point.as_ref().map(|point| point.boundary))
    }
}
