//! Retention of a tiered log's local segments. It needs nothing of the store, so `retention.*` also limits the
//! disk while that is down.

use std::sync::Arc;

use milena_log::{Checkpoint, DueSegments, Log, LogError, LogView, repair_snapshot};
use milena_types::Offset;
use parking_lot::MutexGuard;

use super::{apply_mirror_limit, log_deletion, log_failure, remove_segments, report_future_timestamp, roll_if_deleted};
use crate::partition::{Deletion, Partition};
use crate::replicas::Replicas;
use crate::storage::Storage;

/// Removes the segments that are past `retention.*`, and then the copied ones that are past `local.retention.*`. The
/// partitions share one checkpoint.
pub(crate) fn delete_old_segments(partitions: &[&Arc<Partition>], storage: &Storage, replicas: &Replicas) {
    let mut expiries = Vec::new();
    for &partition in partitions.iter().filter(|partition| storage.applies_retention() && may_delete(partition)) {
        roll_if_deleted(partition, storage);
        expiries.push((partition, ok_or_log(partition, expire(partition, storage))));
    }

    let advanced = expiries.iter().filter(|(_, expiry)| expiry.as_ref().is_some_and(|it| it.new_start.is_some()));
    let is_checkpointed =
        checkpoint_starts(&Vec::from_iter(advanced.map(|(partition, _)| *partition)), storage, replicas);

    for (partition, expiry) in expiries.into_iter().take_while(|_| storage.applies_retention()) {
        if let Some(Expiry { due, new_start: Some(start) }) = expiry.as_ref().filter(|_| is_checkpointed)
            && ok_or_log(partition, remove_below(partition, storage, *start)).is_some()
        {
            log_deletion(partition, due);
        }

        let copied = ok_or_log(partition, delete_copied(partition, storage));
        if let Some((expiry, copied)) = expiry.zip(copied) {
            report_future_timestamp(partition, expiry.due.future_timestamp.or(copied.future_timestamp));
        }
    }
}

/// Checkpoints the new log start offsets, and returns whether the segments below them may be removed. Otherwise their
/// offsets would count as remote after a crash.
fn checkpoint_starts(partitions: &[&Arc<Partition>], storage: &Storage, replicas: &Replicas) -> bool {
    if partitions.is_empty() {
        return true;
    }

    match storage.checkpoint_partitions(replicas, Checkpoint::LogStart, partitions.iter().copied()) {
        Err(error) if !error.is_disk_full() => {
            tracing::error!(%error, "old segments are kept, because a checkpoint can't be written");
            false
        }
        // On a full disk, only the removal can make space for the checkpoint.
        _ => true,
    }
}

/// Removes the segments with offsets below `end` if all are in tiered storage, whatever the local retention. Returns
/// whether it has.
pub(crate) fn drop_local_copy(partition: &Arc<Partition>, storage: &Storage, end: Offset) -> bool {
    let log = partition.log();
    let below = log.segment_base_offsets().find(|base| *base >= end).filter(|below| *below <= log.copied_to());
    let Some(below) = below.filter(|below| *below > log.local_log_start_offset()) else { return false };
    drop(log);

    ok_or_log(partition, remove_below(partition, storage, below));
    let is_dropped = partition.local_log_start_offset() >= below;
    if is_dropped {
        tracing::warn!(%partition, below = below.0, "a damaged segment and the earlier ones are left to tiered storage");
    }
    is_dropped
}

/// Removes the oldest segment before its local retention ends, if it is in tiered storage. Returns whether it has.
pub(crate) fn drop_oldest_copy(partition: &Arc<Partition>, storage: &Storage) -> bool {
    if partition.settings().log.tiering.is_none_or(|tiering| tiering.copy_disabled) || !may_delete(partition) {
        return false;
    }

    let log = partition.log_mut();
    let before = log.local_log_start_offset();
    let limit = local_retention_limit(&log).min(partition.high_watermark());
    // While producers write, a roll in each round would leave tiny segments.
    let is_allowed = log.segment_base_offsets().count() > 1 || partition.directory().is_full();
    let Some(end) = end_of(&log, 1).filter(|end| is_allowed && before < *end && *end <= limit) else { return false };

    ok_or_log(partition, remove_copied(partition, storage, log, end, limit));
    partition.local_log_start_offset() > before
}

fn may_delete(partition: &Partition) -> bool {
    !partition.is_retired() && !partition.tiering().awaits_remote_check() && !partition.log().is_poisoned()
}

