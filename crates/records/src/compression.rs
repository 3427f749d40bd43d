//! The four compression codecs, behind the reusable per-thread contexts [`Decompressor`] and [`Compressor`]. Each codec
//! has a submodule. `record` and `validate` parse the decompressed bytes.

mod allowance;
mod compressor;
mod decompressor;
mod gzip;
mod lz4;
mod snappy;
mod zstd;

pub use allowance::max_whole_bytes;
pub use compressor::Compressor;
pub(crate) use decompressor::Pieces;
pub use decompressor::{Decompressor, Output};

use crate::Compression;
use std::ops::RangeInclusive;

/// How strictly a body is decoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    /// The body is about to be stored. It is accepted only if Kafka's Java decoders can read it.
    Produced,
    /// The body is already in a log. Anything decodable is accepted, so that no stored record becomes unreadable.
    Stored,
    /// As `Stored`, and the LZ4 header checksum is ignored: clients of message format 0 computed it wrongly (KIP-57).
    Format0,
}

/// A body that cannot be compressed or decompressed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum CompressionError {
    /// The decompressed body exceeds the limit.
    #[error("decompressed records are longer than the limit of {limit} bytes")]
    LimitExceeded {
        /// The limit, bytes.
        limit: usize,
    },
    /// The batch is too large for the node's memory budget.
    #[error("the node's memory limit allows {limit} bytes for a batch that is read whole, and this one has more")]
    OutOfMemory {
        /// See [`max_whole_bytes`].
        limit: usize,
    },
    /// The bytes are not valid for the codec.
    #[error("{} payload: {what}", codec.name())]
    Malformed {
        /// The codec that the batch names.
        codec: Compression,
        /// A description of the defect.
        what: &'static str,
    },
    /// The codec library failed: out of memory, or input beyond its own limits.
    #[error("{} compression failed", codec.name())]
    Failed {
        /// The codec.
        codec: Compression,
    },
}

impl Compression {
    /// The default of `compression.<codec>.level`, or 0 for codecs without levels.
    pub fn default_level(self) -> i32 {
        match self {
            Compression::None | Compression::Snappy => 0,
            Compression::Gzip => gzip::DEFAULT_LEVEL,
            Compression::Lz4 => lz4::DEFAULT_LEVEL,
            Compression::Zstd => zstd::DEFAULT_LEVEL,
        }
    }

    /// The levels that the topic config allows. For gzip, -1 is the library default, and 0 is in the range but not
    /// allowed.
    pub fn levels(self) -> RangeInclusive<i32> {
        match self {
            Compression::None | Compression::Snappy => 0..=0,
            Compression::Gzip => -1..=9,
            Compression::Lz4 => 1..=17,
            Compression::Zstd => zstd::MIN_LEVEL..=22,
        }
    }
}

/// The four bytes at `at`, or `None` if they are out of bounds.
fn four_bytes(bytes: &[u8], at: usize) -> Option<[u8; 4]> {
    let field = bytes.get(at..at.checked_add(4)?)?;
    Some([field[0], field[1], field[2], field[3]])
}

#[cfg(test)]
#[path = "compression/tests.rs"]
mod tests;
