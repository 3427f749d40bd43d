//! Plans replica assignments. In order of priority, a plan spreads each partition evenly over the racks, evens out the
//! brokers' replica counts or bytes, and evens out their preferred leaders. Among equal moves it picks one that spreads a
//! topic.

mod bytes;
pub(super) mod factor;
mod leaders;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use milena_client::admin::TopicPartition;
use rustc_hash::{FxHashMap, FxHashSet};

use crate::throttle::Assignment;

/// How many partitions are compared for one move. Above `MANY_PARTITIONS`, it falls in proportion.
const MAX_CANDIDATES: usize = 128;
const MIN_CANDIDATES: usize = 16;
const MANY_PARTITIONS: usize = 10_000;
const MAX_MOVES_AT_ONCE: usize = 16;

/// The bytes of each partition's largest replica.
pub type Sizes = BTreeMap<TopicPartition, i64>;

/// The brokers of a cluster.
#[derive(Debug, Default, Hash)]
pub struct Brokers {
    /// The brokers that can take replicas. The others keep theirs, unless they are drained.
    pub available: BTreeSet<i32>,
    /// The fenced and cordoned brokers, except one that is drained.
    pub unavailable: BTreeSet<i32>,
    /// The racks. Brokers without one count as one rack, as for the controller.
    pub racks: BTreeMap<i32, String>,
}

/// The load that a rebalance evens out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Measure {
    /// The number of replicas.
    Count,
    /// The bytes on disk.
    Bytes,
}

/// The purpose of a plan.
#[derive(Debug, Clone, Copy)]
pub enum Goal {
    /// Balances the cluster.
    Balance {
        /// Partitions with fewer replicas get more.
        min_replicas: usize,
        /// The load to even out.
        by: Measure,
    },
    /// Moves the replicas of one broker and no others.
    Drain {
        /// The broker id.
        broker: i32,
        /// Drops a replica that all other brokers have.
        may_reduce: bool,
    },
}

impl Goal {
    pub(super) fn drained(self) -> Option<i32> {
        if let Self::Drain { broker, .. } = self { Some(broker) } else { None }
    }
}

/// A partition needs more brokers than are available.
#[derive(Debug, thiserror::Error)]
#[error(
    "too few brokers for {partition}: it needs {needed}, and would have {found}{}",
    unavailable.map(|id| format!(" while broker {id} is fenced or cordoned")).unwrap_or_default()
)]
pub struct TooFewBrokers {
    pub(super) partition: TopicPartition,
    needed: usize,
    found: usize,
    /// A broker that could take the replica if it were available.
    pub unavailable: Option<i32>,
}

/// Returns the new replicas of the partitions that change.
pub fn plan(current: &Assignment, brokers: &Brokers, goal: Goal, sizes: &Sizes) -> Result<Assignment, TooFewBrokers> {
    let mut planner = Planner::new(current, brokers, goal);

    // The racks come first: give each partition all its replicas, and spread them.
    for index in 0..planner.partitions.len() {
        planner.fill(index)?;
        while let Some((from, to)) = planner.rack_repair(index) {
            planner.relocate(index, from, to);
        }
        planner.is_pinned[index] = planner.fills_racks_evenly(index);
    }

    // The moves that even out the load never narrow that spread.
    match goal {
        Goal::Balance { by: Measure::Bytes, .. } => {
            let sizes = Vec::from_iter(current.keys().map(|name| sizes.get(name).copied().unwrap_or(0)));
            bytes::balance(&mut planner.partitions, brokers, &sizes);
        }
        _ => while planner.balance() {},
    }

    // The leaders come last, because reordering replicas copies no data.
    let Planner { mut partitions, available, .. } = planner;
    leaders::balance(&mut partitions, &available, goal);

    partitions.retain(Partition::is_changed);
    partitions.sort_unstable_by_key(|it| it.rank);
    Ok(partitions.into_iter().map(|it| (it.name.clone(), it.replicas)).collect())
}

/// The number of partitions to compare for one move, in a cluster with this many.
fn max_candidates(partitions: usize) -> usize {
    (MAX_CANDIDATES * MANY_PARTITIONS / partitions.max(1)).clamp(MIN_CANDIDATES, MAX_CANDIDATES)
}

