//! Gzip members around raw deflate streams. The header and trailer are parsed here, so that the inflater can be reused
//! and the checksum is hardware-accelerated. Concatenated members are decoded as part of the body. Other trailing bytes
//! are ignored.

use super::decompressor::Output;
use super::{CompressionError, four_bytes};
use crate::Compression;
use flate2::{Compress, Decompress, FlushCompress, FlushDecompress, Status};

pub(super) const DEFAULT_LEVEL: i32 = -1;
/// The level that zlib uses for -1.
const ZLIB_DEFAULT: u32 = 6;

const PIECE: usize = 64 << 10;
const MAGIC: [u8; 3] = [0x1f, 0x8b, 8];
const HEADER: usize = 10;
const TRAILER: usize = 8;
/// Java's reader ignores up to this many bytes after a member, even if they begin with a header. No member is that
/// short.
const IGNORED_TAIL: usize = HEADER + TRAILER;
const HEADER_CRC: u8 = 0x02;
const EXTRA: u8 = 0x04;
const NAME: u8 = 0x08;
const COMMENT: u8 = 0x10;
const OS_UNKNOWN: u8 = 0xff;

fn malformed(what: &'static str) -> CompressionError {
    CompressionError::Malformed { codec: Compression::Gzip, what }
}

/// The inflater and the checksum of its output, created on first use.
#[derive(Debug, Default)]
pub(super) struct GzipContext(Option<Member>);

#[derive(Debug)]
struct Member {
    inflate: Decompress,
    crc: crc_fast::Digest,
}

/// Decompresses a gzip body in pieces of up to 64 KiB.
#[derive(Debug)]
pub(crate) struct GzipStream<'a> {
    member: &'a mut Member,
    input: &'a [u8],
    state: State,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    /// No header has been read yet.
    Start,
    /// The input continues inside a member's deflate stream.
    Member,
    /// No further member follows.
    End,
}

impl<'a> GzipStream<'a> {
    pub(super) fn new(context: &'a mut GzipContext, input: &'a [u8]) -> GzipStream<'a> {
        let member = context.0.get_or_insert_with(|| Member {
            inflate: Decompress::new(false),
            crc: crc_fast::Digest::new(crc_fast::CrcAlgorithm::Crc32IsoHdlc),
        });
        GzipStream { member, input, state: State::Start }
    }

    /// Appends the next piece to `output`. Returns false at the end of the body.
    pub(super) fn next_piece(&mut self, output: &mut Output) -> Result<bool, CompressionError> {
        if self.state == State::Start {
            let length = header_length(self.input).ok_or(malformed("no gzip header"))?;
            self.begin_member(length);
        }
        if self.state == State::End {
            return Ok(false);
        }

        // The inflater reports only running totals, so its progress is their difference.
        let Member { inflate, crc } = &mut *self.member;
        let (read, written) = (inflate.total_in(), inflate.total_out());
        let space = output.space(PIECE);
        let status = inflate
            .decompress(self.input, space, FlushDecompress::None)
            .map_err(|_| malformed("deflate stream is corrupt"))?;

        // Both counts are bounded by slice lengths, so they fit a usize.
        let (read, written) = ((inflate.total_in() - read) as usize, (inflate.total_out() - written) as usize);
        self.input = &self.input[read..];
        crc.update(&space[..written]);
        output.advance(written)?;

        match status {
            Status::StreamEnd => self.end_member()?,
            _ if read == 0 && written == 0 => return Err(malformed("deflate stream is truncated")),
            _ => {}
        }
        Ok(true)
    }

    fn begin_member(&mut self, header: usize) {
        self.input = &self.input[header..];
        self.member.inflate.reset(false);
        self.member.crc.reset();
        self.state = State::Member;
    }

    /// Checks a member's trailer, and begins the next member if there is one.
    fn end_member(&mut self) -> Result<(), CompressionError> {
        let (Some(crc), Some(size)) = (four_bytes(self.input, 0), four_bytes(self.input, 4)) else {
            return Err(malformed("trailer is truncated"));
        };
        if u64::from(u32::from_le_bytes(crc)) != self.member.crc.finalize() {
            return Err(malformed("checksum mismatch"));
        }
        // The trailer has the length modulo 2^32 (RFC 1952).
        if u32::from_le_bytes(size) != self.member.inflate.total_out() as u32 {
            return Err(malformed("length in the trailer does not match"));
        }

        self.input = &self.input[TRAILER..];
        match header_length(self.input).filter(|_| self.input.len() > IGNORED_TAIL) {
            Some(length) => self.begin_member(length),
            None => self.state = State::End,
        }
        Ok(())
    }
}

