//! Advances the log start offset, and removes the oldest segments. No reason deletes an uncommitted record.

use std::path::PathBuf;
use std::sync::Arc;

use milena_log::{Log, LogError, Removal};
use milena_types::{LeaderEpoch, Offset};

use crate::partition::Partition;

/// Why the records below an offset are deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Deletion {
    /// A client has sent DeleteRecords.
    Requested,
    /// A coordinator has written their state again.
    Redundant,
    /// Their retention has ended.
    Expired,
    /// Another replica has deleted them.
    Replicated,
    /// The source has deleted them, from which a mirror's leader copies in this epoch.
    Mirrored(LeaderEpoch),
}

/// Why no record was deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum DeletionError {
    /// The reason is one of a leader.
    #[error("this broker is not the leader")]
    NotLeader,
    /// The offset is negative, or above the high watermark.
    #[error("the offset is not committed")]
    OutOfRange,
}

impl Deletion {
    /// The offset up to which a replica deletes. `led_epoch` is `None` on a follower.
    fn bound(
        self,
        offset: Offset,
        high_watermark: Offset,
        led_epoch: Option<LeaderEpoch>,
    ) -> Result<Offset, DeletionError> {
        match self {
            Self::Requested | Self::Redundant if led_epoch.is_none() => Err(DeletionError::NotLeader),
            Self::Mirrored(epoch) if led_epoch != Some(epoch) => Err(DeletionError::NotLeader),
            // The other log may be ahead of this one.
            Self::Replicated | Self::Mirrored(_) => Ok(offset.min(high_watermark)),
            _ if (Offset::ZERO..=high_watermark).contains(&offset) => Ok(offset),
            _ => Err(DeletionError::OutOfRange),
        }
    }
}

impl Partition {
    /// Raises the log start offset towards `offset`, and returns the new one, which is durable with the next log start
    /// checkpoint.
    ///
    /// # Errors
    /// If the reason does not allow this replica to delete those records.
    pub fn advance_start(self: &Arc<Self>, offset: Offset, reason: Deletion) -> Result<Offset, DeletionError> {
        let mut log = self.log_mut();
        let before = log.log_start_offset();
        let start = self.advance_start_of(&mut log, offset, reason)?;
        drop(log);

        if start > before {
            self.waiters.wake();
            if reason == Deletion::Requested {
                // At startup, the leader epochs decide between the checkpoint and its copy.
                self.flushes().flush_finished_soon();
            }
        }
        Ok(start)
    }

    /// As [`advance_start`](Self::advance_start), for a caller that has locked the log and wakes the waiters.
    pub(crate) fn advance_start_of(
        &self,
        log: &mut Log,
        offset: Offset,
        reason: Deletion,
    ) -> Result<Offset, DeletionError> {
        let led_epoch = self.is_leader().then(|| self.leader_epoch());
        let offset = reason.bound(offset, self.high_watermark(), led_epoch)?;

        log.set_log_start_offset(offset).expect("the high watermark lies within the log");
        self.publish_log_start(log);
        Ok(log.log_start_offset())
    }

    /// Completes a removal of the oldest segments, as [`Log::remove_segments`] does, if all their records are committed.
    pub(crate) fn remove_oldest(&self, removal: Removal, deleted: &mut Vec<PathBuf>) -> Result<(), LogError> {
        let mut log = self.log_mut();
        if Deletion::Expired.bound(removal.end_offset(), self.high_watermark(), None).is_err() {
            return Ok(());
        }

        let before = log.log_start_offset();
        let removed = log.remove_segments(removal, deleted);
        self.publish_log_start(&mut log);
        drop(log);

        if self.log_start_offset() != before {
            self.waiters.wake();
        }
        removed
    }
}

#[cfg(test)]
mod tests {
    use super::Deletion::*;
    use super::DeletionError::*;
    use super::*;

    #[test]
    fn no_reason_deletes_above_the_high_watermark() {
        // The results on the leader of epoch 3 and on a follower, with the high watermark 10.
        for (reason, offset, expected) in [
            (Requested, 10, [Ok(10), Err(NotLeader)]),
            (Requested, 11, [Err(OutOfRange), Err(NotLeader)]),
            (Requested, -2, [Err(OutOfRange), Err(NotLeader)]),
            (Redundant, 9, [Ok(9), Err(NotLeader)]),
            (Redundant, 11, [Err(OutOfRange), Err(NotLeader)]),
            (Expired, 10, [Ok(10); 2]),
            (Expired, 11, [Err(OutOfRange); 2]),
            (Replicated, 9, [Ok(9); 2]),
            (Replicated, 11, [Ok(10); 2]),
            (Mirrored(LeaderEpoch(3)), 11, [Ok(10), Err(NotLeader)]),
            (Mirrored(LeaderEpoch(2)), 9, [Err(NotLeader); 2]),
        ] {
            let bounds = [Some(LeaderEpoch(3)), None].map(|led| reason.bound(Offset(offset), Offset(10), led));
            assert_eq!(bounds, expected.map(|bound| bound.map(Offset)), "{reason:?} to {offset}");
        }
    }
}
