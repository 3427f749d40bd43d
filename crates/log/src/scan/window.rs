//! Reads whole batches through one bounded buffer, whatever the length fields claim: verifies checksums, and searches
//! for a valid batch after corruption.

use std::io;

use crc_fast::{CrcAlgorithm, Digest};
use milena_io::{File, background};
use milena_records::layout::{ATTRIBUTES_AT, BATCH_OVERHEAD, LOG_OVERHEAD, MAGIC, MAGIC_AT};
use milena_records::{Batch, EndTransaction, legacy};
use milena_types::Offset;

use super::Header;

/// Bytes read at once.
const BUFFER: usize = 256 << 10;
/// The bytes that a background check handles before it lets a waiting request have the CPU.
pub(crate) const BACKGROUND_BYTES: u64 = 64 << 10;
/// When searching for a valid batch after corruption, checksum at most this multiple of the remaining bytes.
const MAX_CHECKSUM_FACTOR: u64 = 16;

/// A buffered window of a file.
pub(crate) struct Window<'f> {
    pub(super) file: &'f dyn File,
    buf: Vec<u8>,
    start: u64,
    len: usize,
    yields: bool,
}

impl<'f> Window<'f> {
    /// An empty window for a file of `size` bytes.
    pub(crate) fn new(file: &'f dyn File, size: u64) -> Self {
        Self { file, buf: vec![0; BUFFER.min(size as usize)], start: 0, len: 0, yields: false }
    }

    /// A small window that yields the CPU between reads.
    pub(crate) fn in_background(file: &'f dyn File) -> Self {
        Self { yields: true, ..Self::new(file, BACKGROUND_BYTES) }
    }

    /// Bytes from `position` on; at least `min` of them unless the file ends before.
    fn at(&mut self, position: u64, min: usize) -> io::Result<&[u8]> {
        let held = self.start..=self.start + self.len as u64;
        let have = if held.contains(&position) { (*held.end() - position) as usize } else { 0 };
        if have < min.max(1) {
            if self.yields {
                background::yield_if_due();
            }
            self.len = self.file.read_at(&mut self.buf, position)?;
            self.start = position;
        }

        Ok(&self.buf[(position - self.start) as usize..self.len])
    }
}

/// Decodes the batch if it is a transaction marker.
pub(crate) fn end_transaction(window: &mut Window<'_>, header: &Header) -> io::Result<Option<EndTransaction>> {
    if !header.may_be_marker() {
        return Ok(None);
    }
    let size = header.size as usize;
    let bytes = window.at(header.position, size)?;
    Ok(bytes.get(..size).and_then(|bytes| Batch::parse(bytes).ok()).and_then(|batch| EndTransaction::of(&batch)))
}

/// Whether a valid batch with offsets from `min` on lies between the corruption at `from` and `end`. Assumes so if
/// there are too many false candidates, to bound the startup time.
pub(crate) fn has_valid_batch_after(file: &dyn File, from: u64, end: u64, min: Offset) -> io::Result<bool> {
    Ok(next_valid_batch(file, from, end, min)?.is_some())
}

/// The position of the batch that [`has_valid_batch_after`] finds, or of the candidate at which it gives up.
pub(super) fn next_valid_batch(file: &dyn File, from: u64, end: u64, min: Offset) -> io::Result<Option<u64>> {
    let mut window = Window::new(file, end - from);
    let mut left_to_sum = (end - from).saturating_mul(MAX_CHECKSUM_FACTOR);
    let Some(mut at) = skip_hole(file, from)? else { return Ok(None) };

    while at + legacy::HEADER_SIZE as u64 <= end {
        let bytes = window.at(at, BATCH_OVERHEAD)?;
        let Some(ahead) = find_header(bytes, min) else {
            // A header may begin in the last bytes and have its magic beyond them, so those are searched again.
            let searched = at + bytes.len().saturating_sub(MAGIC_AT).max(1) as u64;
            let Some(next) = skip_hole(file, searched)? else { return Ok(None) };
            at = next;
            continue;
        };
        at += ahead as u64;

        let header = Header::parse(window.at(at, BATCH_OVERHEAD)?, at, end).ok().filter(|_| at > from);
        if let Some(header) = header.filter(|header| header.base_offset >= min) {
            // Each false candidate can claim the rest of the file, which would make an unlimited search quadratic.
            let Some(left) = left_to_sum.checked_sub(header.size) else { return Ok(Some(at)) };
            left_to_sum = left;
            if check_batch(&mut window, at, end)?.is_ok() {
                return Ok(Some(at));
            }
        }
        at += 1;
    }
    Ok(None)
}

