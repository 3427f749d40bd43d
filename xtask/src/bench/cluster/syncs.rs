//! What Milena's syncs cost, in units of its disk. The cells run only by name.

use std::fs::File;
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Instant;

use anyhow::Result;
use serde_json::{Value, json};

use super::cells::{REPLICATED, retention};
use super::recovery::Comparison;
use super::side::{OnDisks, Side};
use super::{Bench, LONG_TIMEOUT_S, wait_for_quiet};
use crate::bench::rounds::{digits, median, summary, take_turns};
use crate::bench::{field, figures};

pub(super) const COMPARISONS: [(&str, Comparison); 2] = [("sync-latency", latency), ("sync-throughput", throughput)];

/// A name, kbench's arguments, and the targets of p50 and p99 in flushes. *Busy* has the batches of `java-default`.
const PACED: [(&str, &str, [f64; 2]); 3] = [
    ("idle", "--rate 200 --records 1 --connections 12 --warmup 1", [1.2, 3.0]),
    ("busy", "--rate 5000 --records 15 --connections 1 --warmup 1", [2.2, 4.0]),
    // The warm-up outlasts the syncs of the topic's creation.
    ("busy, 5,000 partitions", "--rate 5000 --records 15 --connections 1 --partitions 5000 --warmup 10", [2.2, 10.0]),
];

/// A name, kbench's arguments, and the target as a share of the disk's rate.
const UNPACED: [(&str, &str, f64); 3] = [
    ("batches of 1 MB", "--batch-bytes 1000000 --connections 4 --depth 2 --warmup 1", 0.9),
    ("batches of 16 KiB", "--batch-bytes 16384 --connections 4 --warmup 5", 0.45),
    (
        "the same on 5,000 partitions",
        "--batch-bytes 16384 --connections 4 --spread 8 --partitions 5000 --warmup 10",
        0.35,
    ),
];

const OPTED_OUT: &str = "--config flush.messages=9223372036854775807";

/// Compares a default topic with one that has opted out.
fn latency(bench: &Bench<'_>, dir: &Path) -> Result<()> {
    let cluster = OnDisks::start(bench.args, "milena", dir, |node| node)?;
    let flush_ms = flush_ms(&dir.join("1/data/probe"))?;
    println!("\nA flush takes {} ms.\n", digits(flush_ms));
    println!(
        "| load | percentile | opted out, ms | default, ms | difference, flushes | target |\n|---|---|--:|--:|--:|--:|"
    );

    for (name, load, targets) in PACED {
        let measure = |config: &&str| produce(bench, &cluster, name, &format!("{load} {} {config}", retention(5e6)));
        let rounds = (1..=bench.args.rounds).map(|number| take_turns(number, &[OPTED_OUT, ""], measure));
        let rounds = rounds.collect::<Result<Vec<_>>>()?;

        for (percentile, target) in ["p50", "p99"].into_iter().zip(targets) {
            let ms = |run: &Value| field(run, &format!("/latency_us/{percentile}")) / 1e3;
            let [opted_out, default] = [0, 1].map(|side| digits(median(rounds.iter().map(|round| ms(&round[side])))));
            let added = summary(rounds.iter().map(|round| (ms(&round[1]) - ms(&round[0])) / flush_ms));
            println!("| {name} | {percentile} | {opted_out} | {default} | {added} | {target} |");
        }
    }
    Ok(())
}

/// Each node stores all records, so the rate of one disk is the limit.
fn throughput(bench: &Bench<'_>, dir: &Path) -> Result<()> {
    let cluster = OnDisks::start(bench.args, "milena", dir, |node| node)?;
    let disk_rate = mb_per_s(dir)?;
    println!("\nEach disk writes {} MB/s.\n", digits(disk_rate));
    println!("| load | MB/s | of the disk's | target |\n|---|--:|--:|--:|");

    for (name, load, target) in UNPACED {
        let load = format!("{load} {}", retention(disk_rate * 1e6));
        let rounds = (0..bench.args.rounds).map(|_| Ok(field(&produce(bench, &cluster, name, &load)?, "/mb_per_s")));
        let rates = rounds.collect::<Result<Vec<_>>>()?;

        let shares = summary(rates.iter().map(|rate| rate / disk_rate));
        println!("| {name} | {} | {shares} | {target} |", digits(median(rates.into_iter())));
    }

    let rounds = (0..bench.args.rounds).map(|_| beside_bulk(bench, &cluster, disk_rate / 2.0));
    let p99s = rounds.collect::<Result<Vec<_>>>()?;
    println!(
        "\nBeside half of the disk's rate, a small topic's p99 is {} ms. The target is 25.",
        summary(p99s.into_iter())
    );
    Ok(())
}

/// The p99 of the idle load, in ms, beside large batches at this rate.
fn beside_bulk(bench: &Bench<'_>, cluster: &OnDisks, mb_per_s: f64) -> Result<f64> {
    let duration = bench.window().seconds + 3.0;
    let bytes_per_s = mb_per_s * 1e6;
    let arguments = format!(
        "produce {REPLICATED} --batch-bytes 1000000 --rate {} --warmup 0 --duration {duration} {} --addr {}",
        (bytes_per_s / 1024.0).round(),
        retention(bytes_per_s),
        cluster.addr()
    );
    let mut command = Command::new(&bench.kbench);
    let bulk = command.args(arguments.split(' ')).stdout(Stdio::piped()).spawn()?;

    let small = produce(bench, cluster, "beside bulk", PACED[0].1);
    figures(bulk)?;
    Ok(field(&small?, "/latency_us/p99") / 1e3)
}

fn produce(bench: &Bench<'_>, cluster: &OnDisks, name: &str, load: &str) -> Result<Value> {
    // A topic that has opted out leaves its writes to the next run.
    rustix::fs::sync();
    wait_for_quiet()?;

    let duration = bench.window().seconds;
    let arguments = format!("produce --idempotent {REPLICATED} --duration {duration} {load}");
    let mut run = bench.kbench(cluster, arguments.trim_end(), LONG_TIMEOUT_S, None)?;
    run["cell"] = json!(name);
    writeln!(&bench.out, "{run}")?;
    Ok(run)
}

/// The median time of a synchronous overwrite of 4 KiB, at the pace of the idle load.
fn flush_ms(path: &Path) -> Result<f64> {
    let file = File::create_new(path)?;
    let mut times = Vec::new();
    for _ in 0..200 {
        let started = Instant::now();
        file.write_all_at(&[1; 4096], 0)?;
        file.sync_data()?;
        times.push(started.elapsed().as_secs_f64() * 1e3);
        std::thread::sleep(std::time::Duration::from_millis(5));
    }

    std::fs::remove_file(path)?;
    Ok(median(times.into_iter()))
}

/// The rate of sequential writes on each node's disk while all three write, because they share the machine.
fn mb_per_s(dir: &Path) -> Result<f64> {
    const MEGABYTES: u32 = 500;
    let write = |node: u32| {
        let path = dir.join(format!("{node}/data/probe"));
        let mut file = File::create_new(&path)?;
        let chunk = vec![1; 10_000_000];
        for _ in 0..MEGABYTES / 10 {
            file.write_all(&chunk)?;
            file.sync_data()?;
        }
        std::fs::remove_file(path)
    };

    let started = Instant::now();
    std::thread::scope(|scope| {
        let writers = [1, 2, 3].map(|node| scope.spawn(move || write(node)));
        writers.into_iter().try_for_each(|writer| writer.join().expect("a writer does not panic"))
    })?;
    Ok(f64::from(MEGABYTES) / started.elapsed().as_secs_f64())
}
