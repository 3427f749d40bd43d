//! The steps that upgrade a cluster from an earlier commit, and roll it back.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result};
use milena_system_tests::cluster;
use milena_testkit::cache;
use milena_testkit::system::{self, Unavailable};

use super::rust::single;
use super::servers::programs;
use super::{Outcome, Settings};
use crate::cargo::{LOWEST_PRIORITY, cargo_at, target_dir};

/// Its controllers do not compare logs, and its brokers do not repair them.
const COMMIT: &str = "7897e2d338d9cfa1088dd19fe54cc14eeb54ee10";
/// Names a binary to use instead of building [`COMMIT`].
const BINARY_VARIABLE: &str = "MILENA_PREVIOUS_BINARY";

fn source_dir() -> PathBuf {
    target_dir().join("previous").join(COMMIT)
}

fn binary() -> PathBuf {
    std::env::var_os(BINARY_VARIABLE).map_or_else(|| source_dir().join("target/debug/milena"), PathBuf::from)
}

/// Builds the commit's debug binary. A shallow clone lacks the commit, and skips the step.
pub(super) fn build(_: &Settings) -> Result<Outcome> {
    if std::env::var_os(BINARY_VARIABLE).is_some() {
        return single(Command::new(binary()).arg("--version"));
    }
    let archive = tempfile::NamedTempFile::new()?;
    let mut git = Command::new("git");
    git.args(["archive", COMMIT, "--output"]).arg(archive.path()).current_dir(cache::repository());
    system::run(&mut git).context(Unavailable(format!("commit {COMMIT}")))?;
    std::fs::create_dir_all(source_dir())?;
    system::run(Command::new("tar").arg("-xf").arg(archive.path()).current_dir(source_dir()))?;
    let arguments = ["build", "--quiet", "--locked", "--package", "milena", "--target-dir", "target"];
    single(cargo_at(LOWEST_PRIORITY, &arguments).current_dir(source_dir()))
}

/// Runs the clusters that change between the two builds.
pub(super) fn run(settings: &Settings) -> Result<Outcome> {
    settings.milena()?;
    let previous = binary().canonicalize().context(Unavailable("the binary of the step `previous`".to_owned()))?;
    Ok(cluster::run_upgrade(&settings.binary, &previous, &programs()?)?.into())
}
