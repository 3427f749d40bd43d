//! A follower's changes to its log: appending the leader's batches, and truncating what the leader lacks.
//!
//! Each change answers a fetch from some [`FetchPosition`]. It is applied only if, under the log's lock, the partition
//! still follows in that leader epoch and its log still ends there.

mod tail;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use milena_log::{Checkpoint, EpochEnd, FetchedBatches, Log, LogError, RemoteState};
use milena_types::{LeaderEpoch, Offset};
use parking_lot::MutexGuard;
use tokio::sync::Notify;

use super::{CommitListener, Partition};
use crate::metrics::Traffic;
use crate::space::{NoSpace, Work};
use tail::{Fate, Tail};

/// What a follower tells the leader about its log.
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
    #[error("the leader reports that the logs diverge at offset {0}, which is not in this log")]
    NothingToTruncate(Offset),
    #[error(transparent)]
    NoSpace(#[from] NoSpace),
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

impl Partition {
    /// Where to fetch from the leader of `leader_epoch`.
    pub(crate) fn fetch_position(&self, leader_epoch: LeaderEpoch) -> Result<FetchPosition, FollowerError> {
        Ok(FetchPosition::of(&*self.lock_as_follower(leader_epoch)?, leader_epoch))
    }

    fn lock_as_follower(&self, leader_epoch: LeaderEpoch) -> Result<MutexGuard<'_, Log>, FollowerError> {
        let log = self.log.lock();
        if self.is_retired() || self.is_leader() || self.leader_epoch() != leader_epoch {
            return Err(FollowerError::Superseded);
        }
        self.fail_if_poisoned(&log);
        self.check_online()?;
        self.check_checkpoints(&log)?;
        Ok(log)
    }

    pub(super) fn lock_at(&self, from: &FetchPosition) -> Result<MutexGuard<'_, Log>, FollowerError> {
        let log = self.lock_as_follower(from.leader_epoch)?;
        let now = FetchPosition::of(&log, from.leader_epoch);
        // Retention may have raised the log start offset, and dropped the last epoch with the last record.
        let is_same = now.offset == from.offset && (now.last_epoch == from.last_epoch || now.last_epoch.is_none());
        if is_same { Ok(log) } else { Err(FollowerError::Superseded) }
    }

    /// Appends the response to a fetch at `from`, and adopts the leader's high watermark and log start offset as far as
    /// the log reaches. Returns the next position, and whether to [wait for a flush](Self::wait_for_flush) before it is
    /// sent: a fetch acknowledges the records before its offset.
    pub(crate) fn append_as_follower(
        self: &Arc<Self>,
        from: &FetchPosition,
        fetched: &Fetched<'_>,
        now_ms: i64,
    ) -> Result<(FetchPosition, bool), FollowerError> {
        let mut log = self.lock_at(from)?;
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
        self.traffic.local()[Traffic::ReplicationBytesIn as usize].add(fetched.batches.bytes().len() as u64);
        self.follower_lag.store(fetched.high_watermark.saturating_since(log.log_end_offset()), Ordering::Relaxed);
        // A new leader's high watermark may lag behind the one that its predecessor has sent.
        let high_watermark = fetched.high_watermark.min(log.log_end_offset()).max(self.high_watermark());
        log.set_log_start_offset(fetched.log_start.min(high_watermark))?;
        self.publish_offsets(&mut log, high_watermark);
        if log.log_end_offset() >= fetched.high_watermark {
            log.note_caught_up(now_ms);
        }
        if log.needs_remote_check() && log.log_end_offset() >= fetched.high_watermark {
            // The next response retries it.
            log.set_needs_remote_check(false).unwrap_or_else(|error| self.note_error(&error));
        }
        let after = self.after_append(&mut log);
        let awaits_flush = log.config().flush_messages < i64::MAX && self.settings().follower_awaits_flush;
        let next = (FetchPosition::of(&log, from.leader_epoch), awaits_flush);
        drop(log);
        self.request_flushes(&after);
        self.waiters.wake();
        Ok(next)
    }

    /// Returns when the records that `flush.messages` requires on disk are fsynced.
    pub(crate) async fn wait_for_flush(&self, leader_epoch: LeaderEpoch) -> Result<(), FollowerError> {
        let awaits_flush = || self.lock_as_follower(leader_epoch).map(drop).map(|()| self.awaits_flush());
        while awaits_flush()? {
            let listener = Arc::new(FlushListener::default());
            self.add_listener(Arc::<FlushListener>::clone(&listener));
            if awaits_flush()? {
                listener.0.notified().await;
            }
        }
        Ok(())
    }

    /// Truncates the log and the future replica after a fetch at `from`. Marks the checkpoints that may now have too
    /// high an offset as [stale](Self::is_stale).
    pub(crate) fn truncate_as_follower(
        &self,
        from: &FetchPosition,
        truncation: Truncation,
    ) -> Result<(), FollowerError> {
        let mut log = self.lock_at(from)?;
        log.check_epochs_settled()?;
        let offset = self.truncation_offset(&log, truncation);
        let restarts = matches!(truncation, Truncation::LeaderStart(_));
        if !restarts && !(Offset::ZERO..from.offset).contains(&offset) {
            return Err(FollowerError::NothingToTruncate(offset));
        }
        if !restarts {
            self.check_before_truncation(&mut log, offset)?;
        }
        let high_watermark = self.high_watermark();
        let tail = Tail {
            start: offset,
            high_watermark,
            previous_epoch: self.epoch_before(&log, offset.min(from.offset)),
            last_epoch: from.last_epoch,
            leader_epoch: from.leader_epoch,
            keep_to: self.tail.keep_to(),
            rejoined_in: self.cut_epoch(),
            is_forked: matches!(truncation, Truncation::Fork(_)),
            follows_hole: !restarts && log.before_holes(offset) < offset,
        };
        let keeps = tail.fate() != Fate::Drop;
        assert!(keeps || offset >= high_watermark, "{self} would drop committed records: {tail:?}");
        let is_remote = needs_remote_state(&log, offset);
        self.has_diverged_remotely.fetch_or(is_remote, Ordering::Relaxed);
        let kept_from = if restarts || is_remote { log.log_start_offset() } else { offset };
        let _space =
            self.reserve_space(Work::Cut, if keeps || is_remote { log.bytes_to_keep(kept_from) } else { 0 })?;
        let truncated = self.truncate_with(&mut log, |log| match truncation {
            Truncation::LeaderStart(_) if keeps && log.size() > 0 => keep_all_and_start_at(log, offset),
            Truncation::LeaderStart(_) => log.truncate_fully_and_start_at(offset),
            _ if is_remote => empty_tiered_log(log),
            _ if keeps => log.truncate_committed(offset).map(drop),
            _ => log.truncate_to(offset).map(drop),
        });
        let end = if is_remote { offset } else { log.log_end_offset() };
        if self.has_damage() {
            self.publish_damage(&mut log);
        }
        if let Err(error) = &truncated {
            self.note_error(error);
            self.resign_if_full(error);
            self.fail_if_poisoned(&log);
        }
        drop(log);
        self.waiters.wake();
        truncated?;
        // The leader still has the committed offsets of a hole or a gap that went with the tail.
        let start = if offset < high_watermark { end } else { offset };
        self.log_truncation(truncation, from.offset, end, Tail { start, ..tail });
        Ok(())
    }

    /// Runs `truncate` on the locked log, and makes the offsets, the future replica and the checkpoints follow.
    pub(super) fn truncate_with(
        &self,
        log: &mut Log,
        truncate: impl FnOnce(&mut Log) -> Result<(), LogError>,
    ) -> Result<(), LogError> {
        let future = self.future();
        let high_watermark = self.high_watermark();
        let log_start = log.log_start_offset();
        let flushed_to = log.flushed_to().max(future.as_ref().map_or(Offset::ZERO, |it| it.log().flushed_to()));
        future.iter().for_each(|future| future.discard_chunk());
        let truncated = truncate(log);
        let end = log.log_end_offset();
        self.tail.on_truncation(end);
        self.publish_offsets(log, high_watermark);
        future.iter().for_each(|future| future.truncate_to(end));
        let active = log.segment_base_offsets().last();
        let is_dirty_again = self.cleaned_to() > active;
        if is_dirty_again {
            self.set_cleaned_to(active);
        }
        self.set_stale(Checkpoint::RecoveryPoint, flushed_to > end);
        self.set_stale(Checkpoint::LogStart, log_start > end);
        self.set_stale(Checkpoint::HighWatermark, high_watermark > end);
        self.set_stale(Checkpoint::Cleaner, is_dirty_again);
        truncated
    }

    /// Whether the log must restart within a remote segment, because the end of that may not be the leader's.
    pub(crate) fn has_diverged_remotely(&self) -> bool {
        self.has_diverged_remotely.load(Ordering::Relaxed)
    }

    /// Restarts the log after a remote segment, because the leader no longer has the records at `from`.
    pub(crate) fn restart_as_follower(
        &self,
        from: &FetchPosition,
        state: &RemoteState,
        log_start: Offset,
    ) -> Result<(), FollowerError> {
        let mut log = self.lock_at(from)?;
        if !log.config().tiered || state.next_offset() <= from.offset {
            return Err(FollowerError::Superseded);
        }
        self.restart_from_remote(&mut log, state, log_start)?;
        self.has_diverged_remotely.store(false, Ordering::Relaxed);
        drop(log);
        self.waiters.wake();
        tracing::info!(partition = %self, from = from.offset.0, to = state.next_offset().0, "the log restarts after a remote segment");
        Ok(())
    }

    /// The leader epoch before a tail. The epochs that a mirror has skipped are no sign of an unclean election.
    fn epoch_before(&self, log: &Log, offset: Offset) -> Option<LeaderEpoch> {
        let first_copied = self.settings().mirror.as_ref().map(|mirror| mirror.foreign_epochs.end);
        log.epoch_for_offset(offset - 1).max(first_copied.filter(|first| Some(*first) <= log.epoch_for_offset(offset)))
    }

    fn truncation_offset(&self, log: &Log, truncation: Truncation) -> Offset {
        match truncation {
            Truncation::DivergingEpoch(EpochEnd { epoch, end_offset }) => {
                log.end_offset_for_epoch(epoch).map_or(end_offset, |own| own.end_offset.min(end_offset))
            }
            Truncation::HighWatermark => self.high_watermark(),
            Truncation::Fork(offset) | Truncation::LeaderEnd(offset) | Truncation::LeaderStart(offset) => offset,
        }
    }

    fn log_truncation(&self, truncation: Truncation, Offset(from): Offset, Offset(to): Offset, tail: Tail) {
        match tail.fate() {
            _ if matches!(truncation, Truncation::LeaderStart(_)) => {
                tracing::info!(partition = %self, from, to, "the log restarts at the leader's log start offset");
                self.check_kept_files();
            }
            Fate::Drop => {
                tracing::info!(partition = %self, from, to, "truncated records that the leader does not have")
            }
            Fate::Keep => {
                tracing::warn!(partition = %self, from, to, "truncated records that may have been acknowledged: they are kept in *.cut files");
                self.check_kept_files();
            }
            Fate::ReportLost => {
                tracing::warn!(partition = %self, from, to, high_watermark = tail.high_watermark.0, "the log is truncated below its high watermark: the records are kept in *.cut files");
                self.report_loss(tail.start..tail.high_watermark);
                self.check_kept_files();
            }
        }
    }
}

/// Whether a truncation to `offset` would leave a tiered log without its producer state.
pub(super) fn needs_remote_state(log: &Log, offset: Offset) -> bool {
    let is_remote = (log.log_start_offset()..log.local_log_start_offset()).contains(&offset);
    is_remote && log.config().tiering.is_some()
}

/// The leader no longer has the offsets that would show which of the records it has never had.
fn keep_all_and_start_at(log: &mut Log, offset: Offset) -> Result<(), LogError> {
    log.truncate_committed(log.local_log_start_offset())?;
    log.truncate_fully_and_start_at(offset)
}

/// Truncates to the log start offset, so that the replica begins like a new one.
pub(super) fn empty_tiered_log(log: &mut Log) -> Result<(), LogError> {
    log.set_needs_remote_check(true)?;
    log.truncate_committed(log.log_start_offset()).map(drop)
}
