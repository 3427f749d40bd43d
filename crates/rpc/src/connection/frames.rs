//! Splits a byte stream into response frames. Each size prefix is validated before memory is allocated for the frame.
//!
//! A caller may hold a response's bytes as long as it needs. A buffer is reused once nothing references it, because
//! allocating fresh memory for each response would cost more than the copy from the socket.

use std::collections::VecDeque;
use std::pin::pin;
use std::task::{Context, Poll};
use std::{fmt, io};

use bytes::{Buf, Bytes, BytesMut};
use tokio::io::AsyncReadExt;

use crate::transport::Transport;

/// Buffer sizes are multiples of this.
const BUFFER_UNIT: usize = 64 << 10;
/// The minimum free space for starting to read a response.
const MIN_READ_SIZE: usize = 4 << 10;
/// Limits how far ahead memory is allocated for a large response, until more than this has arrived.
const MAX_PREALLOCATION: usize = 1 << 20;
/// The maximum total size of the buffers kept for reuse.
const MAX_POOLED_BYTES: usize = 32 << 20;
/// Bounds of the receive low-water mark for a large response: the smallest that is worth the system call, and the
/// largest.
const LOW_WATER: (usize, usize) = (64 << 10, 512 << 10);

/// Bytes that have been read but not yet returned as frames.
#[derive(Debug)]
pub(crate) struct FrameReader {
    buffer: BytesMut,
    /// The size of the whole allocation behind `buffer`, including parts already returned.
    size: usize,
    /// Earlier buffers, emptied, with their sizes. Each is reused once its frames are dropped.
    pool: VecDeque<(BytesMut, usize)>,
    /// The size of the last response. The next one is likely to be no larger.
    expected: usize,
    max: usize,
    /// The stream's current receive low-water mark, in bytes.
    stream_low_water: usize,
}

/// A response size that is negative or exceeds the limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) struct InvalidFrameSize {
    size: i32,
    max: usize,
}

impl fmt::Display for InvalidFrameSize {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { size, max } = self;
        if self.is_tls_alert() {
            return f.write_str("the listener uses TLS, and this client does not; check security.protocol");
        }
        if self.is_http() {
            return f.write_str("this port serves HTTP, and not Kafka's protocol");
        }
        write!(f, "invalid response size of {size} bytes; the limit is {max} (receive.message.max.bytes)")
    }
}

impl InvalidFrameSize {
    /// These are the first bytes of a TLS alert, and no size.
    fn is_tls_alert(self) -> bool {
        matches!(self.size.to_be_bytes(), [0x15, 3, ..])
    }

    /// These are the first bytes of an HTTP status line.
    fn is_http(self) -> bool {
        self.size.to_be_bytes() == *b"HTTP"
    }
}

/// Whether a connection was lost because an HTTP server has responded.
pub fn is_http_response(error: &io::Error) -> bool {
    error.get_ref().and_then(|cause| cause.downcast_ref::<InvalidFrameSize>()).is_some_and(|size| size.is_http())
}

/// Whether a connection without TLS was lost because its listener has TLS.
pub fn is_tls_alert(error: &io::Error) -> bool {
    error.get_ref().and_then(|cause| cause.downcast_ref::<InvalidFrameSize>()).is_some_and(|size| size.is_tls_alert())
}

/// The size of the response that has closed a connection by exceeding its limit.
pub fn oversized_response(error: &io::Error) -> Option<usize> {
    error.get_ref()?.downcast_ref::<InvalidFrameSize>()?.size.try_into().ok()
}

