//! Black-box tests of Milena's binary, alone and with Apache Kafka and real clients. [`tests`] lists them, and
//! `crates/milena/tests/system.rs` runs them.

pub mod book;
pub mod cargo;
mod churn;
pub mod cluster;
pub mod compat;
mod costs;
mod deploy;
mod files;
mod first_application;
pub mod harness;
mod helm;
mod kerberos;
mod kubernetes;
mod languages;
mod lints;
pub mod loop_disk;
mod memory;
mod mirror;
pub mod monitoring;
pub mod packages;
mod policies;
mod power;
mod protocol;
pub mod relay;
mod sandbox;
pub mod security;
mod small_disk;
mod storage;
mod test;
mod test_frameworks;
pub mod tiered;
mod tools;

use anyhow::{Result, ensure};
use milena_testkit::system;

pub use test::{Build, Part, Test};

/// The commit of 0.1.3. Clusters, the chart and the manifest are upgraded from it, and from no older release.
const PREVIOUS_RELEASE: &str = "af5b212f7f497a3a98784877cfbe2ee1e0929623";

/// All tests. The long subjects come first, so that a run does not end with one of them.
pub fn tests() -> Vec<Test> {
    let subjects = [
        book::tests,
        churn::tests,
        cluster::tests,
        security::tests,
        protocol::tests,
        files::tests,
        cluster::recovery::tests,
        power::tests,
        compat::tests,
        tiered::tests,
        relay::tests,
        memory::tests,
        mirror::tests,
        policies::tests,
        kerberos::tests,
        monitoring::tests,
        helm::tests,
        deploy::tests,
        test_frameworks::tests,
        first_application::tests,
        costs::tests,
        packages::tests,
        lints::tests,
    ];
    subjects.into_iter().flat_map(|tests| tests()).collect()
}

/// Fails with the errors of all checks that have failed, and if there is no check.
fn expect_all(results: Vec<Result<()>>) -> Result<()> {
    ensure!(!results.is_empty(), "nothing was checked");
    expect_none(results.into_iter().filter_map(|result| Some(format!("{:#}", result.err()?))))
}

/// Fails with these failures, if there are any.
fn expect_none(failures: impl IntoIterator<Item: ToString>) -> Result<()> {
    let failures = Vec::from_iter(failures.into_iter().map(|failure| failure.to_string()));
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}

/// Checks that a command has failed, and has printed the cause.
fn expect_failure(outcome: Result<String>, cause: &str) -> Result<()> {
    let error = outcome.err().map(|error| error.to_string()).unwrap_or_default();
    let printed = error.split_once(" failed: ").map_or("", |(_, printed)| printed);
    ensure!(printed.contains(cause), "expected the error `{cause}`, got `{error}`");
    Ok(())
}
