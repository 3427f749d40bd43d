//! Reports a partition's damage to the repair thread, and keeps readers out of it.

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use milena_log::{Damage, DamageKind, Log, LogError, ReadCheck, ReadVerdict, ScrubCursor, correct_epochs, scrub};
use milena_types::{BrokerId, Condition, Offset};
use parking_lot::Mutex;

use super::loss::Loss;
use super::{Isolation, Leadership, Partition};
use crate::checks::Check;

/// The repair state that is read without the log's lock.
#[derive(Default)]
pub(super) struct RepairState {
    has_peers: AtomicBool,
    has_absent_replica: AtomicBool,
    /// The log may have damage of any kind.
    has_damage: AtomicBool,
    /// One more than the offset at which a follower last added the partition to its session, by broker id.
    resumed_at: [AtomicI64; 7],
    /// Locked after the log.
    pub(super) losses: Mutex<Vec<Loss>>,
}

impl RepairState {
    pub(super) fn apply(&self, Leadership { replicas, isr, .. }: &Leadership) {
        self.has_peers.store(replicas.len() > 1, Ordering::Relaxed);
        let is_absent = replicas.len() > 1 && replicas.iter().any(|replica| !isr.contains(replica));
        self.has_absent_replica.store(is_absent, Ordering::Relaxed);
    }
}

/// The partition's damage and losses, and the checks that find them.
#[derive(Clone, Copy)]
pub struct RepairView<'a> {
    pub(super) partition: &'a Partition,
    pub(super) repair: &'a RepairState,
}

impl Partition {
    /// See [`RepairView`].
    #[inline]
    pub fn repair(&self) -> RepairView<'_> {
        RepairView { partition: self, repair: &self.repair }
    }
}

