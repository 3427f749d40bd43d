//! Balances preferred leaders by reordering replicas, which copies no data.
//!
//! Two brokers may share no partition, so leaderships are passed along a path of brokers. Once no path leads from a broker
//! to one with two leaders fewer, no order of the replicas is more even.

use std::collections::{BTreeMap, BTreeSet};

use rustc_hash::FxHashMap;

use super::{Goal, Load, Measure, Partition, max_candidates, moves_at_once};

/// Reorders replicas. A drain reorders only the partitions that it changes anyway.
pub(super) fn balance(partitions: &mut [Partition<'_>], available: &BTreeSet<i32>, goal: Goal) {
    let mut graph = Graph::default();
    for (index, partition) in partitions.iter().enumerate() {
        let Some(&leader) = partition.replicas.first() else { continue };
        if partition.is_changed() || matches!(goal, Goal::Balance { .. }) {
            graph.insert(index, partition);
        } else {
            graph.load.add(partition.topic, leader, 1);
        }
    }
    // A broker with few large replicas must not lead them all, so only its leaders beyond its share count.
    if let Goal::Balance { by: Measure::Bytes, .. } = goal {
        for (broker, share) in shares(partitions) {
            *graph.load.total.entry(broker).or_default() -= share.round() as i64;
        }
    }
    while let Some(path) = graph.load.ascending(available).into_iter().rev().find_map(|id| graph.path(id, available)) {
        let gap = graph.load.of(path[path.len() - 1].0) - graph.load.of(path[0].1);
        let widths = path.iter().map(|(from, to)| graph.edges[from][to].len());
        for (from, to) in path.repeat(widths.fold(moves_at_once(gap, available.len()), usize::min)) {
            let candidates = graph.edges[&from][&to].iter().copied().take(max_candidates(partitions.len()));
            let index = candidates.min_by_key(|&index| graph.load.skew(partitions[index].topic, from, to));
            let index = index.expect("a path has no empty edge");
            let partition = &mut partitions[index];
            graph.remove(index, partition);
            partition.replicas.sort_by_key(|&id| id != to);
            graph.insert(index, partition);
        }
    }
}

/// The number of partitions that each broker would lead on average, if every replica were equally likely to.
fn shares(partitions: &[Partition<'_>]) -> BTreeMap<i32, f64> {
    let mut shares = BTreeMap::new();
    for Partition { replicas, .. } in partitions {
        replicas.iter().for_each(|&broker| *shares.entry(broker).or_default() += 1.0 / replicas.len() as f64);
    }
    shares
}

#[derive(Default)]
struct Graph {
    load: Load,
    /// The indexes of partitions, by leader and by follower.
    edges: FxHashMap<i32, BTreeMap<i32, BTreeSet<usize>>>,
}

impl Graph {
    fn insert(&mut self, index: usize, Partition { topic, replicas, .. }: &Partition<'_>) {
        self.load.add(*topic, replicas[0], 1);
        let edges = self.edges.entry(replicas[0]).or_default();
        replicas[1..].iter().for_each(|&follower| _ = edges.entry(follower).or_default().insert(index));
    }

    fn remove(&mut self, index: usize, Partition { topic, replicas, .. }: &Partition<'_>) {
        self.load.add(*topic, replicas[0], -1);
        let edges = self.edges.entry(replicas[0]).or_default();
        replicas[1..].iter().for_each(|&follower| _ = edges.entry(follower).or_default().remove(&index));
    }

    /// The edges of a shortest path to the least loaded broker within reach, if that has at least two leaders fewer. The
    /// last edge comes first.
    fn path(&self, start: i32, available: &BTreeSet<i32>) -> Option<Vec<(i32, i32)>> {
        let mut reached = vec![start];
        let mut previous = FxHashMap::default();
        let mut visited = 0;
        while visited < reached.len() && reached.len() < available.len() {
            let from = reached[visited];
            visited += 1;
            for (&to, shared) in self.edges.get(&from).into_iter().flatten() {
                if !shared.is_empty() && to != start && !previous.contains_key(&to) && available.contains(&to) {
                    previous.insert(to, from);
                    reached.push(to);
                }
            }
        }
        let end = reached.into_iter().min_by_key(|&id| self.load.of(id))?;
        let edge_to = |to| Some((*previous.get(&to)?, to));
        let path = std::iter::successors(edge_to(end), |&(from, _)| edge_to(from));
        (self.load.of(end) + 2 <= self.load.of(start)).then(|| path.collect())
    }
}
