//! Helpers for running Cargo.

use std::path::PathBuf;
use std::process::Command;

use anyhow::Result;
use milena_testkit::cache;
use milena_testkit::system;

/// A command for the Cargo that runs this program, with the repository as its working directory.
pub fn cargo(args: &[&str]) -> Command {
    in_repository(Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into())), args)
}

/// Prepares a command that runs Cargo.
pub fn in_repository(mut command: Command, args: &[&str]) -> Command {
    command.args(args).current_dir(cache::repository());
    // Cargo has set these for this program. A build script that watches them would cause a rebuild of most crates.
    let names = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    for name in names.filter(|name| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_")) {
        command.env_remove(name);
    }
    command
}

/// Cargo's target directory.
pub fn target_dir() -> PathBuf {
    cache::repository().join(std::env::var_os("CARGO_TARGET_DIR").unwrap_or_else(|| "target".into()))
}

/// The target triple of this machine.
pub fn host() -> Result<String> {
    system::output(Command::new("rustc").args(["--print", "host-tuple"]))
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_build_does_not_inherit_the_variables_of_this_package() {
        assert!(super::cargo(&[]).get_envs().any(|(name, value)| name == "CARGO_MANIFEST_DIR" && value.is_none()));
    }
}
