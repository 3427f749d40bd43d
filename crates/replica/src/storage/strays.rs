//! Stray directories hold what the broker does not serve and may not delete. Kafka keeps them too. Their `*.cut` files may
//! be last copies, so they are reported until the operator deletes them.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use milena_log::{DirKind, LogError, PartitionDirName, counted, kept_bytes};
use milena_protocol::Uuid;
use milena_types::Condition;

use super::Storage;
use crate::conditions::ReplicaCondition;
use crate::topic::TopicIdentity;

const METADATA_TOPIC: &str = "__cluster_metadata";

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

    /// Also true if the directory can't be listed.
    pub(super) fn may_have_kept_files(&self, dir: &Path) -> bool {
        !matches!(kept_bytes(&*self.disk, dir), Ok(0))
    }

    /// Sets or clears the condition `Kept` of a directory, if it is the stray of a replica.
    pub(super) fn note_stray(&self, dir: &Path) {
        let Some(name) = stray_name(dir).filter(|name| name.topic != METADATA_TOPIC) else { return };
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

    /// Notices the `*.cut` files that the operator has removed from strays.
    pub(crate) fn check_strays(&self) {
        for dir in self.conditions().strays() {
            if self.directory_of(&dir).is_some_and(|directory| !directory.is_offline()) {
                self.note_stray(&dir);
            }
        }
    }
}
