//! `cargo xtask bench`: runs Apache Kafka, the baseline server (`floor`) and Milena under the same load, in turn, each
//! in its own directory and pinned to one CPU. The load generator and the comparison are in `bench/`. `--clients`
//! compares clients instead, and `--cluster` compares clusters.

mod chart;
mod clients;
mod cluster;
mod console;
mod crash;
mod floor;
mod memory;
mod mirror;
mod readme;
mod registry;
mod relay;
mod rest;
mod rounds;
mod scaling;
mod scrape;
mod secure;
mod startup;
mod tiered;
mod validation;
mod warm_up;

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, bail, ensure};
use milena_system_tests::cargo::{cargo, target_dir};
use milena_system_tests::loop_disk::Model;
use milena_testkit::cache;
use milena_testkit::server::{Kind, Options, Server};
use milena_testkit::tool::Tool;
use serde_json::Value;

use crate::setup;
use floor::Floor;

/// The JVM flags of Kafka's own start script, except for the heap size.
const JVM: &[&str] = &[
    "-server",
    "-XX:+UseG1GC",
    "-XX:MaxGCPauseMillis=20",
    "-XX:InitiatingHeapOccupancyPercent=35",
    "-XX:+ExplicitGCInvokesConcurrent",
    "-Xms1g",
    // Not in the script: a compiler thread that ends would no longer count as one.
    "-XX:-UseDynamicNumberOfCompilerThreads",
];

/// The default files of `--out`.
const RUNS: &str = "target/bench-runs.jsonl";
const CLUSTER_RUNS: &str = "target/bench-cluster-runs.jsonl";

/// Options of `cargo xtask bench`.
#[derive(clap::Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct Args {
    #[command(subcommand)]
    cell: Option<Cell>,
    /// Compares Milena's client, librdkafka and the Java client against Milena, instead of servers
    #[arg(long, conflicts_with_all = ["servers", "fill_scale", "no_warm", "out", "compare"])]
    clients: bool,
    /// Compares three Milena nodes with three Apache Kafka nodes, at replication factor 3
    #[arg(long, conflicts_with_all = ["clients", "server_cpu", "client_cpu", "compare"])]
    cluster: bool,
    /// Compares secured servers, in the cells with TLS, SCRAM, ACLs and a quota
    #[arg(long, conflicts_with_all = ["clients", "cluster"])]
    secure: bool,
    /// Measures tiered storage: beside Apache Kafka on a directory, and on an S3 server
    #[arg(long, conflicts_with_all = ["clients", "cluster", "secure", "servers", "out", "compare"])]
    tiered: bool,
    /// Measures one node's start after a crash, and the cost of the background flushes that shorten it
    #[arg(long, conflicts_with_all = ["clients", "cluster", "secure", "tiered", "compare"])]
    crash: bool,
    /// Measures mirroring: beside producers and MirrorMaker 2, over a distance, when idle, and in a failover
    #[arg(long, conflicts_with_all = ["clients", "cluster", "secure", "tiered", "crash", "servers", "out", "compare"])]
    #[arg(conflicts_with_all = ["server_cpu", "client_cpu"])]
    mirror: bool,
    /// Measures the relay in three racks, with MinIO behind a proxy that delays it
    #[arg(long, conflicts_with_all = ["clients", "cluster", "secure", "tiered", "crash", "mirror", "servers", "out", "compare"])]
    #[arg(conflicts_with_all = ["server_cpu", "client_cpu"])]
    relay: bool,
    /// Repeats the figures of the README, and draws their chart in target/performance.svg
    #[arg(long, conflicts_with_all = ["clients", "cluster", "secure", "tiered", "crash", "mirror", "relay"])]
    #[arg(conflicts_with_all = ["cells", "servers", "out"])]
    readme: bool,
    /// Measures nothing, and prints an SVG chart of the latest runs of each cell in these files of `--out`
    #[arg(long, num_args = 1.., value_name = "RUNS", exclusive = true)]
    chart: Vec<PathBuf>,
    #[command(flatten)]
    cluster_args: cluster::ClusterArgs,
    /// Comma-separated cells of bench/cells.toml, `--clients`, `--cluster` or another mode; all by default
    #[arg(long)]
    cells: Option<String>,
    /// The binary of Milena, instead of building it
    #[arg(long)]
    binary: Option<PathBuf>,
    /// The binary of kbench, instead of building it
    #[arg(long, conflicts_with = "clients")]
    kbench: Option<PathBuf>,
    /// Number of measured rounds
    #[arg(long, default_value_t = 3)]
    rounds: u32,
    /// Comma-separated servers to compare; ratios are relative to the last one. A `+` after a name makes that server
    /// run checkpoints, retention and compaction continuously
    #[arg(long, default_value = "floor,milena,kafka", default_value_if("secure", "true", "milena,kafka"))]
    servers: String,
    /// Scale factor for the size of the topics that cells read, recover, copy or leave idle, for a quick run
    #[arg(long, default_value_t = 1.0)]
    fill_scale: f64,
    /// Skip the warm-up, for a quick run (a JVM is slow without it)
    #[arg(long)]
    no_warm: bool,
    /// The longest warm-up of a JVM for one cell, in seconds
    #[arg(long, default_value_t = 600, alias = "mirror-warm-limit")]
    warm_limit: u64,
    /// With `--cluster`: gives each node ext4 on a loop device of this kind, and counts its journal's thread. It needs root
    #[arg(long, requires = "cluster")]
    disk: Option<Model>,
    /// Whether both servers sync each write. By default each does as it is shipped: only Milena does
    #[arg(long)]
    syncs: Option<bool>,
    /// Where the data directories go
    #[arg(long)]
    dir: Option<PathBuf>,
    /// With `--cluster`, `--crash` or `--mirror`: leave the data in `--dir`. Deleting thousands of partitions can take minutes
    #[arg(long, requires = "dir")]
    keep_data: bool,
    /// File to which each run's JSON is appended
    #[arg(long, default_value = RUNS)]
    #[arg(default_value_if("cluster", "true", CLUSTER_RUNS))]
    #[arg(default_value_if("crash", "true", "target/bench-crash-runs.jsonl"))]
    out: PathBuf,
    /// CPU of the servers
    #[arg(long, default_value_t = 0)]
    server_cpu: usize,
    /// CPU of the load generator
    #[arg(long, default_value_t = 1)]
    client_cpu: usize,
    /// Further options of `bench/compare.py run`, such as `--profile milena`
    #[arg(last = true)]
    compare: Vec<String>,
}

