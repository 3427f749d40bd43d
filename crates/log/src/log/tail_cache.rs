//! A copy of a leader's last small batches, so that its followers' fetches need no system call to read them back.
//!
//! The bytes are identified by file handle and position, and not by offset. After a truncation, a compaction or
//! a repair, the log has a new handle for every position that it writes again, so a [`Slice`] never matches
//! other bytes than its own.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Weak};

use milena_io::File;

use super::{Log, Slice};

/// The first capacity of a cache. It doubles when the uncommitted batches need more.
const MIN_BYTES: usize = 512;
const MAX_BYTES: usize = 32 << 10;
/// The Java producer's default `batch.size`. For a larger batch, the system call is a small part of the cost of a read.
const MAX_BATCH_BYTES: usize = 16 << 10;

/// The memory that the tail caches of all logs share.
#[derive(Debug, Clone)]
pub struct TailBudget(Arc<AtomicUsize>);

impl TailBudget {
    /// A budget of this many bytes.
    pub fn new(bytes: usize) -> Self {
        Self(Arc::new(bytes.into()))
    }

    fn try_take(&self, bytes: usize) -> bool {
        self.0.fetch_update(Relaxed, Relaxed, |free| free.checked_sub(bytes)).is_ok()
    }
}

/// Consecutive batches of one file.
#[derive(Debug)]
pub(super) struct TailCache {
    /// Keeps the handle's address from being reused, without keeping the file open.
    file: Weak<dyn File>,
    /// Where `bytes` begin in the file.
    position: u64,
    bytes: Vec<u8>,
    /// The capacity of `bytes`, which is taken from the budget.
    reserved: usize,
    budget: TailBudget,
}

impl TailCache {
    /// Adds a batch that was written to `file`. If all earlier batches `are_committed`, the ISR needs them no more.
    #[inline(never)]
    pub(super) fn push(&mut self, file: &Arc<dyn File>, position: u64, batch: &[u8], are_committed: bool) {
        if batch.len() > MAX_BATCH_BYTES {
            return;
        }

        if !self.is_of(file) {
            self.file = Arc::downgrade(file);
            self.bytes.clear();
        }

        // The cache is one contiguous range. It restarts at this batch if the earlier ones are no longer
        // needed, if a batch was left out, or if it is full.
        let is_next = position == self.position + self.bytes.len() as u64;
        if are_committed || !is_next || !self.try_reserve(batch.len()) {
            self.position = position;
            self.bytes.clear();
        }

        if self.try_reserve(batch.len()) {
            self.bytes.extend_from_slice(batch);
        }
        debug_assert!(
            self.bytes.len() <= self.reserved,
            "{} bytes cached, {} reserved",
            self.bytes.len(),
            self.reserved
        );
    }

    /// Grows the cache for `additional` bytes, if its limit and the budget allow that. Returns whether they fit.
    fn try_reserve(&mut self, additional: usize) -> bool {
        let len = self.bytes.len() + additional;
        if len > self.reserved && len <= MAX_BYTES && self.budget.try_take(len.next_power_of_two() - self.reserved) {
            self.reserved = len.next_power_of_two();
            self.bytes.reserve_exact(self.reserved - self.bytes.len());
        }
        len <= self.reserved
    }

    fn is_of(&self, file: &Arc<dyn File>) -> bool {
        std::ptr::addr_eq(self.file.as_ptr(), Arc::as_ptr(file))
    }
}

impl Drop for TailCache {
    fn drop(&mut self) {
        self.budget.0.fetch_add(self.reserved, Relaxed);
    }
}

impl Log {
    /// The bytes of a slice, if they are in the [tail cache](Self::cache_tail_after).
    #[inline]
    pub fn cached_bytes(&self, slice: &Slice) -> Option<&[u8]> {
        let cache = self.recent.tail_cache.as_ref().filter(|cache| cache.is_of(&slice.file))?;
        let start = usize::try_from(slice.position.checked_sub(cache.position)?).ok()?;
        cache.bytes.get(start..)?.get(..slice.len)
    }

    /// Caches the next appends if the slice that a follower has read is small and recent. The next
    /// [`age_recent`](Self::age_recent) frees the cache, so that the budget goes to the logs that are being fetched.
    pub fn cache_tail_after(&mut self, slice: &Slice, budget: &TailBudget) {
        let is_useful = !slice.cold && slice.len <= MAX_BATCH_BYTES;
        if is_useful && self.recent.tail_cache.is_none() && budget.try_take(MIN_BYTES) {
            self.recent.tail_cache = Some(Box::new(TailCache {
                file: Arc::downgrade(&slice.file),
                position: 0,
                bytes: Vec::with_capacity(MIN_BYTES),
                reserved: MIN_BYTES,
                budget: budget.clone(),
            }));
        }
    }
}
