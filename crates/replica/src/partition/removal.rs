//! The only code that removes records from a hosted log, besides compaction and repair. `clippy.toml` bans the log's own
//! methods for that in the rest of this crate, and other crates can only read a log.
//!
//! # When a follower may drop records
//!
//! At the **start** of its log, a follower deletes records when their retention has ended or the leader's log start
//! offset has passed them, and never above its own high watermark (`removal/start.rs`).
//!
//! At the **end** of its log, a follower truncates when the leader's responses show that the logs differ: by a
//! diverging epoch (KIP-595), by an offset out of range, or by other records in the same epoch. A log without epochs
//! is truncated to its high watermark. The follower *drops* the truncated records only if they lie at or above its
//! high watermark, and nothing suggests that they were committed, or acknowledged with acks=1 before a fencing.
//! Otherwise it *keeps* them: they are quarantined in `*.cut` files, which no consumer reads and retention does not
//! delete. `removal/tail.rs` has the exact rules, and an example with offsets.
//!
//! A follower **empties** its log when the leader has deleted the records at its fetch offset, or has them only in
//! the remote tier. Here the high watermark protects only records that the remote tier contradicts. The others are
//! dropped even if they were committed, unless one of the other rules, such as an unclean election, keeps them.
//!
//! # The steps of a truncation
//!
//! A caller states its [`Target`] and its [`Reason`]. [`DivergedRecords::fate`] decides what becomes of the records.
//! [`Partition::truncate`] checks them, reserves space, keeps and reports them, and updates what depends on the log.

#![expect(clippy::disallowed_methods, reason = "this is the guard")]

mod future;
mod start;
mod tail;

use std::io;

use milena_log::{Checkpoint, Log, LogError, RemoteState};
use milena_types::{LeaderEpoch, Offset};

use super::Partition;
use crate::space::{NoSpace, Work};
pub use start::{Deletion, DeletionError};
use tail::DivergedRecords;
pub(super) use tail::{Fate, Reason};

/// What a log becomes.
#[derive(Clone, Copy)]
pub(super) enum Target<'a> {
    /// The log ends at this offset.
    End(Offset),
    /// The log is empty and starts at this offset, because the earlier ones are deleted.
    Start(Offset),
    /// The log has no local records, and continues after a remote segment.
    AfterRemote { state: &'a RemoteState, log_start: Offset },
}

/// Why a log has not reached its target.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TruncationError {
    #[error("a truncation at offset {0} does not fit the log or the replica's role")]
    Refused(Offset),
    #[error(transparent)]
    NoSpace(#[from] NoSpace),
    #[error(transparent)]
    Log(#[from] LogError),
}

impl TruncationError {
    /// For a caller that returns only the errors of its log.
    pub(crate) fn into_log_error(self, log: &Log) -> LogError {
        let path = log.dir().to_owned();
        match self {
            Self::Refused(_) => LogError::BadFile { path, reason: self.to_string() },
            Self::NoSpace(error) => LogError::Io {
                operation: "truncating",
                path,
                source: io::Error::new(io::ErrorKind::StorageFull, error),
            },
            Self::Log(error) => error,
        }
    }
}

impl Target<'_> {
    /// The first offset that the target's history lacks; the log end offset if none is known. `None` if that history
    /// has the log's last record, and so all others.
    fn divergence(self, log: &Log) -> Option<Offset> {
        let end = log.log_end_offset();
        match self {
            Self::End(offset) => Some(offset),
            Self::Start(_) => Some(end),
            Self::AfterRemote { .. } if end <= self.comparable_from() => Some(end),
            Self::AfterRemote { state, .. } => log.diverges_from(state),
        }
    }

    /// The target's history has forgotten the leader epochs below this offset.
    fn comparable_from(self) -> Offset {
        match self {
            Self::End(_) => Offset::MIN,
            Self::Start(offset) => offset,
            Self::AfterRemote { state, .. } => state.epochs().first().map_or(Offset::ZERO, |entry| entry.start_offset),
        }
    }

    /// Whether the target is possible: an end must lie within the log, and a new start at or after its end.
    fn fits(self, log: &Log) -> bool {
        match self {
            Self::End(offset) => (Offset::ZERO..log.log_end_offset()).contains(&offset),
            Self::Start(offset) => offset >= log.log_end_offset(),
            Self::AfterRemote { .. } => log.config().tiered,
        }
    }
}

