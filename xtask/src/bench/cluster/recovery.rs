//! The cost of recovery. These cells compare one Milena cluster with itself, and run only by name.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use milena_testkit::batch::Batch;
use milena_testkit::cluster::Cluster;
use milena_testkit::ready;
use milena_testkit::requests::Produce;
use milena_testkit::server::{Kind, Options};
use milena_testkit::system;
use milena_testkit::wait::poll;
use serde_json::{Value, json};

use super::cells::CELLS;
use super::{Bench, FILLED_TOPIC, LONG_TIMEOUT_S, MIB, milena, start};
use crate::bench::rounds::{summary, take_turns};

pub(super) type Comparison = fn(&Bench<'_>, &Path) -> Result<()>;

pub(super) const COMPARISONS: [(&str, Comparison); 2] = [("scrubber", scrubber), ("elect-10k", elections)];

/// Prints a figure with and without the cost, which `measure` gets as its flag after the round's number.
fn compare(bench: &Bench<'_>, label: &str, mut measure: impl FnMut(u32, bool) -> Result<f64>) -> Result<()> {
    let rounds =
        (1..=bench.args.rounds).map(|number| take_turns(number, &[true, false], |flag| measure(number, *flag)));
    let rounds = rounds.collect::<Result<Vec<_>>>()?;
    let [with, without] = [0, 1].map(|side| summary(rounds.iter().map(|round| round[side])));
    println!("{label}: {with} / {without} = {}", summary(rounds.iter().map(|round| round[0] / round[1])));
    Ok(())
}

/// The p99 of `rf3-latency` while each broker's scrubber reads an uncached topic, and without scrubbers.
fn scrubber(bench: &Bench<'_>, dir: &Path) -> Result<()> {
    let side = &start(bench.args, "milena", dir)?;
    let cell = CELLS.iter().find(|cell| cell.name == "rf3-latency").context("no latency cell")?;
    let rate = cell.rate().map(|rate| rate * bench.args.cluster_args.rate_scale);
    switch_scrubber(side, false)?;
    let mib = (512.0 * bench.args.fill_scale).ceil();
    let fill = format!("produce --keep --topic {FILLED_TOPIC} --replicas 3 --warmup 0 --duration 300 --max-mib {mib}");
    bench.kbench(side, &fill, LONG_TIMEOUT_S, None)?;
    system::run(Command::new(&bench.kbench).arg("evict").arg(dir))?;
    compare(bench, "p99 in µs, default scrubber / none", |number, is_on| {
        switch_scrubber(side, is_on)?;
        let before = mib_read(side, &[0.0; 3])?;
        let started = Instant::now();
        let run = bench.record(cell, number, bench.measure(cell, rate, side, bench.window())?)?;
        let read = mib_read(side, &before)?.iter().sum::<f64>() / 3.0 / started.elapsed().as_secs_f64();
        eprintln!("    a broker read {read:.1} MiB/s from its disk");
        ensure!(!is_on || read > 1.0, "the scrubbers were idle; raise --fill-scale");
        run["latency_us"]["p99"].as_f64().context("kbench reports a p99")
    })
}

/// Sets the rate to 0, or else to its default and waits until every broker reads.
fn switch_scrubber(cluster: &Cluster, is_on: bool) -> Result<()> {
    let name = "milena.log.scrubber.bytes.per.second";
    let configs = json!([{"name": name, "configOperation": i8::from(is_on), "value": "0"}]);
    let body = json!({"resources": [{"resourceType": 4, "resourceName": "", "configs": configs}]});
    let response = cluster.call("IncrementalAlterConfigs", 1, &body)?;
    ensure!(response["responses"][0]["errorCode"] == 0, "{response}");
    let before = mib_read(cluster, &[0.0; 3])?;
    let has_applied = |read: &Vec<f64>| !is_on || read.iter().all(|mib| *mib > 1.0);
    poll("reads from the disk of --dir", || mib_read(cluster, &before), has_applied).map(drop)
}

/// The MiB that each broker has read from a disk, minus those in `before`.
fn mib_read(cluster: &Cluster, before: &[f64]) -> Result<Vec<f64>> {
    let read = |(pid, before): (u32, &f64)| {
        let text = std::fs::read_to_string(format!("/proc/{pid}/io"))?;
        let bytes = text.lines().find_map(|line| line.strip_prefix("read_bytes: ")).context("no read_bytes")?;
        Ok(bytes.parse::<f64>()? / MIB - before)
    };
    cluster.running_brokers().filter_map(|broker| broker.pid()).zip(before).map(read).collect()
}

/// The time from starting all nodes until every partition has a leader, after a power loss and after a clean stop. The
/// controller is a node of its own, so that all three brokers can shut down in a controlled way.
fn elections(bench: &Bench<'_>, dir: &Path) -> Result<()> {
    let options = Options::new(milena(bench.args)?).production(0, &[]);
    let node = |name: &str| options.clone().dir(&dir.join(name));
    let cluster = &mut Cluster::start(node("controller"), ["1", "2", "3"].map(node).into())?;
    let partitions = (1000.0 * bench.args.fill_scale).ceil() as i32;
    (0..10).try_for_each(|number| create_written_topic(cluster, number, partitions).map(drop))?;
    compare(bench, "seconds to leaders, power loss / clean stop", |number, is_crash| {
        poll("a healthy cluster", || health(cluster), |health| health["healthy"] == true)?;
        if is_crash {
            cluster.lose_power()?;
        } else {
            cluster.nodes_mut().try_for_each(|node| node.stop().map(drop))?;
        }
        rustix::fs::sync();
        let started = Instant::now();
        cluster.start_brokers(&[1, 2, 3])?;
        let unfenced = started.elapsed();
        poll("the leaders", || health(cluster), |health| health["offline"] == json!([]))?;
        let elapsed = started.elapsed();
        let stop = if is_crash { "power loss" } else { "clean stop" };
        eprintln!("  round {number} {stop}: brokers after {unfenced:.2?}, leaders after {elapsed:.2?}");
        Ok(elapsed.as_secs_f64())
    })
}

/// Creates a topic with one record in each partition, and returns its name. The brokers take turns to lead a topic.
pub(super) fn create_written_topic(cluster: &Cluster, number: i32, partitions: i32) -> Result<String> {
    let topic = &format!("kbench-{number}");
    let replicas = [0, 1, 2].map(|step| (number + step) % 3 + 1);
    let configs = [("min.insync.replicas", "2"), ("retention.ms", "-1")];
    cluster.create_topic(topic, &vec![&replicas[..]; partitions as usize], &configs)?;
    let client = &mut cluster.node(replicas[0]).client()?;
    client.timeout = Duration::from_secs(150);
    ready::leader(client, topic, 0..partitions)?;
    let response =
        Produce::each(topic, 0..partitions, &Batch::of(1, 0).build()).set("timeoutMs", 120_000).call(client, 11)?;
    ensure!(response["errorCode"] == 0, "{response}");
    Ok(topic.clone())
}

/// The report of `milena cluster health`, or null. It decodes the metadata much faster than an unoptimized xtask.
fn health(cluster: &Cluster) -> Result<Value> {
    let Kind::Milena(binary) = cluster.node(1).kind() else { unreachable!("these cells start only Milena") };
    let output = Command::new(binary).args(["cluster", "health", "-o", "json", "-b", &cluster.bootstrap()]).output()?;
    Ok(serde_json::from_slice(&output.stdout).unwrap_or_default())
}
