//! `milena perf`: measures throughput and latency.

mod consume;
mod e2e;
mod produce;

use std::process::ExitCode;
use std::time::Duration;

use anyhow::Result;
use clap::builder::RangedU64ValueParser;
use serde_json::{Value, json};

use crate::connect;
use crate::output::{Output, Progress, Table};
use crate::perf::{Latencies, Throttle};

/// Size of the random buffer that payloads are sliced from.
const POOL_BYTES: usize = 1 << 20;
/// Distance in bytes between the starts of consecutive payloads.
const STRIDE: usize = 61;
/// Maximum payload size. Several copies of a payload are held in memory.
const MAX_PAYLOAD_BYTES: u64 = 1 << 30;

/// Arguments of `milena perf`.
#[derive(clap::Args)]
pub struct Arguments {
    #[command(flatten)]
    at: connect::Arguments,
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand)]
enum Command {
    /// Produces records at full speed or a fixed rate, and reports throughput and latency.
    Produce(produce::Arguments),
    /// Consumes the existing records at full speed, and reports throughput and the wait for each poll.
    Consume(consume::Arguments),
    /// Produces and consumes one record at a time, and reports the end-to-end latency.
    E2e(e2e::Arguments),
}

/// Runs one of the measurements.
pub fn run(arguments: &Arguments) -> Result<ExitCode> {
    match &arguments.command {
        Command::Produce(produce) => produce::run(&arguments.at, produce),
        Command::Consume(consume) => consume::run(&arguments.at, consume),
        Command::E2e(e2e) => e2e::run(&arguments.at, e2e),
    }
}

/// Generates payloads of a fixed size that differ within a batch.
struct PayloadPool {
    bytes: Vec<u8>,
    size: usize,
    at: usize,
}

impl PayloadPool {
    fn new(size: usize) -> Self {
        // Letters, so that payloads compress like random text.
        let bytes = (0..POOL_BYTES + size).map(|_| fastrand::u8(b'A'..=b'Z')).collect();
        Self { bytes, size, at: 0 }
    }

    fn next(&mut self) -> &[u8] {
        let payload = &self.bytes[self.at..self.at + self.size];
        self.at = (self.at + STRIDE) % POOL_BYTES;
        payload
    }
}

/// Parses `--size`.
fn size_parser() -> RangedU64ValueParser<usize> {
    RangedU64ValueParser::<usize>::new().range(0..=MAX_PAYLOAD_BYTES)
}

/// Parses `--rate`, which must be positive.
fn parse_rate(text: &str) -> Result<f64, &'static str> {
    text.parse::<f64>().ok().filter(|rate| *rate > 0.0).ok_or("must be a number above 0")
}

/// Starts a throttle for `--rate`. Without a rate it is unlimited.
fn throttle(rate: Option<f64>) -> Throttle {
    Throttle::new(rate.unwrap_or(-1.0))
}

/// Prints the record count, throughput and latencies.
fn report(output: Output, records: u64, bytes: u64, elapsed: Duration, latencies: &Latencies) {
    let seconds = elapsed.as_secs_f64();
    let rounded = |value: f64| (value * 1000.0).round() / 1000.0;
    let columns = [
        "records",
        "records_per_second",
        "mib_per_second",
        "mean_ms",
        "p50_ms",
        "p95_ms",
        "p99_ms",
        "p999_ms",
        "max_ms",
    ];
    let mut table = Table::new(columns);
    let percentile = |percent: f64| json!(rounded(latencies.percentile(percent)));
    table.row([
        json!(records),
        json!((records as f64 / seconds).round() as u64),
        json!(rounded(bytes as f64 / seconds / (1 << 20) as f64)),
        json!(rounded(latencies.mean())),
        percentile(50.0),
        percentile(95.0),
        percentile(99.0),
        percentile(99.9),
        json!(rounded(latencies.max())),
    ]);
    match table.value() {
        Value::Array(rows) if !output.is_table() => rows.iter().for_each(|row| output.value(row)),
        _ => output.table(&table),
    }
}
