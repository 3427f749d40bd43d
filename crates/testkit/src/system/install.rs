//! The tools that tests need, and their installation.

use std::fmt;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};

use anyhow::{Context, Result, ensure};

use super::{exists, output, run};
use crate::cache;
use Probe::{Program, Succeeds};

/// The error, or the context of the error, of a check that cannot run on this machine. The check is skipped.
#[derive(Debug)]
pub struct Unavailable(pub String);

impl fmt::Display for Unavailable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "needs {}", self.0)
    }
}

impl std::error::Error for Unavailable {}

/// How to find out that a package is installed.
enum Probe {
    Program(&'static str),
    Succeeds(&'static [&'static str]),
}

impl Probe {
    fn passes(&self) -> bool {
        match self {
            Program(program) => exists(program),
            Succeeds(words) => run(Command::new(words[0]).args(&words[1..])).is_ok(),
        }
    }
}

/// Debian's package of the JDK.
pub const JDK: &str = "openjdk-17-jdk-headless";

/// Debian's packages for the default test run.
const PACKAGES: &[(&str, Probe)] = &[
    ("chromium-driver", Program("chromedriver")),
    ("git", Program("git")),
    ("golang-go", Program("go")),
    ("iproute2", Program("ip")),
    ("kcat", Program("kcat")),
    ("krb5-admin-server", Program("kadmin.local")),
    ("krb5-kdc", Program("krb5kdc")),
    ("krb5-user", Program("kinit")),
    ("maven", Program("mvn")),
    ("nginx", Program("nginx")),
    ("npm", Program("npm")),
    (JDK, Program("javac")),
    ("openssl", Program("openssl")),
    ("prometheus", Program("promtool")),
    ("python3-venv", Succeeds(&["python3", "-c", "import ensurepip"])),
    ("strace", Program("strace")),
];

/// The further packages of `--full` and the benchmarks.
const FULL_PACKAGES: &[(&str, Probe)] = &[
    ("curl", Program("curl")),
    ("debootstrap", Program("debootstrap")),
    ("dpkg", Program("dpkg-deb")),
    ("librdkafka-dev", Succeeds(&["test", "-f", "/usr/include/librdkafka/rdkafka.h"])),
    ("libsasl2-modules-gssapi-mit", Succeeds(&["dpkg", "--status", "libsasl2-modules-gssapi-mit"])),
    ("qemu-user", Program("qemu-aarch64")),
    ("valgrind", Program("valgrind")),
];

const COMPONENTS: &[(&str, Probe)] =
    &[("clippy", Succeeds(&["clippy-driver", "--version"])), ("rustfmt", Succeeds(&["rustfmt", "--version"]))];

const APT_INSTALL: [&str; 3] = ["install", "-y", "--no-install-recommends"];
/// Debian 12 has no package of micromamba. This is its makers' installer, which is only printed.
const MICROMAMBA_INSTALL: &str = "bash <(curl -L https://micro.mamba.pm/install.sh)";

static MAY_INSTALL: AtomicBool = AtomicBool::new(true);

/// Keeps this process from installing system packages. Downloads into the cache go on.
pub fn forbid_installing() {
    MAY_INSTALL.store(false, Ordering::Relaxed);
}

/// Ensures that the contents of a Debian package are there. As root, installs it if they are missing.
///
/// # Errors
/// With [`Unavailable`], when it is missing and is not installed.
pub fn need(package: &str) -> Result<()> {
    let listed = PACKAGES.iter().chain(FULL_PACKAGES).find(|(name, _)| *name == package);
    let (_, probe) = listed.with_context(|| format!("{package} is not in the list of packages"))?;
    // Only one apt-get can run at a time, and a program appears before its installation has ended.
    static IS_UPDATED: Mutex<bool> = Mutex::new(false);
    let mut is_updated = IS_UPDATED.lock().unwrap_or_else(PoisonError::into_inner);
    if probe.passes() {
        return Ok(());
    }
    let unavailable = || Unavailable(package.to_owned());
    ensure!(MAY_INSTALL.load(Ordering::Relaxed) && is_root() && exists("apt-get"), unavailable());
    println!("installing {package}");
    if !*is_updated {
        run(Command::new("apt-get").arg("update")).with_context(unavailable)?;
        *is_updated = true;
    }
    let mut apt = Command::new("apt-get");
    run(apt.args(APT_INSTALL).arg(package).env("DEBIAN_FRONTEND", "noninteractive")).with_context(unavailable)?;
    ensure!(probe.passes(), unavailable());
    Ok(())
}

/// Checks that the Rust toolchain has `clippy` or `rustfmt`.
///
/// # Errors
/// With [`Unavailable`], when it does not.
pub fn need_component(component: &str) -> Result<()> {
    ensure!(!missing(COMPONENTS).contains(&component), Unavailable(component.to_owned()));
    Ok(())
}

