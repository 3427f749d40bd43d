//! Helpers for running Cargo.

use std::path::PathBuf;
use std::process::Command;

use milena_testkit::cache;

/// A command for the Cargo that runs this program, with the repository as its working directory.
pub(crate) fn cargo(args: &[&str]) -> Command {
    let mut command = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    command.args(args).current_dir(cache::repository());
    command
}

/// Cargo's target directory.
pub(crate) fn target_dir() -> PathBuf {
    cache::repository().join(std::env::var_os("CARGO_TARGET_DIR").unwrap_or_else(|| "target".into()))
}
