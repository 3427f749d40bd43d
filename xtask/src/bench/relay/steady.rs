//! Traffic, requests, latency and CPU while everything works.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use milena_system_tests::relay::Zones;
use milena_testkit::batch::Batch;
use milena_testkit::cluster::Cluster;
use milena_testkit::requests::{Fetch, Produce};
use milena_testkit::{ports, registry};
use serde_json::{Value, json};

use super::{Bench, LOAD, latency_ms, print_latency};
use crate::bench::rounds::{digits, summary, take_turns};
use crate::bench::{field, figures, now_ms};

/// The seconds of a single run, of a round whose CPU time is compared, and of any other.
const LONG: u64 = 60;
const ROUND: u64 = 20;
const SHORT: u64 = 10;
/// The sockets and the requests are counted from then on, until a second before the end.
const COUNTED_FROM: Duration = Duration::from_secs(3);
const PROBE: &str = "probe";

/// One run of the load, with the rates of bytes and requests. `meanwhile` is repeated during their count.
fn measure(
    bench: &Bench<'_>,
    zones: &Zones,
    has_relay: bool,
    arguments: &str,
    seconds: u64,
    mut meanwhile: impl FnMut() -> Result<()>,
) -> Result<Value> {
    let counts = || -> Result<_> {
        let requests = zones.proxy.requests();
        let count =
            |method| requests.iter().filter(|it| it.starts_with(method) && it.contains("milena/relay/")).count();
        Ok((Instant::now(), [count("PUT") as f64, count("GET") as f64, zones.bytes_between_nodes()? as f64]))
    };
    let load = bench.produce(&zones.cluster, has_relay, &format!("{arguments} --warmup 2 --duration {seconds}"))?;
    sleep(COUNTED_FROM);
    let (start, before) = counts()?;
    for turn in (0..).take_while(|_| start.elapsed().as_secs() < seconds - 2) {
        // The pauses differ, so that the turns meet all phases of the linger.
        sleep(Duration::from_millis(turn * 97 % 250));
        meanwhile()?;
    }
    let (end, after) = counts()?;
    let mut run = figures(load)?;
    for (at, name) in ["puts", "gets", "between"].into_iter().enumerate() {
        run[name] = json!((after[at] - before[at]) / (end - start).as_secs_f64());
    }
    Ok(run)
}

/// The time from sending a record until a consumer of a follower has it.
fn probe_ms(cluster: &Cluster) -> Result<f64> {
    let (producer, consumer) = (&mut cluster.node(1).client()?, &mut cluster.node(2).client()?);
    let started = Instant::now();
    let written = Produce::new(PROBE, 0, &Batch::of(1, now_ms()?).build()).set("acks", -1).call(producer, 9)?;
    let offset = field(&written, "/baseOffset") as i64;
    let fetched = Fetch::new(PROBE, 0, offset).set("minBytes", 1).set("maxWaitMs", 20_000).call(consumer, 12)?;
    ensure!(fetched["highWatermark"] == offset + 1, "the probe has not arrived: {written}, {fetched}");
    Ok(started.elapsed().as_secs_f64() * 1e3)
}

fn print_probes(probes: &[f64]) {
    println!(
        "  until a follower's consumer has it, in {} probes: {} ms",
        probes.len(),
        summary(probes.iter().copied())
    );
}

fn share_between(run: &Value) -> f64 {
    field(run, "/between") / (2e6 * field(run, "/mb_per_s"))
}

fn print_requests<'a>(runs: impl Iterator<Item = &'a Value> + Clone, brokers: u32, followers: u32) {
    println!("  PUTs a second and broker: {}", summary(runs.clone().map(|it| field(it, "/puts") / f64::from(brokers))));
    let gets = runs.map(|it| field(it, "/gets") / field(it, "/puts") / f64::from(followers));
    println!("  GETs for each object and follower: {}", summary(gets));
}

