//! Scans the batch headers of a segment file with few reads, skipping the records.

mod walk;
mod window;

use std::io;

use milena_io::{File, FileExt};
use milena_records::layout::{
    ATTRIBUTES_AT, BASE_SEQUENCE_AT, BATCH_OVERHEAD, CODEC_MASK, CONTROL_BIT, COUNT_AT, CRC_AT, LAST_OFFSET_DELTA_AT,
    LEADER_EPOCH_AT, LENGTH_AT, LOG_OVERHEAD, MAGIC, MAGIC_AT, MAX_TIMESTAMP_AT, PRODUCER_EPOCH_AT, PRODUCER_ID_AT,
    TRANSACTIONAL_BIT,
};
use milena_records::legacy::{self, LegacyHeader};
use milena_records::{AnyBatch, Batch, EndTransaction};
use milena_types::{LeaderEpoch, Offset};

pub(crate) use walk::{Hole, Step, Walk};
pub(crate) use window::{
    BACKGROUND_BYTES, Window, check_batch, end_transaction, has_valid_batch_after, peek_base_offset,
};

use crate::text::counted;

/// Attribute bits that Kafka set in formats 0 and 1: gzip, snappy or LZ4, and the timestamp type.
const LEGACY_ATTRIBUTES: i16 = 0x0b;
/// Bytes per read. A scan usually ends within one index interval.
const CHUNK: usize = 4096;
/// Size from which a batch counts as long: more than short batches leave between two index entries by default.
const LONG_BATCH_BYTES: u64 = 2 * CHUNK as u64;
/// Bytes per read among long batches: a header and a transaction marker that may precede it.
const SHORT_READ: usize = 192;
/// Longest control batch that may be a transaction marker, bytes; Kafka's has 78.
pub(crate) const MAX_MARKER: usize = 512;

/// The fields of a batch's header that a log needs, and where the batch is. A message of format 0 or 1 counts as a
/// batch without producer and leader epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Header {
    /// Where the batch begins in the file, bytes.
    pub(crate) position: u64,
    /// Size of the whole batch, bytes.
    pub(crate) size: u64,
    pub(crate) magic: i8,
    /// For a [wrapper](Self::is_wrapper) this is the last offset. Its first offset requires
    /// [decompression](HeaderScan::first_offset).
    pub(crate) base_offset: Offset,
    pub(crate) last_offset: Offset,
    pub(crate) leader_epoch: Option<LeaderEpoch>,
    pub(crate) crc: u32,
    pub(crate) attributes: i16,
    pub(crate) max_timestamp: i64,
    pub(crate) count: i32,
    pub(crate) producer_id: i64,
    pub(crate) producer_epoch: i16,
    pub(crate) base_sequence: i32,
}

impl Header {
    /// Position after the batch.
    pub(crate) fn end(&self) -> u64 {
        self.position + self.size
    }

    /// A message of format 0 or 1.
    pub(crate) fn is_legacy(&self) -> bool {
        self.magic < MAGIC
    }

    /// A compressed message of format 0 or 1.
    pub(crate) fn is_wrapper(&self) -> bool {
        self.is_legacy() && self.attributes & CODEC_MASK != 0
    }

    /// Offsets are missing inside the batch, so it was compacted.
    pub(crate) fn has_gap(&self) -> bool {
        !self.is_filler() && i64::from(self.count) <= self.last_offset - self.base_offset
    }

    /// Whether a mirror has written the batch for offsets that its source lacks. A batch that compaction has emptied
    /// keeps its time.
    pub(crate) fn is_filler(&self) -> bool {
        self.count == 0 && self.producer_id < 0 && self.max_timestamp < 0
    }

    /// Belongs to a transaction.
    pub(crate) fn is_transactional(&self) -> bool {
        !self.is_legacy() && self.attributes & TRANSACTIONAL_BIT != 0
    }

    /// Holds a control record rather than producer data.
    pub(crate) fn is_control(&self) -> bool {
        !self.is_legacy() && self.attributes & CONTROL_BIT != 0
    }

    /// Whether the batch could be a transaction marker.
    pub(crate) fn may_be_marker(&self) -> bool {
        self.is_control() && self.producer_id >= 0 && self.size <= MAX_MARKER as u64
    }

