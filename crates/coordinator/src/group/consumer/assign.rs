//! The server-side assignors. `uniform` balances the number of partitions per member and moves as few as it can.
//! `range` gives each member a contiguous range of each topic's partitions.
//!
//! Members that subscribe to the same topics form a class. The assignors work on classes, so that their cost is the sum
//! of the members, the partitions and the classes' topics, and not their product. They refer to members, classes and
//! topics by index.

#[cfg(test)]
mod oracle;
#[cfg(test)]
mod tests;
mod uniform;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use milena_protocol::Uuid;

use super::member::Member;
use super::{Metadata, Subscriptions};
use crate::group::membership::Partitions;

/// A member as assignors see it.
struct Assignee<'a> {
    /// The group instance id of a static member.
    instance: Option<&'a str>,
    class: usize,
    /// The member's previous target assignment.
    target: Option<&'a Partitions>,
}

/// A topic that exists and has subscribers.
struct Topic {
    id: Uuid,
    partitions: i32,
    /// The classes that subscribe to it.
    classes: Vec<usize>,
    /// The number of members in those classes.
    subscribers: usize,
}

/// The input of an assignor.
pub(super) struct Assignees<'a> {
    /// Ascending by member id.
    members: Vec<Assignee<'a>>,
    /// The topics of each class, ascending.
    classes: Vec<Vec<usize>>,
    /// Ascending by topic id.
    topics: Vec<Topic>,
}

impl<'a> Assignees<'a> {
    /// `members` must be ascending by id. `target` returns a member's previous target assignment.
    pub(super) fn of(
        members: &[&'a Member],
        target: impl Fn(&Member) -> Option<&'a Partitions>,
        subscriptions: &Subscriptions,
        metadata: &dyn Metadata,
    ) -> Self {
        let mut classes = Classes::default();
        let mut by_subscription = BTreeMap::new();
        let mut topics = BTreeMap::new();

        let mut assignees = Vec::with_capacity(members.len());
        for member in members {
            // Members with equal names share them, so their address saves the comparison. It decides no order.
            let class = *by_subscription.entry((Arc::as_ptr(&member.names), &member.regex)).or_insert_with(|| {
                let look_up = |name| *topics.entry(name).or_insert_with_key(|name: &&String| metadata.partitions(name));
                classes.add(subscriptions.topics_of(member).filter_map(look_up))
            });
            assignees.push(Assignee { instance: member.instance.as_deref(), class, target: target(member) });
        }
        classes.with_members(assignees)
    }

    fn topics_of(&self, member: usize) -> &[usize] {
        &self.classes[self.members[member].class]
    }

    fn subscribes(&self, member: usize, topic: usize) -> bool {
        self.topics_of(member).binary_search(&topic).is_ok()
    }
}

/// Numbers the different subscriptions, each a set of topic ids with their partition counts.
#[derive(Default)]
struct Classes(BTreeMap<BTreeSet<(Uuid, i32)>, usize>);

impl Classes {
    /// Returns the class of a subscription.
    fn add(&mut self, topics: impl Iterator<Item = (Uuid, i32)>) -> usize {
        let next = self.0.len();
        *self.0.entry(topics.collect::<BTreeSet<_>>()).or_insert(next)
    }

    fn with_members(self, members: Vec<Assignee<'_>>) -> Assignees<'_> {
        let mut sizes = vec![0; self.0.len()];
        for member in &members {
            sizes[member.class] += 1;
        }

        let all = self.0.keys().flatten().collect::<BTreeSet<_>>().into_iter();
        let mut topics: Vec<_> =
            all.map(|&(id, partitions)| Topic { id, partitions, classes: Vec::new(), subscribers: 0 }).collect();
        let mut classes = vec![Vec::new(); self.0.len()];
        for (subscription, class) in self.0 {
            for (id, _) in subscription {
                count_step();
                let topic = topics.partition_point(|topic| topic.id < id);
                topics[topic].classes.push(class);
                topics[topic].subscribers += sizes[class];
                classes[class].push(topic);
            }
        }
        Assignees { members, classes, topics }
    }
}

/// Runs the named assignor, and returns the target assignment of each member. Unknown names use `uniform`.
pub(super) fn assign(name: &str, all: &Assignees<'_>) -> Vec<Partitions> {
    if name == "range" { range(all) } else { uniform::assign(all) }
}

/// Assigns contiguous ranges, to static members in instance id order first, then to the others in member id order.
fn range(all: &Assignees<'_>) -> Vec<Partitions> {
    let mut order: Vec<_> = all.members.iter().enumerate().collect();
    order.sort_by_key(|(index, member)| (member.instance.is_none(), member.instance, *index));

    let mut assignments = vec![Partitions::new(); all.members.len()];
    // For each topic, the number of subscribers that have had their turn.
    let mut served = vec![0; all.topics.len()];
    // A class forgets the topics that have no partition left, so that its other members do not visit them.
    let mut remaining = all.classes.clone();
    for (index, member) in order {
        remaining[member.class].retain(|topic| {
            count_step();
            let partitions = nth_range(&all.topics[*topic], served[*topic]);
            if partitions.is_empty() {
                return false;
            }

            served[*topic] += 1;
            assignments[index].insert(all.topics[*topic].id, partitions.collect::<BTreeSet<_>>());
            true
        });
    }
    assignments
}

/// The partitions of a topic's `nth` subscriber. The first subscribers get one more if they cannot be divided evenly.
fn nth_range(topic: &Topic, nth: i32) -> Range<i32> {
    let subscribers = i32::try_from(topic.subscribers).unwrap_or(i32::MAX);
    let quota = topic.partitions / subscribers;
    let extra = topic.partitions % subscribers;

    let start = |nth: i32| nth * quota + nth.min(extra);
    start(nth)..start(nth + 1)
}

/// Marks an iteration of an inner loop, for the test of how the work grows.
fn count_step() {
    #[cfg(test)]
    tests::STEPS.set(tests::STEPS.get() + 1);
}
