//! The reusable decompressor: a size-limited output buffer and dispatch by codec. A codec stream yields one piece at a
//! time, so the same code can buffer a whole body or scan it through a small window.

use milena_memory::Share;

use super::allowance::Allowance;
use super::gzip::{GzipContext, GzipStream};
use super::lz4::Lz4Stream;
use super::snappy::SnappyStream;
use super::zstd::{ZstdContext, ZstdStream};
use super::{CompressionError, Mode};
use crate::Compression;

/// A buffer larger than this is freed before the next use.
const RETAINED_BUFFER: usize = 8 << 20;
const FIRST_BUFFER: usize = 64 << 10;

/// Decompression contexts and an output buffer, reused across batches. Use one per thread.
///
/// Output never exceeds the limit, whatever size a body declares.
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
    /// Creates a decompressor that rejects bodies above `limit` decompressed bytes. Contexts are created on first use.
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

    /// Takes the memory for large batches from `share`, and may block the thread for it.
    ///
    /// It keeps that memory until it is dropped or [released](Self::release). Until then, its thread must neither wait
    /// for a log's lock nor run another task, because either may wait for the share.
    #[must_use]
    pub fn within(mut self, share: &Share) -> Self {
        self.set_share(Some(share));
        self
    }

    /// Begins or ends what [`within`](Self::within) does.
    #[inline]
    pub fn set_share(&mut self, share: Option<&Share>) {
        self.output.allowance.share = share.cloned();
    }

    /// The largest batch that it holds whole within its share.
    pub fn max_whole_bytes(&self) -> usize {
        self.output.allowance.max_whole_bytes()
    }

    /// Waits until the caller may read or copy a stored batch of this size.
    pub fn reserve(&mut self, bytes: usize) {
        self.output.allowance.lease_for_stored(bytes);
    }

    /// Frees the memory of a large batch, and returns whether there was one.
    #[inline]
    pub fn release(&mut self) -> bool {
        let Some(_lease) = self.output.allowance.lease.take() else { return false };
        self.output.buffer = Vec::new();
        self.output.filled = 0;
        self.zstd = ZstdContext::default();
        true
    }

    /// Maximum decompressed size of one body, in bytes.
    pub fn limit(&self) -> usize {
        self.limit
    }

    /// Sets the limit for subsequent bodies.
    pub fn set_limit(&mut self, limit: usize) {
        self.limit = limit;
    }

    /// Total bytes decompressed so far, excluding those written to a caller's [`Output`]. Stored (uncompressed) pieces
    /// count too. A piece that failed to decode counts with all the space reserved for it.
    pub fn produced(&self) -> u64 {
        self.output.total()
    }

    /// Maximum length field of a record in a compressed body. Unlimited by default.
    pub fn max_record_size(&self) -> i32 {
        self.max_record_size
    }

    /// Sets the maximum record size for subsequent bodies: the topic's `max.decompressed.message.bytes`.
    pub fn set_max_record_size(&mut self, bytes: i32) {
        self.max_record_size = bytes;
    }

    /// Decompresses the whole body into this decompressor's buffer. Returns `body` itself if it is not compressed.
    ///
    /// # Errors
    /// [`CompressionError::LimitExceeded`] or [`CompressionError::OutOfMemory`] as soon as a limit is exceeded, or
    /// [`CompressionError::Malformed`].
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
        output.limit = output.limit.min(output.allowance.max_whole_bytes());
        stream.append_all(output)?;
        Ok(output.filled())
    }

    /// Appends the decompressed body to `output`, or `body` itself if it is not compressed. The limit applies to this
    /// body alone. After an error the appended bytes are invalid. Remove them with [`Output::truncate`].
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
        output.produced = 0;
        output.limit = self.limit;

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

    /// Capacity of the output buffer, in bytes.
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

/// A body that is read one piece at a time. Stored (uncompressed) pieces are not copied.
#[derive(Debug)]
pub(crate) struct Pieces<'a> {
    stream: Stream<'a>,
    output: &'a mut Output,
    /// The current piece, if it is borrowed from the body instead of held in the output.
    stored: Option<&'a [u8]>,
}

impl Pieces<'_> {
    /// The current piece. Empty before the first piece and after the last.
    #[inline]
    pub(crate) fn current(&self) -> &[u8] {
        self.stored.unwrap_or_else(|| self.output.filled())
    }

    /// Makes room for the caller's copy of a record of this size.
    pub(crate) fn hold(&mut self, bytes: usize) -> Result<(), CompressionError> {
        self.output.allowance.hold(bytes)
    }

    /// Advances to the next non-empty piece. Returns false at the end of the body.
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

