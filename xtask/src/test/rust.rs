//! The steps that need only Cargo: formatting, builds, lints, the crates' tests and fuzzing.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::{Command, Output};

use anyhow::{Result, ensure};
use milena_testkit::cache;
use milena_testkit::system::{self, Unavailable};
use serde_json::Value;

use super::{Level, Outcome, Settings};
use crate::cargo::{LOWEST_PRIORITY, cargo, cargo_at, target_dir};

/// The `nice` value of the debug build. Most steps wait for it, so it goes before the other builds.
const DEBUG_BUILD_PRIORITY: u8 = 7;
/// The test modules that a quick run repeats on the portable platform implementation.
const QUICK_PORTABLE_TESTS: [&str; 5] = ["conformance::", "bytes::", "flush::", "restart::", "transcripts::"];
/// The simulation of clusters under random faults, which has 32 seeds per round.
const CLUSTER_SIMULATION: &str = "a_cluster_loses_nothing_under_faults";
/// The simulation of faults that destroy data, and its seeds with `--full`.
const ACCIDENT_SIMULATION: &str = "a_record_survives_accidents";
const ACCIDENT_SEEDS: &str = "0..5000";
/// The rounds of the step `simulation`, with `--full` and in the nightly run.
const FULL_SIMULATION_ROUNDS: u64 = 64;
const NIGHTLY_SIMULATION_ROUNDS: u64 = 256;

/// `cargo test` with these arguments, on the build that [`build`] creates.
pub(super) fn cargo_test(args: &[&str]) -> Command {
    with_test_build(cargo(&["test"]), args)
}

/// Every command selects the whole workspace, because fewer packages would change the dependencies' features and cause
/// a rebuild. Clippy is the compiler of the workspace's crates, which saves a second type check of all of them.
/// Incremental compilation and debug information only slow down a build that starts from nothing.
fn with_test_build(mut command: Command, args: &[&str]) -> Command {
    command.args(["--workspace", "--locked"]).args(args);
    command.env("RUSTC_WORKSPACE_WRAPPER", "clippy-driver").env("RUST_BACKTRACE", "0");
    command.env("CARGO_INCREMENTAL", "0").env("CARGO_PROFILE_DEV_DEBUG", "false");
    command
}

/// Runs a command that passes or fails as a whole.
pub(super) fn single(command: &mut Command) -> Result<Outcome> {
    let Output { status, stdout, stderr } = command.output()?;
    let text = String::from_utf8_lossy(&[stdout, stderr].concat()).into_owned();
    Ok(if status.success() { Outcome::passed(1) } else { Outcome::failed(tail(&text, 60)) })
}

fn tail(text: &str, lines: usize) -> String {
    let all: Vec<_> = text.lines().collect();
    all[all.len().saturating_sub(lines)..].join("\n")
}

pub(super) fn fmt(_: &Settings) -> Result<Outcome> {
    system::need_component("rustfmt")?;
    single(&mut cargo(&["fmt", "--all", "--check"]))
}

/// The first part of [`build`]. The black-box steps need no more, and the rest compiles while they wait for servers.
pub(super) fn binary(_: &Settings) -> Result<Outcome> {
    // With a test among the targets, the dependencies have the same features as in the whole build.
    let targets = ["--quiet", "--bin", "milena", "--test", "tidy"];
    single(&mut with_test_build(cargo_at(DEBUG_BUILD_PRIORITY, &["build"]), &targets))
}

/// The debug build of all targets, which the later steps test.
pub(super) fn build(_: &Settings) -> Result<Outcome> {
    single(&mut with_test_build(cargo_at(DEBUG_BUILD_PRIORITY, &["test"]), &["--quiet", "--no-run"]))
}

/// Fails for each warning of the debug build. Cargo repeats the warnings of crates that are already built.
pub(super) fn clippy(_: &Settings) -> Result<Outcome> {
    let output = cargo_test(&["--no-run", "--message-format", "json"]).output()?;
    let failures = diagnostics(&String::from_utf8_lossy(&output.stdout));
    if !failures.is_empty() {
        return Ok(Outcome { failures, ..Outcome::default() });
    }
    ensure!(output.status.success(), "{}", tail(&String::from_utf8_lossy(&output.stderr), 30));
    Ok(Outcome::passed(1))
}

/// The distinct warnings and errors in Cargo's JSON messages.
fn diagnostics(messages: &str) -> Vec<String> {
    let messages = messages.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let texts = messages.filter_map(|line| Some(line["message"]["rendered"].as_str()?.trim_end().to_owned()));
    texts.collect::<BTreeSet<_>>().into_iter().collect()
}

/// The build of the README's first command, whose instructions are counted.
pub(super) fn release(_: &Settings) -> Result<Outcome> {
    single(&mut cargo_at(LOWEST_PRIORITY, &["build", "--quiet", "--release", "--locked"]))
}

/// Unit and model tests, simulations, golden vectors, transcripts, bounded fuzzing and the tidy test.
pub(super) fn tests(settings: &Settings) -> Result<Outcome> {
    let mut command = cargo_test(&["--no-fail-fast"]);
    if settings.level > Level::Quick {
        command.args(["--", "--skip", CLUSTER_SIMULATION, "--skip", ACCIDENT_SIMULATION]);
    }
    let mut outcome = count_tests(&mut command, &[])?;
    outcome.skipped.extend(full_disks_unavailable());
    Ok(outcome)
}

