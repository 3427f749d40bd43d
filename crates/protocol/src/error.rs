//! Encoding and decoding errors. Kafka's error codes, which are sent in responses, are in [`crate::error_code`].

use thiserror::Error;

/// Why a message could not be decoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum DecodeError {
    /// A field or a length reaches beyond the end of the input.
    #[error("{needed} bytes needed, {remaining} left")]
    Truncated {
        /// Bytes that the field needs.
        needed: usize,
        /// Bytes from the field's start to the end of the input.
        remaining: usize,
    },
    /// A uvarint does not end within five bytes.
    #[error("varint longer than five bytes")]
    VarintTooLong,
    /// An array's count exceeds the remaining bytes, one million, or the rest of the element budget that a message's
    /// arrays share.
    #[error("array of {count} elements with {remaining} bytes left")]
    TooManyElements {
        /// Elements claimed.
        count: usize,
        /// Bytes after the count.
        remaining: usize,
    },
    /// A tagged section claims more fields than its limit or than the bytes that remain.
    #[error("{0} tagged fields")]
    TooManyTaggedFields(u32),
    /// A compact string claims more than 32,767 bytes.
    #[error("string of {0} bytes")]
    StringTooLong(usize),
    /// Null in a field that is not nullable in this version. The value names the type.
    #[error("null {0} where null is not allowed")]
    UnexpectedNull(&'static str),
    /// A known tag that this version of the message does not have.
    #[error("tag {tag} does not exist in version {version}")]
    TagNotInVersion {
        /// The tag as written.
        tag: u32,
        /// Version being decoded.
        version: i16,
    },
    /// The message has no such version.
    #[error("{message} has no version {version}")]
    UnsupportedVersion {
        /// Name of the message.
        message: &'static str,
        /// The requested version.
        version: i16,
    },
    /// A framed record has a frame version other than 1.
    #[error("record frame version {0}")]
    FrameVersion(u32),
    /// A framed record or coordinator key has an unknown record type.
    #[error("unknown record type {0}")]
    UnknownRecordType(u32),
    /// Unexpected bytes follow the message.
    #[error("{0} bytes after the end of the message")]
    TrailingBytes(usize),
}

/// Why a message could not be encoded in the requested version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum EncodeError {
    /// The message has no such version.
    #[error("{message} has no version {version}")]
    UnsupportedVersion {
        /// Name of the message.
        message: &'static str,
        /// The requested version.
        version: i16,
    },
    /// A field that this version lacks has a non-default value and is not ignorable.
    #[error("{field} does not exist in version {version}")]
    FieldNotInVersion {
        /// Struct and field name.
        field: &'static str,
        /// The requested version.
        version: i16,
    },
    /// A field is null but is not nullable in this version.
    #[error("{field} must not be null")]
    UnexpectedNull {
        /// Struct and field name.
        field: &'static str,
    },
    /// A string above 32,767 bytes, or anything above 2^31 - 1.
    #[error("{what} of length {len} is too long")]
    TooLong {
        /// The kind of value: "string", "bytes", "array", "tagged field" or "frame".
        what: &'static str,
        /// Its length, in bytes or elements.
        len: usize,
    },
}
