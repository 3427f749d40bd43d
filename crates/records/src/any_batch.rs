//! A log entry of any format, for code that reads stored logs. Produce requests and the metadata log hold record batches only and
//! use [`batches`](crate::batches).

use crate::legacy::LegacyMessage;
use crate::validate::walk_stored;
use crate::{Batch, BatchError, Decompressor, RecordError, TimestampType, split};

/// Decompression limit when reading a wrapper's first offset, in bytes.
const MAX_DECOMPRESSED_BYTES: usize = 256 << 20;

/// A record batch, or a message of format 0 or 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AnyBatch<'a> {
    /// Format 2.
    Batch(Batch<'a>),
    /// Format 0 or 1.
    Legacy(LegacyMessage<'a>),
}

impl<'a> AnyBatch<'a> {
    /// Parses the entry at the start of `bytes`.
    ///
    /// # Errors
    /// As the first item of [`batches`](crate::batches), but never [`BatchError::LegacyMagic`].
    #[inline(always)]
    pub fn first(bytes: &'a [u8]) -> Result<AnyBatch<'a>, BatchError> {
        match split::first_batch(bytes) {
            Err(BatchError::LegacyMagic(_)) => LegacyMessage::first(bytes).map(AnyBatch::Legacy),
            batch => batch.map(AnyBatch::Batch),
        }
    }

    /// The record batch, if it is one.
    #[inline]
    pub fn as_batch(&self) -> Option<&Batch<'a>> {
        match self {
            AnyBatch::Batch(batch) => Some(batch),
            AnyBatch::Legacy(_) => None,
        }
    }

    /// The whole entry.
    #[inline]
    pub fn bytes(&self) -> &'a [u8] {
        match self {
            AnyBatch::Batch(batch) => batch.bytes(),
            AnyBatch::Legacy(message) => message.bytes(),
        }
    }

    /// Size of the whole entry, bytes.
    #[inline]
    pub fn size(&self) -> usize {
        self.bytes().len()
    }

    /// The first offset. A compressed message of format 0 or 1 is decompressed to find it. If that fails, returns the
    /// last offset.
    #[inline]
    pub fn base_offset(&self) -> i64 {
        match self {
            AnyBatch::Batch(batch) => batch.base_offset(),
            AnyBatch::Legacy(message) => first_offset(message),
        }
    }

    /// The last offset.
    #[inline]
    pub fn last_offset(&self) -> i64 {
        match self {
            AnyBatch::Batch(batch) => batch.last_offset(),
            AnyBatch::Legacy(message) => message.header().offset,
        }
    }

    /// The offset that follows (wrapping).
    #[inline]
    pub fn next_offset(&self) -> i64 {
        self.last_offset().wrapping_add(1)
    }

    /// The largest timestamp according to the header, ms since 1970; -1 without one.
    #[inline]
    pub fn max_timestamp(&self) -> i64 {
        match self {
            AnyBatch::Batch(batch) => batch.max_timestamp(),
            AnyBatch::Legacy(message) => message.header().timestamp,
        }
    }

    /// Epoch of the leader that appended it; -1 in formats 0 and 1.
    #[inline]
    pub fn partition_leader_epoch(&self) -> i32 {
        self.as_batch().map_or(-1, Batch::partition_leader_epoch)
    }

    /// Calls `visit` with the timestamp and the offset of each record. A record batch is read in pieces, whatever its size.
    ///
    /// # Errors
    /// For the first record that cannot be read. The earlier ones have been visited.
    pub fn each_timestamp(
        &self,
        decompressor: &mut Decompressor,
        visit: &mut dyn FnMut(i64, i64),
    ) -> Result<(), RecordError> {
        match self {
            AnyBatch::Batch(batch) => walk_stored(batch, decompressor, |record| {
                let timestamp = match batch.timestamp_type() {
                    TimestampType::LogAppendTime => batch.max_timestamp(),
                    TimestampType::CreateTime => batch.base_timestamp().wrapping_add(record.timestamp_delta),
                };
                visit(timestamp, batch.base_offset().wrapping_add(record.offset_delta.into()));
            }),
            AnyBatch::Legacy(message) => {
                message.records(decompressor)?.try_for_each(|record| record.map(|it| visit(it.timestamp, it.offset)))
            }
        }
    }

    /// Compares the stored checksum with the bytes.
    ///
    /// # Errors
    /// [`BatchError::Crc`].
    pub fn verify_crc(&self) -> Result<(), BatchError> {
        match self {
            AnyBatch::Batch(batch) => batch.verify_crc(),
            AnyBatch::Legacy(message) => message.verify_crc(),
        }
    }
}

#[cold]
fn first_offset(message: &LegacyMessage<'_>) -> i64 {
    let mut decompressor = Decompressor::new(MAX_DECOMPRESSED_BYTES);
    let first = message.records(&mut decompressor).ok().and_then(|mut records| records.next()?.ok());
    first.map_or(message.header().offset, |record| record.offset)
}

/// As [`batches`](crate::batches), for entries of any format.
pub fn any_batches(bytes: &[u8]) -> AnyBatches<'_> {
    AnyBatches { bytes, position: 0, failed: false }
}

/// Iterator of [`any_batches`].
#[derive(Debug, Clone)]
pub struct AnyBatches<'a> {
    bytes: &'a [u8],
    position: usize,
    failed: bool,
}

impl AnyBatches<'_> {
    /// Byte position of the next entry, or of the bytes that failed to parse.
    pub fn position(&self) -> usize {
        self.position
    }
}

impl<'a> Iterator for AnyBatches<'a> {
    type Item = Result<AnyBatch<'a>, BatchError>;

    fn next(&mut self) -> Option<Self::Item> {
        let rest = &self.bytes[self.position..];
        if self.failed || rest.is_empty() {
            return None;
        }

        let first = AnyBatch::first(rest);
        match &first {
            Ok(entry) => self.position += entry.size(),
            Err(_) => self.failed = true,
        }
        Some(first)
    }
}

impl std::iter::FusedIterator for AnyBatches<'_> {}
