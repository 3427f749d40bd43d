//! The fast path for well-formed records with short varints, which covers nearly all records. It reports no errors: it
//! stops before any other record and leaves it to the general path.

use super::{RecordShape, Visit};
use crate::varint::unzigzag64;

/// Maximum bytes of a length, count or offset delta on the fast path, so values are below 2^20.
const NUMBER: usize = 3;
/// Maximum bytes of a timestamp delta on the fast path: 69 years in either direction.
const MAX_TIMESTAMP_BYTES: usize = 6;
/// Maximum bytes before the key: length, attributes, timestamp delta, offset delta and key length.
const HEAD: usize = NUMBER + 1 + MAX_TIMESTAMP_BYTES + 2 * NUMBER;

/// Visits the fast-path records at the start of `rest`, from record `index` up to record `count`. Returns the remaining
/// bytes and the index of the next record.
///
/// This is a separate leaf function so that most of its state stays in registers. Built on `read_shape`, it takes twice
/// as long.
#[inline(never)]
pub(super) fn walk<V: Visit>(
    mut rest: &[u8],
    mut index: i32,
    count: i32,
    max_size: i32,
    mut visit: V,
) -> (&[u8], i32, V) {
    while index < count
        && let Some((shape, after)) = record(rest, index, max_size)
    {
        visit.record(&shape);
        (rest, index) = (after, index + 1);
    }
    (rest, index, visit)
}

/// Parses the first record and returns the bytes after it. Their position depends only on the length field, so the CPU
/// can start on the next record while it checks this one.
#[inline(always)]
fn record(bytes: &[u8], index: i32, max_size: i32) -> Option<(RecordShape, &[u8])> {
    // One length check covers all fields before the key. A record that begins in the last `HEAD - 1` bytes is left
    // to the general path.
    let head = bytes.first_chunk::<HEAD>()?;
    let mut at = 0;
    let length = number(head, &mut at)?.filter(|length| *length as i32 <= max_size)?;
    let (record, after) = bytes.split_at_checked(at + length)?;

    // A second `?` leaves a negative number to the general path. Only the key and the values may be null.
    let attributes = head[at].cast_signed();
    at += 1;
    let timestamp_delta = unzigzag64(bits(head, &mut at, MAX_TIMESTAMP_BYTES)?);
    let offset_delta = number(head, &mut at)?? as i32;
    let key_length = number(head, &mut at)?;

    // From here on the reads are bounded by the record, so they also catch a field that reaches past its end.
    at += key_length.unwrap_or(0);
    let value_length = field(record, &mut at)?;
    let header_count = number(record, &mut at)?? as i32;
    for _ in 0..header_count {
        field(record, &mut at)??;
        field(record, &mut at)?;
    }

    let length_fits = at == record.len();
    let shape = RecordShape {
        index,
        attributes,
        timestamp_delta,
        offset_delta,
        key_length,
        value_length,
        header_count,
        length_fits,
    };
    length_fits.then_some((shape, after))
}

/// Skips a length-prefixed field, possibly past the end of `bytes`. The inner value is its length, or `None` for null.
#[inline(always)]
fn field(bytes: &[u8], at: &mut usize) -> Option<Option<usize>> {
    let length = number(bytes, at)?;
    *at += length.unwrap_or(0);
    Some(length)
}

/// Reads a zigzag varint. The inner value is `None` if it is negative.
#[inline(always)]
fn number(bytes: &[u8], at: &mut usize) -> Option<Option<usize>> {
    bits(bytes, at, NUMBER).map(|bits| (bits & 1 == 0).then_some(bits as usize >> 1))
}

/// Reads the raw bits of a varint of at most `max` bytes, up to six.
#[inline(always)]
fn bits(bytes: &[u8], at: &mut usize, max: usize) -> Option<u64> {
    let mut bits = 0;
    // Unrolled by hand, because the release build's LTO optimizes for size and would keep a loop.
    macro_rules! read_bytes {
        ($($index:literal)*) => {$(
            let byte = *bytes.get(*at).filter(|_| $index < max)?;
            *at += 1;
            bits |= u64::from(byte & 0x7f) << (7 * $index);
            if byte < 0x80 {
                return Some(bits);
            }
        )*};
    }
    read_bytes!(0 1 2 3 4 5);
    None
}
