//! `cargo xtask bench --cluster --neighbours`: the latency of a bystander in a shared cluster.
//!
//! One cluster runs at a time, because the background work of another would show in the longest request. All neighbours
//! use that cluster in turn.

mod table;

use std::io::Write;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use milena_system_tests::security::fixtures::Fixtures;
use milena_testkit::cluster::Cluster;
use milena_testkit::server::Options;
use serde_json::{Value, json};

use super::cells::REPLICATED;
use super::side::start_with;
use super::warm_up::COMPILERS;
use super::{Bench, LONG_TIMEOUT_S, Side, wait_for_quiet_within};
use crate::bench::warm_up::{MINUTE_S, until_warm, without_jit};
use crate::bench::{Args, JVM, named_cells, temp_dir};

const HEAP_MIB: u32 = 2048;
/// The window of a neighbour's uncounted run on Apache Kafka, in seconds.
const REHEARSAL_S: f64 = 4.0;
/// A run fails if it takes this much longer than its window, in seconds. A stalled cluster could hold it for minutes.
const RUN_TIMEOUT_S: f64 = 120.0;
/// The longest wait for the work that a neighbour has left behind.
const QUIET_TIMEOUT: Duration = Duration::from_secs(5);

/// A run's variant is a value of `--cpus`, or this. The bystander can cost the nodes more than a group that starts.
const NO_BYSTANDER: &str = "idle, without the bystander";
/// The least number of its rounds. Their CPU times differ by up to a third.
const MIN_CPU_ROUNDS: u32 = 3;

/// A neighbour of `kbench beside`.
struct Neighbour {
    name: &'static str,
    /// The unit of its `work`.
    unit: &'static str,
}

const NONE: Neighbour = Neighbour { name: "none", unit: "" };
const GROUP_START: Neighbour = Neighbour { name: "group-start", unit: "s until stable" };

const NEIGHBOURS: [Neighbour; 9] = [
    NONE,
    GROUP_START,
    Neighbour { name: "group-stop", unit: "s until all have left" },
    Neighbour { name: "list-transactions", unit: "listings" },
    Neighbour { name: "metadata", unit: "responses" },
    Neighbour { name: "recompression", unit: "MB" },
    Neighbour { name: "regex-topics", unit: "topics" },
    Neighbour { name: "tls-storm", unit: "clients" },
    Neighbour { name: "delete-acls", unit: "ACLs" },
];

/// One server's cluster.
struct Shared<'a> {
    bench: &'a Bench<'a>,
    cluster: Cluster,
    fixtures: &'a Fixtures,
    is_warm: bool,
}

/// Measures each server, and prints a row as soon as the last server has it. A failed run stops no other.
pub(super) fn run(args: &Args, servers: &[&str]) -> Result<()> {
    let names = named_cells(args, &NEIGHBOURS.map(|neighbour| neighbour.name))?;
    let neighbours = Vec::from_iter(NEIGHBOURS.iter().filter(|it| names.is_empty() || names.contains(&it.name)));
    let bench = &Bench::new(args)?;
    let temp = temp_dir(args)?;
    let fixtures = Fixtures::create()?;

    let has_group_start = neighbours.iter().any(|neighbour| neighbour.name == GROUP_START.name);
    let mut runs = Vec::new();
    let mut failures = 0;
    println!("{}", table::HEAD);
    for server in servers {
        let cluster = start_with(args, server, &temp.path().join(server), |node| configure(node, fixtures.dir()))?;
        let mut shared = Shared { bench, cluster, fixtures: &fixtures, is_warm: true };
        shared.set_up(&neighbours)?;
        if *server == "kafka" {
            shared.is_warm = shared.warm_up(&neighbours)?;
        }
        rustix::fs::sync();

        if has_group_start {
            failures += shared.rounds(&GROUP_START, NO_BYSTANDER, &mut runs);
        }
        for variant in &args.cluster_args.cpus {
            for neighbour in &neighbours {
                failures += shared.rounds(neighbour, variant, &mut runs);
                if Some(server) == servers.last() {
                    println!("{}", table::row(&runs, neighbour, variant));
                }
            }
        }
    }

    if has_group_start {
        println!("\n{}\n{}", table::CPU_HEAD, table::cpu_row(&runs, NO_BYSTANDER));
        for variant in &args.cluster_args.cpus {
            println!("{}", table::cpu_row(&runs, variant));
        }
    }
    ensure!(failures == 0, "{failures} runs failed");
    Ok(())
}

