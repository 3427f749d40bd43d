//! The steps that compile: further builds for the system tests, Clippy and rustdoc.

use std::collections::BTreeSet;
use std::env;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use milena_system_tests::Build;
use milena_system_tests::cargo::cargo;
use milena_testkit::{cache, system};
use serde_json::Value;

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
    if env::var_os("RUSTC_WORKSPACE_WRAPPER").is_none_or(|wrapper| wrapper != "clippy-driver") {
        return show(&mut cargo(&["clippy", "--workspace", "--all-targets", "--", "--deny", "warnings"]));
    }

    // Clippy has compiled the tests, as in CI. Cargo repeats the warnings of the crates that are up to date.
    let messages = system::output(&mut cargo(&["test", "--workspace", "--no-run", "--message-format", "json"]))?;
    let warnings = warnings(&messages);
    ensure!(warnings.is_empty(), "{}", Vec::from_iter(warnings).join("\n"));
    Ok(())
}

fn warnings(messages: &str) -> BTreeSet<String> {
    let messages = messages.lines().filter_map(|line| line.parse::<Value>().ok());
    messages.filter_map(|message| Some(message["message"]["rendered"].as_str()?.trim_end().to_owned())).collect()
}

/// Builds the crates' documentation, and fails for a warning.
pub(super) fn rustdoc() -> Result<()> {
    let mut command = cargo(&["doc", "--workspace", "--no-deps", "--keep-going"]);
    show(command.env("RUSTDOCFLAGS", "--deny warnings").env_remove("RUSTC_WORKSPACE_WRAPPER"))
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_warning_of_several_targets_is_reported_once() {
        let warning = r#"{"reason":"compiler-message","message":{"level":"warning","rendered":"warning: unused\n"}}"#;
        let messages = format!("{warning}\n{{\"reason\":\"compiler-artifact\"}}\n{warning}\n");
        assert_eq!(Vec::from_iter(super::warnings(&messages)), ["warning: unused"]);
    }
}
