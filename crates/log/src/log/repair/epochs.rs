//! Compares a log's leader epochs with its batches, and corrects the side that is wrong. No record is removed
//! for its epoch.

use milena_io::FileExt;
use milena_records::layout::LEADER_EPOCH_AT;
use milena_types::{LeaderEpoch, Offset};
use parking_lot::Mutex;

use crate::damage::{Damage, DamageKind};
use crate::epochs::{EpochCache, EpochRun, Reconciled, reconcile, settle};
use crate::error::{IoContext, LogError, Result};
use crate::log::{FilesState, Log, LogView, segment_at};
use crate::names::EPOCHS;
use crate::scan::{Header, Step, Walk, Window, check_batch};
use crate::text::replace_file;

/// The header of another replica's batch.
#[derive(Debug, Clone, Copy)]
pub struct BatchCopy(Header);

impl BatchCopy {
    /// The first batch of a fetch response.
    pub fn first_of(records: &[u8]) -> Option<Self> {
        Header::parse(records, 0, records.len() as u64).ok().map(Self)
    }
}

/// Corrects the epochs of a log that was opened with replication factor 1, in memory. Reads without the lock.
/// Returns whether the epochs have changed.
pub fn correct_epochs(log: &Mutex<Log>, leader_epoch: LeaderEpoch) -> bool {
    let locked = log.lock();
    let view = locked.view_of_all();
    let version = locked.version();
    let epochs = locked.epochs.clone();
    drop(locked);

    if view.has_epochs(&epochs) {
        return false;
    }
    let reconciled = reconcile(&view.epoch_runs(&epochs, Offset::MAX), &epochs, leader_epoch);

    // The result is void if a newer leader epoch is involved, or if the log or its epochs have changed meanwhile.
    let mut log = log.lock();
    let is_current = reconciled.epochs.latest().max(epochs.latest()) <= Some(leader_epoch);
    if !is_current || !log.is_version(&version) || log.epochs != epochs {
        return false;
    }
    log.adopt_epochs(reconciled)
}

impl Log {
    /// Corrects the epochs before a truncation or an election can use them. The `checkpoint` is complete below
    /// `durable`, which is [`Offset::MAX`] after a clean shutdown. Returns whether the checkpoint was wrong.
    pub(in crate::log) fn correct_opened_epochs(
        &mut self,
        checkpoint: Option<EpochCache>,
        durable: Offset,
        leader_epoch: LeaderEpoch,
    ) -> bool {
        let local_start = self.local_log_start_offset();
        if local_start == self.log_end_offset {
            return false;
        }

        // A crash may have lost the log start offset at which the checkpoint begins.
        let first = checkpoint.as_ref().and_then(|it| it.entries().first()).filter(|_| durable < Offset::MAX);
        let listed_from = first.map_or(Offset::ZERO, |first| first.start_offset);

        // Reduce the checkpoint to the offsets for which it is evidence.
        let durable = if checkpoint.is_some() { durable.clamp(local_start, self.log_end_offset) } else { local_start };
        let max_epoch =
            checkpoint.as_ref().and_then(EpochCache::latest).map_or(leader_epoch, |latest| latest.max(leader_epoch));
        let mut checkpoint = checkpoint.unwrap_or_else(|| self.epochs.clone());
        checkpoint.truncate_from_start(self.log_start_offset);
        checkpoint.truncate_from_end(durable);
        let is_as_listed = |epochs: &EpochCache| epochs.entries_below(durable) == checkpoint.entries();

        // Recovery has taken the later epochs from the batches, right or wrong.
        let view = self.view_of_all();
        if is_as_listed(&self.epochs) && self.epochs.latest() <= Some(max_epoch) && view.has_epochs(&self.epochs) {
            return false;
        }

        let runs = view.epoch_runs(&checkpoint, durable);
        self.adopt_epochs(reconcile(&runs, &checkpoint, max_epoch));
        if !is_as_listed(&self.epochs) && self.check_epochs_settled().is_ok() {
            // If this fails, the next flush writes the checkpoint.
            _ = replace_file(&*self.files.disk, &self.files.dir.join(EPOCHS), self.epochs.format().as_bytes());
        }

        let mut listed = self.epochs.clone();
        listed.truncate_from_start(listed_from);
        !is_as_listed(&listed)
    }

