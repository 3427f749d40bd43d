//! A hosted partition: its log behind a briefly held lock, and the offsets that readers load without the lock.
//! `replicas` tracks which partitions exist, and the handlers implement requests on them.
//!
//! [`Partition`] itself has the path of a record: appends, reads, the role, the leader's ISR and the offsets. Every
//! other concern is a *view*, a `Copy` struct of references to the partition and to the concern's own state:
//!
//! | View | Concern | Files in `partition/` |
//! |---|---|---|
//! | [`mirror()`](Partition::mirror) | read-only topics, promotions and rejoins | `mirror.rs`, `mirror/cut.rs` |
//! | [`mirror_writer()`](Partition::mirror_writer) | the appends of a mirror's leader | `mirror.rs` |
//! | [`relay()`](Partition::relay) | replication to other racks through the object store | `relay.rs` |
//! | [`tiering()`](Partition::tiering) | tiered storage | `tiering.rs`, `remote_check.rs` |
//! | [`repair()`](Partition::repair) | damaged and lost records | `damage.rs`, `loss.rs` |
//! | [`log_move()`](Partition::log_move) | the future replica in another log directory | `future.rs` |
//! | [`compaction()`](Partition::compaction) | how far the log is compacted | `compacted.rs` |
//! | [`handover()`](Partition::handover) | the possible successors, and the return to the preferred leader | `handover.rs` |
//! | `follower()` | fetch positions and truncation | `follower.rs` |
//! | [`flushes()`](Partition::flushes) | syncs and flushes | `flush.rs`, `syncer.rs` |
//! | `resume_points()` | shorter recoveries | `resume.rs` |
//! | [`checkpoints()`](Partition::checkpoints) | the checkpoints of the log directory | `checkpoints.rs` |
//! | [`space()`](Partition::space) | reservations of disk space | `space.rs` |
//! | [`traffic()`](Partition::traffic) | counters for the metrics | `traffic.rs` |

mod checkpoints;
mod compacted;
mod damage;
mod drain;
mod failure;
mod flush;
mod flusher;
pub(crate) mod follower;
mod future;
mod handover;
mod idle;
mod invariants;
mod leader;
mod loss;
mod memory;
mod mirror;
mod offsets;
mod read;
mod relay;
mod remote_check;
mod removal;
mod resume;
mod role;
mod signal;
mod space;
mod stranded;
mod syncer;
mod tiering;
mod traffic;
mod uncommitted;
mod waiters;

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicUsize, Ordering};
use std::time::Duration;

use arc_swap::{ArcSwap, Guard};
use milena_io::FileOwner;
use milena_isr::ReplicaState;
pub use milena_isr::{CommitTicket, Leadership};
use milena_log::{Appended, Log, LogError, ProducerAppendError, TxnMarker};
use milena_log::{VerificationGuard, VerificationStart};
use milena_metadata::PartitionId;
use milena_protocol::ErrorCode;
use milena_types::{BrokerId, LeaderEpoch, Offset};
use parking_lot::{Mutex, MutexGuard};

use crate::activity::{Activity, TrackedLog};
use crate::directory::Directory;
use crate::floor::Writer;
use crate::settings::PartitionSettings;
pub use crate::topic::TopicIdentity;
pub use checkpoints::CheckpointView;
pub(crate) use compacted::LeaderCompaction;
pub use compacted::{CompactionReport, CompactionView};
pub use damage::RepairView;
pub use drain::Drain;
pub use flush::FlushView;
use flush::Flushes;
pub use flusher::Flusher;
pub use future::{FutureReplica, MoveView};
pub use handover::HandoverView;
pub use leader::{FetchEpochs, FetchRecorded};
pub use memory::{decompression_share, decompressor, may_append_inline};
pub use mirror::{Gap, MAX_FILLER_OFFSETS, MirrorView, MirrorWriter, Visible, push_fillers};
pub use read::{FetchedSlice, Isolation};
pub use relay::{AppendedRange, FULL_OBJECT_BYTES, PendingObject, RelayQueue, RelayView, Relayed, StoredRange};
pub use remote_check::RemoteCheck;
pub use removal::{Deletion, DeletionError};
pub use role::leadership;
pub use signal::Signal;
pub use space::SpaceView;
pub use stranded::StrandedFile;
pub use syncer::AppendBatch;
pub(crate) use syncer::{Journal, sync_jointly};
pub use tiering::{TieredLog, TieringError, TieringView};
pub use traffic::TrafficView;
pub use uncommitted::Uncommitted;
pub use waiters::{DelayedOperation, Interest, Waiter, Waiters, WokenList};

