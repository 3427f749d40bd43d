//! Deletes directories and files. Each is renamed at once, and deleted after a delay.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use milena_log::{DirKind, LogError, PartitionDirName, remove_all_but_kept};
use milena_protocol::Uuid;
use parking_lot::Mutex;

use super::Storage;
use super::strays::stray_name;
use crate::partition::Partition;
use crate::replicas::Replicas;

/// After this time, a pass deletes its remaining files at full speed, because checkpoints and flushes wait behind it.
const MAX_BACKGROUND_DELETION: Duration = Duration::from_secs(2);

/// The pending deletions.
#[derive(Default)]
pub(super) struct Deletions {
    queue: Mutex<Vec<Deletion>>,
    /// The ids of the topics that were deleted before the logs were opened.
    topics: Mutex<BTreeSet<String>>,
}

impl Deletions {
    /// Call when startup has dealt with the directories of the deleted topics.
    pub(super) fn forget_topics(&self) {
        self.topics.lock().clear();
    }
}

/// A scheduled deletion.
struct Deletion {
    what: Deleted,
    /// On the monotonic clock.
    due: Duration,
}

impl Deletion {
    fn path(&self) -> &Path {
        let (Deleted::Partition(path, _) | Deleted::Directory(path) | Deleted::File(path)) = &self.what;
        path
    }
}

