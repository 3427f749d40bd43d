//! Writing the checkpoints of all directories, and keeping deleted topics out of them.

mod lines;
mod vote;

use std::collections::HashMap;
use std::sync::Arc;

use milena_log::{Checkpoint, CheckpointOffsets, LogError};
use milena_protocol::Uuid;
use milena_types::Offset;

use super::deferred::Deferred;
use super::open::Job;
use super::{Directory, Storage};
use crate::partition::{Partition, TopicIdentity};
use crate::replicas::{ActivePartitions, Replicas, Visit};
pub(super) use lines::Lines;

/// The state of each checkpoint, in the order of [`Checkpoint::ALL`].
#[derive(Default)]
pub(super) struct Checkpointed {
    /// The topics that have lines in its files, by name.
    topics: [HashMap<String, TopicLines>; Checkpoint::ALL.len()],
    /// The offsets of each directory, if the last write was a periodic one.
    cached: [Option<(Visit, Vec<CheckpointOffsets>)>; Checkpoint::ALL.len()],
}

/// A topic's lines in one checkpoint.
#[derive(Clone, Copy)]
struct TopicLines {
    /// The topic's id; zero when the lines belong to no known topic.
    id: Uuid,
    /// Some offset is above 0. Offset 0 is equivalent to no line, so a later topic of the same name may inherit it.
    has_offset: bool,
}

/// Records a line of the topic `name`. Lines with different ids under one name count as those of no known topic.
fn note_line(topics: &mut HashMap<String, TopicLines>, name: &str, id: Uuid, has_offset: bool) {
    match topics.get_mut(name) {
        Some(lines) => {
            lines.has_offset |= has_offset;
            lines.id = if lines.id == id { id } else { Uuid::ZERO };
        }
        None => {
            topics.insert(name.to_owned(), TopicLines { id, has_offset });
        }
    }
}

