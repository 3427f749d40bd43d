//! The web console's steps that need more than Rust.

use std::process::Command;

use anyhow::{Context, Result};
use milena_testkit::system::{self, Unavailable};
use milena_testkit::{cache, oracle};

use super::rust::{cargo_test, count_tests, single};
use super::{Level, Outcome, Settings};

/// Lints and type-checks the scripts.
pub(super) fn scripts(_: &Settings) -> Result<Outcome> {
    system::need("npm")?;
    // npm writes next to its package file, so it works on a copy.
    let copy = tempfile::tempdir()?;
    system::run(Command::new("cp").arg("-R").arg(cache::repository().join("crates/console/.")).arg(copy.path()))?;
    system::run(Command::new("npm").args(["ci", "--ignore-scripts"]).current_dir(&copy))
        .context(Unavailable("ESLint and TypeScript".to_owned()))?;
    let mut outcome = Outcome::default();
    for tool in ["eslint", "tsc"] {
        outcome.add(single(Command::new(copy.path().join("node_modules/.bin").join(tool)).current_dir(&copy))?);
    }
    Ok(outcome)
}

/// The console in headless Chromium and behind nginx, and with `--full` against Apache Kafka.
pub(super) fn run(settings: &Settings) -> Result<Outcome> {
    system::need("chromium-driver")?;
    system::need("nginx")?;
    let mut tests = vec!["the_console_works_in_chromium", "behind_nginx"];
    if settings.level > Level::Quick {
        oracle::ensure_jars()?;
        tests.push("the_console_works_with_apache_kafka");
    }
    count_tests(&mut cargo_test(&["--test", "commands", "--", "--ignored"]), &tests)
}
