//! Range assignor: each member gets a contiguous range of each topic, and the first members get one extra partition if
//! there is a remainder. Topics with the same subscribers and partition count are assigned alike, which preserves
//! co-partitioning. With racks, members whose rack has a replica are served first.

use std::collections::{BTreeMap, BTreeSet};

use super::{Participant, Placements, by_instance, is_rack_aware, rack, topics_of};

/// The assignment state of one topic.
struct Topic<'a> {
    index: usize,
    racks: &'a [BTreeSet<String>],
    /// The subscribers and their racks, in Kafka's order.
    members: Vec<(usize, Option<&'a str>)>,
    /// Partitions assigned to each subscriber so far.
    counts: Vec<usize>,
    free: Vec<bool>,
    /// Minimum partitions per subscriber.
    quota: usize,
    /// Subscribers that still get one extra partition.
    extra: usize,
    is_rack_aware: bool,
}

impl<'a> Topic<'a> {
    fn new(index: usize, racks: &'a [BTreeSet<String>], members: Vec<(usize, Option<&'a str>)>) -> Self {
        let known = members.iter().filter_map(|(_, rack)| *rack).collect::<BTreeSet<_>>();
        let (count, partitions) = (members.len(), racks.len());
        Self {
            index,
            racks,
            counts: vec![0; count],
            free: vec![true; partitions],
            quota: partitions.checked_div(count).unwrap_or(0),
            extra: partitions.checked_rem(count).unwrap_or(0),
            is_rack_aware: is_rack_aware(&known, racks.iter()),
            members,
        }
    }

    /// How many more partitions the subscriber at index `member_index` may get.
    fn remaining_quota(&self, member_index: usize) -> usize {
        (self.quota + usize::from(self.extra > 0)).saturating_sub(self.counts[member_index])
    }

    /// Whether the member has no rack, or its rack has a replica of the partition.
    fn matches(&self, member_index: usize, partition: usize) -> bool {
        self.members[member_index].1.is_none_or(|rack| self.racks[partition].contains(rack))
    }

    fn assign_to(&mut self, member_index: usize, partitions: &[usize], placements: &mut Placements) {
        for partition in partitions {
            self.free[*partition] = false;
            placements.push((self.members[member_index].0, self.index, *partition));
        }
        self.counts[member_index] += partitions.len();
        if self.counts[member_index] > self.quota {
            self.extra = self.extra.saturating_sub(1);
        }
    }

    /// Fills each member's quota from the unassigned partitions. With `matching`, uses only partitions that match its
    /// rack.
    fn assign_ranges(&mut self, matching: bool, placements: &mut Placements) {
        for member_index in 0..self.members.len() {
            let free = (0..self.free.len()).filter(|partition| self.free[*partition]);
            let suitable = free.filter(|partition| !matching || self.matches(member_index, *partition));
            let given: Vec<usize> = suitable.take(self.remaining_quota(member_index)).collect();
            if !given.is_empty() {
                self.assign_to(member_index, &given, placements);
            }
        }
    }
}

pub(super) fn assign(topics: &[(&str, &[BTreeSet<String>])], members: &[Participant]) -> Placements {
    let (order, topics_of) = (by_instance(members), topics_of(members));
    let subscribed = |name: &str| {
        let of_topic = order.iter().filter(|member_index| topics_of[**member_index].contains(name));
        of_topic.map(|member_index| (*member_index, rack(&members[*member_index]))).collect()
    };
    let mut states: Vec<_> =
        topics.iter().enumerate().map(|(index, (name, racks))| Topic::new(index, racks, subscribed(name))).collect();
    let mut placements = Placements::new();
    if states.iter().any(|topic| topic.is_rack_aware) {
        assign_within_racks(&mut states, &mut placements);
    }
    for topic in &mut states {
        topic.assign_ranges(false, &mut placements);
    }
    placements
}

fn assign_within_racks(states: &mut [Topic<'_>], placements: &mut Placements) {
    // Group co-partitioned topics. If no member has a rack, Kafka ignores the partition count.
    let mut co_partitioned = BTreeMap::<_, Vec<&mut Topic<'_>>>::new();
    for topic in states {
        let counted = topic.members.iter().any(|(_, rack)| rack.is_some());
        let partitions = if counted { topic.racks.len() } else { 0 };
        co_partitioned.entry((topic.members.clone(), partitions)).or_default().push(topic);
    }
    for ((members, partitions), mut topics) in co_partitioned {
        if let [topic] = &mut topics[..] {
            if topic.is_rack_aware {
                topic.assign_ranges(true, placements);
            }
            continue;
        }
        let mut remaining: Vec<usize> = (0..members.len()).collect();
        for partition in 0..partitions {
            let rack_matches = |member_index: &usize| {
                topics
                    .iter()
                    .all(|topic| topic.matches(*member_index, partition) && topic.remaining_quota(*member_index) > 0)
            };
            let Some(member_index) = remaining.iter().copied().find(rack_matches) else { continue };
            for topic in &mut topics {
                topic.assign_to(member_index, &[partition], placements);
            }
            if topics.iter().all(|topic| topic.remaining_quota(member_index) == 0) {
                remaining.retain(|other| *other != member_index);
            }
        }
    }
}
