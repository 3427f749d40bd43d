//! Truncates followers' logs, and then rewrites the checkpoints that vouch for the removed offsets. No record may be
//! appended between the two steps: after a crash it would count as fsynced, committed or compacted.

use parking_lot::MutexGuard;

use super::*;
use crate::partition::follower::{FetchPosition, FollowerError, Truncation};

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
        let _truncating = self.truncating.lock();
        let truncate =
            |request: &TruncationRequest| request.partition.truncate_as_follower(&request.from, request.truncation);
        let stale: Vec<_> = requests.iter().map(truncate).collect();
        let mut failed = Vec::new();
        for which in Checkpoint::ALL {
            if stale.iter().flatten().any(|stale| stale.contains(&which))
                // The second attempt skips a directory that the first one took offline.
                && let Err(error) = self.checkpoint(replicas, which).or_else(|_| self.checkpoint(replicas, which))
            {
                tracing::error!(file = which.file_name(), %error, "a checkpoint can't be written after a truncation; the truncated logs take no more writes");
                failed.push(which);
            }
        }
        let finish = |(request, stale): (&TruncationRequest, Result<Vec<Checkpoint>, FollowerError>)| {
            if stale?.iter().any(|which| failed.contains(which)) {
                request.partition.log().poison();
            }
            Ok(())
        };
        requests.iter().zip(stale).map(finish).collect()
    }

    /// Waits for the truncations in progress, and blocks further ones while the guard is held. Hold it while a
    /// follower becomes the leader, or a fetcher looks up where to begin.
    pub fn pause_truncations(&self) -> MutexGuard<'_, ()> {
        self.truncating.lock()
    }
}
