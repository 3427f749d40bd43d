//! What tiered storage reads and changes in a partition. Decisions rest on a [`TieredLog`], and a change is applied
//! only if the log still has that lineage.

use std::sync::atomic::{AtomicBool, Ordering};

use milena_config::mirror::RejoinPoint;
use milena_log::{AbortedTxn, EpochEntry, LocalSegment, Log, LogError, LogView, SegmentExport};
use milena_types::{AtomicOffset, LeaderEpoch, Offset};
use parking_lot::MutexGuard;

use super::remote_check::HeldLeadership;
use super::{Deletion, Isolation, Partition};

/// A partition's state at one moment.
#[derive(Debug, Clone, Default)]
pub struct TieredLog {
    /// See [`Log::lineage_version`].
    pub version: u64,
    /// The current leader epoch.
    pub leader_epoch: LeaderEpoch,
    /// Whether the controller has elected this replica, even if it awaits a remote check.
    pub is_leader: bool,
    /// See [`TieringView::awaits_remote_check`]. Nothing may be copied or deleted meanwhile.
    pub awaits_remote_check: bool,
    /// See [`Log::has_all_epochs`]. Nothing may be copied or deleted without them.
    pub has_all_epochs: bool,
    /// Whether the broker has found the log at its start, with no sign of a loss and no pending remote check.
    pub was_opened_intact: bool,
    /// The first offset in either tier.
    pub log_start: Offset,
    /// The first offset on the broker's disk.
    pub local_log_start: Offset,
    /// Only the segments below it may be copied.
    pub last_stable_offset: Offset,
    /// The log end offset.
    pub log_end: Offset,
    /// See [`TieringView::highest_remote_offset`].
    pub highest_remote_offset: Option<Offset>,
    /// The leader epochs, ascending.
    pub epochs: Vec<EpochEntry>,
    /// The segments, with the active one last.
    pub segments: Vec<LocalSegment>,
    /// See [`MirrorView::expiry_limit`](super::MirrorView::expiry_limit).
    pub expiry_limit: Option<Offset>,
    /// The partition's rejoin points.
    pub cuts: Vec<RejoinPoint>,
}

/// Why a step of tiering was not taken.
#[derive(Debug, thiserror::Error)]
pub enum TieringError {
    /// The caller needs a new [`TieredLog`].
    #[error("the partition's leader or log has changed")]
    Superseded,
    /// A later attempt may succeed.
    #[error("the log waits for a repair, for a transaction or for its remote history")]
    NotReady,
    /// The log can't be read or written.
    #[error(transparent)]
    Log(#[from] LogError),
}

/// The state of [`TieringView`].
pub(crate) struct TieringState {
    /// Only `remote_check` can read or change it.
    pub(super) held_leadership: HeldLeadership,
    /// The log start offset that was last made durable for a remote deletion.
    durable_log_start: AtomicOffset,
    /// The log was emptied because it diverged from the leader's in its remote range.
    has_diverged_remotely: AtomicBool,
    /// See [`TieredLog::was_opened_intact`].
    was_opened_intact: bool,
}

impl TieringState {
    pub(super) fn new() -> Self {
        Self {
            held_leadership: HeldLeadership::default(),
            durable_log_start: AtomicOffset::new(Offset::ZERO),
            has_diverged_remotely: AtomicBool::new(false),
            was_opened_intact: false,
        }
    }

    /// Call at startup, before the partition is shared. See [`TieredLog::was_opened_intact`].
    pub(crate) fn set_opened_intact(&mut self, is_intact: bool) {
        self.was_opened_intact = is_intact;
    }
}

/// The partition as tiered storage reads and changes it.
#[derive(Clone, Copy)]
pub struct TieringView<'a> {
    pub(super) partition: &'a Partition,
    pub(super) tiering: &'a TieringState,
}

impl Partition {
    /// See [`TieringView`].
    #[inline]
    pub fn tiering(&self) -> TieringView<'_> {
        TieringView { partition: self, tiering: &self.tiering }
    }
}

