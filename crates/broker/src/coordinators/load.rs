//! Replays a whole partition into an engine.

use milena_types::Offset;
use std::sync::Arc;
use tokio::time::Instant;

use milena_coordinator::{LoadError, Loader};
use milena_io::FileExt;
use milena_log::LogError;
use milena_records::{AnyBatch, Batch, BatchError, Decompressor, RebuildError, any_batches};

use super::coordinator::CoordinatorEngine;
use super::shard::Shard;
use crate::failover::POLL_INTERVAL;
use milena_replica::partition::Partition;

/// Limit on the decompressed size of a batch. Its records are the coordinator's state, so the memory budget
/// does not lower it.
const MAX_DECOMPRESSED_BYTES: usize = 64 << 20;

/// Backoff before retrying a load that ran out of file descriptors or awaits a repair.
const RETRY_BACKOFF_MS: i64 = 100;

/// Why a partition can't be loaded.
#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error(transparent)]
    Log(#[from] LogError),
    #[error(transparent)]
    Read(#[from] std::io::Error),
    #[error("the batch at offset {offset}: {error}")]
    Batch { offset: Offset, error: BatchError },
    #[error("the message at offset {offset}: {error}")]
    Legacy { offset: Offset, error: RebuildError },
    #[error(transparent)]
    Replay(#[from] LoadError),
    #[error("the coordinator has ended")]
    Ended,
}

impl Failure {
    fn is_out_of_files(&self) -> bool {
        match self {
            Self::Log(error) => error.is_out_of_files(),
            Self::Read(error) => milena_io::is_out_of_files(error),
            _ => false,
        }
    }
}

/// Whether there is anything to load.
pub(super) fn has_records(partition: &Partition) -> bool {
    let log = partition.log();
    log.local_log_start_offset() < log.log_end_offset()
}

/// Loads a partition. Its engine then serves requests, or stops for good if the load fails.
pub(super) fn load<E: CoordinatorEngine>(shard: &Arc<Shard<E>>) {
    let (partition, started) = (&shard.partition, Instant::now());
    if shard.awaits_predecessor() {
        return shard.retry_load(POLL_INTERVAL.as_millis() as i64);
    }

    // The replay would not notice a wrong base offset. It does not wait for the rewrite of an index.
    if partition.repair().has_peers()
        && partition.repair().find_damage()
        && partition.repair().check_intact(None).is_err()
    {
        return shard.retry_load(RETRY_BACKOFF_MS);
    }
    let end = partition.log().log_end_offset();
    match read(shard, end) {
        Ok((loader, bytes)) => {
            if bytes > 0 {
                let took = started.elapsed();
                tracing::info!(%partition, "loaded {} from {bytes} bytes in {took:.1?}", loader.engine().summary());
            }
            shard.replayed(loader, end);
        }
        Err(error) if error.is_out_of_files() => shard.retry_load(RETRY_BACKOFF_MS),
        // A follower may truncate the log under the load.
        Err(_) if !shard.is_current() => shard.end(),
        Err(Failure::Ended) => {}
        Err(error) if matches!(error, Failure::Log(LogError::Damaged { .. })) || partition.repair().find_damage() => {
            shard.retry_load(RETRY_BACKOFF_MS)
        }
        Err(error) => {
            tracing::error!(%partition, %error, "a coordinator can't be loaded; its groups or transactions are not served");
            shard.end();
        }
    }
}

fn read<E: CoordinatorEngine>(shard: &Shard<E>, end: Offset) -> Result<(Loader<E>, u64), Failure> {
    let partition = &shard.partition;
    let chunk = usize::try_from(shard.load_buffer_bytes()).unwrap_or(1);
    let mut loader = Loader::new(E::empty(), MAX_DECOMPRESSED_BYTES);
    let (mut buffer, mut decompressor) = (Vec::new(), Decompressor::new(MAX_DECOMPRESSED_BYTES));
    let (mut offset, mut bytes) = (partition.local_log_start_offset(), 0);
    while offset < end {
        if shard.has_ended() || !shard.is_current() {
            return Err(Failure::Ended);
        }
        let Some(slice) = partition.read_written(offset, chunk, end)? else { break };
        buffer.resize(slice.len, 0);
        slice.file.read_exact_at(&mut buffer, slice.position)?;
        let before = offset;
        for batch in any_batches(&buffer) {
            // The last batch of a chunk may be incomplete. The next chunk starts with it.
            let batch = match batch {
                Ok(batch) => batch,
                Err(_) if offset > before => break,
                Err(error) => return Err(Failure::Batch { offset, error }),
            };
            batch.verify_crc().map_err(|error| Failure::Batch { offset: Offset(batch.base_offset()), error })?;
            if Offset(batch.last_offset()) >= offset {
                replay(&mut loader, &batch, &mut decompressor)?;
            }
            offset = offset.max(Offset(batch.next_offset()));
            bytes += batch.size() as u64;
        }
        if offset == before {
            break;
        }
    }
    Ok((loader, bytes))
}

/// Replays a batch. A message of format 0 or 1 is converted first.
fn replay<E: CoordinatorEngine>(
    loader: &mut Loader<E>,
    batch: &AnyBatch<'_>,
    decompressor: &mut Decompressor,
) -> Result<(), Failure> {
    match batch {
        AnyBatch::Batch(batch) => Ok(loader.replay(batch)?),
        AnyBatch::Legacy(message) => {
            let offset = batch.last_offset();
            let bytes =
                message.to_batch(decompressor).map_err(|error| Failure::Legacy { offset: Offset(offset), error })?;
            Ok(loader.replay(&Batch::parse(&bytes).expect("a batch that was just built"))?)
        }
    }
}