/// Why an append failed. Nothing was written.
#[derive(Debug, thiserror::Error)]
pub enum AppendError {
    /// This broker does not lead the partition, or not in the writer's leader epoch.
    #[error("this broker is not the leader")]
    NotLeader,
    /// The ISR is smaller than `min.insync.replicas`.
    #[error("the ISR is smaller than min.insync.replicas")]
    NotEnoughReplicas,
    /// The topic is a mirror or frozen.
    #[error("the topic is read-only")]
    ReadOnly,
    /// The log can't be written.
    #[error(transparent)]
    Log(#[from] LogError),
}

/// Notified when the high watermark advances outside of an append, a flush fails, the leader changes, or the partition
/// is removed.
pub trait CommitListener: Send + Sync {
    /// Called when the partition's commit status may have changed. Returns false to unsubscribe.
    fn committed(&self) -> bool;
}

/// This broker's replica of a partition.
pub struct Partition {
    /// The partition's topic.
    pub topic: Arc<TopicIdentity>,
    /// The partition index.
    pub index: i32,
    /// Grows in the order in which partitions are opened, so sorting by it is deterministic.
    pub sequence: usize,
    directory: ArcSwap<Directory>,
    log: TrackedLog,
    /// Held from reading a LogAppendTime until its batches are appended. Lock it before `log`.
    stamping: Mutex<()>,
    /// When the end of the log was last known to be in the page cache, ms since 1970.
    cached_ms: AtomicI64,
    /// The role and the ISR. Lock it after `log`.
    state: Mutex<ReplicaState>,
    role: role::PublishedRole,
    offsets: offsets::PublishedOffsets,
    tail: uncommitted::UncommittedTail,
    /// A DeleteRecords request may be waiting for the followers' log start offsets. Changes under `state`'s lock.
    is_deleting_records: AtomicBool,
    settings: ArcSwap<PartitionSettings>,
    retired: AtomicBool,
    /// Retired because other brokers have taken over.
    reassigned: AtomicBool,
    write_failures: failure::WriteFailures,
    waiters: Waiters,
    flusher: Arc<Flusher>,
    listeners: Mutex<Vec<Arc<dyn CommitListener>>>,

    // Each of these is the state of the view with the same name.
    mirror: mirror::MirrorState,
    relay: relay::RelayState,
    pub(crate) tiering: tiering::TieringState,
    repair: damage::RepairState,
    log_move: future::MoveState,
    compaction: compacted::CompactionState,
    flushes: Flushes,
    checkpoints: checkpoints::StaleCheckpoints,
    traffic: traffic::TrafficState,
}

impl Partition {
    /// Creates broker `node_id`'s replica over an open log, as a follower without a leader. `high_watermark` is the
    /// checkpointed one.
    pub(crate) fn new(
        topic: Arc<TopicIdentity>,
        index: i32,
        directory: Arc<Directory>,
        (mut log, high_watermark): (Log, Offset),
        node_id: BrokerId,
        settings: Arc<PartitionSettings>,
        flusher: &Arc<Flusher>,
    ) -> Self {
        static OPENED: AtomicUsize = AtomicUsize::new(1);

        Self {
            traffic: traffic::TrafficState::new(&flusher.metrics, &topic.name),
            topic,
            index,
            sequence: OPENED.fetch_add(1, Ordering::Relaxed),
            directory: ArcSwap::new(directory),
            log_move: future::MoveState::default(),
            stamping: Mutex::default(),
            cached_ms: AtomicI64::new(0),
            state: Mutex::new(ReplicaState::new(node_id)),
            role: role::PublishedRole::new(),
            mirror: mirror::MirrorState::new(),
            offsets: offsets::PublishedOffsets::new(&mut log, high_watermark),
            tail: uncommitted::UncommittedTail::new(),
            relay: relay::RelayState::new(settings.has_relay),
            tiering: tiering::TieringState::new(),
            is_deleting_records: AtomicBool::new(false),
            compaction: compacted::CompactionState::new(),
            repair: damage::RepairState::default(),
            checkpoints: checkpoints::StaleCheckpoints::default(),
            settings: ArcSwap::new(settings),
            retired: AtomicBool::new(false),
            reassigned: AtomicBool::new(false),
            write_failures: failure::WriteFailures::default(),
            waiters: Waiters::default(),
            flushes: Flushes::new(&log),
            flusher: Arc::clone(flusher),
            listeners: Mutex::default(),
            log: TrackedLog::new(log),
        }
    }

