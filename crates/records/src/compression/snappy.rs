//! Snappy blocks, raw (one block is the whole body) or in the framing of the xerial library: a 16-byte header, then chunks of a
//! big-endian length and a raw block. Java's client writes and expects xerial; raw is read too.

use super::decompressor::Output;
use super::{CompressionError, Mode, four_bytes};
use crate::Compression;

const XERIAL_MAGIC: [u8; 8] = *b"\x82SNAPPY\0";
const XERIAL_HEADER: usize = 16;
const XERIAL_VERSION: i32 = 1;
const WRITTEN_CHUNK: usize = 32 << 10;
/// Maximum expansion ratio: a three-byte copy element produces at most 64 bytes.
const MAX_EXPANSION: usize = 22;

fn malformed(what: &'static str) -> CompressionError {
    CompressionError::Malformed { codec: Compression::Snappy, what }
}

/// Decompresses a snappy body, one chunk per piece.
#[derive(Debug)]
pub(crate) struct SnappyStream<'a> {
    decoder: &'a mut snap::raw::Decoder,
    input: &'a [u8],
    mode: Mode,
    state: State,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Start,
    Chunks,
    End,
}

impl<'a> SnappyStream<'a> {
    pub(super) fn new(decoder: &'a mut snap::raw::Decoder, input: &'a [u8], mode: Mode) -> SnappyStream<'a> {
        SnappyStream { decoder, input, mode, state: State::Start }
    }

    /// Appends the next piece to `output`. Returns false at the end of the body.
    pub(super) fn next_piece(&mut self, output: &mut Output) -> Result<bool, CompressionError> {
        if self.state == State::Start {
            self.state = if self.take_xerial_header() { State::Chunks } else { State::End };
            if self.state == State::End {
                // Without the xerial header, the whole body is one raw block.
                let whole = std::mem::take(&mut self.input);
                self.decompress_block(whole, output)?;
                return Ok(true);
            }
        }
        if self.state == State::End {
            return Ok(false);
        }

        // The xerial library ignores fewer than four bytes after the last chunk.
        let Some(length) = four_bytes(self.input, 0) else { return Ok(false) };
        if length == XERIAL_MAGIC[..4] {
            return self.next_stream();
        }

        let length = usize::try_from(i32::from_be_bytes(length)).map_err(|_| malformed("chunk length is negative"))?;
        let chunk = self.input[4..].get(..length).ok_or(malformed("chunk is truncated"))?;
        self.input = &self.input[4 + length..];
        self.decompress_block(chunk, output)?;
        Ok(true)
    }

    /// Skips the header of a concatenated stream. Like the xerial library, it checks the version only here, and only if
    /// the whole magic matches.
    fn next_stream(&mut self) -> Result<bool, CompressionError> {
        let (header, rest) =
            self.input.split_at_checked(XERIAL_HEADER).ok_or(malformed("header within the chunks is truncated"))?;
        self.input = rest;

        let version = four_bytes(header, XERIAL_MAGIC.len()).map(i32::from_be_bytes);
        if self.mode == Mode::Produced && header.starts_with(&XERIAL_MAGIC) && version < Some(XERIAL_VERSION) {
            return Err(malformed("unsupported version in a concatenated stream"));
        }
        if self.mode == Mode::Produced && !header.starts_with(&XERIAL_MAGIC) && !rest.is_empty() {
            return Err(malformed("a wrong header within the chunks ends the stream for the Java consumer"));
        }
        Ok(true)
    }

    /// Consumes a xerial header of any version, if present.
    fn take_xerial_header(&mut self) -> bool {
        let header = self.input.split_at_checked(XERIAL_HEADER).filter(|(header, _)| header[..8] == XERIAL_MAGIC);
        let Some((_, rest)) = header else { return false };
        self.input = rest;
        true
    }

    fn decompress_block(&mut self, block: &[u8], output: &mut Output) -> Result<(), CompressionError> {
        let broken = malformed("block cannot be decompressed");
        let length = snap::raw::decompress_len(block).map_err(|_| broken)?;

        // The declared length sizes the output buffer, so it is checked before anything is allocated.
        if length > block.len().saturating_mul(MAX_EXPANSION) {
            return Err(malformed("block declares an impossible uncompressed length"));
        }
        if length > output.spare_capacity() {
            return Err(output.exceeded());
        }
        output.hold_window(length)?;

        let written = self.decoder.decompress(block, output.space(length)).map_err(|_| broken)?;
        output.advance(written)
    }
}

/// Appends `input` in xerial framing with chunks of 32 KiB.
pub(super) fn compress(
    encoder: &mut snap::raw::Encoder,
    input: &[u8],
    out: &mut Vec<u8>,
) -> Result<(), CompressionError> {
    let failed = CompressionError::Failed { codec: Compression::Snappy };
    // The header has the writer's version and the oldest compatible one.
    out.extend_from_slice(&XERIAL_MAGIC);
    out.extend_from_slice(&XERIAL_VERSION.to_be_bytes());
    out.extend_from_slice(&XERIAL_VERSION.to_be_bytes());

    for chunk in input.chunks(WRITTEN_CHUNK) {
        let at = out.len();
        out.resize(at + 4 + snap::raw::max_compress_len(chunk.len()), 0);
        let length = encoder.compress(chunk, &mut out[at + 4..]).map_err(|_| failed)?;
        out.truncate(at + 4 + length);
        let field = u32::try_from(length).map_err(|_| failed)?;
        out[at..at + 4].copy_from_slice(&field.to_be_bytes());
    }
    Ok(())
}
