//! LZ4 frames. The writer matches Kafka's clients: independent blocks of up to 64 KiB and only the header checksum. The
//! reader also accepts larger blocks, a content size, block checksums (verified) and a content checksum (skipped, as in
//! Kafka). It rejects linked blocks, dictionaries and a wrong header checksum. Bytes after the end mark are ignored.
//!
//! Kafka's reader fails if a declared content checksum is missing, and treats a block that decompresses to nothing as
//! the end of the data. [`Mode::Produced`] therefore rejects a missing checksum, and data after an empty block.

use super::decompressor::{Output, Piece};
use super::{CompressionError, Mode, four_bytes};
use crate::Compression;
use lz4::block::CompressionMode;
use twox_hash::XxHash32;

pub(super) const DEFAULT_LEVEL: i32 = 9;

const MAGIC: [u8; 4] = 0x184d_2204_u32.to_le_bytes();
const VERSION_MASK: u8 = 0xc0;
const VERSION: u8 = 0x40;
const INDEPENDENT_BLOCKS: u8 = 0x20;
const BLOCK_CHECKSUM: u8 = 0x10;
const CONTENT_SIZE: u8 = 0x08;
const CONTENT_CHECKSUM: u8 = 0x04;
const RESERVED_OR_DICTIONARY: u8 = 0x03;
/// Block maximum of 64 KiB in the block descriptor byte.
const DESCRIPTOR_64_KIB: u8 = 0x40;
const WRITTEN_BLOCK: usize = 64 << 10;
/// Flag in a block's size field that marks the block as uncompressed.
const STORED: u32 = 0x8000_0000;
const CHECKSUM: usize = 4;

fn malformed(what: &'static str) -> CompressionError {
    CompressionError::Malformed { codec: Compression::Lz4, what }
}

/// Decompresses an LZ4 frame, one block per piece.
#[derive(Debug)]
pub(super) struct Lz4Stream<'a> {
    input: &'a [u8],
    mode: Mode,
    frame: Option<Frame>,
    after_empty_block: bool,
}

#[derive(Debug, Clone, Copy)]
struct Frame {
    max_block: usize,
    block_checksums: bool,
    content_checksum: bool,
}

impl<'a> Lz4Stream<'a> {
    pub(super) fn new(input: &'a [u8], mode: Mode) -> Lz4Stream<'a> {
        Lz4Stream { input, mode, frame: None, after_empty_block: false }
    }

    pub(super) fn next_piece(&mut self, output: &mut Output) -> Result<Option<Piece<'a>>, CompressionError> {
        let after_empty_block = self.after_empty_block;
        // Kafka's reader ends at an empty block, so it never sees a defect or any data after one.
        match self.block(output) {
            Err(CompressionError::Malformed { .. }) if after_empty_block => Ok(None),
            Ok(Some(_)) if after_empty_block && !self.after_empty_block && self.mode == Mode::Produced => {
                Err(malformed("data follows an empty block"))
            }
            piece => piece,
        }
    }

    /// Reads the next block, and the frame header before the first one. Returns `None` at the end mark.
    fn block(&mut self, output: &mut Output) -> Result<Option<Piece<'a>>, CompressionError> {
        let frame = match self.frame {
            Some(frame) => frame,
            None => {
                let frame = self.header()?;
                *self.frame.insert(frame)
            }
        };

        // A length of zero is the end mark.
        let size = u32::from_le_bytes(four_bytes(self.input, 0).ok_or(malformed("end mark is missing"))?);
        let length = (size & !STORED) as usize;
        if length == 0 {
            if self.mode == Mode::Produced && frame.content_checksum && self.input.len() < 4 + CHECKSUM {
                return Err(malformed("content checksum is missing"));
            }
            return Ok(None);
        }

        if length > frame.max_block {
            return Err(malformed("block is larger than the frame's maximum"));
        }
        let block = self.input[4..].get(..length).ok_or(malformed("block is truncated"))?;
        self.input = &self.input[4 + length..];

        // A block's checksum covers its bytes as they are in the frame, before decompression.
        if frame.block_checksums {
            let stored = four_bytes(self.input, 0).ok_or(malformed("block checksum is truncated"))?;
            if XxHash32::oneshot(0, block) != u32::from_le_bytes(stored) {
                return Err(malformed("block checksum mismatch"));
            }
            self.input = &self.input[CHECKSUM..];
        }

