//! Sticky assignor: balances partitions while moving as few as possible. `constrained` handles groups with identical
//! subscriptions, and `general` handles the rest.
//!
//! Members, topics and partitions are indexes here. Members are sorted by id, topics by name, and partitions are
//! numbered across all topics, so comparing indexes is the same as comparing names.

mod constrained;
mod general;
mod movements;

use std::collections::{BTreeMap, BTreeSet};

use super::{Participant, Placements, Subscription, java_order, rack};
use crate::admin::TopicPartition;
use crate::consumer::group::wire;

/// The rebalance protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// All members revoke all partitions.
    Eager,
    /// Members revoke only the partitions that move. The new owners get them in the next generation.
    Cooperative,
}

/// Placeholder for an unknown generation.
const NO_GENERATION: i32 = -1;

/// The partitions that a member claims to own.
#[derive(Debug, Default)]
struct Claim {
    partitions: Vec<TopicPartition>,
    generation: Option<i32>,
}

impl Claim {
    fn of(subscription: &Subscription, kind: Kind) -> Self {
        let user_data = subscription.user_data.as_deref();
        match kind {
            // An eager member revokes everything before it joins, so its previous assignment is in the user data.
            Kind::Eager => match user_data.filter(|data| !data.is_empty()) {
                None => Self::default(),
                Some(data) => wire::previous_assignment(data).map_or_else(
                    || Self { partitions: Vec::new(), generation: Some(NO_GENERATION) },
                    |(partitions, generation)| Self { partitions, generation },
                ),
            },
            Kind::Cooperative => {
                let user_generation = user_data.map(|data| wire::generation(data).unwrap_or(NO_GENERATION));
                Self { partitions: subscription.owned.clone(), generation: subscription.generation.or(user_generation) }
            }
        }
    }
}

/// The topics and members of an assignment.
struct Input<'a> {
    topics: &'a [(&'a str, &'a [BTreeSet<String>])],
    /// Sorted by member id.
    members: Vec<&'a Participant>,
    /// Indexes into `members`, in Kafka's iteration order.
    order: Vec<usize>,
    /// Indexed by member.
    claims: Vec<Claim>,
    /// The index of each topic's first partition.
    first: Vec<usize>,
    /// The topic of each partition.
    topic_of: Vec<usize>,
    highest_generation: i32,
}

impl<'a> Input<'a> {
    fn new(topics: &'a [(&'a str, &'a [BTreeSet<String>])], given: &'a [Participant], kind: Kind) -> Self {
        let mut members: Vec<&Participant> = given.iter().collect();
        members.sort_by(|a, b| a.id.cmp(&b.id));
        let position = |id: &str| {
            members.binary_search_by(|member| member.id.as_str().cmp(id)).expect("the member is in the list")
        };
        let order = java_order::of_texts(given.iter().map(|member| member.id.as_str()));
        let order = order.into_iter().map(|index| position(&given[index].id)).collect();
        let claims: Vec<_> = members.iter().map(|member| Claim::of(&member.subscription, kind)).collect();
        let highest_generation = claims.iter().filter_map(|claim| claim.generation).fold(NO_GENERATION, i32::max);
        let mut first = Vec::with_capacity(topics.len());
        let mut topic_of = Vec::new();
        for (topic, (_, racks)) in topics.iter().enumerate() {
            first.push(topic_of.len());
            topic_of.resize(topic_of.len() + racks.len(), topic);
        }
        Self { topics, members, order, claims, first, topic_of, highest_generation }
    }

    fn topic(&self, name: &str) -> Option<usize> {
        self.topics.binary_search_by(|(topic, _)| (*topic).cmp(name)).ok()
    }

    /// The partition's index, if it exists.
    fn partition(&self, target: &TopicPartition) -> Option<usize> {
        let topic = self.topic(&target.topic)?;
        let number = usize::try_from(target.partition).ok()?;
        (number < self.topics[topic].1.len()).then(|| self.first[topic] + number)
    }

    /// The partition's number within its topic.
    fn number(&self, partition: usize) -> usize {
        partition - self.first[self.topic_of[partition]]
    }

    fn partitions(&self) -> usize {
        self.topic_of.len()
    }

    fn racks(&self, partition: usize) -> &'a BTreeSet<String> {
        &self.topics[self.topic_of[partition]].1[self.number(partition)]
    }

    fn claimed(&self, member: usize) -> impl Iterator<Item = usize> {
        self.claims[member].partitions.iter().filter_map(|partition| self.partition(partition))
    }
}

/// The previous assignment, after resolving conflicting claims.
struct Owned {
    /// Indexed by member.
    partitions: Vec<Vec<usize>>,
    /// Partitions that two members claim in the same generation. Neither keeps them.
    disputed: BTreeSet<usize>,
}

