//! A decompressor's part of the node's memory. Small batches need no lease. A large one has the whole share, so that it
//! never waits for more while it holds some.

use milena_memory::{Lease, Share};

use super::CompressionError;

/// A batch that is rewritten is in memory as it was read, as records, and as their copy.
const COPIES: usize = 3;
/// Below this fraction of the share, a thread needs no lease.
const UNLEASED_DIVISOR: usize = 48;
/// The same for a stored batch, which includes one of the default `max.message.bytes`. Its read may wait for the disk.
const STORED_DIVISOR: usize = 11;

/// The largest batch, as stored or decompressed, that a node with this share of [`Use::Decompression`](milena_memory::Use)
/// holds whole.
pub fn max_whole_bytes(share: &Share) -> usize {
    share.limit() / COPIES
}

#[derive(Debug, Default)]
pub(super) struct Allowance {
    /// `None` outside a node, and on a thread that must not wait.
    pub(super) share: Option<Share>,
    pub(super) lease: Option<Lease>,
}

impl Allowance {
    pub(super) fn max_whole_bytes(&self) -> usize {
        self.share.as_ref().map_or(usize::MAX, max_whole_bytes)
    }

    /// Waits for the lease, if `bytes` need it.
    pub(super) fn lease(&mut self, bytes: usize) {
        if let Some(share) = &self.share
            && self.lease.is_none()
            && bytes > share.limit() / UNLEASED_DIVISOR
        {
            self.lease = Some(share.take_all());
        }
    }

    /// Waits for the lease, if a stored batch of this size needs it.
    pub(super) fn lease_for_stored(&mut self, bytes: usize) {
        if self.share.as_ref().is_some_and(|share| bytes > share.limit() / STORED_DIVISOR) {
            self.lease(bytes);
        }
    }

    /// As [`lease`](Self::lease), unless they exceed the largest whole batch.
    pub(super) fn hold(&mut self, bytes: usize) -> Result<(), CompressionError> {
        let limit = self.max_whole_bytes();
        if bytes > limit {
            return Err(CompressionError::OutOfMemory { limit });
        }
        self.lease(bytes);
        Ok(())
    }
}
