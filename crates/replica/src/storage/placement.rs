//! Chooses the directory for a new partition and tracks the assignments to report to the metadata.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use milena_log::{DirKind, Log, LogError, OpenParams, PartitionDirName};
use milena_metadata::{Image, PartitionId};
use milena_protocol::Uuid;
use milena_types::{LeaderEpoch, Offset};
use parking_lot::Mutex;

use super::{MoveRequest, Storage};
use crate::directory::Directory;
use crate::floor::Writer;
use crate::partition::{Leadership, Partition, TopicIdentity};
use crate::settings::PartitionSettings;

/// Stands for all log directories in `cordoned.log.dirs`.
pub const EVERY_DIRECTORY: &str = "*";
/// Limit on the directories that are remembered for replicas that do not exist.
const MAX_PREFERRED_DIRECTORIES: usize = 10_000;

/// A replica that the metadata assigns to this broker.
pub struct AssignedReplica {
    /// The partition's topic.
    pub topic: Arc<TopicIdentity>,
    /// The partition index.
    pub index: i32,
    /// The partition's leader and ISR.
    pub leadership: Leadership,
    /// The topic's settings.
    pub settings: Arc<PartitionSettings>,
    /// The id of the directory that the metadata assigns it to, which may be unassigned.
    pub directory: Uuid,
}

/// The directory that a replica is in, for the controller.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DirectoryAssignment {
    /// Id of the topic.
    pub topic_id: Uuid,
    /// The partition index.
    pub index: i32,
    /// Id of the directory.
    pub directory: Uuid,
    /// Whether startup found the replica there. Otherwise it may be new and lack records.
    pub found: bool,
}

/// Where replicas are to be created, and where they were.
#[derive(Default)]
pub(super) struct Placement {
    /// The directories that AlterReplicaLogDirs requested for replicas that do not exist yet, by topic name and index.
    preferred: Mutex<BTreeMap<(Arc<str>, i32), Uuid>>,
    /// Partitions that could not be created or take their role.
    missing: Mutex<BTreeSet<PartitionId>>,
    /// Replicas that are in another directory than the metadata says.
    assignments: Mutex<Vec<DirectoryAssignment>>,
}

impl Storage {
    /// Creates a partition in the directory that AlterReplicaLogDirs or else the metadata names, or else in the
    /// one with the fewest partitions. If that directory is full or goes offline, the next one is tried.
    ///
    /// # Errors
    /// When the partition's files can't be created.
    pub fn create(&self, new: &AssignedReplica) -> Result<Partition, LogError> {
        self.create_empty(new, false)
    }

    /// As [`create`](Self::create). A partition that startup creates may have been lost. It ignores the floor, so that
    /// the loss is reported, and may have a history in tiered storage.
    pub(super) fn create_empty(&self, new: &AssignedReplica, is_startup: bool) -> Result<Partition, LogError> {
        let mut failed = None;
        let name = (Arc::from(new.topic.name.as_str()), new.index);
        let preferred = self.placement.preferred.lock().get(&name).copied();
        // The directory may have been cordoned since the request.
        let preferred = preferred.filter(|id| !self.cordoned_ids().contains(id));

        let mut candidates = self.candidates(preferred.unwrap_or(new.directory)).into_iter().peekable();
        while let Some(directory) = candidates.next() {
            match self.create_in(directory, new, is_startup) {
                Ok(log) => {
                    let partition = self.host(new, directory, (log, Offset::ZERO))?;
                    self.assign_if_moved(new, directory, false);
                    self.placement.preferred.lock().remove(&name);
                    return Ok(partition);
                }
                Err(error) => {
                    directory.note_error(&error);

                    // A full directory gives way only to one that is not cordoned.
                    let has_other = candidates.peek().is_some_and(|next| !next.is_cordoned());
                    let may_try_next =
                        directory.is_offline() || (error.is_disk_full() && has_other && self.is_absent(directory, new));
                    if !may_try_next {
                        return Err(error);
                    }
                    failed = Some(error);
                }
            }
        }

        Err(failed.unwrap_or_else(|| LogError::Offline { dir: self.directories[0].path().to_owned() }))
    }

    /// Whether a failed creation has durably left nothing behind. Startup rejects a partition that is in two
    /// directories.
    fn is_absent(&self, directory: &Directory, new: &AssignedReplica) -> bool {
        let path = directory.path().join(PartitionDirName::format(&new.topic.name, new.index, DirKind::Current, 0));
        matches!(self.disk.metadata(&path), Ok(None)) && self.disk.sync_dir(directory.path()).is_ok()
    }

