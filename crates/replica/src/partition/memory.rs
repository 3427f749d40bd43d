//! A partition's access to the node's memory budget.

use milena_memory::{Share, Use};
use milena_records::Decompressor;

use super::Partition;
use crate::settings::MAX_DECOMPRESSED_BYTES;

/// The node's memory for the batches that it reads.
#[inline]
pub fn decompression_share(partition: &Partition) -> &Share {
    partition.flusher.env.memory(Use::Decompression)
}

/// Reads a partition's batches [within](Decompressor::within) the node's budget. It is not for a network thread.
pub fn decompressor(partition: &Partition) -> Decompressor {
    Decompressor::new(MAX_DECOMPRESSED_BYTES).within(decompression_share(partition))
}
