//! Selects the next logs to clean: those with the highest dirty ratios among the ones that are due. Like Kafka's
//! `LogCleanerManager`, which selects one at a time.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use milena_log::{Cleanable, CleaningLimits, Log, LogError};
use milena_protocol::Uuid;
use milena_types::Offset;
use parking_lot::Mutex;

use super::space::SpaceWait;
use crate::partition::Partition;
use crate::replicas::Replicas;
use crate::space::Work;

/// A batch has up to this many bytes for each partition that the search or a checkpoint covers, and at least one log. Those
/// then stay a small part of a batch's cost. Among few partitions, a large log is cleaned alone.
const BATCH_BYTES_PER_PARTITION: u64 = 64 << 10;

/// A log selected for cleaning.
pub(super) struct LogToClean {
    pub(super) partition: Arc<Partition>,
    pub(super) cleanable: Cleanable,
}

/// The logs that are being cleaned and the uncleanable ones, by topic id and partition.
#[derive(Default)]
pub(super) struct CleanerManager(Mutex<Reservations>);

#[derive(Default)]
struct Reservations {
    taken: HashSet<(Uuid, i32)>,
    uncleanable: HashSet<(Uuid, i32)>,
    /// The logs that wait for disk space. They go last, so that they do not starve the logs that fit.
    waiting: BTreeMap<(Uuid, i32), SpaceWait>,
}

fn id(partition: &Partition) -> (Uuid, i32) {
    (partition.topic.id, partition.index)
}

impl CleanerManager {
    /// Selects a batch of logs, the dirtiest first, and reserves them until they are [released](Self::release). It leaves
    /// the other `threads` their share. A checkpoint has this many `lines`.
    pub(super) fn choose(&self, replicas: &Replicas, now_ms: i64, threads: usize, lines: usize) -> Vec<LogToClean> {
        let topics = replicas.topics();
        let mut known = self.0.lock();
        known
            .uncleanable
            .retain(|(topic, index)| topics.by_id(*topic).is_some_and(|it| it.partition(*index).is_some()));

        let mut due_and_waiting = HashSet::new();
        let mut logs = Vec::new();
        for partition in replicas.active().iter().filter(|partition| partition.settings().log.compact) {
            let id = id(partition);
            let is_paused = partition.directory().is_offline()
                || partition.log_move().is_being_copied()
                || partition.repair().awaits_repair();
            if is_paused || known.taken.contains(&id) || known.uncleanable.contains(&id) {
                continue;
            }

            match due(partition, now_ms, Offset::MAX) {
                Ok(Some(cleanable)) => {
                    if let Some(wait) = known.waiting.get(&id) {
                        due_and_waiting.insert(id);
                        if !wait.should_retry(partition, cleanable.end, now_ms) {
                            continue;
                        }
                    }
                    logs.push(LogToClean { partition: Arc::clone(partition), cleanable });
                }
                Ok(None) => {}
                Err(error) if error.is_disk_failure() => partition.note_error(&error),
                // A damaged log is not uncleanable. It is skipped until it is repaired.
                Err(error) if error.damaged_segment().is_some() && partition.repair().find_damage() => {}
                Err(error) => {
                    tracing::warn!(%partition, %error, "the log can't be scanned for cleaning; it is left as it is until the next start");
                    known.uncleanable.insert(id);
                }
            }
        }

        // A log that is neither due nor reserved by another thread no longer waits for space.
        let Reservations { taken, waiting, .. } = &mut *known;
        let ended = waiting.extract_if(.., |id, _| !due_and_waiting.contains(id) && !taken.contains(id));
        for partition in ended.filter_map(|((topic, index), _)| topics.by_id(topic)?.partition(index)) {
            partition.space().end_wait(Work::Compaction);
        }

        // A log that waits for space ranks below all others, whatever its dirty ratio.
        let is_waiting = |log: &LogToClean| waiting.contains_key(&id(&log.partition));
        logs.sort_by(|one, other| {
            is_waiting(one).cmp(&is_waiting(other)).then(other.cleanable.ratio().total_cmp(&one.cleanable.ratio()))
        });

        let mut bytes_left = Some(lines.max(logs.len()) as u64 * BATCH_BYTES_PER_PARTITION);
        let fitting = logs.iter().take_while(|LogToClean { cleanable, .. }| {
            bytes_left =
                bytes_left.and_then(|left| left.checked_sub(cleanable.clean_bytes + cleanable.cleanable_bytes));
            bytes_left.is_some()
        });
        logs.truncate(fitting.count().min(logs.len().div_ceil(threads)).max(1));
        taken.extend(logs.iter().map(|log| id(&log.partition)));
        logs
    }

