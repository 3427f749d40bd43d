//! Runs one round of the [engine](super::engine) for each damaged range of a partition.

use std::cell::RefCell;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use milena_log::{
    BatchCopy, Checkpoint, Damage, DamageKind, LogError, Patch, RepairHost, may_hold_marker, rebuild_segment_indexes,
    replay_restored,
};
use milena_runtime::Shutdown;
use milena_types::{Condition, Offset};

use super::engine::{Accept, Action, Facts, Found, History, Install, Loss, Replies, Round};
use super::sources::Sources;
use super::{ActionError, Context};
use crate::partition::{Deletion, Partition};
use crate::retention::tiered::drop_local_copy;
use crate::space::{Reservation, Work};

/// The ranges that wait, each with its earlier rounds.
pub(super) type Histories = Vec<(Damage, History)>;

/// One attempt at all damaged ranges of a partition.
pub(super) struct Job<'j> {
    pub context: &'j Context,
    pub shutdown: &'j Shutdown,
    pub partition: &'j Arc<Partition>,
    /// The previous attempt has made no progress.
    pub is_retry: bool,
    /// The space for the segments that are being written.
    pub space: RefCell<Option<Reservation>>,
}

impl RepairHost for Job<'_> {
    fn should_continue(&self) -> bool {
        !self.shutdown.is_requested() && !self.partition.is_retired() && !self.partition.directory().is_offline()
    }

    fn may_write(&self, bytes: u64) -> bool {
        self.space.borrow_mut().as_mut().is_some_and(|space| space.spend(bytes).is_ok())
    }

    fn remove_later(&self, files: Vec<PathBuf>) {
        self.context.storage.remove_later(files, self.partition.settings().file_delete_delay_ms);
    }
}

