//! The partition directories that startup finds, and that the metadata does not assign to this broker.

use super::*;

impl Storage {
    /// Records topics whose deletion is in the metadata, for [`open_all`](Self::open_all).
    pub fn note_deleted_topics(&self, ids: impl IntoIterator<Item = Uuid>) {
        self.deleted_topics.lock().extend(ids.into_iter().map(|id| id.to_string()));
    }

    /// Deletes the directory of a deleted topic. Any other may be a last copy, and is kept as a stray.
    pub(super) fn delete_or_mark_stray(&self, topic: &str, index: i32, path: &Path) -> Result<(), LogError> {
        match milena_log::read_topic_id(&*self.disk, path) {
            Ok(Some(id)) if self.deleted_topics.lock().contains(&id) => self.delete_unopened(topic, index, path),
            _ => self.mark_stray(topic, index, path),
        }
    }

    /// Renames the directory first, because a new topic may take its name.
    pub(super) fn delete_unopened(&self, topic: &str, index: i32, path: &Path) -> Result<(), LogError> {
        let to = path.with_file_name(PartitionDirName::format(topic, index, DirKind::Delete, self.unique_suffix()));
        let renamed = self.disk.rename(path, &to);
        renamed.map_err(|source| LogError::Io { operation: "renaming", path: path.to_owned(), source })?;
        tracing::info!(path = %path.display(), "a replica that the metadata has removed is deleted");
        self.delete_soon(to);
        Ok(())
    }
}
