//! `cargo xtask bench startup`: how long a test waits for a new broker.

use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use milena_testkit::server::process::Process;
use rustix::process::Signal;

use crate::bench;

const STARTS: usize = 21;
const LIMIT: Duration = Duration::from_millis(100);

/// Options of `cargo xtask bench startup`.
#[derive(clap::Args)]
pub(super) struct Args {
    /// The binary of Milena, instead of the release build
    #[arg(long)]
    binary: Option<PathBuf>,
}

/// Prints the median and the range. Fails above 100 ms.
pub(super) fn run(args: &Args) -> Result<()> {
    let binary = args.binary.clone().map_or_else(|| bench::build("release", "milena"), Ok)?;
    let mut times = (0..STARTS).map(|_| time_to_ready(&binary)).collect::<Result<Vec<_>>>()?;
    times.sort_unstable();
    let median = times[STARTS / 2];
    println!("ready after {median:.0?} [{:.0?}..{:.0?}], in {STARTS} starts", times[0], times[STARTS - 1]);
    ensure!(median < LIMIT, "a start may take {LIMIT:?}");
    Ok(())
}

fn time_to_ready(binary: &Path) -> Result<Duration> {
    let started = Instant::now();
    let mut node = Process::spawn(
        Command::new(binary).args(["start", "--ephemeral"]).stdout(Stdio::piped()).stderr(Stdio::null()),
    )?;
    let output = BufReader::new(node.child().stdout.take().context("its output is piped")?);
    output.lines().next().context("`milena start --ephemeral` has failed")??;
    let elapsed = started.elapsed();
    node.signal(Signal::TERM)?;
    node.wait()?;
    Ok(elapsed)
}
