//! Reads the end of a local log, for the comparison with the source.

use std::ops::Range;

use milena_io::FileExt;
use milena_log::{LogError, Slice};
use milena_records::{AnyBatch, any_batches};
use milena_replica::partition::Partition;
use milena_runtime::Env;
use milena_types::Offset;

use super::pace::MAX_FETCH_BYTES;

/// How many markers and fillers the search for a record passes.
const MAX_PASSED: usize = 2048;

/// Where the comparison begins: at the last batch with a producer's records. `None` if the log has only fillers.
pub(super) fn start(partition: &Partition) -> Result<Option<Offset>, LogError> {
    Ok(last_batch(partition)?.map(|batch| batch.base.max(partition.local_log_start_offset())))
}

/// Whether the last batch with a producer's records can only be in tiered storage.
pub(super) fn is_remote(partition: &Partition) -> bool {
    partition.local_log_start_offset() > partition.log_start_offset()
        && last_batch(partition).is_ok_and(|batch| batch.is_none_or(|batch| batch.is_marker))
}

/// The last local batch with a producer's records, or without one the earliest marker that the search has passed.
fn last_batch(partition: &Partition) -> Result<Option<Found>, LogError> {
    let mut end = partition.log_end_offset();
    let mut found: Option<Found> = None;
    for _ in 0..MAX_PASSED {
        let Some(batch) = batch_before(partition, end)? else { break };
        end = batch.base;
        if !batch.is_empty && !found.insert(batch).is_marker {
            break;
        }
    }
    Ok(found)
}

struct Found {
    base: Offset,
    end: Offset,
    is_empty: bool,
    is_marker: bool,
}

/// Compaction may have left a gap of any size before `end`, so after the first attempt this bisects.
fn batch_before(partition: &Partition, end: Offset) -> Result<Option<Found>, LogError> {
    let mut range = partition.local_log_start_offset()..end;
    let mut probe = end - 1;
    let mut last = None;
    while !range.is_empty() {
        match batch_from(partition, probe)?.filter(|batch| batch.base < end) {
            Some(batch) => range.start = last.insert(batch).end.max(probe + 1),
            None => range.end = probe,
        }
        probe = range.start + (range.end - range.start) / 2;
    }
    Ok(last)
}

fn batch_from(partition: &Partition, offset: Offset) -> Result<Option<Found>, LogError> {
    let Some(slice) = partition.read_written(offset, 1, partition.log_end_offset())? else { return Ok(None) };
    let bytes = load(partition, &slice)?;
    let batch = AnyBatch::first(&bytes)?;
    Ok(Some(Found {
        base: Offset(batch.base_offset()),
        end: Offset(batch.next_offset()),
        is_empty: batch.as_batch().is_some_and(|batch| batch.count() == 0),
        is_marker: batch.as_batch().is_some_and(|batch| batch.is_control()),
    }))
}

/// The whole batches that have these offsets.
pub(super) fn read(partition: &Partition, mut offsets: Range<Offset>) -> Result<Vec<u8>, LogError> {
    let mut out = Vec::new();
    while !offsets.is_empty() {
        let Some(slice) = partition.read_written(offsets.start, MAX_FETCH_BYTES, partition.log_end_offset())? else {
            break;
        };
        let from = offsets.start;
        for batch in any_batches(&load(partition, &slice)?).map_while(Result::ok) {
            batch.verify_crc()?;
            out.extend_from_slice(batch.bytes());
            offsets.start = Offset(batch.next_offset());
        }
        if offsets.start <= from {
            return Err(LogError::Damaged { offset: from });
        }
    }
    Ok(out)
}

/// When the file with the record at `offset` was last written.
pub(super) fn modified_ms(env: &Env, partition: &Partition, offset: Offset) -> Result<Option<i64>, LogError> {
    let Some(slice) = partition.read_written(offset, 1, partition.log_end_offset())? else { return Ok(None) };
    let path = partition.log().dir().join(format!("{:020}.log", slice.segment.0));
    env.disk().modified_ms(&path).map(Some).map_err(|source| LogError::Io { operation: "examining", path, source })
}

pub(super) fn load(partition: &Partition, slice: &Slice) -> Result<Vec<u8>, LogError> {
    let mut bytes = vec![0; slice.len];
    let failed = |source| LogError::Io { operation: "reading from", path: partition.log().dir().to_owned(), source };
    slice.file.read_exact_at(&mut bytes, slice.position).map_err(failed)?;
    Ok(bytes)
}
