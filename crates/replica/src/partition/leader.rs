//! A leader's followers and ISR. `milena_isr` decides; this module moves the high watermark accordingly.

use std::ops::Range;
use std::sync::atomic::Ordering;
use std::time::Duration;

use milena_isr::{AlterPartitionOutcome, FollowerFetch, IsrProposal, Leader, LogOffsets, SessionClock};
use milena_log::{Damage, DamageKind, EpochEnd, Log};
use milena_protocol::ErrorCode;
use milena_types::{BrokerId, LeaderEpoch, Offset};

use super::{Interest, Partition};

/// The epochs in a Fetch of one partition.
#[derive(Debug, Clone, Copy, Default)]
pub struct FetchEpochs {
    /// The leader epoch that the sender believes to be current.
    pub current: Option<LeaderEpoch>,
    /// The epoch of the last record that the sender has.
    pub last_fetched: Option<LeaderEpoch>,
}

/// What a follower's Fetch has led to.
#[derive(Debug, Clone, Copy, Default)]
pub struct FetchRecorded {
    /// Whether the follower is in the ISR.
    pub is_in_sync: bool,
    /// Whether there is a new [`isr_proposal`](Partition::isr_proposal), which the caller must send.
    pub has_proposed: bool,
}

impl Partition {
    /// Records a follower's progress, unless its log diverges from this one. `now` is the monotonic clock.
    ///
    /// # Errors
    /// The partition's error code for the Fetch response.
    pub fn record_follower_fetch(
        &self,
        fetch: FollowerFetch,
        epochs: FetchEpochs,
        now: Duration,
        max_lag: Duration,
    ) -> Result<FetchRecorded, ErrorCode> {
        // The role is first checked without the log's lock, because a follower holds that for long while it truncates.
        self.check_leader(epochs.current)?;

        let changed = self.change_leader(|leader, log| {
            let recorded = self.record_fetch_locked(leader, log, fetch, epochs, now, max_lag);
            (recorded, self.is_deleting_records.swap(false, Ordering::Relaxed))
        });
        let (recorded, is_deleting_records) = changed.ok_or(ErrorCode::NOT_LEADER_OR_FOLLOWER)?;

        // The fetch has the follower's log start offset, which a DeleteRecords request may be waiting for.
        if is_deleting_records {
            self.waiters.wake_for(Interest::Commit);
        }
        recorded
    }

    #[inline]
    fn record_fetch_locked(
        &self,
        leader: &mut Leader,
        log: &Log,
        fetch: FollowerFetch,
        epochs: FetchEpochs,
        now: Duration,
        max_lag: Duration,
    ) -> Result<FetchRecorded, ErrorCode> {
        let is_prefix = self.check_follower(leader, log, fetch, epochs)?;

        // A fetch acknowledges the records below its offset, but a follower that diverges has other records there.
        let offsets = LogOffsets { high_watermark: self.high_watermark(), log_end: log.log_end_offset() };
        let has_proposed = is_prefix && leader.on_fetch(fetch, offsets, now, max_lag);
        Ok(FetchRecorded { is_in_sync: leader.is_in_sync(fetch.id), has_proposed })
    }

    /// See [`Leader::park`].
    pub fn park_follower(&self, id: BrokerId, log: Range<Offset>, session: &SessionClock) -> bool {
        self.state.lock().leading().is_some_and(|leader| leader.park(id, log, session))
    }

    /// Returns whether the follower's log is a prefix of this one.
    fn check_follower(
        &self,
        leader: &Leader,
        log: &Log,
        fetch: FollowerFetch,
        epochs: FetchEpochs,
    ) -> Result<bool, ErrorCode> {
        self.check_leader(epochs.current)?;
        if !leader.has_follower(fetch.id) {
            // If the fetcher sends an epoch, the metadata that makes it a replica may not have arrived yet.
            return Err(epochs.current.map_or(ErrorCode::NOT_LEADER_OR_FOLLOWER, |_| ErrorCode::UNKNOWN_LEADER_EPOCH));
        }
        if let Some(epoch) = epochs.last_fetched {
            Self::check_epoch_known(log, epoch)?;
        }

        if !(log.local_log_start_offset()..=log.log_end_offset()).contains(&fetch.offset) {
            return Ok(false);
        }
        let Some(epoch) = epochs.last_fetched else { return Ok(true) };
        Ok(divergence(self.epoch_end(log, epoch), epoch, fetch.offset)?.is_none())
    }

