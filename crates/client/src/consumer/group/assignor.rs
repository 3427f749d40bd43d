//! The partition assignors that a classic group's leader runs, as pure functions behind [`assign`].
//!
//! They produce the same result as Kafka's classes for the same input. Where that depends on hash map iteration order,
//! `java_order` reproduces the order.

mod java_order;
mod range;
mod round_robin;
mod sticky;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use crate::admin::TopicPartition;
use crate::error::Error;

/// The strategy for assigning partitions to the members of a classic group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Assignor {
    /// Each member gets a contiguous range of each topic's partitions.
    Range,
    /// Partitions are assigned to the members in turn.
    RoundRobin,
    /// Balances partitions while moving as few as possible. Eager: members revoke all partitions first.
    Sticky,
    /// Like `Sticky`, but members revoke only the partitions that move.
    CooperativeSticky,
}

impl Assignor {
    /// All assignors.
    pub const ALL: [Self; 4] = [Self::Range, Self::RoundRobin, Self::Sticky, Self::CooperativeSticky];

    /// The protocol name that members send in JoinGroup.
    pub fn name(self) -> &'static str {
        match self {
            Self::Range => "range",
            Self::RoundRobin => "roundrobin",
            Self::Sticky => "sticky",
            Self::CooperativeSticky => "cooperative-sticky",
        }
    }

    /// Finds an assignor by its protocol name or its Kafka class name.
    pub fn from_name(name: &str) -> Option<Self> {
        let name = name.strip_prefix("org.apache.kafka.clients.consumer.").unwrap_or(name);
        let class = |assignor: Self| match assignor {
            Self::Range => "RangeAssignor",
            Self::RoundRobin => "RoundRobinAssignor",
            Self::Sticky => "StickyAssignor",
            Self::CooperativeSticky => "CooperativeStickyAssignor",
        };
        Self::ALL.into_iter().find(|assignor| assignor.name() == name || class(*assignor) == name)
    }
}

/// Parses a comma-separated list of assignor names.
pub(super) fn parse(key: &str, text: &str) -> Result<Vec<Assignor>, Error> {
    let names = text.split(',').map(str::trim).filter(|name| !name.is_empty());
    let unknown = |name| Error::config(key, format!("`{name}` is not a known assignor"));
    let assignors: Vec<_> =
        names.map(|name| Assignor::from_name(name).ok_or_else(|| unknown(name))).collect::<Result<_, _>>()?;
    if assignors.is_empty() { Err(Error::config(key, "must contain at least one assignor")) } else { Ok(assignors) }
}

/// A member's subscription, as sent to the group leader.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Subscription {
    pub(super) topics: Vec<String>,
    pub(super) user_data: Option<Vec<u8>>,
    /// The partitions that the member reports as owned.
    pub(super) owned: Vec<TopicPartition>,
    /// The generation in which `owned` was assigned.
    pub(super) generation: Option<i32>,
    pub(super) rack: Option<String>,
}

/// A member in a rebalance.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Participant {
    pub(super) id: String,
    pub(super) instance: Option<String>,
    pub(super) subscription: Subscription,
}

/// The racks that have a replica, by topic and partition.
pub(super) type Topics = BTreeMap<String, Vec<BTreeSet<String>>>;

/// The assigned partitions, by member id.
pub(super) type Assignment = BTreeMap<String, Vec<TopicPartition>>;

/// Assigns the partitions of all existing topics that have a subscriber.
pub(super) fn assign(assignor: Assignor, topics: &Topics, members: &[Participant]) -> Assignment {
    let subscribed =
        members.iter().flat_map(|member| &member.subscription.topics).map(String::as_str).collect::<BTreeSet<_>>();
    let existing = topics.iter().filter(|(name, racks)| subscribed.contains(name.as_str()) && !racks.is_empty());
    let topics: Vec<(&str, &[BTreeSet<String>])> = existing.map(|(name, racks)| (name.as_str(), &racks[..])).collect();
    let mut assignment: Assignment = members.iter().map(|member| (member.id.clone(), Vec::new())).collect();
    let assigned = match assignor {
        Assignor::Range => range::assign(&topics, members),
        Assignor::RoundRobin => round_robin::assign(&topics, members),
        Assignor::Sticky => sticky::assign(&topics, members, sticky::Kind::Eager),
        Assignor::CooperativeSticky => sticky::assign(&topics, members, sticky::Kind::Cooperative),
    };
    for (member, topic, partition) in assigned {
        let list = assignment.get_mut(&members[member].id).expect("every member has an index");
        list.push(TopicPartition::new(topics[topic].0, partition_number(partition)));
    }
    for list in assignment.values_mut() {
        list.sort_unstable();
    }
    assignment
}

/// Assignments as (member, topic, partition) indexes.
type Placements = Vec<(usize, usize, usize)>;

fn partition_number(index: usize) -> i32 {
    i32::try_from(index).expect("partitions are numbered by i32")
}

/// Member indexes in Kafka's order: static members by instance id, then the others by member id.
fn by_instance(members: &[Participant]) -> Vec<usize> {
    let mut order: Vec<usize> = (0..members.len()).collect();
    order.sort_by_key(|index| {
        let member = &members[*index];
        (member.instance.is_none(), member.instance.as_deref().unwrap_or(&member.id))
    });
    order
}

/// The subscribed topics of each member.
fn topics_of(members: &[Participant]) -> Vec<BTreeSet<&str>> {
    members
        .iter()
        .map(|member| member.subscription.topics.iter().map(String::as_str).collect::<BTreeSet<_>>())
        .collect()
}

/// Whether assignment is rack-aware: members and replicas share a rack, and some partition is not in every rack.
fn is_rack_aware<'a>(
    of_members: &BTreeSet<&str>,
    of_partitions: impl Iterator<Item = &'a BTreeSet<String>> + Clone,
) -> bool {
    let all = of_partitions.clone().flatten().map(String::as_str).collect::<BTreeSet<_>>();
    !of_members.is_disjoint(&all) && of_partitions.into_iter().any(|racks| racks.len() != all.len())
}

/// A member's rack, if it sent one.
fn rack(member: &Participant) -> Option<&str> {
    member.subscription.rack.as_deref().filter(|rack| !rack.is_empty())
}