/// The moves from the fullest broker to the emptiest before they are chosen again. Neither passes the mean by them.
fn moves_at_once(gap: i64, brokers: usize) -> usize {
    (gap as usize / brokers).saturating_sub(1).clamp(1, MAX_MOVES_AT_ONCE)
}

struct Partition<'a> {
    name: &'a TopicPartition,
    topic: usize,
    /// The partition's position in the order of the names.
    rank: usize,
    original: &'a [i32],
    replicas: Vec<i32>,
}

impl Partition<'_> {
    fn is_changed(&self) -> bool {
        self.replicas != self.original
    }
}

/// Counts replicas, leaders or bytes by broker.
#[derive(Default)]
struct Load {
    total: FxHashMap<i32, i64>,
    by_topic: FxHashMap<(usize, i32), i64>,
}

impl Load {
    fn add(&mut self, topic: usize, broker: i32, count: i64) {
        *self.total.entry(broker).or_default() += count;
        *self.by_topic.entry((topic, broker)).or_default() += count;
    }

    fn of(&self, broker: i32) -> i64 {
        self.total.get(&broker).copied().unwrap_or(0)
    }

    fn of_topic(&self, topic: usize, broker: i32) -> i64 {
        self.by_topic.get(&(topic, broker)).copied().unwrap_or(0)
    }

    /// Lowest for the topic that a move between these brokers spreads most.
    fn skew(&self, topic: usize, from: i32, to: i32) -> i64 {
        self.of_topic(topic, to) - self.of_topic(topic, from)
    }

    fn ascending(&self, brokers: &BTreeSet<i32>) -> Vec<i32> {
        let mut sorted: Vec<i32> = brokers.iter().copied().collect();
        sorted.sort_by_cached_key(|&broker| self.of(broker));
        sorted
    }
}

/// A replica that may leave its broker. Those without data sort first, because moving them again costs nothing.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Movable {
    /// Whether the broker has the replica already. Otherwise it is only planned.
    has_data: bool,
    /// The partition's index in `Planner::partitions`.
    index: usize,
}

/// Two brokers whose replica counts differ.
#[derive(Clone, Copy)]
struct Gap {
    /// How many more replicas `from` has than `to`.
    width: i64,
    from: i32,
    to: i32,
}

/// The search for moves between two brokers, which visits each entry of `Planner::movable` once.
#[derive(Default)]
struct Scan {
    candidates: Vec<Movable>,
    /// Where the scan continues.
    next: Movable,
}

struct Planner<'a> {
    goal: Goal,
    available: BTreeSet<i32>,
    unavailable: &'a BTreeSet<i32>,
    /// The brokers of one rack have the same number.
    racks: FxHashMap<i32, usize>,
    /// An available broker of each rack, which stands for that rack.
    one_per_rack: Vec<i32>,
    partitions: Vec<Partition<'a>>,
    /// By partition: no replica can change its rack. Scans ask for this most often.
    is_pinned: Vec<bool>,
    load: Load,
    /// The replicas that may leave each broker.
    movable: FxHashMap<i32, BTreeSet<Movable>>,
}

/// The partitions, still without replicas. The topics are interleaved in proportion to their sizes, so that any
/// run of candidates is a fair sample.
fn interleaved(current: &Assignment) -> Vec<Partition<'_>> {
    let all: Vec<_> = current.iter().collect();
    let mut ranked = Vec::new();
    for (topic, chunk) in all.chunk_by(|(one, _), (other, _)| one.topic == other.topic).enumerate() {
        let first = ranked.len();
        ranked.extend(chunk.iter().enumerate().map(|(at, &(name, original))| {
            let position = (at as f64 + 0.5) / chunk.len() as f64;
            (position, Partition { name, topic, rank: first + at, original, replicas: Vec::new() })
        }));
    }

    ranked.sort_by(|(one, _), (other, _)| one.total_cmp(other));
    ranked.into_iter().map(|(_, partition)| partition).collect()
}

