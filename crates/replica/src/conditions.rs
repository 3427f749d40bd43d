//! What is or was wrong with this broker's replicas. The health checks and the metrics show it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use milena_metadata::PartitionId;
use milena_types::Condition;
use parking_lot::Mutex;

use crate::topic::TopicIdentity;

/// One condition of one replica.
#[derive(Debug, Clone)]
pub struct ReplicaCondition {
    /// The replica's topic.
    pub topic: Arc<TopicIdentity>,
    /// The partition index.
    pub index: i32,
    /// The condition.
    pub condition: Condition,
    /// A phrase for the operator, with the offsets, files or brokers concerned.
    pub detail: String,
}

/// The conditions of all replicas, also of those that could not be created. No method waits for a log's lock.
#[derive(Debug, Default)]
pub struct Conditions {
    entries: Mutex<BTreeMap<(PartitionId, Condition), ReplicaCondition>>,
    /// The details of `AwaitsSpace`, by the name of the work. Locked before `entries`.
    waits: Mutex<BTreeMap<PartitionId, BTreeMap<&'static str, String>>>,
    /// The conditions of stray directories, which outlast their replicas.
    strays: Mutex<BTreeMap<PathBuf, ReplicaCondition>>,
}

impl Conditions {
    /// Sets a condition or replaces its detail. Returns whether it is new.
    pub fn set(&self, topic: &Arc<TopicIdentity>, index: i32, condition: Condition, detail: String) -> bool {
        let entry = ReplicaCondition { topic: Arc::clone(topic), index, condition, detail };
        self.entries.lock().insert(((topic.id, index), condition), entry).is_none()
    }

    /// Ends a condition. Returns whether it was set.
    pub fn clear(&self, id: PartitionId, condition: Condition) -> bool {
        self.entries.lock().remove(&(id, condition)).is_some()
    }

    /// Sets `AwaitsSpace` on behalf of one kind of work. Returns whether its wait is new.
    pub(crate) fn set_wait(&self, topic: &Arc<TopicIdentity>, index: i32, work: &'static str, detail: String) -> bool {
        let mut waits = self.waits.lock();
        let details = waits.entry((topic.id, index)).or_default();
        let is_new = details.insert(work, detail).is_none();
        self.set(topic, index, Condition::AwaitsSpace, join(details));
        is_new
    }

    /// Ends `AwaitsSpace`, unless other work still waits.
    pub(crate) fn end_wait(&self, id: PartitionId, work: &'static str) {
        let mut waits = self.waits.lock();
        let Some(details) = waits.get_mut(&id) else { return };
        details.remove(work);
        if details.is_empty() {
            waits.remove(&id);
            self.clear(id, Condition::AwaitsSpace);
        } else if let Some(entry) = self.entries.lock().get_mut(&(id, Condition::AwaitsSpace)) {
            entry.detail = join(details);
        }
    }

    /// Ends the waits that began while their replica was being removed.
    pub(crate) fn retain_waits(&self, is_hosted: impl Fn(PartitionId) -> bool) {
        for (id, _) in self.waits.lock().extract_if(.., |id, _| !is_hosted(*id)) {
            self.clear(id, Condition::AwaitsSpace);
        }
    }

    /// Ends all conditions of a removed replica.
    pub fn forget(&self, id: PartitionId) {
        self.waits.lock().remove(&id);
        for condition in Condition::ALL {
            self.clear(id, condition);
        }
    }

    /// Whether a replica has a condition.
    pub fn has(&self, id: PartitionId, condition: Condition) -> bool {
        self.entries.lock().contains_key(&(id, condition))
    }

    /// The replicas whose condition `applies`.
    pub fn replicas_with(&self, applies: impl Fn(Condition) -> bool) -> Vec<PartitionId> {
        self.entries.lock().keys().filter(|(_, condition)| applies(*condition)).map(|(id, _)| *id).collect()
    }

    pub(crate) fn set_stray(&self, dir: &Path, condition: Option<ReplicaCondition>) {
        match condition {
            Some(condition) => self.strays.lock().insert(dir.to_owned(), condition),
            None => self.strays.lock().remove(dir),
        };
    }

    pub(crate) fn strays(&self) -> Vec<PathBuf> {
        self.strays.lock().keys().cloned().collect()
    }

    /// All conditions, by topic id and partition, and then those of the strays.
    pub fn list(&self) -> Vec<ReplicaCondition> {
        self.entries.lock().values().chain(self.strays.lock().values()).cloned().collect()
    }
}

fn join(details: &BTreeMap<&'static str, String>) -> String {
    Vec::from_iter(details.values().map(String::as_str)).join("; ")
}
