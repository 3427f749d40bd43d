//! The segments and snapshots of one replica, with the state that the Raft engine reads.

mod damage;

use std::path::Path;
use std::time::Duration;

use milena_io::{Disk, FileExt};
use milena_log::{Log, LogError};
use milena_protocol::ErrorCode;
use milena_raft::{FetchSnapshot, LogView, OffsetAndEpoch, Reply, VoterSet};
use milena_records::batches;
use milena_types::{LeaderEpoch, Offset};

use crate::batches::quorum_records;
use crate::error::{IoContext, QuorumError};
use crate::files::retry_out_of_files;
use crate::kept::KeptRecords;
use crate::retention::{self, RetentionLimits};
use crate::snapshot::{self, PartialSnapshot, Snapshot, SnapshotId, SnapshotReadError};
use crate::voter_history::VoterHistory;
use damage::Damage;

pub(crate) struct ReplicatedLog {
    log: Log,
    /// It passes a batch only after the batch's fsync, if there is one.
    end: OffsetAndEpoch,
    /// Ascending, without the bootstrap snapshot.
    snapshots: Vec<SnapshotId>,
    pub(crate) voters: VoterHistory,
    /// A controller's fetch acknowledges its log. A broker's does not, and it can fetch a lost tail again.
    pub(crate) fsyncs_appends: bool,
    pub(crate) damage: Damage,
    kept: KeptRecords,
    download: Option<PartialSnapshot>,
}

impl ReplicatedLog {
    pub(crate) fn new(log: Log, snapshots: Vec<SnapshotId>, voters: VoterHistory, fsyncs_appends: bool) -> Self {
        let mut opened = Self {
            log,
            end: OffsetAndEpoch::ZERO,
            snapshots,
            voters,
            fsyncs_appends,
            damage: Damage::default(),
            kept: KeptRecords::default(),
            download: None,
        };
        opened.update_end();
        opened
    }

    pub(crate) fn disk(&self) -> &dyn Disk {
        &**self.log.disk()
    }

    pub(crate) fn dir(&self) -> &Path {
        self.log.dir()
    }

    pub(crate) fn snapshots(&self) -> impl Iterator<Item = SnapshotId> {
        self.snapshots.iter().copied()
    }

    /// The end of the records below `end_offset`, if the log has the last of them.
    pub(crate) fn end_at(&self, end_offset: Offset) -> Option<OffsetAndEpoch> {
        let epoch = self.log.epoch_for_offset(end_offset - 1).filter(|_| end_offset > self.start_offset())?;
        Some(OffsetAndEpoch { end_offset, epoch })
    }

    /// The end of the records before the batch that ends at `end_offset`.
    pub(crate) fn end_before_batch(&self, end_offset: Offset) -> Option<OffsetAndEpoch> {
        let bytes = self.read(end_offset - 1, 1, self.end.end_offset).ok()?;
        self.end_at(Offset(batches(&bytes).next()?.ok()?.base_offset()))
    }

    /// The time since the last batch was written, unless the log is empty or the clock has gone back.
    pub(crate) fn age(&self, now_ms: i64) -> Option<Duration> {
        let bytes = self.read(self.end.end_offset - 1, 1, self.end.end_offset).ok()?;
        let written_ms = batches(&bytes).next()?.ok()?.max_timestamp();
        u64::try_from(now_ms.saturating_sub(written_ms)).ok().map(Duration::from_millis)
    }

    fn update_end(&mut self) {
        self.end.end_offset = self.log.log_end_offset();
        self.end.epoch = self.epoch_end(LeaderEpoch(i32::MAX)).unwrap_or_default().epoch;
    }

    /// The batches from `offset` up to `end_offset`. The first is whole, and the last may not be.
    pub(crate) fn read(&self, offset: Offset, max_bytes: usize, end_offset: Offset) -> Result<Vec<u8>, QuorumError> {
        let Some(slice) = retry_out_of_files(|| self.log.read(offset, max_bytes, end_offset, true))? else {
            return Ok(Vec::new());
        };
        let mut bytes = vec![0; slice.len];
        slice.file.read_exact_at(&mut bytes, slice.position).context("cannot read a segment of", self.dir())?;
        Ok(bytes)
    }

    /// The length of the leading batches that continue this log in a leader's `epoch`, and why the next one does not.
    /// A response may end with an incomplete batch.
    pub(crate) fn valid_prefix(&self, bytes: &[u8], epoch: LeaderEpoch) -> (usize, Option<String>) {
        let (mut len, mut end) = (0, self.end);
        for batch in batches(bytes) {
            let batch = match batch.and_then(|batch| batch.verify_crc().map(|()| batch)) {
                Ok(batch) => batch,
                Err(milena_records::BatchError::Truncated { .. }) if len > 0 => break,
                Err(error) => return (len, Some(error.to_string())),
            };
            let (base_offset, batch_epoch) = (Offset(batch.base_offset()), LeaderEpoch(batch.partition_leader_epoch()));
            if base_offset != end.end_offset || batch.last_offset_delta() < 0 {
                return (len, Some(format!("its offsets are {base_offset} to {}", batch.last_offset())));
            }
            if !(end.epoch..=epoch).contains(&batch_epoch) {
                return (len, Some(format!("its epoch {batch_epoch} is not between {} and {epoch}", end.epoch)));
            }
            len += batch.size();
            end = OffsetAndEpoch { end_offset: Offset(batch.next_offset()), epoch: batch_epoch };
        }
        (len, None)
    }