impl<'a> Planner<'a> {
    fn new(current: &'a Assignment, brokers: &'a Brokers, goal: Goal) -> Self {
        let stays = |id: &i32| goal.drained() != Some(*id);
        let rack_number = |rack| brokers.racks.values().position(|other| other == rack);
        let by_rack = BTreeMap::from_iter(brokers.available.iter().map(|id| (brokers.racks.get(id), *id)));
        let mut planner = Self {
            goal,
            available: brokers.available.iter().copied().filter(stays).collect(),
            unavailable: &brokers.unavailable,
            racks: brokers.racks.iter().filter_map(|(id, rack)| Some((*id, rack_number(rack)?))).collect(),
            one_per_rack: by_rack.into_values().collect(),
            partitions: interleaved(current),
            is_pinned: vec![false; current.len()],
            load: Load::default(),
            movable: FxHashMap::default(),
        };

        // The replicas of a drained broker are left out, so that `fill` replaces them.
        for index in 0..planner.partitions.len() {
            let original = planner.partitions[index].original;
            for id in original.iter().copied().filter(stays) {
                planner.add(index, id);
            }
        }
        planner
    }

    fn add(&mut self, index: usize, broker: i32) {
        let partition = &mut self.partitions[index];
        partition.replicas.push(broker);
        self.load.add(partition.topic, broker, 1);

        // Only a balance by count moves replicas that exist. `bytes::balance` keeps its own state.
        let has_data = partition.original.contains(&broker);
        if !has_data || matches!(self.goal, Goal::Balance { by: Measure::Count, .. }) {
            self.movable.entry(broker).or_default().insert(Movable { has_data, index });
        }
    }

    fn relocate(&mut self, index: usize, from: i32, to: i32) {
        self.add(index, to);

        let partition = &mut self.partitions[index];
        let at = partition.replicas.iter().position(|&id| id == from).expect("only a replica is relocated");
        partition.replicas.swap_remove(at);
        self.load.add(partition.topic, from, -1);

        let has_data = partition.original.contains(&from);
        self.movable.entry(from).or_default().remove(&Movable { has_data, index });
    }

    /// The number of a partition's replicas in the rack of `broker`.
    fn in_rack(&self, index: usize, broker: i32) -> usize {
        let rack = self.racks.get(&broker);
        self.partitions[index].replicas.iter().filter(|id| self.racks.get(id) == rack).count()
    }

    /// Whether every rack has the same number of the partition's replicas.
    fn fills_racks_evenly(&self, index: usize) -> bool {
        let replicas = self.partitions[index].replicas.len();
        self.one_per_rack.iter().all(|&id| self.in_rack(index, id) * self.one_per_rack.len() == replicas)
    }

    /// The best broker for another replica.
    fn destination(&self, index: usize) -> Option<i32> {
        let Partition { topic, replicas, .. } = &self.partitions[index];
        let free = self.available.iter().copied().filter(|id| !replicas.contains(id));
        free.min_by_key(|&id| (self.in_rack(index, id), self.load.of_topic(*topic, id), self.load.of(id)))
    }

    /// Adds the replicas that a partition lacks.
    fn fill(&mut self, index: usize) -> Result<(), TooFewBrokers> {
        let Partition { name, original, .. } = self.partitions[index];
        let (needed, may_reduce) = match self.goal {
            Goal::Balance { min_replicas, .. } => (original.len().max(min_replicas), false),
            Goal::Drain { may_reduce, .. } => (original.len(), may_reduce),
        };

        // A drain drops a replica only if another remains, and no fenced or cordoned broker could take it later.
        let unavailable = self.unavailable.iter().copied().find(|id| !original.contains(id));
        for found in self.partitions[index].replicas.len()..needed {
            match self.destination(index) {
                Some(broker) => self.add(index, broker),
                None if may_reduce && found > 0 && unavailable.is_none() => break,
                None => return Err(TooFewBrokers { partition: name.clone(), needed, found, unavailable }),
            }
        }
        Ok(())
    }

