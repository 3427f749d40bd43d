//! Chooses destinations. Unlike a rebalance, it decides for one partition at a time, and minds the free space.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use milena_client::TopicPartition;
use rustc_hash::FxHashMap;

use super::brokers::{Brokers, Racks};
use super::event::{Obstacle, Unfit};
use super::observation::Survey;

/// A replacement of replicas, or another order of them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Move {
    /// The partition.
    pub name: TopicPartition,
    /// Its replicas before the move.
    pub old: Vec<i32>,
    /// As many replicas after the move.
    pub new: Vec<i32>,
    /// The size of one replica.
    pub bytes: i64,
}

impl Move {
    pub(super) fn adding(&self) -> impl Iterator<Item = i32> {
        self.new.iter().copied().filter(|id| !self.old.contains(id))
    }

    pub(super) fn removing(&self) -> impl Iterator<Item = i32> {
        self.old.iter().copied().filter(|id| !self.new.contains(id))
    }
}

/// The reasons to move a replica onto a broker that is being filled.
#[derive(Clone, Copy)]
enum Gain {
    /// The partition spans another rack.
    Rack,
    /// It evens out both the topic and the brokers.
    Topic,
    /// It evens out the brokers.
    Count,
}

/// The cluster as it will be after all running and planned moves.
pub(super) struct Planner<'a> {
    survey: &'a Survey,
    racks: Racks,
    has_racks: bool,
    /// For each active broker.
    spare_bytes: BTreeMap<i32, Result<i64, Unfit>>,
    counts: FxHashMap<i32, i64>,
    topic_counts: FxHashMap<(&'a str, i32), i64>,
    /// The preferred leaderships. Only a fill changes them, which is planned while no move runs.
    leaders: FxHashMap<i32, i64>,
    /// The brokers that running moves leave. An operator may be about to stop them.
    draining: BTreeSet<i32>,
}

impl<'a> Planner<'a> {
    pub(super) fn new(survey: &'a Survey, brokers: &Brokers) -> Self {
        let mut planner = Self {
            survey,
            racks: brokers.racks.clone(),
            has_racks: brokers.racks.values().any(Option::is_some),
            spare_bytes: brokers.active.iter().map(|&id| (id, survey.spare_bytes(id))).collect(),
            counts: FxHashMap::default(),
            topic_counts: FxHashMap::default(),
            leaders: FxHashMap::default(),
            draining: survey.moving.values().flat_map(|moving| &moving.removing).copied().collect(),
        };

        for (name, partition) in &survey.partitions {
            if let Some(&id) = partition.replicas.first() {
                *planner.leaders.entry(id).or_default() += 1;
            }
            for id in survey.holders(name, partition) {
                planner.add(name, id, 1, 0);
            }
        }
        for (name, moving) in &survey.moving {
            for &id in &moving.adding {
                let missing = survey.size(name).unwrap_or(0) - survey.replica_size(name, id).unwrap_or(0);
                planner.add(name, id, 1, missing.max(0));
            }
            for &id in &moving.removing {
                planner.add(name, id, -1, 0);
            }
        }
        planner
    }

    fn add(&mut self, name: &'a TopicPartition, broker: i32, replicas: i64, bytes: i64) {
        *self.counts.entry(broker).or_default() += replicas;
        *self.topic_counts.entry((&*name.topic, broker)).or_default() += replicas;
        if let Some(Ok(spare)) = self.spare_bytes.get_mut(&broker) {
            *spare = spare.saturating_sub(bytes);
        }
    }

    fn count(&self, broker: i32) -> i64 {
        self.counts.get(&broker).copied().unwrap_or(0)
    }

    fn topic_count(&self, name: &'a TopicPartition, broker: i32) -> i64 {
        self.topic_counts.get(&(&*name.topic, broker)).copied().unwrap_or(0)
    }

    /// Why a broker cannot take this many further bytes, if that is so.
    pub(super) fn unfit(&self, broker: i32, bytes: i64) -> Option<Unfit> {
        match self.spare_bytes.get(&broker) {
            None => Some(Unfit::Down),
            Some(Err(unfit)) => Some(*unfit),
            Some(Ok(spare)) => (bytes >= *spare).then_some(Unfit::Full),
        }
    }

