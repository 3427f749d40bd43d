//! Replica moves between log directories (AlterReplicaLogDirs): creating, resuming, dropping and promoting future
//! replicas.
//!
//! The new directory is recorded in the metadata before a future replica is promoted. After a crash, a partition
//! directory without a suffix is therefore authoritative, and the move resumes from it. If there is none, the future
//! replica in the directory that the metadata names is complete.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use milena_log::{Checkpoint, DirKind, Log, LogConfig, LogError, PartitionDirName};
use milena_protocol::ErrorCode;

use super::open::FoundLog;
use super::{AssignedReplica, DirectoryAssignment, Storage};
use crate::directory::Directory;
use crate::mover::{Mover, ReplicaMove};
use crate::partition::{FutureReplica, Partition};
use crate::replicas::Replicas;

/// A replica and its destination directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MoveRequest {
    /// Name of the topic.
    pub topic: Arc<str>,
    /// The partition index.
    pub index: i32,
    /// Absolute path of the log directory.
    pub directory: Arc<str>,
}

impl Storage {
    /// The mover, which copies logs to their future replicas.
    pub fn mover(&self) -> &Arc<Mover> {
        &self.mover
    }

    /// Starts moves, or cancels them where the destination is the current directory. Returns Kafka's error code for
    /// each, in order.
    pub fn alter_directories(&self, replicas: &Replicas, moves: &[MoveRequest]) -> Vec<ErrorCode> {
        let results = moves.iter().map(|request| self.alter_directory(replicas, request));
        results.map(|result| result.err().unwrap_or(ErrorCode::NONE)).collect()
    }

    /// Starts or cancels one move.
    fn alter_directory(&self, replicas: &Replicas, request: &MoveRequest) -> Result<(), ErrorCode> {
        if !PartitionDirName::fits(&request.topic, request.index, DirKind::Future) {
            return Err(ErrorCode::INVALID_TOPIC_EXCEPTION);
        }

        let named = |directory: &&Arc<Directory>| directory.absolute_path().as_os_str() == &*request.directory;
        let directory = self.directories.iter().find(named).ok_or(ErrorCode::LOG_DIR_NOT_FOUND)?;
        if directory.is_offline() {
            return Err(ErrorCode::KAFKA_STORAGE_ERROR);
        }
        if directory.is_cordoned() {
            return Err(ErrorCode::INVALID_REPLICA_ASSIGNMENT);
        }

        let topics = replicas.topics();
        let partition = match topics.by_name(&request.topic).map(|topic| topic.replica(request.index)) {
            Some(Ok(partition)) => partition,
            Some(Err(ErrorCode::KAFKA_STORAGE_ERROR)) => return Err(ErrorCode::KAFKA_STORAGE_ERROR),
            _ => {
                // A reassignment may be about to create the replica.
                self.prefer_directory(request, directory);
                return Err(ErrorCode::REPLICA_NOT_AVAILABLE);
            }
        };

        // A repeated request changes nothing. Any other destination cancels the move in progress.
        if partition.log_move().future().is_some_and(|future| Arc::ptr_eq(&future.directory, directory)) {
            return Ok(());
        }
        self.drop_future(partition).map_err(|_| ErrorCode::KAFKA_STORAGE_ERROR)?;
        if Arc::ptr_eq(&partition.directory(), directory) {
            return Ok(());
        }

        // A failed directory may already hold a future replica of the partition.
        if self.online().count() < self.directories.len() || partition.repair().awaits_repair() {
            return Err(ErrorCode::KAFKA_STORAGE_ERROR);
        }

        let forgotten = self.forget_earlier(replicas, &request.topic, request.index, Some(directory.index));
        forgotten.map_err(|_| ErrorCode::KAFKA_STORAGE_ERROR)?;

        self.create_future(partition, directory).map_err(|_| ErrorCode::KAFKA_STORAGE_ERROR)?;
        if let Some(replica_move) = ReplicaMove::of(partition) {
            self.mover.queue(replica_move);
        }
        Ok(())
    }

    fn create_future(&self, partition: &Partition, directory: &Arc<Directory>) -> Result<(), LogError> {
        let name =
            PartitionDirName::format(&partition.topic.name, partition.index, DirKind::Future, self.unique_suffix());
        let path = directory.path().join(name);

        let log = self.create_log(&partition.topic, &path, &partition.settings(), partition.local_log_start_offset());
        let log = log.and_then(|mut log| log.track_compaction().map(|()| log));
        let log = log.inspect_err(|error| {
            tracing::error!(%partition, %error, "a future replica can't be created");
            directory.note_error(error);
            let _ = self.disk.remove_dir_all(&path);
        })?;

        tracing::info!(%partition, from = %partition.directory().path().display(), to = %directory.path().display(), "started moving a partition between log directories");
        directory.partitions.fetch_add(1, Ordering::Relaxed);
        partition.log_move().set_future(FutureReplica::new(Arc::clone(directory), log));
        Ok(())
    }

