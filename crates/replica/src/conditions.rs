//! What is or was wrong with this broker's replicas. The health checks and the metrics show it.

use std::collections::BTreeMap;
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
pub struct Conditions(Mutex<BTreeMap<(PartitionId, Condition), ReplicaCondition>>);

impl Conditions {
    /// Sets a condition or replaces its detail. Returns whether it is new.
    pub fn set(&self, topic: &Arc<TopicIdentity>, index: i32, condition: Condition, detail: String) -> bool {
        let entry = ReplicaCondition { topic: Arc::clone(topic), index, condition, detail };
        self.0.lock().insert(((topic.id, index), condition), entry).is_none()
    }

    /// Ends a condition. Returns whether it was set.
    pub fn clear(&self, id: PartitionId, condition: Condition) -> bool {
        self.0.lock().remove(&(id, condition)).is_some()
    }

    /// Ends all conditions of a removed replica.
    pub fn forget(&self, id: PartitionId) {
        Condition::ALL.into_iter().for_each(|condition| _ = self.clear(id, condition));
    }

    /// Whether a replica has a condition.
    pub fn has(&self, id: PartitionId, condition: Condition) -> bool {
        self.0.lock().contains_key(&(id, condition))
    }

    /// All conditions, by topic id and partition.
    pub fn list(&self) -> Vec<ReplicaCondition> {
        self.0.lock().values().cloned().collect()
    }
}
