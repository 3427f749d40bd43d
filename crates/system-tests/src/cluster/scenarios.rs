//! Scenarios that run one after the other on one cluster. Brokers 1 and 2 are the two implementations, as are the
//! controllers 100 and 101, so a scenario compares their responses and replicates in both directions between them.

mod accidents;
mod controller_tools;
mod faults;
mod healing;
mod leader;
mod log_dirs;
mod machines;
mod membership;
mod metadata_log;
mod partitions;
mod reassignment;
mod recovery;
mod share;
mod stage;
mod streams;
mod voter_errors;
mod voters;
mod week;

use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};
use milena_testkit::cluster::{CONTROLLER_ID, Cluster, Quorum};

use super::workload::Programs;
use super::{Implementations, Layout, Network, quorum, watchdog};
pub(super) use accidents::ACCIDENTS;
pub(super) use machines::MACHINES;
use stage::Stage;

struct Scenario {
    name: &'static str,
    /// Returns a summary, which may be empty.
    run: fn(&mut Stage) -> Result<String>,
}

const ALL: &[i32] = &[1, 2, 3];

/// The scenarios whose nodes have the shipped timeouts. Each gets a cluster of its own.
const WITH_DEFAULT_TIMEOUTS: [&str; 3] = ["faults", "roll", "week"];

/// Scenarios that need the same kind of cluster.
struct Group {
    needs: &'static str,
    fits: fn(&Plan<'_>) -> bool,
    scenarios: &'static [Scenario],
}

/// The scenarios, in the order in which they run. The accidents and the machines follow, and run only by name.
const GROUPS: &[Group] = &[
    Group {
        needs: "three brokers and one controller-only node, on loopback",
        fits: |plan| plan.shape() == (1, 3) && plan.network.is_none(),
        scenarios: REPLICATION,
    },
    Group {
        needs: "three brokers",
        fits: |plan| matches!(plan.shape(), (_, 3)),
        scenarios: &[Scenario { name: "swap", run: faults::swap }, Scenario { name: "faults", run: faults::faults }],
    },
    // Runs only by name, because it needs Go.
    Group {
        needs: "three brokers that support share groups",
        fits: |plan| matches!(plan.shape(), (_, 3)) && !plan.kinds.is_oldest && plan.only.contains(&"share"),
        scenarios: &[Scenario { name: "share", run: share::run }],
    },
    Group {
        needs: "three combined nodes",
        fits: |plan| plan.shape() == (0, 3),
        scenarios: &[Scenario { name: "roll", run: faults::roll }, Scenario { name: "week", run: week::run }],
    },
    // Runs only by name, because it is long.
    Group {
        needs: "three brokers that support Streams groups",
        fits: |plan| matches!(plan.shape(), (_, 3)) && !plan.kinds.is_oldest && plan.only.contains(&"streams"),
        scenarios: &[Scenario { name: "streams", run: streams::run }],
    },
    Group {
        needs: "four brokers and one controller-only node",
        fits: |plan| plan.shape() == (1, 4),
        scenarios: &[Scenario { name: "healing", run: healing::run }],
    },
    Group {
        needs: "three combined nodes in namespaces",
        fits: |plan| plan.shape() == (0, 3) && plan.network.is_some(),
        scenarios: &[Scenario { name: "partitions", run: partitions::run }],
    },
    Group {
        needs: "three controller-only nodes",
        fits: |plan| matches!(plan.shape(), (3, _)),
        scenarios: &[
            Scenario { name: "voter-errors", run: voter_errors::run },
            Scenario { name: "metadata-divergence", run: metadata_log::divergence },
        ],
    },
    Group {
        needs: "a static quorum of three controller-only nodes",
        fits: |plan| matches!(plan.shape(), (3, _)) && plan.layout.quorum == Quorum::Static,
        scenarios: &[Scenario { name: "kraft-upgrade", run: voters::upgrade }],
    },
    Group {
        needs: "a dynamic quorum of three controller-only nodes, on loopback",
        fits: |plan| matches!(plan.shape(), (3, _)) && plan.layout.quorum == Quorum::Dynamic && plan.network.is_none(),
        scenarios: &[
            Scenario { name: "voter-changes", run: voters::changes },
            Scenario { name: "controller-tools", run: controller_tools::run },
            // The scenarios from here on leave changed settings behind.
            Scenario { name: "auto-join", run: voters::auto_join },
            Scenario { name: "update-voter", run: voters::update },
            Scenario { name: "metadata-trimming", run: metadata_log::trimming },
        ],
    },
];

const REPLICATION: &[Scenario] = &[
    Scenario { name: "leader-hints", run: leader::hints },
    Scenario { name: "closest-replica", run: leader::closest_replica },
    Scenario { name: "isr", run: leader::isr },
    Scenario { name: "delete-records", run: leader::delete_records },
    Scenario { name: "out-of-range", run: recovery::out_of_range },
    Scenario { name: "compaction", run: recovery::compaction },
    Scenario { name: "reassignment", run: reassignment::throttled },
    Scenario { name: "divergence", run: recovery::divergence },
    Scenario { name: "controller-restart", run: membership::controller_restart },
    Scenario { name: "log-dir-failure", run: log_dirs::failure },
    Scenario { name: "late-broker", run: membership::late_broker },
    Scenario { name: "wrong-cluster-id", run: membership::wrong_cluster_id },
    Scenario { name: "duplicate-node-id", run: membership::duplicate_node_id },
];

/// The settings of every broker, besides its rack.
const BROKER_SETTINGS: [(&str, &str); 14] = [
    ("replica.selector.class", "org.apache.kafka.common.replica.RackAwareReplicaSelector"),
    ("auto.create.topics.enable", "false"),
    ("group.consumer.min.heartbeat.interval.ms", "500"),
    ("group.consumer.heartbeat.interval.ms", "500"),
    ("group.share.min.heartbeat.interval.ms", "500"),
    ("group.share.heartbeat.interval.ms", "500"),
    ("group.share.min.session.timeout.ms", "6000"),
    ("group.share.session.timeout.ms", "6000"),
    // Each replica compacts on its own, so the coordinators' topics stay identical only without compaction and pruning.
    ("log.cleaner.min.compaction.lag.ms", "86400000"),
    ("share.coordinator.state.topic.prune.interval.ms", "86400000"),
    ("log.segment.delete.delay.ms", "1000"),
    ("group.streams.min.heartbeat.interval.ms", "500"),
    ("group.streams.heartbeat.interval.ms", "500"),
    (
        "group.streams.topology.description.plugin.class",
        "org.apache.kafka.server.streams.InMemoryTopologyDescriptionPlugin",
    ),
];

/// What a run of scenarios is made of.
pub(crate) struct Plan<'a> {
    pub(crate) kinds: &'a Implementations,
    pub(crate) layout: Layout<'a>,
    /// The nodes' namespaces. Without them, the nodes run on loopback.
    pub(crate) network: Option<&'a Network>,
    pub(crate) programs: Option<&'a Programs>,
    /// The names of the scenarios; if empty, all that fit the cluster, except for the accidents and the machines.
    pub(crate) only: &'a [&'a str],
    /// Whether the scenario `faults` goes on with random ones.
    pub(crate) has_random_faults: bool,
}