/// Writes one checkpoint file, unless its directory is offline.
fn write_in(directory: &Directory, which: Checkpoint, offsets: &CheckpointOffsets) -> Result<(), LogError> {
    let _call = directory.calls.begin();
    if directory.is_offline() {
        return Ok(());
    }
    directory.files.write_checkpoint(which, offsets).inspect_err(|error| directory.note_error(error))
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

    /// Records which topics have lines in the checkpoints, once the assigned partitions have been located. A
    /// faulty file counts as having a line of an unknown topic, so that it is rewritten.
    pub(super) fn learn_checkpointed(&self, lines: &[Lines], jobs: &[Job]) {
        let mut here: HashMap<(usize, &str, i32), Uuid> = HashMap::new();
        for Job { replica, found_log, .. } in jobs {
            if let Some(found_log) = found_log {
                here.insert((found_log.directory, &replica.topic.name, replica.index), replica.topic.id);
            }
        }

        let mut checkpointed = self.checkpointed.lock();
        for (which, topics) in checkpointed.topics.iter_mut().enumerate() {
            for (at, lines) in lines.iter().enumerate() {
                if lines.faults[which].is_some() {
                    note_line(topics, "", Uuid::ZERO, false);
                }
                for (topic, index, offset) in lines.offsets[which].iter() {
                    let id = here.get(&(at, topic, index)).copied().unwrap_or(Uuid::ZERO);
                    note_line(topics, topic, id, offset > Offset::ZERO);
                }
            }
        }
    }

    /// Writes one kind of checkpoint in every directory, from the partitions' current state. A truncated partition
    /// takes records again once its own directories are written.
    ///
    /// # Errors
    /// The first failure. The other directories are still written.
    pub fn checkpoint(&self, replicas: &Replicas, which: Checkpoint) -> Result<(), LogError> {
        // Held throughout, so that a writer with older offsets can't overwrite newer ones.
        let mut checkpointed = self.checkpointed.lock();
        checkpointed.cached[which as usize] = None;
        self.write_checkpoint(replicas, which, None, &mut checkpointed.topics[which as usize]).map(drop)
    }

    /// As [`checkpoint`](Self::checkpoint), but idle partitions keep their lines from the last call.
    pub(crate) fn update_checkpoint(&self, replicas: &Replicas, which: Checkpoint) -> Result<(), LogError> {
        let mut checkpointed = self.checkpointed.lock();
        let (mut visit, offsets) = checkpointed.cached[which as usize].take().unwrap_or_default();
        // Nothing reports the removal of a deferred replica, so its lines must not be cached.
        let may_cache = self.deferred.list().is_empty();

        let update = replicas.changed_since(&mut visit).map(|changed| (changed, offsets));
        let offsets = self.write_checkpoint(replicas, which, update, &mut checkpointed.topics[which as usize])?;
        checkpointed.cached[which as usize] = may_cache.then_some((visit, offsets));
        Ok(())
    }

    /// Reads all partitions, or only those of the `update` to earlier offsets. Returns the offsets of each directory.
    fn write_checkpoint(
        &self,
        replicas: &Replicas,
        which: Checkpoint,
        update: Option<(ActivePartitions, Vec<CheckpointOffsets>)>,
        listed: &mut HashMap<String, TopicLines>,
    ) -> Result<Vec<CheckpointOffsets>, LogError> {
        let (changed, offsets) = update.unzip();
        let mut offsets = offsets.unwrap_or_else(|| vec![CheckpointOffsets::default(); self.directories.len()]);
        debug_assert_eq!(offsets.len(), self.directories.len(), "each directory has its offsets of {which:?}");

        // A changed partition may have left a directory, or may need no line any more.
        for partition in changed.iter().flat_map(ActivePartitions::iter) {
            for lines in &mut offsets {
                lines.remove(&partition.topic.name, partition.index);
            }
        }

        // A log that waits for space is not open, and keeps the offsets that startup has read.
        let mut topics = HashMap::new();
        for (&(id, index), Deferred { topic, found_log }) in &self.deferred.list() {
            if let Some(log) = found_log
                && let Some(offset) = log.checkpointed(which)
            {
                offsets[log.directory].insert(&topic.name, index, offset);
                note_line(&mut topics, &topic.name, id, offset > Offset::ZERO);
            }
        }

        let mut stale = Vec::new();
        let mut read = |partition: &Arc<Partition>| {
            // The flag is read before the offsets, so that they are those after the truncation.
            if partition.checkpoints().is_stale(which) {
                stale.push(Arc::clone(partition));
            }
            for (directory, offset) in partition.checkpoints().entries(which).into_iter().flatten() {
                offsets[directory.index()].insert(&partition.topic.name, partition.index, offset);
                note_line(&mut topics, &partition.topic.name, partition.topic.id, offset > Offset::ZERO);
            }
        };
        if let Some(changed) = &changed {
            for partition in changed.iter() {
                read(partition);
            }
        } else {
            for partition in replicas.topics().partitions() {
                read(partition);
            }
        }

        let directories = self.directories.iter().zip(&offsets);
        let results: Vec<_> = directories.map(|(directory, offsets)| write_in(directory, which, offsets)).collect();

        // A truncated partition stays stale until its own directory and that of its future replica are written.
        for partition in stale {
            let future = partition.log_move().future().filter(|future| !future.is_dropped());
            match &results[partition.directory().index()] {
                Ok(()) if future.is_some_and(|future| results[future.directory.index()].is_err()) => {}
                Ok(()) => partition.checkpoints().set_stale(which, false),
                Err(error) => partition.resign_if_full(error),
            }
            partition.mirror().confirm_rejoin();
        }

        let result: Result<(), LogError> = results.into_iter().collect();
        if result.is_ok() && changed.is_none() {
            *listed = topics;
        } else {
            // After a failure a file may have the old lines or the new ones, and after an update it has both.
            for (name, lines) in &topics {
                note_line(listed, name, lines.id, lines.has_offset);
            }
        }
        result.map(|()| offsets)
    }

    /// Takes the place of a checkpoint that would not change, so that an idle broker still notices a failed or
    /// hung disk.
    pub(crate) fn probe_checkpoint(&self, which: Checkpoint) {
        let _writers = self.checkpointed.lock();
        for directory in self.online() {
            let _call = directory.calls.begin();
            if let Err(error) = directory.files.probe_checkpoint(which) {
                directory.note_error(&error);
            }
        }
    }

    /// Treats a topic's lines like those of a deleted topic until the next checkpoint. One of its replicas was removed,
    /// and must not inherit its offsets if it is added again.
    pub(super) fn disown_lines(&self, topic: &TopicIdentity) {
        let mut checkpointed = self.checkpointed.lock();
        for topics in &mut checkpointed.topics {
            if let Some(lines) = topics.get_mut(&topic.name) {
                lines.id = Uuid::ZERO;
            }
        }
    }

    /// Rewrites the checkpoints that have lines of deleted topics. A failure is logged, and retried by the next call.
    pub fn forget_deleted(&self, replicas: &Replicas) {
        for (at, which) in Checkpoint::ALL.into_iter().enumerate() {
            let stale = {
                let checkpointed = self.checkpointed.lock();
                let topics = replicas.topics();
                checkpointed.topics[at].values().any(|lines| topics.by_id(lines.id).is_none())
            };
            if stale && let Err(error) = self.checkpoint(replicas, which) {
                tracing::error!(file = which.file_name(), %error, "a checkpoint can't be written");
            }
        }
    }

    /// Call before a partition of `topic` is created: rewrites the checkpoints that have offsets of an earlier topic of
    /// the same name, or of a removed replica.
    ///
    /// # Errors
    /// When one can't be written. The partition must not be created then.
    pub fn forget_earlier(&self, replicas: &Replicas, topic: &TopicIdentity) -> Result<(), LogError> {
        for (at, which) in Checkpoint::ALL.into_iter().enumerate() {
            let lines = self.checkpointed.lock().topics[at].get(&topic.name).copied();
            if lines.is_some_and(|lines| lines.id != topic.id && lines.has_offset) {
                self.checkpoint(replicas, which)?;
            }
        }
        Ok(())
    }
}