impl Owned {
    fn of(input: &Input<'_>) -> Self {
        let mut partitions = vec![Vec::new(); input.members.len()];
        let mut disputed = BTreeSet::new();
        let mut owners = BTreeMap::new();
        for &member in &input.order {
            let generation = input.claims[member].generation.unwrap_or(NO_GENERATION);
            for partition in input.claimed(member) {
                if let Some(&other) = owners.get(&partition) {
                    let others: &Participant = input.members[other];
                    let others = others.subscription.generation.unwrap_or(NO_GENERATION);
                    if generation < others {
                        continue;
                    }
                    remove(&mut partitions[other], partition);
                    if generation == others {
                        disputed.insert(partition);
                        owners.insert(partition, member);
                        continue;
                    }
                }
                partitions[member].push(partition);
                owners.insert(partition, member);
            }
        }
        Self { partitions, disputed }
    }
}

/// Rack information for rack-aware assignment.
struct Racks<'a> {
    /// Each member's rack. All `None` if assignment is not rack-aware.
    of_members: Vec<Option<&'a str>>,
    /// For each partition, the number of members in racks that have a replica. `None` if no member has a rack.
    consumers: Option<Vec<usize>>,
    decide: bool,
}

impl<'a> Racks<'a> {
    fn new(input: &Input<'a>) -> Self {
        let of_members: Vec<_> = input.members.iter().map(|member| rack(member)).collect();
        let known = of_members.iter().copied().flatten().collect::<BTreeSet<_>>();
        if known.is_empty() {
            return Self { of_members, consumers: None, decide: false };
        }
        let partitions = 0..input.partitions();
        let decide = super::is_rack_aware(&known, partitions.clone().map(|partition| input.racks(partition)));
        let near =
            |partition| of_members.iter().flatten().filter(|rack| input.racks(partition).contains(**rack)).count();
        let consumers = Some(partitions.map(near).collect());
        let of_members = if decide { of_members } else { vec![None; of_members.len()] };
        Self { of_members, consumers, decide }
    }

    /// Whether the member is in a rack that has no replica.
    fn mismatch(&self, input: &Input<'_>, member: usize, partition: usize) -> bool {
        self.of_members[member].is_some_and(|rack| !input.racks(partition).contains(rack))
    }

    /// Whether the member is in a rack that has a replica.
    fn match_(&self, input: &Input<'_>, member: usize, partition: usize) -> bool {
        self.of_members[member].is_some_and(|rack| input.racks(partition).contains(rack))
    }
}

/// The new assignment, and the partitions that another member must revoke first.
struct Outcome {
    assignment: Vec<Vec<usize>>,
    /// The new owner of each moving partition, or `None` if the algorithm does not track moves.
    moving: Option<BTreeMap<usize, usize>>,
}

pub(super) fn assign(topics: &[(&str, &[BTreeSet<String>])], members: &[Participant], kind: Kind) -> Placements {
    if members.is_empty() {
        return Placements::new();
    }
    let input = Input::new(topics, members, kind);
    let owned = Owned::of(&input);
    let racks = Racks::new(&input);
    let Outcome { mut assignment, moving } = if are_equal(&input) {
        constrained::assign(&input, &racks, owned)
    } else {
        general::assign(&input, &racks, owned)
    };
    if kind == Kind::Cooperative {
        for (partition, member) in moving.unwrap_or_else(|| transferred_partitions(&input, &assignment)) {
            remove(&mut assignment[member], partition);
        }
    }
    let given = members.iter().enumerate().map(|(at, member)| (member.id.as_str(), at)).collect::<BTreeMap<_, _>>();
    let mut placements = Placements::new();
    for (member, partitions) in assignment.into_iter().enumerate() {
        let at = given[input.members[member].id.as_str()];
        placements.extend(partitions.into_iter().map(|p| (at, input.topic_of[p], input.number(p))));
    }
    placements
}

/// Whether all members subscribe to the same topics. Empty subscriptions before the first non-empty one are ignored.
fn are_equal(input: &Input<'_>) -> bool {
    let mut all = BTreeSet::<&str>::new();
    for &member in &input.order {
        let topics = &input.members[member].subscription.topics;
        if all.is_empty() {
            all.extend(topics.iter().map(String::as_str));
        } else if topics.len() != all.len() || topics.iter().any(|topic| !all.contains(topic.as_str())) {
            return false;
        }
    }
    true
}

/// Maps each partition that moves away from a member that reports it as owned to its new owner.
fn transferred_partitions(input: &Input<'_>, assignment: &[Vec<usize>]) -> BTreeMap<usize, usize> {
    let mut added = BTreeMap::new();
    let mut revoked = BTreeSet::new();
    for (member, assigned) in assignment.iter().enumerate() {
        let assigned = assigned.iter().copied().collect::<BTreeSet<_>>();
        let owned = &input.members[member].subscription.owned;
        let owned = owned.iter().filter_map(|partition| input.partition(partition)).collect::<BTreeSet<_>>();
        added.extend(assigned.difference(&owned).map(|partition| (*partition, member)));
        revoked.extend(owned.difference(&assigned).copied());
    }
    added.retain(|partition, _| revoked.contains(partition));
    added
}

fn remove(list: &mut Vec<usize>, partition: usize) {
    if let Some(at) = list.iter().position(|other| *other == partition) {
        list.remove(at);
    }
}