impl Partition {
    /// Brings the locked log to `target`, and marks the checkpoints that must follow as
    /// [stale](super::CheckpointView::is_stale). Unless the records were dropped, the caller
    /// [checks the kept files](super::RepairView::check_kept_files) after it has unlocked the log.
    pub(super) fn truncate(&self, log: &mut Log, target: Target<'_>, reason: Reason) -> Result<Fate, TruncationError> {
        let mut diverged = self.diverged_records(log, target, reason);
        if diverged.fate() == Fate::Refuse {
            return Err(TruncationError::Refused(diverged.start));
        }

        if diverged.start < log.log_end_offset() {
            let checked = self.repair().check_before_truncation(log, diverged.start);
            // Only a follower can wait for a repair. Otherwise the damaged batches are kept with the records.
            if reason.is_from_leader() {
                checked?;
            }
            diverged.follows_hole = log.before_holes(diverged.start) < diverged.start;
        }

        // The fate is decided again, because the check may have found a hole.
        let fate = diverged.fate();
        if fate == Fate::Drop {
            assert!(diverged.start >= diverged.high_watermark, "{self} would drop committed records: {diverged:?}");
        } else {
            // The histories may have parted anywhere among the offsets that cannot be compared.
            let from =
                if diverged.start <= target.comparable_from() { log.local_log_start_offset() } else { diverged.start };
            self.keep_from(log, from, diverged)?;
        }

        let from = log.log_end_offset().0;
        match target {
            // Keeping the records has already truncated the log.
            Target::End(_) if fate != Fate::Drop => {}
            Target::End(offset) => {
                self.apply_truncation(log, |log| log.truncate_to(offset).map(drop))?;
                tracing::info!(partition = %self, from, to = log.log_end_offset().0, "truncated records that the leader does not have");
            }
            Target::Start(offset) => self.restart(log, |log| log.truncate_fully_and_start_at(offset))?,
            Target::AfterRemote { state, log_start } => self.restart(log, |log| {
                log.set_needs_remote_check(true)?;
                log.restart_from_remote(state, log_start)
            })?,
        }

        self.space().end_wait(Work::Cut);
        Ok(fate)
    }

    /// Collects the facts that decide the fate of the records. `follows_hole` is known only after a check of the log.
    fn diverged_records(&self, log: &Log, target: Target<'_>, reason: Reason) -> DivergedRecords {
        let end = log.log_end_offset();
        let divergence = target.divergence(log);
        let start = divergence.unwrap_or(end);

        DivergedRecords {
            reason,
            start,
            end,
            fits: target.fits(log),
            is_leader: self.is_leader(),
            is_empty: divergence.is_none() || (start == end && log.size() == 0),
            high_watermark: self.high_watermark(),
            previous_epoch: self.epoch_before(log, start.clamp(Offset::ZERO, end)),
            last_epoch: log.epoch_for_offset(end - 1),
            leader_epoch: self.leader_epoch(),
            keep_to: self.tail.keep_to(),
            rejoined_in: self.mirror().rejoin_epoch(),
            follows_hole: false,
        }
    }

    /// The leader epoch of the record before `offset`. The epochs that a mirror has skipped are no sign of an unclean
    /// election.
    fn epoch_before(&self, log: &Log, offset: Offset) -> Option<LeaderEpoch> {
        let first_copied = self.settings().mirror.as_ref().map(|mirror| mirror.foreign_epochs.end);
        log.epoch_for_offset(offset - 1).max(first_copied.filter(|first| Some(*first) <= log.epoch_for_offset(offset)))
    }