    /// Replaces the epochs and records the disputed batches, in memory. Returns whether the epochs have changed.
    fn adopt_epochs(&mut self, Reconciled { mut epochs, disputed }: Reconciled) -> bool {
        for offsets in disputed {
            self.add_damage(offsets, DamageKind::Disputed);
        }

        epochs.truncate_from_start(self.log_start_offset);
        let has_changed = self.epochs.replace(epochs);
        if has_changed {
            self.files_state = FilesState::Changed;
        }
        has_changed
    }

    /// Call before the epochs decide a truncation of this log or of another replica.
    ///
    /// # Errors
    /// [`LogError::Damaged`] while the epoch of a batch is [disputed](DamageKind::Disputed).
    pub fn check_epochs_settled(&self) -> Result<()> {
        match self.damage().find(|damage| damage.kind == DamageKind::Disputed) {
            Some(disputed) => Err(LogError::Damaged { offset: disputed.offsets.start }),
            None => Ok(()),
        }
    }

    /// The epoch of the last batch, if its header and the log's epochs agree on it. If that batch is disputed
    /// or unreadable, the one before it counts.
    pub fn last_confirmed_epoch(&self) -> Option<LeaderEpoch> {
        let view = self.view_of_all();
        if let Ok(Some(last)) = view.batch_from(self.log_end_offset - 1)
            && last.leader_epoch == self.epochs.epoch_of(last.last_offset)
        {
            return last.leader_epoch;
        }

        let is_disputed = |run: &EpochRun| {
            self.damage().any(|it| it.kind == DamageKind::Disputed && it.offsets.contains(&run.offsets.start))
        };
        let last = view.epoch_runs(&self.epochs, Offset::MAX).into_iter().rfind(|run| !is_disputed(run))?;
        last.stored.filter(|_| last.stored == last.listed)
    }

    /// Gives a disputed batch the same epoch in its header and in the log's epochs, and returns it; `None` if
    /// no intact batch has these offsets. The caller flushes the log, and then forgets the damage.
    ///
    /// # Errors
    /// [`LogError::Io`], or the log is closed.
    pub fn settle_epoch(
        &mut self,
        damage: &Damage,
        copies: &[BatchCopy],
        leader_epoch: LeaderEpoch,
    ) -> Result<Option<LeaderEpoch>> {
        self.writable()?;

        let view = self.view_of_all();
        let offsets = damage.offsets.clone();
        let has_offsets = |batch: &Header| (batch.base_offset..batch.last_offset + 1) == offsets && !batch.is_legacy();
        let batch = match view.batch_from(offsets.start) {
            Ok(Some(batch)) if has_offsets(&batch) => batch,
            Ok(_) | Err(LogError::Corrupt { .. }) => return Ok(None),
            Err(error) => return Err(error),
        };

        let segment = &view.segments[self.segment_at(offsets.start)];
        let file = &**segment.file(&view.files)?;
        let path = segment.path(&view.files);
        let checked = check_batch(&mut Window::new(file, batch.size), batch.position, segment.size);
        if checked.context("reading", &path)?.is_err() {
            return Ok(None);
        }

        // Only a copy of the same batch counts, and the epoch must fit between those of the batch's neighbours.
        let copies = copies.iter().filter(|BatchCopy(copy)| has_offsets(copy) && copy.crc == batch.crc);
        let min_epoch = self.epochs.epoch_of(offsets.start - 1);
        let max_epoch = self.next_epoch(&view, offsets.end).or(Some(leader_epoch));
        let settled =
            settle(batch.leader_epoch, copies.filter_map(|copy| copy.0.leader_epoch), &(min_epoch..=max_epoch));
        let Some(epoch) = settled.or(self.epochs.epoch_of(batch.last_offset)) else { return Ok(None) };

        // The CRC does not cover the epoch, so the header can be corrected in place.
        if Some(epoch) != batch.leader_epoch {
            self.stop_journaling()?;
            file.write_at(&epoch.0.to_be_bytes(), batch.position + LEADER_EPOCH_AT as u64).context("writing", &path)?;
            file.sync_data().context("syncing", &path).inspect_err(|_| self.poison())?;
        }

        self.epochs.overwrite(offsets, epoch);
        self.epochs.truncate_from_start(self.log_start_offset);
        self.files_state = FilesState::Changed;
        Ok(Some(epoch))
    }

