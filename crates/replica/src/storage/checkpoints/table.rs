//! The lines of one checkpoint in all directories, and whether the files have them.

use std::sync::Arc;

use milena_log::{Checkpoint, CheckpointOffsets, LogError};
use milena_types::Offset;

use crate::directory::Directory;
use crate::partition::Partition;
use crate::replicas::{Topics, Visit};

#[derive(Default)]
pub(super) struct Table {
    /// By the directory's index.
    pub directories: Vec<DirectoryLines>,
    pub visit: Visit,
    /// The truncated partitions that were read, and wait for the write.
    stale: Vec<Arc<Partition>>,
}

#[derive(Default)]
pub(super) struct DirectoryLines {
    offsets: CheckpointOffsets,
    /// The file may differ from `offsets`.
    needs_write: bool,
    /// The lines that were removed since the last write that succeeded. The file may still have them.
    removed: CheckpointOffsets,
}

impl DirectoryLines {
    pub(super) fn new(offsets: CheckpointOffsets, needs_write: bool) -> Self {
        Self { offsets, needs_write, removed: CheckpointOffsets::default() }
    }

    pub(super) fn offsets(&self) -> &CheckpointOffsets {
        &self.offsets
    }

    pub(super) fn needs_write(&self) -> bool {
        self.needs_write
    }

    pub(super) fn force_write(&mut self) {
        self.needs_write = true;
    }

    /// The offset that the file is known to have.
    pub(super) fn written(&self, topic: &str, index: i32) -> Option<Offset> {
        self.offsets.get(topic, index).filter(|_| !self.needs_write)
    }

    /// Whether the file may have an offset above 0. Offset 0 is equivalent to no line.
    pub(super) fn may_have_offset(&self, topic: &str, index: i32) -> bool {
        let listed = self.offsets.get(topic, index).or_else(|| self.removed.get(topic, index));
        listed.is_some_and(|offset| offset > Offset::ZERO || self.needs_write)
    }

    fn set(&mut self, topic: &str, index: i32, offset: Option<Offset>) {
        let before = match offset {
            Some(offset) => self.offsets.insert(topic, index, offset),
            None => self.offsets.remove(topic, index).inspect(|before| _ = self.removed.insert(topic, index, *before)),
        };
        self.needs_write |= before != offset;
    }

    /// Writes the file if it may differ, unless its directory is offline.
    fn write(&mut self, directory: &Directory, which: Checkpoint) -> Result<(), LogError> {
        if self.needs_write && !directory.is_offline() {
            let _call = directory.calls.begin();
            directory.files.write_checkpoint(which, &self.offsets).inspect_err(|error| directory.note_error(error))?;
            self.needs_write = false;
            self.removed = CheckpointOffsets::default();
        }
        Ok(())
    }
}

impl Table {
    /// Takes the lines of the partition that has this name now, or removes them if there is none.
    pub(super) fn read(&mut self, topics: &Topics, which: Checkpoint, topic: &str, index: i32) {
        match topics.by_name(topic).and_then(|topic| topic.partition(index)) {
            Some(partition) => self.read_hosted(which, partition),
            None => self.directories.iter_mut().for_each(|lines| lines.set(topic, index, None)),
        }
    }

    pub(super) fn read_hosted(&mut self, which: Checkpoint, partition: &Arc<Partition>) {
        // The flag is read before the offsets, so that they are those after the truncation.
        if partition.checkpoints().is_stale(which) {
            self.stale.push(Arc::clone(partition));
        }

        // The partition may have left a directory, or may need no line any more.
        let entries = partition.checkpoints().entries(which);
        for (at, lines) in self.directories.iter_mut().enumerate() {
            let entry = entries.iter().flatten().find(|(directory, _)| directory.index == at);
            lines.set(&partition.topic.name, partition.index, entry.map(|(_, offset)| *offset));
        }
    }

    /// Writes the files that may differ, and returns the first failure.
    pub(super) fn write(&mut self, directories: &[Arc<Directory>], which: Checkpoint) -> Result<(), LogError> {
        let lines = self.directories.iter_mut().zip(directories);
        let results = Vec::from_iter(lines.map(|(lines, directory)| lines.write(directory, which)));

        // A partition may have been read twice. Once it is current, another truncation may make it stale again.
        let mut stale = std::mem::take(&mut self.stale);
        stale.sort_unstable_by_key(|partition| partition.sequence);
        stale.dedup_by_key(|partition| partition.sequence);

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
        results.into_iter().collect()
    }
}

/// Finds out whether a directory still works. The caller holds the checkpoint's table, whose temporary file this uses.
pub(super) fn probe(directory: &Directory, which: Checkpoint) {
    let _call = directory.calls.begin();
    if let Err(error) = directory.files.probe_checkpoint(which) {
        directory.note_error(&error);
    }
}
