//! One reactor's pool of free buffers. Receive buffers are initialised to their full length, so reads need no
//! uninitialised memory.

use crate::round::{BRIEF_BYTES, MAX_DELAYED_SENDS};

/// Size of the standard receive buffer, in bytes.
pub(crate) const READ_BUFFER_BYTES: usize = 256 << 10;
/// Largest buffer that is pooled, in bytes.
pub(crate) const MAX_KEPT_BYTES: usize = 4 << 20;
/// glibc maps an allocation of more than 32 MiB by itself, and unmaps it when it is freed. After freeing a smaller one, it
/// keeps up to twice that size for each thread, which a memory limit does not allow.
const OWN_MAPPING_BYTES: usize = 33 << 20;
/// Maximum pooled buffers of each kind: `READ_BUFFER_BYTES`, larger ones, and long output.
const MAX_KEPT: [usize; 3] = [16, 4, 4];
/// Largest capacity of a buffer for brief output, in bytes: a vector grows by doubling.
const MAX_BRIEF_OUTPUT_BYTES: usize = 2 * BRIEF_BYTES;
/// Largest capacity of an output buffer that is kept, in bytes.
const MAX_KEPT_OUTPUT_BYTES: usize = 1 << 20;

/// A copy of a frame, or of a part of one. The memory of a very large one returns to the system when it is dropped.
pub fn copy_frame(bytes: &[u8]) -> Vec<u8> {
    if bytes.len() <= MAX_KEPT_BYTES {
        return bytes.to_vec();
    }
    let mut copy = mapped(bytes.len());
    copy.copy_from_slice(bytes);
    copy
}

/// `len` zeros in a mapping of their own. The spare capacity is never touched, and so takes no memory.
fn mapped(len: usize) -> Vec<u8> {
    let mut buffer = vec![0; len.max(OWN_MAPPING_BYTES)];
    buffer.truncate(len);
    buffer
}

/// Free buffers.
#[derive(Debug)]
pub(crate) struct BufferPool {
    /// Limit on the free receive buffers of each kind, which the receive memory does not count.
    max_kept_bytes: usize,
    /// The same as a number of standard buffers.
    max_standard: usize,
    standard: FreeList,
    large: FreeList,
    output: FreeList,
    brief_output: FreeList,
}

/// Free buffers of one kind, with the most recently used last.
#[derive(Debug, Default)]
struct FreeList {
    free: Vec<Vec<u8>>,
    /// Fewest free buffers since the last trim.
    fewest: usize,
}

impl FreeList {
    #[inline]
    fn pop(&mut self) -> Option<Vec<u8>> {
        let buffer = self.free.pop()?;
        self.fewest = self.fewest.min(self.free.len());
        Some(buffer)
    }

    fn take(&mut self, min_len: usize) -> Option<Vec<u8>> {
        let index = self.free.iter().rposition(|buffer| buffer.len() >= min_len)?;
        self.free[index..].rotate_left(1);
        self.pop()
    }

    #[inline]
    fn put(&mut self, buffer: Vec<u8>, max_kept: usize) {
        if self.free.len() < max_kept {
            self.free.push(buffer);
        }
    }

    /// Frees the buffers that were unused since the last trim, keeping at least `keep`.
    fn trim(&mut self, keep: usize) {
        let unused = self.fewest.min(self.free.len().saturating_sub(keep));
        self.free.drain(..unused);
        self.fewest = self.free.len();
    }
}

#[cfg(test)]
impl Default for BufferPool {
    fn default() -> Self {
        Self::new(u64::MAX)
    }
}

impl BufferPool {
    /// The pool of a reactor whose part of the receive memory is `receive_bytes`.
    pub(crate) fn new(receive_bytes: u64) -> Self {
        let (standard, large, output, brief_output) = Default::default();
        let max_kept_bytes = usize::try_from(receive_bytes / 4).unwrap_or(usize::MAX);
        let max_standard = (max_kept_bytes / READ_BUFFER_BYTES).clamp(1, MAX_KEPT[0]);
        Self { max_kept_bytes, max_standard, standard, large, output, brief_output }
    }

