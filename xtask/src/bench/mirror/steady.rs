//! A mirror under a steady load. Both sides of a ratio run at the same time, so the host's speed is the same for them.

use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use milena_testkit::batch::Batch;
use milena_testkit::requests::{Fetch, Produce};
use milena_testkit::server::Server;
use milena_testkit::server::process::Process;
use milena_testkit::wait::poll;
use serde_json::Value;

use super::{Bench, Topic, mirror_maker, print_threads};
use crate::bench::rounds::{digits, median, summary, take_turns};
use crate::bench::warm_up::{MINUTE_S, until_warm, without_jit};
use crate::bench::{field, jit_share, now_ms, pid};

const PARTITIONS: i32 = 12;
const RECORDS_PER_S: i32 = 20_000;
const MEASURED_S: i32 = 60;
/// The page cache that the nodes of a cell fill.
const TOUCHED_MIB: i32 = 4096;
const LAG_PROBES: u32 = 50;

/// A mirror's target, and a node that gets the same batches from producers.
pub(super) fn beside_producer(bench: &Bench<'_>) -> Result<()> {
    let source = bench.source()?;
    let topic = Topic::create(&source, "load", PARTITIONS)?;
    let target = bench.target("target", source.addr())?;
    let plain = bench.node("plain").start()?;
    Topic::create(&plain, &topic.name, PARTITIONS)?;
    topic.await_copy(&source, &target)?;
    let touch = format!("--touch-mib {}", bench.scaled(TOUCHED_MIB));
    let loads = [produce(bench, &source, &topic, &touch)?, produce(bench, &plain, &topic, "")?];
    let rounds = measure(bench, &topic, [&target, &plain], None)?;
    drop(loads);
    bench.check_copy(&topic, &source, &target)?;
    print_costs(bench, "produced", &rounds);
    Ok(())
}

/// A mirror's target, and MirrorMaker 2 with its target. Both copy from the same source.
pub(super) fn beside_mirror_maker(bench: &Bench<'_>) -> Result<()> {
    let source = bench.source()?;
    let topic = Topic::create(&source, "load", PARTITIONS)?;
    let small = Topic::create(&source, "warm-up", PARTITIONS)?;
    let probes = Topic::create(&source, "probes", 1)?;
    let plain = bench.node("plain").start()?;
    let jvm = mirror_maker::start(&bench.dir, &source, &plain)?;
    let target = bench.target("target", source.addr())?;
    let targets = [&target, &plain];
    send_probe(&source, &probes)?;
    targets.iter().try_for_each(|target| probes.await_copy(&source, target).map(drop))?;

    // Smaller batches make more calls.
    let load = produce(bench, &source, &small, "--record-bytes 100 --records 8")?;
    if !bench.args.no_warm {
        bench.watch(&[jvm.id()], MINUTE_S / 2.0)?;
    }
    drop(load);
    small.await_copy(&source, &plain)?;
    let load = produce(bench, &source, &topic, &format!("--touch-mib {}", bench.scaled(TOUCHED_MIB)))?;
    let minute = || Ok(without_jit(&bench.watch(&[jvm.id()], MINUTE_S)?[0], "/server_cpu_s"));
    let is_warm = until_warm(bench.args, minute)?;
    let rounds = measure(bench, &topic, targets, Some(&jvm))?;
    let probe = |number| take_turns(number, &targets, |target| lag_ms(&source, target, &probes));
    let lags = (0..LAG_PROBES).map(probe).collect::<Result<Vec<_>>>()?;
    drop(load);
    targets.iter().try_for_each(|target| bench.check_copy(&topic, &source, target))?;

    print_costs(bench, "MirrorMaker and its target", &rounds);
    let [ours, theirs] = [0, 1].map(|side| lags.iter().map(move |pair| pair[side]));
    let ratio = digits(median(ours.clone()) / median(theirs.clone()));
    println!("  lag in ms, mirror / MirrorMaker: {} / {} = {ratio}", summary(ours), summary(theirs));
    let of_jvm = rounds.iter().map(|round| &round[2]);
    let verdict = if is_warm { "warm" } else { "NOT WARM, so these figures do not count" };
    println!("  JIT compilers, % of the JVM: {}; {verdict}", summary(of_jvm.map(|run| jit_share(run) * 100.0)));
    Ok(())
}

