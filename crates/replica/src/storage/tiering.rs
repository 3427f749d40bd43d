//! The changes to a tiered log that a checkpoint must follow. All block on disk I/O.

use std::sync::Arc;
use std::time::Duration;

use milena_log::Checkpoint;
use milena_types::Offset;

use super::Storage;
use crate::partition::{Partition, RemoteCheck, TieredLog, TieringError};
use crate::replicas::Replicas;

impl Storage {
    /// The first half of [`raise_log_start`](Self::raise_log_start), in memory. Returns how long to wait before that
    /// call, so that the partitions that expire meanwhile share its checkpoint.
    ///
    /// # Errors
    /// If the partition has changed since `seen`, or the offset is not committed.
    pub fn prepare_log_start(
        &self,
        partition: &Arc<Partition>,
        seen: &TieredLog,
        offset: Offset,
    ) -> Result<Duration, TieringError> {
        partition.tiering().advance_log_start(seen, offset)?;
        self.request_checkpoint(Checkpoint::LogStart, [partition]);
        Ok(self.checkpoint_delay(Checkpoint::LogStart))
    }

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
        let checkpoint = || self.checkpoint_partitions(replicas, Checkpoint::LogStart, [partition]);
        partition.tiering().raise_log_start(seen, offset, checkpoint)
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
        let checkpoint = || self.write_stale_checkpoints(replicas, [partition].into_iter());
        partition.tiering().finish_remote_check(partition, seen, check, checkpoint)?;
        self.request_review();
        self.health.failed.notify_one();
        Ok(())
    }
}
