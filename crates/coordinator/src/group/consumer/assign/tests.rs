//! Examples, the comparison with the oracle, and the growth of the work.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::sync::Arc;

use milena_testkit::seeds;

use super::oracle::{self, Assignee, Assignees, Assignments};
use super::*;

thread_local! {
    /// The calls of [`count_step`].
    pub(super) static STEPS: Cell<usize> = const { Cell::new(0) };
}

/// Runs an assignor on the oracle's form of the input.
fn assign(name: &str, all: &Assignees) -> Assignments {
    let mut classes = Classes::default();
    let members = all.members.values().map(|member| super::Assignee {
        instance: member.instance.as_deref(),
        class: classes.add(member.topics.iter().map(|topic| (*topic, all.partitions[topic]))),
        target: Some(&member.target),
    });
    let members = members.collect();
    all.members.keys().cloned().zip(super::assign(name, &classes.with_members(members))).collect()
}

fn topic(n: u8) -> Uuid {
    Uuid::from_bytes([n; 16])
}

fn all(topics: &[(u8, i32)], members: &[(&str, &[u8])]) -> Assignees {
    let assignee = |read: &[u8]| Assignee { topics: read.iter().map(|n| topic(*n)).collect(), ..Assignee::default() };
    Assignees {
        members: members.iter().map(|(id, read)| (Arc::from(*id), assignee(read))).collect(),
        partitions: topics.iter().map(|(n, count)| (topic(*n), *count)).collect(),
    }
}

fn shown(assignments: &Assignments) -> Vec<String> {
    let of = |own: &Partitions| {
        own.iter().map(|(topic, all)| format!("{}:{all:?}", topic.as_bytes()[0])).collect::<Vec<_>>()
    };
    assignments.iter().map(|(id, own)| format!("{id} {}", of(own).join(" "))).collect()
}

#[test]
fn range_assigns_contiguous_partitions_and_extra_ones_to_the_first_members() {
    let mut group = all(&[(1, 5), (2, 1)], &[("a", &[1, 2]), ("b", &[1]), ("c", &[1, 2])]);
    assert_eq!(shown(&assign("range", &group)), ["a 1:{0, 1} 2:{0}", "b 1:{2, 3}", "c 1:{4}"]);
    if let Some(member) = group.members.get_mut("c") {
        member.instance = Some("z".to_owned());
    }
    assert_eq!(shown(&assign("range", &group)), ["a 1:{2, 3}", "b 1:{4}", "c 1:{0, 1} 2:{0}"]);
}

#[test]
fn uniform_is_even_and_moves_no_more_than_it_must() {
    let mut group = all(&[(1, 7)], &[("a", &[1])]);
    let mut before = assign("uniform", &group);
    assert_eq!(shown(&before), ["a 1:{0, 1, 2, 3, 4, 5, 6}"]);
    for (joins, max_moved) in [("b", 3), ("c", 2), ("d", 1)] {
        let member = group.members["a"].clone();
        group.members.insert(Arc::from(joins), member);
        for (id, target) in &before {
            group.members.get_mut(id).unwrap().target = target.clone();
        }
        group.members.get_mut(joins).unwrap().target = Partitions::new();
        let after = assign("uniform", &group);
        let counts: Vec<_> = after.values().map(|own| own.values().map(BTreeSet::len).sum::<usize>()).collect();
        assert_eq!(counts.iter().sum::<usize>(), 7);
        assert!(counts.iter().max().unwrap() - counts.iter().min().unwrap() <= 1, "{counts:?}");
        let kept =
            |id: &Arc<str>| after[id].get(&topic(1)).map_or(0, |own| own.intersection(&before[id][&topic(1)]).count());
        let moved = 7 - before.keys().map(kept).sum::<usize>();
        assert!(moved <= max_moved, "{moved} when {joins} joins");
        before = after;
    }
}

#[test]
fn uniform_balances_members_with_different_topics() {
    let group = all(&[(1, 4), (2, 2)], &[("a", &[1]), ("b", &[1, 2]), ("c", &[2])]);
    let after = assign("uniform", &group);
    let counts: Vec<_> = after.values().map(|own| own.values().map(BTreeSet::len).sum::<usize>()).collect();
    assert_eq!(counts.iter().sum::<usize>(), 6);
    assert!(counts.iter().all(|count| *count == 2), "{}", shown(&after).join(", "));
}

#[test]
fn topics_without_subscribers_are_not_assigned() {
    let group = all(&[(1, 2)], &[("a", &[]), ("b", &[])]);
    assert_eq!(shown(&assign("uniform", &group)), ["a ", "b "]);
    assert!(assign("uniform", &Assignees::default()).is_empty());
}

