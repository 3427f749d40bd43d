//! Whether this broker leads a partition, and in which epoch. `milena_isr` decides; this module applies the
//! decision to the log and publishes it to readers.
//!
//! [`Partition::commit_status`] decides whether a write with acks=all may be answered.

use std::sync::atomic::{AtomicBool, AtomicI32, AtomicU8, AtomicU32, Ordering};
use std::time::Duration;

use milena_isr::{CommitTicket, Leader, Leadership, Transition};
use milena_log::{EpochEnd, Log, LogError};
use milena_metadata::{LeaderRecoveryState, directory_lost};
use milena_protocol::ErrorCode;
use milena_types::{AtomicOffset, BrokerId, LeaderEpoch, Offset};

use super::Partition;

/// The leader, epochs, replicas and ISR that the metadata gives a partition.
pub fn leadership(metadata: &milena_metadata::Partition) -> Leadership {
    Leadership {
        leader: metadata.leader,
        leader_epoch: metadata.leader_epoch,
        partition_epoch: metadata.partition_epoch,
        replicas: metadata.replicas.to_vec(),
        isr: metadata.isr.to_vec(),
        lost: metadata
            .replicas
            .iter()
            .copied()
            .filter(|id| metadata.directory_of(*id) == Some(directory_lost()))
            .collect(),
        is_recovering: metadata.leader_recovery_state == LeaderRecoveryState::Recovering,
    }
}

/// The reasons for which a leader rejects producers: [`Partition::handover`] and [`Drain`](super::Drain).
pub(super) const RETURNING: u8 = 1;
pub(super) const DRAINING: u8 = 2;

/// The bit that replaces a reason once the controller may be asked, so that no write can call the handover off.
pub(super) const fn confirmed(reason: u8) -> u8 {
    reason << 2
}

/// The readers' copy of a partition's role and ISR.
pub(super) struct PublishedRole {
    leader_epoch: AtomicI32,
    is_leader: AtomicBool,
    has_followers: AtomicBool,
    is_in_sync: AtomicBool,
    is_under_min_isr: AtomicBool,
    high_watermark_limit: AtomicOffset,
    /// See [`Partition::resign`].
    resigned_epoch: AtomicI32,
    /// A set of [`RETURNING`] and [`DRAINING`], which different threads begin and end. Each may be [`confirmed`].
    pub(super) handovers: AtomicU8,
    /// Whether a handover was confirmed since this broker last became the leader.
    pub(super) has_handed_over: AtomicBool,
    /// See [`Drain::note_acks_0`](super::Drain::note_acks_0); in seconds.
    pub(super) acks_0_until: AtomicU32,
    /// See [`Partition::suspend_throttle`]; in seconds.
    unthrottled_until: AtomicU32,
    unthrottled_for: AtomicU32,
}

impl PublishedRole {
    /// A follower without a leader.
    pub(super) fn new() -> Self {
        Self {
            leader_epoch: AtomicI32::new(-1),
            is_leader: AtomicBool::new(false),
            has_followers: AtomicBool::new(false),
            is_in_sync: AtomicBool::new(false),
            is_under_min_isr: AtomicBool::new(false),
            high_watermark_limit: AtomicOffset::new(Offset::MIN),
            resigned_epoch: AtomicI32::new(i32::MIN),
            handovers: AtomicU8::new(0),
            has_handed_over: AtomicBool::new(false),
            acks_0_until: AtomicU32::new(0),
            unthrottled_until: AtomicU32::new(0),
            unthrottled_for: AtomicU32::new(0),
        }
    }

    #[inline]
    pub(super) fn is_under_min_isr(&self) -> bool {
        self.is_under_min_isr.load(Ordering::Acquire)
    }

    /// The log must be locked.
    #[inline]
    pub(super) fn is_handing_over(&self) -> bool {
        self.handovers.load(Ordering::Acquire) != 0
    }

