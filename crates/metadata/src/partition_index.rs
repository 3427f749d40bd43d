//! An index of the partitions by broker and by state, so that the controller visits only those that an event concerns.

use milena_protocol::Uuid;
use milena_types::BrokerId;
use rpds::RedBlackTreeMapSync;

use crate::partition::Partition;

/// A chunk with this many members is split. A change to a shared index copies one chunk.
const MAX_CHUNK_LEN: usize = 128;

/// A topic id and a partition index.
pub type PartitionId = (Uuid, i32);

/// The lowest id.
pub(crate) const FIRST_ID: PartitionId = (Uuid::ZERO, 0);

/// A set of partitions that the image can list without a scan.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PartitionSet {
    /// The broker is a replica, or in the ISR or the ELR.
    OnBroker(BrokerId),
    /// There is no leader.
    Leaderless,
    /// The leader is not the first replica.
    Imbalanced,
    /// A reassignment is in progress.
    Reassigning,
}

impl PartitionSet {
    fn contains(self, partition: &Partition) -> bool {
        match self {
            Self::OnBroker(id) => brokers(partition).any(|broker| broker == id),
            Self::Leaderless => partition.leader.is_none(),
            Self::Imbalanced => partition.leader.is_some_and(|leader| partition.replicas.first() != Some(&leader)),
            Self::Reassigning => !partition.adding_replicas.is_empty() || !partition.removing_replicas.is_empty(),
        }
    }

    /// The sets that contain `partition` but not `other`.
    fn difference(partition: Option<&Partition>, other: Option<&Partition>) -> impl Iterator<Item = Self> {
        let sets = partition.into_iter().flat_map(|partition| {
            let states = [Self::Leaderless, Self::Imbalanced, Self::Reassigning];
            brokers(partition).map(Self::OnBroker).chain(states.into_iter().filter(|set| set.contains(partition)))
        });
        sets.filter(move |set| !other.is_some_and(|other| set.contains(other)))
    }
}

fn brokers(partition: &Partition) -> impl Iterator<Item = BrokerId> {
    let electable = partition.isr.iter().chain(&partition.eligible_leader_replicas);
    partition.replicas.iter().chain(electable.filter(|id| !partition.replicas.contains(id))).copied()
}

/// The members of every [`PartitionSet`]. Clones share their data.
#[derive(Clone, Debug, Default, Eq)]
pub(crate) struct PartitionIndex {
    /// Sorted, non-empty chunks by set and lower bound. A tree node per member would be several times its size.
    chunks: RedBlackTreeMapSync<(PartitionSet, PartitionId), Vec<PartitionId>>,
}

impl PartitionIndex {
    /// The members of a set at or after `from`, ascending.
    pub(crate) fn members(&self, set: PartitionSet, from: PartitionId) -> impl Iterator<Item = PartitionId> {
        let chunks = self.chunks.range(self.chunk_key(set, from)..).take_while(move |(key, _)| key.0 == set);
        chunks.flat_map(|(_, chunk)| chunk).copied().skip_while(move |id| *id < from)
    }

    /// Records that a partition was created, changed or deleted.
    pub(crate) fn update(&mut self, id: PartitionId, old: Option<&Partition>, new: Option<&Partition>) {
        PartitionSet::difference(old, new).for_each(|set| self.remove(set, id));
        PartitionSet::difference(new, old).for_each(|set| self.insert(set, id));
    }

    /// The key of the chunk that `id` belongs in. A set's first chunk may not exist.
    fn chunk_key(&self, set: PartitionSet, id: PartitionId) -> (PartitionSet, PartitionId) {
        let floor = self.chunks.range(..=(set, id)).next_back().map(|(key, _)| *key);
        floor.filter(|key| key.0 == set).unwrap_or((set, FIRST_ID))
    }

    fn insert(&mut self, set: PartitionSet, id: PartitionId) {
        let key = self.chunk_key(set, id);
        let Some(chunk) = self.chunks.get_mut(&key) else { return self.chunks.insert_mut(key, vec![id]) };
        if let Err(at) = chunk.binary_search(&id) {
            chunk.insert(at, id);
        }
        if chunk.len() == MAX_CHUNK_LEN {
            let upper = chunk.split_off(MAX_CHUNK_LEN / 2);
            chunk.shrink_to_fit();
            self.chunks.insert_mut((set, upper[0]), upper);
        }
    }

    fn remove(&mut self, set: PartitionSet, id: PartitionId) {
        let key = self.chunk_key(set, id);
        let Some(chunk) = self.chunks.get_mut(&key) else { return };
        if let Ok(at) = chunk.binary_search(&id) {
            chunk.remove(at);
        }
        if chunk.is_empty() {
            self.chunks.remove_mut(&key);
        }
    }

    fn entries(&self) -> impl Iterator<Item = (PartitionSet, PartitionId)> {
        self.chunks.iter().flat_map(|(key, chunk)| chunk.iter().map(|id| (key.0, *id)))
    }
}

impl PartialEq for PartitionIndex {
    /// Ignores the chunks' bounds, which depend on the order of the changes.
    fn eq(&self, other: &Self) -> bool {
        self.entries().eq(other.entries())
    }
}