    /// The epoch of the first batch from `offset` on that is not damaged.
    fn next_epoch(&self, view: &LogView, mut offset: Offset) -> Option<LeaderEpoch> {
        while offset < self.log_end_offset {
            if let Ok(Some(batch)) = view.batch_from(offset) {
                offset = offset.max(batch.base_offset);
            }
            let is_unknown = |it: &&Damage| it.kind.is_hole() || it.kind == DamageKind::Disputed;
            match self.damage().filter(is_unknown).find(|damage| damage.offsets.contains(&offset)) {
                Some(damage) => offset = damage.offsets.end,
                None => return self.epochs.epoch_of(offset),
            }
        }
        None
    }
}

impl LogView {
    /// Whether the first and the last batch of each epoch can be read, and have that epoch.
    fn has_epochs(&self, epochs: &EpochCache) -> bool {
        let start = self.local_log_start_offset;
        let is_listed = |batch: Header| {
            let has_epoch = |offset: Offset| epochs.epoch_of(offset.max(start)) == batch.leader_epoch;
            batch.is_legacy()
                || batch.last_offset < start
                || (has_epoch(batch.base_offset) && has_epoch(batch.last_offset))
        };
        let matches = |batch: Result<Option<Header>>| batch.is_ok_and(|batch| batch.is_none_or(is_listed));

        // Check both ends of the log, and the batches on both sides of each change of epoch.
        let mut starts =
            epochs.entries_below(self.end_offset).iter().map(|it| it.start_offset).filter(|it| *it > start);
        matches(self.batch_from(start))
            && matches(self.batch_below(self.end_offset))
            && starts.all(|offset| matches(self.batch_below(offset)) && matches(self.batch_from(offset)))
    }

    /// The first batch that ends after `offset`.
    fn batch_from(&self, offset: Offset) -> Result<Option<Header>> {
        let mut later = self.segments[segment_at(&self.segments, offset)..].iter();
        later.find_map(|segment| segment.locate(&self.files, offset).transpose()).transpose()
    }

    /// The last batch whose offsets are all below `offset`.
    fn batch_below(&self, offset: Offset) -> Result<Option<Header>> {
        let mut earlier = self.segments[..=segment_at(&self.segments, offset - 1)].iter().rev();
        earlier.find_map(|segment| segment.last_header_below(&self.files, offset).transpose()).transpose()
    }

    /// Groups the batches by their epoch in the header and in the `checkpoint`, which counts only below
    /// `durable`. Unreadable bytes count as a gap, and are left to the scrubber.
    fn epoch_runs(&self, checkpoint: &EpochCache, durable: Offset) -> Vec<EpochRun> {
        let listed = |batch: &Header| checkpoint.epoch_of(batch.last_offset).filter(|_| batch.last_offset < durable);
        let mut runs = Vec::<EpochRun>::new();
        let mut add = |batch: Header| {
            if batch.is_legacy() || batch.last_offset < self.local_log_start_offset {
                return;
            }
            match runs.last_mut() {
                Some(run) if run.stored == batch.leader_epoch && run.listed == listed(&batch) => {
                    run.offsets.end = batch.last_offset + 1;
                    run.is_single = false;
                }
                _ => runs.push(EpochRun {
                    offsets: batch.base_offset..batch.last_offset + 1,
                    stored: batch.leader_epoch,
                    listed: listed(&batch),
                    is_single: true,
                }),
            }
        };

        // Each clone closes its files again.
        for (at, segment) in self.segments.iter().cloned().enumerate() {
            let offsets = segment.base_offset..self.segment_end(at);
            // Most segments lie within one epoch, and need no scan.
            if let Ok(Some(first)) = segment.locate(&self.files, offsets.start)
                && let Ok(Some(last)) = segment.last_header(&self.files)
                && (first.base_offset..last.last_offset + 1) == offsets
                && (self.local_log_start_offset..last.base_offset).contains(&first.last_offset)
                && (first.leader_epoch, listed(&first)) == (last.leader_epoch, listed(&last))
            {
                add(first);
                add(last);
            } else if let Ok(file) = segment.file(&self.files) {
                let mut walk = Walk::new(Window::new(&**file, segment.size), segment.size, offsets);
                while let Ok(Some(step)) = walk.next() {
                    if let Step::Batch(batch) = step {
                        add(batch);
                    }
                }
            }
        }
        runs
    }
}