    /// Cancels a move and deletes the future replica.
    ///
    /// # Errors
    /// When the replica can't be durably renamed for deletion. The next start might then resume the move.
    pub fn drop_future(&self, partition: &Partition) -> Result<(), LogError> {
        let Some(future) = partition.log_move().take_future().filter(|future| !future.directory.is_offline()) else {
            return Ok(());
        };

        let directory = &future.directory;
        let mut log = future.log_mut();
        let dropped = log.rename_for_deletion(self.unique_suffix()).and_then(|()| {
            let synced = self.disk.sync_dir(directory.path());
            synced.map_err(|source| LogError::Io { operation: "syncing", path: directory.path().to_owned(), source })
        });
        if let Err(error) = dropped {
            tracing::error!(%partition, %error, "a future replica can't be dropped");
            directory.note_error(&error);
            return Err(error);
        }

        directory.partitions.fetch_sub(1, Ordering::Relaxed);
        self.delete_soon(log.dir().to_owned());
        Ok(())
    }

    /// Given the log and the future replicas that startup found under a partition's name, returns the log to open and
    /// the future replica to resume.
    ///
    /// Without a log, the future replica in the directory that the metadata names is complete. It is promoted if all
    /// directories are online. Unused replicas are deleted, or set aside if they may be the only copy.
    pub(super) fn settle_move(
        &self,
        replica: &AssignedReplica,
        found_log: Option<FoundLog>,
        futures: Vec<FoundLog>,
    ) -> Result<(Option<FoundLog>, Option<FoundLog>), LogError> {
        let topic = replica.topic.id.to_string();
        let mut own = Vec::new();
        for future in futures {
            let id = milena_log::read_topic_id(&*self.disk, &future.path);
            match self.pass_failure(future.directory, id)? {
                Some(Some(id)) if id == topic => own.push(future),
                Some(_) => self.discard_future(&replica.topic.name, replica.index, future, found_log.is_some())?,
                // The future replica's directory has failed.
                None => {}
            }
        }

        // The log is authoritative, and the move resumes with one future replica.
        if found_log.is_some() {
            let future = own.pop();
            for older in own {
                self.delete_soon(older.path);
            }
            return Ok((found_log, future));
        }

        // The log may be in a failed directory, and then no future replica may take its place.
        if self.online().count() < self.directories.len() {
            return Ok((None, None));
        }

        let named = |future: &FoundLog| {
            replica.directory.is_reserved() || self.directories[future.directory].id == replica.directory
        };
        let complete = own.iter().position(named).map(|at| own.swap_remove(at));
        for other in own {
            let aside = self.mark_stray(&replica.topic.name, replica.index, &other.path);
            self.pass_failure(other.directory, aside)?;
        }
        let Some(mut complete) = complete else { return Ok((None, None)) };

        let name = PartitionDirName::format(&replica.topic.name, replica.index, DirKind::Current, 0);
        let to = complete.path.with_file_name(name);
        tracing::info!(from = %complete.path.display(), to = %to.display(), "an interrupted move is completed");
        let renamed = self.disk.rename(&complete.path, &to);
        let renamed = renamed.map_err(|source| LogError::Io { operation: "renaming to", path: to.clone(), source });
        complete.path = to;
        Ok((self.pass_failure(complete.directory, renamed)?.map(|()| complete), None))
    }

    /// Deletes a future replica that startup cannot use. Without its source it may be the only copy, and is set aside.
    pub(super) fn discard_future(
        &self,
        topic: &str,
        index: i32,
        future: FoundLog,
        has_source: bool,
    ) -> Result<(), LogError> {
        if has_source {
            self.delete_soon(future.path);
            return Ok(());
        }
        self.pass_failure(future.directory, self.delete_or_mark_stray(topic, index, &future.path)).map(drop)
    }

    /// Resumes a move that a shutdown or crash interrupted. An unusable future replica is deleted.
    pub(super) fn resume_move(&self, partition: &Partition, found_log: &FoundLog) {
        let directory = &self.directories[found_log.directory];
        let settings = partition.settings();
        match self.open_future(partition, found_log, &settings.log) {
            Ok(future) => {
                directory.partitions.fetch_add(1, Ordering::Relaxed);
                partition.log_move().set_future(future);
            }
            Err(error) => {
                tracing::error!(%partition, %error, "a move between log directories can't be resumed");
                directory.note_error(&error);
                self.delete_soon(found_log.path.clone());
            }
        }
    }

