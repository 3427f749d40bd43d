//! The reusable decompressor: its output buffer with the byte limit, and the choice of the codec's stream. A stream gives one piece
//! at a time, so the same code fills a buffer with the whole body or walks over it in a small window.

use super::gzip::{GzipContext, GzipStream};
use super::lz4::Lz4Stream;
use super::snappy::SnappyStream;
use super::zstd::{ZstdContext, ZstdStream};
use super::{CompressionError, Mode};
use crate::Compression;

/// A larger buffer is given back to the system before the next use.
const RETAINED_BUFFER: usize = 8 << 20;
const FIRST_BUFFER: usize = 64 << 10;

/// Contexts and output buffer for reading compressed bodies, reused from batch to batch; one a thread.
///
/// Never produces more than its limit, whatever a body announces.
#[derive(Debug)]
pub struct Decompressor {
    limit: usize,
    max_record_size: i32,
    output: Output,
    gzip: GzipContext,
    snappy: snap::raw::Decoder,
    zstd: ZstdContext,
}

impl Decompressor {
    /// A decompressor that refuses bodies of more than `limit` decompressed bytes. Contexts are made at first use.
    pub fn new(limit: usize) -> Decompressor {
        Decompressor {
            limit,
            max_record_size: i32::MAX,
            output: Output::default(),
            gzip: GzipContext::default(),
            snappy: snap::raw::Decoder::new(),
            zstd: ZstdContext::default(),
        }
    }

    /// Most decompressed bytes of one body.
    pub fn limit(&self) -> usize {
        self.limit
    }

    /// Changes the limit for the bodies to come.
    pub fn set_limit(&mut self, limit: usize) {
        self.limit = limit;
    }

    /// Bytes that all bodies so far were decompressed to, except for those that went to other outputs. Stored pieces count too,
    /// and one that could not be decoded with all of its room.
    pub fn produced(&self) -> u64 {
        self.output.in_all()
    }

    /// Longest record, by its length field, that a compressed body may hold; any by default.
    pub fn max_record_size(&self) -> i32 {
        self.max_record_size
    }

    /// Sets the longest record for the bodies to come: `max.decompressed.message.bytes` of the topic.
    pub fn set_max_record_size(&mut self, bytes: i32) {
        self.max_record_size = bytes;
    }

    /// The whole decompressed body: in this decompressor's buffer, or `body` itself when it is not compressed.
    ///
    /// # Errors
    /// [`CompressionError::LimitExceeded`] as soon as the limit is passed; [`CompressionError::Malformed`].
    pub fn decompress<'r>(&'r mut self, codec: Compression, body: &'r [u8]) -> Result<&'r [u8], CompressionError> {
        self.decompress_as(Mode::Stored, codec, body)
    }

    pub(crate) fn decompress_as<'r>(
        &'r mut self,
        mode: Mode,
        codec: Compression,
        body: &'r [u8],
    ) -> Result<&'r [u8], CompressionError> {
        let Some(Pieces { mut stream, output, .. }) = self.open(mode, codec, body) else { return Ok(body) };
        stream.append_all(output)?;
        Ok(output.filled())
    }

    /// Appends the whole decompressed body to what `output` holds; `body` itself when it is not compressed. The limit is this
    /// body's alone. After an error, what was appended has no meaning; [`Output::truncate`] takes it away.
    ///
    /// # Errors
    /// As [`decompress`](Self::decompress).
    pub fn append(&mut self, codec: Compression, body: &[u8], output: &mut Output) -> Result<(), CompressionError> {
        self.append_as(Mode::Stored, codec, body, output)
    }

    pub(crate) fn append_as(
        &mut self,
        mode: Mode,
        codec: Compression,
        body: &[u8],
        output: &mut Output,
    ) -> Result<(), CompressionError> {
        (output.produced, output.limit) = (0, self.limit);
        match stream(mode, codec, body, &mut self.gzip, &mut self.snappy, &mut self.zstd) {
            Some(mut stream) => stream.append_all(output),
            None => output.copy(body),
        }
    }

    /// The pieces of `body`; `None` when it is not compressed.
    pub(crate) fn open<'r>(&'r mut self, mode: Mode, codec: Compression, body: &'r [u8]) -> Option<Pieces<'r>> {
        self.output.start(self.limit);
        let stream = stream(mode, codec, body, &mut self.gzip, &mut self.snappy, &mut self.zstd)?;
        Some(Pieces { stream, output: &mut self.output, stored: None })
    }

    /// Bytes that the output buffer holds on to.
    #[cfg(test)]
    pub(crate) fn buffer_size(&self) -> usize {
        self.output.buffer.capacity()
    }
}

/// The stream of `body`; `None` when it is not compressed.
fn stream<'r>(
    mode: Mode,
    codec: Compression,
    body: &'r [u8],
    gzip: &'r mut GzipContext,
    snappy: &'r mut snap::raw::Decoder,
    zstd: &'r mut ZstdContext,
) -> Option<Stream<'r>> {
    match codec {
        Compression::None => None,
        Compression::Gzip => Some(Stream::Gzip(GzipStream::new(gzip, body))),
        Compression::Snappy => Some(Stream::Snappy(SnappyStream::new(snappy, body, mode))),
        Compression::Lz4 => Some(Stream::Lz4(Lz4Stream::new(body, mode))),
        Compression::Zstd => Some(Stream::Zstd(ZstdStream::new(zstd, body, mode))),
    }
}

