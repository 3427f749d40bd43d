//! Zstandard bodies of any number of frames, including skippable ones. A moderately sized body is decompressed in one
//! call into the output buffer, which needs no separate window. A larger body is decompressed in pieces.
//!
//! Kafka uses zstd's streaming decoder, which checks more than the single-call one: the window is at most 128 MiB, and no block is
//! larger than the window or 128 KiB. [`Mode::Produced`] therefore uses the streaming decoder too.

use super::decompressor::Output;
use super::{CompressionError, Mode};
use crate::Compression;
use zstd_safe::{CCtx, CParameter, DCtx, DParameter, InBuffer, OutBuffer, ResetDirective};

pub(super) const DEFAULT_LEVEL: i32 = 3;
pub(super) const MIN_LEVEL: i32 = -131_072;

const PIECE: usize = 128 << 10;
/// Size of Kafka's output buffer. The streaming decoder skips its checks for a frame whose declared size fits into the buffer, so a
/// produced frame begins with a piece of the same size.
const KAFKA_PIECE: usize = 16 << 10;
/// Size of Kafka's input buffer. Its reader ignores an incomplete last frame if another frame ended in the last buffer that it read.
const KAFKA_INPUT: usize = (128 << 10) + 3;
/// Bit of the frame header descriptor: there is no window descriptor, and the window is the content size.
const SINGLE_SEGMENT: u8 = 0x20;
/// Up to this size, one call without a window is faster. Above it, both cost the same and pieces need less memory.
const ONE_CALL: usize = 2 << 20;
/// A decoder takes less than this beside its window.
const CONTEXT_BYTES: usize = 512 << 10;
/// A context whose window has grown beyond this is dropped after use.
const RETAINED_CONTEXT: usize = 16 << 20;

fn malformed(what: &'static str) -> CompressionError {
    CompressionError::Malformed { codec: Compression::Zstd, what }
}

const CORRUPT_FRAME: CompressionError =
    CompressionError::Malformed { codec: Compression::Zstd, what: "frame cannot be decompressed" };

/// The decompression context, created on first use.
#[derive(Default)]
pub(super) struct ZstdContext {
    decoder: Option<DCtx<'static>>,
    /// Largest window that the decoder has allocated a buffer for, bytes.
    largest_window: u64,
}

impl std::fmt::Debug for ZstdContext {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("ZstdContext").field(&self.decoder.as_ref().map(|decoder| decoder.sizeof())).finish()
    }
}

impl ZstdContext {
    /// The decoder, ready for a new frame. With `in_place` it keeps no window and refers back to its output instead.
    fn reset(&mut self, in_place: bool) -> Result<&mut DCtx<'static>, CompressionError> {
        let failed = CompressionError::Failed { codec: Compression::Zstd };
        let decoder = match &mut self.decoder {
            Some(decoder) => decoder,
            none => none.insert(DCtx::try_create().ok_or(failed)?),
        };
        decoder.reset(ResetDirective::SessionOnly).map_err(|_| failed)?;
        decoder.set_parameter(DParameter::StableOutBuffer(in_place)).map_err(|_| failed)?;
        Ok(decoder)
    }

    /// Decompresses `input` straight into `space`, with the checks of the streaming decoder. Returns the decompressed length.
    fn stream_in_place(&mut self, input: &[u8], space: &mut [u8]) -> Result<usize, CompressionError> {
        let decoder = self.reset(true)?;
        let mut space = OutBuffer::around(space);

        // Given a whole frame at once, the decoder would skip its checks.
        let (first, rest) = input.split_at(input.len().min(1));
        let mut missing = 0;
        for part in [first, rest] {
            let mut part = InBuffer::around(part);
            while part.pos() < part.src.len() {
                missing = decoder.decompress_stream(&mut space, &mut part).map_err(|_| CORRUPT_FRAME)?;
            }
        }

        if missing == 0 { Ok(space.pos()) } else { Err(malformed("frame is truncated")) }
    }
}

/// The window that the frame at the start of `bytes` declares (RFC 8878, 3.1.1.1.2); `None` if it declares none.
fn window_size(bytes: &[u8]) -> Option<u64> {
    let &[descriptor, window, ..] = bytes.strip_prefix(&zstd_safe::MAGICNUMBER.to_le_bytes())? else { return None };
    let base = 1 << (10 + (window >> 3));
    (descriptor & SINGLE_SEGMENT == 0).then(|| base + base / 8 * u64::from(window & 7))
}

/// Whether [`ZstdContext::stream_in_place`] accepts `input` exactly when Kafka does. That requires a single frame, too
/// long for Kafka to skip the checks, in which no match can reach beyond the window.
fn can_check_in_place(input: &[u8], bound: usize) -> bool {
    zstd_safe::find_frame_compressed_size(input) == Ok(input.len())
        && bound > KAFKA_PIECE
        && window_size(input).is_none_or(|window| bound as u64 <= window)
}

/// The decompression stream of a zstd body.
#[derive(Debug)]
pub(crate) struct ZstdStream<'a> {
    context: &'a mut ZstdContext,
    input: &'a [u8],
    mode: Mode,
    state: State,
    /// Bytes of the body in Kafka's last input buffer.
    last_buffer: usize,
    /// A frame has ended within those bytes.
    may_be_truncated: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Start,
    /// Within a frame, or before one that must begin if bytes are left.
    Pieces {
        within_frame: bool,
    },
    End,
}

