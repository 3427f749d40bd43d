//! The life of a cluster with many partitions. The cell runs only by name, and one cluster at a time.

use std::io::Write;
use std::path::Path;
use std::time::Instant;

use anyhow::{Result, ensure};
use milena_testkit::cluster::Cluster;
use serde_json::{Value, json};

use super::cells::REPLICATED;
use super::recovery::Comparison;
use super::side::start_with;
use super::{Bench, Side};
use crate::bench::rounds::digits;
use crate::bench::{JVM, field};

pub(super) const COMPARISONS: [(&str, Comparison); 1] = [("partitions", run)];

const PARTITIONS: f64 = 100_000.0;
const HEAP_MIB: u32 = 4096;
const TIMEOUT_S: f64 = 1800.0;
/// The time in which the first records are flushed, and their logs become idle and are closed early.
const SETTLE_S: f64 = 180.0;
/// The window of an idle node covers the longest interval of a periodic task but retention.
const IDLE_S: f64 = 60.0;

struct Run<'a> {
    bench: &'a Bench<'a>,
    cluster: Cluster,
    partitions: f64,
}

fn run(bench: &Bench<'_>, dir: &Path) -> Result<()> {
    let partitions = (PARTITIONS * bench.args.fill_scale).round();
    println!(
        "| server | partitions | step | s | CPU s | % of a core | MiB of the largest node |\n|---|--:|---|--:|--:|--:|--:|"
    );
    for name in bench.args.servers.split(',').filter(|name| *name != "floor") {
        rustix::fs::sync();
        let cluster = start_with(bench.args, name, &dir.join(name), |node| {
            node.production(HEAP_MIB, JVM).set("log.retention.check.interval.ms", "300000")
        })?;
        Run { bench, cluster, partitions }.steps()?;
    }
    Ok(())
}

impl Run<'_> {
    fn steps(mut self) -> Result<()> {
        let topics = format!("--prefix kbench --partitions {}", self.partitions);
        let window = format!("--duration {IDLE_S}");
        self.measure("create", &format!("create --replicas 3 {topics}"))?;
        self.measure("first writes", &format!("touch {topics}"))?;
        self.measure("their flush", &format!("watch --duration {SETTLE_S}"))?;
        self.measure("idle", &format!("watch {window}"))?;
        let trickle = "--partitions 1 --connections 1 --records 1 --rate 1";
        self.measure("beside one active partition", &format!("produce --keep {REPLICATED} {trickle} {window}"))?;
        // Node 1 serves kbench.
        let started = Instant::now();
        let status = self.cluster.node_mut(3).stop()?;
        ensure!(status.success() || self.cluster.name() == "kafka", "the stop has failed");
        self.record("restart, until stopped", json!({"window_s": started.elapsed().as_secs_f64()}))?;
        self.cluster.node_mut(3).start()?;
        self.record("restart, until serving", json!({"window_s": started.elapsed().as_secs_f64()}))?;
        self.measure_since(started, "restart, until in sync", &format!("settle {topics}"))?;
        let started = Instant::now();
        self.cluster.node_mut(2).kill()?;
        self.measure_since(started, "new leaders after a kill", &format!("settle {topics} --without 2"))
    }

    fn measure(&self, step: &str, arguments: &str) -> Result<()> {
        self.record(step, self.bench.kbench(&self.cluster, arguments, TIMEOUT_S, None)?)
    }

    fn measure_since(&self, started: Instant, step: &str, arguments: &str) -> Result<()> {
        let run = self.bench.kbench(&self.cluster, arguments, TIMEOUT_S, None)?;
        self.record(step, json!({"window_s": started.elapsed().as_secs_f64(), "rss_mib": run["rss_mib"]}))
    }

    fn record(&self, step: &str, mut run: Value) -> Result<()> {
        let server = self.cluster.name();
        run["server"] = json!(server);
        run["cell"] = json!(format!("{} partitions: {step}", self.partitions));
        writeln!(&self.bench.out, "{run}")?;
        let figures = [("/window_s", 1.0), ("/server_cpu_s", 1.0), ("/server_cores", 100.0), ("/rss_mib", 1.0)];
        let figures =
            figures.map(|(at, scale)| run.pointer(at).map_or("-".to_owned(), |_| digits(field(&run, at) * scale)));
        println!("| {server} | {} | {step} | {} |", self.partitions, figures.join(" | "));
        Ok(())
    }
}