/// The cells that measure Milena alone, each with its own options.
#[derive(clap::Subcommand)]
enum Cell {
    /// Measures the web console's list pages with 10,000 topics
    Console(console::Args),
    /// Measures Milena's memory per connection, partition, session, member and byte in flight
    Memory,
    /// Measures the schema registry's time to load, its memory and the CPU time of a lookup
    Registry(registry::Args),
    /// Measures the REST proxy beside the native producer, and a bystander during a flood
    Rest(rest::Args),
    /// Measures Milena's CPU time per request with one reactor and with several
    Scaling(scaling::Args),
    /// Measures Milena's CPU time for a scrape of /metrics with 10,000 partitions
    Scrape(scrape::Args),
    /// Measures the time until `milena start --ephemeral` is ready
    Startup(startup::Args),
    /// Measures the CPU time that checking schema ids adds to Produce
    Validation(validation::Args),
}

/// Shorter background task intervals, for a server with a `+` after its name.
const BUSY: &[(&str, &str)] = &[
    ("log.cleaner.backoff.ms", "250"),
    ("log.flush.offset.checkpoint.interval.ms", "250"),
    ("log.flush.start.offset.checkpoint.interval.ms", "250"),
    ("log.initial.task.delay.ms", "250"),
    ("log.retention.check.interval.ms", "250"),
    ("replica.high.watermark.checkpoint.interval.ms", "250"),
];

enum Running {
    Server(Box<Server>),
    Floor(Floor, PathBuf),
}

impl Running {
    /// The `--server` argument for compare.py.
    fn argument(&self, name: &str) -> String {
        match self {
            Self::Server(server) => {
                format!("{name}={},{},{}", server.addr(), server.pid().unwrap_or(0), server.data_dir().display())
            }
            Self::Floor(floor, dir) => format!("{name}={},{},{}", floor.addr, floor.pids()[0], dir.display()),
        }
    }
}

/// Builds, starts the servers, measures and prints the table.
pub(crate) fn run(args: Args) -> Result<()> {
    if args.readme { readme::run(args) } else { measure(&args) }
}

