//! A partition that copies another cluster's. Its leader is an ordinary one whose only producer chooses the offsets, so
//! no other writer may take one. The topic's state, like the role, changes only under the log's lock.

mod batches;
mod consumers;
mod cut;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI32, Ordering};

use milena_config::mirror::{Promotion, Retention, State};
use milena_log::{EpochEnd, Log};
use milena_protocol::ErrorCode;
use milena_records::Batch;
use milena_types::{AtomicOffset, LeaderEpoch, Offset};

use super::{AppendError, CommitTicket, Deletion, Partition};
use crate::floor::Writer;
use batches::Seal;
pub use batches::{MAX_FILLER_OFFSETS, push_fillers};
pub use consumers::{Gap, Visible};

/// The state of [`MirrorView`], which changes under the log's lock.
pub(super) struct MirrorState {
    is_read_only: AtomicBool,
    /// The epoch of the last rejoin point that the log is known to have had; -1 without one.
    rejoin_epoch: AtomicI32,
    /// The checkpoints may still cover the offsets that this rejoin has truncated.
    is_rejoin_unconfirmed: AtomicBool,
    /// The source's log start, as far as the leader of a protected copy knows it.
    released_to: AtomicOffset,
}

impl MirrorState {
    pub(super) fn new() -> Self {
        Self {
            is_read_only: AtomicBool::new(false),
            rejoin_epoch: AtomicI32::new(-1),
            is_rejoin_unconfirmed: AtomicBool::new(false),
            released_to: AtomicOffset::new(Offset::ZERO),
        }
    }
}

/// The partition as a mirror's copy, or as part of a frozen topic.
#[derive(Clone, Copy)]
pub struct MirrorView<'a> {
    partition: &'a Partition,
    mirror: &'a MirrorState,
}

/// The appends of a mirror's leader.
#[derive(Clone, Copy)]
pub struct MirrorWriter<'a> {
    partition: &'a Arc<Partition>,
}

impl Partition {
    /// See [`MirrorView`].
    #[inline]
    pub fn mirror(&self) -> MirrorView<'_> {
        MirrorView { partition: self, mirror: &self.mirror }
    }

    /// See [`MirrorWriter`].
    #[inline]
    pub fn mirror_writer(self: &Arc<Self>) -> MirrorWriter<'_> {
        MirrorWriter { partition: self }
    }
}

impl MirrorView<'_> {
    /// Whether producers must wait, because the topic is a mirror or frozen.
    #[inline]
    pub fn is_read_only(self) -> bool {
        self.mirror.is_read_only.load(Ordering::Relaxed)
    }

    /// Call for a batch that is rejected because the topic is read-only. See [`Log::postpone`].
    #[cold]
    pub fn postpone(self, batch: &Batch<'_>) {
        self.partition.log_mut().postpone(batch, self.partition.flusher.now_ms());
    }

    /// Whether the topic is frozen.
    pub fn is_frozen(self) -> bool {
        self.state() == Some(State::Frozen)
    }

    /// Whether the topic is a mirror that is not promoted yet. An offset above its log end may be valid at the source.
    pub fn awaits_promotion(self) -> bool {
        self.is_read_only() && !self.is_frozen()
    }

    /// Whether the records come from a mirror's source.
    pub fn is_mirrored(self) -> bool {
        self.state().is_some_and(State::is_mirrored)
    }

    fn state(self) -> Option<State> {
        let partition = self.partition;
        partition.settings().mirror.as_ref()?.state_in(partition.index, partition.leader_epoch())
    }

    /// Call under the log's lock when the settings or the leader epoch have changed.
    pub(super) fn publish_read_only(self) {
        let is_read_only = self.partition.settings().mirror.is_some() && self.state() != Some(State::Promoted);
        self.mirror.is_read_only.store(is_read_only, Ordering::Relaxed);
        // The source may be another one now.
        self.mirror.released_to.store(Offset::ZERO, Ordering::Relaxed);
    }

    /// Call in a new leader epoch. A [seal](MirrorWriter::seal) frees no id that its leader had expired, but
    /// another replica or a recovery may still know it.
    pub(super) fn expire_copied_producers(self, log: &mut Log) {
        if self.partition.settings().mirror.as_ref().is_some_and(|mirror| mirror.promotion.is_some()) {
            log.expire_producers(self.partition.flusher.now_ms());
        }
    }

    #[inline]
    pub(super) fn check_writable(self) -> Result<(), AppendError> {
        if self.is_read_only() { Err(AppendError::ReadOnly) } else { Ok(()) }
    }

    /// The ticket for a local coordinator's marker that is not written.
    pub(super) fn skip_marker(self) -> Option<CommitTicket> {
        if !(self.is_read_only() && self.is_mirrored() && self.partition.is_leader()) {
            return None;
        }
        // Every high watermark has reached offset 0, so this ticket waits for nothing.
        Some(CommitTicket { leader_epoch: self.partition.leader_epoch(), end_offset: Offset::ZERO })
    }

    /// During a promotion the coordinator must retry, because a later leader may already have records of its transaction.
    pub(super) fn check_takes_markers(self) -> Result<(), AppendError> {
        if self.awaits_promotion() { Err(AppendError::ReadOnly) } else { Ok(()) }
    }

    /// Raises the log start offset to the source's, up to the high watermark, if this broker still copies in this epoch.
    /// As on a follower, it is durable with the next periodic checkpoint.
    pub fn follow_source_start(self, offset: Offset, leader_epoch: LeaderEpoch) {
        let partition = self.partition;
        if offset <= partition.log_start_offset() {
            return;
        }

        let mut log = partition.log_mut();
        let copies = self.is_mirrored() && !partition.is_retired();
        if copies && partition.advance_start_of(&mut log, offset, Deletion::Mirrored(leader_epoch)).is_ok() {
            drop(log);
            partition.waiters.wake();
        }
    }

    /// Lets a protected copy expire the records that its source has deleted, once they are old enough by its own retention.
    pub fn release_below(self, source_start: Offset, leader_epoch: LeaderEpoch) {
        let _log = self.partition.log_mut();
        if leader_epoch == self.partition.leader_epoch() {
            self.mirror.released_to.store(source_start, Ordering::Relaxed);
        }
    }

    /// The offset from which on no record expires by time, if there is one. The `retention.ms` of a mirror's copy may be
    /// outdated, as during a pause, so it waits for the source's log start.
    pub fn expiry_limit(self) -> Option<Offset> {
        (self.partition.settings().retention() == Retention::Source)
            .then(|| self.mirror.released_to.load(Ordering::Relaxed))
    }

    /// The producer id and the first offset of each open transaction.
    pub fn open_transactions(self) -> Vec<(i64, Offset)> {
        let log = self.partition.log();
        if log.first_unstable_offset().is_none() {
            return Vec::new();
        }

        let producers = log.producer_table();
        drop(log);
        producers.states().filter_map(|it| Some((it.producer_id, it.current_txn_first_offset?))).collect()
    }

    /// Where the copied records end, if `epoch` may be one of the source's. It is for consumers, who bring their epochs
    /// along. A follower has no such epoch, unless its log has diverged.
    ///
    /// Until the log has reached a promotion there is no end, so that a consumer that is ahead of the copy keeps its offset.
    pub fn foreign_epoch_end(self, epoch: LeaderEpoch) -> Option<EpochEnd> {
        let partition = self.partition;
        let is_foreign = || partition.settings().mirror.as_ref().is_some_and(|it| it.foreign_epochs.contains(&epoch));
        if epoch == partition.leader_epoch() || !is_foreign() {
            return None;
        }

        let log = partition.log();
        let promotion = partition.settings().mirror.as_ref()?.promotion;
        Some(EpochEnd { epoch, end_offset: promotion_offset(&log, promotion).unwrap_or(Offset::MAX) })
    }

    /// As [`diverging_epoch`](Partition::diverging_epoch), for a consumer.
    ///
    /// # Errors
    /// As `diverging_epoch`.
    pub fn consumers_diverging_epoch(
        self,
        last_fetched: LeaderEpoch,
        offset: Offset,
    ) -> Result<Option<EpochEnd>, ErrorCode> {
        match self.foreign_epoch_end(last_fetched) {
            Some(end) => Ok((end.end_offset < offset).then_some(end)),
            None => self.partition.diverging_epoch(last_fetched, offset),
        }
    }
}