    /// The epoch and end offset at which a log diverges from this one, if it does. That log ends at `offset`, with a
    /// record of the epoch `last_fetched`.
    ///
    /// # Errors
    /// OFFSET_OUT_OF_RANGE if this log does not know that epoch, and KAFKA_STORAGE_ERROR until a repair or tiered storage
    /// shows its end.
    pub fn diverging_epoch(&self, last_fetched: LeaderEpoch, offset: Offset) -> Result<Option<EpochEnd>, ErrorCode> {
        if last_fetched == self.leader_epoch() && self.is_leader() && offset <= self.log_end_offset() {
            return Ok(None);
        }

        let log = self.log();
        Self::check_epoch_known(&log, last_fetched)?;
        let diverging = divergence(self.epoch_end(&log, last_fetched), last_fetched, offset)?;

        // The epoch may lie in the hole, and the follower would truncate the last copy of its records.
        let may_hide_epoch = |Damage { offsets, kind }: &Damage| {
            let ends_there = diverging.is_some_and(|end| (offsets.start..=offsets.end).contains(&end.end_offset));
            *kind == DamageKind::Torn && offsets.start < offset && ends_there
        };
        let is_disputed = diverging.is_some() && log.check_epochs_settled().is_err();
        if is_disputed || log.damage().any(may_hide_epoch) {
            Err(ErrorCode::KAFKA_STORAGE_ERROR)
        } else {
            Ok(diverging)
        }
    }

    /// Finds the followers that lag too far. Returns whether there is a new [`isr_proposal`](Self::isr_proposal).
    pub fn check_follower_lag(&self, now: Duration, max_lag: Duration, is_active: impl Fn(BrokerId) -> bool) -> bool {
        self.change_leader(|leader, log| leader.check_lag(log.log_end_offset(), now, max_lag, is_active)) == Some(true)
    }

    /// When one of these followers last fetched from this leader, on the monotonic clock. Waits for no lock.
    pub fn last_fetch_time(&self, followers: &[BrokerId]) -> Option<Duration> {
        let mut state = self.state.try_lock()?;
        let leader = state.leading()?;
        followers.iter().filter_map(|id| leader.last_fetch_time(*id)).max()
    }

    /// Whether a follower has fetched from this leader in its current epoch.
    pub fn has_fetched(&self, id: BrokerId) -> bool {
        self.state.lock().leading().is_some_and(|leader| leader.last_fetch_time(id).is_some())
    }

    /// See [`Leader::caught_up_at`].
    pub fn caught_up_at(&self, id: BrokerId) -> Option<Duration> {
        self.state.lock().leading()?.caught_up_at(id)
    }

    /// See [`Leader::have_successors_fetched`]. If they have not, their next fetches are recorded.
    pub fn have_successors_fetched(&self, time: Duration) -> bool {
        let min_isr = self.settings().min_isr;
        let have_fetched = self.state.lock().leading().is_some_and(|it| it.have_successors_fetched(time, min_isr));
        if !have_fetched {
            // The fetches of a parked partition are not recorded.
            self.waiters.wake_for(Interest::Append);
        }
        have_fetched
    }

    /// The ISR, and the change to it that waits for the controller.
    pub fn isr_proposal(&self) -> Option<(Vec<BrokerId>, IsrProposal)> {
        let mut state = self.state.lock();
        let leader = state.leading()?;
        leader.proposal().map(|proposal| (leader.isr().to_vec(), proposal.clone()))
    }

    /// Applies the controller's response to a proposal.
    pub fn complete_isr_proposal(&self, sent: &IsrProposal, outcome: &AlterPartitionOutcome) {
        self.change_leader(|leader, _| leader.on_alter_partition(sent, outcome));
        self.waiters.wake();
    }

    /// Checks that the ISR is large enough for a write with acks=all.
    ///
    /// # Errors
    /// NOT_ENOUGH_REPLICAS.
    #[inline]
    pub fn check_min_isr(&self) -> Result<(), ErrorCode> {
        if self.role.is_under_min_isr() { Err(ErrorCode::NOT_ENOUGH_REPLICAS) } else { Ok(()) }
    }

