//! `cargo xtask bench --cluster`: three combined Milena nodes against three combined Apache Kafka nodes. Nothing is
//! pinned. For the cells of CPU time and latency, both clusters start once and take turns.

mod cells;
mod operations;
mod recovery;
mod table;
mod writers;

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use milena_testkit::cluster::{Cluster, Quorum};
use milena_testkit::oracle;
use milena_testkit::server::{Kind, Options};
use serde_json::{Value, json};

use super::{Args, JVM, WARM_JIT_SHARE, jit_share, kbench, milena};
use crate::rounds::{digits, take_turns};
use cells::{CELLS, Cell, Load};
use operations::OPERATIONS;
use recovery::COMPARISONS;

/// The topic that a cell copies.
const FILLED_TOPIC: &str = "kbench-filled";
/// The time limit of a paced run beyond its window, and that of any other run, in seconds.
const PACED_TIMEOUT_S: f64 = 60.0;
const LONG_TIMEOUT_S: f64 = 400.0;
/// A cell is given up when this many of its rounds have failed.
const MAX_FAILED_ROUNDS: usize = 2;
/// A cell's rate is at most this share of the rate that Apache Kafka reached at full speed in its warm-up.
const SUSTAINED_SHARE: f64 = 0.6;
/// A run starts when at most this many CPUs are busy, or after the timeout.
const QUIET_CPUS: f64 = 0.3;
const QUIET_TIMEOUT: Duration = Duration::from_secs(2);

/// The options that only `--cluster` has.
#[derive(clap::Args)]
pub(super) struct ClusterArgs {
    /// With `--cluster`: the measured window of a run, in seconds
    #[arg(long, default_value_t = 3.0, requires = "cluster")]
    duration: f64,
    /// With `--cluster`: scale factor for the cells' rates
    #[arg(long, default_value_t = 1.0, requires = "cluster")]
    rate_scale: f64,
    /// With `--cluster`: seconds after which a cell starts no further warm-up run for Apache Kafka. A warm-up of three
    /// times this length precedes all cells
    #[arg(long, default_value_t = 20, requires = "cluster")]
    warm_limit: u64,
    /// With `--cluster`: directory for `CELL.data`, a `perf` recording of Milena's brokers in the uncounted round
    #[arg(long, requires = "cluster", conflicts_with = "no_warm")]
    perf: Option<PathBuf>,
}

/// One of the compared clusters.
struct Side<'a> {
    name: &'a str,
    cluster: Cluster,
}

struct Bench<'a> {
    args: &'a Args,
    kbench: PathBuf,
    sides: Vec<Side<'a>>,
    out: File,
}

/// Builds, starts the clusters, and prints each cell's rows as soon as it is measured. A failed cell stops no other.
pub(super) fn run(args: &Args) -> Result<()> {
    let names: Vec<_> = args.cells.iter().flat_map(|names| names.split(',')).collect();
    let known = [
        &OPERATIONS.map(|operation| operation.name)[..],
        &CELLS.map(|cell| cell.name),
        &COMPARISONS.map(|(name, _)| name),
    ]
    .concat();
    if let Some(unknown) = names.iter().find(|name| !known.contains(name)) {
        bail!("no cell named {unknown}; the cells are {}", known.join(", "));
    }
    let is_selected = |name| names.is_empty() || names.contains(&name);
    // The baseline server does not replicate.
    let servers: Vec<_> = args.servers.split(',').filter(|name| *name != "floor").collect();
    ensure!(!servers.is_empty(), "--servers must name milena, kafka or both");
    let out = File::options().create(true).append(true).open(&args.out);
    let out = out.with_context(|| args.out.display().to_string())?;
    let kbench = kbench(args)?;
    let root = args.dir.clone().unwrap_or_else(std::env::temp_dir);
    std::fs::create_dir_all(&root)?;
    let temp = tempfile::Builder::new().prefix("milena-bench-").tempdir_in(std::path::absolute(root)?)?;
    let mut bench = Bench { args, kbench, sides: Vec::new(), out };
    let mut failed = Vec::new();
    let mut note = |name, result: Result<()>| {
        if let Err(error) = result {
            eprintln!("{name} failed: {error:#}");
            failed.push(name);
        }
    };
    for (name, compare) in COMPARISONS.into_iter().filter(|(name, _)| names.contains(name)) {
        note(name, compare(&bench, &temp.path().join(name)));
    }
    let operations: Vec<_> = OPERATIONS.iter().filter(|operation| is_selected(operation.name)).collect();
    if !operations.is_empty() {
        note("operations", operations::run(&bench, &servers, &operations, temp.path()));
    }
    if CELLS.iter().any(|cell| is_selected(cell.name)) {
        bench.sides = servers.iter().map(|name| start(args, name, &temp.path().join(name))).collect::<Result<_>>()?;
        bench.warm_up(&CELLS[0], 3 * args.cluster_args.warm_limit);
        println!("\n{}", table::head(&servers));
        CELLS.iter().filter(|cell| is_selected(cell.name)).for_each(|cell| note(cell.name, bench.cell(cell)));
    }
    ensure!(failed.is_empty(), "these cells have failures: {}", failed.join(", "));
    Ok(())
}

