//! The metadata log's directory, and the file operations that its modules share.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use milena_io::Disk;
use milena_log::{Log, LogConfig, LogError, OpenParams};
use milena_types::Offset;

use crate::error::{IoContext, QuorumError};

/// Name of the metadata log's directory.
pub(crate) const METADATA_DIR: &str = "__cluster_metadata-0";

/// How often an operation is retried while file descriptors are exhausted: for one minute in all.
const MAX_OUT_OF_FILES_RETRIES: usize = 600;
const OUT_OF_FILES_BACKOFF: Duration = Duration::from_millis(100);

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

/// Reads and indexes all segments, and truncates a torn tail.
pub(crate) fn open_segments(
    disk: &Arc<dyn Disk>,
    dir: &Path,
    config: Arc<LogConfig>,
    now_ms: i64,
) -> Result<Log, QuorumError> {
    let params = OpenParams {
        clean: false,
        recovery_point: Offset::ZERO,
        log_start_offset: Offset::ZERO,
        cleaned_to: Offset::ZERO,
        now_ms,
    };
    let (log, recovery) = Log::open(disk.clone(), dir, config, params)?;
    if let Some(offset) = recovery.truncated_at {
        let reason = recovery.reason.as_deref().unwrap_or("the batch is incomplete");
        tracing::warn!("{}: truncated {} bytes at offset {offset}: {reason}", dir.display(), recovery.bytes_truncated);
    }
    Ok(log)
}

pub(crate) fn remove_if_present(disk: &dyn Disk, path: &Path) -> Result<(), QuorumError> {
    match disk.remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.context("cannot remove", path),
    }
}

/// Retries while file descriptors are exhausted, because a failure mid-write leaves the log unusable.
pub(crate) fn retry_out_of_files<T>(mut call: impl FnMut() -> Result<T, LogError>) -> Result<T, LogError> {
    for _ in 0..MAX_OUT_OF_FILES_RETRIES {
        match call() {
            Err(error) if error.is_out_of_files() => std::thread::sleep(OUT_OF_FILES_BACKOFF),
            result => return result,
        }
    }
    call()
}
