//! Counts the controller's work, so that its driver can serve Raft between costly requests.

use std::cell::Cell;

/// The items after which a round takes no further request.
pub const MAX_ITEMS_PER_ROUND: usize = 10_000;

/// The bytes of a request that count as one item.
const BYTES_PER_ITEM: usize = 16;

/// A count of items: entries of requests, records, and the partitions, topics, ACLs or tokens that a decision has visited.
#[derive(Default)]
pub(crate) struct Work(Cell<usize>);

impl Work {
    pub(crate) fn add(&self, items: usize) {
        self.0.set(self.0.get().saturating_add(items));
    }

    pub(crate) fn add_bytes(&self, bytes: usize) {
        self.add(bytes.div_ceil(BYTES_PER_ITEM));
    }

    /// Counts the items of a scan as they are visited.
    pub(crate) fn scan<I: Iterator>(&self, items: I) -> impl Iterator<Item = I::Item> {
        items.inspect(|_| self.add(1))
    }

    /// Returns the count, and resets it.
    pub(crate) fn take(&self) -> usize {
        self.0.take()
    }
}
