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
    pub fn len(&self) -> usize {
        match self {
            Records::Bytes(bytes) => bytes.len(),
            Records::Gap(len) => *len,
        }
    }

    /// Whether the length is zero.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The bytes in memory; empty for a gap.
    pub fn bytes(&self) -> &'a [u8] {
        match self {
            Records::Bytes(bytes) => bytes,
            Records::Gap(_) => &[],
        }
    }

    /// The range of the bytes within `frame`, if they were decoded from it.
    ///
    /// Lets a handler modify a request's batches in place in the receive buffer.
    pub fn range_in(&self, frame: &[u8]) -> Option<Range<usize>> {
        let Records::Bytes(bytes) = self else { return None };
        let start = (bytes.as_ptr() as usize).checked_sub(frame.as_ptr() as usize)?;
        let end = start.checked_add(bytes.len())?;
        (end <= frame.len()).then_some(start..end)
    }
}

#[cfg(test)]
mod tests {
    use super::Records;

    #[test]
    fn the_range_of_decoded_records_is_their_place_in_the_frame() {
        let frame = [0u8; 10];
        let other = [0u8; 10];
        assert_eq!(Records::Bytes(&frame[3..7]).range_in(&frame), Some(3..7));
        assert_eq!(Records::Bytes(&frame[10..]).range_in(&frame), Some(10..10));
        assert_eq!(Records::Bytes(&frame[3..7]).range_in(&frame[5..]), None);
        assert_eq!(Records::Bytes(&other[..]).range_in(&frame[2..4]), None);
        assert_eq!(Records::Gap(4).range_in(&frame), None);
    }
}
