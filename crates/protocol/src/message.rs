//! The traits that generated types implement, and the two checks which their encoders share.

use crate::error::{DecodeError, EncodeError};
use crate::reader::Reader;
use crate::writer::Writer;

/// A message: a request's or response's body, a header, a record's key or value, a control record.
///
/// `'a` is the lifetime of the bytes that a decoded message borrows from.
pub trait Message<'a>: Sized {
    /// Kafka's name, such as `ProduceRequest`.
    const NAME: &'static str;
    /// The API key of requests and responses, the record type of records, `None` for everything else.
    const API_KEY: Option<i16>;
    /// Oldest version that exists.
    const MIN_VERSION: i16;
    /// Newest version that exists.
    const MAX_VERSION: i16;
    /// First flexible version; `i16::MAX` when none is.
    const FLEXIBLE_FROM: i16;

    /// Decodes a message at the position of `r`. Bytes after it are not consumed.
    ///
    /// # Errors
    /// [`DecodeError::UnsupportedVersion`] for an unknown version, or another variant for malformed bytes.
    fn decode(r: &mut Reader<'a>, version: i16) -> Result<Self, DecodeError>;

    /// Appends the message to `w`. After an error, `w` may hold a partial message.
    ///
    /// # Errors
    /// [`EncodeError::UnsupportedVersion`] for an unknown version, or another variant when the version cannot represent
    /// the message.
    fn encode(&self, w: &mut Writer, version: i16) -> Result<(), EncodeError>;

    /// The throttle time in milliseconds, or 0 if the message has no such field.
    fn throttle_time_ms(&self) -> i32 {
        0
    }

    /// Passes every error code of a response to `visit`, also those of its topics, partitions and other entries, and
    /// also those that are 0. Entries that were [encoded beforehand](crate::Structs::Encoded) are skipped.
    fn for_each_error_code(&self, _visit: &mut dyn FnMut(i16)) {}
}

/// A generated struct, top-level or nested. The version passed in must be valid for the message.
///
/// The version is always an `i16`. Its type is a parameter because a generic function is compiled only if it is used.
/// Unlike an `#[inline]` function, it is not compiled again by every crate of a debug build.
pub(crate) trait Wire<'a>: Sized {
    /// The minimum encoded size in any version, in bytes.
    const MIN_SIZE: usize;
    fn dec(r: &mut Reader<'a>, v: impl Into<i16>) -> Result<Self, DecodeError>;
    fn enc(&self, w: &mut Writer, v: impl Into<i16>) -> Result<(), EncodeError>;
    /// An empty array to decode into.
    fn array() -> Vec<Self> {
        Vec::new()
    }
}

/// Checks the version, then decodes.
pub(crate) fn decode<'a, M: Message<'a> + Wire<'a>>(r: &mut Reader<'a>, version: i16) -> Result<M, DecodeError> {
    if version < M::MIN_VERSION || version > M::MAX_VERSION {
        return Err(DecodeError::UnsupportedVersion { message: M::NAME, version });
    }
    M::dec(r, version)
}

/// Checks the version, then encodes.
pub(crate) fn encode<'a, M: Message<'a> + Wire<'a>>(m: &M, w: &mut Writer, version: i16) -> Result<(), EncodeError> {
    if version < M::MIN_VERSION || version > M::MAX_VERSION {
        return Err(EncodeError::UnsupportedVersion { message: M::NAME, version });
    }
    m.enc(w, version)
}

/// Checks that a non-ignorable field that the version lacks is at its default.
#[inline]
pub(crate) fn absent(differs: bool, field: &'static str, version: i16) -> Result<(), EncodeError> {
    if differs { Err(EncodeError::FieldNotInVersion { field, version }) } else { Ok(()) }
}

/// Unwraps a field that is not nullable in this version.
#[inline]
pub(crate) fn need<'b, T>(value: &'b Option<T>, field: &'static str) -> Result<&'b T, EncodeError> {
    value.as_ref().ok_or(EncodeError::UnexpectedNull { field })
}
