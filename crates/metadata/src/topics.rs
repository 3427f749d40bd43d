//! Topics by name and by id.

use std::hash::BuildHasherDefault;
use std::ops::Bound;
use std::sync::Arc;

use milena_protocol::Uuid;
use rpds::{HashTrieMapSync, RedBlackTreeMapSync, RedBlackTreeSetSync, VectorSync};
use rustc_hash::FxHasher;

use crate::partition::Partition;
use crate::partition_index::{FIRST_ID, PartitionId, PartitionIndex, PartitionSet};

/// A node in a topic's tree of partitions has 2³ children. Copying a node updates the reference count of each child, and
/// in a large cluster each of those is a cache miss.
const PARTITION_NODE_BITS: u8 = 3;

/// A topic and its partitions, indexed by partition id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Topic {
    /// The topic name.
    pub name: Arc<str>,
    /// The topic id. A topic recreated with the same name gets a new id.
    pub id: Uuid,
    /// The partitions 0, 1, 2, …
    pub partitions: VectorSync<Arc<Partition>>,
}

impl Topic {
    /// A topic without partitions.
    pub(crate) fn new(name: &str, id: Uuid) -> Self {
        Self { name: name.into(), id, partitions: VectorSync::new_with_bits(PARTITION_NODE_BITS) }
    }

    /// Looks up a partition. Returns `None` if the index is out of range.
    pub fn partition(&self, index: i32) -> Option<&Arc<Partition>> {
        self.partitions.get(usize::try_from(index).ok()?)
    }
}

/// All topics. Clones share their data.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Topics {
    /// It has only the ids, so that a change of a partition does not touch it.
    by_name: RedBlackTreeMapSync<Arc<str>, Uuid>,
    by_id: HashTrieMapSync<Uuid, Arc<Topic>, BuildHasherDefault<FxHasher>>,
    /// `(unified name, name)` of each topic that has a [`unified`] form. Clusters may hold older topics that collide.
    by_unified_name: RedBlackTreeSetSync<(String, Arc<str>)>,
    index: PartitionIndex,
}

impl Topics {
    /// Number of topics.
    pub fn len(&self) -> usize {
        self.by_name.size()
    }

    /// Whether there is no topic.
    pub fn is_empty(&self) -> bool {
        self.by_name.is_empty()
    }

    /// Looks up a topic by name.
    pub fn get(&self, name: &str) -> Option<&Arc<Topic>> {
        self.by_name.get(name).map(|id| &self.by_id[id])
    }

    /// Looks up a topic by id.
    pub fn get_by_id(&self, id: Uuid) -> Option<&Arc<Topic>> {
        self.by_id.get(&id)
    }

    /// Returns a topic whose name collides with `name` in metric names, where `.` becomes `_`.
    pub fn colliding(&self, name: &str) -> Option<&str> {
        let from = (unified(name)?, Arc::from(""));
        let (found, name) = self.by_unified_name.range(from.clone()..).next()?;
        (*found == from.0).then_some(name)
    }

    /// All topics, ascending by name.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<Topic>> {
        self.by_name.values().map(|id| &self.by_id[id])
    }

    /// The names of all topics, ascending.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.by_name.keys().map(|name| &**name)
    }

    /// The topics whose names are at or after `name`, ascending.
    pub fn iter_from<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a Arc<Topic>> {
        let from: (Bound<&str>, Bound<&str>) = (Bound::Included(name), Bound::Unbounded);
        self.by_name.range::<str, _>(from).map(|(_, id)| &self.by_id[id])
    }

    /// The partitions of a set with their topics and indexes, ascending by topic id and index.
    pub fn partitions_in(&self, set: PartitionSet) -> impl Iterator<Item = (&Topic, i32, &Partition)> {
        self.partitions_from(set, FIRST_ID)
    }

    /// As [`partitions_in`](Self::partitions_in), but only the ids, which is much faster.
    pub fn ids_in(&self, set: PartitionSet) -> impl Iterator<Item = PartitionId> {
        self.index.members(set, FIRST_ID)
    }

    /// As [`partitions_in`](Self::partitions_in), without the partitions before `from`.
    pub fn partitions_from(
        &self,
        set: PartitionSet,
        from: PartitionId,
    ) -> impl Iterator<Item = (&Topic, i32, &Partition)> {
        self.index.members(set, from).map(|(topic_id, index)| {
            let topic = self.get_by_id(topic_id).expect("a removed topic leaves the index");
            (&**topic, index, &**topic.partition(index).expect("partitions are removed only with their topic"))
        })
    }

    /// Adds or replaces a topic. `changed` lists its new and changed partitions.
    pub(crate) fn insert(&mut self, topic: Arc<Topic>, changed: impl IntoIterator<Item = i32>) {
        let old = self.by_id.get(&topic.id);
        for index in changed {
            let [old, new] = [old, Some(&topic)].map(|topic| topic?.partition(index).map(Arc::as_ref));
            self.index.update((topic.id, index), old, new);
        }
        if old.is_none() {
            self.insert_name(&topic);
        }
        self.by_id.insert_mut(topic.id, topic);
    }

    /// Changes one partition. Returns `None` if it does not exist.
    pub(crate) fn change_partition<T>(
        &mut self,
        id: PartitionId,
        change: impl FnOnce(&mut Partition) -> T,
    ) -> Option<T> {
        let topic = Arc::make_mut(self.by_id.get_mut(&id.0)?);
        let partition = topic.partitions.get_mut(usize::try_from(id.1).ok()?)?;
        let old = Arc::clone(partition);
        let result = change(Arc::make_mut(partition));
        self.index.update(id, Some(&old), Some(partition));
        Some(result)
    }

    /// Gives a name to a new topic, and removes the topic that had it.
    fn insert_name(&mut self, topic: &Topic) {
        if let Some(&namesake) = self.by_name.get(&topic.name) {
            self.remove(namesake);
        }
        if let Some(unified) = unified(&topic.name) {
            self.by_unified_name.insert_mut((unified, topic.name.clone()));
        }
        self.by_name.insert_mut(topic.name.clone(), topic.id);
    }

    pub(crate) fn remove(&mut self, id: Uuid) {
        let Some(topic) = self.by_id.get(&id).cloned() else { return };
        for (index, partition) in (0..).zip(&topic.partitions) {
            self.index.update((id, index), Some(partition), None);
        }
        self.by_name.remove_mut(&*topic.name);
        self.by_id.remove_mut(&topic.id);
        if let Some(unified) = unified(&topic.name) {
            self.by_unified_name.remove_mut(&(unified, topic.name.clone()));
        }
    }
}

/// The name as used in metrics, or `None` if it cannot collide with another.
fn unified(name: &str) -> Option<String> {
    name.contains(['.', '_']).then(|| name.replace('.', "_"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_collides_until_every_topic_of_its_unified_form_is_gone() {
        let mut topics = Topics::default();
        let all = [("a.b.c", 1), ("a_b.c", 2), ("a-b-c", 3), ("b.c", 4)];
        let all = all.map(|(name, id)| Arc::new(Topic::new(name, Uuid::from_bytes([id; 16]))));
        all.iter().for_each(|topic| topics.insert(Arc::clone(topic), []));
        assert_eq!(["a_b_c", "a-b-c", "a.b"].map(|name| topics.colliding(name)), [Some("a.b.c"), None, None]);
        topics.remove(all[0].id);
        assert_eq!(topics.colliding("a_b_c"), Some("a_b.c"));
        topics.remove(all[1].id);
        assert_eq!(topics.colliding("a_b_c"), None);
    }
}
