//! Holds back the leadership of a tiered log that may have lost records, until it is compared with the remote tier. A new
//! epoch below the end of that tier would disown the remote segments after it.
//!
//! The log's mark, [`Log::needs_remote_check`], survives a restart. A marked replica that is elected is *held*: it acts
//! as if the partition had no leader. It leads once [`TieringView::finish_remote_check`] has applied a [`RemoteCheck`].
//!
//! For example, a power loss leaves a log that ends at 80, while the remote segments end at 100. If the replica led at
//! once, it would assign the offsets 80 to 99 again. Instead its log restarts at 100, and its new epoch begins there.

use std::sync::Arc;

use arc_swap::ArcSwapOption;
use milena_isr::{Leadership, ReplicaState, Transition};
use milena_log::{Log, LogError, RemoteState};
use milena_types::Offset;
use parking_lot::MutexGuard;

use super::removal::{Reason, Target};
use super::{Partition, TieredLog, TieringError, TieringView};

/// The result of comparing a log with the remote tier.
#[derive(Debug, Clone)]
pub enum RemoteCheck {
    /// The log reaches as far as the remote tier.
    Covered {
        /// The offset after the remote segments of the log's lineage, if it has any.
        remote_end: Option<Offset>,
    },
    /// The log continues after the newest remote segment, if it [is behind](Log::is_behind) that.
    Adopt {
        /// The first remote offset that is not known to be deleted.
        log_start: Offset,
        /// The state after that segment.
        state: RemoteState,
    },
    /// The records below this offset are deleted, and there is no later remote segment.
    StartAt(Offset),
}

/// The leadership that [awaits a remote check](TieringView::awaits_remote_check). Changes under the log's lock.
#[derive(Default)]
pub(super) struct HeldLeadership(ArcSwapOption<Leadership>);