    /// Calls off the handovers that are not confirmed.
    pub(super) fn cancel_handovers(&self) {
        if self.is_handing_over() {
            self.handovers.fetch_and(!(RETURNING | DRAINING), Ordering::Release);
        }
    }

    /// Confirms a handover, and returns false if it was called off.
    pub(super) fn confirm_handover(&self, reason: u8) -> bool {
        self.has_handed_over.store(true, Ordering::Relaxed);
        let confirm = |handovers: u8| (handovers & reason != 0).then_some((handovers & !reason) | confirmed(reason));
        self.handovers.fetch_update(Ordering::AcqRel, Ordering::Acquire, confirm).is_ok()
    }

    /// Whether this broker has [resigned](Partition::resign) in the current leader epoch.
    #[inline]
    pub(super) fn has_resigned(&self) -> bool {
        self.leader_epoch.load(Ordering::Acquire) <= self.resigned_epoch.load(Ordering::Relaxed)
    }

    /// How far the ISR lets the high watermark advance. The limit changes only under the log's lock.
    #[inline]
    pub(super) fn high_watermark_limit(&self) -> Offset {
        self.high_watermark_limit.load(Ordering::Relaxed)
    }
}

impl Partition {
    /// Becomes leader or follower, or applies a new ISR. Requests that wait on the partition check it again.
    ///
    /// # Errors
    /// When a new leader epoch can't be recorded in the log, or the truncation for a rejoin fails. The role is
    /// unchanged then.
    pub fn apply_leadership(&self, leadership: &Leadership) -> Result<(), LogError> {
        let mut log = self.log.lock();
        let is_truncated = self.mirror().apply_rejoin_points(&mut log, leadership)?;
        self.tiering().mark_if_recovering(&mut log, leadership)?;
        self.apply_role(&mut log, leadership)?;
        drop(log);

        if is_truncated {
            self.repair().check_kept_files();
        }
        self.waiters.wake();
        self.notify_commit_listeners();
        Ok(())
    }

    /// Applies `leadership` to the locked log and to the ISR, and publishes the result. The caller wakes the waiters.
    pub(super) fn apply_role(&self, log: &mut Log, leadership: &Leadership) -> Result<(), LogError> {
        let mut state = self.state.lock();
        // A tiered log that may have lost records acts as if it had no leader until its remote check.
        let leaderless = self.tiering().hold_leadership(log, &state, leadership);
        let leadership = leaderless.as_ref().unwrap_or(leadership);

        // Recording the epoch is the only step that can fail, so it precedes the change of the role.
        let transition = state.transition(leadership);
        let log_end = log.log_end_offset();
        if transition == Transition::Leader {
            log.assign_epoch(leadership.leader_epoch, log_end)?;
            // A leader reports a full disk by `write_error`.
            self.clear_disk_full();
        }

        self.repair.apply(leadership);
        state.apply(leadership, log_end);
        self.role.is_in_sync.store(leadership.isr.contains(&state.id()), Ordering::Relaxed);
        if let Some(leader) = state.leading() {
            self.role.has_followers.store(leader.has_followers(), Ordering::Release);
        }

        if transition != Transition::SameEpoch {
            // The epoch is published before the high watermark moves, which could otherwise complete a ticket of the
            // previous epoch. The role is stored first, so that a reader that sees the new epoch also sees the
            // new role.
            let has_led = self.role.is_leader.swap(transition == Transition::Leader, Ordering::Release);
            self.role.leader_epoch.store(leadership.leader_epoch.0, Ordering::Release);

            self.mirror().publish_read_only();
            self.relay().reset(log);
            self.mirror().expire_copied_producers(log);

            if has_led && transition == Transition::Follower {
                self.on_leadership_ended();
            } else if !has_led && transition == Transition::Leader {
                self.role.has_handed_over.store(false, Ordering::Relaxed);
                self.on_leadership_begun();
            }
        }

        self.publish_isr(state.leading().as_deref());
        self.update_high_watermark(log);
        self.assert_role_invariants(log, &mut state);
        Ok(())
    }