impl<'a> Plan<'a> {
    fn programs(&self) -> Result<&'a Programs> {
        self.programs.context("the scenario needs real clients")
    }

    /// The number of controller-only nodes and of brokers.
    fn shape(&self) -> (usize, usize) {
        (self.layout.controllers.len(), self.layout.brokers.len())
    }
}

/// Starts a cluster and runs the scenarios on it.
pub(crate) fn run(plan: &Plan<'_>) -> Result<()> {
    match plan.network {
        Some(network) => network.enter(|| run_selected(plan)),
        None => run_selected(plan),
    }
}

fn run_selected(plan: &Plan<'_>) -> Result<()> {
    let (separate, shared): (Vec<_>, Vec<_>) = select(plan)?
        .into_iter()
        .partition(|it| family(it.name) == Some(MACHINES) || WITH_DEFAULT_TIMEOUTS.contains(&it.name));
    println!("{:?}", plan.layout);
    let clusters = [&shared[..]].into_iter().chain(separate.chunks(1)).filter(|scenarios| !scenarios.is_empty());
    crate::expect_all(clusters.map(|scenarios| run_on_new_cluster(plan, scenarios)).collect())
}

fn run_on_new_cluster(plan: &Plan<'_>, scenarios: &[&Scenario]) -> Result<()> {
    let mut stage = Stage { cluster: start_cluster(plan, scenarios[0])?, plan, topic: String::new() };
    let mut failures = Vec::new();
    for Scenario { name, run } in scenarios {
        let started = Instant::now();
        stage.topic = format!("{name}-1");
        let (result, stall) = watchdog::watch(|| run(&mut stage))?;
        println!("{name}: {:.1?} {}", started.elapsed(), result.as_deref().unwrap_or("FAILED"));

        if let Err(error) = result {
            failures.push(format!("{name}: {error:#}; the machine's longest stall was {stall:.1?}"));
        }
        failures.extend(stage.crashes().into_iter().map(|crash| format!("{name}: {crash}")));
        if let Err(error) = stage.restore().and_then(|()| quorum::expect_identical_logs(&stage.cluster)) {
            failures.push(format!("the cluster did not recover from {name}: {error:#}"));
            break;
        }
    }

    failures.extend(stage.panics());
    crate::expect_none(failures).with_context(|| stage.cluster.keep())
}

