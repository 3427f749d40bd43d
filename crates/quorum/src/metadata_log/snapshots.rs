//! Takes snapshots of the committed image. The file can be written on another thread while the log goes on.

use std::sync::Arc;

use super::MetadataLog;
use crate::batches::encode_value;
use crate::error::QuorumError;
use crate::retention::RetentionLimits;
use crate::snapshot::{self, QuorumRecords, SnapshotId};

impl MetadataLog {
    /// Whether the records loaded since the last snapshot have reached the size or age limit, or a snapshot would
    /// replace damaged files.
    pub fn is_snapshot_due(&self, now_ms: i64) -> bool {
        let (bytes, interval) = (self.loader.bytes_since_snapshot, self.options.snapshot_max_interval_ms);
        let age = self.loader.oldest_unsnapshotted.map_or(0, |oldest| now_ms.saturating_sub(oldest));
        let due = bytes >= self.options.snapshot_max_bytes || (interval > 0 && age >= interval);
        let is_settled = !self.loader.images.in_transaction() && !self.raft.is_load_failed();
        let repairs =
            self.raft.log().needs_snapshot(self.loaded_offset()) && self.image().features().has_metadata_version();
        (repairs || (due && bytes > 0 && self.caught_up)) && is_settled && !self.raft.log().is_downloading()
    }

    /// A job that writes a snapshot of the current image. Run one at a time, and pass its result to
    /// [`finish_snapshot`](Self::finish_snapshot). Its failure does not affect the log.
    pub fn begin_snapshot(&self, now_ms: i64) -> impl FnOnce() -> Result<SnapshotId, QuorumError> + Send + use<> {
        let id = self.loader.position;
        assert!(id.end_offset <= self.high_watermark(), "snapshot {id:?} holds uncommitted records");
        let (disk, dir, image) = (Arc::clone(&self.disk), self.dir.clone(), self.image().clone());
        let quorum = QuorumRecords {
            last_contained_log_timestamp: image.provenance().last_contained_timestamp,
            kraft_version: self.loader.kraft_version,
            voters: self.loader.voters.clone(),
        };
        move || {
            let values = image.records().map(|record| encode_value(&record));
            snapshot::write(&*disk, &dir, id, &quorum, values, now_ms).map(|()| id)
        }
    }

    /// Adopts a written snapshot, and removes the files that are damaged or beyond the retention limits.
    ///
    /// # Errors
    /// When a file cannot be removed.
    pub fn finish_snapshot(&mut self, id: SnapshotId, now_ms: i64) -> Result<(), QuorumError> {
        self.loader.bytes_since_snapshot = 0;
        self.loader.oldest_unsnapshotted = None;
        let limits = RetentionLimits { bytes: self.options.retention_bytes, ms: self.options.retention_ms };
        // The only voter keeps its log, because nothing else could replace a snapshot that turns out to be corrupt.
        if self.raft.log_mut().add_snapshot(id, limits, now_ms)? && !self.is_only_voter() {
            self.raft.log_mut().trim()?;
        }
        self.raft.log_mut().drop_damaged(id, now_ms)
    }

    /// Takes a snapshot on this thread.
    ///
    /// # Errors
    /// When it cannot be written; the log is not affected.
    pub fn snapshot(&mut self, now_ms: i64) -> Result<SnapshotId, QuorumError> {
        let id = self.begin_snapshot(now_ms)()?;
        self.finish_snapshot(id, now_ms).map(|()| id)
    }
}