    /// Writes whole, valid batches that continue the log. [`commit_write`](Self::commit_write) must follow.
    pub(crate) fn write(&mut self, bytes: &[u8], now_ms: i64) -> Result<(), LogError> {
        // Apache Kafka opens the metadata log before it checks the directory lock. Do not overwrite data that it has
        // written.
        self.log.check_sole_writer()?;
        retry_out_of_files(|| self.log.append_copy(bytes, now_ms)).map(drop)
    }

    /// Fsyncs the written batches if that is needed, and shows them to the Raft engine.
    pub(crate) fn commit_write(&mut self, bytes: &[u8]) -> Result<(), LogError> {
        // A flush also writes the leader epoch checkpoint.
        if self.fsyncs_appends || self.log.latest_epoch() != Some(self.end.epoch) {
            retry_out_of_files(|| self.log.flush())?;
        }
        self.voters.extend(batches(bytes).map_while(Result::ok).flat_map(|batch| quorum_records(&batch)));
        self.update_end();
        Ok(())
    }

    pub(crate) fn truncate(&mut self, offset: Offset) -> Result<(), QuorumError> {
        tracing::info!(
            "truncating the metadata log from offset {} to {offset}, to match the leader",
            self.end.end_offset
        );
        match self.log.truncate_to(offset) {
            Ok(_) => self.finish_truncation(),
            Err(LogError::Corrupt { .. }) => Err(self.damaged_below(offset)),
            Err(error) => Err(error.into()),
        }
    }

    /// The error of a truncation to `offset` that has met earlier damage.
    pub(crate) fn damaged_below(&self, offset: Offset) -> QuorumError {
        let reason = "the log before it was found damaged during a truncation; a restart fetches it again".to_owned();
        QuorumError::Batch { path: self.dir().to_owned(), offset, reason }
    }

    fn finish_truncation(&mut self) -> Result<(), QuorumError> {
        self.damage.offset.take_if(|offset| *offset >= self.log.log_end_offset());
        retry_out_of_files(|| self.log.flush())?;
        self.voters.truncate(self.log.log_end_offset());
        self.update_end();
        Ok(())
    }

    pub(crate) fn is_downloading(&self) -> bool {
        self.download.is_some()
    }

    /// Removes the file of a snapshot whose fetch has been given up.
    pub(crate) fn abandon_download(&mut self) -> Result<(), QuorumError> {
        let Some(PartialSnapshot { path, .. }) = self.download.take() else { return Ok(()) };
        self.disk().remove_file(&path).context("cannot remove", &path)
    }

    pub(crate) fn write_chunk(&mut self, id: SnapshotId, position: u64, bytes: &[u8]) -> Result<(), QuorumError> {
        if position == 0 {
            self.abandon_download()?;
            self.download = Some(PartialSnapshot::create(self.disk(), self.dir(), id)?);
        }
        self.download.as_mut().expect("the engine fetches a snapshot from position 0").append(bytes)
    }

    /// The content of the snapshot that has just been fetched.
    pub(crate) fn read_download(&self, id: SnapshotId) -> Result<Snapshot, QuorumError> {
        let part = self.download.as_ref().expect("the engine installs a snapshot after its last chunk");
        snapshot::read(self.disk(), &part.path, id).map_err(|error| match error {
            SnapshotReadError::Io(error) => error,
            SnapshotReadError::Content(reason) => QuorumError::UnusableSnapshot { path: part.path.clone(), reason },
        })
    }

    /// Replaces the log and the older snapshots with the fetched one, unless its content is invalid.
    pub(crate) fn install_snapshot(&mut self, id: SnapshotId) -> Result<Snapshot, QuorumError> {
        let content = self.read_download(id)?;
        let part = self.download.take().expect("it was read");
        part.complete(self.disk(), self.dir())?;
        self.log.truncate_fully_and_start_at(id.end_offset)?;
        retry_out_of_files(|| self.log.flush())?;
        self.remove_snapshots(|older| older != id)?;
        self.snapshots = vec![id];
        self.damage = Damage { found: self.damage.found, ..Damage::default() };
        self.voters.reset(id.end_offset, &content.quorum);
        self.update_end();
        tracing::info!("fetched the metadata snapshot at offset {}", id.end_offset);
        Ok(content)
    }