    /// Appends whole batches, assigns their offsets in place, and wakes waiting fetches. The records may be
    /// acknowledged once [`commit_status`](Self::commit_status) accepts the ticket. Batches that fail the idempotent
    /// producer checks are skipped. `guards`, from [`begin_verification`](Self::begin_verification), has a guard at the
    /// index of each batch that begins a transaction.
    ///
    /// # Errors
    /// When the append fails. None of the batches is in the log then.
    pub fn append_as_leader(
        self: &Arc<Self>,
        batches: &mut [&mut [u8]],
        guards: &[Option<VerificationGuard>],
        now_ms: i64,
    ) -> Result<(Appended, CommitTicket), AppendError> {
        let bytes = batches.iter().map(|batch| batch.len()).sum();
        let admit = |_: &Log| {
            // A drain ends only after the resignation, so in this order an append sees one of the two.
            if self.role.is_handing_over() || self.role.has_resigned() {
                return Err(AppendError::NotLeader);
            }
            self.mirror().check_writable()
        };
        let append = |log: &mut Log, leader_epoch| log.append(batches, guards, leader_epoch, now_ms);

        let result = self.append_with(Writer::Producer, bytes, admit, append);
        if let Ok((appended, _)) = &result {
            self.traffic().count_appended(batches, appended);
        }
        result
    }

    /// The LogAppendTime, in ms, for batches appended while the guard is held. The guard keeps the log's timestamps in
    /// order.
    pub fn append_time(&self) -> (MutexGuard<'_, ()>, i64) {
        (self.stamping.lock(), self.flusher.now_ms())
    }

    /// Appends a batch from the coordinator that was loaded in `leader_epoch`. A batch that begins a transaction needs
    /// the guard from [`begin_verification`](Self::begin_verification).
    ///
    /// # Errors
    /// As `append_as_leader`, and under min ISR.
    pub fn append_as_coordinator(
        self: &Arc<Self>,
        batch: &mut [u8],
        guard: Option<VerificationGuard>,
        leader_epoch: LeaderEpoch,
        now_ms: i64,
    ) -> Result<(Appended, CommitTicket), AppendError> {
        self.check_min_isr().map_err(|_| AppendError::NotEnoughReplicas)?;

        let bytes = batch.len();
        let admit = |_: &Log| self.require_epoch(leader_epoch);
        let append = |log: &mut Log, epoch| log.append_as_coordinator(batch, guard, epoch, now_ms);

        let result = self.append_with(Writer::Cluster, bytes, admit, append);
        if let Ok((appended, _)) = &result {
            self.traffic().count_appended(&[batch], appended);
        }
        result
    }

    /// Starts verifying a transaction with its coordinator, which must precede its first batch. Pass the guard with
    /// that batch. Returns `None` when the transaction is already open in this partition.
    ///
    /// # Errors
    /// [`ProducerAppendError::InvalidProducerEpoch`] when the producer has written here in a later epoch.
    pub fn begin_verification(
        &self,
        start: &VerificationStart,
    ) -> Result<Option<VerificationGuard>, ProducerAppendError> {
        self.log.lock().begin_verification(start)
    }

    /// Appends the marker that ends a transaction. With `leader_epoch`, only in that epoch. A mirror
    /// acknowledges it without a write: its transactions are the source's, whatever their producer ids.
    ///
    /// # Errors
    /// As [`append_as_coordinator`](Self::append_as_coordinator). The inner error says why the marker may not be written.
    pub fn append_marker(
        self: &Arc<Self>,
        marker: &TxnMarker,
        leader_epoch: Option<LeaderEpoch>,
        now_ms: i64,
    ) -> Result<Result<CommitTicket, ProducerAppendError>, AppendError> {
        if let Some(ticket) = self.mirror().skip_marker() {
            return Ok(Ok(ticket));
        }
        self.check_min_isr().map_err(|_| AppendError::NotEnoughReplicas)?;

        let admit = |_: &Log| {
            if let Some(epoch) = leader_epoch {
                self.require_epoch(epoch)?;
            }
            self.mirror().check_takes_markers()
        };
        let append = |log: &mut Log, epoch| {
            let appended = log.append_marker(marker, epoch, now_ms)?;
            if appended.is_ok() && self.settings().syncs_markers {
                self.flushes.await_sync_of(log);
            }
            Ok(appended)
        };

        let (appended, ticket) = self.append_with(Writer::Cluster, 0, admit, append)?;
        Ok(appended.map(|_| ticket))
    }

    fn require_epoch(&self, epoch: LeaderEpoch) -> Result<(), AppendError> {
        if epoch == self.leader_epoch() { Ok(()) } else { Err(AppendError::NotLeader) }
    }