fn start<'a>(args: &Args, name: &'a str, dir: &Path) -> Result<Side<'a>> {
    let kind = match name {
        "kafka" => Kind::Kafka(oracle::ensure_jars()?),
        "milena" => milena(args)?,
        other => bail!("no cluster named {other}: milena and kafka exist"),
    };
    // Delete a topic's files right after its run, and not during a later run.
    let node = Options::new(kind).production(1024, JVM).set("log.segment.delete.delay.ms", "100");
    let nodes = (1..=3).map(|id| node.clone().dir(&dir.join(id.to_string()))).collect();
    Ok(Side { name, cluster: Cluster::with_quorum(Quorum::Static, Vec::new(), nodes)? })
}

impl Bench<'_> {
    /// Measures a cell and prints the rounds that succeeded. Round 0 does not count.
    fn cell(&self, cell: &Cell) -> Result<()> {
        let (mut rounds, mut failures) = (Vec::new(), 0);
        self.sides.iter().try_for_each(|side| self.prepare(cell, side))?;
        let full_rate = self.warm_up(cell, self.args.cluster_args.warm_limit).unwrap_or(f64::INFINITY);
        let rate =
            cell.rate().map(|rate| (rate.min(full_rate * SUSTAINED_SHARE) * self.args.cluster_args.rate_scale).ceil());
        for number in u32::from(self.args.no_warm)..=self.args.rounds {
            match take_turns(number, &self.sides, |side| self.measure(cell, rate, side, number)) {
                Ok(round) => rounds.extend((number > 0).then_some(round)),
                Err(error) => {
                    eprintln!("  round {number} {}: {error:#}", cell.name);
                    failures += 1;
                }
            }
            if failures == MAX_FAILED_ROUNDS {
                break;
            }
        }
        if !rounds.is_empty() {
            cell.figures.iter().for_each(|figure| println!("{}", table::row(cell, figure, &rounds)));
        }
        if matches!(cell.load, Load::Copy { .. }) {
            let body = json!({"topicNames": [FILLED_TOPIC], "timeoutMs": 15000});
            self.sides.iter().try_for_each(|side| side.cluster.call("DeleteTopics", 5, &body).map(drop))?;
        }
        ensure!(failures == 0, "{failures} rounds failed");
        Ok(())
    }

    /// Creates the topic that a cell needs.
    fn prepare(&self, cell: &Cell, side: &Side<'_>) -> Result<()> {
        let (scale, started) = (self.args.fill_scale, Instant::now());
        let create = |arguments| self.kbench(side, &format!("produce --keep {arguments}"), LONG_TIMEOUT_S, None);
        match cell.load {
            Load::Copy { gigabytes } => {
                let mib = (gigabytes * scale * 1e9 / f64::from(1 << 20)).ceil();
                create(format!("--topic {FILLED_TOPIC} --spread 3 --warmup 0 --duration 300 --max-mib {mib}"))?;
            }
            Load::Paced { idle, .. } if idle > 0.0 => {
                let partitions = (idle * scale).ceil();
                create(format!(
                    "--replicas 3 --partitions {partitions} --active 1 --connections 1 --rate 100 --duration 0"
                ))?;
            }
            Load::Paced { .. } => return Ok(()),
        }
        eprintln!("  prepared {} on {} in {:.0?}", cell.name, side.name, started.elapsed());
        Ok(())
    }

    /// Runs a paced cell on Apache Kafka at full speed, because a JVM compiles a method only after thousands of calls.
    /// Returns the highest rate reached.
    fn warm_up(&self, cell: &Cell, limit_s: u64) -> Option<f64> {
        let side =
            self.sides.iter().find(|side| side.name == "kafka" && cell.rate().is_some() && !self.args.no_warm)?;
        let arguments = format!("{} --warmup 0 --duration 10 --max-mib 768", replicated(cell));
        let (until, mut rates) = (Instant::now() + Duration::from_secs(limit_s), Vec::new());
        while Instant::now() < until {
            let run = self.kbench(side, &arguments, PACED_TIMEOUT_S, None);
            let Ok(run) = run.inspect_err(|error| eprintln!("  warm-up {}: {error:#}", cell.name)) else { break };
            let (rate, share) = (&run["records_per_s"], jit_share(&run));
            eprintln!("  warm-up {}: {rate} records/s, JIT {:.0} %", cell.name, share * 100.0);
            rates.extend(rate.as_f64());
            if share <= WARM_JIT_SHARE {
                break;
            }
        }
        rates.into_iter().reduce(f64::max)
    }

    fn measure(&self, cell: &Cell, rate: Option<f64>, side: &Side<'_>, number: u32) -> Result<Value> {
        let ClusterArgs { duration, perf, .. } = &self.args.cluster_args;
        let (arguments, timeout_s) = match rate {
            Some(rate) => {
                let arguments = format!("{} --rate {rate} --warmup 1 --duration {duration}", replicated(cell));
                (arguments, PACED_TIMEOUT_S + duration)
            }
            None => (format!("{} --topic {FILLED_TOPIC}", cell.command), LONG_TIMEOUT_S),
        };
        let perf = perf.as_ref().filter(|_| number == 0 && side.name == "milena");
        perf.map(std::fs::create_dir_all).transpose()?;
        wait_for_quiet()?;
        let mut run = self.kbench(side, &arguments, timeout_s, perf.map(|dir| dir.join(cell.name)).as_deref())?;
        (run["cell"], run["round"], run["rate"]) = (json!(cell.name), json!(number), json!(rate));
        writeln!(&self.out, "{run}")?;
        ensure!(run["bytes"] != 0, "{} completed no request in the window", side.name);
        let figures: Vec<_> = cell.figures.iter().map(|figure| digits(table::value(&run, figure))).collect();
        eprintln!("  round {number} {} {}: {}", cell.name, side.name, figures.join(", "));
        Ok(run)
    }

    /// Runs kbench against a cluster and returns its report. The error includes the tails of the brokers' logs.
    fn kbench(&self, side: &Side<'_>, arguments: &str, timeout_s: f64, perf: Option<&Path>) -> Result<Value> {
        let pids = side.cluster.running_brokers().filter_map(|broker| broker.pid());
        let pids = pids.map(|pid| pid.to_string()).collect::<Vec<_>>().join(",");
        let mut command = Command::new("timeout");
        command.arg("--verbose").arg(timeout_s.to_string());
        if let Some(file) = perf {
            command.args(["perf", "record", "--quiet", "-g", "-F", "1999", "-p", &pids, "-o"]);
            command.arg(file.with_extension("data")).arg("--");
        }
        command.arg(&self.kbench).args(arguments.split(' ')).args(["--server", side.name, "--pid", &pids]);
        command.args(["--addr", &side.cluster.node(1).addr().to_string()]).env("RUST_BACKTRACE", "0");
        let output = command.output().context("timeout cannot be run")?;
        serde_json::from_slice(&output.stdout).or_else(|_| {
            let logs: Vec<_> = side.cluster.running_brokers().map(|broker| broker.log_tail(5)).collect();
            let error = String::from_utf8_lossy(&output.stderr);
            bail!("kbench failed on {}: {}\n{}", side.name, error.trim(), logs.join("\n"))
        })
    }
}

/// The arguments of a paced cell, without its rate and window. Acks are `all` by default.
fn replicated(cell: &Cell) -> String {
    format!("{} --replicas 3 --config min.insync.replicas=2", cell.command)
}

/// Waits until the deletions and compilations that follow the previous run are over.
fn wait_for_quiet() -> Result<()> {
    let busy_s = || {
        let stat = std::fs::read_to_string("/proc/stat")?;
        let ticks: Vec<f64> = stat.split_whitespace().skip(1).map_while(|ticks| ticks.parse().ok()).collect();
        // The fourth and fifth fields are idle time and I/O wait. A tick is 10 ms.
        anyhow::Ok(ticks.iter().take(3).chain(ticks.iter().skip(5)).sum::<f64>() / 100.0)
    };
    let (interval, until) = (Duration::from_millis(250), Instant::now() + QUIET_TIMEOUT);
    while Instant::now() < until {
        let before = busy_s()?;
        std::thread::sleep(interval);
        if busy_s()? - before <= QUIET_CPUS * interval.as_secs_f64() {
            break;
        }
    }
    Ok(())
}
