//! `cargo xtask soak`: runs the simulator's tests with ever new seeds.
//!
//! A round of a test has as many seeds as its ordinary run, which is round 0. The tests take turns, so all advance
//! together. Each turn has a process of its own, because a seed with killed nodes leaves about 10 MB behind.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use milena_system_tests::cargo::{cargo, target_dir};
use milena_system_tests::harness::run_within;
use milena_testkit::system;
use serde_json::Value;

/// Only a hang reaches this.
const TURN_TIMEOUT: Duration = Duration::from_mins(30);

/// Options of `cargo xtask soak`.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Start no further test after this time. The build does not count
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    minutes: u32,
    /// Only the tests whose names contain one of these
    filter: Vec<String>,
    /// Cargo's profile; `dev` shares the build of `cargo test --workspace`, and runs slower
    #[arg(long, default_value = "sim")]
    profile: String,
}

/// Ends at the first failure, and the next run begins with that turn.
pub(crate) fn run(args: &Args) -> Result<()> {
    let binary = build(&args.profile)?;
    let listing = system::output(Command::new(&binary).arg("--list").args(&args.filter))?;
    let tests = Vec::from_iter(listing.lines().filter_map(|line| line.strip_suffix(": test")));
    let mut progress = Progress::load(target_dir().join("soak.json"))?;

    let started = Instant::now();
    let mut total = 0;
    while started.elapsed() < Duration::from_mins(args.minutes.into()) {
        let (round, test) = progress.next(&tests).context("no selected test takes seeds")?;
        let seeds = run_turn(&binary, test, round)?;
        match &seeds[..] {
            [] => println!("{test}: ok, takes no seeds"),
            [seed] => println!("{test}: ok, seed {seed}"),
            [first, .., last] => println!("{test}: ok, seeds {first} to {last}"),
        }
        progress.record(test, (!seeds.is_empty()).then_some(round + 1))?;
        total += seeds.len();
    }
    println!("{total} seeds have passed; the next run continues from {}", progress.file.display());
    Ok(())
}

/// Returns the simulator's test binary.
fn build(profile: &str) -> Result<PathBuf> {
    let mut command =
        cargo(&["test", "--package", "milena-sim", "--package", "milena-test-features", "--test", "suite"]);
    command.args(["--no-run", "--profile", profile, "--message-format", "json-render-diagnostics"]);
    let output = command.stderr(Stdio::inherit()).output()?;
    ensure!(output.status.success(), "the simulator does not build");

    let executable = |line: &str| Some(line.parse::<Value>().ok()?["executable"].as_str()?.into());
    String::from_utf8(output.stdout)?.lines().rev().find_map(executable).context("Cargo names no test binary")
}

/// Returns the seeds that the test has printed.
fn run_turn(binary: &Path, test: &str, round: u64) -> Result<Vec<u64>> {
    let mut command = Command::new(binary);
    command.args(["--include-ignored", "--show-output", "--exact", test]).env("MILENA_FIRST_ROUND", round.to_string());
    command.env_remove("MILENA_SEED").env_remove("MILENA_SEEDS").env_remove("MILENA_ROUNDS");
    let output = run_within(&mut command, TURN_TIMEOUT).with_context(|| format!("round {round} of {test}"))?;
    Ok(output.lines().filter_map(|line| line.strip_prefix("MILENA_SEED=")?.parse().ok()).collect())
}

/// How far each test has come, in all runs so far.
struct Progress {
    file: PathBuf,
    /// `None` for a test that takes no seeds.
    next_rounds: BTreeMap<String, Option<u64>>,
}

impl Progress {
    fn load(file: PathBuf) -> Result<Self> {
        let text = if file.exists() { fs::read_to_string(&file)? } else { "{}".to_owned() };
        let next_rounds = serde_json::from_str(&text).with_context(|| format!("remove {}", file.display()))?;
        Ok(Self { file, next_rounds })
    }

    /// The round and the name of the test that is furthest behind.
    fn next<'a>(&self, tests: &[&'a str]) -> Option<(u64, &'a str)> {
        tests.iter().filter_map(|&test| Some((self.next_rounds.get(test).copied().unwrap_or(Some(1))?, test))).min()
    }

    fn record(&mut self, test: &str, next_round: Option<u64>) -> Result<()> {
        self.next_rounds.insert(test.to_owned(), next_round);
        Ok(fs::write(&self.file, serde_json::to_string_pretty(&self.next_rounds)?)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_run_continues_with_the_next_turn_of_a_test_that_takes_seeds() {
        let dir = tempfile::tempdir().unwrap();
        for expected in [(1, "a"), (1, "b"), (1, "unseeded"), (2, "a"), (2, "b"), (3, "a")] {
            let mut progress = Progress::load(dir.path().join("soak.json")).unwrap();
            let (round, test) = progress.next(&["a", "b", "unseeded"]).unwrap();
            assert_eq!((round, test), expected);
            progress.record(test, (test != "unseeded").then_some(round + 1)).unwrap();
        }
    }
}
