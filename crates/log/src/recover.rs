//! Segment recovery: validates every batch and rebuilds the indexes. Uses one bounded buffer, whatever the length
//! fields claim.

use std::io;

use crc_fast::{CrcAlgorithm, Digest};
use milena_io::File;
use milena_records::layout::{ATTRIBUTES_AT, BATCH_OVERHEAD, LOG_OVERHEAD, MAGIC, MAGIC_AT};
use milena_records::{Batch, EndTransaction, legacy};

use crate::epochs::EpochCache;
use crate::error::{IoContext, Result};
use crate::index::{Index, OffsetEntry, TimeEntry};
use crate::names::PartitionFiles;
use crate::producers::{ProducerBatch, Producers};
use crate::scan::Header;
use crate::segment::{Indexes, Segment};

/// Bytes read at once.
const BUFFER: usize = 256 << 10;
/// When searching for a valid batch after corruption, checksum at most this multiple of the remaining bytes.
const MAX_SUMMED: u64 = 16;

/// The result of recovering a segment.
#[derive(Debug)]
pub(crate) struct Rebuilt {
    /// Offset after the last valid batch; the base offset of an empty segment.
    pub(crate) next_offset: i64,
    /// Bytes of valid batches.
    pub(crate) valid: u64,
    /// Bytes read.
    pub(crate) read: u64,
    /// Why reading stopped before the end of the file.
    pub(crate) reason: Option<String>,
    /// Offsets are missing between or inside batches, so the segment was compacted. A legacy wrapper of several
    /// messages also counts, because its header has no base offset.
    pub(crate) has_gaps: bool,
    /// The last valid batch is of format 0 or 1. Avoid needless truncation then: the file's modification time may serve
    /// as its records' age.
    pub(crate) ends_with_legacy: bool,
}

/// Reads the segment, rebuilds its indexes in memory and adds any newer epochs to `epochs`.
///
/// The index files are overwritten rather than truncated: the entries are mostly the same, and freeing blocks is slow.
/// If the segment is corrupt they are trimmed, because old entries point into truncated data. The segment's size
/// becomes that of its valid batches, but the `.log` file is not modified.
///
/// Given `producers` as of the segment's start, also rebuilds the transaction index and advances them to the segment's
/// end.
pub(crate) fn rebuild(
    segment: &mut Segment,
    home: &PartitionFiles,
    interval: u64,
    epochs: &mut EpochCache,
    mut producers: Option<&mut Producers>,
) -> Result<Rebuilt> {
    let path = segment.path(home);
    let base = segment.base_offset;
    let mut indexes = Indexes { offsets: Index::new(base), times: Index::new(base) };
    if producers.is_some() {
        segment.reset_aborted(home)?;
    }
    let mut newest = TimeEntry { timestamp: -1, offset: base };
    let mut rebuilt = Rebuilt {
        next_offset: base,
        valid: 0,
        read: segment.size,
        reason: None,
        has_gaps: false,
        ends_with_legacy: false,
    };
    let mut last_entry = 0;
    let file = std::sync::Arc::clone(segment.file(home)?);
    let mut window = Window::new(&*file, segment.size);
    while rebuilt.valid < segment.size {
        let batch = check_batch(&mut window, rebuilt.valid, segment.size).context("reading", &path)?;
        let batch = match batch.and_then(|batch| check_offsets(batch, base, rebuilt.next_offset)) {
            Ok(batch) => batch,
            Err(reason) => {
                rebuilt.reason = Some(reason);
                indexes.offsets.trim(home)?;
                indexes.times.trim(home)?;
                break;
            }
        };
        if batch.max_timestamp > newest.timestamp {
            newest = TimeEntry { timestamp: batch.max_timestamp, offset: batch.last_offset };
        }
        if rebuilt.valid - last_entry > interval {
            indexes.note(OffsetEntry { offset: batch.last_offset, position: rebuilt.valid }, newest);
            indexes.write_out_if_many(home)?;
            last_entry = rebuilt.valid;
        }
        if epochs.latest().is_none_or(|latest| batch.leader_epoch > latest) {
            epochs.assign(batch.leader_epoch, batch.base_offset);
        }
        if let Some(producers) = &mut producers {
            let end = end_transaction(&mut window, &batch).context("reading", &path)?;
            if let Some(aborted) = ProducerBatch::of_header(&batch, end).and_then(|batch| producers.apply(&batch)) {
                segment.note_aborted(aborted);
                segment.write_out_if_many(home)?;
            }
        }
        rebuilt.has_gaps |= batch.base_offset > rebuilt.next_offset || batch.has_gap();
        rebuilt.ends_with_legacy = batch.is_legacy();
        rebuilt.next_offset = batch.last_offset + 1;
        rebuilt.valid = batch.end();
    }
    segment.size = rebuilt.valid;
    segment.set_indexes(indexes, newest);
    Ok(rebuilt)
}

/// Checks that a batch begins at or above `least` and fits into the segment that begins at `base`.
fn check_offsets(batch: Header, base: i64, least: i64) -> std::result::Result<Header, String> {
    if batch.base_offset < least {
        return Err(format!("base offset {} where {least} is the least", batch.base_offset));
    }
    if batch.last_offset - base > i64::from(i32::MAX) {
        return Err(format!("last offset {} is too far from the segment's base", batch.last_offset));
    }
    Ok(batch)
}