    /// Remembers where to create a replica that does not exist yet. A reassignment tool requests this before the
    /// reassignment reaches the broker.
    pub(super) fn prefer_directory(&self, request: &MoveRequest, directory: &Directory) {
        let mut preferred = self.placement.preferred.lock();
        if preferred.len() == MAX_PREFERRED_DIRECTORIES {
            // The tool repeats its request until the replica exists, and then the replica is moved.
            preferred.clear();
        }
        preferred.insert((Arc::clone(&request.topic), request.index), directory.id);
    }

    /// The directories to try, in order. Cordoned ones come last: the controller assigns no replica to a broker that
    /// has only cordoned ones.
    fn candidates(&self, named: Uuid) -> Vec<&Arc<Directory>> {
        let mut directories: Vec<&Arc<Directory>> = self.online().collect();
        directories.sort_by_key(|directory| {
            let partitions = directory.partitions.load(Ordering::Relaxed);
            (directory.id != named, directory.is_cordoned(), directory.is_full(), partitions)
        });
        directories
    }

    /// Whether a replica that startup has not found may be created although a directory has failed. The metadata
    /// must not place it there. A report of its directory may have been lost, so other brokers must have its
    /// records as well.
    pub(super) fn is_new(&self, replica: &AssignedReplica) -> bool {
        let Leadership { leader, replicas, isr, .. } = &replica.leadership;
        let is_unassigned = replica.directory == milena_metadata::directory_unassigned();
        let is_online = leader.is_some() && self.online().any(|directory| directory.id == replica.directory);
        (is_unassigned || is_online) && replicas.len() > 1 && !isr.contains(&self.node_id)
    }

    /// Fails each log directory in which a partition is a link to nothing, as Kafka does. The target may be on a
    /// disk that is not mounted yet, so the partition must not begin empty in another directory. Returns whether
    /// there is such a link.
    pub(super) fn fail_dangling_links(&self, replica: &AssignedReplica) -> bool {
        let mut is_dangling = false;
        let name = PartitionDirName::format(&replica.topic.name, replica.index, DirKind::Current, 0);
        // Another partition's link may have failed the directory already.
        for directory in &self.directories {
            let path = directory.path().join(&name);
            if self.disk.is_link(&path) {
                directory.fail(&format_args!("{} is a link to no directory; is its disk mounted?", path.display()));
                is_dangling = true;
            }
        }
        is_dangling
    }

    fn create_in(&self, directory: &Directory, new: &AssignedReplica, is_startup: bool) -> Result<Log, LogError> {
        let _call = directory.calls.begin();
        let AssignedReplica { ref topic, index, ref settings, .. } = *new;
        if !is_startup {
            // A new replica needs the margin of a follower's append, which is below the producers' floor.
            directory.check_space(Writer::Follower, &topic.name, 0)?;
        }

        let may_have_history = is_startup || new.leadership.leader_epoch > LeaderEpoch(0);
        let name = PartitionDirName::format(&topic.name, index, DirKind::Current, 0);
        let path = directory.path().join(name);
        if self.disk.metadata(&path).is_ok_and(|found| found.is_some()) {
            // Left by an older topic whose directory could not be renamed. Its records are not this topic's.
            self.mark_stray(&topic.name, index, &path)?;
        }

        let mark = |mut log: Log| {
            log.set_needs_remote_check(may_have_history && settings.log.tiered)?;
            // Startup searches only replicated logs for losses.
            if new.leadership.replicas.len() > 1 {
                log.track_compaction()?;
            } else {
                // The log may get followers, which ask whether tombstones have expired.
                log.track_compaction_in_memory();
            }
            Ok(log)
        };

        let log = self.create_log(topic, &path, settings, Offset::ZERO).and_then(mark).inspect_err(|_| {
            // A dangling link stays: its target may come back with the records. Anything else is empty, and is set
            // aside by the next attempt if it can't be removed.
            if !self.disk.is_link(&path) {
                let _ = self.disk.remove_dir_all(&path);
            }
        })?;

        self.created.add(path);
        Ok(log)
    }

