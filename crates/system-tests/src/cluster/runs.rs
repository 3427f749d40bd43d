//! The clusters of `cargo xtask test`, and the scenarios that run on each.

use std::path::{Path, PathBuf};

use anyhow::Result;
use milena_testkit::cluster::Quorum::{self, Dynamic, Static};
use milena_testkit::oracle;
use milena_testkit::server::Kind;

use super::Implementation::{self, Kafka, Milena, Previous};
use super::scenarios::{self, ACCIDENTS, MACHINES, Plan, Summary};
use super::{Implementations, Layout, Network, Programs};
use crate::Level::{self, Full, Quick};
use crate::system;

/// A cluster with its scenarios.
pub struct Run {
    /// The name of its job.
    pub name: &'static str,
    /// The lowest level that includes this run.
    pub level: Level,
    layout: Layout<'static>,
    /// If empty, all that fit the layout.
    scenarios: &'static [&'static str],
    /// Whether Kafka has the oldest supported version.
    is_oldest: bool,
    has_namespaces: bool,
    /// Whether it has Kafka nodes or real clients at any time.
    pub needs_java: bool,
}

type Nodes = &'static [Implementation];

const fn run(name: &'static str, level: Level, quorum: Quorum, controllers: Nodes, brokers: Nodes) -> Run {
    Run {
        name,
        level,
        layout: Layout { quorum, controllers, brokers },
        scenarios: &[],
        is_oldest: false,
        has_namespaces: false,
        needs_java: true,
    }
}

impl Run {
    const fn only(self, scenarios: &'static [&'static str]) -> Self {
        Self { scenarios, ..self }
    }

    const fn in_namespaces(self) -> Self {
        Self { has_namespaces: true, ..self }
    }

    const fn without_java(self) -> Self {
        Self { needs_java: false, ..self }
    }

    /// Starts the cluster and runs its scenarios. `previous` is an earlier build, which then takes Kafka's place.
    pub fn start(&self, binary: &Path, previous: Option<PathBuf>, level: Level) -> Result<Summary> {
        let Self { layout, scenarios: only, is_oldest, .. } = *self;
        if only.contains(&"share") {
            system::need("golang-go")?;
        }
        let network = self.has_namespaces.then(|| Network::create(&layout)).transpose()?;
        let programs = self.needs_java.then(|| Programs::install(oracle::ensure_jars()?)).transpose()?;
        programs.iter().try_for_each(Programs::build)?;
        let kinds = Implementations {
            kafka: Kind::Kafka(if is_oldest { oracle::ensure_oldest_jars()? } else { oracle::libs() }),
            milena: Kind::Milena(binary.to_owned()),
            previous: previous.map(Kind::Milena),
            is_oldest,
        };
        scenarios::run(&Plan {
            kinds: &kinds,
            layout,
            network: network.as_ref(),
            programs: programs.as_ref(),
            only,
            level,
        })
    }
}

const COMBINED: Nodes = &[];
const MOSTLY_MILENA: Nodes = &[Kafka, Milena, Milena];
const MOSTLY_KAFKA: Nodes = &[Kafka, Milena, Kafka];
const KAFKA_LAST: Nodes = &[Milena, Milena, Kafka];

/// The clusters of the step `cluster`.
pub const RUNS: &[Run] = &[
    run("kafka-controller", Full, Static, &[Kafka], MOSTLY_MILENA),
    run("roll", Quick, Static, COMBINED, &[Kafka; 3]).only(&["roll"]),
    run("faults", Quick, Dynamic, COMBINED, &[Milena; 3]).only(&["faults"]),
    run("voters", Full, Dynamic, MOSTLY_MILENA, &[]).only(&[
        "voter-errors",
        "metadata-divergence",
        "voter-changes",
        "auto-join",
        "update-voter",
    ]),
    run("accidents", Quick, Dynamic, COMBINED, &[Milena; 3])
        .only(&["short-returns-last", "power-loss", "flipped-bit", "lost-segment", "deleted-key"])
        .without_java(),
    run("few-replicas", Quick, Static, COMBINED, &[Milena]).only(&["few-replicas"]).without_java(),
    run("silent-node", Quick, Static, COMBINED, &[Milena; 3])
        .only(&["silent-follower", "silent-leader"])
        .without_java(),
    run("machines", Full, Dynamic, COMBINED, &[Milena; 3]).only(&[MACHINES]),
    run("unplugged-machines", Full, Static, COMBINED, &[Milena; 3]).only(&[MACHINES]).in_namespaces(),
    run("mixed-machines", Full, Static, &[Milena], KAFKA_LAST).only(&[MACHINES]),
    run("kafka-controller-machines", Full, Static, &[Kafka], &[Milena; 3]).only(&[MACHINES]),
    Run { is_oldest: true, ..run("oldest-kafka", Full, Static, &[Kafka], MOSTLY_KAFKA) },
    run("milena-controller", Full, Static, &[Milena], MOSTLY_KAFKA),
    run("mixed-faults", Full, Dynamic, COMBINED, MOSTLY_MILENA).only(&["swap", "faults"]),
    run("share", Full, Static, COMBINED, &[Milena; 3]).only(&["share"]),
    run("mixed-share", Full, Static, &[Milena], MOSTLY_MILENA).only(&["share"]),
    run("partitions", Full, Static, COMBINED, &[Milena; 3]).only(&["partitions"]).in_namespaces(),
    // Kafka is the node that is never cut off: after a late retry from an earlier transaction, it rejects the correct next
    // sequence number, which is fatal for librdkafka.
    run("mixed-partitions", Full, Static, COMBINED, KAFKA_LAST).only(&["partitions"]).in_namespaces(),
    run("dynamic-quorum", Full, Dynamic, MOSTLY_MILENA, &[Kafka, Milena]),
    run("static-quorum", Full, Static, MOSTLY_MILENA, &[Milena]),
    run("kraft-upgrade", Full, Static, &[Milena, Kafka, Milena], &[Kafka]).only(&["kraft-upgrade"]),
    run("streams", Full, Static, COMBINED, &[Milena; 3]).only(&["streams"]),
    run("mixed-streams", Full, Static, &[Milena], MOSTLY_MILENA).only(&["streams"]),
    run("all-accidents", Full, Static, COMBINED, &[Milena; 3]).only(&[ACCIDENTS]),
    run("mixed-voter-accidents", Full, Static, COMBINED, KAFKA_LAST).only(&[
        "emptied-voter",
        "damaged-metadata",
        "takeover",
    ]),
    run("outages", Full, Static, &[Milena], &[Milena; 3]).only(&[ACCIDENTS]).in_namespaces(),
    run("kafka-controller-outages", Full, Static, &[Kafka], &[Milena; 3]).only(&[ACCIDENTS]).in_namespaces(),
    run("mixed-outages", Full, Static, &[Milena], KAFKA_LAST).only(&[ACCIDENTS]).in_namespaces(),
];

/// A cluster of an earlier build is upgraded under load and rolled back, and that build starts on repaired files.
pub const UPGRADES: &[Run] = &[
    run("roll", Full, Dynamic, COMBINED, &[Previous; 3]).only(&["roll"]),
    run("takeover", Full, Static, COMBINED, &[Milena; 3]).only(&[
        "recover-command",
        "flipped-bit",
        "lost-segment",
        "damaged-metadata",
        "takeover",
        "waiting-takeover",
    ]),
];
