//! One log directory and its health. This is the only place that marks a directory as failed.

mod calls;
mod free_space;
mod probe;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use milena_io::Disk;
use milena_log::{CleanMarker, LogDirectory, LogError, PartitionDir};
use milena_protocol::Uuid;
use milena_runtime::{Env, Fatal, FatalErrors};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::checks::Checks;
use crate::conditions::Conditions;
use crate::marks::MARKS_FILE;
pub use calls::{PendingCalls, SLOW_SYNC};
pub use free_space::FreeSpace;
use free_space::{Gauge, Volumes};
pub use probe::SyncProbe;

/// One log directory.
pub struct Directory {
    pub(crate) files: LogDirectory,
    /// The clean-shutdown marker; `None` after an unclean shutdown.
    pub(crate) clean: Mutex<Option<CleanMarker>>,
    /// The directory id in the metadata; zero when its file could not be read.
    pub id: Uuid,
    /// The directory's position in the configuration.
    pub(crate) index: usize,
    holds_metadata: bool,
    /// The writes and fsyncs in progress.
    pub calls: PendingCalls,
    /// The speed of the disk.
    pub probe: SyncProbe,
    /// The partitions that [`Storage::scan_log_dirs`](crate::storage::Storage::scan_log_dirs) has found in it,
    /// until they are opened.
    pub(crate) found: Mutex<Vec<PartitionDir>>,
    /// Whether the directory is in `cordoned.log.dirs`.
    pub(crate) cordoned: AtomicBool,
    /// How many partitions are in it.
    pub(crate) partitions: AtomicUsize,
    /// A sync of its file system or of a new partition failed in this run, so it gets no clean-shutdown marker.
    pub(crate) unsynced: AtomicBool,
    /// A joint flush is queued or running.
    pub(crate) has_joint_flush: AtomicBool,
    /// Held from a sync of the file system until its failure is recorded, which the next sync would not report again.
    joint_sync: Mutex<()>,
    offline: AtomicBool,
    gauge: Gauge,
    pub(crate) health: Arc<DirectoryHealth>,
}

impl Directory {
    /// Creates a directory that is assumed to be online.
    pub(crate) fn new(env: &Env, files: LogDirectory, id: Uuid, index: usize, health: &Arc<DirectoryHealth>) -> Self {
        let holds_metadata = health.metadata_dir == files.path();
        health.online.fetch_add(1, Ordering::Relaxed);
        Self {
            files,
            clean: Mutex::new(None),
            id,
            index,
            holds_metadata,
            calls: PendingCalls::new(env.clock()),
            probe: SyncProbe::new(env),
            found: Mutex::default(),
            cordoned: AtomicBool::new(false),
            partitions: AtomicUsize::new(0),
            unsynced: AtomicBool::new(false),
            has_joint_flush: AtomicBool::new(false),
            joint_sync: Mutex::new(()),
            offline: AtomicBool::new(false),
            gauge: Gauge::default(),
            health: Arc::clone(health),
        }
    }

    /// The path as configured.
    pub fn path(&self) -> &Path {
        self.files.path()
    }

    /// The absolute path, for clients, which do not know the broker's working directory.
    pub fn absolute_path(&self) -> PathBuf {
        std::path::absolute(self.path()).unwrap_or_else(|_| self.path().to_owned())
    }

    /// The clean-shutdown marker; `None` after an unclean shutdown.
    pub(crate) fn clean(&self) -> Option<CleanMarker> {
        *self.clean.lock()
    }

    /// Whether the directory is cordoned, so that it gets no new partitions.
    pub fn is_cordoned(&self) -> bool {
        self.cordoned.load(Ordering::Relaxed)
    }

    /// The directory's position in the configuration.
    pub fn index(&self) -> usize {
        self.index
    }

    /// Whether the directory has failed. It is then neither read nor written until the next start.
    #[inline]
    pub fn is_offline(&self) -> bool {
        self.offline.load(Ordering::Relaxed)
    }

    #[inline]
    pub(crate) fn check_online(&self) -> Result<(), LogError> {
        if self.is_offline() { Err(LogError::Offline { dir: self.path().to_owned() }) } else { Ok(()) }
    }

