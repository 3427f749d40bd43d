//! One log directory and its health. This is the only place that marks a directory as failed.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use milena_log::{CleanMarker, LogDirectory, LogError, PartitionDir};
use milena_protocol::Uuid;
use parking_lot::Mutex;
use tokio::sync::watch;

/// One log directory.
pub struct Directory {
    pub(super) files: LogDirectory,
    /// The clean-shutdown marker; `None` after an unclean shutdown.
    pub(super) clean: Mutex<Option<CleanMarker>>,
    /// The directory id in the metadata; zero when its file could not be read.
    pub id: Uuid,
    /// The directory's position in the configuration.
    pub(super) index: usize,
    holds_metadata: bool,
    /// The partitions that [`Storage::scan_log_dirs`](super::Storage::scan_log_dirs) has found in it, until they are opened.
    pub(super) found: Mutex<Vec<PartitionDir>>,
    /// Whether the directory is in `cordoned.log.dirs`.
    pub(super) cordoned: AtomicBool,
    /// How many partitions are in it.
    pub(super) partitions: AtomicUsize,
    /// An fsync of its partitions' directory entries or topic ids failed in this run, so it gets no clean-shutdown
    /// marker.
    pub(super) unsynced: AtomicBool,
    offline: AtomicBool,
    failures: Arc<Failures>,
}

impl Directory {
    /// Creates a directory that is assumed to be online.
    pub(crate) fn new(files: LogDirectory, id: Uuid, index: usize, failures: &Arc<Failures>) -> Self {
        let holds_metadata = failures.metadata_dir == files.path();
        failures.online.fetch_add(1, Ordering::Relaxed);
        Self {
            files,
            clean: Mutex::new(None),
            id,
            index,
            holds_metadata,
            found: Mutex::default(),
            cordoned: AtomicBool::new(false),
            partitions: AtomicUsize::new(0),
            unsynced: AtomicBool::new(false),
            offline: AtomicBool::new(false),
            failures: Arc::clone(failures),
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
    pub(super) fn clean(&self) -> Option<CleanMarker> {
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
    pub fn is_offline(&self) -> bool {
        self.offline.load(Ordering::Relaxed)
    }

    /// Call for every error on a file in this directory. A disk failure takes the directory offline: requests for its
    /// partitions get KAFKA_STORAGE_ERROR from now on, and the controller thread soon retires the partitions. The
    /// broker stops if this is the metadata directory or the last one online.
    ///
    /// A full disk and a lack of file descriptors are transient, so neither counts as a failure.
    pub fn note_error(&self, error: &LogError) {
        if error.is_disk_failure() {
            self.fail(error);
        }
    }

    /// The shared failure state, for reporting fatal errors.
    pub(crate) fn failures(&self) -> &Arc<Failures> {
        &self.failures
    }

    /// Takes the directory offline.
    pub(super) fn fail(&self, error: &dyn std::fmt::Display) {
        if self.offline.swap(true, Ordering::Relaxed) {
            return;
        }
        tracing::error!(path = %self.path().display(), %error, "a log directory has failed; its partitions are offline");
        self.failures.noted.store(true, Ordering::Release);
        let was_last = self.failures.online.fetch_sub(1, Ordering::Relaxed) == 1;
        let fatal = if self.holds_metadata {
            Fatal::Metadata { dir: self.path().to_owned() }
        } else if was_last {
            Fatal::All { last: self.path().to_owned() }
        } else {
            return;
        };
        self.failures.end(fatal);
    }
}

/// An error that stops the broker.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Fatal {
    /// The directory with the metadata log has failed.
    #[error("the metadata log's directory {} has failed, the broker can't go on", dir.display())]
    Metadata {
        /// The directory's path.
        dir: PathBuf,
    },
    /// No log directory is left.
    #[error("all log directories have failed, {} the last, the broker can't go on", last.display())]
    All {
        /// The directory that failed last.
        last: PathBuf,
    },
    /// A directory failure could not be recorded in the metadata in time, so its partitions still appear to be served
    /// here.
    #[error("the metadata could not be told for {} ms that log directories have failed, the broker can't go on", timeout.as_millis())]
    LogDirFailureTimeout {
        /// `log.dir.failure.timeout.ms`.
        timeout: Duration,
    },
    /// An essential thread has panicked.
    #[error("the thread {thread} has panicked, the broker can't go on; the next start recovers")]
    Panic {
        /// The thread's name.
        thread: &'static str,
    },
}

/// The failure state shared by all directories, and the node's fatal error.
#[derive(Debug)]
pub(crate) struct Failures {
    metadata_dir: PathBuf,
    online: AtomicUsize,
    /// A directory has failed since [`take`](Self::take).
    noted: AtomicBool,
    /// Since when reporting a failure to the metadata has been failing.
    unreported_since: Mutex<Option<Instant>>,
    fatal: watch::Sender<Option<Fatal>>,
}

impl Failures {
    /// For the directories of a node whose metadata log is in `metadata_dir`.
    pub(crate) fn new(metadata_dir: &Path) -> Arc<Self> {
        Arc::new(Self {
            metadata_dir: metadata_dir.to_owned(),
            online: AtomicUsize::new(0),
            noted: AtomicBool::new(false),
            unreported_since: Mutex::new(None),
            fatal: watch::Sender::new(None),
        })
    }

    /// Whether there is an unhandled directory failure.
    pub(super) fn has_new(&self) -> bool {
        self.noted.load(Ordering::Acquire)
    }

    /// Like `has_new`, and marks the failures as handled.
    pub(super) fn take(&self) -> bool {
        self.noted.swap(false, Ordering::AcqRel)
    }

    /// Records that the failures could not be reported. The broker stops if that lasts longer than `timeout`.
    pub(super) fn unreported(&self, timeout: Duration) {
        self.noted.store(true, Ordering::Release);
        if self.unreported_since.lock().get_or_insert_with(Instant::now).elapsed() >= timeout {
            self.end(Fatal::LogDirFailureTimeout { timeout });
        }
    }

    /// Records that the failures were reported.
    pub(super) fn reported(&self) {
        *self.unreported_since.lock() = None;
    }

    /// Where the metadata log is.
    pub(super) fn metadata_dir(&self) -> &Path {
        &self.metadata_dir
    }

    /// Signals a fatal error. Only the first one is kept.
    pub(crate) fn end(&self, fatal: Fatal) {
        self.fatal.send_if_modified(|reported| {
            let first = reported.is_none();
            reported.get_or_insert(fatal);
            first
        });
    }

    /// Subscribes to the broker's fatal error.
    pub(crate) fn fatal(&self) -> watch::Receiver<Option<Fatal>> {
        self.fatal.subscribe()
    }
}
