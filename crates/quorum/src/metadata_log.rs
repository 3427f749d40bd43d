//! The metadata log of a single-node quorum. A record is appended, then flushed and committed, then loaded. Only loaded
//! records are visible in the image.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use milena_io::Disk;
use milena_log::{Log, LogConfig, OpenParams, read_topic_id, write_topic_id};
use milena_metadata::{Image, Update, VersionedRecord};
use milena_protocol::messages::AbortTransactionRecord;
use milena_raft::{Event, Quorum, ReplicaKey, Voter, VoterEndpoint, VoterSet};
use milena_records::batches;
use milena_types::{LeaderEpoch, Offset};

use crate::batches::{ControlRecord, encode_value};
use crate::error::QuorumError;
use crate::files::{METADATA_DIR, create_dir};
use crate::loader::MetadataLoader;
use crate::options::MetadataLogOptions;
use crate::raft_log::{RaftLog, read_election};
use crate::recovery::{self, Recovered};
use crate::retention::{self, RetentionLimits};
use crate::snapshot::{self, QuorumRecords, SnapshotId};
use crate::{bootstrap, integrity};

/// The lowest and highest supported `kraft.version`.
pub const KRAFT_VERSIONS: (i16, i16) = (0, 1);
/// The metadata topic's id, which is 1.
const METADATA_TOPIC_ID: &str = "AAAAAAAAAAAAAAAAAAAAAQ";

/// The metadata log of the leader of a single-node quorum.
pub struct MetadataLog {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    options: MetadataLogOptions,
    raft: RaftLog,
    loader: MetadataLoader,
}

impl std::fmt::Debug for MetadataLog {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("MetadataLog").field("dir", &self.dir).field("epoch", &self.epoch()).finish_non_exhaustive()
    }
}

impl MetadataLog {
    /// Opens the metadata log of a formatted directory and makes this node its leader. Loads the newest snapshot and
    /// the log, truncates a torn tail, wins the election for the next epoch, and commits the bootstrap records if the
    /// log has none. `now_ms` is milliseconds since 1970.
    ///
    /// # Errors
    /// [`QuorumError`]; [`QuorumError::NotTheOnlyVoter`] when the quorum has other voters.
    pub fn open(disk: Arc<dyn Disk>, options: MetadataLogOptions, now_ms: i64) -> Result<Self, QuorumError> {
        let dir = options.metadata_dir.join(METADATA_DIR);
        let local = ReplicaKey { id: options.node_id, directory_id: options.directory_id };
        // Run the read-only checks first, so that their failure changes nothing.
        let range = integrity::check(&*disk, &dir)?;
        let Recovered { loader, bootstrap, restart_at } = recovery::load(&*disk, &options.metadata_dir, &dir, &range)?;
        let voters = loader.voters.clone().unwrap_or_else(|| options.static_voters.clone());
        if !voters.is_only_voter(local) {
            return Err(not_the_only_voter(local, &voters));
        }
        let stored = read_election(&*disk, &dir)?;
        let mut log = open_log(&disk, &dir, &options, now_ms)?;
        if let Some(offset) = restart_at {
            let end = log.log_end_offset();
            tracing::warn!("the metadata log ends at {end}, before the snapshot at {offset}: truncating it fully");
            log.truncate_fully_and_start_at(offset)?;
        } else if log.log_end_offset() != range.end {
            let reason = format!("the log was opened up to {} only", log.log_end_offset());
            return Err(QuorumError::Batch { path: dir, offset: range.end, reason });
        }
        let mut raft = RaftLog::new(disk.clone(), dir.clone(), log, Quorum::new(local, voters));
        let mut first_records = Vec::new();
        if loader.voters_unlogged {
            first_records.push(ControlRecord::KRaftVersion(loader.kraft_version));
            first_records.extend(loader.voters.clone().map(ControlRecord::Voters));
        }
        let start = Event::Start { stored, log_epoch: range.epoch.max(loader.position.epoch) };
        raft.elect(start, local.id, loader.kraft_version, first_records)?;
        let mut opened = Self { disk, dir, options, raft, loader };
        opened.activate(&bootstrap, now_ms)?;
        Ok(opened)
    }

