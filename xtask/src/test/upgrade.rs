//! The jobs that upgrade a cluster from each released commit that has clusters, and roll it back.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result};
use milena_system_tests::cluster;
use milena_testkit::cache;
use milena_testkit::system::{self, Unavailable};

use super::job::{Job, Lane};
use super::tools::single;
use super::{Level, Outcome};
use crate::cargo::{LOWEST_PRIORITY, cargo_at, target_dir};

/// The first neither compares nor repairs logs.
const COMMITS: [&str; 2] = ["7897e2d338d9cfa1088dd19fe54cc14eeb54ee10", "5100c318da6b4e57b8502433096eceba47544384"];
/// Names a binary to use instead of building a commit.
const BINARY_VARIABLE: &str = "MILENA_PREVIOUS_BINARY";

/// The builds of the commits.
pub(super) fn builds() -> [Job; COMMITS.len()] {
    COMMITS.map(|commit| {
        let job = Job::new(format!("previous/{commit:.8}"), move |_| build(commit));
        job.after(&["release"]).lane(Lane::Background).from(Level::Full)
    })
}

/// The clusters that change between a commit and the binary under test.
pub(super) fn jobs() -> impl Iterator<Item = Job> {
    let pairs = COMMITS.into_iter().flat_map(|commit| cluster::UPGRADES.iter().map(move |run| (commit, run)));
    pairs.map(|(commit, run)| {
        let job = Job::new(format!("upgrade/{commit:.8}/{}", run.name), move |settings| {
            Ok(run.start(&settings.binary, Some(binary(commit).canonicalize()?), run.level)?.into())
        });
        job.on(&format!("previous/{commit:.8}")).from(run.level)
    })
}

fn source_dir(commit: &str) -> PathBuf {
    target_dir().join("previous").join(commit)
}

fn binary(commit: &str) -> PathBuf {
    std::env::var_os(BINARY_VARIABLE).map_or_else(|| source_dir(commit).join("target/debug/milena"), PathBuf::from)
}

/// Builds a commit's debug binary. A shallow clone lacks the commit, and skips the job.
fn build(commit: &str) -> Result<Outcome> {
    if std::env::var_os(BINARY_VARIABLE).is_some() {
        return single(Command::new(binary(commit)).arg("--version"));
    }
    let archive = tempfile::NamedTempFile::new()?;
    let mut git = Command::new("git");
    git.args(["archive", commit, "--output"]).arg(archive.path()).current_dir(cache::repository());
    system::run(&mut git).context(Unavailable(format!("commit {commit}")))?;
    let dir = source_dir(commit);
    std::fs::create_dir_all(&dir)?;
    system::run(Command::new("tar").arg("-xf").arg(archive.path()).current_dir(&dir))?;
    let arguments = ["build", "--quiet", "--locked", "--package", "milena", "--target-dir", "target"];
    single(cargo_at(LOWEST_PRIORITY, &arguments).current_dir(dir))
}
