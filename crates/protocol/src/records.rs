//! The `records` field type: raw record batches inside a message. This crate does not parse batches.

use std::ops::Range;

/// Concatenated record batches in wire format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Records<'a> {
    /// The batch bytes. Decoding always returns this variant.
    Bytes(&'a [u8]),
    /// A placeholder for this many bytes. The encoder writes only the length and records the position in
    /// [`Writer::gaps`](crate::Writer::gaps), so the caller can send the bytes from a file.
    Gap(usize),
}

impl<'a> Records<'a> {
    /// Length in bytes, also for a gap.
    #[inline]
    pub fn len(&self) -> usize {
        match self {
            Records::Bytes(bytes) => bytes.len(),
            Records::Gap(len) => *len,
        }
    }

    /// Whether the length is zero.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The bytes in memory; empty for a gap.
    #[inline]
    pub fn bytes(&self) -> &'a [u8] {
        match self {
            Records::Bytes(bytes) => bytes,
            Records::Gap(_) => &[],
        }
    }

    /// The range of the bytes within `frame`, if they were decoded from it.
    ///
    /// Lets a handler modify a request's batches in place in the receive buffer.
    #[inline]
    pub fn range_in(&self, frame: &[u8]) -> Option<Range<usize>> {
        let Records::Bytes(bytes) = self else { return None };
        let start = (bytes.as_ptr() as usize).checked_sub(frame.as_ptr() as usize)?;
        let end = start.checked_add(bytes.len())?;
        (end <= frame.len()).then_some(start..end)
    }
}
