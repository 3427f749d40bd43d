//! The metadata log's directory, and directory creation that survives a power loss.

use std::io;
use std::path::{Path, PathBuf};

use milena_io::Disk;

use crate::error::{IoContext, QuorumError};

/// Name of the metadata log's directory.
pub(crate) const METADATA_DIR: &str = "__cluster_metadata-0";

/// Creates a directory and its missing ancestors, and fsyncs the parent of each one created.
///
/// # Errors
/// [`QuorumError::Io`].
pub fn create_dir(disk: &dyn Disk, dir: &Path) -> Result<(), QuorumError> {
    create_and_sync(disk, dir).context("cannot create", dir)
}

fn create_and_sync(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    let mut missing: Vec<PathBuf> = Vec::new();
    let mut at = dir.to_owned();
    while disk.metadata(&at)?.is_none() {
        missing.push(at.clone());
        if !at.pop() || at.as_os_str().is_empty() {
            break;
        }
    }
    disk.create_dir_all(dir)?;
    for created in missing.iter().rev() {
        disk.sync_dir(parent(created))?;
    }
    Ok(())
}

/// The parent directory of a path, or `.` for a bare name.
fn parent(path: &Path) -> &Path {
    match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    }
}
