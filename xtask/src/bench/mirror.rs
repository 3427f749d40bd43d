//! `cargo xtask bench --mirror`: the cost and speed of mirroring between single nodes.

mod distance;
mod mirror_maker;
mod partitions;
mod steady;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use milena_system_tests::monitoring::{SOURCE_CLUSTER_ID, milena};
use milena_testkit::server::{Kind, Options, Server};
use milena_testkit::wait::wait_for;
use milena_testkit::{ready, requests};
use serde_json::{Value, json};

use super::{Args, figures, kbench, load, run_cells};

type Cell = fn(&Bench<'_>) -> Result<()>;

const CELLS: [(&str, Cell); 5] = [
    ("copy", steady::beside_producer),
    ("mirror-maker", steady::beside_mirror_maker),
    ("distance", distance::run),
    ("failover", partitions::failover),
    ("idle", partitions::idle),
];

struct Bench<'a> {
    args: &'a Args,
    kbench: &'a Path,
    milena: &'a Kind,
    /// A new directory for each cell.
    dir: PathBuf,
}

/// Prints each cell's figures as soon as it is measured.
pub(super) fn run(args: &Args) -> Result<()> {
    ensure!(args.rounds > 0 && args.fill_scale > 0.0, "--rounds and --fill-scale must be above 0");
    let kbench = &kbench(args)?;
    let milena = &super::milena(args)?;
    run_cells(args, &CELLS, |name, cell, dir| {
        println!("{name}:");
        cell(&Bench { args, kbench, milena, dir: dir.to_owned() })
    })
}

impl Bench<'_> {
    fn scaled(&self, count: i32) -> i32 {
        (f64::from(count) * self.args.fill_scale).ceil() as i32
    }

    fn node(&self, name: &str) -> Options {
        let options = Options::new(self.milena.clone()).dir(&self.dir.join(name)).production(0, &[]);
        options.set("log.segment.bytes", "67108864").set("auto.create.topics.enable", "false")
    }

    fn source(&self) -> Result<Server> {
        self.node("source").cluster_id(SOURCE_CLUSTER_ID).start()
    }

    /// Starts a node with the mirror `m` of all topics.
    fn target(&self, name: &str, source: SocketAddr) -> Result<Server> {
        let target = self.node(name).start()?;
        milena(&target, &format!("mirror create m --from {source} --execute"))?;
        Ok(target)
    }

    /// The CPU time and memory of each process, over the same time.
    fn watch(&self, pids: &[u32], seconds: f64) -> Result<Vec<Value>> {
        let start = |pid| {
            let arguments = format!("watch --pid {pid} --duration {seconds}");
            Command::new(self.kbench).args(arguments.split(' ')).stdout(Stdio::piped()).spawn()
        };
        pids.iter().map(start).collect::<Result<Vec<_>, _>>()?.into_iter().map(figures).collect()
    }

    /// Divides the scaled time into consecutive rounds, and watches the processes in each.
    fn watch_rounds(&self, pids: &[u32], seconds: i32) -> Result<Vec<Vec<Value>>> {
        let seconds = f64::from(self.scaled(seconds)) / f64::from(self.args.rounds);
        (0..self.args.rounds).map(|_| self.watch(pids, seconds)).collect()
    }

    /// Waits for the copy, and reads all of it. `kbench mix` also needs a producer, which sends one record a second.
    fn check_copy(&self, topic: &Topic, source: &Server, target: &Server) -> Result<()> {
        let records = topic.await_copy(source, target)?;
        let arguments = format!(
            "mix --partitions 1 --connections 1 --records 1 --rate 1 --warmup 0 --duration 120 --check-crc \
             --cold-readers 1 --cold-topic {}",
            topic.name
        );
        let run = figures(load(self.kbench, &arguments, target)?)?;
        ensure!(run["cold"]["records"] == records, "the copy does not have {records} records: {run}");
        Ok(())
    }
}

/// A topic that is on several nodes.
struct Topic {
    name: String,
    partitions: i32,
}

impl Topic {
    fn create(server: &Server, name: &str, partitions: i32) -> Result<Self> {
        let client = &mut server.client()?;
        requests::create_topic(client, name, partitions, &[])?;
        ready::leader(client, name, 0..partitions)?;
        Ok(Self { name: name.to_owned(), partitions })
    }

    /// The sum of the high watermarks.
    fn records(&self, server: &Server) -> Result<i64> {
        let latest: Value =
            (0..self.partitions).map(|index| json!({"partitionIndex": index, "timestamp": -1})).collect();
        let request = json!({"replicaId": -1, "topics": [{"name": self.name, "partitions": latest}]});
        let response = server.client()?.call("ListOffsets", 7, &request)?;
        let end = |it: &Value| it["offset"].as_i64().filter(|_| it["errorCode"] == 0).with_context(|| it.to_string());
        response["topics"][0]["partitions"].as_array().context("no partitions")?.iter().map(end).sum()
    }

    /// Waits until both nodes have the same number of records, and returns it.
    fn await_copy(&self, source: &Server, target: &Server) -> Result<i64> {
        wait_for(&format!("the copy of {}", self.name), || {
            let copied = self.records(target)?;
            let all = self.records(source)?;
            ensure!(copied == all, "{copied} of {all} records");
            Ok(all)
        })
    }
}

/// Prints where a process of [`Bench::watch_rounds`] has spent its time, to explain a miss.
fn print_threads(rounds: &[Vec<Value>], process: usize) {
    let mut seconds = BTreeMap::<&str, f64>::new();
    for (name, spent) in
        rounds.iter().filter_map(|round| round[process]["server_cpu_s_by_thread"].as_object()).flatten()
    {
        *seconds.entry(name).or_default() += spent.as_f64().unwrap_or(0.0);
    }
    seconds.retain(|_, spent| *spent >= 0.01);
    eprintln!("  CPU s by thread: {seconds:.2?}");
}