/// The simulator's tests with thousands of seeds, in an optimized build.
pub(super) fn simulation(settings: &Settings) -> Result<Outcome> {
    let rounds = if settings.level == Level::Nightly { NIGHTLY_SIMULATION_ROUNDS } else { FULL_SIMULATION_ROUNDS };
    let mut command = cargo_at(LOWEST_PRIORITY, &["test", "--locked", "--package", "milena-sim", "--profile", "sim"]);
    if settings.level == Level::Full {
        command.env("MILENA_SEEDS", ACCIDENT_SEEDS);
    }
    count_tests(command.env("MILENA_ROUNDS", rounds.to_string()).env("RUST_BACKTRACE", "0"), &[])
}

/// The integration tests with the portable implementation of the platform module, which macOS uses. A quick run has
/// those of file and network I/O, and the broker's transcripts and its tests of flushes and restarts.
pub(super) fn portable(settings: &Settings) -> Result<Outcome> {
    let filters: &[&str] = if settings.level == Level::Quick { &QUICK_PORTABLE_TESTS } else { &[] };
    let mut command = cargo_test(&["--test", "suite", "--no-fail-fast", "--", "--skip", CLUSTER_SIMULATION]);
    command.args(["--skip", ACCIDENT_SIMULATION]);
    count_tests(command.env("MILENA_PORTABLE_IO", "1"), filters)
}

/// Type-checks Milena for macOS, which needs that target's standard library but no linker or SDK.
pub(super) fn macos(_: &Settings) -> Result<Outcome> {
    const TARGET: &str = "aarch64-apple-darwin";
    /// The `links` name of aws-lc-sys. Its build script also selects the bindings, and tells aws-lc-rs of the headers.
    const AWS_LC: &str = "aws_lc_0_48_0";
    let libdir = system::output(Command::new("rustc").args(["--print", "target-libdir", "--target", TARGET]))?;
    if !Path::new(&libdir).exists() {
        return Err(Unavailable(format!("`rustup target add {TARGET}`")).into());
    }
    // A target directory of its own, so that the check does not hold the lock of the debug build.
    let mut command = cargo_at(LOWEST_PRIORITY, &["check", "--quiet", "--locked", "--target", TARGET, "--target-dir"]);
    command.arg(target_dir().join("macos"));
    // These overrides replace the build scripts that compile C.
    for library in ["zstd", "lz4", AWS_LC] {
        command.args(["--config", &format!("target.{TARGET}.{library}.rustc-link-lib=[]")]);
    }
    command.args([
        "--config",
        &format!("target.{TARGET}.{AWS_LC}.rustc-cfg=['universal', 'aws_lc_has_native_private_seed']"),
    ]);
    command.args(["--config", &format!("target.{TARGET}.{AWS_LC}.include=''")]);
    single(&mut command)
}

/// The reason why the full-disk tests cannot run on this machine, if any.
pub(super) fn full_disks_unavailable() -> Option<String> {
    system::need_user_namespaces().err().map(|error| format!("full disks: {error:#}"))
}

/// Runs a test command with these name filters appended, and counts its passed and failed tests. A filter that selects
/// no test is a failure.
pub(super) fn count_tests(command: &mut Command, filters: &[&str]) -> Result<Outcome> {
    let output = command.args(filters).output()?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let mut outcome = Outcome::default();
    for line in text.lines() {
        if let Some(result) = line.strip_prefix("test result: ") {
            let count =
                result.split(". ").nth(1).and_then(|r| r.split(' ').next()).and_then(|n| n.parse::<usize>().ok());
            outcome.passed += count.unwrap_or(0);
        }
        if line.starts_with("test ") && line.ends_with("... FAILED") {
            outcome.failures.push(line.to_owned());
        }
    }
    if !output.status.success() {
        let reports = text.split("\n---- ").skip(1).filter_map(|part| part.split("\nfailures:").next());
        let panics: Vec<_> = reports.map(|report| tail(report, 20)).collect();
        let errors = String::from_utf8_lossy(&output.stderr);
        outcome.failures.push(format!("{}\n{}", panics.join("\n"), tail(&errors, 30)));
        return Ok(outcome);
    }
    let has_passed = |filter: &str| text.lines().any(|line| line.contains(filter) && line.ends_with("... ok"));
    let unused = filters.iter().filter(|filter| !has_passed(filter));
    outcome.failures.extend(unused.map(|filter| format!("no test matches {filter}")));
    Ok(outcome)
}

/// Runs each fuzz target for ten seconds per round.
pub(super) fn fuzz(_: &Settings) -> Result<Outcome> {
    let fuzzer = |args: &[&str]| {
        let mut command = Command::new("nice");
        command.args(["cargo", "+nightly", "fuzz"]).args(args).current_dir(cache::repository());
        command
    };
    let targets = match fuzzer(&["list"]).output() {
        Ok(output) if output.status.success() => String::from_utf8_lossy(&output.stdout).into_owned(),
        _ => return Err(Unavailable("cargo-fuzz and a nightly toolchain".to_owned()).into()),
    };
    let time = format!("-max_total_time={}", 10 * milena_testkit::rounds());
    let mut outcome = Outcome::default();
    for target in targets.lines() {
        let mut result = single(&mut fuzzer(&["run", target, "--", &time, "-rss_limit_mb=1024"]))?;
        result.failures.iter_mut().for_each(|failure| *failure = format!("{target}\n{failure}"));
        outcome.add(result);
    }
    Ok(outcome)
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_warning_of_several_targets_is_reported_once() {
        let warning = r#"{"reason":"compiler-message","message":{"level":"warning","rendered":"warning: unused\n"}}"#;
        let messages = format!("{warning}\n{{\"reason\":\"compiler-artifact\"}}\n{warning}\n");
        assert_eq!(super::diagnostics(&messages), ["warning: unused"]);
    }
}