/// Whether one of these segments, and therefore every earlier one, was compacted: offsets are missing between or inside
/// valid batches.
pub(crate) fn has_gaps(segments: &[Segment], home: &PartitionFiles) -> Result<bool> {
    for segment in segments {
        let file = segment.file(home)?;
        let mut window = Window::new(&**file, segment.size);
        let (mut position, mut next_offset) = (0, segment.base_offset);
        while position < segment.size {
            let checked = check_batch(&mut window, position, segment.size);
            let Ok(batch) = checked.context_at("reading", || segment.path(home))? else { break };
            if batch.base_offset > next_offset || batch.has_gap() {
                return Ok(true);
            }
            (position, next_offset) = (batch.end(), batch.last_offset + 1);
        }
    }
    Ok(false)
}

/// A buffered window of a file.
pub(crate) struct Window<'f> {
    file: &'f dyn File,
    buf: Vec<u8>,
    start: u64,
    len: usize,
}

impl<'f> Window<'f> {
    /// An empty window for a file of `size` bytes.
    pub(crate) fn new(file: &'f dyn File, size: u64) -> Self {
        Self { file, buf: vec![0; BUFFER.min(size as usize)], start: 0, len: 0 }
    }

    /// Bytes from `position` on; at least `least` of them unless the file ends before.
    fn at(&mut self, position: u64, least: usize) -> io::Result<&[u8]> {
        let held = self.start..=self.start + self.len as u64;
        let have = if held.contains(&position) { (*held.end() - position) as usize } else { 0 };
        if have < least.max(1) {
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

/// Whether a valid batch with offsets from `least` on lies between the corruption at `from` and `end`. Assumes so if
/// there are too many false candidates, to bound the startup time.
pub(crate) fn sound_behind(file: &dyn File, from: u64, end: u64, least: i64) -> io::Result<bool> {
    let buf = vec![0; BUFFER.min((end - from) as usize)];
    let mut window = Window { file, buf, start: 0, len: 0 };
    let mut left_to_sum = (end - from).saturating_mul(MAX_SUMMED);
    let Some(mut at) = skip_hole(file, from)? else { return Ok(false) };
    while at + legacy::HEADER_SIZE as u64 <= end {
        let bytes = window.at(at, BATCH_OVERHEAD)?;
        let Some(ahead) = find_header(bytes, least) else {
            let behind = at + bytes.len().saturating_sub(MAGIC_AT).max(1) as u64;
            let Some(next) = skip_hole(file, behind)? else { return Ok(false) };
            at = next;
            continue;
        };
        at += ahead as u64;
        let header = Header::parse(window.at(at, BATCH_OVERHEAD)?, at, end).ok().filter(|_| at > from);
        if let Some(header) = header.filter(|header| header.base_offset >= least) {
            let Some(left) = left_to_sum.checked_sub(header.size) else { return Ok(true) };
            left_to_sum = left;
            if check_batch(&mut window, at, end)?.is_ok() {
                return Ok(true);
            }
        }
        at += 1;
    }
    Ok(false)
}

/// The first position in `bytes` at which a header may begin. A magic of 0 or 1 is too common to go by, so the offset must be near `least`
/// and the length must not be zero.
fn find_header(bytes: &[u8], least: i64) -> Option<usize> {
    let near = least..=least.saturating_add(i64::from(i32::MAX));
    let mut rest = bytes;
    while let [o0, o1, o2, o3, o4, o5, o6, o7, l0, l1, l2, l3, _, _, _, _, magic, ..] = *rest {
        let is_legacy =
            magic < 2 && l0 | l1 | l2 | l3 != 0 && near.contains(&i64::from_be_bytes([o0, o1, o2, o3, o4, o5, o6, o7]));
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
pub(crate) fn peek_base_offset(window: &mut Window<'_>, position: u64, end: u64) -> io::Result<Option<i64>> {
    if position >= end {
        return Ok(None);
    }
    let bytes = window.at(position, BATCH_OVERHEAD)?;
    Ok(Header::parse(bytes, position, end).ok().map(|header| header.base_offset))
}

/// Reads the batch at `position` and checks length, magic and checksum. The inner error says what is wrong with it.
pub(crate) fn check_batch(
    window: &mut Window<'_>,
    position: u64,
    end: u64,
) -> io::Result<std::result::Result<Header, String>> {
    let bytes = window.at(position, BATCH_OVERHEAD)?;
    let header = match Header::parse(bytes, position, end) {
        Ok(header) => header,
        Err(_) if bytes.starts_with(&[0; BATCH_OVERHEAD]) => {
            return Ok(Err("zeros: reserved space, never written".to_owned()));
        }
        Err(reason) => return Ok(Err(reason)),
    };
    let (algorithm, from) = match header.is_legacy() {
        true => (CrcAlgorithm::Crc32IsoHdlc, legacy::CRC_FROM),
        false => (CrcAlgorithm::Crc32Iscsi, ATTRIBUTES_AT),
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
    fn a_hole_is_passed_over_however_long_it_is_and_what_stands_at_its_end_is_found() {
        let dir = tempfile::tempdir().unwrap();
        let file = RealDisk::new().open(&dir.path().join("f"), OpenMode::Create).unwrap();
        let end = 1 << 43;
        file.write_at(b"damage", 0).unwrap();
        file.truncate(end).unwrap();
        assert!(!sound_behind(&*file, 0, end, 0).unwrap());
        let mut builder = BatchBuilder::new().base_offset(7);
        builder.push(0, None, Some(b"value"), &[]);
        let batch = builder.build().unwrap();
        // The leading zeros of its offset fall before a page boundary.
        for at in [(1 << 40) - 6, end - batch.len() as u64] {
            file.truncate(0).unwrap();
            file.truncate(end).unwrap();
            file.write_at(&batch, at).unwrap();
            assert!(sound_behind(&*file, 0, end, 7).unwrap(), "{at}");
        }
    }
}