fn select(plan: &Plan<'_>) -> Result<Vec<&'static Scenario>> {
    let groups = || GROUPS.iter().chain(accidents::GROUPS).chain(machines::GROUPS);
    let all = || groups().flat_map(|group| group.scenarios.iter().map(move |scenario| (group, scenario)));
    for name in plan.only.iter().filter(|name| ![ACCIDENTS, MACHINES].contains(name)) {
        let Some((group, _)) = all().find(|(_, scenario)| scenario.name == *name) else {
            let names: Vec<_> = all().map(|(_, scenario)| scenario.name).collect();
            bail!("unknown scenario {name}; the scenarios are {}", names.join(", "));
        };
        ensure!((group.fits)(plan), "{name} needs {}", group.needs);
    }
    let fitting = all().filter(|(group, _)| (group.fits)(plan)).map(|(_, scenario)| scenario);
    let is_implied = |name| family(name).map_or(plan.only.is_empty(), |family| plan.only.contains(&family));
    let selected: Vec<_> =
        fitting.filter(|scenario| is_implied(scenario.name) || plan.only.contains(&scenario.name)).collect();
    ensure!(!selected.is_empty(), "no scenario fits this cluster; most need three brokers or three controllers");
    Ok(selected)
}

/// Whether a name selects only accidents, which need no client programs.
pub(super) fn is_accident(name: &str) -> bool {
    name == ACCIDENTS || family(name) == Some(ACCIDENTS)
}

/// The name that selects a scenario together with others, if it does not run by default.
fn family(name: &str) -> Option<&'static str> {
    let has = |groups: &[Group]| groups.iter().flat_map(|group| group.scenarios).any(|it| it.name == name);
    has(accidents::GROUPS).then_some(ACCIDENTS).or(has(machines::GROUPS).then_some(MACHINES))
}

/// Starts a cluster with the timeouts that suit its first scenario.
fn start_cluster(plan: &Plan<'_>, first: &Scenario) -> Result<Cluster> {
    let has_default_timeouts = WITH_DEFAULT_TIMEOUTS.contains(&first.name);
    let timeouts: &[(&str, &str)] = match family(first.name) {
        _ if has_default_timeouts => &[],
        Some(MACHINES) => &machines::settings(first.name),
        // These scenarios choose the controller by pausing nodes under load, which must not change an ISR. Above Kafka's
        // default, no follower leaves early.
        None if plan.layout.controllers.is_empty() => &[("replica.lag.time.max.ms", "30001")],
        _ => &[],
    };
    plan.layout.start(plan.kinds, |id, mut options| {
        if has_default_timeouts {
            options = options.default_timeouts();
        }
        options = timeouts.iter().fold(options, |options, (key, value)| options.set(key, value));
        if family(first.name) == Some(MACHINES) {
            options = options.log_levels(machines::LOG_LEVELS);
        }
        // The controller, too, checks group configs against its bounds.
        options = options.set("group.streams.min.session.timeout.ms", "10000");
        options = options.set("group.streams.max.session.timeout.ms", "3600000");
        if id >= CONTROLLER_ID || plan.layout.controllers.is_empty() {
            // With frequent snapshots, a node that restarts or joins late starts from one.
            options = options.set("metadata.log.max.record.bytes.between.snapshots", "4096");
        }
        if id < CONTROLLER_ID {
            options = options.log_dirs(2).set("broker.rack", &format!("rack-{id}"));
            options = BROKER_SETTINGS.into_iter().fold(options, |options, (key, value)| options.set(key, value));
        }
        if let Some(network) = plan.network {
            options = network.place(id, options);
        }
        Ok(options)
    })
}