impl FrameReader {
    pub(crate) fn new(max: usize) -> Self {
        Self {
            buffer: BytesMut::new(),
            size: 0,
            pool: VecDeque::new(),
            expected: MIN_READ_SIZE,
            max,
            stream_low_water: 1,
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.buffer.is_empty()
    }

    /// Reads once, and returns the number of bytes. The end of the stream is an error.
    pub(crate) fn poll_read(&mut self, stream: &mut dyn Transport, cx: &mut Context<'_>) -> Poll<io::Result<usize>> {
        let read = pin!(stream.read_buf(self.read_buffer())).poll(cx)?;
        match read {
            Poll::Ready(0) => Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into())),
            Poll::Ready(bytes) => Poll::Ready(Ok(bytes)),
            Poll::Pending => {
                // A wake-up for each chunk of a large response would cost nearly as much as reading the chunk.
                let bytes = self.low_water();
                if std::mem::replace(&mut self.stream_low_water, bytes) != bytes {
                    stream.set_low_water(bytes)?;
                }
                Poll::Pending
            }
        }
    }

    /// Returns the buffer to read into, with spare capacity.
    pub(crate) fn read_buffer(&mut self) -> &mut BytesMut {
        let received = self.buffer.len();
        // The start of the buffer is in the CPU cache, and a response that begins there is moved only if the buffer grows.
        if received == 0 && self.size >= self.expected && self.buffer.try_reclaim(self.size) {
            return &mut self.buffer;
        }
        // Grow in proportion to the bytes received, so that a size prefix alone cannot force a large allocation.
        let more = self.missing().map_or(self.expected, |missing| missing.clamp(1, MAX_PREALLOCATION.max(received)));
        if !self.buffer.try_reclaim(more) {
            self.change_buffer(received + more);
        }
        &mut self.buffer
    }

    /// The number of bytes missing from the next response, if its size prefix has arrived.
    fn missing(&self) -> Option<usize> {
        self.size().map(|size| (4 + size.unsigned_abs() as usize).saturating_sub(self.buffer.len()))
    }

    /// How many bytes to wait for before the next read. Never more than are certain to arrive.
    fn low_water(&self) -> usize {
        self.missing().filter(|missing| *missing >= LOW_WATER.0).map_or(1, |missing| missing.min(LOW_WATER.1))
    }

    /// Switches to a buffer of at least `min_size` bytes: a pooled buffer that is free again, or a new one.
    fn change_buffer(&mut self, min_size: usize) {
        let min_size = min_size.next_multiple_of(BUFFER_UNIT);
        // Prefer the most recently used buffer, which may still be in the CPU cache.
        let free = self.pool.iter_mut().rposition(|(buffer, _)| buffer.try_reclaim(min_size));
        let free = free.and_then(|index| self.pool.remove(index));
        let (mut buffer, size) = free.unwrap_or_else(|| (BytesMut::with_capacity(min_size), min_size));
        buffer.extend_from_slice(&self.buffer);
        let mut previous = std::mem::replace(&mut self.buffer, buffer);
        previous.clear();
        let previous_size = std::mem::replace(&mut self.size, size);
        let is_outgrown = previous_size < size && previous.try_reclaim(previous_size);
        if previous_size > 0 && !is_outgrown {
            self.pool.push_back((previous, previous_size));
        }
        while self.pool.iter().map(|(_, size)| size).sum::<usize>() > MAX_POOLED_BYTES {
            self.pool.pop_front();
        }
    }

    /// The size prefix of the next response, if it has arrived.
    fn size(&self) -> Option<i32> {
        self.buffer.first_chunk::<4>().map(|size| i32::from_be_bytes(*size))
    }

    /// The next complete response, without its size prefix.
    pub(crate) fn next(&mut self) -> Result<Option<Bytes>, InvalidFrameSize> {
        Ok(self.next_mut()?.map(BytesMut::freeze))
    }

    /// Like [`next`](Self::next), with a further limit. The buffer of a large response is freed with it.
    pub(crate) fn next_owned(&mut self, max: usize) -> Result<Option<Bytes>, InvalidFrameSize> {
        if let Some(size) = self.size().filter(|size| size.unsigned_abs() as usize > max) {
            return Err(InvalidFrameSize { size, max });
        }

        let frame = self.next()?;
        if frame.is_some() && self.size > BUFFER_UNIT {
            self.buffer = BytesMut::from(&self.buffer[..]);
            self.size = self.buffer.capacity();
            self.expected = MIN_READ_SIZE;
            self.pool.clear();
        }
        Ok(frame)
    }

    /// Like [`next`](Self::next), for a caller that may change the bytes.
    pub(crate) fn next_mut(&mut self) -> Result<Option<BytesMut>, InvalidFrameSize> {
        let Some(size) = self.size() else { return Ok(None) };
        let Some(len) = usize::try_from(size).ok().filter(|len| *len <= self.max) else {
            return Err(InvalidFrameSize { size, max: self.max });
        };
        if self.buffer.len() - 4 < len {
            return Ok(None);
        }
        self.buffer.advance(4);
        self.expected = (4 + len).clamp(MIN_READ_SIZE, MAX_POOLED_BYTES);
        if self.expected == MIN_READ_SIZE {
            // Responses are small now, so release the pooled buffers one by one.
            self.pool.pop_front();
        }
        Ok(Some(self.buffer.split_to(len)))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn reader_with(bytes: &[u8], max: usize) -> FrameReader {
        let mut frames = FrameReader::new(max);
        frames.read_buffer().extend_from_slice(bytes);
        frames
    }

    #[test]
    fn complete_responses_are_returned_and_a_partial_one_is_buffered() {
        let mut frames = reader_with(&[0, 0, 0, 2, 7, 8, 0, 0, 0, 0, 0, 0, 0, 3, 1], 10);
        assert_eq!(frames.next().unwrap().unwrap(), [7, 8][..]);
        assert_eq!(frames.next().unwrap().unwrap(), [][..]);
        assert_eq!(frames.next().unwrap(), None);
        frames.read_buffer().extend_from_slice(&[2, 3]);
        assert_eq!(frames.next().unwrap().unwrap(), [1, 2, 3][..]);
    }

    /// Reads one response of `len` bytes in chunks, as from a socket.
    fn response(frames: &mut FrameReader, len: usize) -> Bytes {
        let mut left = [&u32::try_from(len).unwrap().to_be_bytes()[..], &vec![7; len]].concat();
        loop {
            if let Some(frame) = frames.next().unwrap() {
                assert!(left.is_empty() && frame.len() == len && frame.iter().all(|byte| *byte == 7));
                return frame;
            }
            let read_buffer = frames.read_buffer();
            let taken = (read_buffer.capacity() - read_buffer.len()).min(left.len()).min(100_000);
            assert_ne!(taken, 0);
            read_buffer.extend_from_slice(&left[..taken]);
            left.drain(..taken);
        }
    }

    #[test]
    fn a_buffer_is_reused_only_after_its_frames_are_dropped() {
        let mut frames = FrameReader::new(10 << 20);
        let mut held = VecDeque::new();
        let mut addresses = BTreeSet::new();
        for number in 0..50 {
            // Three responses are held at a time. Their sizes differ slightly.
            let frame = response(&mut frames, (1 << 20) + number % 7 * 100);
            assert!(held.iter().all(|other: &Bytes| other.as_ptr() != frame.as_ptr()));
            if number >= 10 {
                addresses.insert(frame.as_ptr());
            }
            held.push_back(frame);
            if held.len() == 3 {
                held.pop_front();
            }
        }
        assert!(addresses.len() <= 4, "{} addresses", addresses.len());
        assert!(held.iter().flatten().all(|byte| *byte == 7));
    }

    #[test]
    fn the_pool_is_bounded_and_shrinks_when_responses_are_small() {
        let mut frames = FrameReader::new(10 << 20);
        let held: Vec<_> = (0..100).map(|_| response(&mut frames, 1 << 20)).collect();
        assert!(frames.pool.iter().map(|(_, size)| size).sum::<usize>() <= MAX_POOLED_BYTES);
        assert!(frames.pool.len() > 10);
        drop(held);
        for _ in 0..100 {
            response(&mut frames, 100);
        }
        assert!(frames.pool.is_empty());
    }

    #[test]
    fn buffers_that_a_response_has_outgrown_are_freed() {
        let mut frames = FrameReader::new(10 << 20);
        response(&mut frames, 3 << 20);
        assert!(frames.pool.is_empty());
    }

    #[test]
    fn a_response_with_its_own_limit_leaves_no_buffer_behind() {
        let bytes = [&300_000_u32.to_be_bytes()[..], &vec![7; 300_000], &[0, 0, 0, 1, 8]].concat();
        let mut frames = reader_with(&bytes[..4], 1 << 20);
        frames.read_buffer().extend_from_slice(&bytes[4..]);

        assert_eq!(frames.next_owned(299_999), Err(InvalidFrameSize { size: 300_000, max: 299_999 }));
        assert!(frames.next_owned(300_000).unwrap().unwrap().is_unique());
        assert_eq!(frames.next().unwrap().unwrap(), [8][..]);
    }

    #[test]
    fn the_low_water_mark_never_exceeds_the_missing_bytes() {
        let mut frames = reader_with(&1_000_000u32.to_be_bytes(), 1 << 20);
        for (received, low_water) in [(0, LOW_WATER.1), (800_000, 200_000), (199_000, 1), (1000, 1)] {
            frames.read_buffer().extend_from_slice(&vec![0; received]);
            frames.next().unwrap();
            assert_eq!(frames.low_water(), low_water);
        }
    }

    #[test]
    fn a_response_begins_at_the_start_of_a_buffer_that_is_free() {
        let mut frames = FrameReader::new(1 << 20);
        let starts = [300_000, 100, 100_000, 250_000].map(|len| response(&mut frames, len).as_ptr());
        assert_eq!(starts, [starts[0]; 4]);
    }

    #[test]
    fn small_responses_share_a_buffer() {
        let mut frames = FrameReader::new(1000);
        let held: Vec<_> = (0..100).map(|_| response(&mut frames, 100)).collect();
        assert!(held.windows(2).all(|pair| pair[1].as_ptr().addr() - pair[0].as_ptr().addr() == 104));
    }

    #[test]
    fn a_size_above_the_limit_is_rejected_without_allocating() {
        assert_eq!(reader_with(&[0, 0, 0, 11], 10).next(), Err(InvalidFrameSize { size: 11, max: 10 }));
        assert_eq!(reader_with(&[0xff; 4], 10).next(), Err(InvalidFrameSize { size: -1, max: 10 }));
        let mut frames = reader_with(&i32::MAX.to_be_bytes(), i32::MAX as usize);
        assert_eq!(frames.next(), Ok(None));
        assert!(frames.read_buffer().capacity() <= 2 * MAX_PREALLOCATION);
    }
}
