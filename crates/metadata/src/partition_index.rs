//! An index of the partitions by broker and by state, so that the controller visits only those that an event concerns.

mod blocks;
mod chunks;

use milena_protocol::Uuid;
use milena_types::BrokerId;

use crate::partition::{Partition, directory_lost};
use blocks::BrokerIndex;
use chunks::ChunkedSets;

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
    /// There is an ELR, or a replica in the directory LOST.
    Degraded,
}

impl PartitionSet {
    /// Whether the partition is a member.
    pub fn contains(self, partition: &Partition) -> bool {
        match self {
            Self::OnBroker(id) => brokers(partition).any(|broker| broker == id),
            Self::Leaderless => partition.leader.is_none(),
            Self::Imbalanced => partition.leader.is_some_and(|leader| partition.replicas.first() != Some(&leader)),
            Self::Reassigning => !partition.adding_replicas.is_empty() || !partition.removing_replicas.is_empty(),
            Self::Degraded => {
                !partition.eligible_leader_replicas.is_empty() || partition.directories.contains(&directory_lost())
            }
        }
    }

    /// The sets that contain `partition` but not `other`.
    fn difference(partition: Option<&Partition>, other: Option<&Partition>) -> impl Iterator<Item = Self> {
        let sets = partition.into_iter().flat_map(|partition| {
            let states = [Self::Leaderless, Self::Imbalanced, Self::Reassigning, Self::Degraded];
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
#[derive(Clone, Debug, Default)]
pub(crate) struct PartitionIndex {
    by_broker: BrokerIndex,
    by_state: ChunkedSets,
}

impl PartitionIndex {
    /// The members of a set at or after `from`, ascending.
    pub(crate) fn members(&self, set: PartitionSet, from: PartitionId) -> impl Iterator<Item = PartitionId> {
        let (on_broker, in_state) = match set {
            PartitionSet::OnBroker(broker) => (Some(self.by_broker.members(broker, from)), None),
            _ => (None, Some(self.by_state.members(set, from))),
        };
        on_broker.into_iter().flatten().chain(in_state.into_iter().flatten())
    }

    /// Records that a partition was created, changed or deleted.
    pub(crate) fn update(&mut self, id: PartitionId, old: Option<&Partition>, new: Option<&Partition>) {
        PartitionSet::difference(old, new).for_each(|set| match set {
            PartitionSet::OnBroker(broker) => self.by_broker.remove(broker, id),
            _ => self.by_state.remove(set, id),
        });
        PartitionSet::difference(new, old).for_each(|set| match set {
            PartitionSet::OnBroker(broker) => self.by_broker.insert(broker, id),
            _ => self.by_state.insert(set, id),
        });
    }
}

impl PartialEq for PartitionIndex {
    /// Ignores the bounds of chunks and blocks, which depend on the order of the changes.
    fn eq(&self, other: &Self) -> bool {
        self.by_broker.entries().eq(other.by_broker.entries()) && self.by_state.entries().eq(other.by_state.entries())
    }
}

impl Eq for PartitionIndex {}