fn measure(args: &Args) -> Result<()> {
    if let Some(cell) = &args.cell {
        return match cell {
            Cell::Console(args) => console::run(args),
            Cell::Memory => memory::run(),
            Cell::Registry(args) => registry::run(args),
            Cell::Rest(args) => rest::run(args),
            Cell::Scaling(args) => scaling::run(args),
            Cell::Scrape(args) => scrape::run(args),
            Cell::Startup(args) => startup::run(args),
            Cell::Validation(args) => validation::run(args),
        };
    }
    if !args.chart.is_empty() {
        return chart::of(&args.chart).map(|svg| print!("{svg}"));
    }
    if args.crash {
        return crash::run(args);
    }
    if args.clients {
        return clients::run(args);
    }
    if args.cluster {
        return cluster::run(args);
    }
    if args.tiered {
        return tiered::run(args);
    }
    if args.relay {
        return relay::run(args);
    }
    if args.mirror {
        return mirror::run(args);
    }
    if args.secure {
        return secure::run(args);
    }
    let kbench = kbench(args)?;
    let temp = tempfile::Builder::new().prefix("milena-bench-").tempdir()?;
    let root = args.dir.clone().unwrap_or_else(|| temp.path().to_owned());
    let mut running = Vec::new();
    for name in args.servers.split(',') {
        let dir = root.join(name);
        let server = match name.trim_end_matches('+') {
            "floor" => Running::Floor(Floor::start(&kbench, &dir, 1)?, dir),
            _ => Running::Server(Box::new(server_options(args, name, &dir)?.start()?)),
        };
        running.push((name, server));
    }
    let mut compare = compare_command(args, &kbench)?;
    for (name, server) in &running {
        compare.arg("--server").arg(server.argument(name));
    }
    if let Some(cells) = &args.cells {
        compare.args(["--only", cells]);
    }
    run_comparison(&mut compare)
}

/// The options of a server in `--servers`, other than the floor.
fn server_options(args: &Args, name: &str, dir: &Path) -> Result<Options> {
    let kind = match name.trim_end_matches('+') {
        "kafka" => Kind::Kafka(setup::fetch(Tool::Kafka)?),
        "milena" => milena(args)?,
        other => bail!("no server named {other}: milena, kafka and, without --secure, floor exist"),
    };
    let options = as_compared(args, kind, &["taskset", "-c", &args.server_cpu.to_string()]).dir(dir);
    let busy = BUSY.iter().filter(|_| name.ends_with('+'));
    Ok(busy.fold(options, |options, (key, value)| options.set(key, value)))
}

/// The options that all compared servers share. The server runs under `wrapper`.
fn as_compared(args: &Args, kind: Kind, wrapper: &[&str]) -> Options {
    // Files are deleted during the run that wrote them, or right after it, and not during a later run.
    let options = Options::new(kind).under(wrapper).production(1024, JVM).set("log.segment.delete.delay.ms", "100");
    let options = options.set("log.retention.check.interval.ms", "5000").set("log.initial.task.delay.ms", "5000");
    match args.syncs {
        Some(syncs) => options.set("log.flush.interval.messages", &if syncs { 1 } else { i64::MAX }.to_string()),
        None => options,
    }
}

/// `compare.py run`, without its servers and cells.
fn compare_command(args: &Args, kbench: &Path) -> Result<Command> {
    let mut compare = Command::new("python3");
    compare.arg(cache::repository().join("bench/compare.py")).arg("run").arg("--kbench").arg(kbench);
    compare.args(["--rounds", &args.rounds.to_string(), "--server-cpu", &args.server_cpu.to_string()]);
    compare.args(["--client-cpu", &args.client_cpu.to_string(), "--out"]).arg(std::path::absolute(&args.out)?);
    compare.args(["--fill-scale", &args.fill_scale.to_string()]).args(&args.compare);
    if !args.no_warm {
        compare.args(["--warm", "--warm-limit", &args.warm_limit.to_string()]);
    }
    Ok(compare)
}

fn run_comparison(compare: &mut Command) -> Result<()> {
    if !compare.status().context("python3 cannot be run")?.success() {
        bail!("bench/compare.py failed");
    }
    Ok(())
}

/// The Milena binary from `--binary`, or else the `release` build, which `cargo install` gives users.
fn milena(args: &Args) -> Result<Kind> {
    let binary = args.binary.as_deref().map(std::path::absolute).transpose()?;
    Ok(Kind::Milena(binary.map_or_else(|| build("release", "milena"), Ok)?))
}

