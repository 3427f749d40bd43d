//! Saves the remote records that a rejoin has given up, beside the `*.cut` files of the local ones.

use milena_log::KeptFile;
use milena_types::Offset;

use super::removal::TruncationError;
use super::{TieredLog, TieringError, TieringView};
use crate::space::{Reservation, Work};

/// A `*.cut` file that is being written.
pub struct StrandedFile {
    file: KeptFile,
    _space: Reservation,
}

impl TieringView<'_> {
    /// Begins a file for at most `bytes` of batches from `offset` on. Blocks on disk I/O.
    ///
    /// # Errors
    /// If the partition has changed since `seen`, or its disk fails or lacks the space.
    pub fn begin_saving(self, seen: &TieredLog, offset: Offset, bytes: u64) -> Result<StrandedFile, TieringError> {
        let log = self.lock_unchanged(seen)?;
        let space = self.partition.space().reserve(Work::Cut, bytes);
        let space = space.map_err(|error| TruncationError::from(error).into_log_error(&log))?;
        let file = KeptFile::create(log.disk().clone(), log.dir().to_owned(), offset)?;
        Ok(StrandedFile { file, _space: space })
    }

    /// Makes the file durable, and reports it. Blocks on disk I/O.
    ///
    /// # Errors
    /// As [`begin_saving`](Self::begin_saving).
    pub fn finish_saving(self, seen: &TieredLog, saved: &StrandedFile) -> Result<(), TieringError> {
        saved.file.finish()?;

        // A move to another log directory may have ended without the file.
        if self.lock_unchanged(seen)?.dir() != saved.file.dir() {
            return Err(TieringError::Superseded);
        }
        self.partition.repair().check_kept_files();
        Ok(())
    }
}

impl StrandedFile {
    /// Adds batches. Blocks on disk I/O.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn append(&mut self, batches: &[u8]) -> Result<(), TieringError> {
        Ok(self.file.append(batches)?)
    }
}
