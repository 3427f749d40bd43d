//! Files whose writes are durable when they return.

use std::io;
use std::sync::Arc;

use super::{File, FileExt};

/// The unit of a [`DurableFile`], bytes. It is a multiple of the sector size of every common device.
pub const BLOCK_BYTES: usize = 4096;

/// A file that is written in whole blocks.
pub trait DurableFile: Send + Sync + std::fmt::Debug {
    /// Writes `blocks` at `position`, which is a multiple of [`BLOCK_BYTES`].
    ///
    /// # Errors
    /// Any of the sectors may have been written.
    fn write_blocks(&self, blocks: Blocks<'_>, position: u64) -> io::Result<()>;
}

/// An ordinary file is fsynced after each write.
impl DurableFile for Arc<dyn File> {
    fn write_blocks(&self, blocks: Blocks<'_>, position: u64) -> io::Result<()> {
        self.write_at(blocks.bytes(), position)?;
        self.sync_data()
    }
}

/// Whole blocks at an address that direct I/O accepts.
#[derive(Debug, Clone, Copy)]
pub struct Blocks<'b>(&'b [u8]);

impl<'b> Blocks<'b> {
    /// The content.
    pub fn bytes(self) -> &'b [u8] {
        self.0
    }
}

/// Memory for [`Blocks`].
#[derive(Debug)]
pub struct BlockBuffer {
    memory: Box<[u8]>,
    /// The first byte of `memory` whose address is a multiple of [`BLOCK_BYTES`].
    start: usize,
}

impl BlockBuffer {
    /// At least `len` zeros.
    pub fn zeroed(len: usize) -> Self {
        let memory = vec![0; len.next_multiple_of(BLOCK_BYTES) + BLOCK_BYTES].into_boxed_slice();
        let address = memory.as_ptr().addr();
        Self { start: address.next_multiple_of(BLOCK_BYTES) - address, memory }
    }

    /// The whole buffer.
    pub fn bytes_mut(&mut self) -> &mut [u8] {
        &mut self.memory[self.start..]
    }

    /// The blocks that hold the first `len` bytes.
    pub fn blocks(&self, len: usize) -> Blocks<'_> {
        Blocks(&self.memory[self.start..][..len.next_multiple_of(BLOCK_BYTES)])
    }
}
