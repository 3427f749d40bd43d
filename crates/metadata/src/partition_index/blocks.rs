//! The partitions of each broker. A block has the replicas of a range of partitions on all brokers, so creating or deleting
//! a topic copies a few adjacent blocks instead of a part of every broker's list.

use milena_types::BrokerId;
use rpds::RedBlackTreeMapSync;

use super::PartitionSet::OnBroker;
use super::{ChunkedSets, FIRST_ID, PartitionId, PartitionSet};

/// A block is split at this many replicas per broker. The halves have enough that a broker rarely enters or leaves one.
const MAX_REPLICAS_PER_BROKER: usize = 12;
/// The brokers of a block are counted when its length reaches a multiple of this.
const SPLIT_CHECK_LEN: usize = 128;

type Replica = (BrokerId, PartitionId);

/// Clones share their data.
#[derive(Clone, Debug, Default)]
pub(super) struct BrokerIndex {
    /// Sorted, non-empty blocks by the lower bound of their partitions.
    blocks: RedBlackTreeMapSync<PartitionId, Vec<Replica>>,
    /// The keys of the blocks in which each broker has replicas.
    keys: ChunkedSets,
}

impl BrokerIndex {
    /// A broker's partitions at or after `from`, ascending.
    pub(super) fn members(&self, broker: BrokerId, from: PartitionId) -> impl Iterator<Item = PartitionId> {
        let keys = self.keys.members(OnBroker(broker), self.block_key(from));
        keys.flat_map(move |key| partitions_of(&self.blocks[&key], broker)).skip_while(move |id| *id < from)
    }

    pub(super) fn insert(&mut self, broker: BrokerId, id: PartitionId) {
        let key = self.block_key(id);
        let Some(block) = self.blocks.get_mut(&key) else {
            self.keys.insert(OnBroker(broker), key);
            return self.blocks.insert_mut(key, vec![(broker, id)]);
        };
        let Err(at) = block.binary_search(&(broker, id)) else { return };
        if !has_broker(block, broker) {
            self.keys.insert(OnBroker(broker), key);
        }
        if block.len() == block.capacity() {
            // Every copy is full, so doubling would leave half of the index unused.
            block.reserve_exact(block.len() / 8 + 1);
        }
        block.insert(at, (broker, id));
        if block.len().is_multiple_of(SPLIT_CHECK_LEN)
            && block.len() >= MAX_REPLICAS_PER_BROKER * brokers(block).count()
        {
            self.split(key);
        }
    }

    pub(super) fn remove(&mut self, broker: BrokerId, id: PartitionId) {
        let key = self.block_key(id);
        let Some(block) = self.blocks.get_mut(&key) else { return };
        let Ok(at) = block.binary_search(&(broker, id)) else { return };
        block.remove(at);
        if !has_broker(block, broker) {
            self.keys.remove(OnBroker(broker), key);
        }
        if block.is_empty() {
            self.blocks.remove_mut(&key);
        }
    }

    /// All replicas, ascending.
    pub(super) fn entries(&self) -> impl Iterator<Item = (PartitionSet, PartitionId)> {
        self.keys.entries().flat_map(|(set, key)| {
            let OnBroker(broker) = set else { unreachable!("{set:?} has no blocks") };
            partitions_of(&self.blocks[&key], broker).map(move |id| (set, id))
        })
    }

    /// The key of the block that `id` belongs in. The first block may not exist.
    fn block_key(&self, id: PartitionId) -> PartitionId {
        self.blocks.range(..=id).next_back().map_or(FIRST_ID, |(key, _)| *key)
    }

    /// Neither half is empty, because a partition has at most one replica per broker.
    fn split(&mut self, key: PartitionId) {
        let block = self.blocks.get_mut(&key).expect("the block is full");
        let mut ids: Vec<_> = block.iter().map(|(_, id)| *id).collect();
        let median = *ids.select_nth_unstable(block.len() / 2).1;
        let mut upper: Vec<_> = block.extract_if(.., |(_, id)| *id >= median).collect();
        for broker in brokers(&upper) {
            self.keys.insert(OnBroker(broker), median);
            if !has_broker(block, broker) {
                self.keys.remove(OnBroker(broker), key);
            }
        }
        block.shrink_to_fit();
        upper.shrink_to_fit();
        self.blocks.insert_mut(median, upper);
    }
}

fn partitions_of(block: &[Replica], broker: BrokerId) -> impl Iterator<Item = PartitionId> {
    let from = block.partition_point(|replica| replica.0 < broker);
    block[from..].iter().take_while(move |replica| replica.0 == broker).map(|(_, id)| *id)
}

fn has_broker(block: &[Replica], broker: BrokerId) -> bool {
    partitions_of(block, broker).next().is_some()
}

fn brokers(block: &[Replica]) -> impl Iterator<Item = BrokerId> {
    block.chunk_by(|one, other| one.0 == other.0).map(|replicas| replicas[0].0)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use milena_protocol::Uuid;

    use super::*;

    fn assert_invariants(index: &BrokerIndex) {
        let mut keys = BTreeSet::new();
        for (key, block) in &index.blocks {
            assert!(!block.is_empty() && block.is_sorted());
            assert!(block.iter().all(|(_, id)| index.block_key(*id) == *key));
            keys.extend(brokers(block).map(|broker| (OnBroker(broker), *key)));
        }
        assert!(index.keys.entries().eq(keys));
    }

    #[test]
    fn the_index_agrees_with_a_set_while_it_grows_and_shrinks() {
        let mut rng = fastrand::Rng::with_seed(1);
        let mut index = BrokerIndex::default();
        let mut model = BTreeSet::new();
        for _ in 0..20 {
            for _ in 0..500 {
                // Most brokers are rare, and so in few blocks.
                let broker = BrokerId(rng.u32(..).leading_zeros().cast_signed());
                let id = (Uuid::ONE, rng.i32(0..1000));
                index.insert(broker, id);
                model.insert((broker, id));
            }
            let middle = rng.i32(0..1000);
            model
                .extract_if(.., |(_, id)| id.1.abs_diff(middle) < 200)
                .for_each(|(broker, id)| index.remove(broker, id));
            assert_invariants(&index);
            assert!(index.entries().eq(model.iter().map(|(broker, id)| (OnBroker(*broker), *id))));
        }
        assert!(index.blocks.size() > 4);
    }
}
