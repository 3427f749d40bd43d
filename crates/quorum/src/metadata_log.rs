//! One replica of the metadata log. A record is appended or fetched, then committed, then loaded. Only loaded records
//! are visible in the image.

mod deletions;
mod inspection;
pub(crate) mod rollback;
mod snapshots;
mod unconfirmed;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use milena_io::{Disk, Rng, SimRng};
use milena_log::{Log, LogConfig, read_topic_id, write_topic_id};
use milena_metadata::{Delta, Image, Loaded, Update, VersionedRecord};
use milena_protocol::messages::AbortTransactionRecord;
use milena_raft::{Address, LogView, Raft, Request, RequestId, Response, Voter, VoterSet};
use milena_records::batches;
use milena_types::{LeaderEpoch, Offset};

use crate::batches::{ControlRecord, MAX_BATCH_BYTES, encode_value};
use crate::checkpoint::CheckpointFile;
use crate::error::QuorumError;
use crate::files::{METADATA_DIR, create_dir, open_segments};
use crate::loader::MetadataLoader;
use crate::options::MetadataLogOptions;
use crate::raft_log::{Now, Outgoing, RaftLog};
use crate::recovery::Recovered;
use crate::replicated_log::ReplicatedLog;
use crate::scrubber::Scrubber;
use crate::{bootstrap, integrity, kept, snapshot};
use inspection::{Inspection, inspect};

/// The lowest and highest supported `kraft.version`.
pub const KRAFT_VERSIONS: (i16, i16) = (0, 1);
/// The metadata topic's id, which is 1.
const METADATA_TOPIC_ID: &str = "AAAAAAAAAAAAAAAAAAAAAQ";

/// The state of a replica's files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogCondition {
    /// A segment or snapshot has damage that is not repaired yet.
    pub is_damaged: bool,
    /// This controller has lost records or started empty, and has not caught up since.
    pub is_incomplete: bool,
    /// The number of voters that an incomplete voter waits for.
    pub awaited_voters: usize,
    /// How often damage or a loss was found, at startup or since.
    pub damage_found: u64,
}

/// The metadata log of a voter or an observer.
pub struct MetadataLog {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    options: MetadataLogOptions,
    raft: RaftLog,
    loader: MetadataLoader,
    scrubber: Scrubber,
    /// The encoded bootstrap records of a new cluster.
    bootstrap: Vec<Vec<u8>>,
    caught_up: bool,
    deletions: deletions::Deletions,
    /// The last epoch in which this replica led and had committed all that precedes its controller's records.
    activated: Option<LeaderEpoch>,
}

impl std::fmt::Debug for MetadataLog {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("MetadataLog").field("dir", &self.dir).field("epoch", &self.epoch()).finish_non_exhaustive()
    }
}

