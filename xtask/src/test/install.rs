//! The steps that test each way to distribute Milena: the release archive, `cargo install` and crate packages.

use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use milena_testkit::cache;
use milena_testkit::server::{Kind, Options};
use milena_testkit::system::{self, Unavailable};

use super::tools::single;
use super::{Outcome, Settings};
use crate::cargo::{LOWEST_PRIORITY, cargo_at, target_dir};
use crate::dist;

/// Builds the release archive, verifies its checksum, unpacks it outside the repository and runs its binary.
pub(super) fn dist(_: &Settings) -> Result<Outcome> {
    let archive = dist::build(LOWEST_PRIORITY)?;
    let directory = archive.path.parent().context("the archive is in a directory")?;
    system::run(dist::sha256sum().arg("--check").arg(&archive.checksum).current_dir(directory))?;
    let temp = tempfile::Builder::new().prefix("milena-dist-").tempdir()?;
    system::run(Command::new("tar").arg("-xzf").arg(&archive.path).current_dir(temp.path()))?;
    let root = temp.path().join(&archive.name);
    for file in ["LICENSE", "README.md", "docs/install.md"] {
        ensure!(root.join(file).is_file(), "the archive has no {file}");
    }
    serve_a_record(&root.join("milena"))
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
    serve_a_record(&temp.path().join("bin/milena"))
}

/// Packages every crate and builds it from its package.
pub(super) fn package(_: &Settings) -> Result<Outcome> {
    // A new target directory, because Cargo takes a package of the same version that it has unpacked before as current.
    let temp = tempfile::Builder::new().prefix("milena-package-").tempdir()?;
    let mut command = cargo_at(LOWEST_PRIORITY, &["package", "--quiet", "--workspace", "--locked", "--allow-dirty"]);
    command.env("CARGO_INCREMENTAL", "0").env("CARGO_PROFILE_DEV_DEBUG", "false");
    single(command.arg("--target-dir").arg(temp.path()))
}

/// Starts a broker in a temporary directory, then writes and reads a record with the same binary.
fn serve_a_record(binary: &Path) -> Result<Outcome> {
    let mut server = Options::new(Kind::Milena(binary.to_owned())).start()?;
    let milena = |args: &[&str]| {
        let mut command = Command::new(binary);
        command.args(args).args(["--bootstrap-server", &server.addr().to_string()]).current_dir(server.dir());
        command
    };
    system::run(&mut milena(&["topic", "create", "greetings"]))?;
    let mut producer = milena(&["produce", "greetings"]).stdin(Stdio::piped()).stdout(Stdio::null()).spawn()?;
    producer.stdin.take().context("standard input is piped")?.write_all(b"hello\n")?;
    ensure!(producer.wait()?.success(), "milena produce failed");
    let records = system::output(&mut milena(&["consume", "greetings", "--from", "beginning", "--exit"]))?;
    ensure!(records == "hello", "milena consume printed {records:?}");
    ensure!(server.stop()?.success(), "the broker did not shut down cleanly:\n{}", server.log_tail(20));
    Ok(Outcome::passed(1))
}
