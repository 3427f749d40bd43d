//! Reuses large buffers. The page faults of a new one cost more than the transfer that fills it.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

/// Smaller buffers are left to the allocator.
const MIN_POOLED_BYTES: usize = 16 << 10;
/// Pooled buffers have a multiple of this size.
const STEP_BYTES: usize = 4 << 10;
/// Shorter transfers use the page cache.
pub(crate) const MIN_DIRECT_BYTES: usize = 256 << 10;
/// For the alignment of direct I/O.
const SLACK_BYTES: usize = 12 << 10;
/// A longer range is usually the limit on a small object, such as a manifest.
const MAX_EXPECTED_BYTES: usize = 5 << 20;
/// glibc gives an allocation of this size a mapping of its own, which it keeps when it is resized. On the heap, the gaps
/// between cached buffers of many sizes would double their memory.
const MAPPED_BYTES: usize = 33 << 20;
const MAX_IDLE_BYTES: usize = 17 << 20;

/// The idle buffers, oldest first.
#[derive(Clone, Default)]
pub struct Buffers(Arc<Mutex<VecDeque<Vec<u8>>>>);

/// Memory that returns to its pool.
pub struct Buffer {
    bytes: Vec<u8>,
    len: usize,
    pool: Buffers,
}

impl Buffers {
    /// The buffer that a download probably needs. It is allocated on the caller's thread, because the allocator keeps freed
    /// memory for each thread, and a cache of downloads would otherwise grow on all of the store's.
    pub(crate) fn for_download(&self, range: &Range<u64>) -> Buffer {
        let len = range.end.saturating_sub(range.start) as usize;
        self.take(match len {
            ..MIN_DIRECT_BYTES => len,
            MIN_DIRECT_BYTES..=MAX_EXPECTED_BYTES => len + SLACK_BYTES,
            _ => 0,
        })
    }

    /// A buffer with any content.
    pub fn take(&self, len: usize) -> Buffer {
        if len < MIN_POOLED_BYTES {
            return Buffer { bytes: vec![0; len], len, pool: self.clone() };
        }
        let size = len.next_multiple_of(STEP_BYTES);
        let mut idle = self.0.lock();
        let closest = (0..idle.len()).rev().min_by_key(|at| idle[*at].len().abs_diff(size));
        let reused = closest.filter(|at| idle[*at].len() <= 2 * size).and_then(|at| idle.remove(at));
        drop(idle);
        // A new mapping is zero without being written.
        let mut bytes = reused.unwrap_or_else(|| vec![0; MAPPED_BYTES]);
        bytes.truncate(size);
        bytes.reserve_exact(size - bytes.len());
        // Optimized for size, `resize` writes one byte at a time.
        while bytes.len() < size {
            bytes.extend_from_slice(&[0; STEP_BYTES]);
        }
        bytes.shrink_to_fit();
        Buffer { bytes, len, pool: self.clone() }
    }
}

impl Buffer {
    /// Changes the length, and loses the content.
    pub(crate) fn fit(&mut self, len: usize) {
        match self.bytes.len().checked_sub(len) {
            Some(excess) if excess < SLACK_BYTES + STEP_BYTES => self.len = len,
            _ => *self = self.pool.take(len),
        }
    }

    /// Shares the content.
    pub fn freeze(self) -> Bytes {
        Bytes::from_owner(self)
    }
}

impl AsRef<[u8]> for Buffer {
    fn as_ref(&self) -> &[u8] {
        &self.bytes[..self.len]
    }
}

impl AsMut<[u8]> for Buffer {
    fn as_mut(&mut self) -> &mut [u8] {
        &mut self.bytes[..self.len]
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        if self.len >= MIN_POOLED_BYTES {
            let mut idle = self.pool.0.lock();
            idle.push_back(std::mem::take(&mut self.bytes));
            while idle.iter().map(Vec::len).sum::<usize>() > MAX_IDLE_BYTES {
                idle.pop_front();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_is_allocated_by_the_caller_and_a_limit_is_not() {
        let sizes = [1000, 4 << 20, 8 << 20].map(|end| Buffers::default().for_download(&(0..end)).len);
        assert_eq!(sizes, [1000, (4 << 20) + SLACK_BYTES, 0]);
    }
}