    /// The steps that all appends of a leader share. `admit` runs under the log's lock, once this broker is known to
    /// lead. `bytes` is the size of the batches, or 0 if `append` builds them, as it does markers and fillers.
    fn append_with<T>(
        self: &Arc<Self>,
        writer: Writer,
        bytes: usize,
        admit: impl FnOnce(&Log) -> Result<(), AppendError>,
        append: impl FnOnce(&mut Log, LeaderEpoch) -> Result<T, LogError>,
    ) -> Result<(T, CommitTicket), AppendError> {
        // The role changes only under this lock, so it holds until the records are in the log.
        let mut log = self.log.lock();
        if self.is_retired() {
            return Err(LogError::Poisoned { dir: log.dir().to_owned() }.into());
        }
        let directory = self.directory();
        directory.check_online()?;
        let leader_epoch = self.leader_epoch();
        if !self.is_leader() {
            return Err(AppendError::NotLeader);
        }

        admit(&log)?;
        self.checkpoints().check_current(&log)?;
        directory.check_space(writer, &self.topic.name, bytes)?;

        // The relay learns the size of markers and fillers from the growth of the log.
        let size_before = (bytes == 0 && self.relay().is_enabled()).then(|| log.size());
        let appended = append(&mut log, leader_epoch).inspect_err(|error| self.append_failed(&log, error))?;

        // The relay comes first, so that a follower that sees the new log end also sees which records are held.
        let is_held_by_relay = self.relay().on_append(self, &log, writer, bytes, size_before);
        self.offsets.publish_end(&log);
        let ticket = CommitTicket { leader_epoch, end_offset: log.log_end_offset() };
        let after = self.after_append(&mut log);
        drop(directory);
        drop(log);

        self.flushes().request_due(&after);
        self.append_succeeded();

        // Unless the high watermark has moved, only followers can use the new records, and none while they are held.
        if after.moved {
            self.waiters.wake();
        } else if !is_held_by_relay {
            self.waiters.wake_for(Interest::Append);
        }

        // The broker looks for followers that hold up a commit only in the listed partitions.
        if self.role.high_watermark_limit() < ticket.end_offset {
            self.list_as_uncommitted();
        }
        Ok((appended, ticket))
    }

    /// The topic id and the index.
    pub fn id(&self) -> PartitionId {
        (self.topic.id, self.index)
    }

    /// The partition's log directory.
    pub fn directory(&self) -> Guard<Arc<Directory>> {
        self.directory.load()
    }

    #[inline]
    fn check_online(&self) -> Result<(), LogError> {
        self.directory().check_online()
    }

    /// Has the periodic tasks visit the partition whenever its log has been locked.
    pub(crate) fn register(&self, activity: &Arc<Activity>) {
        self.log.register(activity, self.id());
    }

    /// Locks the log for a reader that visits all partitions, and leaves an idle one idle.
    pub fn observe_log(&self) -> impl Deref<Target = Log> {
        self.log.observe()
    }

    /// The log's mutex, for callers that lock it repeatedly. Such a lock leaves an idle partition idle, so a caller
    /// that has changed the log must [lock](Self::log) it once more.
    pub(crate) fn log_mutex(&self) -> &Mutex<Log> {
        self.log.untracked()
    }

    /// Locks the log to read it, unless that takes longer than `timeout`. An idle partition stays idle.
    pub fn try_log_for(&self, timeout: Duration) -> Option<impl Deref<Target = Log>> {
        self.log_mutex().try_lock_for(timeout)
    }

    /// As [`try_log_for`](Self::try_log_for), with a deadline of the real clock.
    pub fn try_log_until(&self, deadline: std::time::Instant) -> Option<impl Deref<Target = Log>> {
        self.log_mutex().try_lock_until(deadline)
    }

    /// Whether a thread holds the log's lock.
    pub fn is_log_locked(&self) -> bool {
        self.log_mutex().is_locked()
    }

    /// Locks the log to read it. For infrequent operations.
    pub fn log(&self) -> impl Deref<Target = Log> {
        self.log.lock()
    }

    /// Locks the log to change it. Only [`removal`] removes records.
    pub(crate) fn log_mut(&self) -> MutexGuard<'_, Log> {
        self.log.lock()
    }

    /// Rolls the segment with this base offset, if it is still the active one of a leader.
    ///
    /// # Errors
    /// The errors of the log.
    pub fn roll_segment(self: &Arc<Self>, base: Offset) -> Result<(), LogError> {
        let mut log = self.log.lock();
        if self.is_retired() || !self.is_leader() {
            return Ok(());
        }
        self.check_online()?;

        log.roll_below(base + 1, self.flusher.now_ms()).inspect_err(|error| self.note_error(error))?;
        drop(log);

        self.flushes().flush_finished_soon();
        Ok(())
    }

