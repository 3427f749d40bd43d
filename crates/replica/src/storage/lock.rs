//! The first steps of startup: lock the directories, scan them, and remove their clean-shutdown markers. Nothing in
//! them changes until every check that can abort startup has passed.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use milena_log::{Checkpoint, DirKind, LogDirectory, LogError};
use milena_protocol::Uuid;
use milena_runtime::Env;
use milena_types::{BrokerEpoch, BrokerId};
use parking_lot::Mutex;

use super::{Created, DeferredReplicas, Deletions, MarkStore, Placement, Storage, StraySizes, TopicIds};
use crate::directory::{Directory, DirectoryHealth};
use crate::mover::Mover;
use crate::partition::Flusher;

/// The metadata log's own directory.
const METADATA_PARTITION: &str = "__cluster_metadata-0";

impl Storage {
    /// Locks the directories without changing anything else in them. Each comes with its id, or the error that makes it
    /// unusable. `metadata_dir` holds the metadata log and may be one of them.
    ///
    /// # Errors
    /// [`LogError::Locked`] when another process has locked one of them. None stays locked then.
    pub fn lock(
        env: &Env,
        node_id: BrokerId,
        directories: Vec<(PathBuf, Result<Uuid, LogError>)>,
        metadata_dir: &Path,
    ) -> Result<Self, LogError> {
        let health = DirectoryHealth::new(metadata_dir, env.fatal());
        let mut storage = Self {
            flusher: Arc::new(Flusher::new(env)),
            mover: Arc::new(Mover::new(env, Arc::clone(&health))),
            disk: Arc::clone(env.disk()),
            env: env.clone(),
            node_id,
            directories: Vec::new(),
            health,
            marks: MarkStore::default(),
            placement: Placement::default(),
            created: Created::default(),
            deferred: DeferredReplicas::default(),
            unfinished_replays: super::UnfinishedReplays::default(),
            deletions: Deletions::default(),
            stray_sizes: StraySizes::default(),
            topic_ids: TopicIds::default(),
            unclosed: super::UnclosedLogs::default(),
            growth: Mutex::default(),
            checkpoints: super::Checkpoints::default(),
            has_stale_checkpoints: false.into(),
            flushes_in_background: false.into(),
            is_retention_stopped: false.into(),
            metadata: None,
        };

        let locked = storage.lock_all(directories).and_then(|()| storage.lock_metadata_dir(metadata_dir));
        if let Err(error) = locked {
            storage.unlock();
            return Err(error);
        }
        Ok(storage)
    }

    fn lock_all(&mut self, directories: Vec<(PathBuf, Result<Uuid, LogError>)>) -> Result<(), LogError> {
        let mut failed = Vec::new();
        for (index, (path, id)) in directories.into_iter().enumerate() {
            let opened = id.and_then(|id| Ok((LogDirectory::open(Arc::clone(&self.disk), &path)?, id)));
            let (files, id) = match opened {
                Ok(opened) => opened,
                Err(error @ LogError::Locked { .. }) => return Err(error),
                Err(error) => {
                    failed.push((index, error));
                    (LogDirectory::unlocked(Arc::clone(&self.disk), &path), Uuid::ZERO)
                }
            };
            self.directories.push(Arc::new(Directory::new(&self.env, files, id, index, &self.health)));
        }

        // Register all directories first, because each failure checks whether any is left online.
        for (index, error) in failed {
            self.directories[index].fail(&error);
        }
        Ok(())
    }

    /// Locks the metadata log's directory, unless it is one of the log directories.
    fn lock_metadata_dir(&mut self, metadata_dir: &Path) -> Result<(), LogError> {
        if self.directories.iter().all(|directory| directory.path() != metadata_dir) {
            self.metadata = Some(LogDirectory::open(Arc::clone(&self.disk), metadata_dir)?);
        }
        Ok(())
    }

