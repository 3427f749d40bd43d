//! Chooses the directory for a new partition and tracks the assignments to report to the metadata.

use super::*;

/// Stands for all log directories in `cordoned.log.dirs`.
pub const EVERY_DIRECTORY: &str = "*";

/// A partition to create.
pub struct New<'a> {
    /// The partition's topic.
    pub topic: &'a Arc<TopicIdentity>,
    /// The partition index.
    pub index: i32,
    /// The current leader epoch.
    pub leader_epoch: i32,
    /// The topic's settings.
    pub settings: &'a Arc<PartitionSettings>,
    /// The id of the directory that the metadata assigns it to, which may be unassigned.
    pub directory: Uuid,
}

impl Storage {
    /// Creates a partition in the directory that the metadata names, or else in the one with the fewest partitions. If
    /// that directory goes offline, the next one is tried.
    ///
    /// # Errors
    /// When the partition's files can't be created.
    pub fn create(&self, new: &New<'_>) -> Result<Partition, LogError> {
        let mut failed = None;
        for directory in self.candidates(new.directory) {
            match self.create_in(directory, new) {
                Ok(log) => {
                    let New { topic, index, leader_epoch, settings, .. } = *new;
                    self.placed(topic.id, index, directory, false);
                    directory.partitions.fetch_add(1, Ordering::Relaxed);
                    let (topic, directory) = (Arc::clone(topic), Arc::clone(directory));
                    let settings = Arc::clone(settings);
                    return Partition::lead(topic, index, directory, log, leader_epoch, settings, &self.flusher);
                }
                Err(error) => {
                    directory.note_error(&error);
                    failed = Some(error);
                    if !directory.is_offline() {
                        break;
                    }
                }
            }
        }
        Err(failed.unwrap_or_else(|| LogError::Offline { dir: self.directories[0].path().to_owned() }))
    }

    /// The directories to try, in order. Cordoned ones come last: the controller assigns no replica to a broker that
    /// has only cordoned ones.
    fn candidates(&self, named: Uuid) -> Vec<&Arc<Directory>> {
        let mut directories: Vec<&Arc<Directory>> = self.online().collect();
        directories.sort_by_key(|directory| {
            let partitions = directory.partitions.load(Ordering::Relaxed);
            (directory.id != named, directory.is_cordoned(), partitions)
        });
        directories
    }

    /// Fails each log directory in which a partition is a link to nothing, as Kafka does. The target may be on a disk that is not
    /// mounted yet, so the partition must not begin empty in another directory.
    pub(super) fn fail_dangling_links(&self, wanted: &Wanted) {
        let name = PartitionDirName::format(&wanted.topic.name, wanted.index, DirKind::Current, 0);
        for directory in self.online() {
            let path = directory.path().join(&name);
            if self.disk.is_link(&path) {
                directory.fail(&format_args!("{} is a link to no directory; is its disk mounted?", path.display()));
            }
        }
    }

    fn create_in(&self, directory: &Directory, new: &New<'_>) -> Result<Log, LogError> {
        let New { topic, index, settings, .. } = *new;
        let name = PartitionDirName::format(&topic.name, index, DirKind::Current, 0);
        let path = directory.path().join(name);
        if self.disk.metadata(&path).is_ok_and(|found| found.is_some()) {
            // Left by an older topic whose directory could not be renamed. Its records are not this topic's.
            self.set_aside(&topic.name, index, &path)?;
        }
        let log = self.create_log(topic, &path, settings, 0).inspect_err(|_| {
            // A dangling link stays: its target may come back with the records. Anything else is empty, and is set aside by the next
            // attempt if it can't be removed.
            if !self.disk.is_link(&path) {
                let _ = self.disk.remove_dir_all(&path);
            }
        })?;
        self.created.lock().push(path);
        Ok(log)
    }

    /// Creates an empty log that starts at `log_start_offset`.
    pub(super) fn create_log(
        &self,
        topic: &TopicIdentity,
        path: &Path,
        settings: &PartitionSettings,
        log_start_offset: i64,
    ) -> Result<Log, LogError> {
        let params =
            OpenParams { clean: true, recovery_point: 0, log_start_offset, cleaned_to: 0, now_ms: self.clock.now_ms() };
        let (log, _) = Log::open(Arc::clone(&self.disk), path, Arc::clone(&settings.log), params)?;
        milena_log::write_topic_id_unsynced(&*self.disk, path, &topic.id.to_string())?;
        Ok(log)
    }

    /// Records an assigned partition that could not be created.
    pub fn note_missing(&self, topic: Uuid, index: i32) {
        self.missing.lock().insert((topic, index));
    }

    /// Removes and returns the partitions that could not be created.
    pub fn take_missing(&self) -> BTreeSet<(Uuid, i32)> {
        std::mem::take(&mut *self.missing.lock())
    }

    /// Whether there are partitions that could not be created.
    pub fn has_missing(&self) -> bool {
        !self.missing.lock().is_empty()
    }

    /// Records a replica's directory. `found` is true for an existing replica and false for a newly created one.
    pub(super) fn placed(&self, topic_id: Uuid, partition_id: i32, directory: &Directory, found: bool) {
        let assignment = Assignment { topic_id, partition_id, directory: directory.id, may_lead: found };
        self.placed.lock().push(assignment);
    }

    /// Queues directory assignments for reporting to the metadata.
    pub fn note_placed(&self, placed: Vec<Assignment>) {
        self.placed.lock().extend(placed);
    }

    /// Removes and returns the directory assignments that may not be in the metadata yet.
    pub fn take_placed(&self) -> Vec<Assignment> {
        std::mem::take(&mut *self.placed.lock())
    }

    /// Applies `cordoned.log.dirs`: these directories get no new partitions.
    pub fn cordon(&self, names: &[String]) {
        for directory in &self.directories {
            let cordoned = names.iter().any(|name| name == EVERY_DIRECTORY || Path::new(name) == directory.path());
            if directory.cordoned.swap(cordoned, Ordering::Relaxed) != cordoned {
                self.cordons_changed.store(true, Ordering::Release);
            }
        }
    }

    /// Returns the ids of the cordoned directories and marks them as reported to the metadata.
    pub fn take_cordoned(&self) -> Vec<Uuid> {
        self.cordons_changed.store(false, Ordering::Release);
        self.online().filter(|directory| directory.is_cordoned()).map(|directory| directory.id).collect()
    }

    /// Marks the cordoned directories as still to be reported to the metadata.
    pub fn cordons_unreported(&self) {
        self.cordons_changed.store(true, Ordering::Release);
    }
}