    /// Commits a new leader's first records: its LeaderChange, the abort of a transaction that an earlier leader left
    /// open, and the bootstrap records of a new cluster.
    fn activate(&mut self, bootstrap: &[Vec<u8>], now_ms: i64) -> Result<(), QuorumError> {
        if self.loader.images.in_transaction() {
            let reason = Some("A new leader began in the middle of the transaction".into());
            self.append(&[VersionedRecord::new(AbortTransactionRecord { reason }.into(), 0)])?;
        }
        if !self.image().features().has_metadata_version() {
            self.append(&bootstrap::first_records(bootstrap, self.options.min_insync_replicas)?)?;
        }
        self.flush(now_ms)?;
        self.load_committed().map(drop)
    }

    /// The log directory that holds the metadata log.
    pub fn metadata_dir(&self) -> &Path {
        &self.options.metadata_dir
    }

    /// The image of the committed records that were loaded.
    pub fn image(&self) -> &Image {
        self.loader.images.image()
    }

    /// The committed level of `kraft.version`.
    pub fn kraft_version(&self) -> i16 {
        self.loader.kraft_version
    }

    /// Offset of the next appended record.
    pub fn end_offset(&self) -> Offset {
        self.raft.end_offset()
    }

    /// The first uncommitted offset.
    pub fn high_watermark(&self) -> Offset {
        self.raft.high_watermark()
    }

    /// The first offset in the log.
    pub fn log_start_offset(&self) -> Offset {
        self.raft.log().log_start_offset()
    }

    /// The epoch this node leads.
    pub fn epoch(&self) -> LeaderEpoch {
        self.raft.epoch()
    }

    /// The voters.
    pub fn voters(&self) -> &VoterSet {
        self.raft.voters()
    }

    /// Whether the unflushed records need more than one batch, so that further appends save no fsync.
    pub fn has_full_batch(&self) -> bool {
        self.raft.unflushed_batches() > 1
    }

    /// Appends the two control records that raise `kraft.version`. Once they are committed, the log records the voter
    /// set: this node alone, with these endpoints.
    ///
    /// # Errors
    /// [`QuorumError::Failed`].
    pub fn raise_kraft_version(&mut self, level: i16, endpoints: Vec<VoterEndpoint>) -> Result<(), QuorumError> {
        let key = ReplicaKey { id: self.options.node_id, directory_id: self.options.directory_id };
        let voters = VoterSet::new([Voter { key, endpoints, kraft_versions: KRAFT_VERSIONS }]);
        self.raft.append_control(vec![ControlRecord::KRaftVersion(level), ControlRecord::Voters(voters)])
    }

