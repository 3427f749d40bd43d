//! The assignors in their plainest form, which takes quadratic time. It defines the expected assignments.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use milena_protocol::Uuid;

use crate::group::membership::Partitions;

/// A member as assignors see it.
#[derive(Debug, Clone, Default)]
pub(super) struct Assignee {
    /// The group instance id of a static member.
    pub(super) instance: Option<String>,
    /// The subscribed topics that exist.
    pub(super) topics: BTreeSet<Uuid>,
    /// The member's previous target assignment.
    pub(super) target: Partitions,
}

/// The members, and the partition count of each subscribed topic.
#[derive(Debug, Clone, Default)]
pub(super) struct Assignees {
    pub(super) members: BTreeMap<Arc<str>, Assignee>,
    pub(super) partitions: BTreeMap<Uuid, i32>,
}

/// The target assignment of each member.
pub(super) type Assignments = BTreeMap<Arc<str>, Partitions>;

/// Runs the named assignor. Unknown names use `uniform`.
pub(super) fn assign(name: &str, all: &Assignees) -> Assignments {
    if name == "range" { range(all) } else { uniform(all) }
}

/// Assigns contiguous ranges, to static members in instance id order first, then to the others in member id order.
fn range(all: &Assignees) -> Assignments {
    let mut order: Vec<_> = all.members.iter().collect();
    order.sort_by_key(|(id, member)| (member.instance.is_none(), member.instance.clone(), Arc::clone(id)));

    let mut assignments: Assignments = all.members.keys().map(|id| (Arc::clone(id), Partitions::new())).collect();
    for (topic, partitions) in &all.partitions {
        let subscribers: Vec<_> = order.iter().filter(|(_, member)| member.topics.contains(topic)).collect();
        let count = i32::try_from(subscribers.len()).unwrap_or(i32::MAX).max(1);
        let quota = partitions / count;
        let extra = partitions % count;

        // The first `extra` subscribers get one partition more than the quota.
        let mut next = 0;
        for (at, (id, _)) in (0..).zip(subscribers) {
            let end = next + quota + i32::from(at < extra);
            if end > next
                && let Some(own) = assignments.get_mut(*id)
            {
                own.insert(*topic, (next..end).collect::<BTreeSet<_>>());
            }
            next = end;
        }
    }
    assignments
}

fn uniform(all: &Assignees) -> Assignments {
    let mut load = Load::keeping(all);

    let first = all.members.values().next().map(|member| &member.topics);
    if all.members.values().all(|member| Some(&member.topics) == first) {
        load.trim_to_quota(all);
    }

    load.assign_remaining(all);
    load.balance(all);
    load.assignments
}

/// The assignment being built.
struct Load {
    assignments: Assignments,
    counts: BTreeMap<Arc<str>, usize>,
    owned: BTreeSet<(Uuid, i32)>,
}

impl Load {
    /// Starts from the previous target assignment, keeping the partitions that are still valid.
    fn keeping(all: &Assignees) -> Self {
        let mut load = Self { assignments: Assignments::new(), counts: BTreeMap::new(), owned: BTreeSet::new() };
        for (id, member) in &all.members {
            load.assignments.insert(Arc::clone(id), Partitions::new());
            load.counts.insert(Arc::clone(id), 0);
            for (topic, partitions) in member.target.iter().filter(|(topic, _)| member.topics.contains(topic)) {
                let partition_count = all.partitions.get(topic).copied().unwrap_or(0);
                for partition in partitions.iter().filter(|partition| (0..partition_count).contains(partition)) {
                    if !load.owned.contains(&(*topic, *partition)) {
                        load.assign_to(id, *topic, *partition);
                    }
                }
            }
        }
        load
    }

    fn assign_to(&mut self, member: &Arc<str>, topic: Uuid, partition: i32) {
        self.assignments.entry(Arc::clone(member)).or_default().entry(topic).or_default().insert(partition);
        *self.counts.entry(Arc::clone(member)).or_default() += 1;
        self.owned.insert((topic, partition));
    }

    fn unassign(&mut self, member: &Arc<str>, topic: Uuid, partition: i32) {
        if let Some(own) = self.assignments.get_mut(member)
            && let Some(partitions) = own.get_mut(&topic)
            && partitions.remove(&partition)
        {
            if partitions.is_empty() {
                own.remove(&topic);
            }
            if let Some(count) = self.counts.get_mut(member) {
                *count -= 1;
            }
            self.owned.remove(&(topic, partition));
        }
    }

    /// Trims each member to its quota. Used when all members subscribe to the same topics.
    fn trim_to_quota(&mut self, all: &Assignees) {
        let topics = all.members.values().next().map(|member| member.topics.clone()).unwrap_or_default();
        let total: usize =
            topics.iter().filter_map(|topic| all.partitions.get(topic)).map(|count| *count as usize).sum();
        let members = all.members.len().max(1);
        let quota = total / members;
        let mut extra = total % members;

        for id in all.members.keys() {
            let max_size = quota + usize::from(extra > 0);
            extra = extra.saturating_sub(1);

            let own = self.assignments.get(id).cloned().unwrap_or_default();
            let too_many =
                own.into_iter().flat_map(|(topic, all)| all.into_iter().map(move |one| (topic, one))).skip(max_size);
            for (topic, partition) in too_many.collect::<Vec<_>>() {
                self.unassign(id, topic, partition);
            }
        }
    }

    /// Gives each unassigned partition to the least loaded subscriber. Topics with few subscribers come first.
    fn assign_remaining(&mut self, all: &Assignees) {
        let subscribers_of = |topic: &Uuid| -> Vec<&Arc<str>> {
            all.members.iter().filter(|(_, member)| member.topics.contains(topic)).map(|(id, _)| id).collect()
        };
        let mut topics: Vec<_> =
            all.partitions.iter().map(|(topic, count)| (subscribers_of(topic), topic, count)).collect();
        topics.sort_by_key(|(subscribers, topic, _)| (subscribers.len(), **topic));

        for (subscribers, topic, count) in topics {
            let unassigned: Vec<_> =
                (0..*count).filter(|partition| !self.owned.contains(&(*topic, *partition))).collect();
            for partition in unassigned {
                let fewest = subscribers.iter().min_by_key(|id| (self.counts.get(**id).copied(), Arc::clone(id)));
                if let Some(member) = fewest {
                    self.assign_to(member, *topic, partition);
                }
            }
        }
    }

    /// Moves partitions until no member has at least two more than another subscriber of one of its assigned topics.
    fn balance(&mut self, all: &Assignees) {
        while let Some((from, to, topic, partition)) = self.next_move(all) {
            self.unassign(&from, topic, partition);
            self.assign_to(&to, topic, partition);
        }
    }

    /// Finds a partition to move, trying the most loaded member first. Returns its owner, its new owner, and the
    /// topic and index.
    fn next_move(&self, all: &Assignees) -> Option<(Arc<str>, Arc<str>, Uuid, i32)> {
        let mut by_count: Vec<_> = self.counts.iter().collect();
        by_count.sort_by_key(|(_, count)| std::cmp::Reverse(**count));

        for (from, count) in by_count {
            for (topic, partitions) in self.assignments.get(from)? {
                let subscribers = all.members.iter().filter(|(_, member)| member.topics.contains(topic));
                let to = subscribers.map(|(id, _)| id).min_by_key(|id| self.counts.get(*id).copied());
                if let (Some(to), Some(partition)) = (to, partitions.last())
                    && self.counts.get(to).is_some_and(|other| other + 1 < *count)
                {
                    return Some((Arc::clone(from), Arc::clone(to), *topic, *partition));
                }
            }
        }
        None
    }
}
