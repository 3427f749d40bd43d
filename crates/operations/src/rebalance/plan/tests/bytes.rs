//! Plans that even out bytes.

use super::*;

const BY_BYTES: Goal = Goal::Balance { min_replicas: 1, by: Measure::Bytes };

/// Sizes of 1 MiB times up to `2^magnitudes`. A tenth of the partitions is empty.
fn random_sizes(seed: u64, assignment: &Assignment, magnitudes: u64) -> Sizes {
    let mut rng = fastrand::Rng::with_seed(seed);
    let mut size = || if rng.u8(0..10) == 0 { 0 } else { rng.i64(1 << 19..1 << 20) << rng.u64(0..=magnitudes) };
    assignment.keys().map(|name| (name.clone(), size())).collect()
}

/// Topics of 50 partitions, with a replica in each of three racks on the first `used` of `total` brokers.
fn grown_cluster(seed: u64, partitions: i32, used: i32, total: i32) -> (Assignment, Brokers) {
    let mut rng = fastrand::Rng::with_seed(seed);
    let mut replicas = |first: i32| (first..first + 3).map(|rack| rng.i32(0..used / 3) * 3 + rack % 3).collect();
    let current = (0..partitions).map(|at| (TopicPartition::new(format!("t{}", at / 50), at % 50), replicas(at)));
    let racks = (0..total).map(|id| (id, (id % 3).to_string())).collect();
    (current.collect(), Brokers { available: (0..total).collect(), racks, ..Brokers::default() })
}

/// The bytes of the available brokers, in the order of their ids.
fn loads(assignment: &Assignment, brokers: &Brokers, sizes: &Sizes) -> Vec<i64> {
    let mut load = Load::default();
    for (replicas, size) in assignment.values().zip(sizes.values()) {
        replicas.iter().for_each(|&id| load.add(0, id, *size));
    }
    brokers.available.iter().map(|&id| load.of(id)).collect()
}

fn copied(before: &Assignment, after: &Assignment, sizes: &Sizes) -> i64 {
    let added = |name| after[name].iter().filter(|id| !before[name].contains(id)).count() as i64;
    sizes.iter().map(|(name, size)| size * added(name)).sum()
}

/// Checks that each rack's brokers end within 5% of the mean load, with at most 5% more copies than that takes.
fn assert_even_and_cheap(seed: u64, before: &Assignment, brokers: &Brokers, sizes: &Sizes) -> Assignment {
    let after = apply_with_sizes(before, brokers, BY_BYTES, sizes);
    let [old, new] = [before, &after].map(|it| loads(it, brokers, sizes));
    let mean = new.iter().sum::<i64>() / new.len() as i64;
    for (id, load) in (0..).zip(&new) {
        let mut peers = (0..).zip(&new).filter(|(other, _)| brokers.racks.get(other) == brokers.racks.get(&id));
        assert!(peers.all(|(_, other)| load - other <= mean / 20), "seed {seed}: {new:?}");
    }
    let needed: i64 = old.iter().zip(&new).map(|(old, new)| (new - old).max(0)).sum();
    let copied = copied(before, &after, sizes);
    assert!(copied <= needed + needed / 20, "seed {seed}: {copied} bytes instead of {needed}");
    after
}

/// Balances brokers with unreplicated partitions of these sizes. Returns their sorted loads and the copied bytes.
fn balance(held: &[&[i64]]) -> (Vec<i64>, i64) {
    let mut before = Assignment::new();
    let mut sizes = Sizes::new();
    for (id, size) in (0..).zip(held).flat_map(|(id, sizes)| sizes.iter().map(move |size| (id, *size))) {
        let name = TopicPartition::new("t", before.len() as i32);
        before.insert(name.clone(), vec![id]);
        sizes.insert(name, size);
    }
    let brokers = Brokers { available: (0..held.len() as i32).collect(), ..Brokers::default() };
    let after = apply_with_sizes(&before, &brokers, BY_BYTES, &sizes);
    let mut loads = loads(&after, &brokers, &sizes);
    loads.sort_unstable();
    (loads, copied(&before, &after, &sizes))
}

