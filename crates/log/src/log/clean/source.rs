//! Reads a segment's whole batches, one buffer at a time.

use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use milena_io::File;
use milena_records::{
    AnyBatch, Batch, BatchError, CompressionError, Decompressor, RebuildError, RecordError, any_batches,
};
use milena_types::Offset;

use crate::error::{IoContext, LogError, Result};

/// A segment's file as it was when the cleaning began.
#[derive(Debug)]
pub(crate) struct Source {
    pub(crate) file: Arc<dyn File>,
    /// For errors.
    pub(crate) path: PathBuf,
    /// Byte position of the next read.
    pub(crate) position: u64,
    /// End of the last batch, bytes.
    pub(crate) end: u64,
    /// The offsets valid for the remaining batches: from after the last checked batch to the next segment's base
    /// offset.
    pub(crate) offsets: Range<Offset>,
}

impl Source {
    /// An error about the batch at `position`.
    pub(crate) fn corrupt(&self, position: u64, reason: impl ToString) -> LogError {
        LogError::Corrupt { path: self.path.clone(), position, reason: reason.to_string() }
    }

    /// An error about the records of the batch at `position`. One that is too large for the node is not corrupt.
    pub(crate) fn unreadable(&self, position: u64, reason: RecordError) -> LogError {
        match reason {
            RecordError::Compression(CompressionError::OutOfMemory { .. }) => {
                LogError::BadRecord { path: self.path.clone(), position, reason }
            }
            _ => self.corrupt(position, reason),
        }
    }

    /// Fills `buf` with whole batches and advances past them. Returns their size; 0 at the end. The buffer grows only
    /// for a batch that does not fit, up to `limit`.
    pub(crate) fn read(&mut self, buf: &mut Vec<u8>, limit: usize) -> Result<usize> {
        if self.position >= self.end {
            return Ok(0);
        }

        loop {
            let want = usize::try_from(self.end - self.position).unwrap_or(usize::MAX).min(buf.len());
            let read = self.file.read_at(&mut buf[..want], self.position).context("reading", &self.path)?;
            if read < want {
                return Err(self.corrupt(self.position + read as u64, "the file ends before its segment does"));
            }

            match whole(&buf[..read]) {
                (0, Some(BatchError::Truncated { needed, .. })) if needed > buf.len() => {
                    // Allocate only if the claimed length fits into the file.
                    if needed as u64 > self.end - self.position {
                        let reason = format!("a batch of {needed} bytes goes beyond the end");
                        return Err(self.corrupt(self.position, reason));
                    }
                    if needed > limit {
                        return Err(self.unreadable(self.position, CompressionError::OutOfMemory { limit }.into()));
                    }
                    buf.resize(needed, 0);
                }
                (0, Some(error)) => return Err(self.corrupt(self.position, error)),
                // An error after the first batch is left to the next call, which begins at that batch.
                (len, _) => {
                    self.position += len as u64;
                    return Ok(len);
                }
            }
        }
    }

    /// Checks the offsets and checksum of the entry at `position`, and returns it as a record batch. A message of
    /// format 0 or 1 is converted into `converted`.
    pub(crate) fn check<'b>(
        &mut self,
        entry: &AnyBatch<'b>,
        position: u64,
        decompressor: &mut Decompressor,
        converted: &'b mut Vec<u8>,
    ) -> Result<Batch<'b>> {
        entry.verify_crc().map_err(|error| self.corrupt(position, error))?;
        decompressor.reserve(entry.size());
        let batch = match entry {
            AnyBatch::Batch(batch) => *batch,
            AnyBatch::Legacy(message) => {
                *converted = message.to_batch(decompressor).map_err(|error| match error {
                    RebuildError::Records(reason) => self.unreadable(position, reason),
                    RebuildError::Build(_) => self.corrupt(position, error),
                })?;
                Batch::parse(converted)?
            }
        };

        // The CRC does not cover the base offset, so compare it with the previous batch and the next segment.
        let base = Offset(batch.base_offset());
        let last = Offset(batch.last_offset());
        let Range { start, end } = self.offsets;
        if base < start || last < base || last >= end {
            let reason =
                format!("offsets {base} to {last} where the minimum is {start} and the next segment begins at {end}");
            return Err(self.corrupt(position, reason));
        }

        self.offsets.start = last + 1;
        Ok(batch)
    }
}

/// The size of the leading whole batches in `bytes`, and the error that ended the scan.
fn whole(bytes: &[u8]) -> (usize, Option<BatchError>) {
    let mut walk = any_batches(bytes);
    let error = walk.find_map(std::result::Result::err);
    (walk.position(), error)
}