impl MetadataLog {
    /// Opens the metadata log of a formatted directory: loads the newest snapshot, and truncates a torn tail. The only
    /// voter also loads its log, wins the election for the next epoch, and commits the bootstrap records if the log has
    /// none. Any other replica starts with its first [`flush`](Self::flush). `now_ms` is milliseconds since 1970.
    ///
    /// # Errors
    /// [`QuorumError`].
    pub fn open(disk: Arc<dyn Disk>, options: MetadataLogOptions, now_ms: i64) -> Result<Self, QuorumError> {
        let dir = options.metadata_dir.join(METADATA_DIR);
        let local = options.local();
        let is_controller = options.raft.is_controller;
        // Run the read-only checks first, so that their failure changes nothing.
        let mut checkpoint = CheckpointFile::open(Arc::clone(&disk), &options)?;
        let Inspection { range, recovered, is_only_voter, is_damaged, former, committed, election } =
            inspect(&*disk, &dir, &options, &mut checkpoint)?;
        let Recovered { mut loader, voters, bootstrap, snapshots, restart_at, .. } = recovered;
        let mut deletions = deletions::Deletions::default();
        if is_only_voter && restart_at.is_none() {
            // The whole log counts as committed: no other voter can make this one truncate it.
            let start = loader.position.end_offset;
            integrity::replay(&*disk, &dir, &range, start, |batch| {
                loader.load(&dir, batch).map(|it| deletions.add(&it))
            })?;
        }
        kept::cut(&*disk, &dir, &range)?;
        let mut log = open_log(&disk, &dir, &options, now_ms)?;
        align(&mut log, range.end, restart_at)?;

        // A voter fsyncs each write before the next, and before it counts towards a commit.
        let synced_to = if is_only_voter { log.log_end_offset() } else { committed };
        log.rewrite_from(synced_to - 1)?;
        if is_controller {
            // A fetch or a commit acknowledges the log, which a killed process may have left in the page cache.
            log.flush()?;
        }
        let mut log = ReplicatedLog::new(log, snapshots, voters, is_controller);
        if is_damaged || former.as_ref().is_some_and(|former| former.end.is_some()) {
            log.damage.found += 1;
            log.find_kept()?;
            log.append_kept(election.epoch, now_ms)?;
        }
        let mut rng = SimRng::new(options.seed);
        let mut engine = Raft::new(local, options.raft.clone(), election, Box::new(move || rng.next_u64()));
        engine.restore_committed(committed, log.end_before_batch(committed));
        let is_single_node = is_only_voter && loader.images.image().cluster().brokers().all(|it| it.id == local.id);
        // Quick restarts of the only voter must not outrun the clock.
        let may_skip = |age: &Duration| !is_only_voter || age.as_secs() > 1;
        if !is_single_node && let Some(age) = log.age(now_ms).filter(may_skip) {
            engine.skip_epochs(log.end().epoch, age);
        }
        let mut raft = RaftLog::new(engine, log, checkpoint);
        if let Some(former) = former {
            raft.mark_incomplete(former);
        }
        let mut opened = Self {
            disk,
            dir,
            options,
            raft,
            loader,
            scrubber: Scrubber::default(),
            bootstrap,
            caught_up: false,
            deletions,
            activated: None,
        };
        while is_only_voter && opened.active_epoch().is_none() {
            opened.flush(Now { monotonic: Duration::ZERO, wall_ms: now_ms })?;
            opened.load_committed()?;
        }
        Ok(opened)
    }

    /// Once a new leader's log is committed, appends the abort of a transaction that an earlier leader left open, and
    /// the bootstrap records of a new cluster. Once those are committed too, the controller may append.
    fn activate(&mut self) -> Result<(), QuorumError> {
        if !self.engine().is_leader() || self.active_epoch().is_some() || self.loaded_offset() < self.end_offset() {
            return Ok(());
        }
        let mut records = Vec::new();
        if self.loader.images.in_transaction() {
            let reason = Some("A new leader began in the middle of the transaction".into());
            records.push(VersionedRecord::new(AbortTransactionRecord { reason }.into(), 0));
        }
        if !self.image().features().has_metadata_version() {
            records.extend(bootstrap::first_records(&self.bootstrap, self.options.min_insync_replicas)?);
        }
        records.extend(self.skip_producer_ids());
        if records.is_empty() {
            self.activated = Some(self.epoch());
            return Ok(());
        }
        self.raft.append(records.iter().map(encode_value).collect::<Result<_, _>>()?, true)
    }

    /// The epoch that this replica leads, once its controller may append.
    pub fn active_epoch(&self) -> Option<LeaderEpoch> {
        self.activated.filter(|epoch| self.engine().is_leader() && *epoch == self.epoch())
    }

    /// Whether the image has reached a leader's high watermark since the log was opened.
    pub fn has_caught_up(&self) -> bool {
        self.caught_up
    }

    /// Whether this replica is a quorum by itself.
    pub fn is_only_voter(&self) -> bool {
        self.options.is_only_voter(self.voters()) && self.engine().former_log().is_none()
    }

    /// The state of this replica's files.
    pub fn condition(&self) -> LogCondition {
        let damage = &self.raft.log().damage;
        LogCondition {
            is_damaged: damage.offset.is_some() || damage.snapshot.is_some(),
            is_incomplete: self.engine().former_log().is_some(),
            awaited_voters: self.raft.awaited_voters().len(),
            damage_found: damage.found,
        }
    }

    /// Damage in records that are not in the image, and that another replica can supply.
    fn unloaded_damage(&self) -> Option<Offset> {
        self.raft
            .log()
            .damage
            .offset
            .filter(|offset| *offset >= self.loaded_offset() && !self.is_only_voter() && !self.has_failed())
    }

