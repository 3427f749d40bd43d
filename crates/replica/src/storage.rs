//! The broker's log directories: placing, opening, checkpointing and deleting partitions. The metadata determines which
//! partitions exist.
//!
//! Checkpoints identify partitions without topic ids. A deleted topic's lines are therefore removed before a new topic
//! of the same name is created, so that the new topic does not inherit them. Otherwise the next periodic checkpoint
//! removes them, so a deletion need not rewrite the lines of all other topics.
//!
//! Shutdown order, chosen so that a crash at any point is detected: close and fsync every log, write the checkpoints,
//! remove the journal, write the clean-shutdown marker, release the locks.

mod background_flush;
mod checkpoints;
mod created;
mod deferred;
mod deletions;
mod early_close;
mod growth;
mod incomplete;
mod lock;
mod log_sizes;
mod marks;
mod moves;
mod open;
mod placement;
mod replay;
mod space;
mod strays;
mod tiering;
mod topic_ids;
mod trend;
mod truncation;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use milena_io::{Disk, Rng};
use milena_log::{Checkpoint, LogDirectory, LogError, remove_journal};
use milena_metadata::{Image, directory_lost};
use milena_runtime::Env;
use milena_types::{BrokerEpoch, BrokerId};
use parking_lot::Mutex;

use crate::conditions::Conditions;
use crate::directory::{Directory, DirectoryHealth};
use crate::mover::Mover;
use crate::partition::{Flusher, FutureReplica};
use crate::replicas::{Replicas, Topics};
use checkpoints::Checkpoints;
pub(crate) use checkpoints::log_checkpoint_failure;
use created::Created;
use deferred::DeferredReplicas;
use deletions::Deletions;
use early_close::UnclosedLogs;
use growth::Growth;
use marks::MarkStore;
pub use moves::MoveRequest;
pub use open::{OpenReport, Opened};
use placement::Placement;
pub use placement::{AssignedReplica, DirectoryAssignment, EVERY_DIRECTORY};
use replay::UnfinishedReplays;
pub use space::SpaceReport;
use strays::StraySizes;
use topic_ids::TopicIds;
pub(crate) use truncation::TruncationRequest;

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
    marks: MarkStore,
    placement: Placement,
    created: Created,
    deferred: DeferredReplicas,
    unfinished_replays: UnfinishedReplays,
    deletions: Deletions,
    unclosed: UnclosedLogs,
    stray_sizes: StraySizes,
    topic_ids: TopicIds,
    /// The growth of the logs, by the index of their directory.
    growth: Mutex<BTreeMap<usize, Growth>>,
    checkpoints: Checkpoints,
    /// A checkpoint could not be written after a truncation.
    has_stale_checkpoints: AtomicBool,
    /// `milena.log.flush.lag.ms` is above 0.
    pub(crate) flushes_in_background: AtomicBool,
    /// See [`Storage::stop_retention`].
    pub(crate) is_retention_stopped: AtomicBool,
    /// The lock on the metadata directory, if that is not one of the log directories.
    metadata: Option<LogDirectory>,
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

    pub(crate) fn checks(&self) -> &crate::checks::Checks {
        &self.health.checks
    }

    /// The directories, in the order of the configuration.
    pub fn directories(&self) -> &[Arc<Directory>] {
        &self.directories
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
            let (topic_id, index) = partition.id();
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

    /// The directory that holds a path.
    fn directory_of(&self, path: &Path) -> Option<&Arc<Directory>> {
        let holding = self.directories.iter().filter(|directory| path.starts_with(directory.path()));
        holding.max_by_key(|directory| directory.path().as_os_str().len())
    }

    /// Closes every partition and completes a clean shutdown of the directories. A directory with any failure gets no
    /// clean-shutdown marker, but the others do.
    ///
    /// # Errors
    /// The first failure.
    pub fn close(&self, replicas: &Replicas, broker_epoch: BrokerEpoch) -> Result<(), LogError> {
        let topics = replicas.topics();
        let futures: Vec<_> = topics.partitions().filter_map(|partition| partition.log_move().future()).collect();
        let online: Vec<_> = self.online().cloned().collect();
        let closed: Vec<_> = online.iter().map(|directory| self.close_logs_in(directory, &topics, &futures)).collect();

        self.sync_created();

        // As in Kafka, the cleaner's checkpoint stays as it is unless a log was cleaned or deleted.
        let mut result = Ok(());
        for which in Checkpoint::ALL.into_iter().filter(|which| *which != Checkpoint::Cleaner) {
            result = result.and(self.rewrite_checkpoint(replicas, which));
        }
        result = result.and(self.checkpoint(replicas, Checkpoint::Cleaner));
        if result.is_ok() && closed.iter().all(Result::is_ok) {
            self.write_final_resume_points(replicas);
        }

        for (directory, closed) in online.into_iter().zip(closed) {
            let marked = closed.and_then(|()| self.mark_if_clean(&directory, broker_epoch));
            result = result.and(marked).and(directory.files.unlock());
        }

        if let Some(metadata) = &self.metadata {
            result = result.and(metadata.unlock());
        }
        result
    }

    /// Writes the clean-shutdown marker of a directory whose logs are closed, unless the next start must recover it.
    fn mark_if_clean(&self, directory: &Directory, broker_epoch: BrokerEpoch) -> Result<(), LogError> {
        // New partitions stay in the list if there were no file descriptors to fsync them.
        let is_synced = !directory.unsynced.load(Ordering::Relaxed) && !self.created.has_any_in(directory);
        if !is_synced || directory.is_offline() || self.has_deferred_log(directory) || !self.is_checkpointed(directory)
        {
            return Ok(());
        }

        remove_journal(&*self.disk, directory.path(), u64::MAX)?;
        directory.files.write_clean_marker(Some(broker_epoch)).inspect_err(|error| {
            tracing::error!(path = %directory.path().display(), %error, "the clean-shutdown marker can't be written");
        })
    }

    /// Closes and fsyncs the logs and the future replicas that are in `directory`.
    fn close_logs_in(
        &self,
        directory: &Arc<Directory>,
        topics: &Topics,
        futures: &[Arc<FutureReplica>],
    ) -> Result<(), LogError> {
        let here = topics.partitions().filter(|partition| Arc::ptr_eq(&partition.directory(), directory));
        let coming = futures.iter().filter(|future| Arc::ptr_eq(&future.directory, directory));
        let logs = here.map(|partition| partition.log_mut()).chain(coming.map(|future| future.log_mut()));
        let mut locked = Vec::from_iter(logs);
        let mut logs = Vec::from_iter(locked.iter_mut().map(|log| &mut **log));

        let closed = directory.files.close_logs(&mut logs, self.env.cores());
        if let Err(error) = &closed {
            tracing::error!(path = %directory.path().display(), %error, "a log directory can't be closed");
            directory.note_error(error);
        }
        closed
    }
}

#[cfg(test)]
mod tests;
