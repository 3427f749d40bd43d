//! Steps through a request in place, to estimate its cost before it is decoded. Decoding would allocate, and cannot stop
//! once the cost is known to be high.

use milena_protocol::{DecodeError, Reader};

/// The length of the array that follows; `None` if it is null.
#[inline]
pub(super) fn array_len(reader: &mut Reader<'_>, is_flexible: bool) -> Result<Option<usize>, DecodeError> {
    let len = if is_flexible { (reader.uvarint()? as i32).wrapping_sub(1) } else { reader.i32()? };
    Ok(usize::try_from(len).ok())
}

/// Whether the struct that ends here has tagged fields. No entry of the scanned requests has any, so one that does may
/// count as costly.
#[inline]
pub(super) fn has_tags(reader: &mut Reader<'_>, is_flexible: bool) -> Result<bool, DecodeError> {
    Ok(is_flexible && reader.uvarint()? != 0)
}
