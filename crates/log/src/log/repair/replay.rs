//! Rebuilds the transaction indexes and the producer state after a patch. They may have been derived from the damaged
//! log, so the replay continues until it agrees with a snapshot.

use std::ops::Range;

use milena_types::Offset;
use parking_lot::Mutex;

use super::{RepairHost, SegmentView};
use crate::aborted::AbortedTxn;
use crate::damage::{Damage, DamageKind, overlap};
use crate::error::{IoContext, LogError, Result};
use crate::index::{Index, IndexEntry};
use crate::log::{FilesState, Log, segment_at};
use crate::names::{PartitionFiles, SNAPSHOT, TXN_INDEX, segment_offset};
use crate::producers::{ProducerBatch, ProducerState, Producers, RestoreSource, snapshot, state_at};
use crate::scan::Step;
use crate::segment::remove_if_exists;
use crate::text::{read_file, replace_file};

/// Replays the log from a [restored](DamageKind::Restored) range on. Holds the lock only to read the active
/// segment. Stops at lost records, of which the existing state may know more.
///
/// # Errors
/// [`LogError::Corrupt`] at further damage, [`LogError::Interrupted`] or [`LogError::Io`].
pub fn replay_restored(log: &Mutex<Log>, restored: &Damage, is_compacted: bool, host: &dyn RepairHost) -> Result<()> {
    let version = log.lock().version();
    // A snapshot may have an open transaction whose marker compaction has removed.
    let mut offset = if is_compacted { Offset::ZERO } else { restored.offsets.start };
    let mut producers = if is_compacted { Producers::default() } else { state_before(log, offset)? };

    loop {
        let mut locked = log.lock();
        if !locked.is_version(&version) {
            return Err(LogError::Interrupted);
        }
        let view = locked.segment_view(offset);
        let log_start = locked.log_start_offset;
        if locked.damage().any(|it| it.kind == DamageKind::Lost && overlap(&it.offsets, &view.offsets)) {
            return Ok(());
        }

        // The active segment is replayed under the lock, so that the new producer state misses no append.
        if view.offsets.start == locked.active().base_offset {
            let aborted = view.replay(&mut producers, log_start, host)?;
            locked.replace_aborted(&view, &aborted)?;
            return locked.replace_producers(producers, &restored.offsets);
        }

        // An error of the replay counts only if the segment is still the same.
        drop(locked);
        let aborted = view.replay(&mut producers, log_start, host);
        let mut locked = log.lock();
        locked.index_of(&view).ok_or(LogError::Interrupted)?;
        locked.replace_aborted(&view, &aborted?)?;

        // Compare with the next segment's snapshot. Once they agree after the restored range, the later state
        // is right.
        offset = view.offsets.end;
        producers.replicated_to(offset.min(restored.offsets.start));
        let path = view.files.segment_file(offset, SNAPSHOT);
        let stored = read_file(&*view.files.disk, &path)?;
        let stored = stored.as_deref().and_then(snapshot::parse).map(Producers::from_states);
        if !stored.is_some_and(|stored| agree(&producers, &stored, &restored.offsets)) {
            // After a crash, the new snapshot must not end the replay.
            let end = locked.segment_end(locked.segment_at(offset));
            locked.damage.add(offset..end, DamageKind::Restored);
            locked.save_damage()?;
            replace_file(&*view.files.disk, &path, &snapshot::format(producers.states()))?;
        } else if offset >= restored.offsets.end {
            return Ok(());
        }
    }
}

/// The state at the start of the segment that holds `offset`.
fn state_before(log: &Mutex<Log>, offset: Offset) -> Result<Producers> {
    let view = log.lock().view_of_all();
    let source =
        RestoreSource { files: &view.files, segments: &view.segments, end: offset, clean: false, expire: None };
    state_at(&source, segment_at(&view.segments, offset), &snapshots(&view.files)?)
}

fn snapshots(files: &PartitionFiles) -> Result<Vec<Offset>> {
    let entries = files.disk.list(&files.dir).context("listing", &files.dir)?;
    Ok(entries.iter().filter_map(|entry| segment_offset(&entry.name, SNAPSHOT)).collect())
}

/// Whether both have the same open transactions, and the same last batches among the `restored` offsets.
fn agree(replayed: &Producers, stored: &Producers, restored: &Range<Offset>) -> bool {
    let relevant = |state: ProducerState| {
        let last_offset = state.last_offset.filter(|offset| restored.contains(offset));
        last_offset.or(state.current_txn_first_offset)?;
        Some((state.producer_id, last_offset, state.current_txn_first_offset))
    };
    replayed.states().filter_map(relevant).eq(stored.states().filter_map(relevant))
}

impl SegmentView {
    /// The entries of the transaction index; `None` if it can't be read.
    pub(in crate::log) fn aborted(&self) -> Result<Option<Vec<AbortedTxn>>> {
        let mut entries = Vec::new();
        let Some(index) = self.segment.aborted() else { return Ok(Some(entries)) };
        match index.collect(&self.files, Offset::MIN, Offset::MAX, &mut entries) {
            Ok(_) => Ok(Some(entries)),
            Err(error) if error.is_out_of_files() => Err(error),
            Err(_) => Ok(None),
        }
    }

    /// Applies the segment's batches to `producers`, and returns the transactions that are aborted in it.
    fn replay(&self, producers: &mut Producers, log_start: Offset, host: &dyn RepairHost) -> Result<Vec<AbortedTxn>> {
        let mut walk = self.walk(&**self.segment.file(&self.files)?);
        let mut aborted = Vec::new();
        while let Some(step) = self.reading(walk.next())? {
            if !host.should_continue() {
                return Err(LogError::Interrupted);
            }

            match step {
                Step::Batch(batch) => {
                    let end = self.reading(walk.end_transaction(&batch))?;
                    if let Some(batch) = ProducerBatch::of_header(&batch, end) {
                        aborted.extend(producers.apply(&batch));
                    }
                }
                Step::Hole(hole) if hole.offsets.is_empty() || hole.offsets.end <= log_start => {}
                Step::Hole(hole) => return Err(self.corrupt(hole)),
            }
        }
        Ok(aborted)
    }
}

impl Log {
    /// Replaces a segment's transaction index, unless it has these entries already.
    fn replace_aborted(&mut self, view: &SegmentView, aborted: &[AbortedTxn]) -> Result<()> {
        let at = self.index_of(view).ok_or(LogError::Interrupted)?;
        if view.aborted()?.as_deref() == Some(aborted) {
            return Ok(());
        }

        let base_offset = view.offsets.start;
        self.flushes.names_changed();
        self.files_state = FilesState::Changed;
        if aborted.is_empty() {
            return self.segments[at].reset_aborted(&self.files);
        }

        let mut bytes = Vec::new();
        for entry in aborted {
            entry.encode(base_offset, &mut bytes);
        }
        replace_file(&*self.files.disk, &self.files.segment_file(base_offset, TXN_INDEX), &bytes)?;
        self.segments[at].set_aborted(Index::load(&self.files, base_offset)?);
        Ok(())
    }

    fn replace_producers(&mut self, replayed: Producers, restored: &Range<Offset>) -> Result<()> {
        if !agree(&replayed, &self.producers, restored) {
            self.producers = replayed;
        }
        self.synced_snapshot = None;
        self.written_snapshot = None;
        self.files_state = FilesState::Changed;

        // A snapshot inside the active segment may have been derived from the damaged log.
        for offset in snapshots(&self.files)? {
            if offset > self.active().base_offset {
                remove_if_exists(&self.files, &self.files.segment_file(offset, SNAPSHOT))?;
            }
        }
        Ok(())
    }
}