impl<'a> TieringView<'a> {
    /// The current state. Does no I/O.
    pub fn tiered_log(self) -> TieredLog {
        let partition = self.partition;
        let log = partition.log();
        TieredLog {
            version: log.lineage_version(),
            leader_epoch: partition.leader_epoch(),
            is_leader: partition.is_leader() || self.awaits_remote_check(),
            awaits_remote_check: self.awaits_remote_check(),
            has_all_epochs: log.has_all_epochs(),
            was_opened_intact: self.tiering.was_opened_intact,
            log_start: log.log_start_offset(),
            local_log_start: log.local_log_start_offset(),
            last_stable_offset: partition.last_stable_offset(),
            log_end: log.log_end_offset(),
            expiry_limit: partition.mirror().expiry_limit(),
            highest_remote_offset: log.highest_remote_offset(),
            epochs: log.leader_epochs().to_vec(),
            segments: log.local_segments().collect(),
            cuts: partition.mirror().rejoin_points(),
        }
    }

    /// Whether the log must restart within a remote segment, because the end of that may not be the leader's.
    pub(crate) fn has_diverged_remotely(self) -> bool {
        self.tiering.has_diverged_remotely.load(Ordering::Relaxed)
    }

    /// Call before the log is truncated. `is_remote` is whether it diverges from the leader's in its remote range.
    pub(super) fn note_divergence(self, is_remote: bool) {
        self.tiering.has_diverged_remotely.fetch_or(is_remote, Ordering::Relaxed);
    }

    /// Call when the log has restarted after a remote segment.
    pub(super) fn clear_divergence(self) {
        self.tiering.has_diverged_remotely.store(false, Ordering::Relaxed);
    }

    /// Whether the partition has the lineage and the role that it had in `seen`.
    pub fn is_unchanged(self, seen: &TieredLog) -> bool {
        self.lock_unchanged(seen).is_ok()
    }