/// A body that is looked at one piece at a time; a stored piece is not copied.
#[derive(Debug)]
pub(crate) struct Pieces<'a> {
    stream: Stream<'a>,
    output: &'a mut Output,
    /// The current piece, where it is not in the output.
    stored: Option<&'a [u8]>,
}

impl Pieces<'_> {
    /// Empty before the first piece and behind the last.
    #[inline]
    pub(crate) fn current(&self) -> &[u8] {
        self.stored.unwrap_or_else(|| self.output.filled())
    }

    /// Goes on to the next piece that is not empty; false at the end of the body.
    pub(crate) fn next_piece(&mut self) -> Result<bool, CompressionError> {
        self.stored = None;
        self.output.clear();
        while self.current().is_empty() {
            let Some(piece) = self.stream.next_piece(self.output)? else { return Ok(false) };
            if let Piece::Stored(bytes) = piece {
                self.output.count(bytes.len())?;
                self.stored = Some(bytes);
            }
        }
        Ok(true)
    }
}

/// One body on its way through its codec.
#[derive(Debug)]
enum Stream<'a> {
    Gzip(GzipStream<'a>),
    Snappy(SnappyStream<'a>),
    Lz4(Lz4Stream<'a>),
    Zstd(ZstdStream<'a>),
}

/// Where a piece of a body is. It may be empty.
#[derive(Debug)]
pub(super) enum Piece<'a> {
    /// At the end of the output.
    Appended,
    /// In the body itself, not compressed. It has not counted for the limit yet: the caller copies or counts it.
    Stored(&'a [u8]),
}

impl<'a> Stream<'a> {
    /// The next piece; `None` when the body is at its end.
    fn next_piece(&mut self, output: &mut Output) -> Result<Option<Piece<'a>>, CompressionError> {
        let appended = match self {
            Stream::Gzip(stream) => stream.next_piece(output)?,
            Stream::Snappy(stream) => stream.next_piece(output)?,
            Stream::Lz4(stream) => return stream.next_piece(output),
            Stream::Zstd(stream) => stream.next_piece(output)?,
        };
        Ok(appended.then_some(Piece::Appended))
    }

    /// Appends all pieces to `output`.
    fn append_all(&mut self, output: &mut Output) -> Result<(), CompressionError> {
        while let Some(piece) = self.next_piece(output)? {
            if let Piece::Stored(bytes) = piece {
                output.copy(bytes)?;
            }
        }
        Ok(())
    }
}

/// Bytes that were decompressed, and room for more. Where [`Decompressor::append`] puts them, to be used again and again.
#[derive(Debug, Default)]
pub struct Output {
    buffer: Vec<u8>,
    filled: usize,
    produced: usize,
    limit: usize,
    /// Produced by earlier bodies.
    before: u64,
    /// Length of the space that was given out and has not been filled.
    given: usize,
}

impl Output {
    fn start(&mut self, limit: usize) {
        (self.before, self.given) = (self.in_all(), 0);
        if self.buffer.len() > RETAINED_BUFFER {
            self.buffer = Vec::new();
        }
        (self.filled, self.produced, self.limit) = (0, 0, limit);
    }

    fn in_all(&self) -> u64 {
        self.before + (self.produced + self.given) as u64
    }

    /// What is there.
    pub fn filled(&self) -> &[u8] {
        &self.buffer[..self.filled]
    }

    /// Drops all but the first `len` bytes; nothing if there are fewer.
    pub fn truncate(&mut self, len: usize) {
        self.filled = self.filled.min(len);
    }

    /// Bytes of memory that it takes.
    pub fn capacity(&self) -> usize {
        self.buffer.capacity()
    }

    /// Drops what is there, to use its place again.
    pub fn clear(&mut self) {
        self.filled = 0;
    }

    /// How many bytes may still be produced.
    pub(super) fn room(&self) -> usize {
        self.limit - self.produced
    }

    /// Place for `wanted` more bytes, or for one more than the limit leaves: filling that one is how a stream notices it.
    pub(super) fn space(&mut self, wanted: usize) -> &mut [u8] {
        let end = self.filled + wanted.min(self.room().saturating_add(1));
        if self.buffer.len() < end {
            let len = end.max(FIRST_BUFFER).max(self.buffer.len().saturating_mul(2).min(self.limit.saturating_add(1)));
            self.buffer.resize(len, 0);
        }
        self.given = end - self.filled;
        &mut self.buffer[self.filled..end]
    }

    /// `bytes` more of the space are filled.
    pub(super) fn advance(&mut self, bytes: usize) -> Result<(), CompressionError> {
        self.count(bytes)?;
        self.filled += bytes;
        self.given = 0;
        Ok(())
    }

    /// Appends bytes that need no decoding.
    fn copy(&mut self, bytes: &[u8]) -> Result<(), CompressionError> {
        if bytes.len() > self.room() {
            return Err(self.exceeded());
        }
        self.space(bytes.len()).copy_from_slice(bytes);
        self.advance(bytes.len())
    }

    /// `bytes` more are produced, here or elsewhere, if the limit allows it.
    fn count(&mut self, bytes: usize) -> Result<(), CompressionError> {
        if bytes > self.room() {
            return Err(self.exceeded());
        }
        self.produced += bytes;
        Ok(())
    }

    pub(super) fn exceeded(&self) -> CompressionError {
        CompressionError::LimitExceeded { limit: self.limit }
    }
}