impl MirrorWriter<'_> {
    /// Appends the source's batches, which have verified checksums and `leader_epoch`, and continue a log that ends at
    /// `log_end` without a gap.
    ///
    /// # Errors
    /// [`AppendError::NotLeader`] if the epoch, the topic's state or the log end has changed, and those of the log.
    pub fn append(
        self,
        batches: &[u8],
        leader_epoch: LeaderEpoch,
        log_end: Offset,
        copied_ms: Option<i64>,
        now_ms: i64,
    ) -> Result<CommitTicket, AppendError> {
        let partition = self.partition;
        let admit = |log: &Log| {
            if !partition.mirror().is_mirrored() || log.log_end_offset() != log_end {
                return Err(AppendError::NotLeader);
            }
            partition.require_epoch(leader_epoch)
        };
        let append = |log: &mut Log, epoch| log.append_mirrored(batches, epoch, copied_ms, now_ms);

        let ((), ticket) = partition.append_with(Writer::Producer, batches.len(), admit, append)?;
        partition.traffic().count_mirrored(batches);
        Ok(ticket)
    }

    /// Prepares a promoting partition for producers: skips the promotion's gap, aborts the open transactions, and frees
    /// the producer ids below `producer_id_floor`. Writes only what is missing. The ticket covers the whole log.
    ///
    /// # Errors
    /// [`AppendError::NotLeader`] if the epoch or the topic's state has changed, and those of the log.
    pub fn seal(
        self,
        leader_epoch: LeaderEpoch,
        producer_id_floor: i64,
        now_ms: i64,
    ) -> Result<CommitTicket, AppendError> {
        let partition = self.partition;
        let admit = |_: &Log| match partition.mirror().state() {
            Some(State::Promoting) => partition.require_epoch(leader_epoch),
            _ => Err(AppendError::NotLeader),
        };

        // The batches depend on the log end and on the producers, so they are built under the log's lock.
        let append = |log: &mut Log, epoch| {
            let settings = partition.settings();
            let promotion = settings.mirror.as_ref().and_then(|mirror| mirror.promotion);
            let seal = Seal {
                promotion_offset: promotion_offset(log, promotion).unwrap_or(log.log_end_offset()),
                gap: promotion.map_or(0, |promotion| promotion.gap),
                producer_id_floor,
                timestamp_type: settings.records.timestamp_type,
                epoch,
                now_ms,
            };
            let batches = seal.missing_batches(log.log_end_offset(), log.producers());
            log.append_mirrored(&batches, epoch, None, now_ms)
        };

        let ((), ticket) = partition.append_with(Writer::Cluster, 0, admit, append)?;
        Ok(ticket)
    }
}

/// The first offset that was not copied, or the log start offset once that is higher.
fn promotion_offset(log: &Log, promotion: Option<Promotion>) -> Option<Offset> {
    let epoch = promotion?.epoch;
    let entries = log.leader_epochs();
    entries.get(entries.partition_point(|entry| entry.epoch < epoch)).map(|entry| entry.start_offset)
}
