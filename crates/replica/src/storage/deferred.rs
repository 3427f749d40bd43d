//! The replicas that can't be created or opened for lack of space. They have the condition `DiskFull`, and the thread
//! that applies metadata retries them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use milena_io::{FileExt, OpenMode};
use milena_log::LogError;
use milena_metadata::{Image, PartitionId};
use milena_types::Condition;
use parking_lot::Mutex;

use super::open::FoundLog;
use super::{AssignedReplica, Storage};
use crate::directory::Directory;
use crate::partition::{Partition, TopicIdentity};
use crate::replicas::Replicas;

/// A log is recovered again only once a file of this size can be written, because recovery reads whole segments.
const PROBE_BYTES: usize = 256 << 10;
const PROBE_FILE: &str = ".milena-space-probe";

/// A replica that waits for space.
struct Deferred {
    topic: Arc<TopicIdentity>,
    /// The replica's log, if startup has found one.
    found_log: Option<FoundLog>,
}

/// All replicas that wait for space.
#[derive(Default)]
pub(super) struct DeferredReplicas(Mutex<BTreeMap<PartitionId, Deferred>>);

impl DeferredReplicas {
    /// The topic and the index of each that has a log.
    pub(super) fn with_logs(&self) -> BTreeSet<(String, i32)> {
        let deferred = self.0.lock();
        let with_logs = deferred.iter().filter(|(_, it)| it.found_log.is_some());
        with_logs.map(|((_, index), it)| (it.topic.name.clone(), *index)).collect()
    }
}

impl Storage {
    /// Creates a replica, or opens one that startup had no space to recover.
    ///
    /// # Errors
    /// When its files or the checkpoints can't be written.
    pub fn create_or_open(&self, replicas: &Replicas, replica: &AssignedReplica) -> Result<Arc<Partition>, LogError> {
        let id = (replica.topic.id, replica.index);
        let found_log = self.deferred.0.lock().get(&id).and_then(|deferred| deferred.found_log.clone());
        let hosted = match &found_log {
            Some(found_log) => self.open_deferred(replicas, replica, found_log),
            None => self
                .forget_earlier(replicas, &replica.topic.name, replica.index, None)
                .and_then(|()| self.create(replica))
                .map(Arc::new),
        };

        match &hosted {
            Ok(_) => {
                self.deferred.0.lock().remove(&id);
                self.conditions().clear(id, Condition::DiskFull);
            }
            Err(error) if error.is_disk_full() => self.defer(replica, found_log, error),
            Err(_) => {}
        }
        hosted
    }

    pub(super) fn defer(&self, replica: &AssignedReplica, mut found_log: Option<FoundLog>, error: &LogError) {
        // The attempt may have left a partial index, so the next one recovers the log.
        if let Some(found_log) = &mut found_log {
            found_log.params.clean = false;
        }

        let AssignedReplica { ref topic, index, .. } = *replica;
        self.deferred.0.lock().insert((topic.id, index), Deferred { topic: Arc::clone(topic), found_log });
        self.conditions().set(topic, index, Condition::DiskFull, error.to_string());
        self.add_missing(topic.id, index);
    }

    fn open_deferred(
        &self,
        replicas: &Replicas,
        replica: &AssignedReplica,
        found_log: &FoundLog,
    ) -> Result<Arc<Partition>, LogError> {
        let directory = &self.directories[found_log.directory];
        let opened = self.probe_space(directory).and_then(|()| self.open_log(replica, found_log));
        let (partition, _) = opened.inspect_err(|error| directory.note_error(error))?;
        self.sync_recovered(std::slice::from_ref(&partition), 1);

        // The partition is added before it leaves the deferred replicas, so that no checkpoint misses its offsets.
        replicas.add(vec![Arc::clone(&partition)]);
        Ok(partition)
    }

    fn probe_space(&self, directory: &Directory) -> Result<(), LogError> {
        if directory.is_offline() {
            return Err(LogError::Offline { dir: directory.path().to_owned() });
        }

        let path = directory.path().join(PROBE_FILE);
        let written = self.disk.open(&path, OpenMode::Create).and_then(|file| file.write_at(&vec![1; PROBE_BYTES], 0));
        let removed = self.disk.remove_file(&path);
        written.and(removed).map_err(|source| LogError::Io { operation: "writing", path, source })
    }

    /// Whether a directory has a log that still needs recovery.
    pub(super) fn has_deferred_log(&self, directory: &Directory) -> bool {
        self.deferred.0.lock().values().flat_map(|it| &it.found_log).any(|log| log.directory == directory.index())
    }

    /// Deletes the waiting replicas that `image` no longer assigns to this broker.
    pub fn remove_unassigned(&self, image: &Image) {
        let assigned = |(topic, index)| image.topics().get_by_id(topic)?.partition(index)?.directory_of(self.node_id);
        let removed: Vec<_> = self.deferred.0.lock().extract_if(.., |id, _| assigned(*id).is_none()).collect();

        for (id, Deferred { topic, found_log }) in removed {
            self.conditions().forget(id);
            let Some(log) = found_log.filter(|log| !self.directories[log.directory].is_offline()) else { continue };
            self.forget_unopened();

            // A reassignment leaves the `*.cut` files. The deletion of the topic does not.
            let removed = match image.topics().get_by_id(topic.id) {
                Some(_) => self.remove_unopened(&topic.name, id.1, &log.path),
                None => self.delete_unopened(&topic.name, id.1, &log.path),
            };
            if let Err(error) = removed {
                tracing::error!(%error, "a deleted partition's directory can't be renamed");
                self.directories[log.directory].note_error(&error);
            }
        }
    }
}
