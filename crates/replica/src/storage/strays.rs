//! Stray directories hold what the broker does not serve and may not delete. Kafka keeps them too. Their `*.cut`
//! files may be last copies, so they are reported until the operator deletes them.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use milena_log::{DirKind, LogError, PartitionDirName, counted, kept_bytes};
use milena_protocol::Uuid;
use milena_types::Condition;
use parking_lot::Mutex;

use super::Storage;
use crate::conditions::ReplicaCondition;
use crate::topic::TopicIdentity;

const METADATA_TOPIC: &str = "__cluster_metadata";
/// The strays that one check measures again. A broker whose replicas have all moved in its absence has thousands.
const MAX_MEASURED: usize = 64;

/// The last known size of each stray of a replica, so that a report reads no disk.
#[derive(Default)]
pub(super) struct StraySizes {
    bytes: Mutex<BTreeMap<PathBuf, u64>>,
    /// The strays that the present pass has yet to measure.
    pending: Mutex<Vec<PathBuf>>,
}

/// `None` unless the path is that of a stray directory.
pub(super) fn stray_name(dir: &Path) -> Option<PartitionDirName> {
    PartitionDirName::parse(dir.file_name()?.to_str()?).filter(|name| name.kind == DirKind::Stray)
}

impl Storage {
    /// Renames a directory that the metadata does not know as a stray, so that its data is kept but not served.
    pub(super) fn mark_stray(&self, topic: &str, index: i32, path: &Path) -> Result<PathBuf, LogError> {
        let name = PartitionDirName::format(topic, index, DirKind::Stray, self.unique_suffix());
        let to = path.with_file_name(name);
        tracing::warn!(from = %path.display(), to = %to.display(), "a partition that the metadata does not know is renamed as a stray");
        self.disk.rename(path, &to).map_err(|source| LogError::Io {
            operation: "renaming",
            path: to.clone(),
            source,
        })?;
        self.note_stray(&to);
        Ok(to)
    }

    /// Whether a directory has `*.cut` files, or can't be listed.
    pub(super) fn may_have_kept_files(&self, dir: &Path) -> bool {
        !matches!(kept_bytes(&*self.disk, dir), Ok(0))
    }

    /// Measures a directory, and sets or clears its condition `Kept`, if it is the stray of a replica.
    pub(super) fn note_stray(&self, dir: &Path) {
        let Some(name) = stray_name(dir).filter(|name| name.topic != METADATA_TOPIC) else { return };
        self.measure_stray(dir);

        let size = match kept_bytes(&*self.disk, dir) {
            Ok(0) => None,
            Ok(bytes) => Some(counted(bytes, "byte", "bytes")),
            Err(error) if error.is_not_found() => None,
            Err(_) => Some("an unknown size".to_owned()),
        };
        let kept = size.map(|size| ReplicaCondition {
            // The topic may no longer exist.
            topic: Arc::new(TopicIdentity { name: name.topic, id: Uuid::ZERO }),
            index: name.partition,
            condition: Condition::Kept,
            detail: format!("{size} in {}", dir.join("*.cut").display()),
        });
        self.conditions().set_stray(dir, kept);
    }

    /// Returns whether the stray may still exist. One that cannot be read keeps its last size.
    fn measure_stray(&self, dir: &Path) -> bool {
        let len = |name: &str| self.disk.metadata(&dir.join(name)).map(|file| file.map_or(0, |it| it.len));
        let size: io::Result<u64> = self.disk.list(dir).and_then(|files| files.iter().map(|it| len(&it.name)).sum());

        let mut sizes = self.stray_sizes.bytes.lock();
        match size {
            Ok(bytes) => {
                sizes.insert(dir.to_owned(), bytes);
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                sizes.remove(dir);
            }
            Err(_) => {
                sizes.entry(dir.to_owned()).or_default();
            }
        }
        sizes.contains_key(dir)
    }

    /// The bytes in the stray directories of replicas, as last measured.
    pub fn stray_bytes(&self) -> u64 {
        self.stray_sizes.bytes.lock().values().sum()
    }

    /// Notices the strays, and the `*.cut` files in them, that the operator has removed.
    pub(crate) fn check_strays(&self) {
        let is_online = |dir: &Path| self.directory_of(dir).is_some_and(|directory| !directory.is_offline());
        for dir in self.conditions().strays() {
            if is_online(&dir) {
                self.note_stray(&dir);
            }
        }

        let mut pending = self.stray_sizes.pending.lock();
        if pending.is_empty() {
            pending.extend(self.stray_sizes.bytes.lock().keys().cloned());
        }

        // A removed stray costs one call, and does not count.
        let mut measured = 0;
        while measured < MAX_MEASURED
            && let Some(dir) = pending.pop()
        {
            if is_online(&dir) && self.measure_stray(&dir) {
                measured += 1;
            }
        }
    }
}