    pub(super) fn lock_unchanged(self, seen: &TieredLog) -> Result<MutexGuard<'a, Log>, TieringError> {
        let partition = self.partition;
        let log = partition.log_mut();
        let has_same_role =
            partition.leader_epoch() == seen.leader_epoch && self.awaits_remote_check() == seen.awaits_remote_check;
        if partition.is_retired() || !has_same_role || log.lineage_version() != seen.version {
            return Err(TieringError::Superseded);
        }
        partition.check_online()?;
        Ok(log)
    }

    /// Locks the log of a leader that knows its whole history.
    fn lock_as_tiering_leader(self, seen: &TieredLog) -> Result<MutexGuard<'a, Log>, TieringError> {
        let log = self.lock_unchanged(seen)?;
        if self.awaits_remote_check() || !log.has_all_epochs() {
            return Err(TieringError::NotReady);
        }
        self.partition.check_leader(None).map_err(|_| TieringError::Superseded)?;
        Ok(log)
    }

    /// The last offset that is in tiered storage; `None` if there is none, or it is not known yet.
    pub fn highest_remote_offset(self) -> Option<Offset> {
        self.partition.log().highest_remote_offset()
    }

    /// Lets local retention remove the records up to `offset`, all of which must be in finished remote segments of the
    /// lineage `seen`. Does nothing if the partition has changed since.
    pub fn set_highest_remote_offset(self, seen: &TieredLog, offset: Option<Offset>) {
        if let Ok(mut log) = self.lock_unchanged(seen) {
            log.set_highest_remote_offset(offset);
        }
    }

    /// See [`Log::complete_epochs`]. Blocks on disk I/O.
    ///
    /// # Errors
    /// If the partition has changed since `seen`, or the checkpoint can't be written.
    pub fn complete_epochs(self, seen: &TieredLog, remote: &[EpochEntry]) -> Result<(), TieringError> {
        let partition = self.partition;
        let mut log = self.lock_unchanged(seen)?;
        log.complete_epochs(remote);
        partition.publish_log_start(&mut log);
        drop(log);

        partition.waiters.wake();
        tracing::info!(%partition, log_start_offset = partition.log_start_offset().0, "the leader epochs were completed from tiered storage");
        // Kafka would take an incomplete checkpoint at its word.
        partition.flush(false).map(drop).map_err(|error| self.report_error(error))
    }

    /// A segment's largest timestamp, or else its modification time. May block on disk I/O.
    ///
    /// # Errors
    /// If its time index can't be read.
    pub fn segment_max_timestamp(self, base_offset: Offset) -> Result<i64, TieringError> {
        self.partition.check_online()?;
        let (timestamp, _) =
            self.partition.read_optimistically(|log| log.view_from(base_offset), LogView::first_max_timestamp);
        timestamp.map_err(|error| self.report_error(error))
    }

    /// When a segment was last written, in milliseconds since the Unix epoch. May block on disk I/O.
    ///
    /// # Errors
    /// If its file can't be examined.
    pub fn segment_modified_ms(self, base_offset: Offset) -> Result<i64, LogError> {
        self.partition.check_online()?;
        self.partition.read_optimistically(|log| log.view_from(base_offset), LogView::first_modified_ms).0
    }

    /// Verifies a rolled segment below the last stable offset for its copy. Blocks on disk I/O, without the log's lock.
    ///
    /// # Errors
    /// If the segment is damaged, which also starts its repair, or may not be copied now.
    pub fn export_segment(self, seen: &TieredLog, base_offset: Offset) -> Result<SegmentExport, TieringError> {
        let partition = self.partition;
        let log = self.lock_as_tiering_leader(seen)?;
        let end = log.segment_base_offsets().find(|next| *next > base_offset);
        let end = end.filter(|end| *end <= partition.last_stable_offset()).ok_or(TieringError::NotReady)?;
        let is_durable = end <= log.flushed_to();
        drop(log);

        // The segment is fsynced before its copy. Otherwise a power loss could leave the log shorter than the remote
        // tier, without a sign of it.
        if !is_durable && !partition.flush(false).map_err(|error| self.report_error(error))? {
            return Err(TieringError::Superseded);
        }

        let export = milena_log::export_segment(partition.log_mutex(), base_offset);
        // The log was unlocked meanwhile, so the export counts only if the lineage and the role are still the same.
        drop(self.lock_as_tiering_leader(seen)?);
        export.map_err(|error| self.report_error(error))
    }

    /// Reports an error of the log.
    pub(crate) fn report_error(self, error: LogError) -> TieringError {
        match error {
            LogError::Interrupted => TieringError::Superseded,
            LogError::Damaged { .. } => TieringError::NotReady,
            error => {
                self.partition.note_error(&error);
                error.into()
            }
        }
    }

    /// Raises a leader's log start offset in memory. Returns the resulting one, and whether the log is tiered.
    pub(crate) fn advance_log_start(self, seen: &TieredLog, offset: Offset) -> Result<(Offset, bool), TieringError> {
        let mut log = self.lock_as_tiering_leader(seen)?;
        let advanced = self.partition.advance_start_of(&mut log, offset, Deletion::Expired);
        Ok((advanced.map_err(|_| TieringError::NotReady)?, log.config().tiered))
    }

    /// Raises a leader's log start offset. Calls `checkpoint` unless the resulting one is durable already.
    pub(crate) fn raise_log_start(
        self,
        seen: &TieredLog,
        offset: Offset,
        checkpoint: impl FnOnce() -> Result<(), LogError>,
    ) -> Result<(), TieringError> {
        let partition = self.partition;
        let (log_start, is_tiered) = self.advance_log_start(seen, offset)?;
        if self.tiering.durable_log_start.load(Ordering::Acquire) == log_start {
            return Ok(());
        }
        partition.waiters.wake();
        if !is_tiered {
            // The checkpoint omits this log, so only its epochs show where it starts if it is tiered again.
            partition.flush(false).map_err(|error| self.report_error(error))?;
        }

        checkpoint()?;
        // A failed directory's checkpoint is skipped.
        partition.check_online()?;
        self.tiering.durable_log_start.store(log_start, Ordering::Release);
        Ok(())
    }

    /// The aborted transactions that overlap `from..to` and have their markers in local segments, and the offset at which
    /// those segments begin. May block on disk I/O.
    ///
    /// # Errors
    /// [`LogError::Damaged`] while a hole may hide a marker, or a transaction index can't be read.
    pub fn aborted_between(self, from: Offset, to: Offset) -> Result<(Offset, Vec<AbortedTxn>), LogError> {
        let partition = self.partition;
        partition.check_online()?;
        partition.repair().readable_end(from, to, Isolation::Committed)?;

        let (aborted, log) =
            partition.read_optimistically(|log| log.view_of_aborted_from(from), |view| view.aborted_between(from, to));
        let first = log.segment_base_offsets().next().expect("a log has a segment");
        Ok((first, aborted.inspect_err(|error| partition.note_error(error))?))
    }
}
