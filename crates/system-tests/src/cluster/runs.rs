//! The clusters of `cargo xtask test`, and the scenarios that run on each.

use std::path::Path;

use anyhow::Result;
use milena_testkit::cluster::Quorum::{self, Dynamic, Static};
use milena_testkit::server::Kind;

use super::Implementation::{self, Kafka, Milena, Previous};
use super::scenarios::{self, ACCIDENTS, Plan, Summary};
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
    has_namespaces: bool,
}

type Nodes = &'static [Implementation];

const fn run(level: Level, quorum: Quorum, controllers: Nodes, brokers: Nodes) -> Run {
    Run {
        level,
        layout: Layout { quorum, controllers, brokers },
        scenarios: &[],
        is_oldest: false,
        has_namespaces: false,
    }
}

impl Run {
    const fn only(self, scenarios: &'static [&'static str]) -> Self {
        Self { scenarios, ..self }
    }

    const fn in_namespaces(self) -> Self {
        Self { has_namespaces: true, ..self }
    }
}

const COMBINED: Nodes = &[];
const MOSTLY_MILENA: Nodes = &[Kafka, Milena, Milena];
const MOSTLY_KAFKA: Nodes = &[Kafka, Milena, Kafka];
const KAFKA_LAST: Nodes = &[Milena, Milena, Kafka];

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
    run(Quick, Dynamic, COMBINED, &[Milena; 3]).only(&[
        "short-returns-last",
        "power-loss",
        "flipped-bit",
        "lost-segment",
        "deleted-key",
    ]),
    run(Quick, Static, COMBINED, &[Milena]).only(&["few-replicas"]),
    Run { is_oldest: true, ..run(Full, Static, &[Kafka], MOSTLY_KAFKA) },
    run(Full, Static, &[Milena], MOSTLY_KAFKA),
    run(Full, Dynamic, COMBINED, MOSTLY_MILENA).only(&["swap", "faults"]),
    run(Full, Static, COMBINED, &[Milena; 3]).only(&["share"]),
    run(Full, Static, &[Milena], MOSTLY_MILENA).only(&["share"]),
    run(Full, Static, COMBINED, &[Milena; 3]).only(&["partitions"]).in_namespaces(),
    // Kafka is the node that is never cut off: after a late retry from an earlier transaction, it rejects the correct next
    // sequence number, which is fatal for librdkafka.
    run(Full, Static, COMBINED, KAFKA_LAST).only(&["partitions"]).in_namespaces(),
    run(Full, Dynamic, MOSTLY_MILENA, &[Kafka, Milena]),
    run(Full, Static, MOSTLY_MILENA, &[Milena]),
    run(Full, Static, &[Milena, Kafka, Milena], &[Kafka]).only(&["kraft-upgrade"]),
    run(Full, Static, COMBINED, &[Milena; 3]).only(&["streams"]),
    run(Full, Static, &[Milena], MOSTLY_MILENA).only(&["streams"]),
    run(Full, Static, COMBINED, &[Milena; 3]).only(&[ACCIDENTS]),
    run(Full, Static, COMBINED, KAFKA_LAST).only(&["emptied-voter", "damaged-metadata", "takeover"]),
    run(Full, Static, &[Milena], &[Milena; 3]).only(&[ACCIDENTS]).in_namespaces(),
    run(Full, Static, &[Kafka], &[Milena; 3]).only(&[ACCIDENTS]).in_namespaces(),
    run(Full, Static, &[Milena], KAFKA_LAST).only(&[ACCIDENTS]).in_namespaces(),
];

const UPGRADES: &[Run] = &[
    run(Full, Dynamic, COMBINED, &[Previous; 3]).only(&["roll"]),
    run(Full, Static, COMBINED, &[Milena; 3]).only(&[
        "recover-command",
        "flipped-bit",
        "lost-segment",
        "damaged-metadata",
        "takeover",
        "waiting-takeover",
    ]),
];

/// Runs the scenarios of a level, on one cluster at a time.
pub fn run_level(binary: &Path, programs: &Programs, level: Level) -> Result<Summary> {
    run_all(RUNS, binary, None, programs, level)
}

/// Upgrades a cluster of the `previous` binary under load and rolls it back, and starts that binary on repaired files.
pub fn run_upgrade(binary: &Path, previous: &Path, programs: &Programs) -> Result<Summary> {
    run_all(UPGRADES, binary, Some(previous), programs, Full)
}

fn run_all(runs: &[Run], binary: &Path, previous: Option<&Path>, programs: &Programs, level: Level) -> Result<Summary> {
    let mut summary = Summary::default();
    for &Run { layout, scenarios: only, is_oldest, has_namespaces, .. } in runs.iter().filter(|run| run.level <= level)
    {
        if only.contains(&"share")
            && let Err(error) = system::need("golang-go")
        {
            summary.skipped.push(format!("share: {error:#}"));
            continue;
        }
        let network = match has_namespaces.then(|| Network::create(&layout)).transpose() {
            Ok(network) => network,
            Err(error) => {
                summary.skipped.push(format!("{}: {error:#}", only.join(", ")));
                continue;
            }
        };
        let previous = previous.map(|path| Kind::Milena(path.to_owned()));
        let kinds = Implementations { previous, ..Implementations::new(binary.to_owned(), is_oldest)? };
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
