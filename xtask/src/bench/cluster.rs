//! `cargo xtask bench --cluster`: three nodes each of Milena, Apache Kafka and the baseline server. Nothing is pinned.
//! Except for restarts and failovers, the clusters start once and take turns.

mod cells;
mod java;
mod machines;
mod neighbours;
mod operations;
mod partitions;
mod recovery;
mod side;
mod syncs;
mod table;
mod warm_up;
mod writers;

use std::fs::File;
use std::io::Write;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant, UNIX_EPOCH};

use anyhow::{Context, Result, bail, ensure};
use milena_testkit::system;
use serde_json::{Value, json};

use super::floor::Floor;
use super::rounds::{digits, take_turns};
use super::warm_up::{MINUTE_S, until_warm, without_jit};
use super::{Args, JVM, field, kbench, milena, named_cells, open_out, temp_dir};
use cells::{CELLS, Cell, Load};
use operations::OPERATIONS;
use side::{OnDisks, Side, start};

/// The topic that a cell copies or reads.
const FILLED_TOPIC: &str = "kbench-filled";
/// The time limit of a paced run beyond its window, and that of any other run, in seconds.
const PACED_TIMEOUT_S: f64 = 60.0;
const LONG_TIMEOUT_S: f64 = 400.0;
/// A cell is given up when this many of its rounds have failed.
const MAX_FAILED_ROUNDS: usize = 2;
/// The load before a paced window, in seconds.
const LEAD_S: f64 = 0.5;
/// The least window beside idle partitions: the interval of the high watermark checkpoint, in seconds.
const IDLE_WINDOW_S: f64 = 5.0;
const MIB: f64 = (1 << 20) as f64;
/// Milena sends a record unverified for a minute after its arrival or its last verification.
const VERIFIED_FOR: Duration = Duration::from_secs(65);
/// A run starts when at most this many CPUs are busy, or after the timeout.
const QUIET_CPUS: f64 = 0.3;
const QUIET_TIMEOUT: Duration = Duration::from_secs(1);

/// The options that only `--cluster` has.
#[derive(clap::Args)]
pub(super) struct ClusterArgs {
    /// With `--cluster`: times a bystander beside each kind of neighbour, which `--cells` selects
    #[arg(long, requires = "cluster", conflicts_with_all = ["load_time", "rate_scale", "perf"])]
    neighbours: bool,
    /// With `--neighbours`: comma-separated states of the CPUs. With `busy`, a thread spins on each
    #[arg(long, value_delimiter = ',', value_parser = ["idle", "busy"], default_value = "idle", requires = "neighbours")]
    cpus: Vec<String>,
    /// With `--cluster`: the measured window of a run, in seconds. With `--neighbours`, the default is 10
    #[arg(long, default_value_t = 20.0, default_value_if("neighbours", "true", "10"), requires = "cluster")]
    duration: f64,
    /// With `--cluster`: the length of the cell `false-alarms`, in seconds
    #[arg(long, default_value_t = 600.0, requires = "cluster")]
    load_time: f64,
    /// With `--cluster`: scale factor for the cells' rates
    #[arg(long, default_value_t = 1.0, requires = "cluster")]
    rate_scale: f64,
    /// With `--cluster`: directory for `CELL.data`, a `perf` recording of Milena's brokers in the uncounted round
    #[arg(long, requires = "cluster")]
    perf: Option<PathBuf>,
}

/// The measured part of a run.
struct Window {
    seconds: f64,
    /// The file for a `perf` recording of the brokers.
    perf: Option<PathBuf>,
}

struct Bench<'a> {
    args: &'a Args,
    kbench: PathBuf,
    sides: Vec<Box<dyn Side>>,
    out: File,
    /// Identifies this invocation's runs in `out`.
    session: u64,
}