    /// Reads a header whose batch must end at or before `end`, the end of the file. `bytes` hold [`BATCH_OVERHEAD`]
    /// bytes or all that are left. The error describes the defect.
    pub(crate) fn parse(bytes: &[u8], position: u64, end: u64) -> Result<Header, String> {
        let too_few =
            || format!("{} left, less than a batch header", counted(bytes.len() as u64, "byte is", "bytes are"));

        // The length and the magic are at the same positions in every format.
        let start: &[u8; legacy::HEADER_SIZE] = bytes.first_chunk().ok_or_else(too_few)?;
        let length = i32::from_be_bytes(field(start, LENGTH_AT));
        let magic = start[MAGIC_AT].cast_signed();
        let is_legacy = (0..MAGIC).contains(&magic);
        if !is_legacy && bytes.len() < BATCH_OVERHEAD {
            return Err(too_few());
        }

        let size = i64::from(length) + LOG_OVERHEAD as i64;
        let min_size = if is_legacy { legacy::HEADER_SIZE } else { BATCH_OVERHEAD };
        if size < min_size as i64 {
            return Err(format!("batch length field {length} is too small"));
        }
        if size as u64 > end - position {
            return Err(format!("a batch of {size} bytes where {} are left", end - position));
        }

        if is_legacy {
            return Header::of_legacy(LegacyHeader::read(start), position, size as u64);
        }
        if magic != MAGIC {
            return Err(format!("magic {magic}"));
        }

        // Callers compute the offset after the batch, so that must not overflow either.
        let base_offset = i64::from_be_bytes(field(bytes, 0));
        let delta = i32::from_be_bytes(field(bytes, LAST_OFFSET_DELTA_AT));
        let last_offset = base_offset.checked_add(i64::from(delta)).filter(|last| *last < i64::MAX);
        let (0.., 0.., Some(last_offset)) = (base_offset, delta, last_offset) else {
            return Err(format!("base offset {base_offset} and last offset delta {delta}"));
        };

        Ok(Header {
            position,
            size: size as u64,
            magic,
            base_offset: Offset(base_offset),
            last_offset: Offset(last_offset),
            leader_epoch: LeaderEpoch::from_wire(i32::from_be_bytes(field(bytes, LEADER_EPOCH_AT))),
            crc: u32::from_be_bytes(field(bytes, CRC_AT)),
            attributes: i16::from_be_bytes(field(bytes, ATTRIBUTES_AT)),
            max_timestamp: i64::from_be_bytes(field(bytes, MAX_TIMESTAMP_AT)),
            count: i32::from_be_bytes(field(bytes, COUNT_AT)),
            producer_id: i64::from_be_bytes(field(bytes, PRODUCER_ID_AT)),
            producer_epoch: i16::from_be_bytes(field(bytes, PRODUCER_EPOCH_AT)),
            base_sequence: i32::from_be_bytes(field(bytes, BASE_SEQUENCE_AT)),
        })
    }

    fn of_legacy(message: LegacyHeader, position: u64, size: u64) -> Result<Header, String> {
        if !(0..i64::MAX).contains(&message.offset) {
            return Err(format!("offset {}", message.offset));
        }

        Ok(Header {
            position,
            size,
            magic: message.magic,
            base_offset: Offset(message.offset),
            last_offset: Offset(message.offset),
            leader_epoch: None,
            crc: message.crc,
            attributes: message.attributes,
            max_timestamp: message.timestamp,
            count: 1,
            producer_id: -1,
            producer_epoch: -1,
            base_sequence: -1,
        })
    }
}

/// The `N` bytes at `at`. The caller has checked the bounds.
pub(crate) fn field<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    let mut field = [0; N];
    field.copy_from_slice(&bytes[at..at + N]);
    field
}

/// Why a scan stopped early.
#[derive(Debug)]
pub(crate) enum ScanError {
    /// The disk failed.
    Io(io::Error),
    /// There is no valid header at this position.
    Corrupt { position: u64, reason: String },
}

/// Iterates over batch headers.
pub(crate) struct HeaderScan<'f> {
    file: &'f dyn File,
    position: u64,
    end: u64,
    chunk: [u8; CHUNK],
    chunk_at: u64,
    chunk_len: usize,
    /// Expected size of the next batch, bytes. Usually the size of the previous one.
    expected_size: u64,
}

impl<'f> HeaderScan<'f> {
    /// Begins at `position`, a batch start; `end` is the end of the last batch.
    pub(crate) fn new(file: &'f dyn File, position: u64, end: u64) -> Self {
        Self { file, position, end, chunk: [0; CHUNK], chunk_at: position, chunk_len: 0, expected_size: 0 }
    }

    /// Hints at the size of the first batch. Affects only the read size.
    pub(crate) fn expect_size(&mut self, size: u64) {
        self.expected_size = size;
    }

