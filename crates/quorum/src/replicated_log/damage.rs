//! Finds damage in the files of an open log, and removes it once a new snapshot has replaced the damaged part.

use std::io::ErrorKind;

use milena_log::LogError;
use milena_raft::LogView;
use milena_records::batches;
use milena_types::{LeaderEpoch, Offset};

use super::ReplicatedLog;
use crate::batches::{MAX_BATCH_BYTES, end_of};
use crate::error::QuorumError;
use crate::files::{open_segments, remove_if_present, retry_out_of_files};
use crate::integrity;
use crate::kept::{self, KeptRecords};
use crate::snapshot::{self, SnapshotId};

#[derive(Default)]
pub(crate) struct Damage {
    /// The highest offset that could not be read.
    pub(crate) offset: Option<Offset>,
    pub(crate) snapshot: Option<SnapshotId>,
    /// How often damage or a loss was found, at startup or since.
    pub(crate) found: u64,
}

impl ReplicatedLog {
    /// The whole batches from the one that holds `offset`, up to any damage. `is_boundary` is whether a batch is known
    /// to begin there.
    pub(crate) fn read_until_damage(
        &self,
        offset: Offset,
        max_bytes: usize,
        is_boundary: bool,
    ) -> Result<Vec<u8>, QuorumError> {
        let mut bytes = match self.read(offset, max_bytes, self.end.end_offset) {
            Ok(bytes) => bytes,
            Err(QuorumError::Log(LogError::Corrupt { .. })) => Vec::new(),
            Err(QuorumError::Io { source, .. } | QuorumError::Log(LogError::Io { source, .. }))
                if matches!(source.kind(), ErrorKind::UnexpectedEof | ErrorKind::NotFound) =>
            {
                Vec::new()
            }
            Err(error) => return Err(error),
        };
        let mut len = 0;
        let mut next = offset;
        for batch in batches(&bytes).map_while(Result::ok).take_while(|batch| batch.verify_crc().is_ok()) {
            // The checksum covers neither the base offset nor the epoch.
            let base_offset = Offset(batch.base_offset());
            let is_in_place = base_offset == next || (len == 0 && !is_boundary && base_offset < next);
            if !is_in_place || self.log.epoch_for_offset(next) != Some(end_of(&batch).epoch) {
                break;
            }
            len += batch.size();
            next = Offset(batch.next_offset());
        }
        bytes.truncate(len);
        Ok(bytes)
    }

    /// As [`read_until_damage`](Self::read_until_damage), but `None` if the first batch is damaged, which starts a repair.
    pub(crate) fn read_intact(
        &mut self,
        offset: Offset,
        max_bytes: usize,
        is_boundary: bool,
    ) -> Result<Option<Vec<u8>>, QuorumError> {
        let bytes = self.read_until_damage(offset, max_bytes, is_boundary)?;
        if !bytes.is_empty() || offset >= self.end.end_offset {
            return Ok(Some(bytes));
        }
        if self.damage.offset < Some(offset) {
            tracing::error!("{}: the metadata log is damaged at offset {offset}", self.dir().display());
            self.damage.offset = Some(offset);
            self.damage.found += 1;
        }
        Ok(None)
    }

    /// The lowest of `limit`, the log's end and the offset of its first damage.
    pub(crate) fn intact_end(&self, limit: Offset) -> Result<Offset, QuorumError> {
        let mut end = self.start_offset();
        while end < limit
            && let Some(Ok(last)) = batches(&self.read_until_damage(end, MAX_BATCH_BYTES, true)?).last()
        {
            end = Offset(last.next_offset());
        }
        Ok(end.min(limit))
    }

    pub(crate) fn mark_snapshot_damaged(&mut self, id: SnapshotId) {
        if self.damage.snapshot < Some(id) {
            tracing::error!("the metadata snapshot {} is damaged", snapshot::path(self.dir(), id).display());
            self.damage.snapshot = Some(id);
            self.damage.found += 1;
        }
    }

