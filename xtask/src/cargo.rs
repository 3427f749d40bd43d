//! Helpers for running Cargo.

use std::ffi::{OsStr, OsString};
use std::path::PathBuf;
use std::process::Command;

use anyhow::Result;
use milena_testkit::cache;
use milena_testkit::system;

/// The `nice` value of a build that may use only idle CPU time.
pub(crate) const LOWEST_PRIORITY: u8 = 19;

/// A command for the Cargo that runs this program, with the repository as its working directory.
pub(crate) fn cargo(args: &[&str]) -> Command {
    in_repository(Command::new(program()), args)
}

/// As [`cargo`], with this `nice` value.
pub(crate) fn cargo_at(priority: u8, args: &[&str]) -> Command {
    in_repository(at_priority(priority, program()), args)
}

/// A command with this `nice` value, where the system has that program.
pub(crate) fn at_priority(priority: u8, program: impl AsRef<OsStr>) -> Command {
    if !system::exists("nice") {
        return Command::new(program);
    }
    let mut command = Command::new("nice");
    command.args(["-n", &priority.to_string()]).arg(program);
    command
}

fn program() -> OsString {
    std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into())
}

/// Prepares a command that runs Cargo.
pub(crate) fn in_repository(mut command: Command, args: &[&str]) -> Command {
    command.args(args).current_dir(cache::repository());
    // `cargo run` has set these for xtask. A build script that watches them would cause a rebuild of most crates.
    let names = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    for name in names.filter(|name| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_")) {
        command.env_remove(name);
    }
    command
}

/// Cargo's target directory.
pub(crate) fn target_dir() -> PathBuf {
    cache::repository().join(std::env::var_os("CARGO_TARGET_DIR").unwrap_or_else(|| "target".into()))
}

/// The target triple of this machine.
pub(crate) fn host() -> Result<String> {
    system::output(Command::new("rustc").args(["--print", "host-tuple"]))
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_build_does_not_inherit_the_variables_of_this_package() {
        assert!(super::cargo(&[]).get_envs().any(|(name, value)| name == "CARGO_MANIFEST_DIR" && value.is_none()));
    }
}
