//! `cargo xtask bench --relay`: brokers in three racks, and a store that adds 100 ms to a PUT and 50 ms to a GET. Nothing is
//! pinned.

mod faults;
mod steady;

use std::path::Path;
use std::process::{Child, Command, Stdio};

use anyhow::{Result, ensure};
use milena_system_tests::relay::Zones;
use milena_testkit::cluster::Cluster;
use milena_testkit::server::{Kind, Options};
use milena_testkit::tool::Tool;
use serde_json::Value;

use super::rounds::digits;
use super::{Args, JVM, field, kbench, run_cells};
use crate::setup;

type Cell = fn(&Bench<'_>) -> Result<()>;

const CELLS: [(&str, Cell); 6] = [
    ("steady", steady::beside_direct),
    ("alone", steady::alone),
    ("six", steady::six_brokers),
    ("unpaced", steady::unpaced),
    ("hang", faults::hang),
    ("leaders", faults::leader_change),
];
/// 30 MiB/s to 100 partitions. No request waits for another, so its latency is the brokers'.
const LOAD: &str = "--partitions 100 --rate 30720 --connections 4 --spread 3 --depth 500";

struct Bench<'a> {
    args: &'a Args,
    kbench: &'a Path,
    milena: &'a Kind,
    /// A new directory for each cell.
    dir: &'a Path,
}

pub(super) fn run(args: &Args) -> Result<()> {
    ensure!(args.rounds > 0, "--rounds must be above 0");
    setup::install(&[Tool::Iproute2, Tool::Minio])?;
    let kbench = &kbench(args)?;
    let milena = &super::milena(args)?;
    run_cells(args, &CELLS, |name, cell, dir| {
        println!("{name}:");
        cell(&Bench { args, kbench, milena, dir })
    })
}

impl Bench<'_> {
    fn nodes(&self, kind: &Kind, count: usize) -> Vec<Options> {
        let node = Options::new(kind.clone()).production(1024, JVM).set("log.segment.delete.delay.ms", "100");
        (1..=count).map(|id| node.clone().dir(&self.dir.join(format!("{}-{id}", kind.name())))).collect()
    }

    fn zones(&self, brokers: usize) -> Result<Zones> {
        Zones::start(Vec::new(), self.nodes(self.milena, brokers))
    }

    /// Starts `kbench produce` with three replicas.
    fn produce(&self, cluster: &Cluster, has_relay: bool, arguments: &str) -> Result<Child> {
        let pids = Vec::from_iter(cluster.running_brokers().filter_map(|it| Some(it.pid()?.to_string()))).join(",");
        let mut command = Command::new(self.kbench);
        command.args(["produce", "--replicas", "3", "--pid", &pids, "--addr", &cluster.node(1).addr().to_string()]);
        command.args(arguments.split(' ')).args(has_relay.then_some("--config=milena.relay.enable=true"));
        Ok(command.stdout(Stdio::piped()).spawn()?)
    }
}

/// A statistic of a run's acknowledgements, such as `p99`.
fn latency_ms(run: &Value, statistic: &str) -> f64 {
    field(run, &format!("/latency_us/{statistic}")) / 1e3
}

fn print_latency(title: &str, run: &Value) {
    let [p50, p99, max] = ["p50", "p99", "max"].map(|statistic| digits(latency_ms(run, statistic)));
    println!("  {title}: p50 {p50} ms, p99 {p99} ms, at most {max} ms");
}