    /// Call for every error on a file in this directory. A disk failure takes the directory offline: requests for its
    /// partitions get KAFKA_STORAGE_ERROR from now on, and the metadata thread soon retires the partitions. The
    /// broker stops if this is the metadata directory or the last one online.
    ///
    /// A full disk and a lack of file descriptors are transient, so neither counts as a failure here.
    pub fn note_error(&self, error: &LogError) {
        if error.is_disk_failure() {
            self.fail(error);
        }
    }

    /// Whether a sync of the file system can stand in for the fsyncs of many logs. It reports a failure once, so its
    /// success means nothing afterwards.
    pub(crate) fn can_sync_jointly(&self) -> bool {
        !self.unsynced.load(Ordering::Relaxed) && self.files.disk().syncs_together(self.path(), &[])
    }

    pub(crate) fn sync_file_system(&self) -> Result<(), LogError> {
        let _serial = self.joint_sync.lock();
        self.files.sync_file_system().inspect_err(|error| self.sync_failed(error))
    }

    /// A failed fsync cannot be retried. Skips the clean-shutdown marker so that the next start recovers.
    pub(crate) fn sync_failed(&self, error: &LogError) {
        tracing::error!(path = %self.path().display(), %error, "a log directory can't be synced; the next start checks it");
        self.unsynced.store(true, Ordering::Relaxed);
        self.note_error(error);
    }

    /// Takes the directory offline.
    pub(crate) fn fail(&self, error: &dyn std::fmt::Display) {
        if self.offline.swap(true, Ordering::Relaxed) {
            return;
        }

        tracing::error!(path = %self.path().display(), %error, "a log directory has failed; its partitions are offline");
        self.health.has_new_failure.store(true, Ordering::Release);
        self.health.failed.notify_one();
        self.health.changed.notify_one();

        let was_last = self.health.online.fetch_sub(1, Ordering::Relaxed) == 1;
        let fatal = if self.holds_metadata {
            Fatal::Metadata { dir: self.path().to_owned() }
        } else if was_last {
            Fatal::All { last: self.path().to_owned() }
        } else {
            return;
        };

        // The page cache may have dropped writes, and the process ends before it could record that.
        self.health.remove_marks_file(&**self.files.disk());
        self.health.fatal.report(fatal);
    }
}

/// The state that all directories of a broker share.
#[derive(Debug)]
pub(crate) struct DirectoryHealth {
    pub(crate) metadata_dir: PathBuf,
    /// This process has written the file of the marks.
    pub(crate) has_marks_file: AtomicBool,
    online: AtomicUsize,
    /// A directory has failed, and its partitions are not offline yet.
    pub(crate) has_new_failure: AtomicBool,
    /// Notified when `has_new_failure` is set.
    pub(crate) failed: Notify,
    /// Notified when there is something to report to the controller.
    pub(crate) changed: Notify,
    pub(crate) conditions: Conditions,
    pub(crate) checks: Checks,
    pub(crate) volumes: Volumes,
    fatal: FatalErrors,
}

impl DirectoryHealth {
    /// For the directories of a node whose metadata log is in `metadata_dir`.
    pub(crate) fn new(metadata_dir: &Path, fatal: &FatalErrors) -> Arc<Self> {
        Arc::new(Self {
            metadata_dir: metadata_dir.to_owned(),
            has_marks_file: AtomicBool::new(false),
            online: AtomicUsize::new(0),
            has_new_failure: AtomicBool::new(false),
            failed: Notify::new(),
            changed: Notify::new(),
            conditions: Conditions::default(),
            checks: Checks::default(),
            volumes: Volumes::new(),
            fatal: fatal.clone(),
        })
    }

    /// Leaves all replicas doubtful at the next start, as far as the disk still allows.
    pub(crate) fn remove_marks_file(&self, disk: &dyn Disk) {
        if self.has_marks_file.load(Ordering::Acquire) {
            _ = disk.remove_file(&self.metadata_dir.join(MARKS_FILE));
        }
    }
}