    /// Whether a broker lacks a rack, although all others with replicas have one.
    pub(super) fn has_forgotten_rack(&self, broker: i32) -> bool {
        let mut holders = self.racks.iter().filter(|(id, _)| **id != broker && self.count(**id) > 0);
        self.has_racks && self.racks.get(&broker) == Some(&None) && holders.all(|(_, rack)| rack.is_some())
    }

    /// Whether a broker is short of its share, and a partition that it lacks does not fit on it.
    pub(super) fn lacks_space(&self, broker: i32) -> bool {
        self.survey.partitions.iter().any(|(name, partition)| {
            !partition.replicas.contains(&broker)
                && partition.replicas.iter().any(|&id| self.count(id) > self.count(broker) + 1)
                && self.survey.size(name).is_some_and(|bytes| self.unfit(broker, bytes) == Some(Unfit::Full))
        })
    }

    /// How much `broker` shares its rack with the `replicas` apart from `leaving`; 0 if not at all. One without a rack may
    /// share any, which is better than sharing one for certain. One that was never described may have had a rack to itself.
    fn crowding(&self, replicas: &[i32], leaving: i32, broker: i32) -> usize {
        let rack = self.racks.get(&broker);
        let is_shared = |id: &i32| !self.has_racks || (rack.is_some() && self.racks.get(id) == rack);
        let sharing = replicas.iter().filter(|id| **id != leaving && is_shared(id)).count();
        2 * sharing + usize::from(self.has_racks && rack == Some(&None))
    }

    /// Replaces as many of a partition's `lost` replicas as possible. There must be one. `refused` brokers come last.
    pub(super) fn replace(
        &mut self,
        name: &'a TopicPartition,
        lost: &[i32],
        refused: &[i32],
        cross_racks: bool,
    ) -> Result<Move, Obstacle> {
        let old = &self.survey.partitions[name].replicas;
        let bytes = self.survey.size(name).ok_or(Obstacle::UnknownSize)?;

        let mut planned = Move { name: name.clone(), old: old.clone(), new: old.clone(), bytes };
        let mut obstacle = None;
        for &from in lost {
            match self.destination(name, &planned, from, refused, cross_racks) {
                Ok(to) => {
                    // As the last replica, the new one is not preferred to the present leader.
                    planned.new.retain(|id| *id != from);
                    planned.new.push(to);
                    self.add(name, to, 1, bytes);
                }
                Err(found) => obstacle = Some(found),
            }
        }

        match obstacle {
            Some(obstacle) if planned.new == *old => Err(obstacle),
            _ => Ok(planned),
        }
    }

    fn destination(
        &self,
        name: &'a TopicPartition,
        planned: &Move,
        from: i32,
        refused: &[i32],
        cross_racks: bool,
    ) -> Result<i32, Obstacle> {
        let crowding = |id| self.crowding(&planned.new, from, id);
        let mut candidates = Vec::from_iter(self.spare_bytes.keys().copied().filter(|id| !planned.new.contains(id)));
        if candidates.is_empty() {
            return Err(Obstacle::TooFewBrokers);
        }

        if !cross_racks && crowding(from) <= 1 {
            candidates.retain(|&id| crowding(id) <= crowding(from));
        }
        if candidates.is_empty() {
            return Err(Obstacle::Racks);
        }

        let unfit =
            candidates.iter().filter_map(|&id| Some((id, self.unfit(id, planned.bytes)?))).collect::<BTreeMap<_, _>>();
        let fit = candidates.into_iter().filter(|id| !unfit.contains_key(id));
        let best = fit.min_by_key(|&id| {
            (
                refused.contains(&id),
                crowding(id),
                self.draining.contains(&id),
                self.topic_count(name, id),
                self.count(id),
            )
        });
        best.ok_or(Obstacle::Destination(unfit))
    }

