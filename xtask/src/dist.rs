//! `cargo xtask dist`: builds the release archive and its checksum in `target/archive`.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::Result;
use milena_testkit::cache;
use milena_testkit::system;

use crate::cargo::{cargo_at, host, target_dir};

/// The files and directories of the repository that go into the archive, beside the binary.
pub(crate) const CONTENTS: [&str; 7] =
    ["LICENSE", "README.md", "ARCHITECTURE.md", "CHANGELOG.md", "CONTRIBUTING.md", "deploy", "docs"];

/// A release archive.
pub(crate) struct Archive {
    /// The name of the only top-level directory in the archive.
    pub(crate) name: String,
    pub(crate) path: PathBuf,
    /// The file with the archive's SHA-256, in the format of `sha256sum`.
    pub(crate) checksum: PathBuf,
}

/// Builds the archive and prints the paths of both files.
pub(crate) fn run() -> Result<()> {
    let archive = build(0)?;
    println!("{}\n{}", archive.path.display(), archive.checksum.display());
    Ok(())
}

/// Builds the archive. The compiler runs with this `nice` value.
pub(crate) fn build(priority: u8) -> Result<Archive> {
    system::run(&mut cargo_at(priority, &["build", "--quiet", "--locked", "--profile", "dist"]))?;
    let name = format!("milena-{}-{}", env!("CARGO_PKG_VERSION"), host()?);
    let staging = tempfile::Builder::new().prefix("milena-dist-").tempdir()?;
    let root = staging.path().join(&name);
    fs::create_dir(&root)?;
    // The line tables are four fifths of the binary. The symbols stay, for backtraces.
    system::run(
        Command::new("strip").args(["-S", "-o"]).arg(root.join("milena")).arg(target_dir().join("dist/milena")),
    )?;
    system::run(Command::new("cp").arg("-R").args(CONTENTS).arg(&root).current_dir(cache::repository()))?;

    let (directory, file) = (target_dir().join("archive"), format!("{name}.tar.gz"));
    let (path, checksum) = (directory.join(&file), directory.join(format!("{file}.sha256")));
    fs::create_dir_all(&directory)?;
    system::run(Command::new("tar").arg("-czf").arg(&path).arg(&name).current_dir(staging.path()))?;
    fs::write(&checksum, system::output(sha256sum().arg(&file).current_dir(&directory))? + "\n")?;
    Ok(Archive { name, path, checksum })
}

/// The system's command for SHA-256 checksums. macOS has only `shasum`.
pub(crate) fn sha256sum() -> Command {
    if system::exists("sha256sum") {
        return Command::new("sha256sum");
    }
    let mut command = Command::new("shasum");
    command.args(["--algorithm", "256"]);
    command
}
