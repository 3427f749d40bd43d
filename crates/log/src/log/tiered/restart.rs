//! Restarts a log after a remote segment, with the leader epochs and the producer state of the records before it.

use std::path::Path;

use milena_records::Batch;
use milena_types::Offset;

use crate::epochs::{EpochCache, EpochEntry};
use crate::error::{IoContext, Result};
use crate::log::{FilesState, Log};
use crate::names::{EPOCHS, SNAPSHOT, segment_name};
use crate::producers::{ProducerBatch, ProducerState, Producers, remove_snapshots, snapshot};
use crate::segment::Segment;
use crate::text::{bad, replace_file};

/// What a log needs in order to continue after a remote segment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RemoteState {
    pub(super) next_offset: Offset,
    pub(super) epochs: EpochCache,
    pub(super) producers: Vec<ProducerState>,
}

impl RemoteState {
    /// Parses the files of the remote segment that ends before `next_offset`.
    ///
    /// # Errors
    /// [`LogError::BadFile`](crate::LogError::BadFile) if one is corrupt, or does not fit the offset.
    pub fn parse(next_offset: Offset, epoch_checkpoint: &[u8], producer_snapshot: &[u8]) -> Result<Self> {
        let mut epochs = EpochCache::parse(Path::new(EPOCHS), &String::from_utf8_lossy(epoch_checkpoint))?;
        epochs.truncate_from_end(next_offset);
        if epochs.latest().is_none() {
            return Err(bad(Path::new(EPOCHS), format!("has no epoch below offset {next_offset}")));
        }

        let is_earlier = |it: &ProducerState| it.last_offset.max(it.current_txn_first_offset) < Some(next_offset);
        let producers = snapshot::parse(producer_snapshot)
            .map(Vec::from_iter)
            .filter(|producers| producers.iter().all(is_earlier))
            .ok_or_else(|| bad(Path::new(&segment_name(next_offset, SNAPSHOT)), "is not a valid producer snapshot"))?;
        Ok(Self { next_offset, epochs, producers })
    }

    /// The offset after the segment.
    pub fn next_offset(&self) -> Offset {
        self.next_offset
    }

    /// The leader epochs, from the log start offset at the time of the copy.
    pub fn epochs(&self) -> &[EpochEntry] {
        self.epochs.entries()
    }

    /// The producers at the end of the segment.
    pub fn producers(&self) -> &[ProducerState] {
        &self.producers
    }

    /// Keeps only the producers with an open transaction. Another cluster may have given the same ids to its own.
    #[must_use]
    pub fn without_idle_producers(mut self) -> Self {
        self.producers.retain(|state| state.current_txn_first_offset.is_some());
        self
    }

    /// The state at an earlier offset of the same segment.
    #[must_use]
    pub fn rewound(mut self, next_offset: Offset, replay: &ProducerReplay) -> Self {
        self.epochs.truncate_from_end(next_offset);
        Self { next_offset, epochs: self.epochs, producers: replay.0.states().collect() }
    }
}

/// Computes the producer state within a remote segment, which has a snapshot only of its end.
#[derive(Default)]
pub struct ProducerReplay(Producers);

impl ProducerReplay {
    /// Begins at the end of an earlier segment.
    pub fn after(state: &RemoteState) -> Self {
        Self(Producers::from_states(state.producers.iter().copied()))
    }

    /// Applies the next batch.
    pub fn apply(&mut self, batch: &Batch<'_>) {
        if let Some(batch) = ProducerBatch::of(batch) {
            self.0.apply(&batch);
            self.0.replicated_to(batch.last_offset + 1);
        }
    }
}

impl Log {
    /// Whether a remote segment reaches further than this log, by the last leader epoch and then the end
    /// offset. A longer segment of an older epoch is what an unclean election has left behind.
    pub fn is_behind(&self, state: &RemoteState) -> bool {
        let theirs = state.epochs.latest();
        let ours = self.epoch_for_offset(self.log_end_offset - 1).or(theirs);
        (ours, self.log_end_offset) < (theirs, state.next_offset)
    }