/// A file or directory that awaits deletion, under its final name. A stray keeps its `*.cut` files.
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
    /// Deletes the replicas that a reassignment has taken off this broker, except for their `*.cut` files. Only
    /// the thread that applies metadata calls this.
    pub fn remove_replicas(&self, replicas: &Replicas, removed: &[Arc<Partition>]) {
        replicas.add_remote(removed.iter().map(|partition| (Arc::clone(&partition.topic), partition.index)));
        for partition in removed {
            partition.retire_reassigned();
        }

        for partition in removed {
            tracing::info!(%partition, "a replica is removed from this broker");
            self.rename_and_queue(partition, true);
        }
    }

    /// Renames the directory of a deleted topic's partition. All its files are deleted after the broker's delay.
    pub fn delete_later(&self, partition: &Arc<Partition>) {
        self.rename_and_queue(partition, false);
    }

    /// Renames a partition's directory and queues its deletion. With `keeps_cut_files`, a directory that may have
    /// such files becomes a stray, and only its other files are deleted.
    fn rename_and_queue(&self, partition: &Arc<Partition>, keeps_cut_files: bool) {
        // If this fails, the next start deletes the future replica, because the replica is not assigned.
        let _ = self.drop_future(partition);

        let mut log = partition.log_mut();
        if self.created.contains(log.dir()) {
            // A power loss may undo the rename. Without its topic id, the directory would be adopted by a later topic
            // of the same name.
            self.sync_created();
        }

        let becomes_stray = keeps_cut_files && self.may_have_kept_files(log.dir());
        let unique = self.unique_suffix();
        let renamed = if becomes_stray { log.set_aside(unique) } else { log.rename_for_deletion(unique) };
        if let Err(error) = renamed {
            tracing::error!(%partition, %error, "a deleted partition's directory can't be renamed");
            partition.directory().note_error(&error);
            return;
        }
        partition.directory().partitions.fetch_sub(1, Ordering::Relaxed);

        let deleted = Deleted::Partition(log.dir().to_owned(), Arc::downgrade(partition));
        if becomes_stray {
            self.note_stray(log.dir());
        }
        // A stray gets no delay, because startup does not resume the deletion in it.
        let delay_ms = if becomes_stray { 0 } else { partition.settings().directory_delete_delay_ms };
        self.queue_deletions([deleted], delay_ms);
    }

    /// Schedules deletions after `delay_ms` (`file.delete.delay.ms`).
    fn queue_deletions(&self, what: impl IntoIterator<Item = Deleted>, delay_ms: i64) {
        let due = self.env.monotonic().saturating_add(Duration::from_millis(delay_ms.max(0).unsigned_abs()));
        self.deletions.queue.lock().extend(what.into_iter().map(|what| Deletion { what, due }));
    }

    /// Queues files of removed segments for their removal after `delay_ms` (`file.delete.delay.ms`).
    pub fn remove_later(&self, files: impl IntoIterator<Item = PathBuf>, delay_ms: i64) {
        self.queue_deletions(files.into_iter().map(Deleted::File), delay_ms);
    }

    /// Schedules a partition's directory for deletion without delay.
    pub(super) fn delete_soon(&self, path: PathBuf) {
        self.delete_after(path, 0);
    }

    /// Schedules a directory that belongs to no partition for deletion.
    pub(super) fn delete_after(&self, path: PathBuf, delay_ms: i64) {
        self.queue_deletions([Deleted::Directory(path)], delay_ms);
    }

    /// Deletes the files of deleted partitions and removed segments whose delay has elapsed. Near the floor there is
    /// no delay.
    pub fn delete_due(&self) {
        let now = self.env.monotonic();
        let low = Vec::from_iter(self.online().filter(|directory| directory.is_near_floor()));
        let is_due = |it: &mut Deletion| it.due <= now || low.iter().any(|low| it.path().starts_with(low.path()));
        let due: Vec<Deletion> = self.deletions.queue.lock().extract_if(.., is_due).collect();

        for deletion in due {
            let path = deletion.path();
            let Some(directory) = self.directory_of(path).filter(|directory| !directory.is_offline()) else { continue };
            let _call = directory.calls.begin();

            let is_late = self.env.monotonic().saturating_sub(now) > MAX_BACKGROUND_DELETION;
            let removed = match &deletion.what {
                Deleted::Partition(path, _) | Deleted::Directory(path) if stray_name(path).is_some() => {
                    remove_all_but_kept(&*self.disk, path)
                }
                Deleted::Partition(path, _) | Deleted::Directory(path) => directory.files.remove_partition(path),
                Deleted::File(path) if is_late => self.disk.remove_file(path),
                Deleted::File(path) => self.disk.remove_file_in_background(path),
            };

            // The open files are released after the removal, because only now can nothing reopen them.
            if let Deleted::Partition(_, partition) = &deletion.what
                && let Some(partition) = partition.upgrade()
            {
                partition.log_mut().release_files();
            }

            match removed {
                Err(source) if milena_io::is_out_of_files(&source) => self.deletions.queue.lock().push(deletion),
                // NotFound is fine: a segment's file may have been deleted with its partition.
                Err(source) if source.kind() != std::io::ErrorKind::NotFound => {
                    let error = LogError::Io { operation: "removing", path: path.to_owned(), source };
                    tracing::error!(%error, "a deleted file can't be removed");
                    directory.note_error(&error);
                }
                _ => {}
            }
        }
    }

    /// Records topics whose deletion is in the metadata, for [`open_all`](Self::open_all).
    pub fn note_deleted_topics(&self, ids: impl IntoIterator<Item = Uuid>) {
        self.deletions.topics.lock().extend(ids.into_iter().map(|id| id.to_string()));
    }

    /// Deletes the directory of a deleted topic. Any other may be a last copy, and is kept as a stray.
    pub(super) fn delete_or_mark_stray(&self, topic: &str, index: i32, path: &Path) -> Result<(), LogError> {
        match milena_log::read_topic_id(&*self.disk, path) {
            Ok(Some(id)) if self.deletions.topics.lock().contains(&id) => self.delete_unopened(topic, index, path),
            _ => self.mark_stray(topic, index, path).map(drop),
        }
    }

    /// Deletes a replica that is neither open nor assigned, except for its `*.cut` files.
    pub(super) fn remove_unopened(&self, topic: &str, index: i32, path: &Path) -> Result<(), LogError> {
        if self.may_have_kept_files(path) {
            let stray = self.mark_stray(topic, index, path)?;
            self.delete_soon(stray);
            Ok(())
        } else {
            self.delete_unopened(topic, index, path)
        }
    }

    /// Deletes the directory of a log that is not open. It is renamed first, because a new topic may take its name.
    pub(super) fn delete_unopened(&self, topic: &str, index: i32, path: &Path) -> Result<(), LogError> {
        let to = path.with_file_name(PartitionDirName::format(topic, index, DirKind::Delete, self.unique_suffix()));
        let renamed = self.disk.rename(path, &to);
        renamed.map_err(|source| LogError::Io { operation: "renaming", path: path.to_owned(), source })?;

        tracing::info!(path = %path.display(), "a replica that the metadata has removed is deleted");
        self.delete_soon(to);
        Ok(())
    }
}
