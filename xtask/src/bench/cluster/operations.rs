//! The cells that measure the wall time of a restart or a failover. Each round starts new clusters, one at a time.

use std::io::Write;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use milena_testkit::cluster::Cluster;
use serde_json::json;

use super::writers::{self, TOPIC};
use super::{Bench, Side, start, table, wait_for_quiet};
use crate::bench::rounds::{digits, median, summary};

/// How long the load runs on a healthy cluster before an operation.
pub(super) const LEAD_TIME: Duration = Duration::from_secs(2);

pub(super) struct Operation {
    pub(super) name: &'static str,
    /// Returns seconds.
    measure: fn(&mut Cluster) -> Result<f64>,
    /// The target: the highest ratio to Apache Kafka that Milena aims for.
    reach: f64,
}

/// The operations, in the order in which they run on a cluster.
pub(super) const OPERATIONS: [Operation; 3] = [
    Operation { name: "rolling-restart", measure: |side| under_load(side, rolling_restart), reach: 0.05 },
    Operation {
        name: "failover-kill",
        measure: |side| under_load(side, |cluster, controller| failover(cluster, controller % 3 + 1)),
        reach: 0.02,
    },
    Operation { name: "failover-kill-controller", measure: |side| under_load(side, failover), reach: 0.02 },
];

/// Measures the operations and prints their table. Every other round has the opposite order of servers.
pub(super) fn run(bench: &Bench<'_>, servers: &[&str], operations: &[&Operation], root: &Path) -> Result<()> {
    // The seconds by round, server and operation.
    let mut rounds = Vec::new();
    for number in 1..=bench.args.rounds {
        rounds.push(super::take_turns(number, servers, |name| {
            // Earlier clusters' files stay until the end, because deleting them can take minutes. Their writeback must
            // not slow this cluster down.
            rustix::fs::sync();
            let mut side = start(bench.args, name, &root.join(format!("{name}-{number}")))?;
            writers::create_topic(&side)?;
            operations.iter().map(|operation| measure(bench, &mut side, operation, number)).collect::<Result<Vec<_>>>()
        })?);
    }
    let last = servers.len() - 1;
    println!("| cell | rounds | {}, s | {} / {} | reach |", servers.join(", s | "), servers[0], servers[last]);
    println!("|---|{}", "--:|".repeat(servers.len() + 3));
    for (at, Operation { name, reach, .. }) in operations.iter().enumerate() {
        let seconds: Vec<_> = (0..=last).map(|side| summary(rounds.iter().map(|round| round[side][at]))).collect();
        let ratios = rounds.iter().map(|round| round[0][at] / round[last][at]);
        let reach = table::reach(*reach, last > 0 && median(ratios.clone()) > *reach);
        println!("| {name} | {} | {} | {} | {reach} |", rounds.len(), seconds.join(" | "), summary(ratios));
    }
    Ok(())
}

/// Brings back a killed node and the preferred leaders, and then runs the operation.
fn measure(bench: &Bench<'_>, side: &mut Cluster, operation: &Operation, number: u32) -> Result<f64> {
    side.nodes_mut().filter(|node| !node.is_running()).try_for_each(|node| node.start())?;
    side.wait_for_preferred_leaders(TOPIC)?;
    writers::write_to_all(side)?;
    wait_for_quiet()?;
    let cell = operation.name;
    let server = side.name();
    let seconds = (operation.measure)(side).with_context(|| format!("{cell} on {server}"))?;
    writeln!(&bench.out, "{}", json!({"cell": cell, "server": server, "round": number, "seconds": seconds}))?;
    eprintln!("  round {number} {cell} {server}: {} s", digits(seconds));
    Ok(seconds)
}

/// Times `operation`, which gets the id of the active controller.
fn under_load(side: &mut Cluster, operation: fn(&mut Cluster, i32) -> Result<()>) -> Result<f64> {
    writers::under_load(side, |cluster| {
        std::thread::sleep(LEAD_TIME);
        let controller = cluster.wait_for_voters()?.leader;
        let started = Instant::now();
        operation(cluster, controller)?;
        Ok(started.elapsed().as_secs_f64())
    })
}

fn failover(cluster: &mut Cluster, victim: i32) -> Result<()> {
    cluster.node_mut(victim).kill()?;
    writers::write_to_all(cluster)
}

/// Restarts the active controller last, so that there is one election.
fn rolling_restart(cluster: &mut Cluster, controller: i32) -> Result<()> {
    for id in (0..3).map(|step| (controller + step) % 3 + 1) {
        cluster.node_mut(id).stop()?;
        cluster.node_mut(id).start()?;
        cluster.wait_for_partitions(TOPIC, "a full ISR", |_, state| state.is_in_sync())?;
    }
    Ok(())
}