    /// At most `limit` moves of these partitions onto `brokers`. There are none once these have their share.
    pub(super) fn fill(&mut self, brokers: &BTreeSet<i32>, names: &[&'a TopicPartition], limit: usize) -> Vec<Move> {
        let mut moves = BTreeMap::new();
        for gain in [Gain::Rack, Gain::Topic, Gain::Count] {
            for &name in names {
                if moves.len() < limit
                    && !moves.contains_key(name)
                    && let Some(planned) = self.hand_over(name, brokers, gain)
                {
                    moves.insert(name, planned);
                }
            }
        }
        moves.into_values().collect()
    }

    /// At most `limit` changes of the preferred leader, which copy nothing. There are none once `brokers` lead their share.
    pub(super) fn share_leaders(
        &mut self,
        brokers: &BTreeSet<i32>,
        names: &[&'a TopicPartition],
        limit: usize,
    ) -> Vec<Move> {
        let partitions = &self.survey.partitions;
        let mut moves = BTreeMap::new();
        for &to in brokers {
            // By their preferred leader. The last one goes first, and the topics take turns.
            let mut followed = BTreeMap::<i32, Vec<_>>::new();
            for &name in names.iter().rev().filter(|name| !moves.contains_key(**name)) {
                if let Some((first, _)) = partitions[name].replicas.split_first().filter(|(_, rest)| rest.contains(&to))
                {
                    followed.entry(*first).or_default().push(name);
                }
            }

            while moves.len() < limit
                && let Some((&from, names)) = followed
                    .iter_mut()
                    .filter(|(_, names)| !names.is_empty())
                    .max_by_key(|(id, _)| self.leaderships(**id))
                && self.leaderships(from) > self.leaderships(to) + 1
                && let Some(name) = names.pop()
            {
                let old = partitions[name].replicas.clone();
                let new = [to].into_iter().chain(old.iter().copied().filter(|id| *id != to)).collect();
                *self.leaders.entry(from).or_default() -= 1;
                *self.leaders.entry(to).or_default() += 1;
                moves.insert(name, Move { name: name.clone(), old, new, bytes: 0 });
            }
        }
        moves.into_values().collect()
    }

    fn leaderships(&self, broker: i32) -> i64 {
        self.leaders.get(&broker).copied().unwrap_or(0)
    }

    /// Moves one replica from the fullest broker to the emptiest one for which that has this gain.
    fn hand_over(&mut self, name: &'a TopicPartition, brokers: &BTreeSet<i32>, gain: Gain) -> Option<Move> {
        let old = &self.survey.partitions[name].replicas;
        let bytes = self.survey.size(name)?;
        let has_gain = |&(from, to): &(i32, i32)| {
            let [before, after] = [from, to].map(|id| self.crowding(old, from, id));
            let evens_brokers = after <= before && self.count(from) > self.count(to) + 1;
            match gain {
                Gain::Rack => after == 0 && before > 0,
                Gain::Topic => evens_brokers && self.topic_count(name, from) > self.topic_count(name, to) + 1,
                Gain::Count => evens_brokers,
            }
        };

        let destinations = brokers.iter().filter(|to| !old.contains(to) && self.unfit(**to, bytes).is_none());
        let pairs = destinations.flat_map(|&to| old.iter().map(move |&from| (from, to)));
        let (from, to) =
            pairs.filter(has_gain).min_by_key(|&(from, to)| (self.count(to), Reverse(self.count(from))))?;
        self.add(name, from, -1, 0);
        self.add(name, to, 1, bytes);

        // The new replica becomes the preferred leader only if that evens the leaderships out.
        *self.leaders.entry(old[0]).or_default() -= 1;
        let mut new = Vec::from_iter(old.iter().copied().filter(|id| *id != from));
        let leads = new.first().is_some_and(|&first| self.leaderships(to) < self.leaderships(first));
        new.insert(if leads { 0 } else { new.len() }, to);
        *self.leaders.entry(new[0]).or_default() += 1;

        Some(Move { name: name.clone(), old: old.clone(), new, bytes })
    }
}
