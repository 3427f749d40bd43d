//! A mirror of many partitions, with one record in each.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use milena_system_tests::monitoring::milena;
use milena_testkit::batch::Batch;
use milena_testkit::requests::Produce;
use milena_testkit::server::Server;
use milena_testkit::wait::poll;

use super::{Bench, Topic, print_threads};
use crate::bench::rounds::{digits, summary};
use crate::bench::{field, now_ms, pid};

const TOPIC_PARTITIONS: i32 = 100;
const SETTLE_S: i32 = 5;
const IDLE_S: i32 = 40;
/// NOT_LEADER_OR_FOLLOWER and NOT_ENOUGH_REPLICAS, which producers retry.
const RETRIABLE: [i64; 2] = [6, 19];

/// The source before it is mirrored is the node without a mirror.
pub(super) fn idle(bench: &Bench<'_>) -> Result<()> {
    let watch = |pids: &[u32]| {
        std::thread::sleep(Duration::from_secs_f64(bench.scaled(SETTLE_S).into()));
        bench.watch_rounds(pids, IDLE_S)
    };
    let partitions = bench.scaled(10_000);
    let source = bench.source()?;
    let topics = fill(&source, partitions)?;
    let without = watch(&[pid(&source)?])?;
    let target = bench.target("target", source.addr())?;
    await_copies(&topics, &source, &target)?;
    let with = watch(&[pid(&target)?, pid(&source)?])?;
    // A mirror that has stopped would cost nothing.
    topics.iter().try_for_each(|topic| write_each(&source, topic, 1))?;
    await_copies(&topics, &source, &target)?;
    for (label, pointer, factor) in [("% of a core", "/server_cores", 100.0), ("resident MiB", "/rss_mib", 1.0)] {
        let [plain, target, source] = [(&without, 0), (&with, 0), (&with, 1)]
            .map(|(rounds, process)| rounds.iter().map(move |round| field(&round[process], pointer) * factor));
        // The mean, because the mirror works in bursts.
        let [plain, target, source] = [plain, target, source].map(|it| it.sum::<f64>() / f64::from(bench.args.rounds));
        let added = digits(target - plain);
        let [plain, target, source] = [plain, target, source].map(digits);
        println!(
            "  {label}, {partitions} partitions, target - no mirror: {target} - {plain} = {added}; source: {source}"
        );
    }
    print_threads(&with, 0);
    print_threads(&without, 0);
    Ok(())
}

/// In each round a new target is promoted while the source is suspended.
pub(super) fn failover(bench: &Bench<'_>) -> Result<()> {
    let partitions = bench.scaled(1000);
    let mut source = bench.source()?;
    let topics = fill(&source, partitions)?;
    let mut times = Vec::new();
    for round in 0..bench.args.rounds {
        let target = bench.target(&format!("target-{round}"), source.addr())?;
        await_copies(&topics, &source, &target)?;
        source.pause()?;
        let started = Instant::now();
        milena(&target, "mirror promote m --force --execute")?;
        topics.iter().try_for_each(|topic| write_each(&target, topic, 1))?;
        times.push(started.elapsed().as_secs_f64());
        source.resume()?;
    }
    println!("  s until {partitions} partitions have taken a write: {}", summary(times.into_iter()));
    Ok(())
}

fn fill(source: &Server, partitions: i32) -> Result<Vec<Topic>> {
    let create = |first: i32| {
        let topic = Topic::create(source, &format!("t{first}"), TOPIC_PARTITIONS.min(partitions - first))?;
        write_each(source, &topic, 0)?;
        Ok(topic)
    };
    (0..partitions).step_by(TOPIC_PARTITIONS as usize).map(create).collect()
}

fn await_copies(topics: &[Topic], source: &Server, target: &Server) -> Result<()> {
    topics.iter().try_for_each(|topic| topic.await_copy(source, target).map(drop))
}

/// Writes a record to each partition, which must get this offset.
fn write_each(server: &Server, topic: &Topic, offset: i64) -> Result<()> {
    let batch = Batch::of(1, now_ms()?).build();
    let mut client = server.client()?;
    let mut left = Vec::from_iter(0..topic.partitions);
    let attempt = || {
        let response = client.call("Produce", 9, &Produce::each(&topic.name, left.drain(..), &batch).body())?;
        for partition in response["responses"][0]["partitionResponses"].as_array().context("no partitions")? {
            if RETRIABLE.iter().any(|code| partition["errorCode"] == *code) {
                left.push(field(partition, "/index") as i32);
            } else {
                ensure!(partition["errorCode"] == 0 && partition["baseOffset"] == offset, "Produce: {partition}");
            }
        }
        Ok(left.len())
    };
    poll(&format!("the writes to {}", topic.name), attempt, |left| *left == 0).map(drop)
}