/// Adds a TLS listener and the authorizer.
fn configure(node: Options, certificates: &Path) -> Options {
    node.production(HEAP_MIB, &[JVM, &[COMPILERS]].concat())
        .set("log.retention.check.interval.ms", "300000")
        .listener("SSL")
        .set("listener.security.protocol.map", "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SSL:SSL")
        .set("ssl.keystore.type", "PEM")
        .set("ssl.keystore.location", &certificates.join("rsa.pem").display().to_string())
        .set("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer")
        .set("super.users", "User:ANONYMOUS")
}

impl Shared<'_> {
    fn beside(&self, neighbour: &Neighbour, options: &str, timeout_s: f64) -> Result<Value> {
        let scale = self.bench.args.fill_scale;
        let listener = self.cluster.node(1).listener("SSL")?;
        let authority = self.fixtures.dir().join("ca.crt");
        let storm = format!("--storm-addr {listener} --storm-authority {}", authority.display());
        let arguments = format!("beside {0} --cell {0} --replicas 3 --scale {scale} {storm} {options}", neighbour.name);

        let started = Instant::now();
        let run = self.bench.kbench(&self.cluster, &arguments, timeout_s, None)?;
        eprintln!("  {} {} {options} took {:.0?}", self.cluster.name(), neighbour.name, started.elapsed());
        Ok(run)
    }

    fn window(&self, neighbour: &Neighbour, seconds: f64, flag: &str) -> Result<Value> {
        self.beside(neighbour, &format!("--duration {seconds}{flag}"), seconds + RUN_TIMEOUT_S)
    }

    fn set_up(&self, neighbours: &[&Neighbour]) -> Result<()> {
        for neighbour in neighbours {
            self.beside(neighbour, "--set-up", LONG_TIMEOUT_S)?;
        }
        Ok(())
    }

    /// Returns whether Apache Kafka is warm under the bystander's load.
    fn warm_up(&self, neighbours: &[&Neighbour]) -> Result<bool> {
        if self.bench.args.no_warm {
            return Ok(false);
        }

        // A new kind of request invalidates compiled code, so the neighbours come first.
        for neighbour in neighbours {
            if let Err(error) = self.window(neighbour, REHEARSAL_S, "") {
                eprintln!("  warm-up {}: {error:#}", neighbour.name);
            }
        }

        // At the bystander's rates, the compilers would need many minutes to see enough calls.
        let commits = "call --api offset-commit --replicas 3 --connections 16 --duration 10".to_owned();
        let writes = format!("produce {REPLICATED} --connections 12 --records 1 --record-bytes 100 --duration 15");
        for load in [commits, writes] {
            if let Err(error) = self.bench.kbench(&self.cluster, &load, LONG_TIMEOUT_S, None) {
                eprintln!("  warm-up: {error:#}");
            }
        }

        let minute = || Ok(without_jit(&self.window(&NONE, MINUTE_S, "")?, "/server_cores"));
        until_warm(self.bench.args, minute)
    }

    /// Adds a neighbour's rounds to `runs`, and returns the number that failed.
    fn rounds(&self, neighbour: &Neighbour, variant: &str, runs: &mut Vec<Value>) -> usize {
        let mut failures = 0;
        let min_rounds = if variant == NO_BYSTANDER { MIN_CPU_ROUNDS } else { 1 };
        for round in 1..=self.bench.args.rounds.max(min_rounds) {
            match self.measure(neighbour, variant, round) {
                Ok(run) => runs.push(run),
                Err(error) => {
                    eprintln!("  round {round} {} {variant}: {error:#}", neighbour.name);
                    failures += 1;
                }
            }
        }
        failures
    }

    /// Runs a neighbour once, and appends the run to `--out`.
    fn measure(&self, neighbour: &Neighbour, variant: &str, round: u32) -> Result<Value> {
        let flag = match variant {
            "busy" => " --busy",
            NO_BYSTANDER => " --no-bystander",
            _ => "",
        };
        wait_for_quiet_within(QUIET_TIMEOUT)?;
        let mut run = self.window(neighbour, self.bench.args.cluster_args.duration, flag)?;

        run["variant"] = json!(variant);
        run["session"] = json!(self.bench.session);
        run["round"] = json!(round);
        run["cold"] = json!(!self.is_warm);
        writeln!(&self.bench.out, "{run}")?;

        let runs = std::slice::from_ref(&run);
        let row =
            if variant == NO_BYSTANDER { table::cpu_row(runs, variant) } else { table::row(runs, neighbour, variant) };
        eprintln!("  round {round} {row}");
        Ok(run)
    }
}
