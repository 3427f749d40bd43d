mod bytes;

use std::cmp::Reverse;

use super::*;

const BALANCE: Goal = Goal::Balance { min_replicas: 1, by: Measure::Count };
const SEEDS: u64 = 300;

/// A cluster with one replication factor, at least one spare broker, and replicas crowded on the low ids.
fn random_cluster(seed: u64, with_racks: bool) -> (Assignment, Brokers) {
    let mut rng = fastrand::Rng::with_seed(seed);
    let mut below = |bound: i32| rng.i32(0..bound);
    let factor = 1 + below(3);
    let used = factor + below(4);
    let available: BTreeSet<i32> = (0..=used + below(3)).collect();
    let racks = available.iter().filter(|_| with_racks).map(|&id| (id, below(3).to_string())).collect();
    let mut current = Assignment::new();
    for topic in 0..=below(4) {
        for partition in 0..=below(16) {
            let mut free: Vec<i32> = (0..used).collect();
            let replicas = (0..factor).map(|taken| free.swap_remove(below(used - taken) as usize));
            current.insert(TopicPartition::new(format!("t{topic}"), partition), replicas.collect());
        }
    }
    (current, Brokers { available, racks, ..Brokers::default() })
}

fn apply(current: &Assignment, brokers: &Brokers, goal: Goal) -> Assignment {
    apply_with_sizes(current, brokers, goal, &Sizes::new())
}

fn apply_with_sizes(current: &Assignment, brokers: &Brokers, goal: Goal, sizes: &Sizes) -> Assignment {
    let after: Assignment = current.clone().into_iter().chain(plan(current, brokers, goal, sizes).unwrap()).collect();
    assert!(after.values().all(|replicas| BTreeSet::from_iter(replicas).len() == replicas.len()), "{after:?}");
    after
}

/// How often each broker is among the first `depth` replicas, in descending order.
fn counts(assignment: &Assignment, brokers: impl IntoIterator<Item = i32>, depth: usize) -> Vec<usize> {
    let count = |id| assignment.values().filter(|replicas| replicas.iter().take(depth).any(|&it| it == id)).count();
    let mut counts: Vec<usize> = brokers.into_iter().map(count).collect();
    counts.sort_by_key(|&count| Reverse(count));
    counts
}

fn is_even(counts: &[usize]) -> bool {
    counts[0] - counts[counts.len() - 1] <= 1
}

fn copies(before: &Assignment, after: &Assignment) -> usize {
    after.iter().map(|(name, replicas)| replicas.iter().filter(|id| !before[name].contains(id)).count()).sum()
}

fn rack_count<'a>(brokers: &Brokers, ids: impl IntoIterator<Item = &'a i32>) -> usize {
    ids.into_iter().map(|id| brokers.racks.get(id)).collect::<BTreeSet<_>>().len()
}

fn assert_spans_racks(seed: u64, before: &Assignment, after: &Assignment, brokers: &Brokers, min_replicas: usize) {
    for (name, replicas) in after {
        assert_eq!(replicas.len(), before[name].len().max(min_replicas), "seed {seed}");
        let possible = replicas.len().min(rack_count(brokers, &brokers.available));
        assert_eq!(rack_count(brokers, replicas), possible, "seed {seed}");
    }
}

#[test]
fn without_racks_replicas_and_leaders_become_even_with_the_fewest_copies() {
    for seed in 0..SEEDS {
        let (before, brokers) = random_cluster(seed, false);
        let after = apply(&before, &brokers, BALANCE);
        let [old, new] = [&before, &after].map(|it| counts(it, brokers.available.clone(), usize::MAX));
        assert!(is_even(&new) && is_even(&counts(&after, brokers.available.clone(), 1)), "seed {seed}");
        let surplus: usize = old.iter().zip(&new).map(|(old, new)| old.saturating_sub(*new)).sum();
        assert_eq!(copies(&before, &after), surplus, "seed {seed}");
    }
}

#[test]
fn partitions_span_the_racks_whose_brokers_become_even_and_a_second_plan_is_empty() {
    for seed in 0..SEEDS {
        let (before, brokers) = random_cluster(seed, true);
        let min_replicas = (1 + seed as usize % 4).min(brokers.available.len());
        let after = apply(&before, &brokers, Goal::Balance { min_replicas, by: Measure::Count });
        assert_spans_racks(seed, &before, &after, &brokers, min_replicas);
        for rack in brokers.racks.values() {
            let ids = brokers.available.iter().copied().filter(|id| brokers.racks[id] == *rack);
            assert!(is_even(&counts(&after, ids, usize::MAX)), "seed {seed}");
        }
        assert_eq!(plan(&after, &brokers, BALANCE, &Sizes::new()).unwrap(), Assignment::new(), "seed {seed}");
    }
}