    /// Whether an error has left the log unusable.
    pub fn has_failed(&self) -> bool {
        self.raft.has_failed()
    }

    /// The replica's Raft state.
    pub fn engine(&self) -> &Raft {
        self.raft.engine()
    }

    /// The log as the Raft engine sees it.
    pub fn view(&self) -> &dyn LogView {
        self.raft.log()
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
        self.engine().high_watermark()
    }

    /// The first offset that is not loaded. It is the high watermark after a successful [load](Self::load_committed).
    pub fn loaded_offset(&self) -> Offset {
        self.loader.position.end_offset
    }

    /// The first offset in the log.
    pub fn log_start_offset(&self) -> Offset {
        self.view().start_offset()
    }

    /// The current epoch.
    pub fn epoch(&self) -> LeaderEpoch {
        self.engine().epoch()
    }

    /// The voters at the end of the log.
    pub fn voters(&self) -> &VoterSet {
        self.view().voters()
    }

    /// Whether the unflushed records need more than one batch, so that further appends save no fsync.
    pub fn has_full_batch(&self) -> bool {
        self.raft.unflushed_batches() > 1
    }

    /// The options that the log was opened with.
    pub fn options(&self) -> &MetadataLogOptions {
        &self.options
    }

    /// This replica as a voter set should list it.
    pub fn local_voter(&self) -> Voter {
        Voter {
            key: self.options.local(),
            endpoints: self.options.raft.endpoints.clone(),
            kraft_versions: KRAFT_VERSIONS,
        }
    }

    /// Appends the two control records that raise `kraft.version` and move the static voters into the log.
    ///
    /// # Errors
    /// [`QuorumError::Failed`].
    pub fn raise_kraft_version(&mut self, level: i16, voters: VoterSet) -> Result<(), QuorumError> {
        self.raft.append_control(vec![ControlRecord::KRaftVersion(level), ControlRecord::Voters(voters)])
    }

