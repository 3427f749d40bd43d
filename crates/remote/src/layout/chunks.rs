//! A compressed log is cut into chunks of equal size, regardless of batches. Each becomes one zstd frame.

use std::io;
use std::ops::Range;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use milena_io::background;
use milena_protocol::Reader;
use zstd_safe::{CCtx, InBuffer, OutBuffer};

/// A chunk is decompressed in memory.
pub(super) const MAX_CHUNK_BYTES: u32 = 128 << 20;
/// The chunks of 1 KiB in the largest segment.
const MAX_CHUNKS: usize = 1 << 21;

/// Where the frames of a compressed log are.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Chunks {
    /// The original size of every chunk but the last.
    pub(super) size: u32,
    /// The position of each frame, and then the object's size.
    pub(super) positions: Vec<u32>,
}

impl Chunks {
    /// Decodes the output of [`encode_sizes`]. Returns `None` unless it fits a log of `log_size` bytes.
    pub(super) fn decode(text: &str, size: u32, log_size: u32) -> Option<Self> {
        let count = log_size.div_ceil(size) as usize;
        if count > MAX_CHUNKS {
            return None;
        }
        let mut list = Vec::with_capacity(9 + 4 * count);
        zstd_safe::decompress(&mut list, &STANDARD.decode(text).ok()?).ok()?;
        let mut list = Reader::new(&list);
        let mut number = |width| Some(list.take(width).ok()?.iter().fold(0, |sum, byte| (sum << 8) | u32::from(*byte)));
        if number(4)? as usize != count {
            return None;
        }
        let base = if count > 1 { number(4)? } else { 0 };
        let width = if count > 1 { number(1).filter(|width| *width <= 4)? } else { 0 };
        let mut positions = Vec::with_capacity(count + 1);
        positions.push(0u32);
        for index in 0..count {
            let frame = if index + 1 < count { number(width as usize)?.checked_add(base)? } else { number(4)? };
            if frame as usize > zstd_safe::compress_bound(size as usize) {
                return None;
            }
            positions.push(positions[index].checked_add(frame)?);
        }
        Some(Self { size, positions })
    }

    pub(super) fn object_size(&self) -> u64 {
        self.positions.last().map_or(0, |end| u64::from(*end))
    }

    /// The chunks that hold a range of the log: their range in the log, and that in the object.
    pub(super) fn covering(&self, range: &Range<u64>, log_size: u64) -> (Range<u64>, Range<u64>) {
        let size = u64::from(self.size);
        let first = range.start / size;
        let end = range.end.div_ceil(size);
        let position = |index: u64| u64::from(self.positions[index as usize]);
        (first * size..log_size.min(end * size), position(first)..position(end))
    }
}

/// The manifest's `transformedChunks`: base64 of a zstd frame of the count, a base, a width, all sizes but the last less
/// the base in that width, and the last size. A single size has no base and width.
pub(super) fn encode_sizes(sizes: &[u32]) -> io::Result<String> {
    let mut list = (sizes.len() as u32).to_be_bytes().to_vec();
    if let Some((last, others)) = sizes.split_last() {
        if let Some((base, largest)) = others.iter().min().zip(others.iter().max()) {
            let width = (largest - base).max(1).ilog2() as usize / 8 + 1;
            list.extend(base.to_be_bytes());
            list.push(width as u8);
            list.extend(others.iter().flat_map(|size| (size - base).to_be_bytes().into_iter().skip(4 - width)));
        }
        list.extend(last.to_be_bytes());
    }
    Ok(STANDARD.encode(compress(&list)?))
}

/// One frame that states its content size, which Aiven's plugin needs.
pub(super) fn compress(bytes: &[u8]) -> io::Result<Vec<u8>> {
    let mut frame = Vec::with_capacity(zstd_safe::compress_bound(bytes.len()));
    let missing =
        compress_in_steps(bytes, &mut frame).map_err(|code| io::Error::other(zstd_safe::get_error_name(code)))?;
    if missing > 0 {
        return Err(io::Error::other("a compressed chunk exceeds its bound"));
    }
    // An upload counts the length of the frames that it holds.
    frame.shrink_to_fit();
    Ok(frame)
}

/// Returns the bytes that did not fit into `frame`. With the pledged size, unconsumed input is an error.
fn compress_in_steps(bytes: &[u8], frame: &mut Vec<u8>) -> zstd_safe::SafeResult {
    let mut context = CCtx::create();
    let mut output = OutBuffer::around(frame);
    context.set_pledged_src_size(Some(bytes.len() as u64))?;
    for step in bytes.chunks(background::STEP_BYTES) {
        context.compress_stream(&mut output, &mut InBuffer::around(step))?;
        background::yield_if_due();
    }
    context.end_stream(&mut output)
}

/// Returns `None` unless `frames` hold exactly `size` bytes.
pub(super) fn decompress(frames: &[u8], size: usize, mut bytes: Vec<u8>) -> Option<Vec<u8>> {
    (zstd_safe::decompress(&mut bytes, frames) == Ok(size)).then_some(bytes)
}

#[cfg(test)]
mod tests {
    use milena_io::{Rng, SimRng};

    use super::*;

    #[test]
    fn an_incompressible_chunk_of_any_number_of_steps_is_one_frame_with_its_size() {
        for size in [1, background::STEP_BYTES, 3 * background::STEP_BYTES + 1] {
            let mut bytes = vec![0; size];
            SimRng::new(1).fill(&mut bytes);
            let frame = compress(&bytes).unwrap();
            assert_eq!(zstd_safe::get_frame_content_size(&frame).ok(), Some(Some(size as u64)));
            assert!(decompress(&frame, size, Vec::with_capacity(size)) == Some(bytes));
        }
    }
}