    /// Whether a snapshot at `loaded` would advance a repair.
    pub(crate) fn needs_snapshot(&self, loaded: Offset) -> bool {
        let helps =
            |offset| self.start_offset() <= offset || self.segment_after(offset).is_none_or(|base| base <= loaded);
        self.damage.snapshot.is_some() || self.damage.offset.is_some_and(|offset| offset < loaded && helps(offset))
    }

    fn segment_after(&self, offset: Offset) -> Option<Offset> {
        self.log.segment_base_offsets().find(|base| *base > offset)
    }

    /// Removes the damage that the `new` snapshot covers. Replicas get the snapshot in place of a damaged segment at
    /// once, but its file stays until a snapshot covers all of it.
    pub(crate) fn drop_damaged(&mut self, new: SnapshotId, now_ms: i64) -> Result<(), QuorumError> {
        if self.latest_snapshot() != Some(new) {
            return Ok(());
        }
        if let Some(damaged) = self.damage.snapshot.take() {
            self.remove_snapshots(|id| id == damaged && id != new)?;
            tracing::info!("replaced a damaged metadata snapshot with one at offset {}", new.end_offset);
        }
        let Some(offset) = self.damage.offset.filter(|offset| *offset < new.end_offset) else { return Ok(()) };
        if self.segment_after(offset).is_none() {
            self.log.check_sole_writer()?;
            self.log.roll(now_ms)?;
        }
        retry_out_of_files(|| self.log.flush())?;
        self.remove_segments_below(new.end_offset)?;
        self.log.set_log_start_offset(new.end_offset)?;
        self.remove_snapshots(|id| id != new)?;
        if self.log.segment_base_offsets().all(|base| base > offset) {
            self.damage.offset = None;
            tracing::info!(
                "repaired the metadata log: a snapshot replaces the records below offset {}",
                new.end_offset
            );
        }
        Ok(())
    }

    pub(super) fn remove_snapshots(&mut self, which: impl Fn(SnapshotId) -> bool) -> Result<(), QuorumError> {
        let removed: Vec<_> = self.snapshots.extract_if(.., |id| which(*id)).collect();
        removed.into_iter().try_for_each(|id| remove_if_present(self.disk(), &snapshot::path(self.dir(), id)))
    }

    /// Renames the snapshots that end after `offset` to `*.cut` files.
    pub(crate) fn keep_snapshots_after(&mut self, offset: Offset) -> Result<(), QuorumError> {
        while let Some(id) = self.snapshots.pop_if(|id| id.end_offset > offset) {
            kept::set_aside(self.disk(), &snapshot::path(self.dir(), id))?;
        }
        Ok(())
    }

    /// Truncates the log, at earlier damage if there is any, and keeps the removed records in `*.cut` files.
    pub(crate) fn truncate_and_keep(&mut self, offset: Offset, now_ms: i64) -> Result<(), QuorumError> {
        // Once the log is opened again, nothing contradicts a wrong epoch in a batch.
        let end = self.intact_end(offset)?;
        kept::cut(self.disk(), self.dir(), &integrity::check_below(self.disk(), self.dir(), end)?)?;
        self.log = open_segments(self.log.disk(), self.dir(), self.log.config().clone(), now_ms)?;
        self.damage.offset = None;
        self.finish_truncation()
    }

    /// See [`kept::abandon`].
    pub(crate) fn abandon_kept(&mut self) -> Result<(), QuorumError> {
        self.kept = KeptRecords::default();
        kept::abandon(self.disk(), self.dir())
    }

    pub(crate) fn find_kept(&mut self) -> Result<(), QuorumError> {
        self.kept = KeptRecords::find(self.disk(), self.dir(), self.end.end_offset)?;
        Ok(())
    }

    /// Appends the kept batches that continue the log, up to the replica's `epoch`.
    pub(crate) fn append_kept(&mut self, epoch: LeaderEpoch, now_ms: i64) -> Result<(), QuorumError> {
        loop {
            let bytes = self.kept.read_after(self.disk(), self.end)?;
            let (len, _) = self.valid_prefix(&bytes, epoch);
            if len == 0 {
                return Ok(());
            }
            self.write(&bytes[..len], now_ms)?;
            self.commit_write(&bytes[..len])?;
            tracing::info!("restored the metadata log up to offset {} from its *.cut files", self.end.end_offset);
        }
    }
}
