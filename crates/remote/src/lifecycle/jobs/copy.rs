//! Copies rolled segments to the store.

use std::time::Duration;

use milena_log::{LocalSegment, SegmentExport};
use tokio::time::{Instant, sleep};

use super::{Context, JobError, Result, SUPERSEDED};
use crate::lifecycle::survey::Candidate;
use crate::metrics::{Activity, Meter};
use crate::segment::{RemoteSegment, SegmentState};

/// A throttled copy notices a new quota or leader within this time.
const MAX_THROTTLE_STEP: Duration = Duration::from_secs(1);

impl Context<'_> {
    pub(super) async fn copy(&self, candidates: &[Candidate]) -> Result {
        for candidate in candidates {
            if !self.is_due(candidate).await? {
                break;
            }
            // Each segment queues anew, so that one partition's backlog does not hold up the others.
            let _slot = self.resources.copies.acquire().await;
            let _active = self.parts.metrics.begin(Activity::Task);
            self.copy_segment(candidate.segment).await?;
        }
        Ok(())
    }

    async fn is_due(&self, candidate: &Candidate) -> Result<bool> {
        let Some(min_age_ms) = candidate.min_age_ms else { return Ok(true) };
        let base = candidate.segment.base_offset;
        let timestamp =
            self.on_pool(&self.resources.exporters, move |it, _| it.tiering().segment_max_timestamp(base)).await?;
        // A timestamp in the future must not keep the segment on the disk.
        Ok(!(0..min_age_ms).contains(&self.env().now_ms().saturating_sub(timestamp)))
    }

    async fn copy_segment(&self, local: LocalSegment) -> Result {
        self.check_retained(local)?;
        self.count(Meter::CopyRequests, 1);
        // While the store is down, an attempt ends here, before it reads the disk or writes a record.
        self.check_ownership().await?;
        self.check_store().await?;
        if self.throttle(local).await? {
            self.check_ownership().await?;
        }
        let base = local.base_offset;
        let export =
            self.on_pool(&self.resources.exporters, move |it, log| it.tiering().export_segment(log, base)).await;
        self.check_retained(local)?;
        let export = export?;
        let segment = self.start_copy(&export).await?;
        if let Err(error) = self.finish_copy(segment.clone(), export).await {
            // The sweep finds what this leaves behind.
            _ = self.discard_if_deleted(&segment).await;
            return self.check_retained(local).and(Err(error));
        }
        self.count(Meter::CopyBytes, segment.size.into());
        tracing::info!(partition = %self.id, from = segment.start_offset.0, to = segment.last_offset.0, bytes = segment.size, "segment copied to remote storage");
        let replica = self.unchanged_replica()?;
        let copied_to = replica.log().copied_to();
        if (segment.start_offset..=segment.last_offset).contains(&copied_to) {
            replica.tiering().set_highest_remote_offset(&self.log, Some(segment.last_offset));
        }
        Ok(())
    }

    fn check_retained(&self, local: LocalSegment) -> Result {
        if local.end_offset > self.unchanged_replica()?.local_log_start_offset() { Ok(()) } else { Err(SUPERSEDED) }
    }

    /// Waits until the quota is met, and charges the whole segment. Returns whether it has waited.
    async fn throttle(&self, local: LocalSegment) -> Result<bool> {
        let began = Instant::now();
        let mut has_waited = self.resources.quota.try_lock().is_err();
        let quota = self.resources.quota.lock().await;
        loop {
            self.check_retained(local)?;
            let limit = self.parts.config.load().remote_log_manager_copy_max_bytes_per_second();
            let limit = limit.min(self.parts.max_upload_rate.unwrap_or(i64::MAX));
            let delay = quota.delay(self.env().monotonic(), limit);
            if delay.is_zero() {
                quota.record(self.env().monotonic(), local.size, limit);
                break;
            }
            has_waited = true;
            sleep(delay.min(MAX_THROTTLE_STEP)).await;
        }
        if has_waited {
            self.parts.metrics.copy_throttle.record(began.elapsed(), 1);
        }
        Ok(has_waited)
    }

    /// Records a new copy, or resumes this broker's unfinished copy of the same bytes. A retry thus writes no record.
    async fn start_copy(&self, export: &SegmentExport) -> Result<RemoteSegment> {
        let segment = RemoteSegment::new_copy(self.id.clone(), export, self.resources.broker, self.env())?;
        for known in
            self.segments()?.iter_from(segment.last_offset).take_while(|it| it.start_offset <= export.base_offset)
        {
            let resumed =
                RemoteSegment { id: known.id, event_timestamp_ms: known.event_timestamp_ms, ..segment.clone() };
            if resumed == **known {
                return Ok(resumed);
            }
        }
        self.parts.catalog.write(std::slice::from_ref(&segment)).await?;
        Ok(segment)
    }

    async fn finish_copy(&self, mut segment: RemoteSegment, export: SegmentExport) -> Result {
        segment.custom_metadata = self.parts.store.upload(&segment, export.into()).await?;
        let size = segment.custom_metadata.as_deref().map_or(0, <[u8]>::len);
        if size > self.parts.config.load().remote_log_metadata_custom_metadata_max_bytes() as usize {
            return Err(JobError::CustomMetadataTooLarge(size));
        }
        // A change of the topic's other settings does not void the upload.
        self.replica_in_lineage()?;
        if self.is_deleted(&segment)? {
            return Err(SUPERSEDED);
        }
        self.record(SegmentState::CopyFinished, [&segment]).await
    }

    fn is_deleted(&self, segment: &RemoteSegment) -> Result<bool> {
        Ok(self.segments()?.get(segment.id).is_none_or(|known| known.state >= SegmentState::DeleteStarted))
    }

    /// Removes the objects of an upload that has outlasted the deletion of its segment.
    async fn discard_if_deleted(&self, segment: &RemoteSegment) -> Result {
        self.catch_up().await?;
        if self.is_deleted(segment)? && !self.has_new_losses() {
            self.delete_objects(segment).await?;
        }
        Ok(())
    }
}
