//! The clusters under test, and the scenarios that run on each.

use anyhow::Result;
use milena_testkit::cluster::Quorum::{self, Dynamic, Static};
use milena_testkit::server::{Kind, Options};
use milena_testkit::tool::Tool;

use super::Implementation::{self, Kafka, Milena, Previous};
use super::scenarios::{self, ACCIDENTS, MACHINES, Plan};
use super::{Implementations, Layout, Network, Programs};
use crate::Part::{self, Clusters, Compatibility, Default};
use crate::{Build, PREVIOUS_RELEASE, Test};

pub(crate) fn tests() -> Vec<Test> {
    let mut tests = Vec::new();
    for run in RUNS {
        tests.push(Test::new(format!("cluster/{}", run.name), run.part, &run.tools(), |it| run.start(it, None)));
    }
    for run in UPGRADES {
        let name = format!("upgrade/{}", run.name);
        let previous = Build::Commit(PREVIOUS_RELEASE);
        tests.push(Test::new(name, run.part, &run.tools(), move |it| run.start(it, Some(previous))).on(previous));
    }
    tests
}

/// A cluster with its scenarios.
struct Run {
    name: &'static str,
    part: Part,
    layout: Layout<'static>,
    /// If empty, all that fit the layout.
    scenarios: &'static [&'static str],
    /// Whether Kafka has the oldest supported version.
    is_oldest: bool,
    has_namespaces: bool,
    /// Whether it has Kafka nodes or real clients at any time.
    needs_java: bool,
}

type Nodes = &'static [Implementation];

