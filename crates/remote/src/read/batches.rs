//! Finds and verifies the batches of a remote segment. No batch is used, or skipped, before its checksum is verified.

use std::fmt::Display;
use std::sync::Arc;

use milena_records::layout::MAGIC_AT;
use milena_records::{AnyBatch, BatchError, batch_size};
use milena_replica::buffer::Buffer;
use milena_types::Offset;

use super::cache::{Cache, MAX_DOWNLOAD_BYTES, RemoteLog};
use super::{ReadError, field};
use crate::layout::{IndexKind, MAX_BATCH_BYTES};
use crate::segment::RemoteSegment;

/// The start of a batch, with its offset and its size.
const PREFIX_BYTES: usize = MAGIC_AT + 1;
/// The first step of a search. Each further one is twice as long.
const FIRST_STEP_BYTES: usize = 64 << 10;

/// A place between two batches.
#[derive(Clone, Copy)]
pub(super) struct Position {
    pub byte: u64,
    /// The offset after the previous batch. Compaction may have left a gap before the next.
    pub offset: Offset,
}

impl Position {
    pub(super) fn start_of(segment: &RemoteSegment) -> Self {
        Self { byte: 0, offset: segment.start_offset }
    }
}

#[derive(Debug, thiserror::Error)]
enum Fault {
    #[error(transparent)]
    Batch(#[from] BatchError),
    #[error("a batch of {0} bytes does not fit")]
    Size(usize),
    #[error("a batch at offset {0} is out of order")]
    Offset(Offset),
    #[error("a batch has the unknown leader epoch {0}")]
    Epoch(i32),
}

/// Reads a segment forwards.
pub(super) struct Batches<'a> {
    cache: &'a Arc<Cache>,
    pub log: RemoteLog,
    pub position: Position,
    step_bytes: usize,
}

impl<'a> Batches<'a> {
    /// Goes to the first batch that ends at or after `offset`. A `known` position before it saves the index.
    pub(super) async fn seek(
        cache: &'a Arc<Cache>,
        segment: &Arc<RemoteSegment>,
        offset: Offset,
        known: Option<Position>,
    ) -> Result<Self, ReadError> {
        let position = known.unwrap_or(Position::start_of(segment));
        let mut batches = Self { cache, log: cache.open(segment).await?, position, step_bytes: FIRST_STEP_BYTES };
        let mut is_found = position.offset >= offset;
        if !is_found && known.is_none() {
            batches.use_index(offset).await?;
        }
        while !is_found && !batches.is_at_end() {
            let mut skip = |batch: &AnyBatch<'_>| {
                is_found = batch.last_offset() >= offset.0;
                !is_found
            };
            batches.step(&mut skip).await?;
        }
        Ok(batches)
    }

    /// Goes past an indexed batch below `offset`. The index has no checksum, so only that batch proves that nothing is skipped.
    async fn use_index(&mut self, offset: Offset) -> Result<(), ReadError> {
        let index = self.cache.index(&self.log.segment, IndexKind::Offset).await?;
        let relative = offset.saturating_since(self.log.segment.start_offset);
        let entries = index.as_chunks::<8>().0;
        let below = entries.partition_point(|entry| i64::from(u32::from_be_bytes(field(entry, 0))) < relative);
        let Some(entry) = entries[..below].last() else { return Ok(()) };
        self.position.byte = u32::from_be_bytes(field(entry, 4)).into();
        drop(index);
        if self.read(0, &mut |batch| batch.last_offset() < offset.0).await?.is_empty() {
            return Err(self.reject(format!("the offset index points past offset {offset}")));
        }
        Ok(())
    }

    pub(super) fn is_at_end(&self) -> bool {
        self.position.byte >= self.log.size()
    }

    /// As [`read`](Self::read), for a search of unknown length.
    pub(super) async fn step(&mut self, accept: &mut Accept<'_>) -> Result<Buffer, ReadError> {
        let max_bytes = self.step_bytes;
        self.step_bytes = (2 * max_bytes).min(MAX_DOWNLOAD_BYTES as usize);
        self.read(max_bytes, accept).await
    }

    /// Returns the next batches for as long as `accept` agrees. Only the first may exceed `max_bytes`. A corrupt batch is an error
    /// if it is the first.
    pub(super) async fn read(&mut self, max_bytes: usize, accept: &mut Accept<'_>) -> Result<Buffer, ReadError> {
        if self.is_at_end() {
            return Ok(Buffer::default());
        }
        let start = self.position.byte;
        let range = |len: usize| start..start + (len + PREFIX_BYTES) as u64;
        let mut buffer = self.cache.read(&self.log, range(max_bytes)).await?;
        let first_size = self.size_at(&buffer, 0).map_err(|fault| self.reject(fault))?;
        if first_size > max_bytes {
            drop(buffer);
            buffer = self.cache.read(&self.log, range(first_size)).await?;
        }
        let mut len = 0;
        while !self.is_at_end() {
            match self.take(&buffer, len, max_bytes.max(first_size) - len, accept) {
                Ok(Some(size)) => len += size,
                Err(fault) if len == 0 => return Err(self.reject(fault)),
                Ok(None) | Err(_) => break,
            }
        }
        buffer.truncate(len);
        Ok(buffer)
    }

    fn size_at(&self, buffer: &Buffer, at: usize) -> Result<usize, Fault> {
        let size = batch_size(&buffer.get(at..at + PREFIX_BYTES))?;
        let fits = size <= MAX_BATCH_BYTES && self.position.byte + size as u64 <= self.log.size();
        if fits { Ok(size) } else { Err(Fault::Size(size)) }
    }

    /// Goes past the next batch, which is at `at` in `buffer`, and returns its size.
    fn take(
        &mut self,
        buffer: &Buffer,
        at: usize,
        max_bytes: usize,
        accept: &mut Accept<'_>,
    ) -> Result<Option<usize>, Fault> {
        let size = self.size_at(buffer, at)?;
        if size > max_bytes {
            return Ok(None);
        }
        let bytes = buffer.get(at..at + size);
        let batch = AnyBatch::first(&bytes)?;
        batch.verify_crc()?;
        // The checksum covers neither the offset nor the epoch. A corrupt offset that looks like a gap overlaps the next batch.
        let offset_at = |at| buffer.get(at..at + 8).first_chunk().map(|bytes| Offset(i64::from_be_bytes(*bytes)));
        let first = Offset(i64::from_be_bytes(field(&bytes, 0)));
        let last = Offset(batch.last_offset());
        let overlaps_next = first > self.position.offset && offset_at(at + size).is_some_and(|next| next <= last);
        if first < self.position.offset || !(first..=self.log.segment.last_offset).contains(&last) || overlaps_next {
            return Err(Fault::Offset(first));
        }
        if self.log.segment.epochs.last().is_some_and(|newest| batch.partition_leader_epoch() > newest.epoch.0) {
            return Err(Fault::Epoch(batch.partition_leader_epoch()));
        }
        if !accept(&batch) {
            return Ok(None);
        }
        self.position = Position { byte: self.position.byte + size as u64, offset: last.saturating_add(1) };
        Ok(Some(size))
    }

    pub(super) fn reject(&self, fault: impl Display) -> ReadError {
        self.cache.reject(&self.log.segment, format_args!("at byte {}: {fault}", self.position.byte))
    }
}

/// Decides whether a read goes on past a verified batch.
pub(super) type Accept<'a> = dyn FnMut(&AnyBatch<'_>) -> bool + Send + 'a;
