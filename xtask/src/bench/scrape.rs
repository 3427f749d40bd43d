//! `cargo xtask bench scrape`: the CPU time of a scrape of a broker with many partitions, and a group that has offsets in all.

use std::path::{self, PathBuf};
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use milena_system_tests::monitoring::{milena, start};
use milena_testkit::scrape::{get, sum};
use milena_testkit::server::{Kind, Options};

use crate::bench;

const PARTITIONS_PER_TOPIC: usize = 100;
const SCRAPES: u32 = 20;
const MAX_CPU_MS: f64 = 100.0;

/// Options of `cargo xtask bench scrape`.
#[derive(clap::Args)]
pub(super) struct Args {
    /// The binary of Milena, instead of the release build
    #[arg(long)]
    binary: Option<PathBuf>,
    /// The number of topics, each with 100 partitions
    #[arg(long, default_value_t = 100)]
    topics: usize,
}

/// Prints the figures. Fails above 100 ms.
pub(super) fn run(args: &Args) -> Result<()> {
    let binary = args.binary.clone().map_or_else(|| bench::build("release", "milena"), Ok)?;
    let (server, address) = start(Options::new(Kind::Milena(path::absolute(binary)?)).production(0, &[]))?;
    for number in 0..args.topics {
        milena(&server, &format!("topic create topic-{number} -p {PARTITIONS_PER_TOPIC}"))?;
        milena(&server, &format!("group reset readers --topic topic-{number} --to-earliest --execute"))?;
    }
    let (first, partitions) = (get(&address, "/metrics")?.1, args.topics * PARTITIONS_PER_TOPIC);
    ensure!(first.matches("\nkafka_consumergroup_lag{").count() == partitions, "the scrape lacks partitions");
    let started = Instant::now();
    let (_, last) = (0..SCRAPES).try_fold(Default::default(), |_, _| get(&address, "/metrics"))?;
    let wall_ms = (started.elapsed() / SCRAPES).as_millis();
    let cpu = |metrics| sum(metrics, "process_cpu_seconds_total").context("the scrape lacks the CPU time");
    let cpu_ms = (cpu(&last)? - cpu(&first)?) * 1e3 / f64::from(SCRAPES);
    let (samples, mb) = (last.lines().filter(|line| !line.starts_with('#')).count(), last.len() as f64 / 1e6);
    println!("{partitions} partitions: {samples} samples, {mb:.1} MB, {cpu_ms:.1} ms of CPU, {wall_ms} ms per scrape");
    ensure!(cpu_ms < MAX_CPU_MS, "a scrape may take {MAX_CPU_MS} ms of CPU");
    Ok(())
}
