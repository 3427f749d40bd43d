//! Tracks partition moves during balancing, so that two members never swap partitions of the same topic.

use std::collections::BTreeMap;

use super::Input;
use crate::consumer::group::assignor::java_order;
use crate::consumer::group::assignor::partition_number;

/// The source and destination members.
type Pair = (usize, usize);

/// A set of partitions with the iteration order of Java's `HashSet`.
#[derive(Debug, Default)]
struct HashSet {
    partitions: Vec<usize>,
    /// The peak size, because Java's tables do not shrink.
    max_count: usize,
}

impl HashSet {
    fn insert(&mut self, partition: usize) {
        self.partitions.push(partition);
        self.max_count = self.max_count.max(self.partitions.len());
    }

    fn first(&self, input: &Input<'_>) -> Option<usize> {
        let capacity = java_order::capacity(self.max_count);
        let bucket = |partition: &usize| {
            let topic = input.topics[input.topic_of[*partition]].0;
            let hash = java_order::hash_partition(topic, partition_number(input.number(*partition)));
            java_order::bucket(hash, capacity)
        };
        self.partitions.iter().copied().min_by_key(bucket)
    }
}

#[derive(Debug, Default)]
pub(super) struct Movements {
    by_partition: BTreeMap<usize, Pair>,
    /// By topic and pair.
    by_pair: BTreeMap<(usize, Pair), HashSet>,
}

impl Movements {
    /// Records a partition's move between two members.
    pub(super) fn record(&mut self, topic: usize, partition: usize, from: usize, to: usize) {
        let mut pair = (from, to);
        if let Some(before) = self.by_partition.remove(&partition) {
            if let Some(set) = self.by_pair.get_mut(&(topic, before)) {
                set.partitions.retain(|other| *other != partition);
                if set.partitions.is_empty() {
                    self.by_pair.remove(&(topic, before));
                }
            }
            if before.0 == to {
                return;
            }
            pair = (before.0, to);
        }
        self.by_partition.insert(partition, pair);
        self.by_pair.entry((topic, pair)).or_default().insert(partition);
    }

    /// The partition to move: one of the same topic that moved in the opposite direction, or else `partition`.
    pub(super) fn actual(&self, input: &Input<'_>, partition: usize, from: usize, to: usize) -> usize {
        let from = self.by_partition.get(&partition).map_or(from, |(source, _)| *source);
        let reverse = self.by_pair.get(&(input.topic_of[partition], (to, from)));
        reverse.and_then(|set| set.first(input)).unwrap_or(partition)
    }
}
