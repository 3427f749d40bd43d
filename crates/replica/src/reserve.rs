//! The reserve file of a directory. It holds space for the time when another process has filled the volume, so that the
//! node still starts, follows the metadata and deletes.
//!
//! The reserve is released by halves, because that process may take whatever becomes free. The file is all its
//! state. A failure only leaves less in reserve, so none is reported.

mod disk;
#[cfg(test)]
mod tests;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use milena_io::{Disk, File, FileExt, OpenMode, Rng, SimRng};
use milena_runtime::Env;

use crate::floor::{floor, reserve_bytes};

const FILE_NAME: &str = ".milena-reserve";
/// The simulator's files are tiny, and take memory.
const MAX_SIMULATED_BYTES: u64 = 16 << 10;
/// The file is filled once this many times its size are free.
const REFILL_FACTOR: u64 = 4;
/// The smallest part of the file that is written on its own. Each part costs an fsync.
const MIN_EXTENT_BYTES: u64 = 128 << 10;

/// The reserve of one directory.
#[derive(Debug, Clone)]
pub struct Reserve {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    max_bytes: u64,
}

impl Reserve {
    /// Changes nothing on the disk.
    pub fn new(env: &Env, dir: &Path) -> Self {
        let max_bytes = if env.is_simulated() { MAX_SIMULATED_BYTES } else { u64::MAX };
        Self { disk: Arc::clone(env.disk()), dir: dir.to_owned(), max_bytes }
    }

    /// Call periodically with `milena.log.min.free.bytes`. It fills the file if there is space. If there is none, it
    /// releases the first half, and keeps the other for the metadata log and the next start.
    pub fn adjust(&self, min_free_bytes: i64) {
        let Ok(space) = self.disk.space(&self.dir) else { return };
        let wanted = reserve_bytes(floor(min_free_bytes, space.total)).min(self.max_bytes);
        let held = self.held();

        if held > wanted {
            _ = self.shrink(wanted);
        } else if space.usable < wanted * REFILL_FACTOR {
            if held > wanted / 2 {
                self.release_if_full();
            }
        } else if held < wanted {
            _ = self.fill(wanted);
        }
    }

    /// Releases half of the file if much less than that is free. Returns whether it has.
    pub fn release_if_full(&self) -> bool {
        let held = self.held();
        let is_full = held > 0 && self.disk.space(&self.dir).is_ok_and(|space| space.usable <= held / 4);
        if !is_full || self.shrink(held / 2).is_err() {
            return false;
        }

        tracing::warn!(path = %self.path().display(), left = held / 2, "the volume is full; half of the reserve is released");
        true
    }

    fn path(&self) -> PathBuf {
        self.dir.join(FILE_NAME)
    }

    fn held(&self) -> u64 {
        self.disk.metadata(&self.path()).ok().flatten().map_or(0, |file| file.len)
    }

    fn shrink(&self, bytes: u64) -> io::Result<()> {
        match bytes {
            0 => self.disk.remove_file(&self.path()),
            _ => self.disk.open(&self.path(), OpenMode::Write)?.truncate(bytes),
        }
    }

    fn fill(&self, bytes: u64) -> io::Result<()> {
        let file = self.disk.open(&self.path(), OpenMode::Create)?;
        match file.allocate(0, bytes) {
            Err(error) if error.kind() == io::ErrorKind::Unsupported => write_by_halves(&*file, bytes),
            allocated => allocated.and_then(|()| file.truncate(bytes)),
        }
    }
}

/// Extends a file to `bytes`, which is a power of two. Btrfs frees an extent only as a whole, so an fsync gives each
/// half that may be released an extent of its own.
fn write_by_halves(file: &dyn File, bytes: u64) -> io::Result<()> {
    // A file system may compress zeros.
    let mut noise = vec![0; bytes as usize];
    SimRng::new(0).fill(&mut noise);

    let mut start = file.len()?;
    while start < bytes {
        let end = (start + 1).next_power_of_two().max(MIN_EXTENT_BYTES).min(bytes);
        file.write_at(&noise[start as usize..end as usize], start)?;
        file.sync_data()?;
        start = end;
    }
    Ok(())
}
