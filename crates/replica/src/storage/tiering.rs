//! The changes to a tiered log that a checkpoint must follow. All block on disk I/O.

use std::sync::Arc;

use milena_log::{Checkpoint, RemoteState};
use milena_types::Offset;

use super::Storage;
use crate::partition::follower::{FetchPosition, FollowerError};
use crate::partition::{Partition, RemoteCheck, TieredLog, TieringError};
use crate::replicas::Replicas;

impl Storage {
    /// Raises a leader's log start offset to at least `offset`, and makes it durable. Remote segments below it may be
    /// deleted afterwards.
    ///
    /// # Errors
    /// If the partition has changed since `seen`, the offset is not committed, or the checkpoint can't be written.
    pub fn raise_log_start(
        &self,
        replicas: &Replicas,
        partition: &Arc<Partition>,
        seen: &TieredLog,
        offset: Offset,
    ) -> Result<(), TieringError> {
        partition.tiering().raise_log_start(seen, offset, || self.checkpoint(replicas, Checkpoint::LogStart))
    }

    /// Lets a partition lead that [awaits a remote check](crate::partition::TieringView::awaits_remote_check).
    /// Transactions that are open below the end of the remote tier are aborted.
    ///
    /// # Errors
    /// If the partition has changed since `seen`, or its files can't be written. It goes on waiting then.
    pub fn finish_remote_check(
        &self,
        replicas: &Replicas,
        partition: &Arc<Partition>,
        seen: &TieredLog,
        check: RemoteCheck,
    ) -> Result<(), TieringError> {
        partition.tiering().finish_remote_check(partition, seen, check, || self.write_stale_checkpoints(replicas))?;
        self.request_review();
        self.health.failed.notify_one();
        Ok(())
    }

    /// See [`FollowerView::restart`](crate::partition::follower::FollowerView::restart).
    pub(crate) fn restart_follower(
        &self,
        replicas: &Replicas,
        partition: &Partition,
        from: &FetchPosition,
        state: &RemoteState,
        log_start: Offset,
    ) -> Result<(), FollowerError> {
        partition.follower().restart(from, state, log_start)?;
        Ok(self.write_stale_checkpoints(replicas)?)
    }
}