/// Length of the member header at the start of `bytes`, or `None` if there is no valid header.
fn header_length(bytes: &[u8]) -> Option<usize> {
    if bytes.get(..3)? != MAGIC {
        return None;
    }

    // The optional fields follow the fixed header in this order (RFC 1952).
    let flags = *bytes.get(3)?;
    let mut length = HEADER;
    if flags & EXTRA != 0 {
        let field = bytes.get(length..length + 2)?;
        length += 2 + usize::from(u16::from_le_bytes([field[0], field[1]]));
    }

    // The name and the comment each end with a zero byte.
    for _ in 0..(flags & NAME).count_ones() + (flags & COMMENT).count_ones() {
        length += 1 + bytes.get(length..)?.iter().position(|byte| *byte == 0)?;
    }

    // The header's checksum is the low half of a CRC-32.
    if flags & HEADER_CRC != 0 {
        let stored = bytes.get(length..length + 2)?;
        let computed = crc_fast::crc32_iso_hdlc(&bytes[..length]).to_le_bytes();
        if stored != &computed[..2] {
            return None;
        }
        length += 2;
    }

    (bytes.len() >= length).then_some(length)
}

/// The deflater and its level. Created on first use and recreated when the level changes.
#[derive(Debug, Default)]
pub(super) struct Deflater(Option<(i32, Compress)>);

impl Deflater {
    /// Appends one member with `input`.
    pub(super) fn compress(&mut self, input: &[u8], level: i32, out: &mut Vec<u8>) -> Result<(), CompressionError> {
        let failed = CompressionError::Failed { codec: Compression::Gzip };
        let deflate = self.at_level(level);

        // The header has no flags and no modification time.
        out.extend_from_slice(&MAGIC);
        out.extend_from_slice(&[0, 0, 0, 0, 0, 0, OS_UNKNOWN]);

        let start = out.len();
        out.resize(start + deflate_bound(input.len()), 0);
        let status = deflate.compress(input, &mut out[start..], FlushCompress::Finish).map_err(|_| failed)?;
        if status != Status::StreamEnd {
            return Err(failed);
        }
        let length = usize::try_from(deflate.total_out()).map_err(|_| failed)?;
        out.truncate(start + length);

        out.extend_from_slice(&crc_fast::crc32_iso_hdlc(input).to_le_bytes());
        out.extend_from_slice(&(input.len() as u32).to_le_bytes());
        Ok(())
    }

    fn at_level(&mut self, level: i32) -> &mut Compress {
        if self.0.as_ref().is_none_or(|(current_level, _)| *current_level != level) {
            let zlib = u32::try_from(level).unwrap_or(ZLIB_DEFAULT).min(9);
            self.0 = Some((level, Compress::new(flate2::Compression::new(zlib), false)));
        }

        let (_, deflate) = self.0.as_mut().expect("initialized above");
        deflate.reset();
        deflate
    }
}

/// Upper bound on the deflated size of `length` bytes: a stored block adds 5 bytes, and fixed Huffman codes use at most
/// 9 bits per byte.
fn deflate_bound(length: usize) -> usize {
    length + length / 8 + 256
}