fn numbered(number: usize) -> Uuid {
    Uuid::from_bytes((number as u128).to_be_bytes())
}

/// A random subscription: one that a member has already, or a sparse or a dense new one.
fn random_topics(group: &Assignees, variety: u8, rng: &mut fastrand::Rng) -> BTreeSet<Uuid> {
    if let Some(member) = rng.choice(group.members.values()).filter(|_| rng.u8(..) >= variety) {
        return member.topics.clone();
    }
    let density = rng.u8(..);
    group.partitions.keys().copied().filter(|_| rng.u8(..) < density).collect()
}

/// Adds, changes or removes a member, resizes a topic, or gives a member a target that no assignor would compute.
fn change_randomly(group: &mut Assignees, variety: u8, rng: &mut fastrand::Rng) {
    let id: Arc<str> = rng.u8(..24).to_string().into();
    let topic = numbered(rng.usize(..group.partitions.len()));
    match rng.u8(..8) {
        0 => drop(group.members.remove(&id)),
        1 => drop(group.partitions.insert(topic, rng.i32(0..40))),
        2 => {
            if let Some(member) = group.members.get_mut(&id) {
                member.target.insert(topic, (-1..rng.i32(0..50)).collect());
            }
        }
        _ => {
            let topics = random_topics(group, variety, rng);
            let member = group.members.entry(id).or_default();
            member.topics = topics;
            member.instance = rng.bool().then(|| rng.u8(..9).to_string());
        }
    }
}

#[test]
fn assignments_equal_the_oracles() {
    for seed in seeds(150) {
        let mut rng = fastrand::Rng::with_seed(seed);
        let partitions = (0..rng.usize(1..10)).map(|number| (numbered(number), rng.i32(1..20))).collect();
        let mut group = Assignees { partitions, ..Assignees::default() };
        let variety = [0, 40, 255][rng.usize(..3)];

        for round in 0..10 {
            for _ in 0..rng.usize(1..10) {
                change_randomly(&mut group, variety, &mut rng);
            }
            let expected = ["uniform", "range"].map(|name| oracle::assign(name, &group));
            let actual = ["uniform", "range"].map(|name| assign(name, &group));
            assert_eq!(actual, expected, "seed {seed}, round {round}: {group:?}");

            for (id, target) in &expected[usize::from(rng.u8(..4) == 0)] {
                group.members.get_mut(id).unwrap().target = target.clone();
            }
        }
    }
}

/// The topics of a member, from its number and the count of all topics.
type TopicsOf = fn(usize, usize) -> Vec<usize>;

/// The steps of assigning to half of the members, and then to all. There are five partitions for each member, and one
/// topic for every ten.
fn steps(name: &str, members: usize, topics_of: TopicsOf) -> usize {
    let topics = members / 10;
    let partitions = (0..topics).map(|number| (numbered(number), 50)).collect();
    let mut group = Assignees { partitions, ..Assignees::default() };

    STEPS.set(0);
    for joining in [0..members / 2, members / 2..members] {
        for number in joining {
            let topics = topics_of(number, topics).into_iter().map(numbered).collect();
            group.members.insert(number.to_string().into(), Assignee { topics, ..Assignee::default() });
        }
        for (id, target) in assign(name, &group) {
            group.members.get_mut(&id).unwrap().target = target;
        }
    }
    STEPS.get()
}

#[test]
fn ten_times_the_members_and_partitions_take_at_most_twenty_times_the_steps() {
    let equal = |_, topics| (0..topics).collect();
    let two_overlapping = |member, topics| (0..topics / (1 + member % 2)).collect();
    let some_idle = |member, topics| (0..topics * (member % 2)).collect();
    let all_different = |member, topics| {
        let mut rng = fastrand::Rng::with_seed(member as u64);
        (0..4).map(|_| rng.usize(..topics)).collect()
    };
    let one_common = |member, topics| vec![0, member % topics, member / 7 % topics];

    let many_each = |member, topics| {
        let mut rng = fastrand::Rng::with_seed(member as u64);
        (0..8).map(|_| rng.usize(..topics / 2) + member % 2 * topics / 2).collect()
    };

    let shapes: [TopicsOf; _] = [equal, two_overlapping, some_idle, all_different, one_common, many_each];
    for (shape, topics_of) in shapes.into_iter().enumerate() {
        // A small group has too few topics for subscriptions that all differ.
        let members = if shape < 3 { 100 } else { 200 };
        for name in ["uniform", "range"] {
            let [small, large] = [members, 10 * members].map(|members| steps(name, members, topics_of));
            println!("{name}, shape {shape}: {small} and {large} steps");
            assert!(large <= 20 * small, "{name}, shape {shape}: {small} and {large} steps");
        }
    }
}
