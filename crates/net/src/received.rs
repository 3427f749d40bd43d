//! One connection's receive buffer. An idle connection holds no buffer. A connection in the middle of a short frame
//! holds little more than the bytes received.

use crate::frames::{FrameState, PREFIX_BYTES};
use crate::pool::{BufferPool, MAX_KEPT_BYTES, READ_BUFFER_BYTES};

/// Up to this many leftover bytes are kept between wake-ups in an exactly sized buffer.
const STASH_BYTES: usize = 16 << 10;
/// For frames larger than the standard buffer, the maximum ratio of buffer size to bytes received.
const GROWTH: usize = 4;

/// Received bytes.
#[derive(Debug, Default)]
pub(crate) struct ReceiveBuffer {
    buffer: Vec<u8>,
    start: usize,
    end: usize,
    /// Size, with prefix, of the last frame larger than the standard buffer, as long as such frames keep arriving. The
    /// peer has shown that it fills buffers of this size.
    last_large_frame: usize,
}

impl ReceiveBuffer {
    /// Bytes not served yet.
    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.end - self.start
    }

    /// The state of the first frame.
    #[inline]
    pub(crate) fn head(&self, max_frame_bytes: usize) -> FrameState {
        FrameState::of(&self.buffer[self.start..self.end], max_frame_bytes)
    }

    /// Bytes not served yet.
    #[inline]
    pub(crate) fn bytes_mut(&mut self) -> &mut [u8] {
        &mut self.buffer[self.start..self.end]
    }

    /// Consumes the first `bytes` bytes, which held `frames` frames.
    #[inline]
    pub(crate) fn served(&mut self, bytes: usize, frames: usize) {
        debug_assert!(bytes <= self.len());
        self.start += bytes;
        if frames > 1 || bytes <= READ_BUFFER_BYTES {
            self.last_large_frame = 0;
        } else {
            self.last_large_frame = bytes.min(MAX_KEPT_BYTES);
        }
    }

    /// Drops everything.
    pub(crate) fn clear(&mut self) {
        (self.start, self.end) = (0, 0);
    }

    /// Free space to read into, at least one byte.
    #[inline]
    pub(crate) fn free_space(&mut self, pool: &mut BufferPool, max_frame_bytes: usize) -> &mut [u8] {
        // Most wake-ups begin without a buffer.
        if self.buffer.is_empty() {
            self.buffer = pool.take(self.last_large_frame);
            return &mut self.buffer;
        }
        let len = self.len();
        let need = match self.head(max_frame_bytes) {
            FrameState::Partial(frame) | FrameState::Complete(frame) => frame + PREFIX_BYTES,
            FrameState::Unknown | FrameState::Invalid(_) => PREFIX_BYTES,
        };
        // The buffer never grows far beyond the bytes received, whatever length the prefix claims.
        let allowed = len.saturating_mul(GROWTH).max(self.last_large_frame).max(READ_BUFFER_BYTES);
        let size = need.max(self.last_large_frame).clamp(READ_BUFFER_BYTES, allowed).max(len + 1);
        // A step after each read would copy a large frame hundreds of times.
        let is_due = size >= need || self.end == self.buffer.len();
        if self.buffer.len() < size && is_due {
            let mut longer = pool.take(size);
            longer[..len].copy_from_slice(&self.buffer[self.start..self.end]);
            pool.put(std::mem::replace(&mut self.buffer, longer));
            (self.start, self.end) = (0, len);
        } else if self.start > 0 {
            self.buffer.copy_within(self.start..self.end, 0);
            (self.start, self.end) = (0, len);
        }
        &mut self.buffer[self.end..]
    }

    /// Records that `count` bytes were read into the free space.
    #[inline]
    pub(crate) fn filled(&mut self, count: usize) {
        self.end += count;
        debug_assert!(self.end <= self.buffer.len());
    }

    /// Adds `bytes` and keeps everything in an exactly sized buffer.
    pub(crate) fn stash(&mut self, pool: &mut BufferPool, bytes: &[u8]) {
        let stash = [&self.buffer[self.start..self.end], bytes].concat();
        (self.start, self.end) = (0, stash.len());
        pool.put(std::mem::replace(&mut self.buffer, stash));
    }

    /// Ends the wake-up, and returns the buffer to the pool if little or nothing is left in it.
    #[inline]
    pub(crate) fn release_buffers(&mut self, pool: &mut BufferPool) {
        if self.buffer.is_empty() || (self.buffer.len() < READ_BUFFER_BYTES && self.len() > 0) {
            return;
        }
        if self.len() == 0 {
            self.clear();
            pool.put(std::mem::take(&mut self.buffer));
        } else if self.len() <= STASH_BYTES {
            self.stash(pool, &[]);
        }
    }

    /// Bytes of memory held between wake-ups.
    #[inline]
    pub(crate) fn held(&self) -> u64 {
        self.buffer.len() as u64
    }

    /// Whether the partial frame fits in the current buffer.
    pub(crate) fn fits(&self, max_frame_bytes: usize) -> bool {
        match self.head(max_frame_bytes) {
            FrameState::Partial(frame) => frame + PREFIX_BYTES <= self.buffer.len(),
            FrameState::Unknown | FrameState::Complete(_) | FrameState::Invalid(_) => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAX: usize = 100 << 20;

    /// Receives `bytes` in one wake-up, and serves whole frames.
    fn receive(received: &mut ReceiveBuffer, pool: &mut BufferPool, mut bytes: &[u8]) -> usize {
        let mut frames = 0;
        while !bytes.is_empty() {
            let free_space = received.free_space(pool, MAX);
            let count = free_space.len().min(bytes.len());
            free_space[..count].copy_from_slice(&bytes[..count]);
            bytes = &bytes[count..];
            received.filled(count);
            while let FrameState::Complete(len) = received.head(MAX) {
                received.served(len + PREFIX_BYTES, 1);
                frames += 1;
            }
        }
        received.release_buffers(pool);
        frames
    }

    fn framed(len: usize) -> Vec<u8> {
        let mut bytes = (len as u32).to_be_bytes().to_vec();
        bytes.resize(PREFIX_BYTES + len, 7);
        bytes
    }

    #[test]
    fn nothing_is_held_between_frames() {
        let (mut received, mut pool) = (ReceiveBuffer::default(), BufferPool::default());
        assert_eq!(receive(&mut received, &mut pool, &framed(100).repeat(3)), 3);
        assert_eq!((received.held(), received.len()), (0, 0));
    }

    #[test]
    fn a_frame_that_trickles_in_holds_only_the_bytes_received() {
        let (mut received, mut pool) = (ReceiveBuffer::default(), BufferPool::default());
        let frame = framed(100);
        for (index, byte) in frame.iter().enumerate().take(100) {
            assert_eq!(receive(&mut received, &mut pool, &[*byte]), 0);
            assert_eq!(received.held(), index as u64 + 1);
        }
        assert_eq!(receive(&mut received, &mut pool, &frame[100..]), 1);
        assert_eq!(received.held(), 0);
    }

    #[test]
    fn the_prefix_of_a_large_frame_allocates_no_large_buffer() {
        let (mut received, mut pool) = (ReceiveBuffer::default(), BufferPool::default());
        receive(&mut received, &mut pool, &framed(MAX)[..7]);
        assert_eq!(received.held(), 7);
        assert!(!received.fits(MAX));
    }

    #[test]
    fn a_buffer_grows_with_the_bytes_received() {
        let (mut received, mut pool) = (ReceiveBuffer::default(), BufferPool::default());
        let frame = framed(20 << 20);
        let mut arrived = 0;
        for piece in frame.chunks(64 << 10) {
            receive(&mut received, &mut pool, piece);
            arrived += piece.len();
            let limit = (arrived * GROWTH).next_power_of_two().max(READ_BUFFER_BYTES);
            assert!(received.held() <= limit as u64, "{} bytes for {arrived}", received.held());
        }
        assert_eq!((received.held(), received.len()), (0, 0));
    }

    #[test]
    fn a_large_frame_is_copied_only_a_few_times() {
        let (mut received, mut pool) = (ReceiveBuffer::default(), BufferPool::default());
        let mut sizes = Vec::new();
        for piece in framed(30 << 20).chunks(64 << 10) {
            receive(&mut received, &mut pool, piece);
            sizes.push(received.held() >> 20);
        }
        sizes.dedup();
        assert_eq!(sizes, [0, 1, 4, 16, 30, 0]);
    }

    #[test]
    fn repeated_large_frames_get_a_large_buffer_immediately() {
        let (mut received, mut pool) = (ReceiveBuffer::default(), BufferPool::default());
        let frame = framed(1 << 20);
        receive(&mut received, &mut pool, &frame);
        assert!(received.free_space(&mut pool, MAX).len() >= frame.len());
        received.release_buffers(&mut pool);
        receive(&mut received, &mut pool, &framed(100));
        assert_eq!(received.free_space(&mut pool, MAX).len(), READ_BUFFER_BYTES);
    }
}