impl Job<'_> {
    /// Runs the rounds, and saves the remaining damage. Returns whether any round has made progress.
    pub(super) async fn run(&self, sources: &mut Sources<'_>, histories: &mut Histories) -> bool {
        let partition = self.partition;
        let directory = partition.directory().index();
        let result = self.repair_all(sources, histories).await;

        let mut log = partition.log_mut();
        partition.repair().publish_damage(&mut log);
        let error = match result.and_then(|has_progressed| log.save_damage().map(|()| has_progressed)) {
            Ok(has_progressed) => return has_progressed,
            Err(error) => error,
        };

        // An error is no fault of the disk if a deletion or a move has renamed the directory.
        if self.should_continue()
            && partition.directory().index() == directory
            && !matches!(error, LogError::Interrupted)
        {
            if !self.is_retry {
                tracing::error!(%partition, %error, "a repair has failed and will be retried");
            }
            partition.note_error(&error);
        }
        false
    }

    async fn repair_all(&self, sources: &mut Sources<'_>, histories: &mut Histories) -> Result<bool, LogError> {
        // The kinds are declared in the order of repair.
        let mut all = Vec::from_iter(self.partition.log().damage().cloned());
        all.sort_by_key(|damage| (damage.kind, damage.offsets.start));
        self.partition.log_mut().save_damage()?;
        histories.retain(|(damage, _)| all.contains(damage));

        let mut has_progressed = false;
        for damage in &all {
            // The round of an earlier range may have repaired or changed this one.
            if !self.partition.log().damage().any(|known| known == damage) {
                continue;
            }
            if !matches!(damage.kind, DamageKind::Restored | DamageKind::Disputed) {
                // Appends must not depend on a damaged file.
                self.partition.log_mut().roll_below(damage.offsets.end, self.context.storage.env().now_ms())?;
            }

            let at = match histories.iter().position(|(known, _)| known == damage) {
                Some(at) => at,
                None => {
                    histories.push((damage.clone(), History::default()));
                    histories.len() - 1
                }
            };
            has_progressed |= self.run_round(damage, sources, &mut histories[at].1).await?;
        }
        Ok(has_progressed)
    }

    /// Returns whether the round has made progress. An error leaves the history as it is.
    async fn run_round(
        &self,
        damage: &Damage,
        sources: &mut Sources<'_>,
        history: &mut History,
    ) -> Result<bool, LogError> {
        let mut round = Round::new(self.facts(damage), *history);
        let mut action = round.begin();
        loop {
            let result = self.execute(action, &mut round, damage, sources, history).await;
            // Release the reservation, whatever the result.
            self.space.take();
            match result {
                Ok(has_progressed) => return Ok(has_progressed),
                Err(ActionError::NoSpace(bytes)) => action = round.on_no_space(bytes),
                Err(ActionError::Log(error)) => return Err(error),
            }
        }
    }

    /// Executes an action and those that follow it.
    async fn execute(
        &self,
        mut action: Action,
        round: &mut Round,
        damage: &Damage,
        sources: &mut Sources<'_>,
        history: &mut History,
    ) -> Result<bool, ActionError> {
        let partition = self.partition;
        let mut patch = self.begin_patch(damage, damage.offsets.start);
        let mut copies = Vec::new();

        loop {
            action = match action {
                Action::DropLocalCopy if self.leave_to_remote_tier(damage) => return Ok(true),
                Action::DropLocalCopy => round.repair(),
                Action::Reserve(bytes) => {
                    partition.space().reserve(Work::Repair, bytes).map_err(|_| ActionError::NoSpace(bytes))?;
                    round.repair()
                }
                Action::Fetch(from, accept) => {
                    let (found, replies) = self.fetch(damage, from, accept, sources, &mut patch).await?;
                    round.on_fetched(from, accept, found, replies)
                }
                Action::Copy { only_from_leader } => match self.copy_log(damage, only_from_leader, sources).await? {
                    Ok(copy) => {
                        patch = copy;
                        round.on_copied(Ok(()))
                    }
                    Err(replies) => round.on_copied(Err(replies)),
                },
                Action::SearchMarker => {
                    round.on_searched(may_hold_marker(partition.log_mutex(), &damage.offsets, self)?)
                }
                Action::FetchEpochs => {
                    let replies = sources.fetch_copies(partition, damage.offsets.end - 1, &mut copies).await;
                    round.on_epochs(!copies.is_empty(), replies)
                }
                Action::SettleEpoch => return Ok(self.settle_epoch(damage, &copies)?),
                Action::Install(what) => {
                    self.reserve(&patch)?;
                    self.install(what, patch, damage)?;
                    return Ok(true);
                }
                Action::RebuildIndexes(_) if self.rebuild_indexes(damage)? => return Ok(true),
                Action::Replay => return Ok(self.replay(damage)?),
                Action::RaiseLogStart(offset) => return Ok(self.raise_log_start(offset)),
                Action::ConfirmGap => return Ok(self.confirm_gap(damage)?),
                Action::Reclassify(kind) => {
                    if damage.kind == DamageKind::Stale {
                        tracing::warn!(%partition, "no replica has an intact log to copy; {damage} are kept, and may have deleted keys");
                    }
                    return Ok(self.reclassify(damage, kind));
                }
                Action::GiveUp(loss) => return self.give_up(damage, loss),
                Action::RebuildIndexes(next) | Action::Wait(next) => {
                    *history = next;
                    return Ok(false);
                }
            };
        }
    }

    fn facts(&self, damage: &Damage) -> Facts {
        // These two calls lock the log themselves, so they come before the lock below.
        let is_compacted = self.is_compacted(damage);
        let has_size = self.begin_patch(damage, damage.offsets.start).remaining_bytes().is_some();

        let log = self.partition.log();
        Facts {
            damage: damage.clone(),
            log_start: log.local_log_start_offset(),
            is_leader: self.partition.is_leader(),
            has_leader: self.partition.leader().is_some(),
            is_compacted,
            can_delete: log.config().delete || !log.config().compact,
            has_size,
            is_in_remote_tier: damage.offsets.end <= log.copied_to(),
            needs_records: log.damage().any(|other| other.kind.needs_records()),
        }
    }

    fn leave_to_remote_tier(&self, damage: &Damage) -> bool {
        let is_dropped = drop_local_copy(self.partition, &self.context.storage, damage.offsets.end);
        if is_dropped {
            self.partition.set_condition(Condition::Repaired, format!("{damage} are read from tiered storage"));
        }
        is_dropped
    }

    fn is_compacted(&self, damage: &Damage) -> bool {
        self.partition.settings().log.compact
            || self.partition.compaction().may_be_compacted(&self.partition.log(), damage.offsets.start)
            || matches!(damage.kind, DamageKind::Stale | DamageKind::Doubtful | DamageKind::Unanswered)
    }

    fn begin_patch(&self, damage: &Damage, from: Offset) -> Patch {
        let is_compacted = self.is_compacted(damage);
        self.partition.log().begin_patch(damage, from, is_compacted)
    }

    fn reclassify(&self, damage: &Damage, kind: Option<DamageKind>) -> bool {
        self.partition.log_mut().reclassify(damage, kind)
    }

    fn confirm_gap(&self, damage: &Damage) -> Result<bool, LogError> {
        // Recovery will accept any gap below it, so a power loss must not leave one.
        self.flush()?;

        let mut log = self.partition.log_mut();
        if log.damage().any(|known| known == damage) {
            let compacted = log.compacted().after_rewrite(damage.offsets.end, Offset::ZERO);
            match log.set_compacted(compacted) {
                // Readers must not wait for space. The next startup finds the gap again.
                Err(error) if error.is_disk_full() => {}
                recorded => recorded?,
            }
        }
        Ok(log.reclassify(damage, None))
    }

    /// Replaces `patch` with as much of the range as the other replicas have, from the offset `from` on.
    async fn fetch(
        &self,
        damage: &Damage,
        from: Offset,
        accept: Accept,
        sources: &mut Sources<'_>,
        patch: &mut Patch,
    ) -> Result<(Found, Replies), ActionError> {
        let partition = self.partition;
        let mut replies = Replies::default();
        *patch = self.begin_patch(damage, from);

        for source in sources.of(partition) {
            match accept {
                // The size proves something only if all batches come from one replica, so each starts anew.
                Accept::SameSize => {
                    let fresh = partition.log().begin_patch(damage, from, true);
                    *patch = fresh;
                }
                Accept::Certain => {}
                Accept::Committed => patch.overrule_epochs(),
                Accept::Uncommitted => patch.accept_uncommitted(),
            }
            replies.add(sources.fill(source, partition, patch).await?);
            if patch.next_offset().is_none() && patch.fills_hole() && patch.size() > 0 {
                return Ok((Found::Equivalent, replies));
            }
        }

        // The other replica may still have a value whose tombstone this one has never copied.
        let compacted = partition.log().compacted();
        let cleaned_to = partition
            .compaction()
            .cleaned_to()
            .unwrap_or(Offset::ZERO)
            .max(compacted.expired_to)
            .max(compacted.unrecorded_to);
        let found = if accept == Accept::SameSize || patch.offsets().is_empty() {
            Found::Nothing
        } else if patch.size() == 0 && patch.remaining_bytes().is_none() {
            Found::SameGap
        } else if self.is_compacted(damage) && !patch.is_equivalent(cleaned_to) {
            Found::Different
        } else {
            Found::Equivalent
        };
        Ok((found, replies))
    }

    fn settle_epoch(&self, damage: &Damage, copies: &[BatchCopy]) -> Result<bool, LogError> {
        let partition = self.partition;
        let settled = partition.log_mut().settle_epoch(damage, copies, partition.leader_epoch())?;
        if let Some(epoch) = settled {
            self.rewind_future(damage.offsets.start)?;
            self.flush()?;
            tracing::info!(%partition, copies = copies.len(), "{damage} have the leader epoch {epoch}");
            self.partition.set_condition(Condition::Repaired, format!("the leader epoch of {damage} was corrected"));
        }
        Ok(self.reclassify(damage, None))
    }

    fn raise_log_start(&self, offset: Offset) -> bool {
        let before = self.partition.local_log_start_offset();
        self.partition.advance_start(offset, Deletion::Replicated).is_ok_and(|start| start > before)
    }

    fn give_up(&self, damage: &Damage, loss: Loss) -> Result<bool, ActionError> {
        let partition = self.partition;
        let lost = Damage { kind: DamageKind::Lost, ..damage.clone() };
        match loss {
            Loss::Keep if !self.reclassify(damage, Some(DamageKind::Lost)) => return Ok(false),
            Loss::Keep => {}
            Loss::Cut => self.cut_out(&lost)?,
            Loss::Gap => {
                self.cut_out(&lost)?;
                self.reclassify(&lost, None);
                partition.repair().add_loss(lost.offsets, format!("no replica has {damage} intact"));
            }
        }

        tracing::error!(%partition, "{damage} are damaged, and no replica has them");
        partition.repair().check_kept_files();
        Ok(true)
    }

    /// Moves the bytes of a lost range to a `*.cut` file.
    fn cut_out(&self, lost: &Damage) -> Result<(), ActionError> {
        let mut patch = self.begin_patch(lost, lost.offsets.start);
        patch.give_up();
        self.reserve(&patch)?;
        Ok(self.apply(patch)?)
    }

    /// Fetches all that may be compacted from the first replica that serves it whole. If none does, the inner error
    /// has their replies.
    async fn copy_log(
        &self,
        damage: &Damage,
        only_from_leader: bool,
        sources: &mut Sources<'_>,
    ) -> Result<Result<Patch, Replies>, ActionError> {
        let partition = self.partition;
        let end = damage
            .offsets
            .end
            .max(partition.high_watermark())
            .max(partition.compaction().cleaned_to().unwrap_or(Offset::ZERO));
        let first = partition.log().segment_base_offsets().next().expect("a log has a segment");
        let whole = Damage { offsets: first..end.min(partition.log_end_offset()), kind: DamageKind::Stale };

        let leader = partition.leader().filter(|_| only_from_leader);
        let mut replies = Replies::default();
        for source in sources.of(partition).into_iter().filter(|id| leader.is_none_or(|leader| leader == *id)) {
            let mut patch = self.begin_patch(&whole, partition.local_log_start_offset());
            replies.add(sources.fill(source, partition, &mut patch).await?);
            if patch.next_offset().is_none() {
                return Ok(Ok(patch));
            }
        }
        Ok(Err(replies))
    }

    /// Has the whole log compacted again: another replica's records may be superseded by ones that count as cleaned.
    fn mark_dirty(&self) -> Result<(), LogError> {
        if self.partition.settings().log.compact {
            self.partition.compaction().set_cleaned_to(None);
        }
        self.checkpoint(Checkpoint::Cleaner)
    }

    fn checkpoint(&self, which: Checkpoint) -> Result<(), LogError> {
        self.context.storage.checkpoint_partitions(&self.context.replicas, which, [self.partition])
    }

    fn reserve(&self, patch: &Patch) -> Result<(), ActionError> {
        let bytes = patch.bytes_to_apply(&self.partition.log());
        let space = self.partition.space().reserve(Work::Repair, bytes);
        self.space.replace(Some(space.map_err(|_| ActionError::NoSpace(patch.size() + bytes))?));
        Ok(())
    }

    fn install(&self, what: Install, patch: Patch, damage: &Damage) -> Result<(), LogError> {
        let partition = self.partition;
        match what {
            Install::Patch => {}
            Install::Mixture => self.mark_dirty()?,
            Install::Copy => {
                // The log is a mixture until its last segment is replaced.
                partition.compaction().mark_stale(patch.offsets().end)?;
                self.mark_dirty()?;
            }
            Install::Indexes => {
                self.apply(patch)?;
                tracing::info!(%partition, "the files of {damage} were rewritten");
                return Ok(());
            }
        }

        let detail = format!("{} were restored from another replica", Damage { offsets: patch.offsets(), ..*damage });
        let bytes = patch.size();
        self.apply(patch)?;

        tracing::info!(%partition, bytes, "{detail}");
        self.context.metrics.repairs.fetch_add(1, Ordering::Relaxed);
        self.partition.set_condition(Condition::Repaired, detail);
        Ok(())
    }

    fn apply(&self, patch: Patch) -> Result<(), LogError> {
        let offsets = patch.offsets();
        self.partition.log_mut().roll_below(offsets.end, self.context.storage.env().now_ms())?;

        // Recovery must not take a remaining gap for a torn tail.
        self.flush()?;
        self.checkpoint(Checkpoint::RecoveryPoint)?;

        patch.apply(self.partition.log_mutex(), self)?;
        self.partition.repair().check_kept_files();
        self.rewind_future(offsets.start)?;
        self.flush()
    }

    /// Has a move between log directories copy the log again from `offset` on.
    fn rewind_future(&self, offset: Offset) -> Result<(), LogError> {
        if let Some(which) = self.partition.log_move().rewind_future(offset) {
            self.checkpoint(which)?;
        }
        Ok(())
    }

    /// Fsyncs the rolled segments. A truncation in the meantime interrupts the repair.
    fn flush(&self) -> Result<(), LogError> {
        if self.partition.flush(false)? { Ok(()) } else { Err(LogError::Interrupted) }
    }

    fn rebuild_indexes(&self, damage: &Damage) -> Result<bool, LogError> {
        let partition = self.partition;

        // The indexes may use the last free space, because compaction waits for them and may be all that frees some.
        let mut space = partition.space().reserve(Work::Repair, 0).ok();
        if let Some(space) = &mut space {
            space.set_margin(Some(0));
        }
        self.space.replace(space);

        self.flush()?;
        let is_rebuilt = rebuild_segment_indexes(partition.log_mutex(), damage, self)?;
        if is_rebuilt {
            tracing::info!(%partition, "the indexes of {damage} were rebuilt");
        }
        Ok(is_rebuilt)
    }

    fn replay(&self, damage: &Damage) -> Result<bool, LogError> {
        let known = || Vec::from_iter(self.partition.log().damage().cloned());
        let before = known();
        replay_restored(self.partition.log_mutex(), damage, self.is_compacted(damage), self)?;
        self.flush()?;

        // The replay has marked the segments that it went on to. Each would replay a compacted log from its start
        // again.
        for passed in known().iter().filter(|it| it.kind == DamageKind::Restored && !before.contains(it)) {
            self.reclassify(passed, None);
        }
        Ok(self.reclassify(damage, None))
    }
}