    /// Unlocks the directories, when startup fails before it has changed anything.
    pub fn unlock(&self) {
        for files in self.online().map(|directory| &directory.files).chain(&self.metadata) {
            if let Err(error) = files.unlock() {
                tracing::warn!(path = %files.path().display(), %error, "a log directory can't be unlocked");
            }
        }
    }

    /// Scans the directories for partitions. An unreadable directory goes offline. Returns the path of one partition,
    /// if there is any.
    ///
    /// # Errors
    /// The errors that abort startup: [`LogError::Duplicate`] for a partition that is in two directories, and
    /// [`LogError::BadFile`] for a subdirectory that is not a partition or a metadata log in the wrong directory.
    pub fn scan_log_dirs(&self) -> Result<Option<PathBuf>, LogError> {
        let mut seen: HashMap<(String, i32), PathBuf> = HashMap::new();
        for directory in self.online() {
            let misplaced = directory.path().join(METADATA_PARTITION);
            if directory.path() != self.health.metadata_dir
                && self.disk.metadata(&misplaced).is_ok_and(|found| found.is_some())
            {
                let reason = format!("the metadata log belongs into {}", self.health.metadata_dir.display());
                return Err(LogError::BadFile { path: misplaced, reason });
            }

            let partitions = match directory.files.partitions() {
                Ok(partitions) => partitions,
                Err(error @ LogError::BadFile { .. }) => return Err(error),
                Err(error) => {
                    directory.fail(&error);
                    continue;
                }
            };

            for found in partitions.iter().filter(|found| found.name.kind == DirKind::Current) {
                let name = (found.name.topic.clone(), found.name.partition);
                if let Some(first) = seen.insert(name, found.path.clone()) {
                    return Err(LogError::Duplicate { first, second: found.path.clone() });
                }
            }

            for stray in partitions.iter().filter(|found| found.name.kind == DirKind::Stray) {
                self.note_stray(&stray.path);
            }
            *directory.found.lock() = partitions;
        }

        Ok(seen.into_values().min())
    }

    /// Reads and removes the clean-shutdown markers, so that a crash from here on is detected. Then replays the
    /// journals.
    pub fn take_clean_markers(&self) {
        for directory in self.online() {
            let replay = |marker: Option<_>| self.replay_journal(directory, marker.is_some()).map(|()| marker);
            let marker = match directory.files.take_clean_marker().and_then(replay) {
                Ok(marker) => marker,
                Err(error) => {
                    directory.fail(&error);
                    continue;
                }
            };

            // A full disk is transient, and does not fail the directory.
            match directory.files.create_checkpoints(&Checkpoint::ALL) {
                Err(error) if !error.is_disk_full() => directory.fail(&error),
                _ => *directory.clean.lock() = marker,
            }
        }
    }

    /// Writes back the markers that [`take_clean_markers`](Self::take_clean_markers) removed, when startup ends before
    /// any log was opened. `broker_epoch` is that of a registration made meanwhile.
    pub fn restore_clean_markers(&self, broker_epoch: Option<BrokerEpoch>) {
        for directory in self.online() {
            let Some(marker) = directory.clean() else { continue };
            // A new epoch would vouch for a shutdown that the controller was told is unclean.
            let epoch = self.previous_broker_epoch().and(broker_epoch).or(marker.broker_epoch);
            if let Err(error) = directory.files.write_clean_marker(epoch) {
                tracing::warn!(path = %directory.path().display(), %error, "the clean-shutdown marker can't be restored");
            }
        }
    }

    /// The epoch with which a registration claims that the broker has lost no records.
    pub fn previous_broker_epoch(&self) -> Option<BrokerEpoch> {
        self.clean_shutdown_epoch().filter(|_| !self.marks.has_found_incomplete())
    }

    /// The broker epoch of the last clean shutdown; `None` if a directory has no marker or the markers disagree.
    pub fn clean_shutdown_epoch(&self) -> Option<BrokerEpoch> {
        let mut epochs = self.directories.iter().map(|it| it.clean().and_then(|marker| marker.broker_epoch));
        let first = epochs.next()?;
        first.filter(|_| epochs.all(|epoch| epoch == first))
    }
}