/// Builds, starts the clusters, and prints each cell's rows as soon as it is measured. A failed cell stops no other.
pub(super) fn run(args: &Args) -> Result<()> {
    ensure!(args.rounds > 0, "--rounds must be at least 1");
    let servers: Vec<_> = args.servers.split(',').filter(|name| *name != "floor").collect();
    ensure!(!servers.is_empty(), "--servers must name milena, kafka or both");
    if args.cluster_args.neighbours {
        return neighbours::run(args, &servers);
    }

    let comparisons =
        [&recovery::COMPARISONS[..], &machines::COMPARISONS, &partitions::COMPARISONS, &syncs::COMPARISONS].concat();
    let known = [
        &OPERATIONS.map(|operation| operation.name)[..],
        &CELLS.map(|cell| cell.name),
        &comparisons.iter().map(|(name, _)| *name).collect::<Vec<_>>(),
    ]
    .concat();
    let names = named_cells(args, &known)?;
    let is_selected = |name| names.is_empty() || names.contains(&name);
    let temp = temp_dir(args)?;
    let mut bench = Bench::new(args)?;
    let mut failed = Vec::new();
    let mut note = |name, result: Result<()>| {
        if let Err(error) = result {
            eprintln!("{name} failed: {error:#}");
            failed.push(name);
        }
    };
    for (name, compare) in comparisons.into_iter().filter(|(name, _)| names.contains(name)) {
        note(name, compare(&bench, &temp.path().join(name)));
    }
    let operations: Vec<_> = OPERATIONS.iter().filter(|operation| is_selected(operation.name)).collect();
    if !operations.is_empty() {
        note("operations", operations::run(&bench, &servers, &operations, temp.path()));
    }
    let cells: Vec<_> = CELLS.iter().filter(|cell| is_selected(cell.name)).collect();
    if !cells.is_empty() {
        for name in args.servers.split(',') {
            let dir = temp.path().join(name);
            bench.sides.push(match name {
                "floor" => Box::new(Floor::start(&bench.kbench, &dir, 3)?),
                _ => Box::new(OnDisks::start(args, name, &dir, |node| {
                    node.production(1024, &[JVM, &[warm_up::COMPILERS]].concat())
                })?),
            });
        }
        note("warm-up", warm_up::run(&bench, &cells));
        println!("\n{}", table::HEAD);
        for cell in &cells {
            let started = Instant::now();
            note(cell.name, bench.cell(cell, is_selected(cells::CREATE.name)));
            eprintln!("  {} took {:.0?}", cell.name, started.elapsed());
        }
    }
    ensure!(failed.is_empty(), "these cells have failures: {}", failed.join(", "));
    Ok(())
}

impl<'a> Bench<'a> {
    /// Builds kbench. No cluster runs yet.
    fn new(args: &'a Args) -> Result<Self> {
        let session = UNIX_EPOCH.elapsed()?.as_secs();
        Ok(Self { args, kbench: kbench(args)?, sides: Vec::new(), out: open_out(args)?, session })
    }

    fn sides(&self) -> impl Iterator<Item = &dyn Side> {
        self.sides.iter().map(Box::as_ref)
    }

    /// Prepares and measures a cell. `has_create` is whether `create-10k` provides the idle partitions.
    fn cell(&self, cell: &Cell, has_create: bool) -> Result<()> {
        match cell.load {
            Load::Paced { is_beside_idle, .. } => {
                if is_beside_idle && !has_create {
                    self.sides()
                        .try_for_each(|side| self.measure(&cells::CREATE, None, side, self.window()).map(drop))?;
                }
                self.rounds(cell, warm_up::sustained_rate(self, cell)?)
            }
            Load::Java { .. } => java::measure(self, cell),
            Load::Copy | Load::FirstRead => {
                let window = format!("--warmup 0 --duration 300 --max-mib {}", self.copied_mib());
                let fill = format!("produce --keep --topic {FILLED_TOPIC} --spread 3 {window}");
                self.sides().try_for_each(|side| self.kbench(side, &fill, LONG_TIMEOUT_S, None).map(drop))?;
                let result = self.rounds(cell, None);
                result.and(self.sides().try_for_each(|side| side.delete_topic(FILLED_TOPIC)))
            }
            // The partitions remain, so there is one round.
            Load::Create => {
                let create = |side| {
                    rustix::fs::sync();
                    self.record(cell, 1, self.measure(cell, None, side, self.window())?)
                };
                table::print(cell, &[self.sides().map(create).collect::<Result<_>>()?]);
                Ok(())
            }
        }
    }