#[test]
fn a_drain_copies_only_the_replicas_of_its_broker_and_prefers_an_unused_rack() {
    for seed in 0..SEEDS {
        let (before, brokers) = random_cluster(seed, seed % 2 == 0);
        let after = apply(&before, &brokers, Goal::Drain { broker: 0, may_reduce: false });
        assert_eq!([copies(&before, &after)], *counts(&before, [0], usize::MAX), "seed {seed}");
        for (old, new) in before.values().zip(after.values()) {
            assert!(!new.contains(&0) && new.len() == old.len() && (old.contains(&0) || old == new), "seed {seed}");
            let kept = rack_count(&brokers, old.iter().filter(|&&id| id != 0));
            let possible = (kept + usize::from(old != new)).min(rack_count(&brokers, brokers.available.range(1..)));
            assert_eq!(rack_count(&brokers, new), possible, "seed {seed}");
        }
    }
}

#[test]
fn an_unavailable_broker_neither_gains_nor_loses_replicas() {
    for seed in 0..SEEDS {
        let (before, mut brokers) = random_cluster(seed, seed % 2 == 0);
        brokers.available.remove(&0);
        let after = apply(&before, &brokers, BALANCE);
        assert!(before.iter().all(|(name, old)| old.contains(&0) == after[name].contains(&0)), "seed {seed}");
    }
}

#[test]
fn growing_from_one_broker_spreads_the_leaders_of_each_topic() {
    let topics = [("a", 6), ("b", 6), ("offsets", 48)];
    let names = topics.iter().flat_map(|&(topic, count)| (0..count).map(move |at| TopicPartition::new(topic, at)));
    let before: Assignment = names.map(|name| (name, vec![1])).collect();
    let brokers = Brokers { available: [1, 2, 3].into(), ..Brokers::default() };
    for min_replicas in [1, 3] {
        let after = apply(&before, &brokers, Goal::Balance { min_replicas, by: Measure::Count });
        for (topic, count) in topics {
            let of_topic = after.clone().into_iter().filter(|(name, _)| &*name.topic == topic).collect();
            assert_eq!(counts(&of_topic, 1..=3, 1), [count as usize / 3; 3], "{topic}, {min_replicas} replicas");
        }
    }
}

#[test]
fn a_replica_is_dropped_only_on_request_and_never_the_last() {
    let drain = |replicas: &[i32], may_reduce| {
        let brokers = Brokers { available: replicas.iter().copied().collect(), ..Brokers::default() };
        let current = Assignment::from([(TopicPartition::new("t", 0), replicas.to_vec())]);
        plan(&current, &brokers, Goal::Drain { broker: 1, may_reduce }, &Sizes::new()).ok()?.into_values().next()
    };
    assert_eq!([drain(&[1, 2], false), drain(&[1, 2], true), drain(&[1], true)], [None, Some(vec![2]), None]);
}

#[test]
fn a_replica_is_not_dropped_while_an_unavailable_broker_lacks_it() {
    let brokers = Brokers { available: [1, 2].into(), unavailable: [3].into(), ..Brokers::default() };
    let drain = |replicas: Vec<i32>| {
        let current = Assignment::from([(TopicPartition::new("t", 0), replicas)]);
        plan(&current, &brokers, Goal::Drain { broker: 1, may_reduce: true }, &Sizes::new())
    };
    assert!(drain(vec![1, 2]).unwrap_err().to_string().ends_with("while broker 3 is fenced or cordoned"));
    assert_eq!(drain(vec![1, 2, 3]).unwrap().into_values().next().unwrap().len(), 2);
}

#[test]
fn a_scan_continues_where_it_stopped() {
    let before: Assignment = (0..1000).map(|index| (TopicPartition::new("t", index), vec![1, 2, 3])).collect();
    let brokers = Brokers { available: (1..=4).collect(), ..Brokers::default() };
    let (mut planner, mut scan) = (Planner::new(&before, &brokers, BALANCE), Scan::default());
    for moved in 0..200 {
        let index = planner.candidate(1, 4, &mut scan).unwrap();
        assert_eq!(scan.next, Movable { has_data: true, index: MAX_CANDIDATES + moved });
        planner.relocate(index, 2, 4);
    }
    assert_eq!(counts(&apply(&before, &brokers, BALANCE), 1..=4, usize::MAX), [750; 4]);
}

#[test]
fn wide_gaps_are_closed_with_the_fewest_copies_and_spread_each_topic() {
    let place =
        |at: i32| (TopicPartition::new(format!("t{}", at / 600), at % 600), vec![at % 3, (at + 1) % 3, (at + 2) % 3]);
    let before: Assignment = (0..1800).map(place).collect();
    // With three racks, the one that gets no new broker keeps all its replicas.
    for (racks, expected) in [(1, [1080; 5]), (3, [1800, 900, 900, 900, 900])] {
        let racks = (0..5).map(|id| (id, (id % racks).to_string())).collect();
        let after = apply(&before, &Brokers { available: (0..5).collect(), racks, ..Brokers::default() }, BALANCE);
        assert_eq!(counts(&after, 0..5, usize::MAX), expected);
        assert_eq!(counts(&after, 0..5, 1), [360; 5]);
        assert_eq!(copies(&before, &after), 2 * expected[4]);
        let of_topic = after.into_iter().take(600).collect();
        assert!(counts(&of_topic, 3..5, usize::MAX).iter().all(|count| count.abs_diff(expected[4] / 3) <= 2));
    }
}
