//! Reads a copy's last records from tiered storage if none is on the disk, for the comparison with the source.

use std::cell::Cell;
use std::ops::Range;
use std::sync::Arc;

use futures_util::{StreamExt, stream};
use milena_protocol::ErrorCode;
use milena_records::{Batch, CompressionError, RecordError};
use milena_replica::partition::Partition;
use milena_types::Offset;

use super::batches::{self, Malformed};
use super::continuity::Digest;
use super::copier::Failure;
use super::queues::Queues;
use super::tail;
use crate::context::Context;
use crate::host::RemoteBatches;

const MAX_CONCURRENT: usize = 8;
/// How many markers and fillers the search for a record passes.
const MAX_PASSED: usize = 64;
/// The records that are kept for the comparison.
const MAX_RECORDS: i64 = 64;

/// The end of a log's last batch with a producer's records. It is empty if that cannot be read.
#[derive(Default)]
pub(super) struct RemoteTail {
    pub offsets: Range<Offset>,
    pub digests: Vec<Digest>,
}

/// Runs until it is dropped. The other partitions do not wait for the object store.
pub(super) async fn run(context: &Context, queues: &Queues) {
    loop {
        queues.has_remote.notified().await;

        // After one failure, the others do not each wait for a timeout.
        let failure = Cell::new(None);
        let reads = stream::iter(queues.remote.take()).map(async |copier| {
            let tail = match (&context.host.remote, failure.get()) {
                (None, _) => Ok(RemoteTail::default()),
                (_, Some(code)) => Err(code),
                (Some(remote), None) => read(remote, &copier.assignment.partition).await,
            };
            failure.set(failure.get().or(tail.as_ref().err().copied()));
            (copier, tail)
        });

        let mut reads = reads.buffered(MAX_CONCURRENT);
        while let Some((mut copier, tail)) = reads.next().await {
            // The source's epochs show all but its restore from a backup, so copying need not wait long for the store.
            let has_epochs =
                copier.assignment.progress.lock().checkpoint.as_ref().is_some_and(|it| !it.source_epochs.is_empty());
            match tail {
                Err(code) if !has_epochs || !copier.has_failed_for_long() => {
                    queues.fail(copier, &Failure::Remote(code))
                }
                tail => {
                    copier.remote_tail = Some(tail.unwrap_or_default());
                    queues.wait(copier);
                }
            }
        }
    }
}

async fn read(remote: &RemoteBatches, partition: &Arc<Partition>) -> Result<RemoteTail, ErrorCode> {
    let mut end = partition.local_log_start_offset();
    for _ in 0..MAX_PASSED {
        if end <= partition.log_start_offset() {
            break;
        }
        let Some(slice) = remote(partition, end - 1).await? else { break };
        let Ok(bytes) = tail::load(partition, &slice) else { break };
        let Ok(batch) = Batch::parse(&bytes) else { break };

        let base = Offset(batch.base_offset());
        if batch.count() > 0 && !batch.is_control() {
            let next = Offset(batch.next_offset());
            let offsets = base.max(next - MAX_RECORDS)..next;
            return match batches::digests(partition, &bytes, &offsets) {
                Err(Malformed::Record(RecordError::Compression(CompressionError::OutOfMemory { .. }))) => {
                    Err(ErrorCode::MESSAGE_TOO_LARGE)
                }
                digests => Ok(digests.map(|digests| RemoteTail { offsets, digests }).unwrap_or_default()),
            };
        }
        end = base.min(end - 1);
    }
    Ok(RemoteTail::default())
}
