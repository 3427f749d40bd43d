//! Cargo, as the other commands run it.

use std::path::PathBuf;
use std::process::Command;

use milena_testkit::cache;

/// The cargo that runs this program, in the repository.
pub(crate) fn cargo(args: &[&str]) -> Command {
    let mut command = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    command.args(args).current_dir(cache::repository());
    command
}

/// Where it builds.
pub(crate) fn target_dir() -> PathBuf {
    cache::repository().join(std::env::var_os("CARGO_TARGET_DIR").unwrap_or_else(|| "target".into()))
}
