//! The steps that test each way to distribute Milena: the release packages, pip, `cargo install` and crate packages.

use std::process::Command;

use anyhow::{Context, Result};
use milena_system_tests::packages::{self, Arch, Unpacked};
use milena_testkit::cache;
use milena_testkit::server::{Kind, Options};
use milena_testkit::system::{self, Unavailable};

use super::job::{Job, Lane};
use super::tools::single;
use super::{Level, Outcome, Settings, servers};
use crate::cargo::{LOWEST_PRIORITY, cargo_at, target_dir};
use crate::dist;

pub(super) const PYTHON: [&str; 2] = ["python", "pyproject.toml"];

/// The builds of `cargo xtask dist`, and the trials of their packages.
pub(super) fn dist_jobs() -> Vec<Job> {
    let passed = |result: Result<()>| result.map(|()| Outcome::passed(1));
    let mut jobs = Vec::new();
    for (arch, after) in [(Arch::X86_64, &["release"]), (Arch::Aarch64, &["dist/x86_64"])] {
        let build = Job::new(build_of(arch), move |_| passed(dist::build(arch, &profile(), LOWEST_PRIORITY)));
        jobs.push(build.after(after).lane(Lane::Background));
        jobs.extend(packages::TRIALS.map(|(name, run)| {
            Job::new(format!("packages/{}/{name}", arch.name()), move |_| passed(run(arch, &dist::out_dir())))
                .on(&build_of(arch))
        }));
    }
    jobs.extend((1..=servers::CASE_SHARDS).map(|shard| {
        let job = Job::new(format!("arm/cases/{shard}"), move |_| {
            let arm = Unpacked::new(Arch::Aarch64, &dist::out_dir())?;
            servers::cases(Options::new(Kind::Milena(arm.milena.clone())), shard)
        });
        job.on(&build_of(Arch::Aarch64))
    }));
    let files = Job::new("arm/files", move |_| passed(packages::exchange_directories(&dist::out_dir())));
    jobs.push(files.on(&build_of(Arch::X86_64)).on(&build_of(Arch::Aarch64)));
    jobs.into_iter().map(|job| job.from(Level::Full).reads(dist::CONTENTS).reads(PYTHON).reads(["docker"])).collect()
}

/// The job that builds the packages of an architecture.
pub(super) fn build_of(arch: Arch) -> String {
    format!("dist/{}", arch.name())
}

/// The profile of the packages. A quicker one is enough to test a change of the packaging.
pub(super) fn profile() -> String {
    std::env::var("MILENA_DIST_PROFILE").unwrap_or_else(|_| "dist".to_owned())
}

/// Builds the wheel with `pip install .`, and runs the tests of its fixtures.
pub(super) fn with_pip(_: &Settings) -> Result<Outcome> {
    packages::pip_install(&cache::repository()).map(|()| Outcome::passed(1))
}

/// Installs the last commit with `cargo install --git` and runs the binary.
pub(super) fn from_git(_: &Settings) -> Result<Outcome> {
    system::run(Command::new("git").args(["rev-parse", "HEAD"]).current_dir(cache::repository()))
        .context(Unavailable("a git clone".to_owned()))?;
    let temp = tempfile::Builder::new().prefix("milena-install-").tempdir()?;
    let url = format!("file://{}", cache::repository().display());
    let mut command = cargo_at(LOWEST_PRIORITY, &["install", "--quiet", "--locked", "--git", &url, "milena"]);
    // The dependencies of the release build are reused.
    command.arg("--target-dir").arg(target_dir()).arg("--root").arg(temp.path()).current_dir(temp.path());
    system::run(&mut command)?;
    packages::serve_a_record(&temp.path().join("bin/milena")).map(|()| Outcome::passed(1))
}

/// Packages every crate and builds it from its package.
pub(super) fn package(_: &Settings) -> Result<Outcome> {
    // A new target directory, because Cargo takes a package of the same version that it has unpacked before as current.
    let temp = tempfile::Builder::new().prefix("milena-package-").tempdir()?;
    let mut command = cargo_at(LOWEST_PRIORITY, &["package", "--quiet", "--workspace", "--locked", "--allow-dirty"]);
    command.env("CARGO_INCREMENTAL", "0").env("CARGO_PROFILE_DEV_DEBUG", "false");
    single(command.arg("--target-dir").arg(temp.path()))
}