/// The relay and direct replication take turns.
pub(super) fn beside_direct(bench: &Bench<'_>) -> Result<()> {
    let zones = bench.zones(3)?;
    zones.cluster.create_topic(PROBE, &[&[1, 2, 3]], &[("milena.relay.enable", "true")])?;
    let mut probes = Vec::new();
    let sides = ["relay", "direct"];
    let round = |number| {
        take_turns(number, &sides, |side| match *side {
            "relay" => measure(bench, &zones, true, LOAD, ROUND, || probe_ms(&zones.cluster).map(|ms| probes.push(ms))),
            _ => measure(bench, &zones, false, LOAD, ROUND, || Ok(())),
        })
    };
    let rounds = (1..=bench.args.rounds).map(round).collect::<Result<Vec<_>>>()?;
    let of = |side: usize| rounds.iter().map(move |round| &round[side]);
    for (at, side) in sides.iter().enumerate() {
        let [p50, p99] = ["p50", "p99"].map(|statistic| summary(of(at).map(|run| latency_ms(run, statistic))));
        let [cores, memory] =
            ["/server_cores", "/peak_rss_mib"].map(|name| summary(of(at).map(|run| field(run, name))));
        println!("  {side}: p50 {p50} ms, p99 {p99} ms, {cores} cores, peak {memory} MiB");
    }
    let ratio = |name| summary(rounds.iter().map(|round| field(&round[0], name) / field(&round[1], name)));
    println!("  CPU: {} of direct replication", ratio("/cpu_s_per_gb"));
    println!("  bytes between the nodes: {} of direct replication", ratio("/between"));
    print_probes(&probes);
    print_requests(of(0), 3, 2);
    for (side, run) in sides.iter().zip(&rounds[0]) {
        eprintln!("  {side}, CPU s by thread: {}", run["server_cpu_s_by_thread"]);
    }
    Ok(())
}

/// At a sixth of the load, the store and the brokers hardly wait for each other's CPU time.
pub(super) fn alone(bench: &Bench<'_>) -> Result<()> {
    let zones = bench.zones(3)?;
    zones.cluster.create_topic(PROBE, &[&[1, 2, 3]], &[("milena.relay.enable", "true")])?;
    let light = "--partitions 100 --rate 5120 --batch-bytes 16384 --depth 500 --keep";
    for (title, load, seconds) in [("5 MiB/s", light, 2 * SHORT), ("30 MiB/s", LOAD, LONG)] {
        let mut probes = Vec::new();
        let run = measure(bench, &zones, true, load, seconds, || probe_ms(&zones.cluster).map(|ms| probes.push(ms)))?;
        print_latency(title, &run);
        print_probes(&probes);
        println!("  bytes between the nodes: {} of the replicated ones", digits(share_between(&run)));
        print_requests([&run].into_iter(), 3, 2);
    }
    Ok(())
}

/// Each leader has four followers, with different partitions. It thus uploads each record twice, which two CPUs
/// manage only for a part of the load.
pub(super) fn six_brokers(bench: &Bench<'_>) -> Result<()> {
    let zones = bench.zones(6)?;
    let replicas =
        Vec::from_iter((0..100).map(|at| [at, at + 1 + at / 6 * 3, at + 2 + at / 12 * 3].map(|it| it % 6 + 1)));
    let replicas = Vec::from_iter(replicas.iter().map(|it| &it[..]));
    let run = |round| {
        zones.cluster.create_topic(&format!("six-{round}"), &replicas, &[("milena.relay.enable", "true")])?;
        let arguments = format!("--topic six-{round} --partitions 100 --rate 12288 --depth 500");
        measure(bench, &zones, true, &arguments, SHORT, || Ok(()))
    };
    let runs = (0..bench.args.rounds).map(run).collect::<Result<Vec<_>>>()?;
    print_requests(runs.iter(), 6, 4);
    let shares = runs.iter().map(share_between);
    println!("  bytes between the nodes: {} of the replicated ones", summary(shares));
    Ok(())
}

/// One idempotent producer with five batches of 1 MiB in flight to each leader.
pub(super) fn unpaced(bench: &Bench<'_>) -> Result<()> {
    let address = format!("127.0.0.1:{}", ports::free());
    let mut nodes = bench.nodes(bench.milena, 3);
    nodes[0] = nodes[0].clone().set("milena.registry.listener", &address);
    let zones = Zones::start(Vec::new(), nodes)?;
    registry::await_ready(&address)?;
    let schema = json!({"type": "fixed", "name": "Value", "size": 1019}).to_string();
    registry::call(&address, "POST /subjects/true-value/versions", &json!({"schema": schema}))?;
    for validates in [false, true] {
        let arguments = format!(
            "--topic {validates} --partitions 3 --connections 1 --idempotent --batch-bytes 1048576 --payload framed \
             --config milena.value.payload.validation={validates}"
        );
        let run = measure(bench, &zones, true, &arguments, SHORT, || Ok(()))?;
        let [rate, between] = [field(&run, "/mb_per_s") / 3.0 / 1.048_576, share_between(&run)].map(digits);
        println!(
            "  payload validation {validates}: {rate} MiB/s to each leader, {between} of the bytes between the nodes"
        );
    }
    Ok(())
}