    /// Appends a voter set, which takes effect with the next flush. It must differ from the current one in one voter,
    /// and the current one must be committed.
    ///
    /// # Errors
    /// [`QuorumError::Failed`].
    pub fn change_voters(&mut self, voters: VoterSet) -> Result<(), QuorumError> {
        self.raft.append_control(vec![ControlRecord::Voters(voters)])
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

    /// Writes and fsyncs the appended records. Then polls the Raft engine, which may advance the high watermark and
    /// queue [outgoing](Self::take_outgoing) messages. Call it after any input, and at the [deadline](Self::next_deadline).
    /// On a [slow disk](Self::on_blocked), the write may be left to the next call, which is then due at once.
    ///
    /// # Errors
    /// The unwritten records are discarded. After [`QuorumError::Log`] for a full disk they may be appended again. Any
    /// other error is fatal, and every later append fails with [`QuorumError::Failed`].
    pub fn flush(&mut self, now: Now) -> Result<(), QuorumError> {
        let loaded = self.loaded_offset();
        if !self.has_failed() {
            self.scrubber.poll(self.raft.log_mut(), loaded, now.monotonic);
        }
        if let Some(offset) = self.unloaded_damage() {
            self.raft.truncate_damaged(offset, loaded, now).map_err(|error| self.raft.fail_load(error))?;
        }
        self.raft.flush(now)
    }

    /// When the next [`flush`](Self::flush) is due, on the monotonic clock.
    pub fn next_deadline(&self) -> Option<Duration> {
        self.unloaded_damage().map_or(self.raft.next_deadline(), |_| Some(Duration::ZERO))
    }

    /// Notes that the caller was busy from `since` until `now`, so that this time is not held against other replicas.
    pub fn on_blocked(&mut self, since: Duration, now: Duration) {
        self.raft.on_blocked(since, now);
    }

    /// Handles another replica's request.
    ///
    /// # Errors
    /// The log has failed, and the request gets no response.
    pub fn on_request(&mut self, now: Now, id: RequestId, request: Request) -> Result<(), QuorumError> {
        self.raft.on_request(now, id, request)
    }

    /// Handles the outcome of the request to `from`. The payload is the response's records or snapshot bytes.
    ///
    /// # Errors
    /// The log has failed.
    pub fn on_response(
        &mut self,
        now: Now,
        from: &Address,
        response: Response,
        payload: &[u8],
    ) -> Result<(), QuorumError> {
        self.remember_replaced_image(&response);
        self.raft.on_response(now, from, response, payload)?;
        let Some(rollback) = self.raft.rollback.take() else { return Ok(()) };
        self.roll_back(rollback, now).map_err(|error| self.raft.fail_load(error))
    }

    /// Gives up leadership, and starts no more elections. Unflushed records are discarded.
    ///
    /// # Errors
    /// The log has failed.
    pub fn resign(&mut self, now: Now) -> Result<(), QuorumError> {
        self.raft.shut_down(now)
    }

    /// Removes and returns the requests and responses to send.
    pub fn take_outgoing(&mut self) -> Vec<Outgoing> {
        self.raft.take_outgoing()
    }

    /// Applies a fetched snapshot and the newly committed batches to the image. Returns the changes to publish, in log
    /// order. There are none up to and including the call in which the replica [catches up](Self::has_caught_up).
    ///
    /// # Errors
    /// [`QuorumError::Replay`] when a committed record contradicts the image, or [`QuorumError::Batch`] when it is
    /// unknown. Every error is fatal.
    pub fn load_committed(&mut self) -> Result<Vec<Update>, QuorumError> {
        let mut updates = Vec::new();
        if !self.raft.is_load_failed() {
            self.load(&mut updates).and_then(|()| self.activate()).map_err(|error| self.raft.fail_load(error))?;
        }
        let is_loaded = self.loaded_offset() >= self.high_watermark();
        self.caught_up |= is_loaded && self.engine().is_caught_up() && self.image().features().has_metadata_version();
        Ok(updates)
    }

    fn load(&mut self, updates: &mut Vec<Update>) -> Result<(), QuorumError> {
        if let Some((id, snapshot)) = self.raft.take_installed() {
            let before = self.loader.load_snapshot(id, snapshot);
            self.compare_with_snapshot(&before)?;
            if self.caught_up {
                let loaded = Loaded { image: self.image().clone(), delta: Delta::between(&before, self.image()) };
                updates.push(Update { loaded, kraft_version: self.kraft_version() });
            }
        }
        let high_watermark = self.high_watermark();
        while self.loader.position.end_offset < high_watermark {
            let offset = self.loader.position.end_offset;
            let bytes = self.raft.log_mut().read_intact(offset, MAX_BATCH_BYTES, true)?.unwrap_or_default();
            if bytes.is_empty() && self.unloaded_damage().is_some() {
                break;
            }
            let valid = batches(&bytes).map_while(Result::ok);
            for batch in valid.take_while(|batch| Offset(batch.next_offset()) <= high_watermark) {
                let loaded = self.loader.load(&self.dir, &batch)?;
                if self.caught_up { updates.extend(loaded) } else { self.deletions.add(&loaded) }
            }
            if self.loader.position.end_offset == offset {
                let reason = format!("it is corrupt, or it contains the high watermark {high_watermark}");
                return Err(QuorumError::Batch { path: self.dir.clone(), offset, reason });
            }
        }
        Ok(())
    }

    /// Closes the log cleanly. Unflushed records are discarded.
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
    let log = open_segments(disk, dir, Arc::new(config), now_ms)?;
    if read_topic_id(&**disk, dir)?.is_none() {
        write_topic_id(&**disk, dir, METADATA_TOPIC_ID)?;
    }
    Ok(log)
}

/// Makes the opened log end where its valid batches do, or restart at a snapshot that is ahead of it.
fn align(log: &mut Log, valid_end: Offset, restart_at: Option<Offset>) -> Result<(), QuorumError> {
    let end = log.log_end_offset();
    if let Some(offset) = restart_at {
        tracing::warn!("the metadata log ends at {end}, before the snapshot at {offset}: truncating it fully");
        log.truncate_fully_and_start_at(offset)?;
    } else if end < valid_end {
        let reason = format!("the log was opened up to {end} only");
        return Err(QuorumError::Batch { path: log.dir().to_owned(), offset: valid_end, reason });
    } else if end > valid_end {
        tracing::warn!("the metadata log has a gap at offset {valid_end}: truncating it there");
        log.truncate_to(valid_end)?;
    }
    Ok(())
}
