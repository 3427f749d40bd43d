//! Finds out at startup whether a partition's directory belongs to the topic that now has its name.

use std::collections::HashMap;
use std::path::{Path, PathBuf};

use milena_log::{LogError, TopicIdMatch, match_topic_id, write_topic_id};
use milena_protocol::Uuid;
use parking_lot::Mutex;

use super::Storage;
use super::open::FoundLog;
use crate::topic::TopicIdentity;

/// The directories whose id has matched. Three steps of startup ask for it, and only the first runs in parallel.
#[derive(Default)]
pub(super) struct TopicIds(Mutex<HashMap<PathBuf, Uuid>>);

impl TopicIds {
    pub(super) fn forget(&self) {
        *self.0.lock() = HashMap::new();
    }
}

impl Storage {
    /// Compares a directory's topic id with `id`.
    pub(super) fn match_topic_id(&self, path: &Path, id: Uuid) -> Result<TopicIdMatch, LogError> {
        if self.topic_ids.0.lock().get(path) == Some(&id) {
            return Ok(TopicIdMatch::Same);
        }

        let matched = match_topic_id(&*self.disk, path, &id.to_string())?;
        if matched == TopicIdMatch::Same {
            self.topic_ids.0.lock().insert(path.to_owned(), id);
        }
        Ok(matched)
    }

    /// Whether a directory belongs to this topic rather than to an older one of the same name. A directory
    /// without a topic id, left by an old broker or a power loss, is adopted and given the id.
    pub(super) fn belongs_to(&self, found_log: &FoundLog, topic: &TopicIdentity) -> Result<bool, LogError> {
        let matched = self.correct_topic_id(found_log, topic)?;
        if matched == TopicIdMatch::Missing {
            write_topic_id(&*self.disk, &found_log.path, &topic.id.to_string())?;
        }
        Ok(matched != TopicIdMatch::Other)
    }

    /// Compares a directory's topic id with this topic's, and rewrites a damaged one.
    pub(super) fn correct_topic_id(
        &self,
        found_log: &FoundLog,
        topic: &TopicIdentity,
    ) -> Result<TopicIdMatch, LogError> {
        let matched = self.match_topic_id(&found_log.path, topic.id)?;
        if matched == TopicIdMatch::Damaged {
            tracing::warn!(log = %found_log.path.display(), "partition.metadata is damaged; it is rewritten");
            match write_topic_id(&*self.disk, &found_log.path, &topic.id.to_string()) {
                // The next start retries it.
                Err(error) if error.is_disk_full() => {}
                written => written?,
            }
        }
        Ok(matched)
    }
}