    /// The next header; `None` at the end.
    pub(crate) fn next(&mut self) -> Result<Option<Header>, ScanError> {
        let corrupt = |reason| ScanError::Corrupt { position: self.position, reason };
        if self.position >= self.end {
            return Ok(None);
        }

        // Among short batches, one read serves many headers. Among long ones it reaches no further batch, so it is
        // kept short.
        let left = self.end - self.position;
        let ahead = (self.position - self.chunk_at) as usize;
        let within = if ahead + left.min(BATCH_OVERHEAD as u64) as usize <= self.chunk_len {
            ahead
        } else {
            let read_size = if self.expected_size >= LONG_BATCH_BYTES { SHORT_READ } else { CHUNK };
            let want = left.min(read_size as u64) as usize;
            self.chunk_len = self.file.read_at(&mut self.chunk[..want], self.position).map_err(ScanError::Io)?;
            self.chunk_at = self.position;
            0
        };

        let header = Header::parse(&self.chunk[within..self.chunk_len], self.position, self.end).map_err(corrupt)?;
        // A legacy message with unknown attributes is most likely a record batch whose magic is damaged. Its offsets
        // would be wrong, so the checksum decides.
        if header.is_legacy() && header.attributes & !LEGACY_ATTRIBUTES != 0 {
            self.check(&header).map_err(ScanError::Io)?.map_err(corrupt)?;
        }

        self.position = header.end();
        self.expected_size = header.size;
        Ok(Some(header))
    }

    fn check(&self, header: &Header) -> io::Result<Result<Header, String>> {
        check_batch(&mut Window::new(self.file, header.size), header.position, self.end)
    }

    /// The first offset of a batch. A wrapper is read and decompressed for it.
    pub(crate) fn first_offset(&self, header: &Header) -> io::Result<Offset> {
        if !header.is_wrapper() || self.check(header)?.is_err() {
            return Ok(header.base_offset);
        }

        let mut bytes = vec![0; header.size as usize];
        self.file.read_exact_at(&mut bytes, header.position)?;
        Ok(AnyBatch::first(&bytes).map_or(header.base_offset, |wrapper| Offset(wrapper.base_offset())))
    }

    /// Whether an index entry for `offset` may point at this batch, so that no earlier batch holds that offset. In
    /// formats 0 and 1 Kafka indexed whole appends, by their first offset or, in later versions, by their last.
    pub(crate) fn fits_index_entry(&self, header: &Header, offset: Offset) -> bool {
        if header.last_offset == offset || !header.is_legacy() {
            return header.last_offset == offset;
        }
        matches!(self.check(header), Ok(Ok(_))) && self.first_offset(header).is_ok_and(|first| first <= offset)
    }

    /// Decodes the batch of `header` if it is a transaction marker.
    pub(crate) fn end_transaction(&self, header: &Header) -> io::Result<Option<EndTransaction>> {
        if !header.may_be_marker() {
            return Ok(None);
        }

        let mut bytes = [0; MAX_MARKER];
        let bytes = &mut bytes[..header.size as usize];
        let read = self.file.read_at(bytes, header.position)?;
        Ok(Batch::parse(&bytes[..read]).ok().and_then(|batch| EndTransaction::of(&batch)))
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use milena_io::{Disk, FileExt, OpenMode, SimDisk};
    use milena_records::BatchBuilder;

    use super::*;

    #[test]
    fn little_is_read_after_a_long_batch_and_a_chunk_after_a_short_one() {
        let batches = [10_000, 10, 10_000, 500, 500, 10_000].map(|len| {
            let mut builder = BatchBuilder::new();
            builder.push(0, None, Some(&vec![0; len]), &[]);
            builder.build().unwrap()
        });
        let disk = SimDisk::new(0);
        let file = disk.open(Path::new("/log"), OpenMode::Create).unwrap();
        file.write_at(&batches.concat(), 0).unwrap();
        for (expected, first) in [(0, CHUNK), (LONG_BATCH_BYTES, SHORT_READ)] {
            let (mut scan, before) = (HeaderScan::new(&*file, 0, file.len().unwrap()), disk.reads());
            scan.expect_size(expected);
            let read = batches.each_ref().map(|batch| {
                assert_eq!(scan.next().unwrap().unwrap().size, batch.len() as u64);
                scan.chunk_len
            });
            assert_eq!(read, [first, SHORT_READ, SHORT_READ, SHORT_READ, CHUNK, CHUNK]);
            assert_eq!((scan.next().unwrap(), disk.reads() - before), (None, 4));
        }
    }
}
