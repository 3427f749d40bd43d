//! Finds and installs the system programs that the suites need.

use std::path::Path;
use std::process::Command;
use std::sync::{Mutex, PoisonError};

use anyhow::{Context, Result, bail};

/// Ensures that a program exists. As root on Debian, installs its package if it is missing.
///
/// # Errors
/// When it is missing and cannot be installed.
pub fn need(program: &str, package: &str) -> Result<()> {
    install_if_missing(program, package, exists)
}

/// The same for a header of a C library.
///
/// # Errors
/// As [`need`].
pub fn need_header(header: &str, package: &str) -> Result<()> {
    install_if_missing(header, package, |header| Path::new("/usr/include").join(header).is_file())
}

/// The same for a package that has neither, such as a plugin.
///
/// # Errors
/// As [`need`].
pub fn need_package(package: &str) -> Result<()> {
    install_if_missing(package, package, |package| run(Command::new("dpkg").args(["--status", package])).is_ok())
}

fn install_if_missing(name: &str, package: &str, is_installed: impl Fn(&str) -> bool) -> Result<()> {
    // Steps run concurrently, and only one apt-get can run at a time.
    static APT: Mutex<()> = Mutex::new(());
    let _apt = APT.lock().unwrap_or_else(PoisonError::into_inner);
    if is_installed(name) {
        return Ok(());
    }
    if !exists("apt-get") || !rustix::process::getuid().is_root() {
        bail!("{name} is missing; install the package {package}");
    }
    run(Command::new("apt-get").args(["update", "-q"]))?;
    run(Command::new("apt-get").args(["install", "-y", "-q", "--no-install-recommends", package]))?;
    if is_installed(name) { Ok(()) } else { bail!("the package {package} does not provide {name}") }
}

/// Whether a program is in the path.
pub fn exists(program: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).any(|dir| dir.join(program).is_file())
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
