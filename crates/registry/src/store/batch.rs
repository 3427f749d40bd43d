//! The batches that Milena writes. Confluent's registry ignores their NOOP records.
//!
//! All nodes share one producer id, and a write takes the sequence after the last such batch that its node has read. A
//! leader appends one batch for each sequence (KIP-98), so a write that was decided on an older state is dropped.

use std::time::Duration;

use milena_records::layout::REGISTRY_PRODUCER_ID;
use milena_records::{Batch, BatchBuilder, Compression, add_sequence};
use milena_types::BrokerId;
use serde_json::{Value, json};

use super::error::StoreError;
use super::limits::Limits;
use crate::record::Record;

/// Ends each write. It also keeps compaction from removing the last batch, which has the sequence.
const WRITE_KEY: &[u8] = br#"{"keytype":"NOOP","subject":"milena.writer","magic":0}"#;
const CLAIM_KEY: &[u8] = br#"{"keytype":"NOOP","subject":"milena.claim","magic":0}"#;
/// A larger batch is compressed, so that the tombstones of a subject with many versions fit into one.
const MAX_UNCOMPRESSED_BYTES: usize = 512 << 10;
const GZIP_LEVEL: i32 = 6;

/// The producer epoch and the base sequence of a write.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Sequence {
    pub epoch: i16,
    pub base: i32,
}

impl Sequence {
    /// That of the next write, if `batch` is one.
    pub(super) fn after(batch: &Batch<'_>) -> Option<Self> {
        let next = || Self { epoch: batch.producer_epoch(), base: add_sequence(batch.last_sequence(), 1) };
        (batch.producer_id() == REGISTRY_PRODUCER_ID).then(next)
    }
}

/// A record that coordinates the writers, and is no part of the state.
#[derive(Clone, Copy)]
pub(super) enum Marker {
    /// Lets a node recognize its own write.
    Write { node: BrokerId, nonce: u64 },
    /// Asks the other nodes to wait for the next write of this one, at most for `duration`. It serves only fairness.
    Claim { node: BrokerId, duration: Duration },
}

impl Marker {
    pub(super) fn parse(key: &[u8], value: Option<&[u8]>) -> Option<Self> {
        let value = value.filter(|_| key == WRITE_KEY || key == CLAIM_KEY)?;
        let value: Value = serde_json::from_slice(value).ok()?;
        let node = BrokerId(value["node"].as_i64()?.try_into().ok()?);
        if key == WRITE_KEY {
            Some(Self::Write { node, nonce: value["nonce"].as_u64()? })
        } else {
            Some(Self::Claim { node, duration: Duration::from_millis(value["ms"].as_u64()?) })
        }
    }
}

/// Builds a batch that ends with `marker`. Without a sequence, its append is unconditional.
pub(super) fn build(
    records: &[Record],
    marker: Marker,
    sequence: Option<Sequence>,
    now_ms: i64,
    limits: &Limits,
) -> Result<Vec<u8>, StoreError> {
    assert!(records.is_empty() || sequence.is_some(), "a change of the registry must depend on the last write");
    let mut builder = BatchBuilder::new();
    if let Some(Sequence { epoch, base }) = sequence {
        builder.set_producer(REGISTRY_PRODUCER_ID, epoch, base);
    }
    for record in records {
        builder.push(now_ms, Some(&record.key), record.value.as_deref(), &[]);
    }
    let (key, value) = match marker {
        Marker::Write { node, nonce } => (WRITE_KEY, json!({ "node": node.0, "nonce": nonce })),
        Marker::Claim { node, duration } => (CLAIM_KEY, json!({ "node": node.0, "ms": duration.as_millis() as u64 })),
    };
    builder.push(now_ms, Some(key), Some(value.to_string().as_bytes()), &[]);
    if builder.uncompressed_size() > limits.records_bytes() {
        return Err(StoreError::TooLarge);
    }
    if builder.uncompressed_size() > MAX_UNCOMPRESSED_BYTES {
        builder = builder.compression(Compression::Gzip, GZIP_LEVEL);
    }
    builder.build().map_err(|_| StoreError::TooLarge)
}