    /// The source and the destination of a move that spreads a partition more evenly over the racks.
    fn rack_repair(&self, index: usize) -> Option<(i32, i32)> {
        if self.racks.is_empty() || matches!(self.goal, Goal::Drain { .. }) {
            return None;
        }

        let sources = self.partitions[index].replicas.iter().copied().filter(|id| self.available.contains(id));
        let crowded = sources.filter(|&id| self.in_rack(index, id) > 1);
        let from = crowded.max_by_key(|&id| (self.in_rack(index, id), self.load.of(id)))?;
        let to = self.destination(index)?;
        (self.in_rack(index, to) + 1 < self.in_rack(index, from)).then_some((from, to))
    }

    /// Moves replicas from the fullest brokers to the emptiest, and returns whether any moved. A pair of brokers without
    /// a candidate is not scanned again in this pass.
    fn balance(&mut self) -> bool {
        let mut exhausted = FxHashSet::default();
        let mut scans = FxHashMap::default();
        let mut moved = false;
        while let Some(Gap { width, from, to }) = self.widest_gap(&exhausted) {
            for _ in 0..moves_at_once(width, self.available.len()) {
                let Some(index) = self.candidate(from, to, scans.entry((from, to)).or_default()) else {
                    exhausted.extend(self.ruled_out(from, to).map(|to| (from, to)));
                    break;
                };
                self.relocate(index, from, to);
                moved = true;
            }
        }
        moved
    }

    /// The largest difference of at least two replicas, among the pairs of brokers that are not `exhausted`.
    fn widest_gap(&self, exhausted: &FxHashSet<(i32, i32)>) -> Option<Gap> {
        let order = Vec::from_iter(self.load.ascending(&self.available).into_iter().map(|id| (id, self.load.of(id))));

        let mut widest: Option<Gap> = None;
        for &(from, load) in order.iter().rev() {
            // The emptiest broker comes first, so these gaps only get narrower.
            let gaps = order.iter().map(|&(to, other)| Gap { width: load - other, from, to });
            let to_beat = widest.map_or(1, |gap| gap.width);
            let mut wider = gaps.take_while(|gap| gap.width > to_beat);
            if let Some(gap) = wider.find(|gap| !exhausted.contains(&(gap.from, gap.to))) {
                widest = Some(gap);
            }
        }
        widest
    }

    /// The broker `to`, which has no candidate, and the rest of its rack if the racks are the reason.
    fn ruled_out(&self, from: i32, to: i32) -> impl Iterator<Item = i32> {
        let mut movable = self.movable.get(&from).into_iter().flatten();
        let is_rack = !movable.any(|it| self.keeps_spread(it.index, from, to));
        self.available
            .iter()
            .copied()
            .filter(move |id| *id == to || (is_rack && self.racks.get(id) == self.racks.get(&to)))
    }

    /// Whether a move stays in its rack, or goes to one with fewer of the partition's replicas.
    fn keeps_spread(&self, index: usize, from: i32, to: i32) -> bool {
        self.racks.get(&from) == self.racks.get(&to)
            || (!self.is_pinned[index] && self.in_rack(index, to) < self.in_rack(index, from))
    }

    /// The best partition to move between two brokers without narrowing its spread over the racks.
    fn candidate(&self, from: i32, to: i32, scan: &mut Scan) -> Option<usize> {
        let is_allowed = |&Movable { index, .. }: &Movable| {
            let replicas = &self.partitions[index].replicas;
            self.keeps_spread(index, from, to) && replicas.contains(&from) && !replicas.contains(&to)
        };

        // Replace the candidates that earlier moves have ruled out with replicas that the scan has not seen.
        scan.candidates.retain(is_allowed);
        let mut unseen = self.movable.get(&from)?.range(scan.next..);
        let limit = max_candidates(self.partitions.len());
        while scan.candidates.len() < limit
            && let Some(&movable) = unseen.next()
        {
            scan.next = Movable { index: movable.index + 1, ..movable };
            if is_allowed(&movable) {
                scan.candidates.push(movable);
            }
        }

        // Prefer a replica that is only planned, and then the topic that the move spreads most.
        let skew = |index: usize| self.load.skew(self.partitions[index].topic, from, to);
        let best = scan.candidates.iter().min_by_key(|it| (it.has_data, skew(it.index)));
        best.map(|it| it.index)
    }
}