impl<'a> ZstdStream<'a> {
    pub(super) fn new(context: &'a mut ZstdContext, input: &'a [u8], mode: Mode) -> ZstdStream<'a> {
        let last_buffer = input.len().saturating_sub(1) % KAFKA_INPUT + 1;
        ZstdStream { context, input, mode, state: State::Start, last_buffer, may_be_truncated: false }
    }

    pub(super) fn next_piece(&mut self, output: &mut Output) -> Result<bool, CompressionError> {
        match self.state {
            State::Start => self.start(output),
            State::Pieces { within_frame } => self.piece(within_frame, output),
            State::End => Ok(false),
        }
    }

    /// Decompresses the whole body if it is small enough, and otherwise prepares to read it in pieces.
    fn start(&mut self, output: &mut Output) -> Result<bool, CompressionError> {
        if self.context.decoder.as_ref().is_some_and(|decoder| decoder.sizeof() > RETAINED_CONTEXT) {
            *self.context = ZstdContext::default();
        }

        // A single call needs space for the largest size that the frames can have.
        let bound = zstd_safe::decompress_bound(self.input).ok().and_then(|bound| usize::try_from(bound).ok());
        let written = match (bound.filter(|bound| *bound <= ONE_CALL.min(output.spare_capacity())), self.mode) {
            (Some(bound), Mode::Produced) if can_check_in_place(self.input, bound) => {
                self.context.stream_in_place(self.input, output.space(bound))?
            }
            (Some(bound), Mode::Stored | Mode::Format0) => {
                let space = output.space(bound);
                match self.context.reset(false)?.decompress(space, self.input) {
                    Ok(written) => written,
                    // Only the streaming decoder reads empty compressed blocks.
                    Err(_) => self.context.stream_in_place(self.input, space)?,
                }
            }
            _ => return self.start_pieces(bound).map(|()| true),
        };

        output.advance(written)?;
        self.state = State::End;
        Ok(true)
    }

    fn start_pieces(&mut self, bound: Option<usize>) -> Result<(), CompressionError> {
        let size = bound.map_or(u64::MAX, |bound| bound as u64);
        let window = window_size(self.input).unwrap_or(size);
        // The buffer of an earlier, larger window would let matches reach further back than Kafka's does.
        if self.mode == Mode::Produced && window < size.min(self.context.largest_window) {
            *self.context = ZstdContext::default();
        }
        self.context.largest_window = self.context.largest_window.max(window.min(size));

        self.state = State::Pieces { within_frame: false };
        self.context.reset(false).map(drop)
    }

    fn piece(&mut self, within_frame: bool, output: &mut Output) -> Result<bool, CompressionError> {
        if self.input.is_empty() && !within_frame {
            return Ok(false);
        }

        let decoder = self.context.decoder.as_mut().expect("initialized by start");
        let mut input = InBuffer::around(self.input);
        let size = if self.mode == Mode::Produced && !within_frame { KAFKA_PIECE } else { PIECE };
        let mut space = OutBuffer::around(output.space(size));
        let hint = decoder.decompress_stream(&mut space, &mut input).map_err(|_| CORRUPT_FRAME)?;

        let read = input.pos();
        let written = space.pos();
        self.input = &self.input[read..];
        output.advance(written)?;
        // A window takes memory only as it fills.
        output.hold_window(decoder.sizeof().saturating_sub(CONTEXT_BYTES).min(output.produced()))?;

        // The hint is 0 exactly at the end of a frame. No progress within a frame means that its input is missing.
        if read == 0 && written == 0 && hint != 0 {
            return if self.may_be_truncated { Ok(false) } else { Err(malformed("frame is truncated")) };
        }
        self.may_be_truncated |= hint == 0 && self.input.len() < self.last_buffer;
        self.state = State::Pieces { within_frame: hint != 0 };
        Ok(true)
    }
}

/// The compression context and its level, created on first use.
#[derive(Default)]
pub(super) struct ZstdCompressor(Option<(i32, CCtx<'static>)>);

impl std::fmt::Debug for ZstdCompressor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("ZstdCompressor").field(&self.0.as_ref().map(|(level, _)| level)).finish()
    }
}

impl ZstdCompressor {
    /// Appends one frame with `input`.
    pub(super) fn compress(&mut self, input: &[u8], level: i32, out: &mut Vec<u8>) -> Result<(), CompressionError> {
        let failed = CompressionError::Failed { codec: Compression::Zstd };
        if self.0.as_ref().is_none_or(|(set_to, _)| *set_to != level) {
            let mut context = CCtx::try_create().ok_or(failed)?;
            context.set_parameter(CParameter::CompressionLevel(level)).map_err(|_| failed)?;
            self.0 = Some((level, context));
        }
        let (_, context) = self.0.as_mut().expect("initialized above");

        // Reserve without zeroing, because most of the space is never touched.
        out.reserve(zstd_safe::compress_bound(input.len()));
        let at = out.len() as u64;
        let mut appender = std::io::Cursor::new(out);
        appender.set_position(at);
        context.compress2(&mut appender, input).map(drop).map_err(|_| failed)
    }
}
