//! Errors in a batch's framing and header. The broker maps them to wire error codes.

/// A batch that cannot be split off or has an invalid header.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum BatchError {
    /// Fewer bytes than the batch needs: the tail of a fetch, a torn write, or a length field that is too big.
    #[error("batch is truncated: {needed} bytes needed, {available} available")]
    Truncated {
        /// Bytes needed to continue: the first 12 or 17 bytes of the header, or the whole batch.
        needed: usize,
        /// Bytes available.
        available: usize,
    },
    /// The length field is below the minimum of every record format.
    #[error("batch length field {length} is below the minimum of {}", crate::split::MIN_LENGTH_FIELD)]
    LengthTooSmall {
        /// The length field as read.
        length: i32,
    },
    /// Extra bytes follow where exactly one batch was expected.
    #[error("expected exactly one batch of {expected} bytes, found {available} bytes")]
    TrailingBytes {
        /// Size of the batch by its length field, bytes.
        expected: usize,
        /// Bytes available.
        available: usize,
    },
    /// The magic is negative or above 2.
    #[error("unknown magic {0}")]
    UnknownMagic(i8),
    /// Magic 0 or 1, the message formats before record batches.
    #[error("message format of magic {0} is no longer supported")]
    LegacyMagic(i8),
    /// Magic 2, but shorter than the batch header.
    #[error("batch of {size} bytes is smaller than its header of {} bytes", crate::BATCH_OVERHEAD)]
    BelowOverhead {
        /// Size of the batch, bytes.
        size: usize,
    },
    /// The checksum does not match the bytes.
    #[error("CRC is {stored:#010x} in the header, {computed:#010x} over the bytes")]
    Crc {
        /// The checksum in the header.
        stored: u32,
        /// CRC-32C over byte 21 to the end.
        computed: u32,
    },
}