    /// A buffer for at least `len` received bytes.
    pub(crate) fn take(&mut self, len: usize) -> Vec<u8> {
        if len <= READ_BUFFER_BYTES {
            return self.standard.pop().unwrap_or_else(|| vec![0; READ_BUFFER_BYTES]);
        }
        if len > MAX_KEPT_BYTES {
            return mapped(len);
        }
        self.large.take(len).unwrap_or_else(|| vec![0; len.next_power_of_two()])
    }

    /// Returns a receive buffer to the pool.
    #[inline]
    pub(crate) fn put(&mut self, buffer: Vec<u8>) {
        match buffer.len() {
            READ_BUFFER_BYTES => self.standard.put(buffer, self.max_standard),
            len if len > READ_BUFFER_BYTES && len <= MAX_KEPT_BYTES => {
                let kept: usize = self.large.free.iter().map(Vec::len).sum();
                if kept + len <= self.max_kept_bytes {
                    self.large.put(buffer, MAX_KEPT[1]);
                }
            }
            _ => {}
        }
    }

    /// An empty output buffer. Prefers a small one if the output is likely to be `brief`.
    #[inline]
    pub(crate) fn take_output(&mut self, brief: bool) -> Vec<u8> {
        let (short, long) = (&mut self.brief_output, &mut self.output);
        let (first, second) = if brief { (short, long) } else { (long, short) };
        first.pop().or_else(|| second.pop()).unwrap_or_default()
    }

    /// Returns an empty output buffer to the pool.
    #[inline]
    pub(crate) fn put_output(&mut self, buffer: Vec<u8>) {
        debug_assert!(buffer.is_empty());
        match buffer.capacity() {
            1..=MAX_BRIEF_OUTPUT_BYTES => self.brief_output.put(buffer, MAX_DELAYED_SENDS + 1),
            bytes if bytes > 0 && bytes <= MAX_KEPT_OUTPUT_BYTES => self.output.put(buffer, MAX_KEPT[2]),
            _ => {}
        }
    }

    /// Frees the buffers that were unused since the last call.
    pub(crate) fn trim(&mut self) {
        self.standard.trim(1);
        self.large.trim(0);
        self.output.trim(1);
        self.brief_output.trim(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffers_are_reused_and_freed_when_unused() {
        let mut pool = BufferPool::default();
        let held: Vec<_> = (0..3).map(|_| pool.take(100)).collect();
        assert!(held.iter().all(|buffer| buffer.len() == READ_BUFFER_BYTES));
        held.into_iter().for_each(|buffer| pool.put(buffer));
        pool.trim();
        assert_eq!(pool.standard.free.len(), 3, "they were in use since the last trim");
        pool.trim();
        assert_eq!(pool.standard.free.len(), 1);
    }

    #[test]
    fn a_small_receive_memory_keeps_few_free_buffers() {
        let mut pool = BufferPool::new(8 << 20);

        let held = [4 << 20, 1 << 20, 1 << 20, 1 << 20].map(|len| pool.take(len));
        held.into_iter().for_each(|buffer| pool.put(buffer));

        assert_eq!(Vec::from_iter(pool.large.free.iter().map(Vec::len)), [1 << 20, 1 << 20]);
    }

    #[test]
    fn a_longer_buffer_is_rounded_up_and_kept_unless_it_is_huge() {
        let mut pool = BufferPool::default();
        let buffer = pool.take(READ_BUFFER_BYTES + 1);
        assert_eq!(buffer.len(), 2 * READ_BUFFER_BYTES);
        pool.put(buffer);
        assert_eq!(pool.take(READ_BUFFER_BYTES + 1).len(), 2 * READ_BUFFER_BYTES);
        let huge = pool.take(MAX_KEPT_BYTES + 1);
        assert_eq!(huge.len(), MAX_KEPT_BYTES + 1);
        pool.put(huge);
        assert!(pool.large.free.is_empty());
    }
}