    /// Appends records to one batch, so that they are committed atomically. Does no I/O. The caller must have checked
    /// that they apply to the image of all earlier records.
    ///
    /// # Errors
    /// [`QuorumError::TooLarge`], [`QuorumError::Encode`] or [`QuorumError::Failed`]. Nothing was appended.
    pub fn append(&mut self, records: &[VersionedRecord<'_>]) -> Result<(), QuorumError> {
        self.raft.append(records.iter().map(encode_value).collect::<Result<_, _>>()?, true)
    }

    /// Appends any number of records, split into batches as needed. After a crash only a prefix of them may remain.
    ///
    /// # Errors
    /// As [`append`](Self::append), except that no number of records is too large.
    pub fn append_split(&mut self, records: &[VersionedRecord<'_>]) -> Result<(), QuorumError> {
        self.raft.append(records.iter().map(encode_value).collect::<Result<_, _>>()?, false)
    }

    /// Writes and fsyncs the appended records, which lets the Raft engine advance the high watermark.
    ///
    /// # Errors
    /// The records above the high watermark are discarded. After [`QuorumError::Log`] for a full disk they may be
    /// appended again. Any other error is fatal, and every later append fails with [`QuorumError::Failed`].
    pub fn flush(&mut self, now_ms: i64) -> Result<(), QuorumError> {
        self.raft.flush(now_ms)
    }

    /// Applies the newly committed batches to the image, and returns the changes to publish, in log order.
    ///
    /// # Errors
    /// [`QuorumError::Replay`] when a committed record contradicts the image. This is fatal.
    pub fn load_committed(&mut self) -> Result<Vec<Update>, QuorumError> {
        let mut updates = Vec::new();
        while let Some(bytes) = self.raft.take_committed() {
            let batch = batches(&bytes).next().and_then(Result::ok).expect("this process built the batch");
            updates.extend(self.loader.load(&self.dir, &batch).map_err(|error| self.raft.fail(error))?);
        }
        if let Some(voters) = self.loader.voters.as_ref().filter(|voters| *voters != self.raft.voters()) {
            self.raft.change_voters(voters.clone());
        }
        Ok(updates)
    }

    /// Writes a snapshot if the records loaded since the last one have reached the size or age limit.
    ///
    /// # Errors
    /// [`QuorumError`] when the snapshot could not be written; the log is not affected.
    pub fn maybe_snapshot(&mut self, now_ms: i64) -> Result<Option<SnapshotId>, QuorumError> {
        let (bytes, interval) = (self.loader.bytes_since_snapshot, self.options.snapshot_max_interval_ms);
        let age = self.loader.oldest_unsnapshotted.map_or(0, |oldest| now_ms.saturating_sub(oldest));
        let due = bytes >= self.options.snapshot_max_bytes || (interval > 0 && age >= interval);
        if !due || bytes == 0 || self.loader.images.in_transaction() {
            return Ok(None);
        }
        self.snapshot(now_ms).map(Some)
    }

    /// Writes a snapshot of the image, and removes snapshots beyond the retention limits.
    ///
    /// # Errors
    /// As [`maybe_snapshot`](Self::maybe_snapshot).
    pub fn snapshot(&mut self, now_ms: i64) -> Result<SnapshotId, QuorumError> {
        let id = self.loader.position;
        assert!(id.end_offset <= self.high_watermark(), "snapshot {id:?} holds uncommitted records");
        let quorum = QuorumRecords {
            last_contained_log_timestamp: self.image().provenance().last_contained_timestamp,
            kraft_version: self.loader.kraft_version,
            voters: self.loader.voters.clone(),
        };
        let values = self.image().records().map(|record| encode_value(&record));
        snapshot::write(&*self.disk, &self.dir, id, &quorum, values, now_ms)?;
        self.loader.bytes_since_snapshot = 0;
        self.loader.oldest_unsnapshotted = None;
        let limits = RetentionLimits { bytes: self.options.retention_bytes, ms: self.options.retention_ms };
        retention::clean(&*self.disk, &self.dir, self.raft.log().size(), limits, now_ms)?;
        Ok(id)
    }

    /// Resigns leadership and closes the log cleanly. Unflushed records are discarded.
    ///
    /// # Errors
    /// [`QuorumError`] when the log cannot be closed. Committed records are still on disk.
    pub fn close(self) -> Result<(), QuorumError> {
        self.raft.close()
    }
}

/// Opens or creates the segments in `dir`, truncates a torn tail, and removes leftover files.
fn open_log(disk: &Arc<dyn Disk>, dir: &Path, options: &MetadataLogOptions, now_ms: i64) -> Result<Log, QuorumError> {
    create_dir(&**disk, dir)?;
    snapshot::remove_leftovers(&**disk, dir)?;
    let config =
        LogConfig { segment_bytes: options.segment_bytes, segment_ms: options.segment_ms, ..LogConfig::default() };
    let params = OpenParams {
        clean: false,
        recovery_point: Offset::ZERO,
        log_start_offset: Offset::ZERO,
        cleaned_to: Offset::ZERO,
        now_ms,
    };
    let (log, recovery) = Log::open(disk.clone(), dir, Arc::new(config), params)?;
    if let Some(offset) = recovery.truncated_at {
        let reason = recovery.reason.as_deref().unwrap_or("the batch is incomplete");
        tracing::warn!("{}: truncated {} bytes at offset {offset}: {reason}", dir.display(), recovery.bytes_truncated);
    }
    if read_topic_id(&**disk, dir)?.is_none() {
        write_topic_id(&**disk, dir, METADATA_TOPIC_ID)?;
    }
    Ok(log)
}

fn not_the_only_voter(local: ReplicaKey, voters: &VoterSet) -> QuorumError {
    let ids: Vec<String> = voters.iter().map(|voter| voter.key.id.to_string()).collect();
    QuorumError::NotTheOnlyVoter {
        node_id: local.id,
        directory_id: local.directory_id.to_string(),
        voters: ids.join(", "),
    }
}