    /// Publishes what appends need to know of the ISR. The log must be locked.
    pub(super) fn publish_isr(&self, leader: Option<&Leader>) {
        let min_isr = self.settings().min_isr;
        let limit = leader.map_or(Offset::MIN, |leader| leader.high_watermark_limit(min_isr));
        self.role.high_watermark_limit.store(limit, Ordering::Relaxed);

        let is_under_min_isr = leader.is_some_and(|leader| leader.is_under_min_isr(min_isr));
        self.role.is_under_min_isr.store(is_under_min_isr, Ordering::Release);
    }

    /// Whether the metadata has this replica in the ISR.
    pub(crate) fn is_in_sync(&self) -> bool {
        self.role.is_in_sync.load(Ordering::Relaxed)
    }

    /// Whether this broker is the leader.
    #[inline]
    pub fn is_leader(&self) -> bool {
        self.role.is_leader.load(Ordering::Acquire)
    }

    /// Whether the partition had other replicas when this broker last led it.
    #[inline]
    pub fn has_followers(&self) -> bool {
        self.role.has_followers.load(Ordering::Acquire)
    }

    /// The current leader, if there is one.
    pub fn leader(&self) -> Option<BrokerId> {
        self.state.lock().leader()
    }

    /// The current leader and its epoch, read together.
    pub fn leader_and_epoch(&self) -> (Option<BrokerId>, LeaderEpoch) {
        let state = self.state.lock();
        (state.leader(), self.leader_epoch())
    }

    /// The current leader epoch.
    #[inline]
    pub fn leader_epoch(&self) -> LeaderEpoch {
        LeaderEpoch(self.role.leader_epoch.load(Ordering::Acquire))
    }

    /// Checks the leader epoch that a client believes to be current.
    ///
    /// # Errors
    /// FENCED_LEADER_EPOCH for an older one, UNKNOWN_LEADER_EPOCH for a newer one.
    #[inline]
    pub fn check_leader_epoch(&self, epoch: LeaderEpoch) -> Result<(), ErrorCode> {
        match epoch.cmp(&self.leader_epoch()) {
            std::cmp::Ordering::Less => Err(ErrorCode::FENCED_LEADER_EPOCH),
            std::cmp::Ordering::Equal => Ok(()),
            std::cmp::Ordering::Greater => Err(ErrorCode::UNKNOWN_LEADER_EPOCH),
        }
    }

    /// Checks that this broker is the leader, in `current_epoch` if the client has named one.
    ///
    /// # Errors
    /// The errors of [`check_leader_epoch`](Self::check_leader_epoch), then NOT_LEADER_OR_FOLLOWER.
    #[inline]
    pub fn check_leader(&self, current_epoch: Option<LeaderEpoch>) -> Result<(), ErrorCode> {
        if let Some(epoch) = current_epoch {
            self.check_leader_epoch(epoch)?;
        }

        let leads = self.is_leader() && !self.role.has_resigned();
        if leads { Ok(()) } else { Err(ErrorCode::NOT_LEADER_OR_FOLLOWER) }
    }

    /// Stops serving as the leader of `epoch` or an earlier one, which the controller has ended. Takes no log's lock,
    /// because a stalled disk may keep the new role from being applied.
    pub fn resign(&self, epoch: LeaderEpoch) {
        self.role.resigned_epoch.fetch_max(epoch.0, Ordering::Relaxed);
        self.waiters.wake();
    }

    /// Exempts this replica from the follower's throttle until it has been behind for `max_lag`, because it has left an
    /// ISR that Kafka would have kept it in for so long.
    pub fn suspend_throttle(&self, max_lag: Duration) {
        let seconds = |time: Duration| time.as_secs().try_into().unwrap_or(u32::MAX);
        self.role.unthrottled_for.store(seconds(max_lag), Ordering::Relaxed);
        self.role.unthrottled_until.store(seconds(self.flusher.monotonic() + max_lag), Ordering::Relaxed);
    }

