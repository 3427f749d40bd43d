//! Truncates followers' logs, and then rewrites the checkpoints that vouch for the removed offsets. No record may be
//! appended between the two steps: after a crash it would count as fsynced, committed or compacted.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use milena_log::{Checkpoint, LogError};
use milena_metadata::PartitionId;

use super::Storage;
use crate::partition::Partition;
use crate::partition::follower::{FetchPosition, FollowerError, Truncation};
use crate::replicas::Replicas;

/// A truncation that the response to a fetch requires.
pub(crate) struct TruncationRequest {
    pub partition: Arc<Partition>,
    pub from: FetchPosition,
    pub truncation: Truncation,
}

impl Storage {
    /// Truncates the logs, and writes each checkpoint at most once. Returns the results in order.
    pub(crate) fn truncate(
        &self,
        replicas: &Replicas,
        requests: &[TruncationRequest],
    ) -> Vec<Result<(), FollowerError>> {
        let truncate =
            |request: &TruncationRequest| request.partition.follower().truncate(&request.from, request.truncation);
        let results = requests.iter().map(truncate).collect();
        self.checkpoint_truncations(replicas, requests.iter().map(|request| &request.partition));
        results
    }

    /// Call when these partitions have taken their roles, which may have truncated them to a rejoin point.
    pub fn checkpoint_cuts(&self, replicas: &Replicas, changed: impl IntoIterator<Item = PartitionId>) {
        let topics = replicas.topics();
        let hosted = changed.into_iter().filter_map(|(id, index)| topics.by_id(id)?.partition(index));
        self.checkpoint_truncations(replicas, hosted.filter(|partition| partition.mirror().has_unconfirmed_rejoin()));
    }

    /// Call when these partitions may have been truncated.
    pub(crate) fn checkpoint_truncations<'p>(
        &self,
        replicas: &Replicas,
        partitions: impl Iterator<Item = &'p Arc<Partition>>,
    ) {
        if let Err(error) = self.write_stale_checkpoints(replicas, partitions) {
            tracing::error!(%error, "a checkpoint can't be written after a truncation; it will be retried");
        }
    }

    /// Retries the checkpoints that could not be written after a truncation. Their partitions stay active until then.
    pub(crate) fn retry_stale_checkpoints(&self, replicas: &Replicas) {
        if self.has_stale_checkpoints.swap(false, Ordering::AcqRel) {
            // The first failure was logged.
            let _ = self.write_stale_checkpoints(replicas, replicas.active().iter());
        }
    }

    /// Writes each checkpoint that is stale for one of the partitions, also after another has failed. Returns the first error.
    pub(super) fn write_stale_checkpoints<'p>(
        &self,
        replicas: &Replicas,
        partitions: impl Iterator<Item = &'p Arc<Partition>>,
    ) -> Result<(), LogError> {
        let truncated = Vec::from_iter(partitions.filter(|partition| !partition.checkpoints().is_current()));
        let mut result = Ok(());
        for which in Checkpoint::ALL {
            if truncated.iter().any(|partition| partition.checkpoints().is_stale(which)) {
                result = result.and(self.checkpoint_partitions(replicas, which, truncated.iter().copied()));
            }
        }

        if result.is_err() {
            self.has_stale_checkpoints.store(true, Ordering::Release);
        }
        result
    }
}