        let (piece, is_empty) = match size & STORED {
            0 => (Piece::Appended, decompress_block(block, frame.max_block, output)? == 0),
            _ => (Piece::Stored(block), false),
        };
        self.after_empty_block = is_empty;
        Ok(Some(piece))
    }

    fn header(&mut self) -> Result<Frame, CompressionError> {
        let truncated = malformed("frame header is truncated");
        if self.input.get(..4).ok_or(truncated)? != MAGIC {
            return Err(malformed("no frame magic"));
        }

        let flags = *self.input.get(4).ok_or(truncated)?;
        let descriptor = *self.input.get(5).ok_or(truncated)?;
        if flags & VERSION_MASK != VERSION || flags & RESERVED_OR_DICTIONARY != 0 {
            return Err(malformed("unsupported frame version or flag"));
        }
        if flags & INDEPENDENT_BLOCKS == 0 {
            return Err(malformed("linked blocks are not supported"));
        }

        let max_block = match descriptor {
            0x40 => 64 << 10,
            0x50 => 256 << 10,
            0x60 => 1 << 20,
            0x70 => 4 << 20,
            _ => return Err(malformed("unsupported block maximum")),
        };

        // The checksum follows the two descriptor bytes and the optional 8-byte content size, and covers them.
        let end = if flags & CONTENT_SIZE == 0 { 6 } else { 14 };
        let checksum = *self.input.get(end).ok_or(truncated)?;
        if self.mode != Mode::Format0 && header_checksum(&self.input[4..end]) != checksum {
            return Err(malformed("header checksum mismatch"));
        }

        self.input = &self.input[end + 1..];
        Ok(Frame {
            max_block,
            block_checksums: flags & BLOCK_CHECKSUM != 0,
            content_checksum: flags & CONTENT_CHECKSUM != 0,
        })
    }
}

/// Second byte of the hash over the frame descriptor.
fn header_checksum(descriptor: &[u8]) -> u8 {
    XxHash32::oneshot(0, descriptor).to_le_bytes()[1]
}

/// Returns the decompressed length.
fn decompress_block(block: &[u8], max_block: usize, output: &mut Output) -> Result<usize, CompressionError> {
    let exceeded = output.exceeded();
    let space = output.space(max_block);
    let is_whole = space.len() == max_block;
    let size = space.len() as i32;

    // The library has one error for corrupt input and for too little space. If the limit has shortened the space, the
    // error is attributed to the limit.
    match lz4::block::decompress_to_buffer(block, Some(size), space) {
        Ok(length) => output.advance(length).map(|()| length),
        Err(_) if is_whole => Err(malformed("block cannot be decompressed")),
        Err(_) => Err(exceeded),
    }
}

/// Appends one frame with `input`. The default level is LZ4's fast mode, every other level its high-compression mode.
pub(super) fn compress(input: &[u8], level: i32, out: &mut Vec<u8>) -> Result<(), CompressionError> {
    let failed = CompressionError::Failed { codec: Compression::Lz4 };
    let mode = if level == DEFAULT_LEVEL {
        CompressionMode::DEFAULT
    } else {
        CompressionMode::HIGHCOMPRESSION(level.clamp(1, 12))
    };

    let descriptor = [VERSION | INDEPENDENT_BLOCKS, DESCRIPTOR_64_KIB];
    out.extend_from_slice(&MAGIC);
    out.extend_from_slice(&descriptor);
    out.push(header_checksum(&descriptor));

    for block in input.chunks(WRITTEN_BLOCK) {
        let at = out.len();
        let bound = lz4::block::compress_bound(block.len()).map_err(|_| failed)?;
        out.resize(at + 4 + bound, 0);
        let length =
            lz4::block::compress_to_buffer(block, Some(mode), false, &mut out[at + 4..]).map_err(|_| failed)?;

        // A block that does not shrink is stored, so that none exceeds the frame's maximum.
        let size = if length < block.len() {
            out.truncate(at + 4 + length);
            length as u32
        } else {
            out.truncate(at + 4);
            out.extend_from_slice(block);
            block.len() as u32 | STORED
        };
        out[at..at + 4].copy_from_slice(&size.to_le_bytes());
    }

    // A length of zero is the end mark.
    out.extend_from_slice(&[0; 4]);
    Ok(())
}
