//! The `uniform` assignor. Members keep their partitions, the least loaded subscribers get the others, and then
//! partitions move until the members are balanced. The lower member id wins each tie.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use super::{Assignees, Topic, count_step};
use crate::group::membership::Partitions;

pub(super) fn assign(all: &Assignees<'_>) -> Vec<Partitions> {
    let mut owned = kept(all);
    if all.classes.len() == 1 {
        trim_to_quota(&mut owned, all);
    }

    let mut assignment = Assignment::new(all, owned);
    assignment.assign_remaining();
    Balancer::new(&mut assignment).run();

    let partitions = |owned: Owned| {
        let mut partitions = Partitions::new();
        for (topic, partition) in owned {
            partitions.entry(all.topics[topic].id).or_default().insert(partition);
        }
        partitions
    };
    assignment.owned.into_iter().map(partitions).collect()
}

/// A member's partitions, as pairs of topic and partition.
type Owned = BTreeSet<(usize, i32)>;

/// The number of a member's partitions, and the member.
type Load = (usize, usize);

/// The partitions of the previous target assignment that are still valid, by member.
fn kept(all: &Assignees<'_>) -> Vec<Owned> {
    let mut owned = vec![Owned::new(); all.members.len()];
    let mut taken = Owned::new();
    for (member, assignee) in all.members.iter().enumerate() {
        for (id, partitions) in assignee.target.into_iter().flatten() {
            let found = all.topics.binary_search_by_key(id, |topic| topic.id).ok();
            let Some(topic) = found.filter(|topic| all.subscribes(member, *topic)) else { continue };

            for partition in partitions.range(0..all.topics[topic].partitions) {
                count_step();
                if taken.insert((topic, *partition)) {
                    owned[member].insert((topic, *partition));
                }
            }
        }
    }
    owned
}

/// Trims each member to its quota. Used when all members subscribe to the same topics.
fn trim_to_quota(owned: &mut [Owned], all: &Assignees<'_>) {
    let total: usize = all.topics.iter().map(|topic| topic.partitions as usize).sum();
    let quota = total / owned.len();
    let extra = total % owned.len();

    for (member, own) in owned.iter_mut().enumerate() {
        while own.len() > quota + usize::from(member < extra) {
            own.pop_last();
        }
    }
}

/// The assignment being built.
struct Assignment<'a> {
    all: &'a Assignees<'a>,
    owned: Vec<Owned>,
    /// The loads of the members of each class.
    class_loads: Vec<BTreeSet<Load>>,
    /// For each topic, a lower bound on the loads in each class that subscribes to it. A bound is corrected when it
    /// comes first, so a member that gets a partition need not visit all of its topics.
    bounds: Vec<BTreeSet<Load>>,
}

impl<'a> Assignment<'a> {
    fn new(all: &'a Assignees<'a>, owned: Vec<Owned>) -> Self {
        let mut class_loads = vec![BTreeSet::new(); all.classes.len()];
        for (member, own) in owned.iter().enumerate() {
            class_loads[all.members[member].class].insert((own.len(), member));
        }

        let bounds =
            |topic: &Topic| topic.classes.iter().map(|class| least(&class_loads[*class])).collect::<BTreeSet<_>>();
        Self { all, owned, bounds: all.topics.iter().map(bounds).collect(), class_loads }
    }

    fn count(&self, member: usize) -> usize {
        self.owned[member].len()
    }

    /// Changes the partitions of a member. After a loss, call [`lower_bounds`](Self::lower_bounds).
    fn update(&mut self, member: usize, change: impl FnOnce(&mut Owned) -> bool) {
        let own = &mut self.owned[member];
        let loads = &mut self.class_loads[self.all.members[member].class];

        loads.remove(&(own.len(), member));
        assert!(change(own), "a partition of member {member} is missing or assigned twice");
        loads.insert((own.len(), member));
    }

    /// Lets [`least_loaded`](Self::least_loaded) find a member that has lost partitions.
    fn lower_bounds(&mut self, member: usize) {
        let load = (self.count(member), member);
        for topic in self.all.topics_of(member) {
            count_step();
            self.bounds[*topic].insert(load);
        }
    }

    /// The least loaded subscriber of a topic.
    fn least_loaded(&mut self, topic: usize) -> Load {
        let bounds = &mut self.bounds[topic];
        loop {
            let bound @ (_, member) = least(bounds);
            let actual = least(&self.class_loads[self.all.members[member].class]);
            if actual <= bound {
                return actual;
            }

            bounds.remove(&bound);
            bounds.insert(actual);
        }
    }

