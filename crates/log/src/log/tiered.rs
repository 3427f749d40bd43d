//! The log's side of tiered storage (KIP-405): how much of it is copied, and whether its own history can be trusted.

mod build;
mod export;
mod restart;

use milena_io::OpenMode;
use milena_records::EndTransaction;
use milena_types::{LeaderEpoch, Offset};

pub use build::SegmentBuilder;
pub use export::{ExportCheck, SegmentExport, export_segment, repair_snapshot};
pub use restart::{ProducerReplay, RemoteState};

use super::{FilesState, Log, TxnMarker};
use crate::epochs::{EpochCache, EpochEntry};
use crate::error::{IoContext, Result};
use crate::names::{PartitionFiles, REMOTE_CHECK};
use crate::segment::remove_if_exists;

/// What a log knows of the remote tier.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct RemoteProgress {
    pub(super) highest_offset: Option<Offset>,
    /// `highest_offset` was set since the log was opened.
    is_known: bool,
    pub(super) lineage_version: u64,
    /// The file [`REMOTE_CHECK`] exists.
    pub(super) needs_check: bool,
}

impl RemoteProgress {
    /// Call when the remote segments with offsets from `offset` on may have left the log's lineage.
    pub(super) fn invalidate_from(&mut self, offset: Offset) {
        self.lineage_version += 1;
        if self.highest_offset.is_some_and(|highest| highest >= offset) {
            self.highest_offset = None;
        }
    }
}

pub(super) fn create_remote_check(files: &PartitionFiles) -> Result<()> {
    let path = files.dir.join(REMOTE_CHECK);
    files.disk.open(&path, OpenMode::Create).context("creating", &path).map(drop)
}

/// The extent of a segment on the broker's disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LocalSegment {
    /// Its base offset.
    pub base_offset: Offset,
    /// The next segment's base offset, or the log end offset.
    pub end_offset: Offset,
    /// The size of its `.log` file, bytes.
    pub size: u64,
}

impl Log {
    /// The segments, with the active one last.
    pub fn local_segments(&self) -> impl Iterator<Item = LocalSegment> {
        self.segments.iter().enumerate().map(|(at, segment)| LocalSegment {
            base_offset: segment.base_offset,
            end_offset: self.segment_end(at),
            size: segment.size,
        })
    }

    /// The last offset that is known to be in tiered storage. It is not persisted.
    pub fn highest_remote_offset(&self) -> Option<Offset> {
        self.remote.highest_offset
    }

    /// Allows local retention to remove the records up to `offset`.
    pub fn set_highest_remote_offset(&mut self, offset: Option<Offset>) {
        // The records after the log end may yet come from another lineage.
        let offset = offset.map(|offset| offset.min(self.log_end_offset - 1));
        self.remote.highest_offset = offset.filter(|offset| self.config.tiered && *offset >= Offset::ZERO);
        self.remote.is_known = true;
    }

    /// Whether the record at `offset` is in tiered storage, or that is not known yet.
    pub fn may_be_copied(&self, offset: Offset) -> bool {
        self.config.tiering.is_some() && (!self.remote.is_known || offset < self.copied_to())
    }

    /// The records below this offset are in tiered storage, or deleted.
    pub fn copied_to(&self) -> Offset {
        self.remote.highest_offset.map_or(Offset::ZERO, |highest| highest + 1).max(self.log_start_offset)
    }

    /// Changes whenever other remote segments may belong to the log: when it is truncated or restarted, its epochs are
    /// completed, or tiering is turned on or off.
    pub fn lineage_version(&self) -> u64 {
        self.remote.lineage_version
    }

    /// Whether the log may have lost records that are in tiered storage, so that it must not lead unchecked. A tiered
    /// log is created with it.
    #[inline]
    pub fn needs_remote_check(&self) -> bool {
        self.remote.needs_check
    }

    /// Sets [`needs_remote_check`](Self::needs_remote_check). Only setting it is durable at once.
    ///
    /// # Errors
    /// [`LogError::Io`](crate::LogError::Io).
    pub fn set_needs_remote_check(&mut self, needs_check: bool) -> Result<()> {
        if needs_check == self.remote.needs_check {
            return Ok(());
        }
        if needs_check {
            create_remote_check(&self.files)?;
            self.files.disk.sync_dir(&self.files.dir).context("syncing", &self.files.dir)?;
        } else {
            remove_if_exists(&self.files, &self.files.dir.join(REMOTE_CHECK))?;
        }
        self.remote.needs_check = needs_check;
        Ok(())
    }

    /// Whether the leader epochs reach back to the log start offset. After the loss of either checkpoint they do not,
    /// and are no evidence against a remote segment.
    pub fn has_all_epochs(&self) -> bool {
        self.log_start_offset == self.local_log_start_offset() || self.epochs.epoch_of(self.log_start_offset).is_some()
    }

    /// Prepends the epochs of the remote segments to those that were rebuilt from the local ones. The log then starts
    /// with its first epoch.
    pub fn complete_epochs(&mut self, remote: &[EpochEntry]) {
        if self.has_all_epochs() {
            return;
        }

        // The local epochs win: a remote one counts only if it fits before the first of them.
        let local_start = self.local_log_start_offset();
        let first = self.leader_epochs().first().copied();
        let precedes = |entry: &&EpochEntry| {
            entry.start_offset < local_start
                && first.is_none_or(|first| entry.epoch <= first.epoch && entry.start_offset < first.start_offset)
        };
        let mut earlier = EpochCache::default();
        for entry in remote.iter().filter(precedes) {
            earlier.assign(entry.epoch, entry.start_offset);
        }
        earlier.truncate_from_start(self.log_start_offset);
        self.epochs.merge(&earlier);

        let start = self.leader_epochs().first().map_or(local_start, |first| first.start_offset.min(local_start));
        self.raise_log_start(start);
        self.remote.lineage_version += 1;
        self.files_state = FilesState::Changed;
        self.assert_invariants();
    }

    /// Aborts the open transactions that begin below the end of the remote tier, and returns their number.
    ///
    /// Only stable records are copied, so each of them has had a marker, which no coordinator will send again. Its
    /// outcome is unknown, and a commit could expose aborted records or half a transaction.
    ///
    /// # Errors
    /// As [`append`](Self::append).
    pub fn abort_transactions_below(&mut self, remote_end: Offset, epoch: LeaderEpoch, now_ms: i64) -> Result<usize> {
        let mut open = Vec::from_iter(self.producers());
        open.retain(|state| state.current_txn_first_offset.is_some_and(|first| first < remote_end));

        for state in &open {
            let marker = TxnMarker {
                producer_id: state.producer_id,
                producer_epoch: state.epoch,
                end: EndTransaction { committed: false, coordinator_epoch: state.coordinator_epoch.max(0) },
                transaction_version: 0,
                log_append_time: false,
            };
            self.append_marker(&marker, epoch, now_ms)?.expect("the marker has the producer's own epochs");
        }
        Ok(open.len())
    }
}
