//! The steps that compile: further builds for the system tests, Clippy and rustdoc.

use std::env;
use std::process::Command;

use anyhow::{Context, Result};
use milena_system_tests::Build;
use milena_system_tests::cargo::cargo;
use milena_testkit::{cache, system};

use super::show;

pub(super) fn build(build: Build) -> Result<()> {
    match build {
        Build::Release => show(&mut cargo(&["build", "--release", "--locked"])),
        Build::Packages(arch) => crate::dist::build(arch, &Build::packages_profile()),
        Build::Commit(_) if env::var_os(Build::PREVIOUS_BINARY).is_some() => Ok(()),
        Build::Commit(commit) => build_commit(commit),
    }
}

fn build_commit(commit: &str) -> Result<()> {
    let archive = tempfile::NamedTempFile::new()?;
    let mut git = Command::new("git");
    git.args(["archive", commit, "--output"]).arg(archive.path()).current_dir(cache::repository());
    system::run(&mut git).with_context(|| format!("the clone lacks commit {commit}"))?;

    let dir = Build::checkout(commit);
    std::fs::create_dir_all(&dir)?;
    system::run(Command::new("tar").arg("-xf").arg(archive.path()).current_dir(&dir))?;

    let mut command = cargo(&["build", "--locked", "--package", "milena", "--target-dir", "target"]);
    show(command.env("CARGO_INCREMENTAL", "0").current_dir(dir))
}

/// Fails for a warning.
pub(super) fn clippy() -> Result<()> {
    show(&mut cargo(&["clippy", "--workspace", "--all-targets", "--keep-going", "--", "--deny", "warnings"]))?;

    // The fuzz targets are a workspace of their own, which no other step compiles.
    show(&mut cargo(&["clippy", "--manifest-path", "fuzz/Cargo.toml", "--keep-going", "--", "--deny", "warnings"]))
}

/// Builds the crates' documentation, and fails for a warning.
pub(super) fn rustdoc() -> Result<()> {
    let mut command = cargo(&["doc", "--workspace", "--no-deps", "--keep-going"]);
    show(command.env("RUSTDOCFLAGS", "--deny warnings"))
}