/// The first position in `bytes` at which a header may begin. A magic of 0 or 1 is too common to go by, so the
/// offset must be near `min` and the length must not be zero.
fn find_header(bytes: &[u8], min: Offset) -> Option<usize> {
    let near = min..=min.saturating_add(i64::from(i32::MAX));
    let mut rest = bytes;
    while let [o0, o1, o2, o3, o4, o5, o6, o7, l0, l1, l2, l3, _, _, _, _, magic, ..] = *rest {
        let is_legacy = magic < 2
            && l0 | l1 | l2 | l3 != 0
            && near.contains(&Offset(i64::from_be_bytes([o0, o1, o2, o3, o4, o5, o6, o7])));
        if is_legacy || magic == MAGIC as u8 {
            return Some(bytes.len() - rest.len());
        }
        rest = &rest[1..];
    }
    None
}

/// The first position at or after `at` where a batch with a nonzero length can start. A preallocated file is mostly a
/// hole.
fn skip_hole(file: &dyn File, at: u64) -> io::Result<Option<u64>> {
    Ok(file.skip_hole(at)?.map(|data| at.max(data.saturating_sub(LOG_OVERHEAD as u64))))
}

/// The base offset at `position`, if a plausible batch header starts there.
pub(crate) fn peek_base_offset(window: &mut Window<'_>, position: u64, end: u64) -> io::Result<Option<Offset>> {
    Ok(peek_header(window, position, end)?.map(|header| header.base_offset))
}

/// The header at `position`, if it is plausible.
pub(super) fn peek_header(window: &mut Window<'_>, position: u64, end: u64) -> io::Result<Option<Header>> {
    if position >= end {
        return Ok(None);
    }
    let bytes = window.at(position, BATCH_OVERHEAD)?;
    Ok(Header::parse(bytes, position, end).ok())
}

/// Reads the batch at `position` and checks length, magic and checksum. The inner error describes the defect.
pub(crate) fn check_batch(window: &mut Window<'_>, position: u64, end: u64) -> io::Result<Result<Header, String>> {
    let bytes = window.at(position, BATCH_OVERHEAD)?;
    let header = match Header::parse(bytes, position, end) {
        Ok(header) => header,
        Err(_) if bytes.starts_with(&[0; BATCH_OVERHEAD]) => {
            return Ok(Err("zeros: reserved space, never written".to_owned()));
        }
        Err(reason) => return Ok(Err(reason)),
    };

    // Formats 0 and 1 have a CRC-32 from the magic on, and format 2 has a CRC-32C from the attributes on.
    let (algorithm, from) = if header.is_legacy() {
        (CrcAlgorithm::Crc32IsoHdlc, legacy::CRC_FROM)
    } else {
        (CrcAlgorithm::Crc32Iscsi, ATTRIBUTES_AT)
    };
    let mut digest = Digest::new(algorithm);
    let mut at = position + from as u64;
    while at < header.end() {
        let left = (header.end() - at) as usize;
        let bytes = window.at(at, 1)?;
        if bytes.is_empty() {
            return Ok(Err("the file ends inside of a batch".to_owned()));
        }
        let bytes = &bytes[..bytes.len().min(left)];
        digest.update(bytes);
        at += bytes.len() as u64;
    }

    let computed = digest.finalize() as u32;
    if computed != header.crc {
        let format = if header.is_legacy() { format!(" of magic {}", header.magic) } else { String::new() };
        return Ok(Err(format!("CRC is {:#010x} in the header{format}, {computed:#010x} over the bytes", header.crc)));
    }
    Ok(Ok(header))
}

#[cfg(test)]
mod tests {
    use milena_io::{Disk, FileExt, OpenMode, RealDisk};
    use milena_records::BatchBuilder;

    use super::*;

    #[test]
    fn a_hole_of_any_length_is_skipped_and_the_batch_after_it_is_found() {
        let dir = tempfile::tempdir().unwrap();
        let file = RealDisk::new().open(&dir.path().join("f"), OpenMode::Create).unwrap();
        let end = 1 << 43;
        file.write_at(b"damage", 0).unwrap();
        file.truncate(end).unwrap();
        assert!(!has_valid_batch_after(&*file, 0, end, Offset(0)).unwrap());
        let mut builder = BatchBuilder::new().base_offset(7);
        builder.push(0, None, Some(b"value"), &[]);
        let batch = builder.build().unwrap();
        // The leading zeros of its offset fall before a page boundary.
        for at in [(1 << 40) - 6, end - batch.len() as u64] {
            file.truncate(0).unwrap();
            file.truncate(end).unwrap();
            file.write_at(&batch, at).unwrap();
            assert!(has_valid_batch_after(&*file, 0, end, Offset(7)).unwrap(), "{at}");
        }
    }
}
