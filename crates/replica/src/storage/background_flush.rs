//! The flushes that no request waits for: those after `milena.log.flush.lag.ms`, and those that free the journal. They
//! also write the resume points.
//!
//! Order: capture a log's point, flush the log, checkpoint the recovery points, write the point. Startup uses a point
//! only below the recovery point, so the old one stays until the checkpoint vouches for the new one.

use std::cmp::Reverse;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use milena_io::background::yield_if_due;
use milena_log::{Checkpoint, JointFlush, LogError, PendingResumePoint};

use super::{MAX_SEPARATE_FSYNCS, Storage};
use crate::directory::Directory;
use crate::partition::{Journal, Partition};
use crate::replicas::Replicas;

/// Among many logs, one that is being written gets a resume point after this many bytes. Reading them takes about as
/// long as opening the log, and appending them costs far more than the point.
const BUSY_RESUME_BYTES: u64 = 1 << 20;
/// Limit on the memory of the points in a joint flush. The logs with the least to scan wait for the next one.
const MAX_PENDING_BYTES: usize = 16 << 20;

/// The time between the writebacks of two logs. Those of thousands at once would delay each round by tens of ms.
const WRITEBACK_INTERVAL: Duration = Duration::from_millis(1);
/// The writebacks of all logs end within this time.
const MAX_WRITEBACK_TIME: Duration = Duration::from_secs(8);
/// The logs that are written back between two pauses.
const WRITEBACK_LOGS: usize = 4;

/// A log in a joint flush.
struct Member {
    partition: Arc<Partition>,
    flush: JointFlush,
    point: Option<PendingResumePoint>,
}

impl Storage {
    /// Queues the flushes of all logs that need one. Call every `lag`.
    pub(crate) fn flush_in_background(self: &Arc<Self>, replicas: &Replicas, lag: Duration) {
        let mut due = vec![Vec::new(); self.directories.len()];
        for partition in replicas.active().iter() {
            // Where the journal has a log flushed in time, a second flush would write thousands of files again.
            let log = partition.log();
            let is_journaled = log.config().is_durable && log.journaled_bytes() > 0 && log.has_unsynced_records();
            if partition.needs_background_flush(&log) && !(is_journaled && lag > Journal::FLUSH_AFTER) {
                due[partition.directory().index()].push(Arc::clone(partition));
            }
        }

        for (directory, due) in self.directories.iter().zip(due).filter(|(directory, _)| !directory.is_offline()) {
            self.queue_flushes(directory, due);
        }
    }

    /// Call once a second. Frees the journals' files, and queues the flushes that this needs.
    pub(crate) fn tend_journals(self: &Arc<Self>) {
        for directory in self.online() {
            if let Some(journal) = self.flusher.journal(directory) {
                self.queue_flushes(directory, journal.tick());
            }
        }
    }

    fn queue_flushes(self: &Arc<Self>, directory: &Arc<Directory>, due: Vec<Arc<Partition>>) {
        // `syncfs` also writes the pages of other programs, so it is kept for the case that needs it.
        if due.len() <= MAX_SEPARATE_FSYNCS || !directory.can_sync_jointly() {
            for partition in &due {
                partition.flushes().flush_in_background();
            }
        } else if !directory.has_joint_flush.swap(true, Ordering::AcqRel) {
            let storage = Arc::clone(self);
            let directory = Arc::clone(directory);
            self.flusher.run_in_background(directory.id, move || {
                storage.flush_jointly(&directory, due);
                directory.has_joint_flush.store(false, Ordering::Release);
            });
        }
    }

    fn flush_jointly(&self, directory: &Directory, due: Vec<Arc<Partition>>) {
        let _guard = self.env.fatal().guard("flusher");
        if directory.is_offline() {
            return;
        }

        self.write_back(directory, &due);
        let members = self.begin_joint_flush(directory, due);
        if !self.sync_jointly(directory, members.iter().map(|member| &member.flush)) {
            // Separate fsyncs show which logs are affected.
            for member in &members {
                if !directory.is_offline() {
                    member.partition.flushes().flush_in_background();
                }
            }
            return;
        }

        for Member { partition, flush, point } in members {
            yield_if_due();
            partition.log_mut().flushed_jointly(flush);
            if let Some(point) = point {
                self.flusher.resume_points.lock().push((partition, point));
            }
        }
    }

