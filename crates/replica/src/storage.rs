//! The broker's log directories: placing, opening, checkpointing and deleting partitions. The metadata determines which
//! partitions exist.
//!
//! Checkpoints identify partitions without topic ids. A deleted topic's lines are therefore removed before a new topic
//! of the same name is created, so that the new topic does not inherit them. Otherwise the next periodic checkpoint
//! removes them, so a deletion need not rewrite the lines of all other topics.
//!
//! Shutdown order, chosen so that a crash at any point is detected: close and fsync every log, write the checkpoints,
//! write the clean-shutdown marker, release the locks.

mod background_flush;
mod checkpoints;
mod deferred;
mod incomplete;
mod lock;
mod marks;
mod moves;
mod open;
mod placement;
mod tiering;
mod truncation;
mod unassigned;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use milena_io::{Disk, Rng};
use milena_log::{Checkpoint, DirKind, Log, LogDirectory, LogError, OpenParams, PartitionDirName};
use milena_metadata::{Image, directory_lost};
use milena_protocol::{ErrorCode, Uuid};
use milena_runtime::Env;
use milena_types::{BrokerEpoch, BrokerId, Offset};
use parking_lot::Mutex;

use crate::conditions::Conditions;
use crate::directory::{Directory, DirectoryHealth};
use crate::leaderless::LeaderlessLogs;
use crate::mover::Mover;
use crate::partition::{Flusher, Leadership, Partition, TopicIdentity};
use crate::replicas::Replicas;
use crate::settings::PartitionSettings;
use checkpoints::Checkpointed;
use marks::EvidenceState;
pub use moves::MoveRequest;
pub use open::{OpenReport, Opened};
pub use placement::{AssignedReplica, DirectoryAssignment, EVERY_DIRECTORY};
pub(crate) use truncation::TruncationRequest;

/// After this time, a pass deletes its remaining files at full speed, because checkpoints and flushes wait behind it.
const MAX_BACKGROUND_DELETION_MS: i64 = 2_000;

/// Above this many new or unflushed partitions the whole file system is synced instead, because their fsyncs would take
/// seconds.
const MAX_SEPARATE_FSYNCS: usize = 100;

/// All log directories.
pub struct Storage {
    disk: Arc<dyn Disk>,
    env: Env,
    node_id: BrokerId,
    flusher: Arc<Flusher>,
    mover: Arc<Mover>,
    directories: Vec<Arc<Directory>>,
    health: Arc<DirectoryHealth>,
    evidence: Mutex<EvidenceState>,
    leaderless: LeaderlessLogs,
    deletions: Mutex<Vec<Deletion>>,
    /// New partitions whose directory entries and topic ids are not fsynced yet.
    created: Mutex<Vec<PathBuf>>,
    checkpointed: Mutex<Checkpointed>,
    /// The replicas that wait for space, by topic id and index.
    deferred: Mutex<BTreeMap<(Uuid, i32), deferred::Deferred>>,
    /// The ids of the topics that were deleted before the logs were opened.
    deleted_topics: Mutex<BTreeSet<String>>,
    /// Partitions that could not be created or take their role, by topic id and index.
    missing: Mutex<BTreeSet<(Uuid, i32)>>,
    /// The replicas that startup found incomplete, by topic id and index.
    incomplete: Mutex<BTreeSet<(Uuid, i32)>>,
    /// The directories that AlterReplicaLogDirs requested for replicas that do not exist yet, by topic name and index.
    preferred: Mutex<BTreeMap<(Arc<str>, i32), Uuid>>,
    /// A checkpoint could not be written after a truncation.
    has_stale_checkpoints: AtomicBool,
    /// `milena.log.flush.lag.ms` is above 0.
    pub(crate) flushes_in_background: AtomicBool,
    /// Replicas that are in another directory than the metadata says.
    assignments: Mutex<Vec<DirectoryAssignment>>,
    /// The lock on the metadata directory, if that is not one of the log directories.
    metadata: Option<LogDirectory>,
}

/// A scheduled deletion.
struct Deletion {
    what: Deleted,
    due_ms: i64,
}

/// A file or directory that awaits deletion, under its final name.
enum Deleted {
    /// The directory of a deleted partition. The partition may still be referenced, for example by an abandoned fetch
    /// session.
    Partition(PathBuf, Weak<Partition>),
    /// The directory of a log that belongs to no partition.
    Directory(PathBuf),
    /// A file of a removed segment.
    File(PathBuf),
}

impl Storage {
    /// The flusher of all partitions.
    pub fn flusher(&self) -> &Arc<Flusher> {
        &self.flusher
    }

    /// The conditions of all replicas.
    pub fn conditions(&self) -> &Conditions {
        &self.health.conditions
    }

    pub(crate) fn suspects(&self) -> &crate::suspects::Suspects {
        &self.health.suspects
    }

    /// The directories, in the order of the configuration.
    pub fn directories(&self) -> &[Arc<Directory>] {
        &self.directories
    }

    /// The logs that wait for an election.
    pub fn leaderless(&self) -> &LeaderlessLogs {
        &self.leaderless
    }