impl RepairView<'_> {
    /// Whether other replicas are assigned.
    pub fn has_peers(self) -> bool {
        self.repair.has_peers.load(Ordering::Relaxed)
    }

    fn has_other_copies(self) -> bool {
        self.has_peers() || self.partition.settings().log.tiering.is_some()
    }

    /// Whether an assigned replica is not in the ISR.
    pub(crate) fn has_absent_replica(self) -> bool {
        self.repair.has_absent_replica.load(Ordering::Relaxed)
    }

    #[inline]
    pub(crate) fn has_damage(self) -> bool {
        self.repair.has_damage.load(Ordering::Acquire)
    }

    /// See [`Log::awaits_repair`].
    pub fn awaits_repair(self) -> bool {
        self.has_damage() && self.partition.log().awaits_repair()
    }

    /// Whether a reader that meets corrupt bytes should retry: there are other replicas, and no repair has given up.
    pub fn may_be_repaired(self) -> bool {
        self.has_peers() && self.partition.log().damage().all(|damage| damage.kind != DamageKind::Lost)
    }

    /// Has a part of the log checked.
    pub fn request_check(self, check: Check) {
        self.partition.directory().health.checks.add(self.partition.id(), Some(check));
    }

    /// Call when a follower adds this partition to its fetch session, as it does after it has rejected a batch.
    /// If it does so twice at the same offset, the records there are checked.
    pub fn note_resumed_fetch(self, follower: BrokerId, offset: Offset, max_bytes: i32) {
        let slots = &self.repair.resumed_at;
        let slot = &slots[follower.0.unsigned_abs() as usize % slots.len()];
        if offset < self.partition.log_end_offset() && slot.swap(offset.0 + 1, Ordering::Relaxed) == offset.0 + 1 {
            self.request_check(Check::Read(offset, max_bytes.unsigned_abs().into()));
        }
    }

    /// Requests a check of the segment that an error names. Returns false if the error is not left to the repair.
    pub(super) fn request_check_for(self, error: &LogError) -> bool {
        let Some(segment) = error.damaged_segment() else { return false };
        self.request_check(Check::Segment(segment));

        let directory = self.partition.directory();
        let exists = || {
            matches!(directory.files.disk().metadata(&directory.path().join(self.partition.to_string())), Ok(Some(_)))
        };
        self.has_other_copies() && (!error.is_not_found() || exists())
    }

    /// Checks the next piece of the log and reports its damage. Returns the bytes read; `None` at the end or after an error.
    pub(crate) fn scrub(self, cursor: &mut ScrubCursor) -> Option<u64> {
        let partition = self.partition;
        if partition.is_retired() || partition.directory().is_offline() {
            return None;
        }

        cursor.set_sole_replica(!self.has_peers());
        let scrubbed = scrub(partition.log_mutex(), cursor).inspect_err(|error| partition.note_error(error)).ok()??;

        if !scrubbed.findings.is_empty() {
            self.report_findings(&scrubbed.findings);
        }
        Some(scrubbed.bytes)
    }

    /// Runs the check of a read and reports its damage. Returns whether the result of the read is valid.
    pub(super) fn confirm_read(self, check: ReadCheck) -> Result<bool, LogError> {
        match check.run(self.partition.log_mutex(), !self.has_peers())? {
            ReadVerdict::Confirmed => Ok(true),
            ReadVerdict::Refuted(findings) => {
                // Also without a new finding, because the check that has made it may not have published it yet.
                self.report_findings(&findings);
                Ok(false)
            }
        }
    }

    /// Reports the error of a read from `offset`, and returns the one for the reader.
    #[cold]
    pub(super) fn read_error(self, offset: Offset, error: LogError) -> LogError {
        if matches!(error, LogError::NotCached) {
            return error;
        }
        self.partition.note_error(&error);

        // The reader retries until the range is left to the remote tier.
        let has_remote_copy = matches!(error, LogError::Corrupt { .. }) && self.partition.log().may_be_copied(offset);
        if has_remote_copy { LogError::Damaged { offset } } else { error }
    }

    fn report_findings(self, findings: &[String]) {
        let partition = self.partition;
        let outlook = if self.has_peers() { "; it will be repaired" } else { "" };
        for finding in findings {
            tracing::error!(%partition, "{finding}{outlook}");
        }
        self.report_damage(&mut partition.log_mut());
    }

    /// Checks the rest of a segment from `offset` on, but not much more than `max_bytes`.
    pub(crate) fn scrub_segment(self, offset: Offset, max_bytes: u64, is_cancelled: impl Fn() -> bool) {
        let partition = self.partition;
        let next_segment = partition.log().segment_base_offsets().find(|base| *base > offset);
        let end = next_segment.unwrap_or(partition.log_end_offset());
        let mut cursor = ScrubCursor::at(offset);
        if !self.has_other_copies() {
            // The startup finds the gaps of a replicated log.
            cursor.find_gaps_from(partition.compaction().cleaned_to().unwrap_or(Offset::ZERO));
        }

        let mut bytes = 0;
        while cursor.offset() < end && bytes <= max_bytes && !is_cancelled() {
            // The check starts at an index entry, which may lie far below the offset.
            let counts = cursor.offset() > offset;
            let Some(read) = self.scrub(&mut cursor) else { break };
            if counts {
                bytes += read;
            }
        }
    }

    /// Reports the damage that a truncation of the locked log would meet. Fails once if it would now remove records below
    /// `offset`, so that their repair can come first.
    pub(super) fn check_before_truncation(self, log: &mut Log, offset: Offset) -> Result<(), LogError> {
        let planned = log.before_holes(offset);
        for finding in log.scrub_before_truncation(offset) {
            tracing::error!(partition = %self.partition, "{finding}; it will be repaired or truncated");
        }
        self.report_damage(log);

        let offset = log.before_holes(offset);
        if offset < planned { Err(LogError::Damaged { offset }) } else { Ok(()) }
    }

    /// Compares the leader epochs with the batches, which the startup does only for a replicated log.
    pub(crate) fn correct_epochs(self) {
        let partition = self.partition;
        if correct_epochs(partition.log_mutex(), partition.leader_epoch()) {
            tracing::error!(%partition, "leader-epoch-checkpoint did not match the batches, and was corrected");
            if let Err(error) = partition.flush(false) {
                partition.note_error(&error);
            }
        }
        self.report_damage(&mut partition.log_mut());
    }

    /// Checks the whole log, and returns whether it awaits a repair. Blocks on disk I/O.
    pub fn find_damage(self) -> bool {
        self.scrub_rest(ScrubCursor::at(Offset::ZERO), |_| true);
        self.awaits_repair()
    }

    /// Checks the whole log if it has transactions, and returns whether it may be cleaned. Compaction removes the records
    /// that the transaction indexes call aborted, and those have no checksum. `should_continue` gets the bytes read.
    pub(crate) fn check_before_cleaning(self, should_continue: impl FnMut(u64) -> bool) -> bool {
        let has_transactions = self.partition.log().has_transactions();
        let cursor = ScrubCursor::at(Offset::ZERO).in_background();
        !has_transactions || (self.scrub_rest(cursor, should_continue) && !self.awaits_repair())
    }

    /// Returns whether the check has reached the log end.
    fn scrub_rest(self, mut cursor: ScrubCursor, mut should_continue: impl FnMut(u64) -> bool) -> bool {
        let end = self.partition.log_end_offset();
        if self.check_intact(None).is_ok() {
            while cursor.offset() < end && self.scrub(&mut cursor).is_some_and(&mut should_continue) {}
        }
        cursor.offset() >= end
    }

    /// Hands the damage of the locked log to the repair thread.
    pub(crate) fn report_damage(self, log: &mut Log) {
        if log.damage().next().is_some() {
            self.publish_damage(log);
            self.partition.directory().health.checks.add(self.partition.id(), None);
        }
    }

    /// Brings readers and the condition in line with the locked log, whose producer state a repair may have replaced.
    pub(crate) fn publish_damage(self, log: &mut Log) {
        let partition = self.partition;
        self.repair.has_damage.store(log.damage().next().is_some(), Ordering::Release);
        partition.publish_log_start(log);
        self.publish_losses(log);

        if let Some(damage) = log.damage().find(|damage| damage.kind.needs_records()) {
            partition.set_condition(Condition::Damaged, format!("{damage} wait for another replica's copy"));
        } else {
            partition.clear_condition(Condition::Damaged);
        }
    }

    /// Checks that a search which has ended at `last`, or else at the log end, has passed no damage.
    ///
    /// # Errors
    /// [`LogError::Damaged`].
    pub fn check_intact(self, last: Option<Offset>) -> Result<(), LogError> {
        let end = last.map_or(Offset::MAX, |last| last + 1);
        let offset = self.readable_end(Offset::ZERO, end, Isolation::LogEnd)?;
        if offset < end { Err(LogError::Damaged { offset }) } else { Ok(()) }
    }

    /// Lowers the `end` of a read to the start of the next damage. Fails if the read begins in that damage, or
    /// needs the transaction markers that it may hide.
    #[inline]
    pub(super) fn readable_end(self, offset: Offset, end: Offset, isolation: Isolation) -> Result<Offset, LogError> {
        if self.has_damage() { self.end_before_damage(offset, end, isolation) } else { Ok(end) }
    }

    #[cold]
    fn end_before_damage(self, offset: Offset, end: Offset, isolation: Isolation) -> Result<Offset, LogError> {
        let log = self.partition.log();
        // The marker of an earlier record may be among the damaged ones.
        let needs_markers = isolation == Isolation::Committed && log.has_transactions();
        let blocks = |damage: &&Damage| match isolation {
            Isolation::Repair => !damage.kind.is_local(),
            _ => damage.kind.is_pending() && (needs_markers || !damage.kind.is_local()),
        };

        let ahead = log.damage().filter(blocks).filter(|damage| damage.offsets.end > offset);
        match ahead.map(|damage| damage.offsets.start).min() {
            Some(start) if start <= offset || needs_markers => Err(LogError::Damaged { offset }),
            start => Ok(start.map_or(end, |start| start.min(end))),
        }
    }
}
