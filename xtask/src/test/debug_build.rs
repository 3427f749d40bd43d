//! The debug build, which all steps and a plain `cargo test --workspace` share, and its lints.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use milena_testkit::{cache, system};
use serde_json::Value;

use super::libtest::{count_tests, tail};
use super::workspace::{Crate, Target};
use super::{Outcome, Settings, is_ci};
use crate::cargo::{LOWEST_PRIORITY, at_priority, cargo_at};

/// The `nice` value of the debug build. Most steps wait for it, so it goes before the other background work.
const PRIORITY: u8 = 7;
/// Selected beside one crate, it keeps the features of the whole build.
const ALL_FEATURES: &str = "milena-test-features";

/// CI builds once, from nothing. Incremental compilation would only slow it down, and Clippy as the compiler saves a
/// second type check.
fn cargo(priority: u8, args: &[&str]) -> Command {
    let mut command = cargo_at(priority, args);
    command.arg("--locked");
    if is_ci() {
        command.env("RUSTC_WORKSPACE_WRAPPER", "clippy-driver").env("CARGO_INCREMENTAL", "0");
    }
    command
}

/// What Cargo has reported of a build, also for the crates that were up to date.
#[derive(Default)]
pub(super) struct Build {
    /// The test binaries, by [`Target::source`].
    binaries: BTreeMap<String, PathBuf>,
    /// The distinct warnings and errors.
    diagnostics: BTreeSet<String>,
}

impl Build {
    fn run(mut cargo: Command) -> Result<Self> {
        let output = cargo.args(["--quiet", "--message-format", "json"]).output()?;
        let build = Self::parse(&String::from_utf8_lossy(&output.stdout));
        let errors = tail(&String::from_utf8_lossy(&output.stderr), 30);
        ensure!(output.status.success(), "{}\n{errors}", Vec::from_iter(build.diagnostics).join("\n"));
        Ok(build)
    }

    fn parse(messages: &str) -> Self {
        let mut build = Self::default();
        for message in messages.lines().filter_map(|line| line.parse::<Value>().ok()) {
            build.diagnostics.extend(message["message"]["rendered"].as_str().map(|text| text.trim_end().to_owned()));
            if message["profile"]["test"] == true {
                let paths = message["target"]["src_path"].as_str().zip(message["executable"].as_str());
                build.binaries.extend(paths.map(|(source, binary)| (source.to_owned(), binary.into())));
            }
        }
        build
    }

    /// A command that runs a test binary in its crate's folder, as Cargo does, but without waiting for another build.
    pub(super) fn test(&self, target: &Target, priority: u8) -> Result<Command> {
        let binary = self.binaries.get(&target.source).with_context(|| format!("{} was not built", target.source))?;
        let mut command = at_priority(priority, binary);
        let dir = cache::repository().join(&target.dir);
        command
            .current_dir(&dir)
            .env("CARGO_MANIFEST_DIR", dir)
            .env("CARGO_PKG_NAME", &target.package)
            .env("RUST_BACKTRACE", "0");
        // Some tests run shell scripts, which expect the POSIX utilities.
        command.env("PATH", std::env::var("PATH").unwrap_or_default() + ":/usr/bin:/bin");
        Ok(command)
    }
}

/// The first part of [`all`]. The black-box steps need no more, and the rest compiles while they wait for servers.
pub(super) fn binary(_: &Settings) -> Result<Outcome> {
    // With a test among the targets, the dependencies have the same features as in the whole build.
    Build::run(cargo(PRIORITY, &["build", "--workspace", "--bin", "milena", "--test", "tidy"]))?;
    Ok(Outcome::passed(1))
}

/// Builds all targets.
pub(super) fn all(settings: &Settings) -> Result<Outcome> {
    let build = Build::run(cargo(PRIORITY, &["test", "--workspace", "--no-run"]))?;
    settings.build.get_or_init(|| build);
    Ok(Outcome::passed(1))
}

/// Fails for each warning.
pub(super) fn clippy(settings: &Settings) -> Result<Outcome> {
    system::need_component("clippy")?;
    let diagnostics = if is_ci() {
        settings.build()?.diagnostics.clone()
    } else {
        Build::run(cargo(LOWEST_PRIORITY, &["clippy", "--workspace", "--all-targets"]))?.diagnostics
    };
    Ok(Outcome {
        passed: usize::from(diagnostics.is_empty()),
        failures: Vec::from_iter(diagnostics),
        ..Outcome::default()
    })
}

/// The examples in the crates' documentation.
pub(super) fn doc_tests(_: &Settings) -> Result<Outcome> {
    count_tests([cargo(0, &["test", "--workspace", "--doc", "--no-fail-fast"])], &[])
}

/// Builds the crates' documentation, and fails for a warning.
pub(super) fn rustdoc(_: &Settings) -> Result<Outcome> {
    let mut command = cargo_at(LOWEST_PRIORITY, &["doc", "--locked", "--workspace", "--no-deps", "--keep-going"]);
    command.env("RUSTDOCFLAGS", "--deny warnings").env("CARGO_INCREMENTAL", "0");
    Build::run(command).map(|_| Outcome::passed(1))
}

/// A `cargo test` that builds only the test binaries of one crate.
pub(super) fn test_crate(tested: &Crate) -> Command {
    let mut command = cargo(0, &["test", "--no-fail-fast", "-p", &tested.package, "-p", ALL_FEATURES]);
    for Target { kind, name, .. } in &tested.targets {
        command.arg(format!("--{kind}")).args((kind != "lib").then_some(name));
    }
    command
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_warning_of_several_targets_is_reported_once() {
        let warning = r#"{"reason":"compiler-message","message":{"level":"warning","rendered":"warning: unused\n"}}"#;
        let messages = format!("{warning}\n{{\"reason\":\"compiler-artifact\"}}\n{warning}\n");
        assert_eq!(Vec::from_iter(Build::parse(&messages).diagnostics), ["warning: unused"]);
    }
}
