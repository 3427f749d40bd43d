//! A partition's access to the node's memory: the budget, and the page cache.

use std::sync::atomic::Ordering::Relaxed;

use milena_memory::{Share, Use};
use milena_records::Decompressor;

use super::Partition;
use crate::settings::MAX_DECOMPRESSED_BYTES;

/// A page that was written this recently is dirty, or among the last that the kernel evicts.
const FRESH_MS: u64 = 500;

/// The node's memory for the batches that it reads.
#[inline]
pub fn decompression_share(partition: &Partition) -> &Share {
    partition.flusher.env.memory(Use::Decompression)
}

/// Reads a partition's batches [within](Decompressor::within) the node's budget. It is not for a network thread.
pub fn decompressor(partition: &Partition) -> Decompressor {
    Decompressor::new(MAX_DECOMPRESSED_BYTES).within(decompression_share(partition))
}

/// Whether a network thread can append at `now_ms` without waiting for a read from the disk. A busy log is not probed.
#[inline]
pub fn may_append_inline(partition: &Partition, now_ms: i64) -> bool {
    let may_append = partition.cached_ms.load(Relaxed).abs_diff(now_ms) < FRESH_MS || partition.log().is_end_cached();
    if may_append {
        partition.cached_ms.store(now_ms, Relaxed);
    }
    may_append
}