/// Logs an error, unless a deletion or another change of the log explains it.
fn ok_or_log<T>(partition: &Partition, result: Result<T, LogError>) -> Option<T> {
    if let Err(error) = &result
        && !partition.is_retired()
        && !matches!(error, LogError::Interrupted)
    {
        log_failure(partition, error);
    }
    result.ok()
}

/// What `retention.*` has decided for a log.
struct Expiry {
    due: DueSegments,
    /// The end of the segments to remove, if there are any.
    new_start: Option<Offset>,
}

/// Applies `retention.*`, which advances the log start offset. The segments stay until that is checkpointed.
fn expire(partition: &Arc<Partition>, storage: &Storage) -> Result<Expiry, LogError> {
    let now_ms = storage.env().now_ms();
    let high_watermark = partition.high_watermark();
    let (due, mut log) =
        partition.read_optimistically(Log::view_of_all, |view| view.due_segments(high_watermark, now_ms));
    let due = log.exclude_damaged(apply_mirror_limit(partition, &log, due?));

    // The active segment may have grown since.
    let Some(end) = end_of(&log, due.count()).filter(|end| *end <= high_watermark.min(partition.high_watermark()))
    else {
        return Ok(Expiry { due, new_start: None });
    };

    log.roll_below(end, now_ms)?;
    partition.advance_start_of(&mut log, end, Deletion::Expired).map_err(|_| LogError::Interrupted)?;
    drop(log);
    partition.waiters().wake();
    Ok(Expiry { due, new_start: Some(end) })
}

/// Applies `local.retention.*`, which advances only the local log start offset.
fn delete_copied(partition: &Arc<Partition>, storage: &Storage) -> Result<DueSegments, LogError> {
    let now_ms = storage.env().now_ms();
    let limit = local_retention_limit(&partition.log()).min(partition.high_watermark());
    let due = |view: &LogView| view.locally_due_segments(limit, now_ms);
    let (due, log) = partition.read_optimistically(Log::view_of_all, due);
    let due = due?;

    let Some(end) = end_of(&log, due.count()).filter(|_| due.count() > due.below_start) else { return Ok(due) };
    remove_copied(partition, storage, log, end, limit)?;
    Ok(due)
}

/// Removes the copied segments below `end` and `limit`.
fn remove_copied(
    partition: &Arc<Partition>,
    storage: &Storage,
    mut log: MutexGuard<'_, Log>,
    end: Offset,
    limit: Offset,
) -> Result<(), LogError> {
    // An active segment that is due is rolled, so that it can be copied.
    log.roll_below(end, storage.env().now_ms())?;
    let end = end.min(log.copied_to()).min(limit).min(partition.high_watermark());
    let before = log.local_log_start_offset();
    drop(log);

    partition.flushes().flush_finished_soon();
    remove_below(partition, storage, end)?;

    let Offset(local_log_start_offset) = partition.local_log_start_offset();
    if local_log_start_offset > before.0 {
        tracing::info!(%partition, local_log_start_offset, "local copies of remote segments deleted");
    }
    Ok(())
}

/// Local retention considers the copied segments, and the active one if it is the next to copy. Damaged ones are
/// left to the repair.
fn local_retention_limit(log: &Log) -> Offset {
    let is_copying = log.config().tiering.is_some_and(|tiering| !tiering.copy_disabled);
    let is_active_next =
        is_copying && log.segment_base_offsets().last() <= Some(log.copied_to().max(log.local_log_start_offset()));
    let limit = if is_active_next { log.log_end_offset() } else { log.copied_to() };
    log.damage().filter(|damage| damage.kind.is_pending()).map(|damage| damage.offsets.start).fold(limit, Offset::min)
}

/// The offset after the `count` oldest segments; `None` for none.
fn end_of(log: &Log, count: usize) -> Option<Offset> {
    log.local_segments().take(count).last().map(|segment| segment.end_offset)
}

/// Removes the rolled segments that end at or below `end`.
///
/// The first segment's producer snapshot is the only record of the transactions that begin before it. Segments go one
/// at a time, so that whichever is first after a power loss has a durable snapshot.
fn remove_below(partition: &Arc<Partition>, storage: &Storage, end: Offset) -> Result<(), LogError> {
    let successors = Vec::from_iter(partition.log().segment_base_offsets().skip(1).take_while(|base| *base <= end));
    for next in successors {
        repair_snapshot(partition.log_mutex(), next)?;

        // The log may have changed while it was not locked.
        let mut log = partition.log_mut();
        if log.segment_base_offsets().nth(1) != Some(next) {
            return Err(LogError::Interrupted);
        }
        let removal = log.begin_removal(1)?;
        drop(log);
        remove_segments(partition, storage, removal)?;
    }
    Ok(())
}
