//! One attempt at a partition's damage: it chooses the range and the replica to copy, or concludes that none has the
//! records.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use milena_log::{Checkpoint, Damage, DamageKind, LogError, Patch, RepairHost, may_hold_marker, replay_restored};
use milena_runtime::Shutdown;
use milena_types::{BrokerId, Condition, Offset};

use super::Context;
use super::sources::{Shortfall, Sources};
use crate::partition::Partition;
use crate::retention::tiered::drop_local_copy;

/// Failed attempts before a last resort. The other replicas may be repairing their own damage meanwhile.
const MAX_FAILURES: u32 = 5;
/// Failed attempts before stale records are kept. Until then, they are not served to another replica.
const MAX_STALE_FAILURES: u32 = 2 * MAX_FAILURES;

pub(super) struct Job<'j> {
    pub context: &'j Context,
    pub shutdown: &'j Shutdown,
    pub partition: &'j Arc<Partition>,
    /// Consecutive earlier attempts without progress.
    pub failures: u32,
}

impl RepairHost for Job<'_> {
    fn should_continue(&self) -> bool {
        !self.shutdown.is_requested() && !self.partition.is_retired() && !self.partition.directory().is_offline()
    }

    fn remove_later(&self, files: Vec<PathBuf>) {
        self.context.storage.remove_later(files, self.partition.settings().file_delete_delay_ms);
    }
}

