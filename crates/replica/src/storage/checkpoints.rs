//! The one writer of the checkpoints. It remembers what each file holds, reads only the partitions that may have changed,
//! and writes only the files that differ. Callers that wait for a write in progress share the next one.
//!
//! Kafka's format has one file for all partitions of a directory, so each write costs time in proportion to their number.
//! Work on many partitions therefore changes them all first, and asks for one checkpoint.

mod lines;
mod table;
mod vote;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use milena_log::{Checkpoint, LogError};
use milena_types::Offset;
use parking_lot::{Mutex, MutexGuard};

use super::Storage;
use super::open::Job;
use crate::directory::Directory;
use crate::partition::Partition;
use crate::replicas::{Changes, Replicas, Topics, Visit};
pub(super) use lines::Lines;
use table::{DirectoryLines, Table};

/// Work that can wait does so for this long for each line of a checkpoint, which bounds the share of time spent on writes.
const DELAY_PER_LINE: Duration = Duration::from_micros(100);

/// The state of each checkpoint, in the order of [`Checkpoint::ALL`].
#[derive(Default)]
pub(super) struct Checkpoints([State; Checkpoint::ALL.len()]);

#[derive(Default)]
struct State {
    /// Held from reading the partitions until the files are written, so that older offsets can't overwrite newer ones.
    table: Mutex<Table>,
    /// The partitions that the next write must include.
    requested: Mutex<Vec<Arc<Partition>>>,
}

impl Storage {
    /// Removes the offsets of the partitions that startup is about to create, because they belong to an earlier log.
    pub(super) fn forget_missing(&self, lines: &mut [Lines], jobs: &[Job]) -> Result<(), LogError> {
        let missing: Vec<_> = jobs.iter().filter(|job| job.found_log.is_none()).map(|job| &job.replica).collect();
        for (directory, lines) in self.directories.iter().zip(lines).filter(|(it, _)| !it.is_offline()) {
            for (which, offsets) in Checkpoint::ALL.into_iter().zip(&mut lines.offsets) {
                let mut has_changed = false;
                for replica in &missing {
                    has_changed |= offsets.remove(&replica.topic.name, replica.index).is_some();
                }

                if has_changed {
                    self.pass_failure(directory.index(), directory.files.write_checkpoint(which, offsets))?;
                }
            }
        }
        Ok(())
    }

    /// Takes over the lines that startup has read. A log that waits for space keeps them until it is opened.
    pub(super) fn learn_checkpoints(&self, lines: Vec<Lines>) {
        for (at, lines) in lines.into_iter().enumerate() {
            for (which, offsets) in Checkpoint::ALL.into_iter().zip(lines.offsets) {
                let mut table = self.table(which);
                table.directories[at] = DirectoryLines::new(offsets, lines.needs_write[which as usize]);
                table.visit = Visit::default();
            }
        }
    }

