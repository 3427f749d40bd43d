//! The `simple` assignor. Topics with the same subscribers are balanced together. Each of their partitions gets
//! the same number of members: the lowest that leaves no member idle. Members keep their partitions where the
//! balance allows it.

use std::collections::{BTreeMap, BTreeSet};

use milena_protocol::Uuid;

use crate::group::balance::Loads;
use crate::group::membership::Partitions;

pub(super) const NAME: &str = "simple";

/// A member as the assignor sees it.
pub(super) struct Assignee<'m> {
    /// An index into the subscriptions.
    pub(super) subscription: usize,
    pub(super) previous: Option<&'m Partitions>,
}

/// The topics that have the same subscribers.
struct Pool {
    /// Indexes of members, ascending.
    subscribers: Vec<usize>,
    /// The subscribers that have each partition, as indexes into `subscribers`.
    holders: BTreeMap<(Uuid, i32), BTreeSet<usize>>,
    holders_per_partition: usize,
    loads: Loads,
}

/// Returns the target assignments in the order of `members`. Each of `subscriptions` must have a member.
pub(super) fn assign(
    subscriptions: &[BTreeSet<Uuid>],
    members: &[Assignee<'_>],
    partitions: &Partitions,
) -> Vec<Partitions> {
    let mut classes = vec![Vec::new(); subscriptions.len()];
    for (at, member) in members.iter().enumerate() {
        classes[member.subscription].push(at);
    }

    // Topics have the same subscribers if they are in the same subscriptions.
    let mut by_topic = BTreeMap::<Uuid, Vec<usize>>::new();
    for (at, topics) in subscriptions.iter().enumerate() {
        for topic in topics.iter().filter(|topic| partitions.contains_key(topic)) {
            by_topic.entry(*topic).or_default().push(at);
        }
    }
    let mut by_subscriptions = BTreeMap::<Vec<usize>, Vec<Uuid>>::new();
    for (topic, subscriptions) in by_topic {
        by_subscriptions.entry(subscriptions).or_default().push(topic);
    }

    let mut pools = Vec::new();
    let mut pool_of = BTreeMap::new();
    for (subscriptions, topics) in by_subscriptions {
        pool_of.extend(topics.iter().map(|topic| (*topic, pools.len())));
        let subscribers = subscriptions.iter().flat_map(|at| &classes[*at]).copied().collect::<BTreeSet<_>>();
        let keys = topics.iter().flat_map(|topic| partitions[topic].iter().map(|index| (*topic, *index)));
        pools.push(Pool::new(subscribers.into_iter().collect(), keys));
    }

    // Members keep their previous partitions first.
    for (at, member) in members.iter().enumerate() {
        for (topic, previous) in member.previous.into_iter().flatten() {
            if let Some(pool) = pool_of.get(topic) {
                pools[*pool].keep(at, *topic, previous);
            }
        }
    }

    let mut targets = vec![Partitions::new(); members.len()];
    for pool in pools {
        pool.fill(&mut targets);
    }
    targets
}

impl Pool {
    fn new(subscribers: Vec<usize>, partitions: impl Iterator<Item = (Uuid, i32)>) -> Self {
        let holders = partitions.map(|key| (key, BTreeSet::new())).collect::<BTreeMap<_, _>>();
        // With 5 subscribers and 2 partitions, for example, each partition gets 3 holders.
        let holders_per_partition = subscribers.len().div_ceil(holders.len().max(1));
        let loads = Loads::new(subscribers.len(), holders.len() * holders_per_partition);
        Self { subscribers, holders, holders_per_partition, loads }
    }

    /// Lets a member keep those of its partitions of a topic that the balance allows.
    fn keep(&mut self, member: usize, topic: Uuid, previous: &BTreeSet<i32>) {
        let Ok(subscriber) = self.subscribers.binary_search(&member) else { return };
        for index in previous {
            if let Some(holders) = self.holders.get_mut(&(topic, *index))
                && holders.len() < self.holders_per_partition
                && self.loads.has_capacity(subscriber)
            {
                holders.insert(subscriber);
                self.loads.add(subscriber);
            }
        }
    }

    /// Gives the remaining places to the least loaded subscribers, and adds all partitions to the members' targets.
    fn fill(mut self, targets: &mut [Partitions]) {
        for ((topic, index), holders) in self.holders {
            let vacancies = self.holders_per_partition - holders.len();
            let added: Vec<_> = self.loads.ascending().filter(|it| !holders.contains(it)).take(vacancies).collect();
            for subscriber in &added {
                self.loads.add(*subscriber);
            }
            for subscriber in holders.into_iter().chain(added) {
                targets[self.subscribers[subscriber]].entry(topic).or_default().insert(index);
            }
        }
    }
}

#[cfg(test)]
mod tests;
