//! What a copier reads from its partition's checkpoint, and when it needs a new one.

use std::sync::Arc;

use milena_config::mirror::{Checkpoint, SourceEpoch};
use milena_log::{EpochEnd, LogError};
use milena_runtime::Env;
use milena_types::{LeaderEpoch, Offset};

use super::{Copier, Reading};
use crate::copy::batches::Checked;
use crate::copy::checkpoints::Unstored;
use crate::copy::continuity::Phase;
use crate::copy::epochs::{self, Lineage};
use crate::copy::tail;
use crate::status::Assignment;

/// The recorded time of a compacted copy is renewed this often within `delete.retention.ms`.
const RENEWALS_PER_RETENTION: i64 = 8;
/// With a shorter `delete.retention.ms`, no recorded time would outlast a restart.
const MIN_RETENTION_MS: i64 = 4000;

impl Copier {
    /// Takes over from an earlier leader. `tail` is the offset of the log's last records, if it has any.
    pub(super) fn recall(&self, env: &Env, tail: Option<Offset>) -> Result<(), LogError> {
        let Assignment { partition, progress, is_first_copy, .. } = &*self.assignment;

        // A leader of an earlier release appends without a checkpoint.
        let written_in = partition.log().epoch_for_offset(self.log_end - 1);
        let mut known = progress.lock();
        known.checkpoint.take_if(|checkpoint| written_in > Some(checkpoint.leader_epoch));
        let reached = known.checkpoint.as_ref().filter(|checkpoint| checkpoint.log_end <= self.log_end);
        known.complete_ms = known.complete_ms.or(reached.and_then(|checkpoint| checkpoint.complete_ms));
        let is_unknown = known.complete_ms.is_none();
        drop(known);

        // Then only the files tell. The records of a first copy may be of any age.
        if let Some(tail) = tail.filter(|_| is_unknown && partition.settings().log.compact) {
            let written_ms = if *is_first_copy {
                tail::modified_ms(env, partition, tail)
            } else {
                partition.log().last_written_ms()
            };
            progress.lock().complete_ms = written_ms?;
        }
        Ok(())
    }

    pub(in crate::copy) fn last_epoch(&self) -> Option<SourceEpoch> {
        self.assignment.progress.lock().checkpoint.as_ref()?.last_epoch(self.log_end)
    }

    /// The epoch whose end a new session must ask for. The leader that has written the last record still has it.
    pub(in crate::copy) fn doubted_epoch(&self) -> Option<LeaderEpoch> {
        self.last_epoch().map(|last| last.epoch).filter(|epoch| Some(*epoch) < self.route.epoch)
    }

    /// Takes the end of that epoch. The halt follows the comparison of the records, which names a difference exactly.
    pub(in crate::copy) fn on_epoch_end(&mut self, end: EpochEnd) {
        self.lineage = self.last_epoch().map(|last| Lineage { last, end });
        if let Some(start) = self.lineage.and_then(|lineage| lineage.doubted_from(self.log_end)) {
            self.phase = Phase::Comparing(start.min(self.phase.offset(self.log_end)));
        }
    }

    /// The checkpoint that must be stored before these batches are appended, unless the present one describes them.
    pub(super) fn checkpoint_for(&self, checked: &Checked, reading: &Reading) -> Option<Checkpoint> {
        if checked.runs.is_empty() {
            return None;
        }
        let source_epochs = epochs::after_append(self.last_epoch(), &checked.runs, self.log_end, self.route.epoch);
        let is_compacted = self.assignment.partition.settings().log.compact;
        let progress = self.assignment.progress.lock();
        let stored = progress.checkpoint.as_ref();

        let has_new_epoch = stored.and_then(|it| it.source_epochs.last()) != source_epochs.last();
        let is_new_leader = stored.is_none_or(|it| it.leader_epoch != self.assignment.epoch);
        let has_facts = is_compacted || !source_epochs.is_empty();
        let is_first = is_compacted && !self.has_records;
        let is_needed = has_new_epoch || (!checked.new.is_empty() && (is_first || (is_new_leader && has_facts)));

        let complete_ms = if self.has_records { progress.complete_ms } else { Some(reading.at_ms) };
        is_needed.then_some(Checkpoint {
            leader_epoch: self.assignment.epoch,
            log_end: self.log_end,
            complete_ms,
            source_epochs,
        })
    }

    /// A checkpoint with a later time, if that of a compacted log is getting old. Call it only when all records are
    /// committed, so that every later leader has them.
    pub(in crate::copy) fn renewed_checkpoint(&self, confirmed_ms: Option<i64>) -> Option<Unstored> {
        let settings = self.assignment.partition.settings();
        let retention_ms = settings.compaction.delete_retention_ms;
        if !settings.log.compact || !self.has_records || retention_ms < MIN_RETENTION_MS {
            return None;
        }

        self.confirm(confirmed_ms);
        let progress = self.assignment.progress.lock();
        let complete_ms = progress.complete_ms?;
        let stored = progress.checkpoint.as_ref();
        if stored
            .and_then(|it| it.complete_ms)
            .is_some_and(|ms| complete_ms - ms < retention_ms / RENEWALS_PER_RETENTION)
        {
            return None;
        }

        let checkpoint = Checkpoint {
            leader_epoch: self.assignment.epoch,
            log_end: self.log_end,
            complete_ms: Some(complete_ms),
            source_epochs: Vec::from_iter(stored.and_then(|it| it.last_epoch(self.log_end))),
        };
        Some((Arc::clone(&self.assignment), checkpoint))
    }
}
