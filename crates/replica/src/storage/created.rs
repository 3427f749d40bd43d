//! Fsyncs new partitions in the background, so that creating a topic waits for no fsync.

use std::path::{Path, PathBuf};

use milena_log::LogError;
use parking_lot::Mutex;

use super::{MAX_SEPARATE_FSYNCS, Storage};
use crate::directory::Directory;

/// New partitions whose directory entries and topic ids are not fsynced yet.
#[derive(Default)]
pub(super) struct Created(Mutex<Vec<PathBuf>>);

impl Created {
    pub(super) fn add(&self, dir: PathBuf) {
        self.0.lock().push(dir);
    }

    pub(super) fn contains(&self, dir: &Path) -> bool {
        self.0.lock().iter().any(|path| path == dir)
    }

    pub(super) fn has_any_in(&self, directory: &Directory) -> bool {
        self.0.lock().iter().any(|path| path.parent() == Some(directory.path()))
    }
}

impl Storage {
    /// Fsyncs the directory entries and topic ids of new partitions.
    pub fn sync_created(&self) {
        let created = std::mem::take(&mut *self.created.0.lock());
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
                // A lack of file descriptors is transient, so the next call retries these partitions.
                Err(error) if error.is_out_of_files() => {
                    self.created.0.lock().extend(here.into_iter().map(Path::to_owned))
                }
                Err(error) => directory.sync_failed(&error),
            }
        }
    }

    fn sync_created_in(&self, directory: &Directory, partitions: &[&Path], many: bool) -> Result<(), LogError> {
        let _call = directory.calls.begin();
        let root = directory.path();

        // The broker has just created them, so none is a link.
        if many && self.disk.syncs_together(root, &[]) {
            return directory.sync_file_system();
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
}