    /// Moves the records from `offset` on to `*.cut` files, and reports them.
    fn keep_from(&self, log: &mut Log, offset: Offset, diverged: DivergedRecords) -> Result<(), TruncationError> {
        // The producer state at a remote offset is unknown, so the replica begins like a new one.
        let remote = log.log_start_offset()..log.local_log_start_offset();
        let is_remote = remote.contains(&offset) && log.config().tiering.is_some();
        let kept_from = if is_remote { remote.start } else { offset };
        self.tiering().note_divergence(is_remote);

        let _space = self.space().reserve(Work::Cut, log.bytes_to_keep(kept_from))?;
        self.apply_truncation(log, |log| {
            if is_remote {
                log.set_needs_remote_check(true)?;
            }
            log.truncate_committed(kept_from).map(drop)
        })?;

        let from = diverged.end.0;
        let to = if is_remote { offset } else { log.log_end_offset() };
        if diverged.fate() == Fate::ReportLost {
            tracing::warn!(partition = %self, from, to = to.0, high_watermark = diverged.high_watermark.0, "the log is truncated below its high watermark: the records are quarantined in *.cut files");
            self.repair().report_loss(to..diverged.high_watermark);
        } else if diverged.reason == Reason::Rejoin {
            tracing::warn!(partition = %self, from, to = to.0, "the log is truncated to resync a mirror: the records are quarantined in *.cut files");
        } else {
            tracing::warn!(partition = %self, from, to = to.0, "truncated records that may have been acknowledged: they are quarantined in *.cut files");
        }
        Ok(())
    }

    /// Runs `restart`, which empties the log.
    fn restart(&self, log: &mut Log, restart: impl FnOnce(&mut Log) -> Result<(), LogError>) -> Result<(), LogError> {
        let restarted = self.apply_truncation(log, restart);
        if let Some(future) = self.log_move().future() {
            future.rewind_to(Offset::ZERO);
        }
        restarted
    }

    /// Runs `truncate`, and makes the offsets, the future replica and the checkpoints follow. They do so after an error
    /// too, because a part of the records may be gone.
    fn apply_truncation(
        &self,
        log: &mut Log,
        truncate: impl FnOnce(&mut Log) -> Result<(), LogError>,
    ) -> Result<(), LogError> {
        let future = self.log_move().future();
        let high_watermark = self.high_watermark();
        let log_start = log.log_start_offset();
        let mut flushed_to = log.flushed_to();
        if let Some(future) = &future {
            flushed_to = flushed_to.max(future.log().flushed_to());
            future.discard_chunk();
        }

        let truncated = truncate(log);

        let end = log.log_end_offset();
        self.tail.on_truncation(end);
        self.publish_offsets(log, high_watermark);
        if self.repair().has_damage() {
            self.repair().publish_damage(log);
        }
        if let Some(future) = &future {
            future.rewind_to(end);
        }

        // Compaction never covers the active segment, and the truncation may have made a compacted one active.
        let active = log.segment_base_offsets().last();
        let is_dirty_again = self.compaction().cleaned_to() > active;
        if is_dirty_again {
            self.compaction().set_cleaned_to(active);
        }

        // The segments of a tiered log do not show where it starts.
        let has_new_start = log.config().tiered && log.log_start_offset() != log_start;
        for (checkpoint, is_stale) in [
            (Checkpoint::RecoveryPoint, flushed_to > end),
            (Checkpoint::LogStart, log_start > end || has_new_start),
            (Checkpoint::HighWatermark, high_watermark > end),
            (Checkpoint::Cleaner, is_dirty_again),
        ] {
            if is_stale {
                self.checkpoints().set_stale(checkpoint, true);
            }
        }

        if let Err(error) = &truncated {
            self.note_error(error);
            self.fail_if_poisoned(log);
        }
        truncated
    }
}