    /// The first local offset that the history of a remote segment lacks, or has from another leader.
    ///
    /// A log with epoch 0 at the offsets 0 to 599 diverges at 100 from a segment whose epoch 1 begins there.
    pub fn diverges_from(&self, state: &RemoteState) -> Option<Offset> {
        // The remote epochs begin at the log start offset of the time of the copy. The earlier offsets are
        // deleted, not lost.
        let remote_start = state.epochs().first().map_or(Offset::ZERO, |entry| entry.start_offset);
        let local = self.local_log_start_offset().max(remote_start)..self.log_end_offset;
        let is_shared =
            |offset| offset < state.next_offset && state.epochs.epoch_of(offset) == self.epoch_for_offset(offset);

        // In a copy of a compacted log, an epoch begins with its first record that was left. Such a difference means
        // nothing if the histories agree at their common end.
        let common_end = self.log_end_offset.min(state.next_offset);
        let agreed_to =
            if is_shared(common_end - 1) { self.compacted().sparse_to.min(common_end) } else { local.start };

        // The histories can part only where one of them begins an epoch or ends.
        let epoch_starts = self.epochs.entries().iter().chain(state.epochs()).map(|entry| entry.start_offset);
        let candidates = epoch_starts.chain([local.start, state.next_offset]);
        candidates.filter(|offset| *offset >= agreed_to && local.contains(offset) && !is_shared(*offset)).min()
    }

    /// Removes all segments of a tiered log, which then continues after `state`. It starts at `log_start`, or with the
    /// first epoch of `state` if that is later. The caller writes the checkpoints.
    ///
    /// The new segment is created last, so a crash leaves a prefix of the old log, an empty log, or the whole
    /// new state.
    ///
    /// # Errors
    /// As [`truncate_to`](Self::truncate_to).
    pub fn restart_from_remote(&mut self, state: &RemoteState, log_start: Offset) -> Result<()> {
        assert!(self.config.tiered, "{} is not tiered", self.dir().display());
        self.writable()?;
        self.invalidate_from(Offset::ZERO)?;
        self.recent.clear();

        // The state in memory is replaced even if the removal fails. The error then poisons the log below.
        let dropped = self.drop_segments(|_| true);
        let offset = state.next_offset;
        // A placeholder until the files are created. It stays if that fails.
        self.segments = vec![Segment::existing(offset, 0)];
        self.log_end_offset = offset;
        self.flushes.restarted_at(offset);

        let remote_start = state.epochs().first().map_or(offset, |first| first.start_offset);
        self.log_start_offset = remote_start.max(log_start).min(offset);
        self.epochs.clear();
        self.epochs.merge(&state.epochs);
        self.epochs.truncate_from_start(self.log_start_offset);
        self.epochs.truncate_from_end(offset);

        self.producers = Producers::from_states(state.producers.iter().copied());
        self.synced_snapshot = Some(offset);
        self.written_snapshot = None;
        self.damage.clear();
        self.remote.lineage_version += 1;
        self.set_highest_remote_offset(Some(offset - 1));
        self.files_state = FilesState::Changed;

        dropped.and_then(|()| self.write_restarted()).inspect_err(|_| self.poison())?;
        self.assert_invariants();
        Ok(())
    }

    /// Durably writes the files of the restarted log, its segment last.
    fn write_restarted(&mut self) -> Result<()> {
        self.save_damage()?;
        self.trim_compaction(Offset::MAX)?;

        let files = &self.files;
        let offset = self.log_end_offset;
        remove_snapshots(files)?;
        replace_file(&*files.disk, &files.segment_file(offset, SNAPSHOT), &snapshot::format(self.producers.states()))?;
        replace_file(&*files.disk, &files.dir.join(EPOCHS), self.epochs.format().as_bytes())?;
        self.segments[0] = Segment::create(files, offset, self.config.new_length())?;
        files.disk.sync_dir(&files.dir).context("syncing", &files.dir)
    }

    /// Empties this copy of `source`, and restarts it at the local log start offset. It takes over the
    /// transactions that begin in remote segments, without which their abort markers would not be indexed.
    ///
    /// # Errors
    /// As [`truncate_to`](Self::truncate_to).
    pub fn restart_at_local_start(&mut self, source: &Log) -> Result<()> {
        let next_offset = source.local_log_start_offset();
        if next_offset == source.log_start_offset || !self.config.tiered {
            return self.truncate_fully_and_start_at(next_offset);
        }
        let producers = source.view_from(next_offset).producers_at(next_offset)?.states().collect();
        let state = RemoteState { next_offset, epochs: source.epochs.clone(), producers };
        self.restart_from_remote(&state, source.log_start_offset)
    }
}