/// Ensures that the Rust toolchain has the standard library of a target.
///
/// # Errors
/// With [`Unavailable`], when it is missing and rustup does not add it.
pub fn need_target(target: &str) -> Result<()> {
    if Path::new(&output(Command::new("rustc").args(["--print", "target-libdir", "--target", target]))?).exists() {
        return Ok(());
    }
    let unavailable = || Unavailable(format!("`rustup target add {target}`"));
    ensure!(MAY_INSTALL.load(Ordering::Relaxed), unavailable());
    run(Command::new("rustup").args(["target", "add", target])).with_context(unavailable)
}

/// Installs Python packages into a virtual environment, which it creates if need be. Returns the programs' directory.
///
/// # Errors
/// When pip fails.
pub fn venv(dir: &Path, packages: &[&str]) -> Result<PathBuf> {
    need("python3-venv")?;
    let pip = dir.join("bin/pip");
    if !pip.exists() {
        run(Command::new("python3").args(["-m", "venv"]).arg(dir))?;
    }
    run(Command::new(pip).args(["install", "--quiet"]).args(packages))?;
    Ok(dir.join("bin"))
}

/// Checks that a process may mount its own file systems.
///
/// # Errors
/// With [`Unavailable`], when it may not.
pub fn need_user_namespaces() -> Result<()> {
    run(Command::new("unshare").args(["-Urm", "mount", "-t", "tmpfs", "tmpfs", "/tmp"]))
        .context(Unavailable("user namespaces".to_owned()))
}

/// The directory of these programs. Unless the system has them, their packages come from conda-forge.
///
/// # Errors
/// With [`Unavailable`], when micromamba is missing or fails.
pub fn need_conda(name: &str, programs: &[&str], packages: &str) -> Result<PathBuf> {
    if let Some(dir) = super::dirs().into_iter().find(|dir| programs.iter().all(|it| dir.join(it).is_file())) {
        return Ok(dir);
    }
    Ok(install_in_cache(name, &format!("micromamba create -y -c conda-forge {packages}"))?.join("bin"))
}

/// Fills a directory of the cache with a command line that takes `--prefix`.
///
/// # Errors
/// With [`Unavailable`], when the installer is missing or fails.
pub fn install_in_cache(name: &str, installer: &str) -> Result<PathBuf> {
    let (program, args) = installer.split_once(' ').context("the installer has no arguments")?;
    let prefix = cache::dir().join(name);
    fs::create_dir_all(cache::dir())?;
    let lock = File::create(cache::dir().join(format!("{program}.lock")))?;
    lock.lock()?;
    if prefix.exists() {
        return Ok(prefix);
    }
    ensure!(exists(program), Unavailable(program.to_owned()));
    // An interrupted installation must not look complete.
    let temp = tempfile::tempdir_in(cache::dir())?;
    let partial = temp.path().join(name);
    run(super::command(program).args(args.split(' ')).arg("--prefix").arg(&partial))
        .context(Unavailable(name.to_owned()))?;
    fs::rename(partial, &prefix)?;
    Ok(prefix)
}

/// The shell command that installs all missing tools of the default run, or of `--full`.
#[must_use]
pub fn install_command(is_full: bool) -> Option<String> {
    let mut packages = missing(PACKAGES);
    if is_full {
        packages.extend(missing(FULL_PACKAGES));
    }
    Some(command_line(packages, &missing(COMPONENTS), !exists("micromamba"), is_root())).filter(|line| !line.is_empty())
}

fn command_line(mut packages: Vec<&str>, components: &[&str], lacks_micromamba: bool, is_root: bool) -> String {
    let sudo = if is_root { "" } else { "sudo " };
    if lacks_micromamba && !packages.contains(&"curl") {
        packages.push("curl");
    }
    let apt = format!("{sudo}apt-get update && {sudo}apt-get {} {}", APT_INSTALL.join(" "), packages.join(" "));
    let commands = [
        (!packages.is_empty()).then_some(apt),
        (!components.is_empty()).then(|| format!("rustup component add {}", components.join(" "))),
        lacks_micromamba.then(|| MICROMAMBA_INSTALL.to_owned()),
    ];
    Vec::from_iter(commands.into_iter().flatten()).join(" && ")
}

fn missing(tools: &[(&'static str, Probe)]) -> Vec<&'static str> {
    tools.iter().filter(|(_, probe)| !probe.passes()).map(|(name, _)| *name).collect()
}

fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_command_installs_everything_that_is_missing() {
        assert_eq!(command_line(vec![], &[], false, false), "");
        assert_eq!(
            command_line(vec!["kcat", "npm"], &[], false, true),
            "apt-get update && apt-get install -y --no-install-recommends kcat npm"
        );
        assert_eq!(
            command_line(vec![], &["clippy"], true, false),
            format!(
                "sudo apt-get update && sudo apt-get install -y --no-install-recommends curl \
                 && rustup component add clippy && {MICROMAMBA_INSTALL}"
            )
        );
    }

    #[test]
    fn an_unlisted_package_is_a_failure_and_no_skip() {
        assert!(!need("unlisted").unwrap_err().is::<Unavailable>());
    }
}