    /// Applies new settings.
    pub fn set_settings(self: &Arc<Self>, settings: Arc<PartitionSettings>) {
        let mut log = self.log.lock();
        log.set_config(Arc::clone(&settings.log));
        self.publish_log_start(&mut log);
        if let Some(future) = self.log_move().future() {
            future.log_mut().set_config(Arc::clone(&settings.log));
        }

        // Appends read the mirror's and the relay's state under the log's lock, so both change under it.
        let before = self.settings.swap(Arc::clone(&settings));
        self.mirror().publish_read_only();
        if before.has_relay != settings.has_relay {
            self.relay().reset(&log);
            self.waiters.wake();
        }
        drop(log);

        if before.log.tiered && !settings.log.tiered {
            // The epoch checkpoint still covers the remote records.
            self.flushes().flush_finished_soon();
        }
        if before.min_isr != settings.min_isr {
            // The ISR is the same, but the limit that it sets for the high watermark must be computed again.
            self.change_leader(|_, _| ());
        }
        self.tiering().lead_if_untiered();
    }

    /// The current settings.
    #[inline]
    pub fn settings(&self) -> Guard<Arc<PartitionSettings>> {
        self.settings.load()
    }

    /// Marks the partition as removed: appends fail, and waiters and listeners are notified.
    pub fn retire(&self) {
        // Appends check the flag under this lock, so none is in progress once it is set.
        let log = self.log.lock();
        self.retired.store(true, Ordering::Release);
        drop(log);

        self.directory().health.conditions.forget(self.id());
        self.traffic().end_hosting();
        self.waiters.wake();
        self.notify_commit_listeners();
    }

    /// Like [`retire`](Self::retire), for a partition that lives on on other brokers.
    pub fn retire_reassigned(&self) {
        self.reassigned.store(true, Ordering::Release);
        self.retire();
    }

    /// Whether the partition has been removed.
    #[inline]
    pub fn is_retired(&self) -> bool {
        self.retired.load(Ordering::Acquire)
    }

    /// The error code for requests to a removed partition.
    pub fn retired_error(&self) -> ErrorCode {
        if self.directory().is_offline() {
            ErrorCode::KAFKA_STORAGE_ERROR
        } else if self.reassigned.load(Ordering::Acquire) {
            ErrorCode::NOT_LEADER_OR_FOLLOWER
        } else {
            ErrorCode::UNKNOWN_TOPIC_OR_PARTITION
        }
    }

    /// The error code for a failed read or write. The partition's removal takes precedence over a storage error.
    pub fn failure_error(&self) -> ErrorCode {
        if self.is_retired() { self.retired_error() } else { ErrorCode::KAFKA_STORAGE_ERROR }
    }

    /// The error code for a failed append.
    pub fn append_error(&self, error: &AppendError) -> ErrorCode {
        match error {
            AppendError::NotLeader => ErrorCode::NOT_LEADER_OR_FOLLOWER,
            AppendError::NotEnoughReplicas | AppendError::ReadOnly => ErrorCode::NOT_ENOUGH_REPLICAS,
            AppendError::Log(_) => self.failure_error(),
        }
    }

    /// Registers a commit listener. Earlier commits are not reported, so check the partition after this call.
    pub fn add_listener(&self, listener: Arc<dyn CommitListener>) {
        self.listeners.lock().push(listener);
    }

    /// Notifies the listeners that the commit status may have changed outside of an append.
    fn notify_commit_listeners(&self) {
        let registered = self.listeners.lock();
        if registered.is_empty() {
            return;
        }
        let listeners = registered.clone();
        drop(registered);

        for listener in &listeners {
            let stays_subscribed = listener.committed();
            if !stays_subscribed {
                self.listeners.lock().retain(|other| !Arc::ptr_eq(listener, other));
            }
        }
    }

    /// The requests that wait for this partition to change.
    pub fn waiters(&self) -> &Waiters {
        &self.waiters
    }
}

impl FileOwner for Partition {
    fn unreadable(&self, source: std::io::Error) {
        tracing::error!(partition = %self, error = %source, "records can't be sent");
        self.note_error(&LogError::Io { operation: "sending from", path: self.log().dir().to_owned(), source });
    }
}

impl fmt::Display for Partition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.topic.name, self.index)
    }
}

impl fmt::Debug for Partition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Partition({self})")
    }
}
