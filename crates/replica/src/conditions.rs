//! What is or was wrong with this broker's replicas. The health checks and the metrics show it.

use std::collections::BTreeMap;
use std::sync::Arc;

use milena_metadata::PartitionId;
use parking_lot::Mutex;

use crate::topic::TopicIdentity;

/// A state of a replica that an operator should know of.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Condition {
    /// The log has lost its end, and has not caught up with a leader since.
    Incomplete,
    /// Records inside the log are corrupt or missing, and are not repaired yet.
    Damaged,
    /// A write or an fsync that the replica depends on does not return.
    Stalled,
    /// The replica can't be created or appended to for lack of space.
    DiskFull,
    /// It leads below `min.insync.replicas`, and live eligible replicas do not fetch from it.
    Unreachable,
    /// Committed records were found on no replica, since the broker started.
    Lost,
    /// Its directory has `*.cut` files.
    Kept,
    /// Records were restored from another replica, since the broker started.
    Repaired,
}

impl Condition {
    /// All conditions.
    pub const ALL: [Self; 8] = [
        Self::Incomplete,
        Self::Damaged,
        Self::Stalled,
        Self::DiskFull,
        Self::Unreachable,
        Self::Lost,
        Self::Kept,
        Self::Repaired,
    ];

    /// The name in responses and metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Incomplete => "incomplete",
            Self::Damaged => "damaged",
            Self::Stalled => "stalled",
            Self::DiskFull => "disk-full",
            Self::Unreachable => "unreachable",
            Self::Lost => "lost",
            Self::Kept => "kept",
            Self::Repaired => "repaired",
        }
    }
}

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