    /// The directories that have not failed.
    pub fn online(&self) -> impl Iterator<Item = &Arc<Directory>> {
        self.directories.iter().filter(|directory| !directory.is_offline())
    }

    /// Returns when there is something to report to the controller: a directory has failed or is cordoned, a replica is
    /// lost, or a move has caught up or ended. For one caller.
    pub async fn changed(&self) {
        self.health.changed.notified().await;
    }

    /// Returns when a directory has failed, or another thread has requested a review of the marks. For one caller.
    pub async fn directory_failed(&self) {
        self.health.failed.notified().await;
    }

    /// Takes the partitions of newly failed directories offline, and ends the moves from and to them. Only the thread
    /// that applies metadata calls this. Returns whether there was a new failure.
    ///
    /// The controller takes the leadership of the replicas that `image` has in a failed directory. Any other replica
    /// that was in one is reported as lost.
    pub fn handle_failed_directories(&self, replicas: &Replicas, image: &Image) -> bool {
        if !self.health.has_new_failure.swap(false, Ordering::AcqRel) {
            return false;
        }
        let offline = replicas.take_offline();
        tracing::warn!(partitions = offline.len(), "partitions are offline, their log directory has failed");
        self.end_failed_moves(replicas, &offline);
        for partition in offline {
            let (topic_id, index) = (partition.topic.id, partition.index);
            let recorded = image.topics().get_by_id(topic_id).and_then(|topic| topic.partition(index));
            if recorded.and_then(|recorded| recorded.directory_of(self.node_id)) != Some(partition.directory().id) {
                self.assign(DirectoryAssignment { topic_id, index, directory: directory_lost(), found: false });
            }
        }
        true
    }

    /// This broker's id.
    pub(crate) fn node_id(&self) -> BrokerId {
        self.node_id
    }

    /// The node's environment.
    pub fn env(&self) -> &Env {
        &self.env
    }

    /// The random part of the name of a stray, future or deleted partition directory.
    fn unique_suffix(&self) -> u128 {
        let mut bytes = [0; 16];
        self.env.rng().fill(&mut bytes);
        u128::from_le_bytes(bytes)
    }

    /// Deletes the replicas that a reassignment has taken off this broker. Only the thread that applies metadata calls
    /// this.
    pub fn remove_replicas(&self, replicas: &Replicas, removed: &[Arc<Partition>]) {
        replicas.add_remote(removed.iter().map(|partition| (Arc::clone(&partition.topic), partition.index)));
        removed.iter().for_each(|partition| partition.retire_reassigned());
        for partition in removed {
            tracing::info!(%partition, "a replica is removed from this broker");
            self.disown_lines(&partition.topic);
            self.delete_later(partition);
        }
    }

    /// Renames a retired partition's directory for deletion. Its files are deleted after `file.delete.delay.ms`.
    pub fn delete_later(&self, partition: &Arc<Partition>) {
        // If this fails, the next start deletes the future replica, because the replica is not assigned.
        let _ = self.drop_future(partition);
        let mut log = partition.log();
        if self.created.lock().iter().any(|path| path == log.dir()) {
            // A power loss may undo the rename. Without its topic id, the directory would be adopted by a later topic
            // of the same name.
            self.sync_created();
        }
        if let Err(error) = log.rename_for_deletion(self.unique_suffix()) {
            tracing::error!(%partition, %error, "a deleted partition's directory can't be renamed");
            partition.directory().note_error(&error);
            return;
        }
        partition.directory().partitions.fetch_sub(1, Ordering::Relaxed);
        let deleted = Deleted::Partition(log.dir().to_owned(), Arc::downgrade(partition));
        self.queue_deletions([deleted], partition.settings().file_delete_delay_ms);
    }

    /// Schedules deletions after `delay_ms` (`file.delete.delay.ms`).
    fn queue_deletions(&self, what: impl IntoIterator<Item = Deleted>, delay_ms: i64) {
        let due_ms = self.env.now_ms().saturating_add(delay_ms);
        self.deletions.lock().extend(what.into_iter().map(|what| Deletion { what, due_ms }));
    }

    /// Queues files of removed segments for their removal after `delay_ms` (`file.delete.delay.ms`).
    pub fn remove_later(&self, files: impl IntoIterator<Item = PathBuf>, delay_ms: i64) {
        self.queue_deletions(files.into_iter().map(Deleted::File), delay_ms);
    }

    /// Fsyncs the directory entries and topic ids of new partitions.
    pub fn sync_created(&self) {
        let created = std::mem::take(&mut *self.created.lock());
        if created.is_empty() {
            return;
        }
        for directory in self.online() {
            let here: Vec<&Path> =
                created.iter().map(|new| &**new).filter(|new| new.parent() == Some(directory.path())).collect();
            if here.is_empty() {
                continue;
            }
            match self.sync_created_in(directory, &here, created.len() > MAX_SEPARATE_FSYNCS) {
                Ok(()) => {}
                Err(error) if error.is_out_of_files() => {
                    self.created.lock().extend(here.into_iter().map(Path::to_owned))
                }
                Err(error) => self.sync_failed(directory.path(), &error),
            }
        }
    }

