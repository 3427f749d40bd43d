//! Replays one batch into an engine, during loading and after the engine's own writes.

use milena_protocol::DecodeError;
use milena_records::{Batch, ControlType, Decompressor, RecordError};
use milena_types::Offset;

use crate::engine::{Engine, Replayed};

/// Why a log can't be replayed.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// The batch's records can't be read.
    #[error("the batch at offset {offset}: {error}")]
    Records {
        /// The batch's first offset.
        offset: Offset,
        /// The cause.
        error: RecordError,
    },
    /// A record cannot be decoded as its type.
    #[error("the record at offset {offset}: {error}")]
    Record {
        /// The record's offset.
        offset: Offset,
        /// The cause.
        error: DecodeError,
    },
}

/// Replays the records of a batch into an engine.
pub(crate) fn replay_batch<E: Engine>(
    engine: &mut E,
    batch: &Batch<'_>,
    decompressor: &mut Decompressor,
) -> Result<(), LoadError> {
    let unreadable = |error| LoadError::Records { offset: Offset(batch.base_offset()), error };
    let producer_id = batch.is_transactional().then(|| batch.producer_id());

    for record in batch.records(decompressor).map_err(unreadable)? {
        let record = record.map_err(unreadable)?;
        let Some(key) = record.key else { continue };
        if batch.is_control() {
            match ControlType::from_key(key) {
                Some(ControlType::Commit) => engine.replay_end_of_transaction(batch.producer_id(), true),
                Some(ControlType::Abort) => engine.replay_end_of_transaction(batch.producer_id(), false),
                _ => {}
            }
            continue;
        }

        // The first two bytes of a key are the record's type.
        let Some((kind, key)) = key.split_first_chunk() else { continue };
        let offset = Offset(record.offset(batch));
        let replayed = Replayed { offset, producer_id, kind: i16::from_be_bytes(*kind), key, value: record.value };
        engine.replay(&replayed).map_err(|error| LoadError::Record { offset, error })?;
    }
    Ok(())
}