    fn table(&self, which: Checkpoint) -> MutexGuard<'_, Table> {
        let mut table = self.checkpoints.0[which as usize].table.lock();
        table.directories.resize_with(self.directories.len(), DirectoryLines::default);
        table
    }

    /// Brings a checkpoint up to date with all partitions. A truncated partition takes records again once its own
    /// directories are written.
    ///
    /// # Errors
    /// The first failure. The other directories are still written.
    pub fn checkpoint(&self, replicas: &Replicas, which: Checkpoint) -> Result<(), LogError> {
        let mut table = self.table(which);
        self.read_changes(&mut table, replicas, which);
        table.write(&self.directories, which)
    }

    /// As [`checkpoint`](Self::checkpoint), but only the lines of these partitions need be current.
    pub(crate) fn checkpoint_partitions<'p>(
        &self,
        replicas: &Replicas,
        which: Checkpoint,
        partitions: impl IntoIterator<Item = &'p Arc<Partition>> + Clone,
    ) -> Result<(), LogError> {
        self.request_checkpoint(which, partitions.clone());
        let mut table = self.table(which);
        self.read_requested(&mut table, replicas, which);

        // The writer before may have taken the request, and failed.
        let topics = replicas.topics();
        for partition in partitions {
            table.read(&topics, which, &partition.topic.name, partition.index);
        }
        table.write(&self.directories, which)
    }

    /// Has the next write include these partitions.
    pub(super) fn request_checkpoint<'p>(
        &self,
        which: Checkpoint,
        partitions: impl IntoIterator<Item = &'p Arc<Partition>>,
    ) {
        self.checkpoints.0[which as usize].requested.lock().extend(partitions.into_iter().cloned());
    }

    /// As [`checkpoint`](Self::checkpoint), and [probes](Self::probe_checkpoint) the directories that need no write.
    pub(crate) fn checkpoint_or_probe(&self, replicas: &Replicas, which: Checkpoint) -> Result<(), LogError> {
        let mut table = self.table(which);
        self.read_changes(&mut table, replicas, which);
        for directory in self.online().filter(|it| !table.directories[it.index].needs_write()) {
            table::probe(directory, which);
        }
        table.write(&self.directories, which)
    }

    /// Takes the place of a write, so that a broker without one still notices a failed or hung disk.
    pub(crate) fn probe_checkpoint(&self, which: Checkpoint) {
        let _writers = self.table(which);
        self.online().for_each(|directory| table::probe(directory, which));
    }

    /// Reads all partitions, and writes a checkpoint even if it has not changed. Closing a log does not make it active.
    pub(super) fn rewrite_checkpoint(&self, replicas: &Replicas, which: Checkpoint) -> Result<(), LogError> {
        let mut table = self.table(which);
        table.visit = Visit::default();
        table.directories.iter_mut().for_each(DirectoryLines::force_write);
        self.read_changes(&mut table, replicas, which);
        table.write(&self.directories, which)
    }

    fn read_changes(&self, table: &mut Table, replicas: &Replicas, which: Checkpoint) {
        self.read_requested(table, replicas, which);
        if let Some(Changes { removed, changed }) = replicas.changed_since(&mut table.visit) {
            let topics = replicas.topics();
            for (topic, index) in removed {
                table.read(&topics, which, &topic.name, index);
            }
            for partition in changed.iter() {
                table.read_hosted(which, partition);
            }
            return;
        }

        // A replica is hosted before it stops being deferred, so this order misses none.
        let deferred = self.deferred.with_logs();
        let topics = replicas.topics();
        for (topic, index) in abandoned_lines(table, &topics, &deferred) {
            table.read(&topics, which, &topic, index);
        }
        for partition in topics.partitions() {
            table.read_hosted(which, partition);
        }
    }

    fn read_requested(&self, table: &mut Table, replicas: &Replicas, which: Checkpoint) {
        let requested = std::mem::take(&mut *self.checkpoints.0[which as usize].requested.lock());
        let topics = replicas.topics();
        for partition in requested {
            table.read(&topics, which, &partition.topic.name, partition.index);
        }
    }

    /// The offset that the checkpoint in a partition's directory is known to have.
    pub(crate) fn checkpointed(&self, which: Checkpoint, partition: &Partition) -> Option<Offset> {
        self.table(which).directories[partition.directory().index].written(&partition.topic.name, partition.index)
    }

    /// Whether all checkpoints of a directory have the lines that were last read.
    pub(super) fn is_checkpointed(&self, directory: &Directory) -> bool {
        Checkpoint::ALL.into_iter().all(|which| !self.table(which).directories[directory.index].needs_write())
    }

    /// The lines of a checkpoint, in all directories.
    pub(crate) fn checkpoint_lines(&self, which: Checkpoint) -> usize {
        self.table(which).directories.iter().map(|lines| lines.offsets().count()).sum()
    }

    /// How long work that is not urgent waits after its [request](Self::request_checkpoint), so that more shares the write.
    pub(super) fn checkpoint_delay(&self, which: Checkpoint) -> Duration {
        DELAY_PER_LINE.saturating_mul(self.checkpoint_lines(which).try_into().unwrap_or(u32::MAX))
    }

    /// Call when a replica that was never opened is removed. The next checkpoints drop its lines.
    pub(super) fn forget_unopened(&self) {
        for which in Checkpoint::ALL {
            self.table(which).visit = Visit::default();
        }
    }

    /// Rewrites the checkpoints that are faulty, or have lines of deleted partitions. A failure is logged, and the next
    /// checkpoint retries it.
    pub fn forget_deleted(&self, replicas: &Replicas) {
        for which in Checkpoint::ALL {
            let table = self.table(which);
            let is_due = table.directories.iter().any(DirectoryLines::needs_write)
                || !abandoned_lines(&table, &replicas.topics(), &self.deferred.with_logs()).is_empty();
            drop(table);

            if is_due {
                log_checkpoint_failure(which, &self.checkpoint(replicas, which));
            }
        }
    }

    /// Call before a log is created, in any directory or in the one with the index `only_in`. Rewrites the checkpoints
    /// from which it would inherit the offset of an earlier log.
    ///
    /// # Errors
    /// When one can't be written. The log must not be created then.
    pub(super) fn forget_earlier(
        &self,
        replicas: &Replicas,
        topic: &str,
        index: i32,
        only_in: Option<usize>,
    ) -> Result<(), LogError> {
        for which in Checkpoint::ALL {
            let mut table = self.table(which);
            let mut directories = self.online().filter(|it| only_in.is_none_or(|at| at == it.index));
            if directories.any(|it| table.directories[it.index].may_have_offset(topic, index)) {
                // All changes are read, so that the other partitions of an earlier topic need no write of their own.
                self.read_changes(&mut table, replicas, which);
                table.read(&replicas.topics(), which, topic, index);
                table.write(&self.directories, which)?;
            }
        }
        Ok(())
    }
}

/// For a write that the next one retries.
pub(crate) fn log_checkpoint_failure(which: Checkpoint, written: &Result<(), LogError>) {
    if let Err(error) = written {
        tracing::error!(file = which.file_name(), %error, "a checkpoint can't be written");
    }
}

/// The partitions that have a line, but are neither hosted nor among the `deferred` ones.
fn abandoned_lines(table: &Table, topics: &Topics, deferred: &BTreeSet<(String, i32)>) -> Vec<(String, i32)> {
    let lines = table.directories.iter().flat_map(|lines| lines.offsets().iter());
    let unhosted =
        lines.filter(|(topic, index, _)| topics.by_name(topic).and_then(|it| it.partition(*index)).is_none());
    unhosted.map(|(topic, index, _)| (topic.to_owned(), index)).filter(|it| !deferred.contains(it)).collect()
}
