//! `cargo xtask bench --crash`: one node's start after `kill -9`, and the CPU time of the flushes that shorten it.

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use milena_testkit::server::{Kind, Server};
use milena_testkit::system;
use serde_json::{Value, json};

use super::rounds::{digits, summary, take_turns};
use super::{Args, field, figures, kbench, load, named_cells, open_out, server_options, temp_dir, thread_share};

const START: &str = "crash-start";
/// The cells that measure the flushes, with the arguments of `kbench produce`. One request creates at most 9,999 partitions.
const FLUSHED: [(&str, &str); 3] = [
    ("flush-lag-1k", "--connections 4 --spread 3 --rate 50000"),
    ("flush-lag-small", "--connections 12 --record-bytes 100 --records 1 --rate 5000"),
    ("flush-lag-10k", "--partitions 9990 --connections 4 --spread 250 --record-bytes 100 --records 1 --rate 20000"),
];
const TOPIC: &str = "kbench-crash";
/// With these, 10 GB fit into the active segments.
const PARTITIONS: usize = 12;
/// The default of `milena.log.flush.lag.ms`, and the further time in which a flush must end, in seconds.
const LAG_S: u64 = 30;
const FLUSH_S: u64 = 8;
const START_TIMEOUT: Duration = Duration::from_secs(600);

struct Bench<'a> {
    args: &'a Args,
    kbench: PathBuf,
    out: File,
}

pub(super) fn run(args: &Args) -> Result<()> {
    let names = named_cells(args, &[&[START][..], &FLUSHED.map(|(name, _)| name)].concat())?;
    let is_selected = |name| names.is_empty() || names.contains(&name);
    ensure!(args.rounds > 0, "--rounds must be at least 1");
    let bench = Bench { args, kbench: kbench(args)?, out: open_out(args)? };
    if is_selected(START) {
        bench.starts(temp_dir(args)?.path())?;
    }
    let flushed: Vec<_> = FLUSHED.into_iter().filter(|(name, _)| is_selected(name)).collect();
    if !flushed.is_empty() {
        println!("\n| cell | µs/record with flushes | without | ratio | added by background threads, % |");
        println!("|---|--:|--:|--:|--:|");
    }
    flushed.into_iter().try_for_each(|(name, arguments)| bench.flushes(name, arguments))
}