    /// Creates an empty log that starts at `log_start_offset`.
    pub(super) fn create_log(
        &self,
        topic: &TopicIdentity,
        path: &Path,
        settings: &PartitionSettings,
        log_start_offset: Offset,
    ) -> Result<Log, LogError> {
        let params = OpenParams {
            clean: true,
            recovery_point: Offset::ZERO,
            log_start_offset,
            cleaned_to: Offset::ZERO,
            now_ms: self.env.now_ms(),
        };
        let (log, _) = Log::open(Arc::clone(&self.disk), path, Arc::clone(&settings.log), params)?;
        milena_log::write_topic_id_unsynced(&*self.disk, path, &topic.id.to_string())?;
        Ok(log)
    }

    /// Records an assigned partition that could not be created.
    pub fn add_missing(&self, topic: Uuid, index: i32) {
        self.placement.missing.lock().insert((topic, index));
    }

    /// Removes and returns the partitions that could not be created.
    pub fn take_missing(&self) -> BTreeSet<(Uuid, i32)> {
        std::mem::take(&mut *self.placement.missing.lock())
    }

    /// Whether there are partitions that could not be created.
    pub fn has_missing(&self) -> bool {
        !self.placement.missing.lock().is_empty()
    }

    /// Turns an open log and its checkpointed high watermark into a partition in its assigned role.
    pub(super) fn host(
        &self,
        replica: &AssignedReplica,
        directory: &Arc<Directory>,
        log: (Log, Offset),
    ) -> Result<Partition, LogError> {
        let topic = Arc::clone(&replica.topic);
        let settings = Arc::clone(&replica.settings);
        let partition =
            Partition::new(topic, replica.index, Arc::clone(directory), log, self.node_id, settings, &self.flusher);
        partition.apply_leadership(&replica.leadership)?;

        self.has_stale_checkpoints.fetch_or(partition.mirror().has_unconfirmed_rejoin(), Ordering::AcqRel);
        directory.partitions.fetch_add(1, Ordering::Relaxed);
        Ok(partition)
    }

    /// Queues a replica's directory for the controller, unless the metadata has it already. This does not signal
    /// [`changed`](Self::changed). The report follows the next published image or heartbeat,
    /// so that all partitions of a new topic share one request and one fsync.
    pub(super) fn assign_if_moved(&self, replica: &AssignedReplica, directory: &Directory, found: bool) {
        if directory.id != replica.directory {
            self.placement.assignments.lock().push(DirectoryAssignment {
                topic_id: replica.topic.id,
                index: replica.index,
                directory: directory.id,
                found,
            });
        }
    }

    pub(super) fn assign(&self, assignment: DirectoryAssignment) {
        self.placement.assignments.lock().push(assignment);
        self.health.changed.notify_one();
    }

    /// Removes and returns the directory assignments that the controller has not received yet, oldest first.
    pub fn take_assignments(&self) -> Vec<DirectoryAssignment> {
        std::mem::take(&mut *self.placement.assignments.lock())
    }

    /// Applies `cordoned.log.dirs`: these directories get no new partitions.
    pub fn cordon(&self, names: &[String]) {
        for directory in &self.directories {
            let cordoned = names.iter().any(|name| name == EVERY_DIRECTORY || Path::new(name) == directory.path());
            if directory.cordoned.swap(cordoned, Ordering::Relaxed) != cordoned {
                self.health.changed.notify_one();
            }
        }
    }

    /// The ids of the cordoned directories that are online.
    pub fn cordoned_ids(&self) -> Vec<Uuid> {
        self.online().filter(|directory| directory.is_cordoned()).map(|directory| directory.id).collect()
    }

    /// The indexes of the cordoned directories that really take no new partitions. If all are cordoned, that depends on
    /// the controller, which learns of them from a heartbeat, and only from metadata version 4.3 on.
    pub fn effective_cordons(&self, image: &Image) -> Vec<usize> {
        let registration = image.cluster().broker(self.node_id);
        let recorded = registration.and_then(|broker| broker.cordoned_directories.as_deref()).unwrap_or_default();
        let has_alternative = self.online().any(|directory| !directory.is_cordoned());
        let gets_no_replicas = self.online().all(|directory| recorded.contains(&directory.id));

        let is_supported = image.features().metadata_version().supports_cordoned_directories();
        if !(is_supported && (has_alternative || gets_no_replicas)) {
            return Vec::new();
        }
        self.online().filter(|directory| directory.is_cordoned()).map(|directory| directory.index).collect()
    }

    /// The ids of the failed directories, as far as they could be read.
    pub fn offline_ids(&self) -> Vec<Uuid> {
        let offline = self.directories.iter().filter(|directory| directory.is_offline());
        offline.map(|directory| directory.id).filter(|id| *id != Uuid::ZERO).collect()
    }
}