/// The decompression stream of one body.
#[derive(Debug)]
enum Stream<'a> {
    Gzip(GzipStream<'a>),
    Snappy(SnappyStream<'a>),
    Lz4(Lz4Stream<'a>),
    Zstd(ZstdStream<'a>),
}

/// The location of a piece, which may be empty.
#[derive(Debug)]
pub(super) enum Piece<'a> {
    /// At the end of the output.
    Appended,
    /// Uncompressed in the body itself. Not yet counted against the limit: the caller must copy or count it.
    Stored(&'a [u8]),
}

impl<'a> Stream<'a> {
    /// The next piece, or `None` at the end of the body.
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

/// A reusable buffer of decompressed bytes, filled by [`Decompressor::append`].
#[derive(Debug, Default)]
pub struct Output {
    buffer: Vec<u8>,
    /// Leading bytes of `buffer` that hold output.
    filled: usize,
    /// Bytes of the current body that count against `limit`, including pieces that are not in `buffer`.
    produced: usize,
    limit: usize,
    /// Bytes produced by earlier bodies.
    before: u64,
    /// Length of the slice that `space` returned and that is not yet committed by `advance`.
    given: usize,
    pub(super) allowance: Allowance,
}

impl Output {
    /// Empties the buffer for a new body of at most `limit` bytes.
    fn start(&mut self, limit: usize) {
        self.before = self.total();
        self.given = 0;

        if self.buffer.len() > RETAINED_BUFFER {
            self.buffer = Vec::new();
        }
        self.filled = 0;
        self.produced = 0;
        self.limit = limit;
    }

    fn total(&self) -> u64 {
        self.before + (self.produced + self.given) as u64
    }

    /// The decompressed bytes.
    pub fn filled(&self) -> &[u8] {
        &self.buffer[..self.filled]
    }

    /// Keeps only the first `len` bytes. Has no effect if there are fewer.
    pub fn truncate(&mut self, len: usize) {
        self.filled = self.filled.min(len);
    }

    /// Allocated capacity, in bytes.
    pub fn capacity(&self) -> usize {
        self.buffer.capacity()
    }

    /// Clears the contents and keeps the allocation.
    pub fn clear(&mut self) {
        self.filled = 0;
    }

    /// Makes room for a decoder's window or block. While a body is read in pieces, nothing else of it is in memory, so that
    /// may have twice the size of a whole batch.
    pub(super) fn hold_window(&mut self, bytes: usize) -> Result<(), CompressionError> {
        self.allowance.lease(bytes);
        self.allowance.hold(bytes / 2)
    }

    /// The size of the body so far.
    pub(super) fn produced(&self) -> usize {
        self.produced
    }

    /// Bytes left before the limit.
    pub(super) fn spare_capacity(&self) -> usize {
        self.limit - self.produced
    }

    /// Returns space for `requested` more bytes, capped at one byte past the limit. Filling that byte shows that the limit
    /// is exceeded.
    pub(super) fn space(&mut self, requested: usize) -> &mut [u8] {
        let end = self.filled + requested.min(self.spare_capacity().saturating_add(1));
        if self.buffer.len() < end {
            // The buffer doubles, but not beyond the size that the limit can need.
            let len = end.max(FIRST_BUFFER).max(self.buffer.len().saturating_mul(2).min(self.limit.saturating_add(1)));
            self.allowance.lease(len);
            self.buffer.resize(len, 0);
        }

        self.given = end - self.filled;
        &mut self.buffer[self.filled..end]
    }

    /// Marks `bytes` more bytes of the space as filled.
    pub(super) fn advance(&mut self, bytes: usize) -> Result<(), CompressionError> {
        self.count(bytes)?;
        self.filled += bytes;
        self.given = 0;
        Ok(())
    }

    /// Appends bytes that need no decoding.
    fn copy(&mut self, bytes: &[u8]) -> Result<(), CompressionError> {
        if bytes.len() > self.spare_capacity() {
            return Err(self.exceeded());
        }
        self.space(bytes.len()).copy_from_slice(bytes);
        self.advance(bytes.len())
    }

    /// Counts `bytes` against the limit, whether or not they are in this buffer.
    fn count(&mut self, bytes: usize) -> Result<(), CompressionError> {
        if bytes > self.spare_capacity() {
            return Err(self.exceeded());
        }
        self.produced += bytes;
        Ok(())
    }

    pub(super) fn exceeded(&self) -> CompressionError {
        match self.limit {
            limit if limit == self.allowance.max_whole_bytes() => CompressionError::OutOfMemory { limit },
            limit => CompressionError::LimitExceeded { limit },
        }
    }
}