    fn sync_created_in(&self, directory: &Directory, partitions: &[&Path], many: bool) -> Result<(), LogError> {
        let _call = directory.calls.begin();
        let root = directory.path();
        // The broker has just created them, so none is a link.
        if many && self.disk.syncs_together(root, &[]) {
            return directory.files.sync_file_system();
        }
        for path in partitions {
            match milena_log::sync_topic_id(&*self.disk, path) {
                Err(error) if !error.is_not_found() => return Err(error),
                // Synced, or deleted since.
                _ => {}
            }
        }
        self.disk.sync_dir(root).map_err(|source| LogError::Io { operation: "syncing", path: root.to_owned(), source })
    }

    /// A failed fsync cannot be retried. Skips the clean-shutdown marker so that the next start recovers.
    fn sync_failed(&self, path: &Path, error: &LogError) {
        tracing::error!(path = %path.display(), %error, "a log directory can't be synced; the next start checks it");
        if let Some(directory) = self.directory_of(path) {
            directory.unsynced.store(true, Ordering::Relaxed);
            directory.note_error(error);
        }
    }

    /// The directory that holds a path.
    fn directory_of(&self, path: &Path) -> Option<&Arc<Directory>> {
        let holding = self.directories.iter().filter(|directory| path.starts_with(directory.path()));
        holding.max_by_key(|directory| directory.path().as_os_str().len())
    }

    /// Deletes the files of deleted partitions and removed segments whose delay has elapsed.
    pub fn delete_due(&self) {
        let now_ms = self.env.now_ms();
        let due: Vec<Deletion> = self.deletions.lock().extract_if(.., |deletion| deletion.due_ms <= now_ms).collect();
        for deletion in due {
            let (Deleted::Partition(path, _) | Deleted::Directory(path) | Deleted::File(path)) = &deletion.what;
            let Some(directory) = self.directory_of(path).filter(|directory| !directory.is_offline()) else { continue };
            let _call = directory.calls.begin();
            let is_late = self.env.now_ms() - now_ms > MAX_BACKGROUND_DELETION_MS;
            let removed = match &deletion.what {
                Deleted::Partition(path, _) | Deleted::Directory(path) => directory.files.remove_partition(path),
                Deleted::File(path) if is_late => self.disk.remove_file(path),
                Deleted::File(path) => self.disk.remove_file_in_background(path),
            };
            // Only now is it impossible to reopen the files.
            if let Deleted::Partition(_, partition) = &deletion.what
                && let Some(partition) = partition.upgrade()
            {
                partition.log().release_files();
            }
            match removed {
                Err(source) if milena_io::is_out_of_files(&source) => self.deletions.lock().push(deletion),
                // NotFound is fine: a segment's file may have been deleted with its partition.
                Err(source) if source.kind() != std::io::ErrorKind::NotFound => {
                    let error = LogError::Io { operation: "removing", path: path.clone(), source };
                    tracing::error!(%error, "a deleted file can't be removed");
                    directory.note_error(&error);
                }
                _ => {}
            }
        }
    }

    /// Closes every partition and completes a clean shutdown of the directories. A directory with any failure gets no
    /// clean-shutdown marker.
    ///
    /// # Errors
    /// The first failure.
    pub fn close(&self, replicas: &Replicas, broker_epoch: BrokerEpoch) -> Result<(), LogError> {
        let topics = replicas.topics();
        let futures: Vec<_> = topics.partitions().filter_map(|partition| partition.future()).collect();
        let close = |directory: &Arc<Directory>| {
            let here = topics.partitions().filter(|partition| Arc::ptr_eq(&partition.directory(), directory));
            let coming = futures.iter().filter(|future| Arc::ptr_eq(&future.directory, directory));
            let logs = here.map(|partition| partition.log()).chain(coming.map(|future| future.log()));
            let closed = directory.files.close_logs(logs);
            closed.inspect_err(|error| {
                tracing::error!(path = %directory.path().display(), %error, "a log directory can't be closed");
                directory.note_error(error);
            })
        };
        let online: Vec<_> = self.online().cloned().collect();
        let closed: Vec<Result<(), LogError>> = online.iter().map(close).collect();
        self.sync_created();
        let synced = self.created.lock().is_empty();
        // The cleaner's checkpoint is written whenever it changes.
        for which in Checkpoint::ALL.into_iter().filter(|which| *which != Checkpoint::Cleaner) {
            self.checkpoint(replicas, which)?;
        }
        self.forget_deleted(replicas);
        if closed.iter().all(Result::is_ok) {
            self.write_final_resume_points(replicas);
        }
        for (directory, closed) in online.into_iter().zip(closed) {
            closed?;
            let needs_recovery = directory.unsynced.load(Ordering::Relaxed) || self.has_deferred_log(&directory);
            if synced && !needs_recovery && !directory.is_offline() {
                directory.files.write_clean_marker(Some(broker_epoch))?;
            }
            directory.files.unlock()?;
        }
        self.metadata.as_ref().map_or(Ok(()), LogDirectory::unlock)
    }
}

#[cfg(test)]
mod tests;
