//! The simulator's tests with thousands of seeds, in an optimized build. They take hours, so they are split into jobs
//! that `--changed` can continue.

use std::ops::Range;
use std::process::Command;

use super::Level;
use super::job::{Job, Lane};
use super::libtest::count_tests;
use super::steps::BUILD;
use super::workspace::Workspace;
use crate::cargo::{LOWEST_PRIORITY, cargo_at};

/// The name and the filter of each test that takes a range of seeds.
const RANGED: [(&str, &str); 2] = [("harm", "recovery_does_no_harm"), ("accidents", "while_one_replica_has_it")];
const SHARDS: u64 = 8;
/// The name and the filter of each further job. A test belongs to the first that matches it, and the last matches all.
const GROUPS: [(&str, &str); 6] = [
    ("faults", "its_replicas_are_identical"),
    ("tiered-accidents", "accidents_in_either_tier"),
    ("relay-accidents", "accidents_with_the_relay"),
    ("cluster", "cluster::"),
    ("mirror", "mirror::"),
    ("others", ""),
];

pub(super) fn jobs(workspace: &Workspace) -> impl Iterator<Item = Job> {
    let ranged = RANGED.into_iter().flat_map(|(name, filter)| {
        (1..=SHARDS).map(move |shard| {
            Job::new(format!("simulation/{name}/{shard}"), move |settings| {
                let mut test = cargo_test(settings.level);
                test.env("MILENA_SEEDS", format!("{:?}", seeds(settings.level, shard)));
                count_tests([test], &[filter])
            })
        })
    });
    let groups = GROUPS.into_iter().enumerate().map(|(index, (name, filter))| {
        Job::new(format!("simulation/{name}"), move |settings| {
            let mut test = cargo_test(settings.level);
            test.args(RANGED.iter().chain(&GROUPS[..index]).flat_map(|(_, earlier)| ["--skip", earlier]));
            count_tests([test], &[filter])
        })
    });
    ranged.chain(groups).map(|job| {
        job.from(Level::Full).after(&[BUILD]).lane(Lane::Serial).reads(workspace.test_inputs("sim")).reads([file!()])
    })
}

fn cargo_test(level: Level) -> Command {
    let arguments = ["test", "--locked", "--package", "milena-sim", "--profile", "sim", "--"];
    let mut command = cargo_at(LOWEST_PRIORITY, &arguments);
    command.env("MILENA_ROUNDS", if level == Level::Nightly { "256" } else { "64" }).env("RUST_BACKTRACE", "0");
    command
}

fn seeds(level: Level, shard: u64) -> Range<u64> {
    let count = if level == Level::Nightly { 12_288 } else { 5_000 };
    count * (shard - 1) / SHARDS..count * shard / SHARDS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shards_have_each_seed_once() {
        for (level, count) in [(Level::Full, 5_000), (Level::Nightly, 12_288)] {
            assert!((1..=SHARDS).flat_map(|shard| seeds(level, shard)).eq(0..count));
        }
    }
}
