//! `cargo xtask bench --tiered`: the cost and speed of tiered storage on one node.

mod catalog;
mod directory;
mod s3;

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use milena_system_tests::tiered::topic::{EARLIEST_LOCAL, LAST_TIERED, Topic};
use milena_testkit::batch::Batch;
use milena_testkit::server::Server;
use milena_testkit::wait::poll;
use serde_json::Value;

use super::rounds::summary;
use super::{Args, figures, kbench, now_ms, pid, run_cells};

/// Takes a new directory.
type Cell = fn(&Bench<'_>, &Path) -> Result<()>;

const CELLS: [(&str, Cell); 4] =
    [("copy-read", directory::run), ("download", s3::download), ("hung", s3::hung), ("segments", catalog::run)];

/// The server pays for each poll, so polls are rare.
const COPY_POLL_INTERVAL: Duration = Duration::from_millis(200);

struct Bench<'a> {
    args: &'a Args,
    kbench: PathBuf,
}

/// A topic of one partition that has all its records but the last in closed segments.
struct Filled {
    topic: Topic,
    last_offset: i64,
    /// The sizes of the closed segments, in order.
    segment_bytes: Vec<u64>,
}

/// Prints each cell's figures as soon as it is measured.
pub(super) fn run(args: &Args) -> Result<()> {
    ensure!(args.rounds > 0, "--rounds must be at least 1");
    let bench = Bench { args, kbench: kbench(args)? };
    run_cells(args, &CELLS, |_, cell, dir| cell(&bench, dir))
}

impl Bench<'_> {
    /// Measures each round. Round 0 does not count.
    fn rounds<T>(&self, mut measure: impl FnMut(u32) -> Result<T>) -> Result<Vec<T>> {
        if !self.args.no_warm {
            measure(0)?;
        }
        (1..=self.args.rounds).map(measure).collect()
    }

    fn scaled(&self, count: u64) -> u64 {
        (count as f64 * self.args.fill_scale).ceil() as u64
    }

    fn kbench(&self, server: &Server, arguments: &str) -> Result<Value> {
        let mut command = Command::new("taskset");
        command.args(["-c", &self.args.client_cpu.to_string()]).arg(&self.kbench).args(arguments.split(' '));
        command.args(["--addr", &server.addr().to_string(), "--pid", &pid(server)?.to_string()]);
        figures(command.stdout(Stdio::piped()).spawn()?).with_context(|| server.log_tail(5))
    }

    /// Writes a topic that is not tiered yet. Both sizes are scaled.
    fn fill(&self, server: &Server, name: &str, mib: u64, segment_mib: u64) -> Result<Filled> {
        let arguments = format!(
            "produce --keep --topic {name} --partitions 1 --connections 1 --warmup 0 --duration 300 --max-mib {} \
             --config segment.bytes={} --config segment.ms=600000 --config retention.ms=-1",
            self.scaled(mib),
            self.scaled(segment_mib) << 20,
        );
        self.kbench(server, &arguments)?;
        let mut topic = Topic::open(server.addr(), name)?;
        // A timestamp more than `segment.ms` ahead rolls the segment.
        let last_offset = topic.produce(&Batch::of(1, now_ms()? + 1_200_000), None)?;
        let entries = std::fs::read_dir(server.data_dir().join(format!("{name}-0")))?;
        let mut segments = entries.map(|entry| Ok(entry?.path())).collect::<Result<Vec<_>>>()?;
        segments.retain(|path| is_log(path));
        segments.sort();
        segments.pop();
        let segment_bytes = segments.iter().map(|path| Ok(path.metadata()?.len())).collect::<Result<_>>()?;
        rustix::fs::sync();
        Ok(Filled { topic, last_offset, segment_bytes })
    }

    /// Each consumer reads the whole topic once. `kbench mix` also needs a producer, which sends one record a second.
    fn read(&self, server: &Server, filled: &Filled, consumers: i64) -> Result<Value> {
        let arguments = format!(
            "mix --partitions 1 --connections 1 --records 1 --rate 1 --warmup 0 --duration 120 --cold-topic {} \
             --cold-readers {consumers}",
            filled.topic.name
        );
        let run = self.kbench(server, &arguments)?;
        ensure!(run["cold"]["records"] == consumers * (filled.last_offset + 1), "the read is incomplete: {run}");
        Ok(run)
    }
}

impl Filled {
    fn bytes(&self) -> f64 {
        self.segment_bytes.iter().sum::<u64>() as f64
    }

    fn copy(&self) -> Result<()> {
        self.topic.configure(&[("remote.storage.enable", "true")])?;
        let last_tiered = || {
            std::thread::sleep(COPY_POLL_INTERVAL);
            self.topic.offset(LAST_TIERED)
        };
        poll("the copies", last_tiered, |offset| *offset == self.last_offset - 1).map(drop)
    }

    fn delete_local_segments(&self) -> Result<()> {
        self.topic.configure(&[("local.retention.bytes", "1")])?;
        self.topic.await_offset(EARLIEST_LOCAL, self.last_offset)
    }
}

/// Prints a figure of two sides, and their ratio.
fn print_ratio<T>(label: &str, rounds: &[Vec<T>], figure: impl Fn(&T) -> f64) {
    let [first, second] = [0, 1].map(|side| summary(rounds.iter().map(|round| figure(&round[side]))));
    let ratio = summary(rounds.iter().map(|round| figure(&round[0]) / figure(&round[1])));
    println!("{label}: {first} / {second} = {ratio}");
}

fn is_log(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "log")
}