    /// Opens a future replica that has lost no records, and truncates it to a prefix of the partition's log.
    fn open_future(
        &self,
        partition: &Partition,
        found_log: &FoundLog,
        config: &Arc<LogConfig>,
    ) -> Result<Arc<FutureReplica>, LogError> {
        let FoundLog { directory, path, params, .. } = found_log;
        let missing = milena_log::first_missing_offset(Arc::clone(&self.disk), path, config, *params)?;
        if let Some(offset) = missing {
            let reason = format!("the copy has lost the records from offset {offset}");
            return Err(LogError::BadFile { path: path.clone(), reason });
        }

        let (log, _) = Log::open(Arc::clone(&self.disk), path, Arc::clone(config), *params)?;
        log.rewrite_from(log.flushed_to())?;
        let future = FutureReplica::new(Arc::clone(&self.directories[*directory]), log);
        partition.log_move().align_future(&future)?;
        Ok(future)
    }

    /// Queues the moves that were found at startup.
    pub fn resume_moves(&self, replicas: &Replicas) {
        for replica_move in replicas.topics().partitions().filter_map(ReplicaMove::of) {
            self.mover.queue(replica_move);
        }
    }

    /// Promotes caught-up future replicas. The controller has already recorded their directories.
    pub fn finish_moves(&self, replicas: &Replicas, caught_up: Vec<ReplicaMove>) {
        // Without current checkpoints in the destination, a crash could bring deleted records back, and recovery
        // would take any damage for a torn tail.
        let partitions = caught_up.iter().map(|replica_move| &replica_move.partition);
        let checkpoint = |which| self.checkpoint_partitions(replicas, which, partitions.clone());
        if Checkpoint::ALL.into_iter().try_for_each(checkpoint).is_err() {
            self.mover.stall(caught_up);
            return;
        }

        for replica_move in caught_up.into_iter().filter(|replica_move| !replica_move.partition.is_retired()) {
            let ReplicaMove { partition, future } = &replica_move;
            if future.is_dropped() {
                // The metadata names the destination of a move that has ended, and must be reverted.
                self.assign_current_directory(partition);
                continue;
            }

            match partition.log_move().promote(future, self.unique_suffix(), self.env.now_ms()) {
                Ok(Some((left, path))) => {
                    tracing::info!(%partition, from = %left.path().display(), to = %future.directory.path().display(), "a partition has moved");
                    left.partitions.fetch_sub(1, Ordering::Relaxed);
                    // The revert of a move that this one replaced may have reached the controller last.
                    self.assign_current_directory(partition);
                    self.delete_after(path, partition.settings().directory_delete_delay_ms);
                }
                // The future replica has fallen too far behind, or lacks a new `*.cut` file.
                Ok(None) => self.mover.queue(replica_move),
                Err(error) => {
                    tracing::error!(%partition, %error, "a move can't be completed");
                    self.note_error(&error);
                    self.assign_current_directory(partition);
                    self.mover.stall(vec![replica_move]);
                }
            }
        }
    }

    /// Reports the directory that a partition is in now.
    fn assign_current_directory(&self, partition: &Partition) {
        let (topic_id, index) = partition.id();
        let directory = partition.directory();
        if !directory.is_offline() {
            self.assign(DirectoryAssignment { topic_id, index, directory: directory.id, found: false });
        }
    }

    /// Reports an error that may come from either directory of a move to the one that holds its path.
    fn note_error(&self, error: &LogError) {
        if let LogError::Io { path, .. } = error
            && let Some(directory) = self.directory_of(path)
        {
            directory.note_error(error);
        }
    }

    /// Ends the moves that involve a failed directory. A future replica whose source has failed is kept and closed
    /// cleanly.
    pub(super) fn end_failed_moves(&self, replicas: &Replicas, taken: &[Arc<Partition>]) {
        for partition in replicas.topics().partitions() {
            if partition.log_move().future().is_some_and(|future| future.directory.is_offline()) {
                partition.log_move().take_future();
            }
        }

        for future in taken.iter().filter_map(|partition| partition.log_move().take_future()) {
            if !future.directory.is_offline()
                && let Err(error) = future.log_mut().close()
            {
                tracing::error!(%error, "a future replica can't be closed");
                future.directory.unsynced.store(true, Ordering::Relaxed);
                future.directory.note_error(&error);
            }
        }
    }
}
