//! A follower's changes to its log: appending the leader's batches, and truncating what the leader lacks.
//!
//! Each change answers a fetch from some [`FetchPosition`]. It is applied only if, under the log's lock, the partition
//! still follows in that leader epoch and its log still ends there. `removal.rs` decides whether truncated records may
//! be dropped.

use std::sync::Arc;

use milena_log::{EpochEnd, FetchedBatches, Log, LogError, RemoteState};
use milena_types::{LeaderEpoch, Offset};
use parking_lot::MutexGuard;
use tokio::sync::Notify;

use super::removal::{Deletion, Fate, Reason, Target, TruncationError};
use super::{CommitListener, Partition};

/// The state of a follower's log, as its Fetch reports it to the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FetchPosition {
    /// The epoch of the leader that is followed.
    pub leader_epoch: LeaderEpoch,
    /// The log end offset.
    pub offset: Offset,
    /// The leader epoch of the last record; `None` if there is none, or its format has no epochs.
    pub last_epoch: Option<LeaderEpoch>,
    /// The log start offset.
    pub log_start: Offset,
}

/// The leader's response for one partition.
pub(crate) struct Fetched<'a> {
    pub batches: FetchedBatches<'a>,
    pub high_watermark: Offset,
    pub log_start: Offset,
}

/// Why and where a follower's log is truncated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Truncation {
    /// The logs diverge at or before the end of this epoch in the leader's log (KIP-595).
    DivergingEpoch(EpochEnd),
    /// The leader has other records from this offset on, although the epochs agree.
    Fork(Offset),
    /// The log has no epochs to compare, so only committed records are known to match.
    HighWatermark,
    /// The leader's log ends at this offset, before the follower's does.
    LeaderEnd(Offset),
    /// The leader's log starts at this offset, and has none of the follower's records.
    LeaderStart(Offset),
}

/// Why a follower's log was not changed as the leader's response requires.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FollowerError {
    #[error("the leader epoch or the log end offset has changed since the request")]
    Superseded,
    #[error(transparent)]
    Truncation(#[from] TruncationError),
    #[error(transparent)]
    Log(#[from] LogError),
}

impl FetchPosition {
    fn of(log: &Log, leader_epoch: LeaderEpoch) -> Self {
        let offset = log.log_end_offset();
        Self { leader_epoch, offset, last_epoch: log.epoch_for_offset(offset - 1), log_start: log.log_start_offset() }
    }
}

/// Notified by the next flush.
#[derive(Default)]
struct FlushListener(Notify);

impl CommitListener for FlushListener {
    fn committed(&self) -> bool {
        self.0.notify_one();
        false
    }
}

/// The partition as a follower, apart from its appends.
#[derive(Clone, Copy)]
pub(crate) struct FollowerView<'a> {
    partition: &'a Partition,
}

impl Partition {
    /// See [`FollowerView`].
    #[inline]
    pub(crate) fn follower(&self) -> FollowerView<'_> {
        FollowerView { partition: self }
    }

    /// Appends the response to a fetch at `from`, and adopts the leader's high watermark and log start offset as far as
    /// the log reaches. Returns the next position, and whether to [wait for a flush](FollowerView::wait_for_flush)
    /// before it is sent: a fetch acknowledges the records before its offset.
    pub(crate) fn append_as_follower(
        self: &Arc<Self>,
        from: &FetchPosition,
        fetched: &Fetched<'_>,
        now_ms: i64,
    ) -> Result<(FetchPosition, bool), FollowerError> {
        let mut log = self.follower().lock_at(from)?;
        if let Err(error) = log.append_fetched(fetched.batches, now_ms) {
            // An empty log may have restarted at the first batch.
            self.publish_offsets(&mut log, self.high_watermark());
            self.note_error(&error);
            self.resign_if_full(&error);
            self.fail_if_poisoned(&log);
            return Err(error.into());
        }

        // A response that is empty because of its size limit does not show that there is space.
        if !fetched.batches.is_empty() || from.offset >= fetched.high_watermark {
            self.clear_disk_full();
        }
        let lag = fetched.high_watermark.saturating_since(log.log_end_offset());
        self.traffic().count_replicated(fetched.batches.bytes().len(), lag);

        // A new leader's high watermark may lag behind the one that its predecessor has sent.
        let high_watermark = fetched.high_watermark.min(log.log_end_offset()).max(self.high_watermark());
        self.publish_offsets(&mut log, high_watermark);
        if fetched.log_start > log.log_start_offset() {
            self.advance_start_of(&mut log, fetched.log_start, Deletion::Replicated).expect("any replica may follow");
        }

        if log.log_end_offset() >= fetched.high_watermark {
            log.note_caught_up(now_ms);
            // The log now has all committed records, so it could lead without a remote check. If the mark can't be
            // removed, the next response retries that.
            if log.needs_remote_check()
                && let Err(error) = log.set_needs_remote_check(false)
            {
                self.note_error(&error);
            }
        }

        let after = self.after_append(&mut log);
        let awaits_flush = self.awaits_sync(&log);
        let next = (FetchPosition::of(&log, from.leader_epoch), awaits_flush);
        drop(log);

        self.flushes().request_due(&after);
        self.waiters.wake();
        Ok(next)
    }
}