    /// Restarts the time of a suspension, after the replica has reached the leader's high watermark.
    pub(crate) fn renew_throttle_suspension(&self) {
        self.suspend_throttle(Duration::from_secs(self.role.unthrottled_for.load(Ordering::Relaxed).into()));
    }

    pub(crate) fn is_throttle_suspended(&self) -> bool {
        self.flusher.monotonic().as_secs() < self.role.unthrottled_until.load(Ordering::Relaxed).into()
    }

    /// Largest known leader epoch that is not above `epoch`, and where it ended. A leader's current epoch ends at the log
    /// end.
    pub fn end_offset_for_epoch(&self, epoch: LeaderEpoch) -> Option<EpochEnd> {
        self.epoch_end(&self.log.lock(), epoch)
    }

    /// Fails with a retriable error while `epoch` may be among those that only tiered storage still knows.
    ///
    /// # Errors
    /// KAFKA_STORAGE_ERROR.
    pub fn check_epoch_known(log: &Log, epoch: LeaderEpoch) -> Result<(), ErrorCode> {
        let is_known = log.config().tiering.is_none()
            || log.has_all_epochs()
            || log.leader_epochs().first().is_some_and(|first| first.epoch <= epoch);
        if is_known { Ok(()) } else { Err(ErrorCode::KAFKA_STORAGE_ERROR) }
    }

    pub(super) fn epoch_end(&self, log: &Log, epoch: LeaderEpoch) -> Option<EpochEnd> {
        if epoch == self.leader_epoch() && self.is_leader() {
            return Some(EpochEnd { epoch, end_offset: log.log_end_offset() });
        }
        log.end_offset_for_epoch(epoch)
    }

    /// Whether a write with acks=all may be answered; `None` while its records wait for the ISR or an fsync.
    ///
    /// The write succeeds when the high watermark has reached the ticket's end offset, and the partition is still in
    /// the ticket's leader epoch. A leader's high watermark advances to the lower of two offsets:
    ///
    /// - [`Leader::high_watermark_limit`], below which every awaited follower has the records. While the ISR is
    ///   smaller than `min.insync.replicas`, that limit holds the high watermark still.
    /// - The end of the records that wait for no fsync on this broker. In a topic that is not durable, that is the log
    ///   end offset.
    ///
    /// For example, an append of the offsets 100 to 104 in epoch 7 gets the ticket (7, 105). Its status is `None` at
    /// the high watermark 103, and `Ok` at 105. Once the partition is in epoch 8 the status is an error at any high
    /// watermark, because another leader may have committed other records at those offsets.
    ///
    /// This method does not block. The Produce handler calls it after the append, and again whenever the partition
    /// wakes its [waiters](Self::waiters). The handler adds three rules:
    ///
    /// - If this broker has led without interruption, the ticket is [carried over](Self::carry_over) to the new epoch.
    /// - A write that had to wait gets NOT_ENOUGH_REPLICAS_AFTER_APPEND if the ISR is too small after its commit.
    /// - A write that still waits for followers after the request's timeout gets REQUEST_TIMED_OUT.
    ///
    /// # Errors
    /// When the ticket can no longer succeed. The first of these applies:
    ///
    /// 1. KAFKA_STORAGE_ERROR if an fsync has failed.
    /// 2. [`retired_error`](Self::retired_error) if the partition was removed.
    /// 3. NOT_LEADER_OR_FOLLOWER if the ticket's leader epoch has ended, or this broker has resigned.
    #[inline]
    pub fn commit_status(&self, ticket: CommitTicket) -> Option<Result<(), ErrorCode>> {
        self.status(ticket, self.high_watermark())
    }

    /// Like [`commit_status`](Self::commit_status), for acks=1: the records wait only for this broker's fsync.
    #[inline]
    pub fn write_status(&self, ticket: CommitTicket) -> Option<Result<(), ErrorCode>> {
        self.status(ticket, self.offsets.written_to())
    }

