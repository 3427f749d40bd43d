//! A single node and a cluster under load and faults. `MILENA_ROUNDS` multiplies the seeds, and `MILENA_SEED` replays one.

mod accidents;
mod cluster;
mod copy;
mod disks;
mod elections;
mod failover;
mod full_volumes;
mod harms;
mod healing;
mod history;
mod load;
mod machines;
mod mirror;
mod offsets;
mod reauthentication;
mod redrive;
mod registry;
mod relay;
mod repair;
mod rollbacks;
mod scenario;
mod share;
mod short_replica;
mod slow_fsyncs;
mod small_files;
mod stops;
mod tiered;
mod topology;
mod watcher;
mod week;
mod workload;

use std::panic::{RefUnwindSafe, catch_unwind};

use milena_sim::{Crash, Simulation, run, run_traced};
use milena_testkit::{parallel, seeds};

use scenario::Scenario;

/// The first `count` seeds, or `MILENA_SEED`. They are for single cases, which further rounds do not vary.
fn fixed_seeds(count: usize) -> impl Iterator<Item = u64> {
    let selected = std::env::var("MILENA_SEED").map(|seed| seed.parse().expect("MILENA_SEED is a number"));
    selected.map_or(0..=count as u64 - 1, |seed| seed..=seed)
}

/// Runs the seeds on all cores, and then fails with the `name` of each one that has failed.
fn run_all_seeds(
    seeds: impl Iterator<Item = u64>,
    name: impl Fn(u64) -> String + Sync,
    test: impl Fn(&mut Simulation, u64) + Sync + RefUnwindSafe,
) {
    let seeds = Vec::from_iter(seeds);
    let failures = parallel::map(parallel::cores(), seeds.iter(), |&seed| {
        let panic = catch_unwind(|| run(seed, |sim| test(sim, seed))).err()?;
        let message = panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref::<&str>().copied());
        let first_line = message.and_then(|message| message.lines().next()).unwrap_or_default();
        Some(format!("{}: {first_line}", name(seed)))
    });
    let failures = Vec::from_iter(failures.into_iter().flatten());
    assert!(failures.is_empty(), "{} of {} seeds fail:\n{}", failures.len(), seeds.len(), failures.join("\n"));
}

#[test]
fn the_same_seed_gives_the_same_trace_and_another_seed_a_different_one() {
    let trace = |seed| run_traced(seed, |sim| Scenario { fsync: true, crash: Crash::PowerLoss, faults: 3 }.run(sim));
    let mut hashes = Vec::new();
    for seed in seeds(2) {
        let (first, second) = (trace(seed), trace(seed));
        if let Some(difference) = first.first_difference(&second) {
            panic!("two runs of seed {seed} differ:\n{difference}");
        }
        assert_eq!(first.hash(), second.hash());
        assert!(!hashes.contains(&first.hash()), "seed {seed} repeats the trace of another seed");
        hashes.push(first.hash());
    }
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn acknowledged_records_survive_restarts_kills_and_network_faults() {
    for seed in seeds(2) {
        run(seed, |sim| Scenario { fsync: false, crash: Crash::Kill, faults: 6 }.run(sim));
    }
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn acknowledged_records_survive_power_loss() {
    for seed in seeds(12) {
        run(seed, |sim| Scenario { fsync: true, crash: Crash::PowerLoss, faults: 6 }.run(sim));
    }
}

#[test]
fn the_checks_detect_records_that_were_lost_without_fsync() {
    let scenario = Scenario { fsync: false, crash: Crash::PowerLoss, faults: 0 };
    // Some power losses keep everything.
    let mut failures = (0..20).filter_map(|seed| catch_unwind(|| run(seed, |sim| scenario.run(sim))).err());
    assert!(failures.any(|panic| panic.downcast_ref::<String>().is_some_and(|message| message.contains("LostWrite"))));
}

#[test]
#[should_panic(expected = "a task has panicked")]
fn a_panic_in_a_detached_task_fails_the_run() {
    run(0, |sim| sim.block_on(async |_| drop(tokio::spawn(async { panic!("on purpose") }).await)));
}
