//! Raises the log start offset, and then deletes remote segments.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use milena_protocol::ErrorCode;
use milena_types::Offset;
use tokio::time::{Instant, sleep, timeout};

use super::{Context, JobError, Result, SUPERSEDED};
use crate::lifecycle::engine::{DELETE_BATCH, Role};
use crate::lineage::Lineage;
use crate::metrics::Meter;
use crate::ownership::OwnershipError;
use crate::segment::{RemoteSegment, SegmentState};

/// The segments of one partition that are deleted at a time.
const CONCURRENCY: usize = 4;
/// Retention goes on without the store after this time.
const OWNERSHIP_TIMEOUT: Duration = Duration::from_secs(1);
/// Limit on the wait for the controller, and on that for the followers.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(10);
const FOLLOWER_POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Context<'_> {
    /// Changes no object, so it also frees the disk while the store is down or another cluster owns the topic.
    pub(super) async fn expire(&self, offset: Offset) -> Result {
        let ownership = timeout(OWNERSHIP_TIMEOUT, self.check_ownership()).await;
        if let Ok(Err(error @ JobError::Ownership(OwnershipError::Restoring))) = ownership {
            return Err(error);
        }

        let storage = Arc::clone(&self.parts.storage);
        let pool = &self.resources.checkpointers;
        sleep(self.on_pool(pool, move |replica, log| storage.prepare_log_start(replica, log, offset)).await?).await;
        self.raise_log_start(offset).await?;
        tracing::info!(partition = %self.id, log_start_offset = offset.0, "earlier remote segments have expired or are deleted");
        Ok(())
    }

    pub(super) async fn purge(&self, segments: &[Arc<RemoteSegment>]) -> Result {
        self.check_ownership().await?;
        // This comes first, because the partition is forgotten with its last segment.
        match self.sweep().await {
            Err(JobError::Store(error)) if error.kind() == std::io::ErrorKind::PermissionDenied => {
                tracing::warn!(partition = %self.id, "cannot sweep remote storage: {error}");
            }
            result => result?,
        }
        self.delete(segments).await
    }

    /// Deletes segments of a topic that stays tiered.
    pub(super) async fn delete_garbage(&self, segments: &[Arc<RemoteSegment>]) -> Result {
        let log = &self.log;
        assert!(log.has_all_epochs && !log.awaits_remote_check, "{}: a doubtful log deletes segments", self.id);
        let lineage = Lineage::new(&log.epochs, log.log_end);
        for segment in segments.iter().filter(|segment| segment.state == SegmentState::CopyFinished) {
            let is_served = segment.last_offset >= log.log_start && lineage.shared(segment).is_some();
            assert!(
                !is_served,
                "{}: a segment up to {} is deleted, but the log starts at {}",
                self.id, segment.last_offset, log.log_start
            );
        }
        self.delete(segments).await
    }

    async fn delete(&self, segments: &[Arc<RemoteSegment>]) -> Result {
        self.secure_log_start().await?;
        for batch in segments.chunks(DELETE_BATCH) {
            let _slot = self.resources.deletions.acquire().await;
            self.delete_batch(batch).await?;
        }
        tracing::info!(partition = %self.id, segments = segments.len(), "remote segments deleted");
        Ok(())
    }

    async fn delete_batch(&self, batch: &[Arc<RemoteSegment>]) -> Result {
        self.check_store().await?;
        self.confirm_role().await?;
        let known = self.catch_up().await?;
        let batch: Vec<_> = batch.iter().filter_map(|segment| known.get(segment.id).map(Arc::as_ref)).collect();
        self.count(Meter::DeleteRequests, batch.len() as u64);
        let unmarked = batch.iter().copied().filter(|segment| segment.state < SegmentState::DeleteStarted);
        self.record(SegmentState::DeleteStarted, unmarked).await?;
        // One object that cannot be deleted does not keep the others.
        let results: Vec<_> =
            stream::iter(&batch).map(|it| self.delete_objects(it)).buffered(CONCURRENCY).collect().await;
        let deleted = batch.iter().zip(&results).filter(|(_, result)| result.is_ok()).map(|(segment, _)| *segment);
        self.record(SegmentState::DeleteFinished, deleted).await?;
        results.into_iter().collect()
    }

    pub(super) async fn delete_objects(&self, segment: &RemoteSegment) -> Result {
        self.check_ownership().await?;
        Ok(self.parts.store.delete(segment).await?)
    }

    /// Ensures that neither a restart nor a clean election brings back the offsets below the log start.
    pub(super) async fn secure_log_start(&self) -> Result {
        if matches!(self.role, Role::Deleted { .. }) {
            return Ok(());
        }
        self.raise_log_start(self.log.log_start).await?;
        let deadline = Instant::now() + CONFIRMATION_TIMEOUT;
        while self.unchanged_replica()?.in_sync_log_start().ok_or(SUPERSEDED)? < self.log.log_start {
            if Instant::now() >= deadline {
                return Err(JobError::LogStartNotReplicated);
            }
            sleep(FOLLOWER_POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Ensures that this cluster owns the objects, and that the decision was not taken on stale metadata. The catalog
    /// does not fence a deposed leader.
    pub(super) async fn confirm_role(&self) -> Result {
        // A restore creates its topic before it completes its claim, so the claim is read first.
        self.check_ownership().await?;
        let image = timeout(CONFIRMATION_TIMEOUT, self.parts.quorum.current_image()).await;
        let image = image.unwrap_or(Err(ErrorCode::REQUEST_TIMED_OUT)).map_err(|code| match code {
            ErrorCode::CLUSTER_AUTHORIZATION_FAILED => JobError::Unauthorized,
            code => JobError::Unconfirmed(code),
        })?;
        let topic = image.topics().get_by_id(self.id.topic_id);
        match (self.role, topic.and_then(|topic| topic.partition(self.id.partition))) {
            (Role::Deleted { .. }, _) if topic.is_none() => Ok(()),
            (_, Some(it)) if it.leader_epoch == self.log.leader_epoch => self.unchanged_replica().map(drop),
            _ => Err(SUPERSEDED),
        }
    }

    async fn raise_log_start(&self, offset: Offset) -> Result {
        let storage = Arc::clone(&self.parts.storage);
        let replicas = Arc::clone(&self.parts.replicas);
        let pool = &self.resources.checkpointers;
        self.on_pool(pool, move |replica, log| storage.raise_log_start(&replicas, replica, log, offset)).await
    }
}