    /// Has the journaled batches written a few logs at a time, so that the sync finds little to do.
    fn write_back(&self, directory: &Directory, due: &[Arc<Partition>]) {
        let Some(journal) = self.flusher.journal(directory).filter(|_| !self.env.is_simulated()) else { return };
        let interval = WRITEBACK_INTERVAL.min(MAX_WRITEBACK_TIME.div_f64(due.len() as f64));

        for partitions in due.chunks(WRITEBACK_LOGS) {
            if self.flusher.is_stopping() || journal.is_half_full() {
                return;
            }

            let mut pause = Duration::ZERO;
            for partition in partitions {
                let writeback = partition.observe_log().writeback();
                if let Some(start) = writeback {
                    start();
                    pause += interval;
                }
            }
            std::thread::sleep(pause);
        }
    }

    /// Queues a separate flush for each log that can't take part.
    fn begin_joint_flush(&self, directory: &Directory, mut due: Vec<Arc<Partition>>) -> Vec<Member> {
        // The memory for resume points is limited, so the logs that a recovery would scan longest go first.
        due.sort_by_cached_key(|partition| Reverse(partition.log().bytes_since_resume_point()));

        let mut members = Vec::with_capacity(due.len());
        let mut pending_bytes = 0;
        for partition in due {
            yield_if_due();
            let mut log = partition.log_mut();

            let min_bytes =
                if log.has_unsynced_records() { BUSY_RESUME_BYTES } else { self.flusher.min_resume_bytes() };
            let is_due = log.bytes_since_resume_point() >= min_bytes && pending_bytes < MAX_PENDING_BYTES;
            let point = if is_due { partition.resume_points().begin(&log) } else { None };
            pending_bytes += point.as_ref().map_or(0, PendingResumePoint::size);

            let has_moved = partition.directory().id != directory.id;
            let flush = log.begin_joint_flush(point.is_some());
            drop(log);
            match flush {
                Ok(Some(flush)) if !has_moved => members.push(Member { partition, flush, point }),
                _ => partition.flushes().flush_in_background(),
            }
        }
        members
    }

    /// Returns whether the flushes are durable.
    pub(super) fn sync_jointly<'f>(
        &self,
        directory: &Directory,
        flushes: impl Iterator<Item = &'f JointFlush> + Clone,
    ) -> bool {
        self.sync_members(directory, flushes).is_ok() && directory.can_sync_jointly()
    }

    /// The watchdog does not time these calls, because other programs' writes can prolong them. A hung disk also
    /// blocks the next checkpoint, which it does time.
    fn sync_members<'f>(
        &self,
        directory: &Directory,
        flushes: impl Iterator<Item = &'f JointFlush> + Clone,
    ) -> Result<(), LogError> {
        for flush in flushes.clone() {
            yield_if_due();
            flush.write_epochs()?;
        }
        directory.sync_file_system()?;

        // New leader epochs replace the old ones only once they are durable. The renames need a second sync.
        let mut has_renamed = false;
        for flush in flushes {
            yield_if_due();
            has_renamed |= flush.rename_epochs()?;
        }
        if has_renamed { directory.sync_file_system() } else { Ok(()) }
    }

    /// Checkpoints the recovery points and writes the resume points, if any has been flushed since the last call.
    pub(crate) fn write_resume_points(&self, replicas: &Replicas) {
        let points = std::mem::take(&mut *self.flusher.resume_points.lock());
        if points.is_empty() {
            return;
        }

        let partitions = points.iter().map(|(partition, _)| partition);
        if let Err(error) = self.checkpoint_partitions(replicas, Checkpoint::RecoveryPoint, partitions) {
            tracing::error!(%error, "a checkpoint can't be written");
            return;
        }
        for (partition, point) in points {
            partition.resume_points().write(point);
        }
    }

    /// Writes the points of the logs that are closed and checkpointed, for a crash soon after the next start.
    pub(super) fn write_final_resume_points(&self, replicas: &Replicas) {
        if !self.flushes_in_background.load(Ordering::Relaxed) {
            return;
        }

        for partition in replicas.topics().partitions() {
            let point = partition.resume_points().begin(&partition.log());
            if let Some(point) = point {
                partition.resume_points().write(point);
            }
        }
    }
}