/// Produces from its return until it is dropped.
fn produce(bench: &Bench<'_>, server: &Server, topic: &Topic, options: &str) -> Result<Process> {
    let arguments = format!(
        "produce --addr {} --topic {} --partitions {PARTITIONS} --idempotent --rate {} --duration 86400 {options}",
        server.addr(),
        topic.name,
        bench.scaled(RECORDS_PER_S)
    );
    let load = Process::spawn(Command::new(bench.kbench).args(arguments.split_whitespace()).stdout(Stdio::null()))?;
    poll("the load", || topic.records(server), |records| *records > 0)?;
    Ok(load)
}

/// Watches the nodes and then the JVM. Fails unless both nodes have taken records at the load's rate.
fn measure(bench: &Bench<'_>, topic: &Topic, nodes: [&Server; 2], jvm: Option<&Process>) -> Result<Vec<Vec<Value>>> {
    let mut pids = vec![pid(nodes[0])?, pid(nodes[1])?];
    pids.extend(jvm.map(Process::id));
    let before = [topic.records(nodes[0])?, topic.records(nodes[1])?];
    let started = Instant::now();
    let rounds = bench.watch_rounds(&pids, MEASURED_S)?;
    let rate = f64::from(bench.scaled(RECORDS_PER_S));
    let offered = rate * started.elapsed().as_secs_f64();
    for (node, before) in nodes.into_iter().zip(before) {
        let taken = (topic.records(node)? - before) as f64;
        // The lag may change by a second.
        ensure!((taken - offered).abs() <= rate, "{} took {taken} of {offered:.0} records", node.dir().display());
    }
    Ok(rounds)
}

/// Returns the record's offset.
fn send_probe(source: &Server, topic: &Topic) -> Result<i64> {
    let response = Produce::new(&topic.name, 0, &Batch::of(1, now_ms()?).build()).call(&mut source.client()?, 9)?;
    ensure!(response["errorCode"] == 0, "Produce: {response}");
    Ok(field(&response, "/baseOffset") as i64)
}

/// The time from sending a record to the source until a consumer of the target has it.
fn lag_ms(source: &Server, target: &Server, topic: &Topic) -> Result<f64> {
    // Otherwise each probe would come right after a fetch.
    std::thread::sleep(Duration::from_millis(20));
    topic.await_copy(source, target)?;
    let consumer = &mut target.client()?;
    let started = Instant::now();
    let offset = send_probe(source, topic)?;
    let fetched = Fetch::new(&topic.name, 0, offset).set("minBytes", 1).set("maxWaitMs", 20_000).call(consumer, 12)?;
    ensure!(fetched["highWatermark"] == offset + 1, "the probe at offset {offset} has not arrived: {fetched}");
    Ok(started.elapsed().as_secs_f64() * 1e3)
}

/// Compares the first process with the others together.
fn print_costs(bench: &Bench<'_>, others: &str, rounds: &[Vec<Value>]) {
    let rate = f64::from(bench.scaled(RECORDS_PER_S));
    let cpu = |run: &Value| without_jit(run, "/server_cpu_s") / field(run, "/window_s") / rate * 1e6;
    let print = |label: &str, figure: &dyn Fn(&Value) -> f64| {
        let pairs = rounds.iter().map(|round| [figure(&round[0]), round[1..].iter().map(figure).sum()]);
        // A median would leave out the round with the background flush.
        let [ours, theirs] = [0, 1].map(|side| pairs.clone().map(|pair| pair[side]).sum::<f64>() / rounds.len() as f64);
        let [ours, theirs, ratio] = [ours, theirs, ours / theirs].map(digits);
        let by_round = summary(pairs.map(|[ours, theirs]| ours / theirs));
        println!("  {label}, mirror / {others}: {ours} / {theirs} = {ratio}; rounds: {by_round}");
    };
    print("CPU µs per record", &cpu);
    print("resident MiB", &|run| field(run, "/rss_mib"));
    print_threads(rounds, 0);
    print_threads(rounds, 1);
}
