//! A lock file of the simulated disk.

use std::io;
use std::path::PathBuf;

use super::SimDisk;
use crate::disk::{Disk, DiskLock};

#[derive(Debug)]
pub(super) struct SimLock {
    pub(super) disk: SimDisk,
    pub(super) path: PathBuf,
    pub(super) generation: u64,
}

impl DiskLock for SimLock {
    fn sync_file_system(&self) -> io::Result<()> {
        self.disk.sync_file_system(&self.path)
    }

    fn release(self: Box<Self>) -> io::Result<()> {
        match self.disk.remove_file(&self.path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }
}

impl Drop for SimLock {
    fn drop(&mut self) {
        let mut state = self.disk.state.lock();
        if state.generation == self.generation {
            state.locks.retain(|held| *held != self.path);
        }
    }
}