#[test]
fn small_clusters_get_the_best_plan() {
    assert_eq!(balance(&[&[100; 3], &[0; 3], &[0; 3]]), (vec![100; 3], 200));
    assert_eq!(balance(&[&[100, 20, 20, 20, 20], &[], &[]]), (vec![40, 40, 100], 80));
    assert_eq!(balance(&[&[500], &[10; 20], &[10; 10], &[]]), (vec![100, 100, 100, 500], 100));
    assert_eq!(balance(&[&[100, 100], &[60, 60]]), (vec![160, 160], 160));
}

#[test]
fn nothing_is_copied_for_a_small_gain() {
    let clusters: [&[&[i64]]; 5] =
        [&[], &[&[0, 0], &[]], &[&[10; 102], &[10; 98]], &[&[1000, 1, 1], &[]], &[&[100, 100], &[95]]];
    for held in clusters {
        assert_eq!(balance(held).1, 0, "{held:?}");
    }
}

#[test]
fn partitions_span_the_racks_and_a_second_plan_is_empty() {
    for seed in 0..SEEDS {
        let (before, brokers) = random_cluster(seed, seed % 3 > 0);
        let sizes = random_sizes(seed, &before, seed % 23);
        let min_replicas = (1 + seed as usize % 4).min(brokers.available.len());
        let after = apply_with_sizes(&before, &brokers, Goal::Balance { min_replicas, by: Measure::Bytes }, &sizes);
        assert_spans_racks(seed, &before, &after, &brokers, min_replicas);
        assert_eq!(plan(&after, &brokers, BY_BYTES, &sizes).unwrap(), Assignment::new(), "seed {seed}");
    }
}

#[test]
fn the_extremes_only_narrow_and_an_unavailable_broker_is_left_alone() {
    for seed in 0..SEEDS {
        let (before, mut brokers) = random_cluster(seed, false);
        brokers.available.remove(&0);
        let sizes = random_sizes(seed, &before, seed % 23);
        let after = apply_with_sizes(&before, &brokers, BY_BYTES, &sizes);
        let [old, new] = [&before, &after].map(|it| loads(it, &brokers, &sizes));
        assert!(new.iter().max() <= old.iter().max() && new.iter().min() >= old.iter().min(), "seed {seed}");
        assert!(before.iter().all(|(name, old)| old.contains(&0) == after[name].contains(&0)), "seed {seed}");
    }
}

#[test]
fn new_brokers_are_filled_with_few_copies_and_further_writes_need_no_plan() {
    for seed in 0..30 {
        let (before, mut brokers) = grown_cluster(seed, 500, 6, 7 + seed as i32 % 5);
        brokers.racks.retain(|_, _| seed % 2 == 0);
        let mut sizes = random_sizes(seed, &before, seed % 11);
        let after = assert_even_and_cheap(seed, &before, &brokers, &sizes);
        for &id in &brokers.available {
            let [leaders, replicas] = [1, 3].map(|depth| counts(&after, [id], depth)[0]);
            assert!(leaders.abs_diff(replicas / 3) <= 2, "seed {seed}: broker {id} leads {leaders} of {replicas}");
        }
        sizes.values_mut().step_by(2).for_each(|size| *size += *size / 50);
        assert_eq!(plan(&after, &brokers, BY_BYTES, &sizes).unwrap(), Assignment::new(), "seed {seed}");
    }
}

#[test]
fn a_new_broker_gets_its_share_of_each_topic() {
    let (before, mut brokers) = grown_cluster(0, 100, 3, 5);
    brokers.racks.clear();
    let sizes = before.keys().map(|name| (name.clone(), if &*name.topic == "t0" { 2000 } else { 1000 })).collect();
    let mut after = assert_even_and_cheap(0, &before, &brokers, &sizes);
    after.retain(|name, _| &*name.topic == "t0");
    assert_eq!(counts(&after, 0..5, usize::MAX), [30; 5]);
}

#[test]
fn a_hundred_thousand_partitions_are_balanced() {
    let (before, brokers) = grown_cluster(0, 100_000, 12, 15);
    assert_even_and_cheap(0, &before, &brokers, &random_sizes(0, &before, 14));
}