impl TieringView<'_> {
    /// Whether this replica is elected, but acts as one without a leader until its log is compared with the remote tier.
    pub fn awaits_remote_check(self) -> bool {
        self.tiering.held_leadership.0.load().is_some()
    }

    /// Marks the log of a new leader that may lack committed records: the replicas that copied them may all be lost.
    pub(super) fn mark_if_recovering(self, log: &mut Log, leadership: &Leadership) -> Result<(), LogError> {
        let needs_check = leadership.is_recovering
            && leadership.replicas.len() > 1
            && log.config().tiering.is_some()
            && !self.partition.settings().allows_unclean_election
            && self.partition.state.lock().transition(leadership) == Transition::Leader;
        if needs_check { log.set_needs_remote_check(true) } else { Ok(()) }
    }

    /// Returns the leadership to apply in place of one that has to wait.
    pub(super) fn hold_leadership(
        self,
        log: &Log,
        state: &ReplicaState,
        leadership: &Leadership,
    ) -> Option<Leadership> {
        let was_held = self.awaits_remote_check();
        let is_held = match state.transition(leadership) {
            Transition::SameEpoch if leadership.leader_epoch < self.partition.leader_epoch() => return None,
            Transition::SameEpoch => was_held,
            Transition::Leader => log.needs_remote_check() && log.config().tiering.is_some(),
            Transition::Follower => false,
        };

        if is_held && !was_held {
            tracing::info!(partition = %self.partition, end = log.log_end_offset().0, "a log may lack records of tiered storage; it leads once they are compared");
        }
        if is_held || was_held {
            self.tiering.held_leadership.0.store(is_held.then(|| Arc::new(leadership.clone())));
        }

        is_held.then(|| Leadership { leader: None, ..leadership.clone() })
    }

    /// Continues the log after the remote tier, and begins to lead. `checkpoint` writes the stale checkpoints. The log
    /// keeps its mark until the last step, so a crash repeats the check. `shared` is this partition.
    pub(crate) fn finish_remote_check(
        self,
        shared: &Arc<Partition>,
        seen: &TieredLog,
        check: RemoteCheck,
        checkpoint: impl FnOnce() -> Result<(), LogError>,
    ) -> Result<(), TieringError> {
        if !seen.awaits_remote_check {
            return Err(TieringError::Superseded);
        }

        let mut log = self.lock_unchanged(seen)?;
        let caught_up = self.catch_up(&mut log, check);
        let restarted = TieredLog { version: log.lineage_version(), ..seen.clone() };
        drop(log);

        // The files are checked after an error too, because it may have followed a truncation.
        self.partition.repair().check_kept_files();
        let remote_end = caught_up?;
        checkpoint()?;

        // The log was unlocked while the checkpoints were written, so the partition may have changed.
        let mut log = self.lock_unchanged(&restarted)?;
        if let Some(remote_end) = remote_end
            && let Err(error) = self.abort_lost_transactions(shared, &mut log, remote_end)
        {
            drop(log);
            return Err(self.report_error(error));
        }
        self.lead(log).map_err(|error| self.report_error(error))
    }

    /// Returns the end of the remote segments in the log's lineage.
    fn catch_up(self, log: &mut Log, check: RemoteCheck) -> Result<Option<Offset>, LogError> {
        let end = log.log_end_offset();
        match check {
            RemoteCheck::Covered { remote_end } => Ok(remote_end.filter(|remote_end| *remote_end <= end)),
            RemoteCheck::Adopt { log_start, state } if log_start > state.next_offset() => {
                self.catch_up(log, RemoteCheck::StartAt(log_start))
            }
            RemoteCheck::Adopt { log_start, state } => self.adopt(log, &state, log_start),
            // A mirror gets these offsets from its source again.
            RemoteCheck::StartAt(offset) if offset <= end || self.partition.mirror().is_mirrored() => Ok(None),
            RemoteCheck::StartAt(offset) => {
                self.partition
                    .truncate(log, Target::Start(offset), Reason::RemoteCheck)
                    .map_err(|error| error.into_log_error(log))?;
                Ok(None)
            }
        }
    }

    /// Restarts the log after the remote segment of `state` if it is behind that. Returns what `catch_up` does.
    fn adopt(self, log: &mut Log, state: &RemoteState, log_start: Offset) -> Result<Option<Offset>, LogError> {
        let partition = self.partition;
        let remote_end = state.next_offset();
        let remote_epoch = state.epochs().last().map(|entry| entry.epoch);
        if let Some(epoch) = remote_epoch.filter(|epoch| *epoch > partition.leader_epoch()) {
            let reason =
                format!("tiered storage has leader epoch {epoch}, above the current {}", partition.leader_epoch());
            return Err(LogError::BadFile { path: log.dir().to_owned(), reason });
        }

        if log.is_behind(state) {
            let from = log.log_end_offset().0;
            let target = Target::AfterRemote { state, log_start: log_start.max(log.log_start_offset()) };
            partition.truncate(log, target, Reason::RemoteCheck).map_err(|error| error.into_log_error(log))?;
            tracing::warn!(%partition, from, to = remote_end.0, "the log continues after its remote segments; any later records are lost");
        }

        let is_in_lineage = remote_end <= log.log_end_offset() && log.epoch_for_offset(remote_end - 1) == remote_epoch;
        Ok((is_in_lineage || remote_end <= log.local_log_start_offset()).then_some(remote_end))
    }

    /// Aborts the transactions that were open at the end of the remote tier, and whose markers the log lacks.
    fn abort_lost_transactions(
        self,
        shared: &Arc<Partition>,
        log: &mut Log,
        remote_end: Offset,
    ) -> Result<(), LogError> {
        let partition = self.partition;
        // A mirror copies the markers again.
        if partition.mirror().is_mirrored() || log.first_unstable_offset().is_none_or(|first| first > remote_end) {
            return Ok(());
        }
        // A marker may be among the records that another replica is about to restore.
        if log.awaits_repair() {
            return Err(LogError::Damaged { offset: remote_end });
        }

        // The offsets are published before an error is returned, because some markers may have been appended.
        let first_marker = log.log_end_offset();
        let aborted = log.abort_transactions_below(remote_end, partition.leader_epoch(), partition.flusher.now_ms());
        partition.publish_offsets(log, partition.high_watermark());
        partition.relay().add_markers(shared, log, first_marker);

        let transactions = aborted?;
        if transactions > 0 {
            tracing::warn!(%partition, transactions, "transactions whose markers are lost are aborted");
        }
        log.flush()
    }

    /// Ends the wait of a partition that is no longer tiered.
    pub(super) fn lead_if_untiered(self) {
        let partition = self.partition;
        if self.awaits_remote_check()
            && partition.settings().log.tiering.is_none()
            && let Err(error) = self.lead(partition.log_mut())
        {
            tracing::error!(%partition, %error, "a new leader epoch can't be recorded");
            partition.note_error(&error);
        }
    }

    /// Applies the leadership that was held back.
    fn lead(self, mut log: MutexGuard<'_, Log>) -> Result<(), LogError> {
        let partition = self.partition;
        let Some(leadership) = self.tiering.held_leadership.0.load_full() else { return Ok(()) };
        let end = log.log_end_offset();
        // The steps that can fail come before the role is reset.
        log.assign_epoch(leadership.leader_epoch, end)?;
        log.set_needs_remote_check(false)?;

        *partition.state.lock() = ReplicaState::new(leadership.leader.expect("only a leader is held back"));
        partition.apply_role(&mut log, &leadership)?;
        drop(log);

        partition.waiters.wake();
        partition.notify_commit_listeners();
        Ok(())
    }
}
