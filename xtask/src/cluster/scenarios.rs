//! Scenarios that run one after the other on one cluster of three brokers. Brokers 1 and 2 are the two implementations,
//! so a scenario compares their responses and replicates in both directions between them.

mod faults;
mod leader;
mod log_dirs;
mod membership;
mod reassignment;
mod recovery;
mod stage;

use std::time::Instant;

use anyhow::{Result, bail, ensure};
use milena_testkit::cluster::{CONTROLLER_ID, Cluster};
use milena_testkit::server::{Kind, Options};

use super::Implementations;
use super::workload::Programs;
use crate::test::Level;
use stage::{Disturbed, Stage};

/// How often a scenario runs while a stall of the machine breaks its preconditions.
const MAX_ATTEMPTS: usize = 4;

struct Scenario {
    name: &'static str,
    /// Returns a summary, which may be empty.
    run: fn(&mut Stage) -> Result<String>,
    /// The brokers that it stops or pauses. If the session of another one expires, a failure is repeated.
    stops: &'static [i32],
}

const ALL: &[i32] = &[1, 2, 3];

const SCENARIOS: &[Scenario] = &[
    Scenario { name: "leader-hints", run: leader::hints, stops: &[] },
    Scenario { name: "closest-replica", run: leader::closest_replica, stops: &[] },
    Scenario { name: "isr", run: leader::isr, stops: &[3] },
    Scenario { name: "delete-records", run: leader::delete_records, stops: &[3] },
    Scenario { name: "out-of-range", run: recovery::out_of_range, stops: &[3] },
    Scenario { name: "compaction", run: recovery::compaction, stops: &[] },
    Scenario { name: "reassignment", run: reassignment::throttled, stops: &[] },
    Scenario { name: "divergence", run: recovery::divergence, stops: &[1, 2] },
    Scenario { name: "swap", run: faults::swap, stops: ALL },
    Scenario { name: "faults", run: faults::faults, stops: ALL },
    Scenario { name: "controller-restart", run: membership::controller_restart, stops: &[3] },
    Scenario { name: "log-dir-failure", run: log_dirs::failure, stops: &[2] },
    Scenario { name: "late-broker", run: membership::late_broker, stops: &[] },
    Scenario { name: "wrong-cluster-id", run: membership::wrong_cluster_id, stops: &[] },
    Scenario { name: "duplicate-node-id", run: membership::duplicate_node_id, stops: &[] },
];

/// The settings of every broker, besides its rack.
const BROKER_SETTINGS: [(&str, &str); 6] = [
    ("replica.selector.class", "org.apache.kafka.common.replica.RackAwareReplicaSelector"),
    ("auto.create.topics.enable", "false"),
    ("group.consumer.min.heartbeat.interval.ms", "500"),
    ("group.consumer.heartbeat.interval.ms", "500"),
    // Each replica compacts on its own, so the coordinators' topics stay identical only without compaction.
    ("log.cleaner.min.compaction.lag.ms", "86400000"),
    ("log.segment.delete.delay.ms", "1000"),
];

/// What a run of scenarios is made of.
pub(crate) struct Plan<'a> {
    pub(crate) kinds: &'a Implementations,
    pub(crate) brokers: &'a [Kind],
    pub(crate) programs: &'a Programs,
    /// The names of the scenarios; all if empty.
    pub(crate) only: &'a [String],
    pub(crate) level: Level,
}

/// The result of a run.
#[derive(Default)]
pub(crate) struct Summary {
    pub(crate) passed: usize,
    pub(crate) failures: Vec<String>,
}

/// Starts a cluster and runs the scenarios on it.
pub(crate) fn run(plan: &Plan<'_>) -> Result<Summary> {
    let scenarios = select(plan.only)?;
    let mut stage = Stage { cluster: start_cluster(plan)?, plan, topic: String::new() };
    let mut summary = Summary::default();
    for scenario in scenarios {
        let started = Instant::now();
        let result = run_undisturbed(scenario, &mut stage);
        let (name, seconds) = (scenario.name, started.elapsed().as_secs_f64());
        println!("          {name}: {seconds:.1} s {}", result.as_deref().unwrap_or("FAILED"));
        match result {
            Ok(_) => summary.passed += 1,
            Err(error) => summary.failures.push(format!("{name}: {error:#}")),
        }
        summary.failures.extend(stage.crashes().into_iter().map(|crash| format!("{name}: {crash}")));
        if let Err(error) = stage.restore() {
            summary.failures.push(format!("the cluster did not recover from {name}: {error:#}"));
            break;
        }
    }
    summary.failures.extend(stage.panics());
    if !summary.failures.is_empty() {
        summary.failures.push(stage.cluster.keep());
    }
    Ok(summary)
}

fn select(only: &[String]) -> Result<Vec<&'static Scenario>> {
    let names: Vec<_> = SCENARIOS.iter().map(|scenario| scenario.name).collect();
    if let Some(unknown) = only.iter().find(|name| !names.contains(&name.as_str())) {
        bail!("unknown scenario {unknown}; the scenarios are {}", names.join(", "));
    }
    Ok(SCENARIOS.iter().filter(|scenario| only.is_empty() || only.iter().any(|name| name == scenario.name)).collect())
}

fn start_cluster(plan: &Plan<'_>) -> Result<Cluster> {
    ensure!(plan.brokers.len() == ALL.len(), "the scenarios need {} brokers", ALL.len());
    // Frequent snapshots make a broker that joins late start from one.
    let controller =
        Options::new(plan.kinds.kafka.clone()).set("metadata.log.max.record.bytes.between.snapshots", "4096");
    let broker = |(id, kind): (&i32, &Kind)| {
        let options = Options::new(kind.clone()).log_dirs(2).set("broker.rack", &format!("rack-{id}"));
        BROKER_SETTINGS.into_iter().fold(options, |options, (key, value)| options.set(key, value))
    };
    Cluster::start(controller, ALL.iter().zip(plan.brokers).map(broker).collect())
}

/// Runs a scenario, and again on a new topic if it failed because the machine stalled.
fn run_undisturbed(scenario: &Scenario, stage: &mut Stage<'_>) -> Result<String> {
    let mut attempt = 1;
    loop {
        stage.topic = format!("{}-{attempt}", scenario.name);
        let expirations =
            |stage: &Stage<'_>| expired_sessions(&stage.cluster.node(CONTROLLER_ID).log(), scenario.stops);
        let before = expirations(stage);
        match (scenario.run)(stage) {
            Err(error) if attempt < MAX_ATTEMPTS && (error.is::<Disturbed>() || expirations(stage) > before) => {
                let crashes = stage.crashes();
                ensure!(crashes.is_empty(), "{error:#}\n{}", crashes.join("\n"));
                println!("          {}: repeated after a stall: {error:#}", scenario.name);
                stage.restore()?;
                attempt += 1;
            }
            result => return result,
        }
    }
}

/// Counts the expired sessions in the controller's log, except for those of the brokers in `stopped`.
fn expired_sessions(log: &str, stopped: &[i32]) -> usize {
    let is_unplanned =
        |line: &str| ALL.iter().any(|id| !stopped.contains(id) && line.contains(&format!("broker {id} ")));
    log.lines().filter(|line| line.contains("session has timed out") && is_unplanned(line)).count()
}
