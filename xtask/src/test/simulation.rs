//! The simulator's tests with thousands of seeds, in an optimized build. They take hours, so they are split into jobs
//! that `--changed` can continue. That also bounds their memory: a run with killed nodes leaves about 10 MB behind.

use std::ops::Range;
use std::process::Command;

use super::Level;
use super::job::{Job, Lane};
use super::libtest::count_tests;
use super::steps::BUILD;
use super::workspace::Workspace;
use crate::cargo::{LOWEST_PRIORITY, cargo_at};

/// The name and the filter of each test that takes a range of seeds, and its seeds in the full and the nightly run.
const RANGED: [(&str, &str, [u64; 2]); 3] = [
    ("faults", "its_replicas_are_identical", [2_048, 8_192]),
    ("harm", "recovery_does_no_harm", [5_000, 12_288]),
    ("accidents", "while_one_replica_has_it", [5_000, 12_288]),
];
const SHARDS: u64 = 8;
/// The name and the filter of each further job. A test belongs to the first that matches it, and the last matches all.
const GROUPS: [(&str, &str); 8] = [
    ("tiered-faults", "its_nodes_and_its_object_store"),
    ("relay-faults", "with_the_relay_loses_nothing"),
    ("registry-faults", "gives_out_no_id_twice"),
    ("tiered-accidents", "accidents_in_either_tier"),
    ("relay-accidents", "accidents_with_the_relay"),
    ("cluster", "cluster::"),
    ("mirror", "mirror::"),
    ("others", ""),
];

pub(super) fn jobs(workspace: &Workspace) -> impl Iterator<Item = Job> {
    let ranged = RANGED.into_iter().flat_map(|(name, filter, [full, nightly])| {
        (1..=SHARDS).map(move |shard| {
            Job::new(format!("simulation/{name}/{shard}"), move |settings| {
                let mut test = cargo_test(settings.level);
                let count = if settings.level == Level::Nightly { nightly } else { full };
                test.env("MILENA_SEEDS", format!("{:?}", seeds(count, shard)));
                count_tests([test], &[filter])
            })
        })
    });
    let groups = GROUPS.into_iter().enumerate().map(|(index, (name, filter))| {
        Job::new(format!("simulation/{name}"), move |settings| {
            let mut test = cargo_test(settings.level);
            let earlier = RANGED.iter().map(|it| it.1).chain(GROUPS[..index].iter().map(|it| it.1));
            test.args(earlier.flat_map(|filter| ["--skip", filter]));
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

fn seeds(count: u64, shard: u64) -> Range<u64> {
    count * (shard - 1) / SHARDS..count * shard / SHARDS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shards_have_each_seed_once() {
        for count in RANGED.into_iter().flat_map(|it| it.2) {
            assert!((1..=SHARDS).flat_map(|shard| seeds(count, shard)).eq(0..count));
        }
    }
}