    /// Gives each unassigned partition to the least loaded subscriber. Topics with few subscribers come first.
    fn assign_remaining(&mut self) {
        let taken = self.owned.iter().flatten().copied().collect::<BTreeSet<_>>();
        let mut topics: Vec<_> = self.all.topics.iter().enumerate().collect();
        topics.sort_by_key(|(index, topic)| (topic.subscribers, *index));

        for (index, topic) in topics {
            for partition in (0..topic.partitions).filter(|partition| !taken.contains(&(index, *partition))) {
                let (_, member) = self.least_loaded(index);
                self.update(member, |owned| owned.insert((index, partition)));
            }
        }
    }

    /// The first topic from `first` on in which a member has a partition.
    fn next_topic(&self, member: usize, first: usize) -> Option<usize> {
        self.owned[member].range((first, 0)..).next().map(|(topic, _)| *topic)
    }
}

fn least(loads: &BTreeSet<Load>) -> Load {
    count_step();
    *loads.first().expect("a class has members, and a topic has subscribers")
}

/// Moves partitions until no member has at least two more than another subscriber of one of its assigned topics. Each
/// move takes from the most loaded member that can give, the last partition of its first such topic.
///
/// A member that cannot give is blocked. It is examined again only when it gets a partition, or when another subscriber
/// of one of its topics falls to two below it.
struct Balancer<'b, 'a> {
    assignment: &'b mut Assignment<'a>,
    /// The members that are not blocked, from the most loaded one.
    candidates: BTreeSet<(Reverse<usize>, usize)>,
    /// For each member, the first topic that it may be able to give from.
    first_topics: Vec<usize>,
    /// The count, each assigned topic, and the index of the blocked members.
    blocked: BTreeSet<(usize, usize, usize)>,
    /// The members that have given since their bounds were lowered. Most never fall low enough to receive.
    givers: BTreeSet<Load>,
}

impl<'b, 'a> Balancer<'b, 'a> {
    fn new(assignment: &'b mut Assignment<'a>) -> Self {
        let candidates = assignment
            .class_loads
            .iter()
            .flatten()
            .map(|&(count, member)| (Reverse(count), member))
            .collect::<BTreeSet<_>>();
        let first_topics = vec![0; assignment.owned.len()];
        Self { assignment, candidates, first_topics, blocked: BTreeSet::new(), givers: BTreeSet::new() }
    }

    fn run(mut self) {
        while let Some((Reverse(count), from)) = self.candidates.pop_first() {
            for (_, giver) in self.givers.extract_if(..(count.saturating_sub(1), 0), |_| true) {
                self.assignment.lower_bounds(giver);
            }

            match self.find_move(from) {
                Some((topic, to)) => self.move_partition(topic, from, to),
                None => self.blocked.extend(self.assignment.owned[from].iter().map(|(topic, _)| (count, *topic, from))),
            }
        }
    }

    /// The first topic that a member can give from, and the member that gets the partition.
    fn find_move(&mut self, from: usize) -> Option<(usize, usize)> {
        while let Some(topic) = self.assignment.next_topic(from, self.first_topics[from]) {
            let (count, to) = self.assignment.least_loaded(topic);
            if count + 1 < self.assignment.count(from) {
                return Some((topic, to));
            }
            self.first_topics[from] = topic + 1;
        }
        None
    }

    fn move_partition(&mut self, topic: usize, from: usize, to: usize) {
        self.unblock(to);
        self.candidates.remove(&(Reverse(self.assignment.count(to)), to));

        let last = self.assignment.owned[from].range(..(topic + 1, 0)).next_back();
        let partition = *last.expect("the member has a partition of the topic");
        self.givers.remove(&(self.assignment.count(from), from));
        self.assignment.update(from, |owned| owned.remove(&partition));
        self.givers.insert((self.assignment.count(from), from));
        self.assignment.update(to, |owned| owned.insert(partition));

        for member in [from, to] {
            self.candidates.insert((Reverse(self.assignment.count(member)), member));
        }
        self.unblock_givers_to(from);
    }

    /// Unblocks the members that can give to one that has just lost a partition. They have exactly two more than it:
    /// with a higher count they could have given before.
    fn unblock_givers_to(&mut self, receiver: usize) {
        let count = self.assignment.count(receiver) + 2;
        let mut topics = self.assignment.all.topics_of(receiver);

        // Both lists are sorted by topic, so each skips ahead to the other's next one.
        while let Some(first) = topics.first()
            && let Some(&(_, topic, giver)) = self.blocked.range((count, *first, 0)..(count + 1, 0, 0)).next()
        {
            count_step();
            if topic == *first {
                self.unblock(giver);
            } else {
                topics = &topics[topics.partition_point(|earlier| *earlier < topic)..];
            }
        }
    }

    /// Makes a member a candidate whose topics have yet to be examined.
    fn unblock(&mut self, member: usize) {
        let count = self.assignment.count(member);
        self.first_topics[member] = 0;

        if self.candidates.insert((Reverse(count), member)) {
            for (topic, _) in &self.assignment.owned[member] {
                count_step();
                self.blocked.remove(&(count, *topic, member));
            }
        }
    }
}