    fn copied_mib(&self) -> f64 {
        (cells::COPIED_BYTES * self.args.fill_scale / MIB).ceil()
    }

    /// Lets the clusters take turns, and prints the rounds that succeeded.
    fn rounds(&self, cell: &Cell, rate: Option<f64>) -> Result<()> {
        let mut cold = Vec::new();
        for side in self.sides() {
            if !self.warm_up(cell, side, |window| self.measure(cell, rate, side, window))? {
                cold.push(side.name());
            }
            if let Some(window) = self.profiled_window(cell, side)? {
                self.record(cell, 0, self.measure(cell, rate, side, window)?)?;
            }
        }

        let mut rounds = Vec::new();
        let mut failures = 0;
        for number in 1..=self.args.rounds {
            let round = take_turns(number, &self.sides, |side| {
                let mut run = self.measure(cell, rate, side.as_ref(), self.window())?;
                run["cold"] = json!(cold.contains(&side.name()));
                self.record(cell, number, run)
            });
            match round {
                Ok(round) => rounds.push(round),
                Err(error) => {
                    eprintln!("  round {number} {}: {error:#}", cell.name);
                    failures += 1;
                }
            }
            if failures == MAX_FAILED_ROUNDS {
                break;
            }
        }
        table::print(cell, &rounds);
        ensure!(failures == 0, "{failures} rounds failed");
        Ok(())
    }

    /// Runs minutes of a cell's load on Apache Kafka. Returns whether the side is warm, as the others always are.
    fn warm_up(&self, cell: &Cell, side: &dyn Side, measure: impl Fn(Window) -> Result<Value>) -> Result<bool> {
        let cost = if cell.figures[0].is_cpu { cell.figures[0].pointer } else { "/server_cores" };
        let minute = || {
            // A copy takes as long as it takes, so it is repeated.
            let mut runs = Vec::new();
            while runs.iter().map(|run| field(run, "/window_s")).sum::<f64>() < MINUTE_S - 1.0 {
                runs.push(measure(Window { seconds: MINUTE_S, perf: None })?);
            }
            Ok(runs.iter().map(|run| without_jit(run, cost)).sum::<f64>() / runs.len() as f64)
        };
        Ok(side.name() != "kafka" || until_warm(self.args, minute)?)
    }

    fn window(&self) -> Window {
        Window { seconds: self.args.cluster_args.duration, perf: None }
    }

    /// The window for a profile of this side, if `--perf` asks for one.
    fn profiled_window(&self, cell: &Cell, side: &dyn Side) -> Result<Option<Window>> {
        let dir = self.args.cluster_args.perf.as_ref().filter(|_| side.name() == "milena");
        dir.map(std::fs::create_dir_all).transpose()?;
        Ok(dir.map(|dir| Window { perf: Some(dir.join(cell.name).with_extension("data")), ..self.window() }))
    }

    /// Runs a cell once under kbench's load.
    fn measure(&self, cell: &Cell, rate: Option<f64>, side: &dyn Side, window: Window) -> Result<Value> {
        let mut timeout_s = LONG_TIMEOUT_S;
        let arguments = match cell.load {
            Load::Paced { record_bytes, is_beside_idle, .. } => {
                let rate = rate.context("a paced cell has a rate")?;
                let duration = window.seconds.max(if is_beside_idle { IDLE_WINDOW_S } else { 0.0 });
                timeout_s = PACED_TIMEOUT_S + duration;
                let mib = written_mib(rate * record_bytes, LEAD_S + duration);
                let retention = cells::retention(rate * record_bytes);
                format!("--rate {rate} --warmup {LEAD_S} --duration {duration} --touch-mib {mib} {retention}")
            }
            Load::Copy => format!("--topic {FILLED_TOPIC} --touch-mib {}", (1.5 * self.copied_mib()).ceil()),
            Load::FirstRead => {
                if side.name() == "milena" {
                    std::thread::sleep(VERIFIED_FOR);
                }
                for dir in side.data_dirs() {
                    system::output(Command::new(&self.kbench).arg("evict").arg(dir))?;
                }

                // The window ends before a record is read twice. A response has 1 MiB of each of a leader's 4 partitions.
                let requests = (0.8 * self.copied_mib() / 4.0).ceil();
                format!("--topic {FILLED_TOPIC} --warmup 0 --duration 60 --max-requests {requests}")
            }
            Load::Create => format!("--partitions {}", (10_000.0 * self.args.fill_scale).ceil()),
            Load::Java { .. } => unreachable!("the Java tools generate this load"),
        };
        wait_for_quiet()?;
        let mut run = self.kbench(side, &format!("{} {arguments}", cell.arguments()), timeout_s, window.perf)?;
        ensure!(rate.is_none() || run["bytes"] != 0, "{} completed no request in the window", side.name());
        run["rate"] = json!(rate);
        Ok(run)
    }

