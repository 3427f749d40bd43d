//! The clusters of `cargo xtask test`, and the scenarios that run on each.

use std::path::Path;

use anyhow::Result;
use milena_testkit::cluster::Quorum::{self, Dynamic, Static};

use super::Implementation::{self, Kafka, Milena};
use super::scenarios::{self, Plan, Summary};
use super::{Implementations, Layout, Network, Programs};
use crate::Level::{self, Full, Quick};
use crate::system;

struct Run {
    /// The lowest level that includes this run.
    level: Level,
    layout: Layout<'static>,
    /// If empty, all that fit the layout.
    scenarios: &'static [&'static str],
    /// Whether Kafka has the oldest supported version.
    is_oldest: bool,
}

type Nodes = &'static [Implementation];

const fn run(level: Level, quorum: Quorum, controllers: Nodes, brokers: Nodes) -> Run {
    Run { level, layout: Layout { quorum, controllers, brokers }, scenarios: &[], is_oldest: false }
}

impl Run {
    const fn only(self, scenarios: &'static [&'static str]) -> Self {
        Self { scenarios, ..self }
    }
}

const COMBINED: Nodes = &[];
const MOSTLY_MILENA: Nodes = &[Kafka, Milena, Milena];
const MOSTLY_KAFKA: Nodes = &[Kafka, Milena, Kafka];

const RUNS: &[Run] = &[
    run(Quick, Static, &[Kafka], MOSTLY_MILENA),
    run(Quick, Static, COMBINED, &[Kafka; 3]).only(&["roll"]),
    run(Quick, Dynamic, COMBINED, &[Milena; 3]).only(&["faults"]),
    run(Quick, Dynamic, MOSTLY_MILENA, &[]).only(&[
        "voter-errors",
        "metadata-divergence",
        "voter-changes",
        "auto-join",
        "update-voter",
    ]),
    Run { is_oldest: true, ..run(Full, Static, &[Kafka], MOSTLY_KAFKA) },
    run(Full, Static, &[Milena], MOSTLY_KAFKA),
    run(Full, Dynamic, COMBINED, MOSTLY_MILENA).only(&["swap", "faults"]),
    run(Full, Static, COMBINED, &[Milena; 3]).only(&["share"]),
    run(Full, Static, &[Milena], MOSTLY_MILENA).only(&["share"]),
    // Not with Kafka brokers: after a late retry from an earlier transaction, one can reject the correct next sequence
    // number, which is fatal for librdkafka.
    run(Full, Static, COMBINED, &[Milena; 3]).only(&["partitions"]),
    run(Full, Dynamic, MOSTLY_MILENA, &[Kafka, Milena]),
    run(Full, Static, MOSTLY_MILENA, &[Milena]),
    run(Full, Static, &[Milena, Kafka, Milena], &[Kafka]).only(&["kraft-upgrade"]),
    run(Full, Static, COMBINED, &[Milena; 3]).only(&["streams"]),
    run(Full, Static, &[Milena], MOSTLY_MILENA).only(&["streams"]),
];

/// Runs the scenarios of a level, on one cluster at a time.
pub fn run_level(binary: &Path, programs: &Programs, level: Level) -> Result<Summary> {
    let mut summary = Summary::default();
    for &Run { layout, scenarios: only, is_oldest, .. } in RUNS.iter().filter(|run| run.level <= level) {
        if only.contains(&"share")
            && let Err(error) = system::need("go", "golang-go")
        {
            summary.skipped.push(format!("share: {error:#}"));
            continue;
        }
        let network = match only.contains(&"partitions").then(|| Network::create(&layout)).transpose() {
            Ok(network) => network,
            Err(error) => {
                summary.skipped.push(format!("partitions: {error:#}"));
                continue;
            }
        };
        let kinds = Implementations::new(binary.to_owned(), is_oldest)?;
        let plan = Plan { kinds: &kinds, layout, network: network.as_ref(), programs, only, level };
        match scenarios::run(&plan) {
            Ok(run) => {
                summary.passed += run.passed;
                summary.repeats += run.repeats;
                summary.failures.extend(run.failures);
            }
            Err(error) => summary.failures.push(format!("{layout:?}: {error:#}")),
        }
    }
    Ok(summary)
}
