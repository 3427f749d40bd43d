//! Black-box tests of Milena's binary, with Apache Kafka and real clients. `cargo xtask` builds the binary and runs them.

pub mod cluster;
pub mod compat;
pub mod helm;
pub mod kerberos;
pub mod kubernetes;
pub mod mirror;
pub mod monitoring;
pub mod packages;
pub mod parts;
pub mod relay;
pub mod security;
mod small_disk;
mod storage;
pub mod test_frameworks;
pub mod tiered;
mod tools;

use anyhow::{Result, ensure};
use milena_testkit::system;

/// How much a run tests. Each level includes the one before.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// The default, which CI runs.
    Quick,
    /// `--full`.
    Full,
    /// `MILENA_ROUNDS` above 1.
    Nightly,
}

/// The number of checks, or the errors of all that have failed.
fn count_passed(results: Vec<Result<()>>) -> Result<usize> {
    let errors: Vec<_> = results.iter().filter_map(|result| Some(format!("{:#}", result.as_ref().err()?))).collect();
    ensure!(errors.is_empty(), "{}", errors.join("\n"));
    Ok(results.len())
}