impl<'a> FollowerView<'a> {
    /// Where to fetch from the leader of `leader_epoch`.
    pub(crate) fn fetch_position(self, leader_epoch: LeaderEpoch) -> Result<FetchPosition, FollowerError> {
        Ok(FetchPosition::of(&*self.lock(leader_epoch)?, leader_epoch))
    }

    /// Locks the log, if the partition still follows in `leader_epoch` and its log may be changed.
    fn lock(self, leader_epoch: LeaderEpoch) -> Result<MutexGuard<'a, Log>, FollowerError> {
        let partition = self.partition;
        let log = partition.log.lock();
        if partition.is_retired() || partition.is_leader() || partition.leader_epoch() != leader_epoch {
            return Err(FollowerError::Superseded);
        }

        partition.fail_if_poisoned(&log);
        partition.check_online()?;
        partition.checkpoints().check_current(&log)?;
        Ok(log)
    }

    /// Locks the log to apply the response to a fetch at `from`, if the log still ends there.
    pub(super) fn lock_at(self, from: &FetchPosition) -> Result<MutexGuard<'a, Log>, FollowerError> {
        let log = self.lock(from.leader_epoch)?;
        let now = FetchPosition::of(&log, from.leader_epoch);

        // Retention may have raised the log start offset, and dropped the last epoch with the last record.
        let is_same = now.offset == from.offset && (now.last_epoch == from.last_epoch || now.last_epoch.is_none());
        if is_same { Ok(log) } else { Err(FollowerError::Superseded) }
    }

    /// Returns when the records of a durable topic are on the disk.
    pub(crate) async fn wait_for_flush(self, leader_epoch: LeaderEpoch) -> Result<(), FollowerError> {
        while self.awaits_flush(leader_epoch)? {
            let listener = Arc::new(FlushListener::default());
            self.partition.add_listener(Arc::<FlushListener>::clone(&listener));

            // The flush may have ended before the listener was added.
            if self.awaits_flush(leader_epoch)? {
                listener.0.notified().await;
            }
        }
        Ok(())
    }

    /// Whether records wait for an fsync. Fails if the partition can no longer follow in `leader_epoch`.
    fn awaits_flush(self, leader_epoch: LeaderEpoch) -> Result<bool, FollowerError> {
        Ok(self.partition.awaits_sync(&*self.lock(leader_epoch)?))
    }

    /// Truncates the log and the future replica after a fetch at `from`. Marks the checkpoints that may now have too
    /// high an offset as [stale](super::CheckpointView::is_stale).
    pub(crate) fn truncate(self, from: &FetchPosition, truncation: Truncation) -> Result<(), FollowerError> {
        let log = self.lock_at(from)?;
        log.check_epochs_settled()?;

        let target = self.truncation_target(&log, truncation);
        let reason = if matches!(truncation, Truncation::Fork(_)) { Reason::Fork } else { Reason::Leader };
        self.truncate_and_unlock(log, target, reason)?;

        if let Truncation::LeaderStart(Offset(to)) = truncation {
            tracing::info!(partition = %self.partition, from = from.offset.0, to, "the log restarts at the leader's log start offset");
        }
        Ok(())
    }

    fn truncate_and_unlock(
        self,
        mut log: MutexGuard<'_, Log>,
        target: Target<'_>,
        reason: Reason,
    ) -> Result<(), TruncationError> {
        let partition = self.partition;
        let truncated = partition.truncate(&mut log, target, reason);
        if let Err(TruncationError::Log(error)) = &truncated {
            partition.resign_if_full(error);
        }
        drop(log);

        partition.waiters.wake();
        // A truncation that has failed may have created `*.cut` files too.
        if !matches!(truncated, Ok(Fate::Drop)) && partition.check_online().is_ok() {
            partition.repair().check_kept_files();
        }
        truncated.map(drop)
    }

    /// Restarts the log after a remote segment, because the leader no longer has the records at `from`.
    pub(crate) fn restart(
        self,
        from: &FetchPosition,
        state: &RemoteState,
        log_start: Offset,
    ) -> Result<(), FollowerError> {
        let log = self.lock_at(from)?;
        if !log.config().tiered || state.next_offset() <= from.offset {
            return Err(FollowerError::Superseded);
        }

        self.truncate_and_unlock(log, Target::AfterRemote { state, log_start }, Reason::Leader)?;
        self.partition.tiering().clear_divergence();
        tracing::info!(partition = %self.partition, from = from.offset.0, to = state.next_offset().0, "the log restarts after a remote segment");
        Ok(())
    }

    fn truncation_target(self, log: &Log, truncation: Truncation) -> Target<'static> {
        match truncation {
            Truncation::DivergingEpoch(EpochEnd { epoch, end_offset }) => {
                // The logs can agree only as far as both have that epoch.
                Target::End(log.end_offset_for_epoch(epoch).map_or(end_offset, |own| own.end_offset.min(end_offset)))
            }
            Truncation::HighWatermark => Target::End(self.partition.high_watermark()),
            Truncation::Fork(offset) | Truncation::LeaderEnd(offset) => Target::End(offset),
            Truncation::LeaderStart(offset) => Target::Start(offset),
        }
    }
}