    /// Whether a new leader's high watermark may still be below the one that its predecessor reported (KIP-207).
    pub fn is_high_watermark_stale(&self) -> bool {
        self.leader_epoch_start() > Some(self.high_watermark())
    }

    /// The log end offset at which this broker began to lead in the current epoch.
    pub(crate) fn leader_epoch_start(&self) -> Option<Offset> {
        self.state.lock().leading().map(|leader| leader.epoch_start())
    }

    /// The lowest log start offset of the replicas that are alive; `None` if this broker is not the leader. If that is
    /// below the leader's own, the next fetch of a follower wakes the partition's waiters.
    pub fn low_watermark(&self, is_alive: impl Fn(BrokerId) -> bool) -> Option<Offset> {
        let mut state = self.state.lock();
        let own = self.log_start_offset();
        let lowest = state.leading()?.followers_log_start(is_alive).map_or(own, |lowest| lowest.min(own));
        self.is_deleting_records.store(lowest < own, Ordering::Relaxed);
        Some(lowest)
    }

    /// The lowest log start offset in the ISR, if this broker is the leader; -1 while a member has not fetched.
    pub fn in_sync_log_start(&self) -> Option<Offset> {
        let mut state = self.state.lock();
        let leader = state.leading()?;
        let lowest = leader.followers_log_start(|id| leader.is_in_sync(id));
        Some(self.log_start_offset().min(lowest.unwrap_or(Offset::MAX)))
    }

    /// The follower among `candidates` that a consumer at `offset` should fetch from, if this broker is the leader.
    pub fn preferred_read_replica(&self, candidates: &[BrokerId], offset: Offset) -> Option<BrokerId> {
        self.state.lock().leading()?.most_caught_up(candidates, offset)
    }

    /// Runs `change` if this broker is the leader, and advances the high watermark as far as the result allows.
    pub(super) fn change_leader<T>(&self, change: impl FnOnce(&mut Leader, &Log) -> T) -> Option<T> {
        let mut log = self.log.lock();
        let mut state = self.state.lock();
        let leader = state.leading()?;
        let result = change(leader, &log);

        self.publish_isr(Some(leader));
        self.assert_role_invariants(&log, &mut state);
        let moved = self.update_high_watermark(&mut log);
        drop(state);
        drop(log);

        if moved {
            self.waiters.wake_for(Interest::Commit);
            if self.relay().is_relaying() {
                // The followers' consumers would otherwise wait for the next object.
                self.waiters.wake_for(Interest::Append);
            }
            self.notify_commit_listeners();
        }
        Some(result)
    }
}

/// Compares a log that ends at `offset` in the epoch `last_fetched` with `end`: the end of this log's largest epoch
/// that is not above that one (KIP-595). If this log ends epoch 4 at 110, a log that ends at 120 in epoch 4 diverges.
/// So does one that ends at 105 in epoch 5, if this log has no epoch 5.
fn divergence(end: Option<EpochEnd>, last_fetched: LeaderEpoch, offset: Offset) -> Result<Option<EpochEnd>, ErrorCode> {
    let end = end.ok_or(ErrorCode::OFFSET_OUT_OF_RANGE)?;
    Ok((end.epoch < last_fetched || end.end_offset < offset).then_some(end))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::partitions::{EPOCH, led_by, partition_of};

    #[test]
    fn a_follower_rejects_another_followers_fetch_without_the_logs_lock() {
        let partition = partition_of("t", 1, 0);
        partition.apply_leadership(&led_by(2, EPOCH + 1, &[1, 2, 3])).unwrap();
        let (offset, log_start, _truncating) = (Offset(0), Offset(0), partition.log());
        let fetch =
            FollowerFetch { id: BrokerId(3), broker_epoch: None, is_eligible: true, offset, log_start, released: None };
        let recorded = partition.record_follower_fetch(fetch, FetchEpochs::default(), Duration::ZERO, Duration::MAX);
        assert_eq!(recorded.err(), Some(ErrorCode::NOT_LEADER_OR_FOLLOWER));
    }
}