    /// Reserves a log until it is [released](Self::release). Returns false if it is already reserved.
    pub(super) fn take(&self, partition: &Partition) -> bool {
        self.0.lock().taken.insert(id(partition))
    }

    /// The hosted partitions that are marked uncleanable.
    /// `None` if a search still waits for a log at `deadline`.
    pub(super) fn uncleanable(&self, replicas: &Replicas, deadline: std::time::Instant) -> Option<Vec<Arc<Partition>>> {
        let topics = replicas.topics();
        let known = self.0.try_lock_until(deadline)?;
        Some(known.uncleanable.iter().filter_map(|(id, index)| topics.by_id(*id)?.partition(*index).cloned()).collect())
    }

    /// Call when a cleaning has skipped segments for lack of space.
    pub(super) fn wait_for_space(&self, partition: &Partition, wait: SpaceWait) {
        wait.check(partition);
        self.0.lock().waiting.insert(id(partition), wait);
    }

    /// Call when a cleaning is complete.
    pub(super) fn end_wait(&self, partition: &Partition) {
        self.0.lock().waiting.remove(&id(partition));
        partition.space().end_wait(Work::Compaction);
    }

    /// Releases a reserved log.
    pub(super) fn release(&self, partition: &Partition) {
        self.0.lock().taken.remove(&id(partition));
    }

    /// Marks the log uncleanable, so that it is not selected again.
    pub(super) fn mark_uncleanable(&self, partition: &Partition) {
        self.0.lock().uncleanable.insert(id(partition));
    }
}

/// Rolls an idle log, whose active segment no append brings within the reach of compaction.
fn roll_if_overdue(partition: &Partition, limits: &CleaningLimits) -> Result<(), LogError> {
    let (is_overdue, mut log) = partition.read_optimistically(Log::view_of_all, |view| view.is_active_overdue(limits));
    // A stream of old timestamps would otherwise be cleaned without a pause.
    let is_settled = log.active_for_ms(limits.now_ms) >= limits.max_lag_ms.min(60_000);
    if is_overdue? && is_settled && !partition.is_retired() {
        // After a failure, as on a full disk, the rolled segments are still cleaned.
        _ = log.roll(limits.now_ms).inspect_err(|error| partition.note_error(error));
    }
    Ok(())
}

/// The cleanable range of a log below `max_end`, if a cleaning is due.
pub(super) fn due(partition: &Partition, now_ms: i64, max_end: Offset) -> Result<Option<Cleanable>, LogError> {
    let settings = partition.settings();
    let rules = &settings.compaction;
    let limits = rules.limits(partition.last_stable_offset().min(max_end), now_ms);
    if rules.max_lag_ms < i64::MAX {
        roll_if_overdue(partition, &limits)?;
    }

    let cleaned_to = partition.compaction().cleaned_to();
    let cleanable = partition.read_optimistically(Log::view_of_all, |view| view.cleanable(cleaned_to, &limits)).0?;

    if cleanable.reset {
        // No warning when retention has moved the log start offset past the checkpoint.
        if !settings.log.delete || cleaned_to > Some(cleanable.first_dirty) {
            let checkpoint = Offset::to_wire(cleaned_to);
            tracing::warn!(%partition, checkpoint, log_start = cleanable.first_dirty.0, "the cleaner checkpoint is outside of the log; the whole log counts as dirty");
        }
        partition.compaction().set_cleaned_to(Some(cleanable.first_dirty));
    }

    Ok(rules.is_due(&cleanable).then_some(cleanable))
}
