//! Keeps the checkpoint in step with the log, and handles records that this replica or its leader has lost.

use milena_raft::{FormerLog, LogView, OffsetAndEpoch};
use milena_records::batches;
use milena_types::{BrokerId, LeaderEpoch, Offset};

use super::{Now, RaftLog};
use crate::checkpoint::{self, Checkpoint};
use crate::error::QuorumError;

impl RaftLog {
    /// The voters that this one waits for because it has lost records.
    pub(crate) fn awaited_voters(&self) -> &[BrokerId] {
        self.awaited.as_deref().unwrap_or_default()
    }

    /// Restricts this controller's votes. The checkpoint must hold `former` already.
    pub(crate) fn mark_incomplete(&mut self, former: FormerLog) {
        if let Some(OffsetAndEpoch { end_offset, epoch }) = former.end {
            tracing::warn!(
                "the metadata log is incomplete: it ends at offset {}, but had reached {end_offset} in epoch {epoch}",
                self.log.end().end_offset
            );
        }
        self.engine.mark_incomplete(former);
    }

    fn current_checkpoint(&self) -> Checkpoint {
        let is_dynamic = self.log.voters.kraft_version() > 0;
        let log = self.engine.former_log().cloned().unwrap_or_else(|| FormerLog {
            end: Some(if self.log.fsyncs_appends { self.log.end() } else { OffsetAndEpoch::ZERO }),
            voters: if is_dynamic { self.log.voters().ids_except(self.engine.local().id) } else { Vec::new() },
        });
        Checkpoint { log, committed: self.engine.committed(), epoch: self.engine.epoch() }
    }

    /// Follows every call of the engine, before its messages are sent. `had_lost` is whether records were known to be
    /// missing before the call.
    pub(super) fn update_checkpoint(&mut self, now: Now, had_lost: bool) -> Result<(), QuorumError> {
        if self.engine.former_log().is_some() {
            self.report_wait(now);
            // A write in place could be torn, and take the record of the loss with it.
            let is_current = self.checkpoint.get().is_some_and(|stored| stored.epoch == self.engine.epoch());
            return if is_current { Ok(()) } else { self.checkpoint.store(self.current_checkpoint()) };
        }
        if self.awaited.take().is_some() || had_lost {
            let offset = self.log.end().end_offset;
            if had_lost && self.engine.is_leader() {
                tracing::error!("no voter has the metadata from offset {offset} on: leading with the longest copy");
            } else {
                tracing::info!("the metadata log is complete again at offset {offset}");
            }
        }
        if self.log.voters().is_only_voter(self.engine.local()) {
            return self.checkpoint.remove();
        }
        self.checkpoint.update(self.current_checkpoint(), now.monotonic)
    }

    fn report_wait(&mut self, now: Now) {
        let Some(voters) = self.engine.awaited_voters(now.monotonic, &self.log) else { return };
        if self.awaited.as_ref() == Some(&voters) {
            return;
        }
        let ids: Vec<_> = voters.iter().map(|id| id.0).collect();
        if ids.is_empty() {
            tracing::warn!(
                "this voter has heard from all voters, and waits for the one with the longest metadata log to lead; if \
                 all logs are empty, restore one, or remove {} on each voter to start without any topics",
                checkpoint::FILE_NAME
            );
        } else {
            tracing::warn!(
                "this voter may have lost metadata, so it waits for a leader or for the voters {ids:?}, which may have \
                 the only copy: start them"
            );
        }
        self.awaited = Some(voters);
    }

    /// Precedes a truncation for the leader, so that a crash does not make that look like a loss.
    pub(super) fn lower_checkpoint(&mut self, offset: Offset, now: Now) -> Result<(), QuorumError> {
        if self.engine.former_log().is_some() {
            return Ok(());
        }
        let mut lowered = self.current_checkpoint();
        lowered.log.end = lowered.log.end.map(|end| self.log.end_at(offset.min(end.end_offset)).unwrap_or_default());
        self.checkpoint.update(lowered, now.monotonic)
    }

    /// Where the epoch of the batch at `offset` starts, if the leader has another intact batch of that epoch there. The
    /// next fetch finds any other divergence.
    pub(super) fn reused_epoch_start(&self, offset: Offset, fetched: &[u8]) -> Option<Offset> {
        let identify = |bytes: &[u8]| {
            let batch = batches(bytes).next()?.ok()?;
            batch.verify_crc().ok().map(|()| (batch.partition_leader_epoch(), batch.crc()))
        };
        let (_, crc) = identify(&self.log.read(offset, 1, self.log.end().end_offset).ok()?)?;
        // The checksum does not cover the epoch in the batch.
        let LeaderEpoch(epoch) = self.log.end_at(offset + 1)?.epoch;
        let (leader_epoch, leader_crc) = identify(fetched)?;
        let start = || self.log.epoch_end(LeaderEpoch(epoch.saturating_sub(1))).unwrap_or_default().end_offset;
        (leader_epoch <= epoch && leader_crc != crc).then(start)
    }

    /// Moves the records from `offset` on, and the snapshots that have any, to `*.cut` files.
    pub(crate) fn roll_back(&mut self, offset: Offset, now: Now) -> Result<(), QuorumError> {
        self.log.keep_snapshots_after(offset)?;
        self.truncate_and_keep(offset, self.log.latest_snapshot().unwrap_or_default().end_offset, now)?;
        self.log.abandon_kept()
    }

    /// Follows the leader again after a [rollback](Self::roll_back). The logs may diverge even earlier.
    pub(crate) fn resume(&mut self, now: Now) -> Result<(), QuorumError> {
        self.step(now, None, |engine, log, effects| engine.on_records_lost(now.monotonic, log, effects))?;
        let committed = self.engine.committed();
        self.engine.restore_committed(committed, self.log.end_before_batch(committed));
        self.checkpoint.store(self.current_checkpoint())
    }

    fn truncate_and_keep(&mut self, offset: Offset, loaded: Offset, now: Now) -> Result<(), QuorumError> {
        self.log.truncate_and_keep(offset, now.wall_ms)?;
        if self.log.end().end_offset < loaded { Err(self.log.damaged_below(offset)) } else { Ok(()) }
    }

    /// Truncates at damage that no snapshot can replace, because the records were never `loaded`.
    pub(crate) fn truncate_damaged(&mut self, offset: Offset, loaded: Offset, now: Now) -> Result<(), QuorumError> {
        let before = self.current_checkpoint();
        self.checkpoint.store(Checkpoint { committed: before.committed.min(offset), ..before.clone() })?;
        self.truncate_and_keep(offset, loaded, now)?;
        if self.log.fsyncs_appends {
            self.log.find_kept()?;
            self.mark_incomplete(before.log);
        }
        self.step(now, None, |engine, log, effects| engine.on_records_lost(now.monotonic, log, effects))
    }
}
