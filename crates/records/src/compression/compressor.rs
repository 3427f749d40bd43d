//! The reusable compressor: holds the codec contexts and dispatches by codec.

use super::gzip::Deflater;
use super::zstd::ZstdCompressor;
use super::{CompressionError, lz4, snappy};
use crate::Compression;

/// Compression contexts, reused across batches. Use one per thread.
#[derive(Debug)]
pub struct Compressor {
    gzip: Deflater,
    snappy: snap::raw::Encoder,
    zstd: ZstdCompressor,
}

impl Compressor {
    /// Creates a compressor. Its contexts are created on first use.
    pub fn new() -> Compressor {
        Compressor { gzip: Deflater::default(), snappy: snap::raw::Encoder::new(), zstd: ZstdCompressor::default() }
    }

    /// Appends `input` to `out`, compressed as the Java client would.
    ///
    /// `level` is the topic's `compression.<codec>.level`; see [`Compression::levels`] and [`Compression::default_level`]. Codecs
    /// without levels ignore it.
    ///
    /// # Errors
    /// [`CompressionError::Failed`] when the codec library fails. `out` may then end with a partial body.
    pub fn compress(
        &mut self,
        codec: Compression,
        level: i32,
        input: &[u8],
        out: &mut Vec<u8>,
    ) -> Result<(), CompressionError> {
        match codec {
            Compression::None => {
                out.extend_from_slice(input);
                Ok(())
            }
            Compression::Gzip => self.gzip.compress(input, level, out),
            Compression::Snappy => snappy::compress(&mut self.snappy, input, out),
            Compression::Lz4 => lz4::compress(input, level, out),
            Compression::Zstd => self.zstd.compress(input, level, out),
        }
    }
}

impl Default for Compressor {
    fn default() -> Compressor {
        Compressor::new()
    }
}