impl Job<'_> {
    /// Returns whether it has made progress.
    pub(super) async fn run(&self, sources: &mut Sources<'_>) -> bool {
        let partition = self.partition;
        let directory = partition.directory().index();
        let result = self.repair_all(sources).await;
        let mut log = partition.log();
        partition.publish_damage(&mut log);
        let error = match result.and_then(|has_progressed| log.save_damage().map(|()| has_progressed)) {
            Ok(has_progressed) => return has_progressed,
            Err(error) => error,
        };
        // A deletion or a move may have renamed the directory.
        if self.should_continue()
            && partition.directory().index() == directory
            && !matches!(error, LogError::Interrupted)
        {
            if self.failures == 0 {
                tracing::error!(%partition, %error, "a repair has failed and will be retried");
            }
            partition.note_error(&error);
        }
        false
    }

    async fn repair_all(&self, sources: &mut Sources<'_>) -> Result<bool, LogError> {
        let mut all = Vec::from_iter(self.partition.log().damage().cloned());
        all.sort_by_key(|damage| (damage.kind, damage.offsets.start));
        self.partition.log().save_damage()?;
        let mut has_progressed = false;
        for damage in &all {
            if !self.partition.log().damage().any(|known| known == damage) {
                continue;
            }
            if damage.kind != DamageKind::Restored {
                // Appends must not depend on a damaged file.
                self.partition.log().roll_below(damage.offsets.end, self.context.storage.env().now_ms())?;
            }
            if self.leave_to_remote_tier(damage) {
                has_progressed = true;
                continue;
            }
            has_progressed |= match damage.kind {
                DamageKind::Stale => self.refresh(damage, sources).await?,
                DamageKind::Files => self.rewrite_files(damage)?,
                DamageKind::Restored => self.replay(damage)?,
                _ => self.restore_same_size(damage, sources).await? || self.restore(damage, sources).await?,
            };
        }
        Ok(has_progressed)
    }

    /// Drops damaged segments that are in tiered storage. Another replica is tried first, because only restored batches
    /// can correct the producer state.
    fn leave_to_remote_tier(&self, damage: &Damage) -> bool {
        let partition = self.partition;
        let is_due = self.failures >= MAX_FAILURES || !damage.kind.is_pending();
        let is_dropped = is_due && drop_local_copy(partition, &self.context.storage, damage.offsets.end);
        if is_dropped {
            self.report_repair(damage, format!("{damage} are read from tiered storage"));
        }
        is_dropped
    }

    fn is_compacted(&self, damage: &Damage) -> bool {
        self.partition.settings().log.compact
            || self.partition.cleaned_to() > Some(damage.offsets.start)
            || matches!(damage.kind, DamageKind::Stale | DamageKind::Suspect | DamageKind::Unconfirmed)
    }

    fn begin_patch(&self, damage: &Damage, from: Offset) -> Patch {
        self.partition.log().begin_patch(damage, from, self.is_compacted(damage))
    }

    fn reclassify(&self, damage: &Damage, kind: Option<DamageKind>) -> bool {
        self.partition.log().reclassify(damage, kind)
    }

    /// Fills a hole with batches of the same total size, whatever offsets they skip. A replica has no other sign that
    /// its topic was compacted before it copied the log.
    async fn restore_same_size(&self, damage: &Damage, sources: &mut Sources<'_>) -> Result<bool, LogError> {
        for source in sources.of(self.partition) {
            let mut patch = self.partition.log().begin_patch(damage, damage.offsets.start, true);
            if self.is_compacted(damage) || patch.remaining_bytes().is_none() {
                break;
            }
            if sources.fill(source, self.partition, &mut patch).await?.is_none() && patch.fills_hole() {
                return self.install(patch, damage).map(|()| true);
            }
        }
        Ok(false)
    }

    /// Fills a hole, or the first part of it that a replica has.
    async fn restore(&self, damage: &Damage, sources: &mut Sources<'_>) -> Result<bool, LogError> {
        let partition = self.partition;
        let is_suspect = matches!(damage.kind, DamageKind::Suspect | DamageKind::Unconfirmed);
        let start = damage.offsets.start.max(partition.local_log_start_offset());
        let mut shortfall = Shortfall::Lacks;
        let round = |is_last_resort| probes(start, damage.offsets.end).map(move |from| (from, is_last_resort));
        for (from, is_last_resort) in round(false).chain(round(true)) {
            let mut patch = self.begin_patch(damage, from);
            if is_last_resort {
                if shortfall != Shortfall::Uncommitted || !partition.is_leader() || self.failures < MAX_FAILURES {
                    break;
                }
                // A follower whose log ends in the leader's hole can't learn the high watermark.
                patch.accept_uncommitted();
            }
            for source in sources.of(partition) {
                shortfall =
                    sources.fill(source, partition, &mut patch).await?.map_or(shortfall, |it| it.max(shortfall));
            }
            if patch.offsets().is_empty() {
                if let Shortfall::Deleted(log_start) = shortfall
                    && start <= partition.local_log_start_offset()
                {
                    let log_start = log_start.min(damage.offsets.end);
                    partition
                        .change_log_start(|log| log.set_log_start_offset(log_start.min(partition.high_watermark())))?;
                    return Ok(partition.local_log_start_offset() > start);
                }
                continue;
            }
            // The other replica has the same gap.
            if patch.size() == 0 && patch.remaining_bytes().is_none() && !damage.kind.needs_records() {
                return Ok(is_suspect && self.reclassify(damage, None));
            }
            if self.is_compacted(damage) && !patch.is_equivalent(partition.cleaned_to().unwrap_or(Offset::ZERO)) {
                if self.copy_log(damage, &sources.of(partition), sources).await?.is_none() {
                    return Ok(true);
                }
                if damage.kind.is_pending() && self.failures < MAX_FAILURES {
                    return Ok(false);
                }
                self.mark_dirty()?;
            }
            return self.install(patch, damage).map(|()| true);
        }
        let may_exist = shortfall.is_transient();
        match damage.kind {
            DamageKind::Suspect if may_exist => Ok(self.reclassify(damage, Some(DamageKind::Unconfirmed))),
            _ if may_exist => Ok(false),
            _ if is_suspect => Ok(self.reclassify(damage, None)),
            // A stale replica may have the records.
            DamageKind::Missing if self.is_compacted(damage) && self.failures <= MAX_STALE_FAILURES + 1 => Ok(false),
            DamageKind::Missing | DamageKind::Torn if self.failures >= MAX_FAILURES => self.give_up(damage),
            _ => Ok(false),
        }
    }

    fn give_up(&self, damage: &Damage) -> Result<bool, LogError> {
        let partition = self.partition;
        let lost = Damage { kind: DamageKind::Lost, ..damage.clone() };
        let config = &partition.settings().log;
        if damage.kind == DamageKind::Torn {
            // Recovery would have truncated these bytes, so they must not stop readers.
            self.cut_out(&lost)?;
        } else if config.compact && !config.delete && !may_hold_marker(partition.log_mutex(), &lost.offsets, self)? {
            // Neither retention nor DeleteRecords can take this log past the range, so it becomes a gap like any other.
            self.cut_out(&lost)?;
            self.reclassify(&lost, None);
        } else if !self.reclassify(damage, Some(DamageKind::Lost)) {
            return Ok(false);
        }
        tracing::error!(%partition, "{damage} are damaged, and no replica has them");
        partition.set_condition(Condition::Lost, format!("no replica has {damage} intact"));
        Ok(true)
    }

    /// Moves the bytes of a lost range to a `*.cut` file.
    fn cut_out(&self, lost: &Damage) -> Result<(), LogError> {
        let mut patch = self.begin_patch(lost, lost.offsets.start);
        patch.skip_rest();
        self.apply(patch)?;
        self.partition.check_kept_files();
        Ok(())
    }

    /// Replaces stale records. A follower takes the leader's, because it fetches the rest of the log there.
    async fn refresh(&self, damage: &Damage, sources: &mut Sources<'_>) -> Result<bool, LogError> {
        let partition = self.partition;
        let mut candidates = sources.of(partition);
        candidates.retain(|id| partition.is_leader() || partition.leader().is_none_or(|leader| leader == *id));
        match self.copy_log(damage, &candidates, sources).await? {
            None => Ok(true),
            Some(shortfall) if shortfall.is_transient() || self.failures < MAX_STALE_FAILURES => Ok(false),
            Some(_) => {
                tracing::warn!(%partition, "no replica has an intact log to copy; {damage} are kept, and may have deleted keys");
                Ok(self.reclassify(damage, None))
            }
        }
    }

    /// Replaces everything that may be compacted with one replica's copy. Mixing two could keep a record that only one
    /// has, without the tombstone or marker that the other has removed.
    async fn copy_log(
        &self,
        damage: &Damage,
        candidates: &[BrokerId],
        sources: &mut Sources<'_>,
    ) -> Result<Option<Shortfall>, LogError> {
        let partition = self.partition;
        let end =
            damage.offsets.end.max(partition.high_watermark()).max(partition.cleaned_to().unwrap_or(Offset::ZERO));
        let first = partition.log().segment_base_offsets().next().expect("a log has a segment");
        let whole = Damage { offsets: first..end.min(partition.log_end_offset()), kind: DamageKind::Stale };
        let mut shortfall = Shortfall::Lacks;
        for source in candidates {
            let mut patch = self.begin_patch(&whole, partition.local_log_start_offset());
            if let Some(found) = sources.fill(*source, partition, &mut patch).await? {
                shortfall = shortfall.max(found);
                continue;
            }
            // The log is a mixture until its last segment is replaced.
            partition.mark_stale(whole.offsets.end)?;
            self.mark_dirty()?;
            return self.install(patch, damage).map(|()| None);
        }
        Ok(Some(shortfall))
    }

    /// Another replica's records may be superseded by ones that count as cleaned here.
    fn mark_dirty(&self) -> Result<(), LogError> {
        if self.partition.settings().log.compact {
            self.partition.set_cleaned_to(None);
        }
        self.context.storage.checkpoint(&self.context.replicas, Checkpoint::Cleaner)
    }

    fn install(&self, patch: Patch, damage: &Damage) -> Result<(), LogError> {
        let partition = self.partition;
        let detail = format!("{} were restored from another replica", Damage { offsets: patch.offsets(), ..*damage });
        let bytes = patch.size();
        self.apply(patch)?;
        tracing::info!(%partition, bytes, "{detail}");
        self.context.metrics.repairs.fetch_add(1, Ordering::Relaxed);
        self.report_repair(damage, detail);
        Ok(())
    }

    fn report_repair(&self, damage: &Damage, detail: String) {
        let partition = self.partition;
        partition.set_condition(Condition::Repaired, detail);
        if damage.kind == DamageKind::Lost && partition.log().damage().all(|it| it.kind != DamageKind::Lost) {
            partition.clear_condition(Condition::Lost);
        }
    }

    fn apply(&self, patch: Patch) -> Result<(), LogError> {
        let Context { storage, replicas, .. } = self.context;
        let offsets = patch.offsets();
        self.partition.log().roll_below(offsets.end, storage.env().now_ms())?;
        // Recovery must not take a remaining gap for a torn tail.
        self.flush()?;
        storage.checkpoint(replicas, Checkpoint::RecoveryPoint)?;
        patch.apply(self.partition.log_mutex(), self)?;
        self.partition.rewind_future(offsets.start).map_or(Ok(()), |which| storage.checkpoint(replicas, which))?;
        self.flush()
    }

    fn flush(&self) -> Result<(), LogError> {
        self.partition.flush(false)?.then_some(()).ok_or(LogError::Interrupted)
    }

    fn rewrite_files(&self, damage: &Damage) -> Result<bool, LogError> {
        self.apply(self.begin_patch(damage, damage.offsets.start))?;
        tracing::info!(partition = %self.partition, "the files of {damage} were rewritten");
        Ok(true)
    }

    fn replay(&self, damage: &Damage) -> Result<bool, LogError> {
        let known = || Vec::from_iter(self.partition.log().damage().cloned());
        let before = known();
        if before.iter().any(|other| other.kind.needs_records()) {
            return Ok(false);
        }
        replay_restored(self.partition.log_mutex(), damage, self.is_compacted(damage), self)?;
        self.flush()?;
        // The replay has marked the segments that it went on to. Each would replay a compacted log from its start again.
        for passed in known().iter().filter(|it| it.kind == DamageKind::Restored && !before.contains(it)) {
            self.reclassify(passed, None);
        }
        Ok(self.reclassify(damage, None))
    }
}

/// Offsets at doubling distances, and the last one. The end of another replica's damage is not known.
fn probes(start: Offset, end: Offset) -> impl Iterator<Item = Offset> {
    std::iter::successors(Some(start), move |at| (*at < end - 1).then(|| (*at + (*at - start + 1)).min(end - 1)))
}