    /// The ticket for the same records in the current leader epoch, if this broker has led ever since they were appended.
    pub fn carry_over(&self, ticket: CommitTicket) -> Option<CommitTicket> {
        if self.role.has_resigned() {
            return None;
        }
        self.state.lock().carry_over(ticket)
    }

    /// The status of a ticket that succeeds once `reached` covers it. `reached` is loaded before the leader epoch, and
    /// a new epoch is published before its offsets move, so an offset of a later epoch never completes the ticket.
    #[inline]
    fn status(&self, ticket: CommitTicket, reached: Offset) -> Option<Result<(), ErrorCode>> {
        match ticket.is_committed(reached, self.leader_epoch()) {
            Some(true) => Some(Ok(())),
            _ if self.flushes.has_failed() => Some(Err(ErrorCode::KAFKA_STORAGE_ERROR)),
            _ if self.is_retired() => Some(Err(self.retired_error())),
            Some(false) => Some(Err(ErrorCode::NOT_LEADER_OR_FOLLOWER)),
            None if self.role.has_resigned() => Some(Err(ErrorCode::NOT_LEADER_OR_FOLLOWER)),
            None => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::partition::AppendError;
    use crate::testing::partitions::{EPOCH, append, led_by, topic};

    #[test]
    fn a_follower_rejects_appends_and_fails_the_tickets_of_its_leadership() {
        let replicas = topic(&[&[&[1]]]);
        let topics = replicas.topics();
        let (topic, error) = (topics.by_name("t").unwrap(), ErrorCode::NOT_LEADER_OR_FOLLOWER);
        let partition = topic.leader(0).unwrap();
        partition.apply_leadership(&led_by(1, EPOCH, &[1, 2])).unwrap();
        let ticket = append(partition, &[2]);
        assert_eq!(
            (partition.commit_status(ticket), partition.high_watermark()),
            (None, Offset(1)),
            "broker 2 lacks it"
        );

        partition.apply_leadership(&led_by(2, EPOCH + 1, &[2])).unwrap();
        assert_eq!(partition.commit_status(ticket), Some(Err(error)));
        assert_eq!((topic.leader(0).err(), partition.leader()), (Some(error), Some(BrokerId(2))));
        assert!(matches!(partition.append_as_leader(&mut [], &[], 0), Err(AppendError::NotLeader)));

        partition.apply_leadership(&led_by(1, EPOCH + 2, &[1])).unwrap();
        assert_eq!((partition.commit_status(ticket), partition.high_watermark()), (Some(Err(error)), Offset(2)));
        assert_eq!(partition.commit_status(append(partition, &[3])), Some(Ok(())));
    }

    #[test]
    fn a_leader_that_has_resigned_rejects_appends_and_fails_its_tickets() {
        let replicas = topic(&[&[]]);
        let topics = replicas.topics();
        let partition = topics.by_name("t").unwrap().leader(0).unwrap();
        partition.apply_leadership(&led_by(1, EPOCH, &[1, 2])).unwrap();
        let ticket = append(partition, &[1]);

        partition.resign(LeaderEpoch(EPOCH));
        assert_eq!(partition.commit_status(ticket), Some(Err(ErrorCode::NOT_LEADER_OR_FOLLOWER)));
        assert!(matches!(partition.append_as_leader(&mut [], &[], 0), Err(AppendError::NotLeader)));
    }

    #[test]
    fn shrinking_the_isr_to_the_leader_commits_its_records() {
        let replicas = topic(&[&[]]);
        let topics = replicas.topics();
        let partition = topics.by_name("t").unwrap().leader(0).unwrap();
        partition.apply_leadership(&led_by(1, EPOCH, &[1, 2])).unwrap();
        let ticket = append(partition, &[1]);
        partition.apply_leadership(&led_by(1, EPOCH, &[1])).unwrap();
        assert_eq!(partition.commit_status(ticket), Some(Ok(())));
    }
}