const fn run(name: &'static str, part: Part, quorum: Quorum, controllers: Nodes, brokers: Nodes) -> Run {
    Run {
        name,
        part,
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

    fn tools(&self) -> Vec<Tool> {
        let needs: [(bool, &[Tool]); _] = [
            (self.needs_java, &[Tool::Kafka, Tool::PythonPackages]),
            (self.is_oldest, &[Tool::Kafka3]),
            (self.scenarios.contains(&"share"), &[Tool::GoClient]),
            (self.scenarios.contains(&"streams"), &[Tool::Streams]),
            (self.has_namespaces, &[Tool::Root, Tool::Iproute2]),
            (self.has_namespaces && self.scenarios.contains(&ACCIDENTS), &[Tool::Strace, Tool::UserNamespaces]),
        ];
        needs.into_iter().filter(|(applies, _)| *applies).flat_map(|(_, tools)| tools).copied().collect()
    }

    /// Starts the cluster and runs its scenarios. `previous` is an earlier build, which then takes Kafka's place.
    fn start(&self, milena: &Options, previous: Option<Build>) -> Result<()> {
        let Self { layout, scenarios: only, is_oldest, .. } = *self;
        let network = self.has_namespaces.then(|| Network::create(&layout)).transpose()?;
        let programs = self.needs_java.then(Programs::build).transpose()?;
        let kinds = Implementations {
            kafka: Kind::Kafka(if is_oldest { Tool::Kafka3 } else { Tool::Kafka }.dir()),
            milena: milena.kind().clone(),
            previous: previous.map(|build| Kind::Milena(build.binary())),
            is_oldest,
        };
        scenarios::run(&Plan {
            kinds: &kinds,
            layout,
            network: network.as_ref(),
            programs: programs.as_ref(),
            only,
            has_random_faults: self.part != Default,
        })
    }
}

const COMBINED: Nodes = &[];
const MOSTLY_MILENA: Nodes = &[Kafka, Milena, Milena];
const MOSTLY_KAFKA: Nodes = &[Kafka, Milena, Kafka];
const KAFKA_LAST: Nodes = &[Milena, Milena, Kafka];

const RUNS: &[Run] = &[
    run("kafka-controller", Clusters, Static, &[Kafka], MOSTLY_MILENA),
    run("roll", Default, Static, COMBINED, &[Kafka; 3]).only(&["roll"]),
    run("faults", Default, Dynamic, COMBINED, &[Milena; 3]).only(&["faults"]),
    run("week", Default, Dynamic, COMBINED, &[Milena; 3]).only(&["week"]),
    run("kafka-week", Clusters, Dynamic, COMBINED, &[Kafka; 3]).only(&["week"]),
    run("random-faults", Clusters, Dynamic, COMBINED, &[Milena; 3]).only(&["faults"]),
    run("voters", Clusters, Dynamic, MOSTLY_MILENA, &[]).only(&[
        "voter-errors",
        "metadata-divergence",
        "voter-changes",
        "auto-join",
        "update-voter",
    ]),
    run("accidents", Default, Dynamic, COMBINED, &[Milena; 3])
        .only(&["short-returns-last", "power-loss", "flipped-bit", "lost-segment", "deleted-key"])
        .without_java(),
    run("few-replicas", Default, Static, COMBINED, &[Milena]).only(&["few-replicas"]).without_java(),
    run("silent-node", Default, Static, COMBINED, &[Milena; 3])
        .only(&["silent-follower", "silent-leader", "silent-coordinator"])
        .without_java(),
    run("machines", Clusters, Dynamic, COMBINED, &[Milena; 3]).only(&[MACHINES]),
    run("unplugged-machines", Clusters, Static, COMBINED, &[Milena; 3]).only(&[MACHINES]).in_namespaces(),
    run("mixed-machines", Clusters, Static, &[Milena], KAFKA_LAST).only(&[MACHINES]),
    run("kafka-controller-machines", Clusters, Static, &[Kafka], &[Milena; 3]).only(&[MACHINES]),
    Run { is_oldest: true, ..run("oldest-kafka", Clusters, Static, &[Kafka], MOSTLY_KAFKA) },
    run("milena-controller", Clusters, Static, &[Milena], MOSTLY_KAFKA),
    run("mixed-faults", Clusters, Dynamic, COMBINED, MOSTLY_MILENA).only(&["swap", "faults"]),
    run("healing", Clusters, Static, &[Milena], &[Milena; 4]).only(&["healing"]),
    run("kafka-healing", Clusters, Static, &[Kafka], &[Kafka; 4]).only(&["healing"]),
    run("share", Clusters, Static, COMBINED, &[Milena; 3]).only(&["share"]),
    run("mixed-share", Clusters, Static, &[Milena], MOSTLY_MILENA).only(&["share"]),
    run("partitions", Clusters, Static, COMBINED, &[Milena; 3]).only(&["partitions"]).in_namespaces(),
    // Kafka is the node that is never cut off: after a late retry from an earlier transaction, it rejects the correct next
    // sequence number, which is fatal for librdkafka.
    run("mixed-partitions", Clusters, Static, COMBINED, KAFKA_LAST).only(&["partitions"]).in_namespaces(),
    run("dynamic-quorum", Clusters, Dynamic, MOSTLY_MILENA, &[Kafka, Milena]),
    run("static-quorum", Clusters, Static, MOSTLY_MILENA, &[Milena]),
    run("kraft-upgrade", Clusters, Static, &[Milena, Kafka, Milena], &[Kafka]).only(&["kraft-upgrade"]),
    run("streams", Clusters, Static, COMBINED, &[Milena; 3]).only(&["streams"]),
    run("mixed-streams", Clusters, Static, &[Milena], MOSTLY_MILENA).only(&["streams"]),
    run("all-accidents", Clusters, Static, COMBINED, &[Milena; 3]).only(&[ACCIDENTS]),
    run("mixed-voter-accidents", Clusters, Static, COMBINED, KAFKA_LAST).only(&[
        "emptied-voter",
        "damaged-metadata",
        "takeover",
    ]),
    run("outages", Clusters, Static, &[Milena], &[Milena; 3]).only(&[ACCIDENTS]).in_namespaces(),
    run("kafka-controller-outages", Clusters, Static, &[Kafka], &[Milena; 3]).only(&[ACCIDENTS]).in_namespaces(),
    run("mixed-outages", Clusters, Static, &[Milena], KAFKA_LAST).only(&[ACCIDENTS]).in_namespaces(),
];

/// A cluster of the previous release is upgraded under load and rolled back, and that build starts on repaired files.
const UPGRADES: &[Run] = &[
    run("roll", Compatibility, Dynamic, COMBINED, &[Previous; 3]).only(&["roll"]),
    run("takeover", Compatibility, Static, COMBINED, &[Milena; 3]).only(&[
        "recover-command",
        "flipped-bit",
        "lost-segment",
        "damaged-metadata",
        "takeover",
        "waiting-takeover",
    ]),
];
