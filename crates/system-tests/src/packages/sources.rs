//! Installs Milena from its sources with Cargo.

use anyhow::Result;
use milena_testkit::{cache, system};

use crate::cargo::{cargo, target_dir};

/// Installs the last commit with `cargo install --git` and runs the binary.
pub(super) fn from_git() -> Result<()> {
    let temp = tempfile::Builder::new().prefix("milena-install-").tempdir()?;
    let url = format!("file://{}", cache::repository().display());
    let mut command = cargo(&["install", "--quiet", "--locked", "--git", &url, "milena"]);
    // The dependencies of the release build are reused.
    command.arg("--target-dir").arg(target_dir()).arg("--root").arg(temp.path()).current_dir(temp.path());
    system::run(&mut command)?;
    super::serve_a_record(&temp.path().join("bin/milena"))
}

/// Packages every crate and builds it from its package.
pub(super) fn package() -> Result<()> {
    // A new target directory, because Cargo takes a package of the same version that it has unpacked before as current.
    let temp = tempfile::Builder::new().prefix("milena-package-").tempdir()?;
    let mut command = cargo(&["package", "--quiet", "--workspace", "--locked", "--allow-dirty"]);
    command.env("CARGO_INCREMENTAL", "0").env("CARGO_PROFILE_DEV_DEBUG", "false");
    system::run(command.arg("--target-dir").arg(temp.path()))
}
