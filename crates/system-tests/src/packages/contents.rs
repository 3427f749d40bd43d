//! The files of the repository that the packages and the book have.

use std::path::Path;
use std::process::Command;

use anyhow::Result;
use milena_testkit::{cache, system};

/// The files and directories, by their paths in the repository. Their pages may link only to each other.
pub const CONTENTS: [&str; 11] = [
    "LICENSE",
    "NOTICE",
    "README.md",
    "ARCHITECTURE.md",
    "CHANGELOG.md",
    "CONTRIBUTING.md",
    "SECURITY.md",
    "deploy",
    "docker",
    "docs",
    "examples",
];

/// Copies them into `root`, without what the examples have built.
pub fn copy_contents(root: &Path) -> Result<()> {
    let files = tempfile::NamedTempFile::new()?;
    let mut tar = Command::new("tar");
    tar.args(["target", "node_modules", "__pycache__", ".*_cache"].map(|name| format!("--exclude={name}")));
    system::run(tar.arg("-cf").arg(files.path()).args(CONTENTS).current_dir(cache::repository()))?;
    system::run(Command::new("tar").arg("-xf").arg(files.path()).current_dir(root))
}