    /// Appends a run to `--out`. Round 0 does not count.
    fn record(&self, cell: &Cell, number: u32, mut run: Value) -> Result<Value> {
        run["cell"] = json!(cell.name);
        run["session"] = json!(self.session);
        run["round"] = json!(number);
        run["nodes"] = json!(3);
        if cell.figures[0].is_cpu {
            run["per"] = json!("cpu_without_jit");
            run["cpu_without_jit"] = json!(table::value(&run, &cell.figures[0]));
        }
        writeln!(&self.out, "{run}")?;
        let figures: Vec<_> = cell.figures.iter().map(|figure| digits(table::value(&run, figure))).collect();
        let server = run["server"].as_str().unwrap_or_default();
        eprintln!("  round {number} {} {server}: {}", cell.name, figures.join(", "));
        Ok(run)
    }

    /// Runs kbench against a cluster and returns its report. The error includes the tails of the brokers' logs.
    fn kbench(&self, side: &dyn Side, arguments: &str, timeout_s: f64, perf: Option<PathBuf>) -> Result<Value> {
        let pids = side.pids().iter().map(u32::to_string).collect::<Vec<_>>().join(",");
        let mut command = Command::new("timeout");
        command.arg("--verbose").arg(timeout_s.to_string());
        if let Some(file) = perf {
            command.args(["perf", "record", "--quiet", "--no-buildid", "-g", "-F", "1999", "-p", &pids, "-o"]);
            command.arg(file).arg("--");
        }
        command.arg(&self.kbench).args(arguments.split(' ')).args(["--server", side.name(), "--pid", &pids]);
        command.args(["--addr", &side.addr().to_string()]).env("RUST_BACKTRACE", "0");
        let output = command.output().context("timeout cannot be run")?;
        serde_json::from_slice(&output.stdout).or_else(|_| {
            let error = String::from_utf8_lossy(&output.stderr);
            bail!("kbench failed on {}: {}\n{}", side.name(), error.trim(), side.log_tails())
        })
    }
}

/// The page cache that a load takes: three replicas, and a margin for headers and other writers.
fn written_mib(bytes_per_s: f64, seconds: f64) -> f64 {
    (3.3 * bytes_per_s * seconds / MIB).ceil() + 64.0
}

/// Waits until the deletions and compilations that follow the previous run are over.
fn wait_for_quiet() -> Result<()> {
    wait_for_quiet_within(QUIET_TIMEOUT)
}

fn wait_for_quiet_within(timeout: Duration) -> Result<()> {
    let busy_s = || {
        let stat = std::fs::read_to_string("/proc/stat")?;
        let ticks: Vec<f64> = stat.split_whitespace().skip(1).map_while(|ticks| ticks.parse().ok()).collect();
        // The fourth and fifth fields are idle time and I/O wait. A tick is 10 ms.
        anyhow::Ok(ticks.iter().take(3).chain(ticks.iter().skip(5)).sum::<f64>() / 100.0)
    };
    let interval = Duration::from_millis(100);
    let until = Instant::now() + timeout;
    while Instant::now() < until {
        let before = busy_s()?;
        std::thread::sleep(interval);
        if busy_s()? - before <= QUIET_CPUS * interval.as_secs_f64() {
            break;
        }
    }
    Ok(())
}
