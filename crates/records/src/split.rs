//! Splits bytes into batches using only their length fields. Produce, recovery, fetch and the metadata log all use this
//! scanner.

use crate::batch::Batch;
use crate::error::BatchError;
use crate::layout::{BATCH_OVERHEAD, LENGTH_AT, LOG_OVERHEAD, MAGIC, MAGIC_AT};

/// Minimum value of a length field: the overhead of a magic 0 message, the smallest entry in any format.
pub const MIN_LENGTH_FIELD: i32 = 14;

/// The batches in `bytes`, split by length only.
///
/// The first error ends the iteration, because the start of the next batch is unknown. An incomplete last batch is
/// [`BatchError::Truncated`], and [`Batches::position`] returns its start.
///
/// Checks run in this order: 12 bytes present, length field at least 14, 17 bytes present, known magic, whole batch
/// present, magic 2, size at least a header.
pub fn batches(bytes: &[u8]) -> Batches<'_> {
    Batches { bytes, position: 0, failed: false }
}

/// Iterator of [`batches`].
#[derive(Debug, Clone)]
pub struct Batches<'a> {
    bytes: &'a [u8],
    position: usize,
    failed: bool,
}

impl Batches<'_> {
    /// Byte position of the next batch, or of the bytes that failed to parse.
    pub fn position(&self) -> usize {
        self.position
    }
}

impl<'a> Iterator for Batches<'a> {
    type Item = Result<Batch<'a>, BatchError>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        let rest = &self.bytes[self.position..];
        if self.failed || rest.is_empty() {
            return None;
        }

        let first = first_batch(rest);
        match &first {
            Ok(batch) => self.position += batch.size(),
            Err(_) => self.failed = true,
        }
        Some(first)
    }
}

impl std::iter::FusedIterator for Batches<'_> {}

/// Returns the size of the batch at the start of `bytes`. Needs only the first 17 bytes, and checks that the magic is
/// 0, 1 or 2.
///
/// For callers that read a header first and the rest later. The whole batch need not be in `bytes`.
///
/// # Errors
/// [`BatchError::Truncated`], [`BatchError::LengthTooSmall`], [`BatchError::UnknownMagic`].
#[inline(always)]
pub fn batch_size(bytes: &[u8]) -> Result<usize, BatchError> {
    let Some(field) = bytes.get(LENGTH_AT..LOG_OVERHEAD) else {
        return Err(BatchError::Truncated { needed: LOG_OVERHEAD, available: bytes.len() });
    };
    let length = i32::from_be_bytes([field[0], field[1], field[2], field[3]]);
    if length < MIN_LENGTH_FIELD {
        return Err(BatchError::LengthTooSmall { length });
    }

    let Some(magic) = bytes.get(MAGIC_AT) else {
        return Err(BatchError::Truncated { needed: MAGIC_AT + 1, available: bytes.len() });
    };
    let magic = magic.cast_signed();
    if !(0..=MAGIC).contains(&magic) {
        return Err(BatchError::UnknownMagic(magic));
    }

    Ok(LOG_OVERHEAD + length.unsigned_abs() as usize)
}

/// Parses the batch at the start of `bytes`.
#[inline(always)]
pub(crate) fn first_batch(bytes: &[u8]) -> Result<Batch<'_>, BatchError> {
    let size = batch_size(bytes)?;
    let Some(whole) = bytes.get(..size) else {
        return Err(BatchError::Truncated { needed: size, available: bytes.len() });
    };

    // The magic is checked before the size, because a legacy message may be shorter than a batch header.
    let magic = whole[MAGIC_AT].cast_signed();
    if magic != MAGIC {
        return Err(BatchError::LegacyMagic(magic));
    }
    if size < BATCH_OVERHEAD {
        return Err(BatchError::BelowOverhead { size });
    }
    Ok(Batch::from_checked(whole))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn piece(length: i32, magic: i8, size: usize) -> Vec<u8> {
        let mut bytes = vec![0; size];
        if size >= 12 {
            bytes[8..12].copy_from_slice(&length.to_be_bytes());
        }
        if size > 16 {
            bytes[16] = magic.cast_unsigned();
        }
        bytes
    }

    fn only(bytes: &[u8]) -> BatchError {
        let mut iter = batches(bytes);
        let error = iter.next().unwrap().unwrap_err();
        assert!(iter.next().is_none());
        error
    }

    #[test]
    fn complete_batches_are_split_and_a_truncated_tail_is_reported_with_its_position() {
        let mut bytes = piece(49, 2, 61);
        bytes.extend(piece(60, 2, 72));
        bytes.extend(piece(60, 2, 71));
        let mut iter = batches(&bytes);
        assert_eq!(iter.next().unwrap().unwrap().size(), 61);
        assert_eq!(iter.next().unwrap().unwrap().size(), 72);
        assert_eq!(iter.position(), 133);
        assert_eq!(iter.next(), Some(Err(BatchError::Truncated { needed: 72, available: 71 })));
        assert_eq!((iter.next(), iter.position()), (None, 133));
    }

    #[test]
    fn empty_input_has_no_batch_and_no_error() {
        assert!(batches(&[]).next().is_none());
    }

    #[test]
    fn the_length_field_is_checked_before_the_magic_and_the_magic_before_truncation() {
        assert_eq!(only(&piece(0, 0, 11)), BatchError::Truncated { needed: 12, available: 11 });
        assert_eq!(only(&piece(0, 0, 12)), BatchError::LengthTooSmall { length: 0 });
        assert_eq!(only(&piece(13, 3, 12)), BatchError::LengthTooSmall { length: 13 });
        assert_eq!(only(&piece(i32::MIN, 2, 80)), BatchError::LengthTooSmall { length: i32::MIN });
        assert_eq!(only(&piece(14, 2, 16)), BatchError::Truncated { needed: 17, available: 16 });
        assert_eq!(only(&piece(i32::MAX, 3, 17)), BatchError::UnknownMagic(3));
        assert_eq!(only(&piece(i32::MAX, -1, 17)), BatchError::UnknownMagic(-1));
        assert_eq!(only(&piece(i32::MAX, 2, 80)), BatchError::Truncated { needed: 2_147_483_659, available: 80 });
        assert_eq!(only(&piece(60, 1, 72)), BatchError::LegacyMagic(1));
        assert_eq!(only(&piece(14, 0, 26)), BatchError::LegacyMagic(0));
        assert_eq!(only(&piece(48, 2, 60)), BatchError::BelowOverhead { size: 60 });
    }
}