/// The kbench binary from `--kbench`, or else the release build.
fn kbench(args: &Args) -> Result<PathBuf> {
    let binary = args.kbench.as_deref().map(std::path::absolute).transpose()?;
    binary.map_or_else(|| build("release", "kbench"), Ok)
}

/// Starts kbench with these arguments against a running server. Its standard output is piped.
fn load(kbench: &Path, arguments: &str, server: &Server) -> Result<Child> {
    let pid = server.pid().context("the server is running")?.to_string();
    let mut command = Command::new(kbench);
    command.args(arguments.split(' ')).args(["--addr", &server.addr().to_string(), "--pid", &pid]);
    command.stdout(Stdio::piped()).spawn().context("kbench cannot be run")
}

/// Waits for kbench to exit and parses its JSON result.
fn figures(load: Child) -> Result<Value> {
    let output = load.wait_with_output()?;
    if !output.status.success() {
        bail!("kbench failed");
    }
    Ok(serde_json::from_slice(&output.stdout)?)
}

/// The share of the brokers' CPU time that JIT compilers took.
fn jit_share(run: &Value) -> f64 {
    thread_share(run, "Compiler")
}

/// The share of the brokers' CPU time in the threads whose names contain `part`.
fn thread_share(run: &Value, part: &str) -> f64 {
    let threads = run["server_cpu_s_by_thread"].as_object().into_iter().flatten();
    let named = threads.filter(|(name, _)| name.contains(part)).filter_map(|(_, seconds)| seconds.as_f64());
    named.fold(0.0, |sum, seconds| sum + seconds) / field(run, "/server_cpu_s")
}

/// A number in kbench's result.
fn field(run: &Value, pointer: &str) -> f64 {
    run.pointer(pointer).and_then(Value::as_f64).unwrap_or(f64::NAN)
}

fn pid(server: &Server) -> Result<u32> {
    server.pid().context("the server is not running")
}

fn now_ms() -> Result<i64> {
    Ok(SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis() as i64)
}

/// Builds a package's binary with a profile and returns its path.
pub(crate) fn build(profile: &str, package: &str) -> Result<PathBuf> {
    Ok(build_with(profile, &["--package", package])?.join(package))
}

/// Runs a build with a profile and these arguments, and returns the output directory.
fn build_with(profile: &str, arguments: &[&str]) -> Result<PathBuf> {
    if !cargo(&["build", "--profile", profile]).args(arguments).status()?.success() {
        bail!("{} does not build", arguments.join(" "));
    }
    Ok(target_dir().join(profile))
}

/// Opens the file of `--out` for appending.
fn open_out(args: &Args) -> Result<File> {
    File::options().create(true).append(true).open(&args.out).with_context(|| args.out.display().to_string())
}

/// A temporary directory in `--dir`.
fn temp_dir(args: &Args) -> Result<tempfile::TempDir> {
    let root = args.dir.clone().unwrap_or_else(std::env::temp_dir);
    std::fs::create_dir_all(&root)?;
    Ok(tempfile::Builder::new()
        .prefix("milena-bench-")
        .disable_cleanup(args.keep_data)
        .tempdir_in(std::path::absolute(root)?)?)
}

/// Measures each selected cell in a new directory. A failed cell stops no other.
fn run_cells<C>(args: &Args, cells: &[(&str, C)], measure: impl Fn(&str, &C, &Path) -> Result<()>) -> Result<()> {
    let names = named_cells(args, &Vec::from_iter(cells.iter().map(|(name, _)| *name)))?;
    let mut failed = Vec::new();
    for (name, cell) in cells.iter().filter(|(name, _)| names.is_empty() || names.contains(name)) {
        let started = Instant::now();
        if let Err(error) = measure(name, cell, temp_dir(args)?.path()) {
            eprintln!("{name} failed: {error:#}");
            failed.push(*name);
        }
        eprintln!("  {name} took {:.0?}", started.elapsed());
    }
    ensure!(failed.is_empty(), "these cells have failures: {}", failed.join(", "));
    Ok(())
}

/// The names in `--cells`, which must be among `known`.
fn named_cells<'a>(args: &'a Args, known: &[&str]) -> Result<Vec<&'a str>> {
    let names: Vec<_> = args.cells.iter().flat_map(|names| names.split(',')).collect();
    if let Some(unknown) = names.iter().find(|name| !known.contains(name)) {
        bail!("no cell named {unknown}; the cells are {}", known.join(", "));
    }
    Ok(names)
}