    /// The response to a FetchSnapshot request, and its payload.
    pub(crate) fn read_chunk(&mut self, fetch: FetchSnapshot) -> (Result<Reply, ErrorCode>, Vec<u8>) {
        let FetchSnapshot { snapshot, position, max_bytes, .. } = fetch;
        if !self.snapshots.contains(&snapshot) || self.damage.snapshot == Some(snapshot) {
            return (Err(ErrorCode::SNAPSHOT_NOT_FOUND), Vec::new());
        }
        let path = snapshot::path(self.dir(), snapshot);
        let chunk = snapshot::read_chunk(self.disk(), &path, position, max_bytes);
        // A replica stops if it gets the whole of a damaged snapshot.
        let has_more = chunk.as_ref().is_ok_and(|(bytes, size)| position.saturating_add(bytes.len() as u64) < *size);
        if !has_more && snapshot::is_damaged(self.disk(), &path) {
            self.mark_snapshot_damaged(snapshot);
            return (Err(ErrorCode::SNAPSHOT_NOT_FOUND), Vec::new());
        }
        match chunk {
            Ok((_, size)) if position >= size => (Err(ErrorCode::POSITION_OUT_OF_RANGE), Vec::new()),
            Ok((bytes, size)) => (Ok(Reply::Chunk { snapshot, size, position, len: bytes.len() as u64 }), bytes),
            Err(_) => (Err(ErrorCode::KAFKA_STORAGE_ERROR), Vec::new()),
        }
    }

    /// Records a new local snapshot, and removes older ones beyond the limits. Returns whether there were any.
    pub(crate) fn add_snapshot(
        &mut self,
        id: SnapshotId,
        limits: RetentionLimits,
        now_ms: i64,
    ) -> Result<bool, QuorumError> {
        if self.is_downloading() || self.snapshots.last() > Some(&id) {
            // The leader's snapshot has overtaken this one while it was written.
            let path = snapshot::path(self.dir(), id);
            return self.disk().remove_file(&path).context("cannot remove", &path).map(|()| false);
        }
        if self.snapshots.last() != Some(&id) {
            self.snapshots.push(id);
        }
        let removed = retention::clean(self.disk(), self.dir(), self.log.size(), limits, now_ms);
        let remaining = snapshot::list(self.disk(), self.dir())?;
        self.snapshots.retain(|id| remaining.contains(id));
        Ok(removed? > 0)
    }

    /// Removes the segments below the oldest snapshot.
    pub(crate) fn trim(&mut self) -> Result<(), QuorumError> {
        let Some(oldest) = self.snapshots.first() else { return Ok(()) };
        // The record before the snapshot's end stays, so that its epoch is known.
        self.remove_segments_below(oldest.end_offset - 1)
    }

    /// Removes the segments that have no record at or above `offset`, except the last one.
    fn remove_segments_below(&mut self, offset: Offset) -> Result<(), QuorumError> {
        let count = self.log.segment_base_offsets().skip(1).take_while(|base| *base <= offset).count();
        if count == 0 {
            return Ok(());
        }
        let (removal, mut deleted) = (self.log.begin_removal(count)?, Vec::new());
        removal.sync()?;
        self.log.remove_segments(removal, &mut deleted)?;
        deleted.iter().try_for_each(|path| self.disk().remove_file(path).context("cannot remove", path))
    }

    pub(crate) fn close(mut self) -> Result<(), QuorumError> {
        self.abandon_download()?;
        self.log.close()?;
        Ok(())
    }
}

impl LogView for ReplicatedLog {
    fn start_offset(&self) -> Offset {
        self.log.log_start_offset()
    }

    fn end(&self) -> OffsetAndEpoch {
        self.end
    }

    fn epoch_end(&self, epoch: LeaderEpoch) -> Option<OffsetAndEpoch> {
        let (start_offset, mut end_offset) = (self.start_offset(), self.end.end_offset);
        for entry in self.log.leader_epochs().iter().rev() {
            if entry.epoch <= epoch && entry.start_offset.max(start_offset) < end_offset {
                return Some(OffsetAndEpoch { end_offset, epoch: entry.epoch });
            }
            end_offset = end_offset.min(entry.start_offset);
        }
        let before_start = self.snapshots.iter().copied().find(|id| id.end_offset == start_offset && id.epoch <= epoch);
        before_start.or((start_offset == Offset::ZERO).then_some(OffsetAndEpoch::ZERO))
    }

    fn latest_snapshot(&self) -> Option<OffsetAndEpoch> {
        self.snapshots.last().copied()
    }

    fn voters(&self) -> &VoterSet {
        self.voters.latest()
    }

    fn last_voter_change(&self) -> Option<(Offset, &VoterSet)> {
        self.voters.last_change()
    }

    fn has_kept_records(&self) -> bool {
        self.kept.reach_beyond(self.end.end_offset)
    }
}
