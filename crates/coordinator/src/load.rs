//! Builds an engine's state from its partition's log.

use milena_records::{Batch, Decompressor};
use milena_types::Offset;

use crate::engine::{Engine, Input};
use crate::replay::{LoadError, replay_batch};
use crate::runtime::Runtime;

/// Replays a partition's log into an engine, from start to end.
pub struct Loader<E> {
    engine: E,
    end_offset: Offset,
    decompressor: Decompressor,
}

impl<E: Engine> Loader<E> {
    /// Starts with an empty engine. No batch may decompress to more than `max_decompressed_bytes`.
    pub fn new(engine: E, max_decompressed_bytes: usize) -> Self {
        Self { engine, end_offset: Offset::ZERO, decompressor: Decompressor::new(max_decompressed_bytes) }
    }

    /// Read access to the engine.
    pub fn engine(&self) -> &E {
        &self.engine
    }

    /// Replays the next batch.
    ///
    /// # Errors
    /// [`LoadError`]; the partition can't be served then.
    pub fn replay(&mut self, batch: &Batch<'_>) -> Result<(), LoadError> {
        replay_batch(&mut self.engine, batch, &mut self.decompressor)?;
        self.end_offset = Offset(batch.next_offset());
        Ok(())
    }

    /// Finishes loading at the end of the log and starts the engine.
    pub fn finish(self, input: &mut Input<'_, E::Settings>) -> Runtime<E> {
        Runtime::new(self.engine, self.end_offset, self.decompressor, input)
    }
}
