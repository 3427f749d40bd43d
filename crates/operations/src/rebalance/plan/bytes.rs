//! Evens out the brokers' bytes.
//!
//! Every step moves a replica to an emptier broker, or swaps it for a smaller one, and narrows the gap between the two. A
//! plan ends when no step is left. That depends only on where the replicas are, so a second plan is empty.
//!
//! Such steps alone copy too much, because a broker may give up replicas and later get others. So a trial run first finds
//! the load that each broker can reach, which racks and large partitions keep from being the mean. Replicas then go
//! straight from the brokers above that load to those below it.

use std::collections::BTreeSet;

use super::{Brokers, Load, Partition};

/// Brokers count as even if they differ by at most this share of the mean load.
const TOLERANCE_PERCENT: i64 = 5;
/// A plan that moves anything aims at this smaller gap, so that a few writes do not call for the next plan. The smallest
/// partitions stay where they are, up to this share of the mean load in total.
const PRECISION_PERCENT: i64 = 1;
/// The most bytes that a step copies for each byte by which it lowers the larger of the two loads.
const MAX_COPY_RATIO: i64 = 10;

/// Moves replicas between the available brokers. `sizes` are by rank, and a partition of size 0 stays.
pub(super) fn balance(partitions: &mut [Partition<'_>], brokers: &Brokers, sizes: &[i64]) {
    let assigned = partitions.iter().flat_map(|it| &it.replicas);
    let ids = Vec::from_iter(assigned.chain(&brokers.available).copied().collect::<BTreeSet<_>>());
    let mut layout = Layout::new(partitions, brokers, sizes, &ids);
    let mut trial = layout.clone();
    if !trial.improve(layout.tolerance) && !trial.swap_all() {
        return;
    }
    while trial.improve(layout.precision) {}
    layout.approach(&trial.loads);
    while layout.improve(layout.tolerance) || layout.swap_all() {}
    for log in layout.logs {
        partitions[log.partition].replicas = log.replicas.iter().map(|&broker| ids[broker]).collect();
    }
}

/// A partition that may move.
#[derive(Clone)]
struct Log {
    partition: usize,
    topic: usize,
    size: i64,
    original: Vec<usize>,
    replicas: Vec<usize>,
}

/// The replicas of a cluster. Brokers and racks are indexes, because a pass compares each replica with many brokers.
#[derive(Clone)]
struct Layout {
    /// The smallest first.
    logs: Vec<Log>,
    racks: Vec<usize>,
    loads: Vec<i64>,
    /// The available brokers, the emptiest first.
    order: Vec<usize>,
    tolerance: i64,
    precision: i64,
}

/// The replicas that a pass moves.
#[derive(Clone, Copy, PartialEq)]
enum Pass {
    /// Those that must be copied anyway.
    Planned,
    /// Those whose move does not concentrate a topic on a broker.
    Spreading,
    All,
}

impl Layout {
    fn new(partitions: &[Partition<'_>], brokers: &Brokers, sizes: &[i64], ids: &[i32]) -> Self {
        let index = |id: &i32| ids.binary_search(id).ok();
        let mut logs = Vec::new();
        let mut loads = vec![0; ids.len()];
        for (partition, it) in partitions.iter().enumerate() {
            let size = sizes[it.rank];
            let replicas: Vec<usize> = it.replicas.iter().filter_map(index).collect();
            replicas.iter().for_each(|&broker| loads[broker] += size);
            let original = it.original.iter().filter_map(index).collect();
            logs.push(Log { partition, topic: it.topic, size, original, replicas });
        }
        let mut order: Vec<usize> = brokers.available.iter().filter_map(index).collect();
        order.sort_by_key(|&broker| loads[broker]);
        let mean = order.iter().map(|&broker| loads[broker]).sum::<i64>() / order.len().max(1) as i64;
        let [tolerance, precision] = [TOLERANCE_PERCENT, PRECISION_PERCENT].map(|percent| mean * percent / 100);
        logs.sort_by_key(|log| log.size);
        let mut sum = 0;
        logs.retain(|log| {
            sum += log.size;
            sum > precision
        });
        let first_in_rack = |id| ids.iter().position(|other| brokers.racks.get(other) == brokers.racks.get(id));
        let racks = ids.iter().filter_map(first_in_rack).collect();
        Self { logs, racks, loads, order, tolerance, precision }
    }

    /// Moves replicas, the largest first, without taking a broker far past its target.
    fn approach(&mut self, targets: &[i64]) {
        let mut topics = Load::default();
        for log in &self.logs {
            log.replicas.iter().for_each(|&broker| topics.add(log.topic, broker as i32, log.size));
        }
        for pass in [Pass::Planned, Pass::Spreading, Pass::All] {
            for index in (0..self.logs.len()).rev() {
                let Log { topic, size, .. } = self.logs[index];
                while let Some((from, to)) = self.best_move(index, pass, self.precision, |from, to| {
                    let wanted = (self.loads[from] - targets[from]).min(targets[to] - self.loads[to]);
                    size <= wanted + wanted.min(self.precision)
                        && (pass != Pass::Spreading || topics.skew(topic, from as i32, to as i32) + size <= 0)
                }) {
                    self.relocate(index, from, to);
                    topics.add(topic, from as i32, -size);
                    topics.add(topic, to as i32, size);
                }
            }
        }
    }

    /// Moves replicas across gaps above `min_gap`, the cheapest first, and returns whether any moved.
    fn improve(&mut self, min_gap: i64) -> bool {
        let mut moved = false;
        for pass in [Pass::Planned, Pass::All] {
            for index in 0..self.logs.len() {
                while let Some((from, to)) = self.best_move(index, pass, min_gap, |_, _| true) {
                    self.relocate(index, from, to);
                    moved = true;
                }
            }
        }
        moved
    }

    /// The source and the destination with the widest gap that a replica of one log can cross.
    fn best_move(
        &self,
        index: usize,
        pass: Pass,
        mut min_gap: i64,
        accepts: impl Fn(usize, usize) -> bool,
    ) -> Option<(usize, usize)> {
        let log = &self.logs[index];
        let mut best = None;
        for &from in log.replicas.iter().filter(|from| pass != Pass::Planned || !log.original.contains(from)) {
            for &to in &self.order {
                let gap = self.loads[from] - self.loads[to];
                if gap <= min_gap || benefit(gap, log.size, 0) < 0 {
                    break;
                }
                if accepts(from, to) && self.allows(log, from, to) && self.order.contains(&from) {
                    best = Some((from, to));
                    min_gap = gap;
                }
            }
        }
        best
    }

    /// Gives each broker at most one swap, and returns whether there was any.
    fn swap_all(&mut self) -> bool {
        let mut held = vec![Vec::new(); self.loads.len()];
        for (index, log) in self.logs.iter().enumerate() {
            log.replicas.iter().for_each(|&broker| held[broker].push(index));
        }
        let mut waiting = self.order.clone();
        let mut swapped = false;
        while let Some(from) = waiting.pop() {
            let mut emptier = waiting.iter().take_while(|&&to| self.loads[from] - self.loads[to] > self.tolerance);
            if let Some((to, (large, small))) = emptier.find_map(|&to| Some((to, self.best_swap(&held, from, to)?))) {
                self.relocate(large, from, to);
                self.relocate(small, to, from);
                waiting.retain(|&broker| broker != to);
                swapped = true;
            }
        }
        swapped
    }

    /// A log of `from` and a smaller one of `to`. `held` has each broker's logs, the smallest first.
    fn best_swap(&self, held: &[Vec<usize>], from: usize, to: usize) -> Option<(usize, usize)> {
        let gap = self.loads[from] - self.loads[to];
        let size = |index: usize| self.logs[index].size;
        let movable =
            |from: usize, to| held[from].iter().copied().filter(move |&it| self.allows(&self.logs[it], from, to));
        let returns: Vec<usize> = movable(to, from).collect();
        let swaps = movable(from, to).flat_map(|large| {
            let ideal = returns.partition_point(|&small| size(small) < size(large) - gap / 2);
            let nearest = returns[ideal.saturating_sub(1)..].iter().take(2);
            nearest.map(move |&small| (benefit(gap, size(large), size(small)), large, small))
        });
        swaps.max().filter(|&(benefit, ..)| benefit >= 0).map(|(_, large, small)| (large, small))
    }

    /// Whether `to` can take the replica without narrowing the partition's spread over the racks.
    fn allows(&self, log: &Log, from: usize, to: usize) -> bool {
        let in_rack = |broker: usize| log.replicas.iter().filter(|&&it| self.racks[it] == self.racks[broker]).count();
        (self.racks[from] == self.racks[to] || in_rack(to) < in_rack(from)) && !log.replicas.contains(&to)
    }

    fn relocate(&mut self, index: usize, from: usize, to: usize) {
        let log = &mut self.logs[index];
        *log.replicas.iter_mut().find(|it| **it == from).expect("only a replica is relocated") = to;
        for (broker, bytes) in [(from, -log.size), (to, log.size)] {
            self.loads[broker] += bytes;
            self.order.retain(|&other| other != broker);
            let rank = self.order.partition_point(|&other| self.loads[other] < self.loads[broker]);
            self.order.insert(rank, broker);
        }
    }
}

/// Rates a step that sends bytes across a gap and returns others. It is negative if the step is not worth its copies.
fn benefit(gap: i64, sent: i64, returned: i64) -> i64 {
    let net = sent - returned;
    net.min(gap - net) * MAX_COPY_RATIO - sent - returned
}
