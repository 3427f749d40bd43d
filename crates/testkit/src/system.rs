//! Finds and runs the system's programs.

use std::env;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};

/// Whether [`command`] finds a program.
#[must_use]
pub fn exists(program: &str) -> bool {
    find(program).is_some()
}

/// A command for a program that may be installed outside `PATH`.
#[must_use]
pub fn command(program: &str) -> Command {
    Command::new(find(program).unwrap_or_else(|| program.into()))
}

fn find(program: &str) -> Option<PathBuf> {
    dirs().iter().map(|dir| dir.join(program)).find(|file| file.is_file())
}

/// Only root has Debian's servers in its `PATH`, and micromamba's installer does not add its directory.
fn dirs() -> Vec<PathBuf> {
    let path = env::var_os("PATH").unwrap_or_default();
    let own = env::home_dir().map(|home| home.join(".local/bin"));
    env::split_paths(&path).chain(["/usr/sbin".into()]).chain(own).collect()
}

/// Runs a command to completion with its output captured. The error includes the output.
pub fn run(command: &mut Command) -> Result<()> {
    output(command).map(drop)
}

/// As [`run`], and returns the trimmed standard output.
pub fn output(command: &mut Command) -> Result<String> {
    let output = command.output().with_context(|| format!("{command:?} cannot be run"))?;
    if !output.status.success() {
        let text = [output.stdout, output.stderr].concat();
        bail!("{command:?} failed: {}", String::from_utf8_lossy(&text).trim());
    }
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// Creates a virtual environment with these arguments of `pip install`. Returns the directory of its programs.
pub fn venv(dir: &Path, packages: &[&str]) -> Result<PathBuf> {
    run(Command::new("python3").args(["-m", "venv"]).arg(dir))?;
    run(Command::new(dir.join("bin/pip")).args(["install", "--quiet"]).args(packages))?;
    Ok(dir.join("bin"))
}
