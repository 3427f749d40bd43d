//! Errors in the records of a batch. The broker maps them to wire error codes.

use crate::CompressionError;

/// Records that cannot be read. `index` counts the batch's records from 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RecordError {
    /// The body cannot be decompressed.
    #[error(transparent)]
    Compression(#[from] CompressionError),
    /// Codec ids 5 to 7.
    #[error("unknown compression codec {0}")]
    UnknownCodec(i16),
    /// The header's record count is negative.
    #[error("record count {0} is negative")]
    NegativeCount(i32),
    /// The bytes end before the header's count is reached.
    #[error("record {index} of {count} is missing")]
    Missing {
        /// Index of the first missing record.
        index: i32,
        /// The header's count.
        count: i32,
    },
    /// Bytes follow the last record.
    #[error("trailing bytes after the last of {count} records")]
    LeftOver {
        /// The header's count.
        count: i32,
    },
    /// One record is malformed.
    #[error("record {index}: {fault}")]
    Malformed {
        /// Index of the record.
        index: i32,
        /// The defect.
        fault: RecordFault,
    },
}

/// The defect of a malformed record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RecordFault {
    /// The record's length is negative.
    #[error("length {0} is negative")]
    NegativeLength(i32),
    /// The record's length differs from the size of its fields, which were read without regard to it.
    #[error("its length is wrong")]
    WrongLength,
    /// The record's length exceeds the remaining body.
    #[error("length {length} exceeds the {available} available bytes")]
    LengthBeyondBytes {
        /// The length as read.
        length: i32,
        /// Bytes remaining after the length field.
        available: usize,
    },
    /// A record of a compressed batch is longer than the topic allows.
    #[error("length {length} exceeds the limit of {limit} bytes for a decompressed record")]
    TooLarge {
        /// The length as read.
        length: i32,
        /// [`Decompressor::max_record_size`](crate::Decompressor::max_record_size).
        limit: i32,
    },
    /// A field extends past the available bytes.
    #[error("a field is truncated")]
    Truncated,
    /// A varint exceeds its maximum length.
    #[error("a varint is too long")]
    VarintTooLong,
    /// The number of headers is negative.
    #[error("header count {0} is negative")]
    NegativeHeaderCount(i32),
    /// A header has a null key.
    #[error("a header key is null")]
    NullHeaderKey,
    /// The record's length does not match the size of its fields.
    #[error("length {length} does not match the size of the fields")]
    LengthMismatch {
        /// The length as read.
        length: i32,
    },
}

impl RecordFault {
    pub(crate) fn at(self, index: i32) -> RecordError {
        RecordError::Malformed { index, fault: self }
    }
}

impl From<crate::varint::VarintError> for RecordFault {
    fn from(error: crate::varint::VarintError) -> Self {
        match error {
            crate::varint::VarintError::Truncated => RecordFault::Truncated,
            crate::varint::VarintError::TooLong => RecordFault::VarintTooLong,
        }
    }
}