impl Bench<'_> {
    /// Fills a node of each server and size, and restarts them in turn. They are not pinned.
    fn starts(&self, root: &Path) -> Result<()> {
        let names: Vec<_> = self.args.servers.split(',').filter(|name| *name != "floor").collect();
        let last = names.len().checked_sub(1).context("--servers must name milena, kafka or both")?;
        let sizes = [1.0, 10.0].map(|gigabytes| gigabytes * self.args.fill_scale);
        let mut nodes = Vec::new();
        let mut flushed_at = Instant::now();
        for (name, gigabytes) in names.iter().flat_map(|name| sizes.map(|size| (name, size))) {
            let dir = root.join(format!("{name}-{gigabytes}"));
            let server = server_options(self.args, name, &dir)?.under(&[]).start()?;
            let mib = (gigabytes * 1e9 / f64::from(1 << 20)).ceil();
            let topic = format!("--keep --topic {TOPIC} --partitions {PARTITIONS} --spread {PARTITIONS}");
            let fill =
                format!("produce {topic} --connections 1 --idempotent --warmup 0 --duration 3600 --max-mib {mib}");
            figures(load(&self.kbench, &fill, &server)?)?;
            // Apache Kafka has no flush to wait for.
            if matches!(server.kind(), Kind::Milena(_)) {
                self.evict(&server)?;
                flushed_at = Instant::now() + Duration::from_secs(LAG_S + FLUSH_S);
            }
            nodes.push((name, gigabytes, end_offsets(&server)?, server));
        }
        rustix::fs::sync();
        std::thread::sleep(flushed_at.saturating_duration_since(Instant::now()));
        nodes.iter_mut().try_for_each(|(.., server)| server.kill().map(drop))?;
        let order: Vec<_> = (0..nodes.len()).collect();
        let mut rounds = Vec::new();
        for number in 1..=self.args.rounds {
            rounds.push(take_turns(number, &order, |at| {
                let (name, gigabytes, ends, server) = &mut nodes[*at];
                self.evict(server)?;
                let seconds = time_start(server, ends)?;
                let run = json!({"cell": START, "server": name, "round": number, "gb": gigabytes, "seconds": seconds});
                writeln!(&self.out, "{run}")?;
                eprintln!("  round {number} {START} {name}, {gigabytes} GB: {} s", digits(seconds));
                Ok(seconds)
            })?);
        }
        println!("| GB | {}, s | {} / {} |", names.join(", s | "), names[0], names[last]);
        println!("|{}", "--:|".repeat(names.len() + 2));
        for (size, gigabytes) in sizes.iter().enumerate() {
            let seconds = |side: usize| rounds.iter().map(move |round| round[side * sizes.len() + size]);
            let columns: Vec<_> = (0..=last).map(|side| summary(seconds(side))).collect();
            let ratios = seconds(0).zip(seconds(last)).map(|(first, last)| first / last);
            println!("| {gigabytes} | {} | {} |", columns.join(" | "), summary(ratios));
        }
        Ok(())
    }

    fn evict(&self, server: &Server) -> Result<()> {
        system::run(Command::new(&self.kbench).arg("evict").arg(server.data_dir())).map(drop)
    }

    /// Compares new nodes with and without flushes. The window is one lag long, and includes one flush of each log.
    fn flushes(&self, name: &str, arguments: &str) -> Result<()> {
        let window = format!("--warmup {FLUSH_S} --duration {LAG_S} --touch-mib 2048");
        let measure = |number: u32, lag_ms: u64| {
            let dir = temp_dir(self.args)?;
            let options = server_options(self.args, "milena", dir.path())?;
            let server = options.set("milena.log.flush.lag.ms", &lag_ms.to_string()).start()?;
            rustix::fs::sync();
            let arguments = format!("produce --keep --idempotent --server milena --cell {name} {arguments} {window}");
            let mut run = figures(load(&self.kbench, &arguments, &server)?)?;
            run["round"] = json!(number);
            run["flush_lag_ms"] = json!(lag_ms);
            writeln!(&self.out, "{run}")?;
            Ok(run)
        };
        let rounds =
            (1..=self.args.rounds).map(|number| take_turns(number, &[LAG_S * 1000, 0], |lag| measure(number, *lag)));
        let rounds = rounds.collect::<Result<Vec<_>>>()?;
        let cost = |run: &Value| field(run, "/us_per_record");
        let [with, without] = [0, 1].map(|side| summary(rounds.iter().map(|round| cost(&round[side]))));
        let ratio = summary(rounds.iter().map(|round| cost(&round[0]) / cost(&round[1])));
        // The machine's speed varies between runs by more than the flushes cost, but shares within a run do not.
        let reactors = |run: &Value| thread_share(run, "reactor");
        let added = summary(rounds.iter().map(|round| (reactors(&round[1]) / reactors(&round[0]) - 1.0) * 100.0));
        println!("| {name} | {with} | {without} | {ratio} | {added} |");
        Ok(())
    }
}

/// The seconds from the start until every partition has its former end offset. Then it kills the server again.
fn time_start(server: &mut Server, ends: &[i64]) -> Result<f64> {
    let started = Instant::now();
    server.launch()?;
    while !end_offsets(server).is_ok_and(|found| found == ends) {
        let is_starting = server.exit_status()?.is_none() && started.elapsed() < START_TIMEOUT;
        ensure!(is_starting, "the server does not serve all its records:\n{}", server.log_tail(20));
        std::thread::sleep(Duration::from_millis(1) + started.elapsed() / 100);
    }
    let seconds = started.elapsed().as_secs_f64();
    server.kill()?;
    Ok(seconds)
}

fn end_offsets(server: &Server) -> Result<Vec<i64>> {
    let partitions: Value = (0..PARTITIONS).map(|index| json!({"partitionIndex": index, "timestamp": -1})).collect();
    let body = json!({"replicaId": -1, "topics": [{"name": TOPIC, "partitions": partitions}]});
    let response = server.client()?.call("ListOffsets", 7, &body)?;
    let partitions = response["topics"][0]["partitions"].as_array().context("no partitions")?;
    let end =
        |index| partitions.iter().find(|it| it["partitionIndex"] == index && it["errorCode"] == 0)?["offset"].as_i64();
    (0..PARTITIONS).map(end).collect::<Option<_>>().with_context(|| response.to_string())
}
