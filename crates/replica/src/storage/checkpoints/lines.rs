//! Reads a directory's checkpoints at startup, and replaces the offsets that its other files [outvote](super::vote).

use milena_log::{Checkpoint, CheckpointOffsets};
use milena_types::Offset;

use super::vote::{Votes, are_copies_outdated};
use crate::directory::Directory;

/// A directory's checkpoints. The arrays are in the order of [`Checkpoint::ALL`].
#[derive(Default)]
pub(in crate::storage) struct Lines {
    pub(super) offsets: [CheckpointOffsets; Checkpoint::ALL.len()],
    /// Whether a file or its copy differs from the offsets.
    pub(super) needs_write: [bool; Checkpoint::ALL.len()],
    /// Why a file is wrong.
    faults: [Option<String>; Checkpoint::ALL.len()],
    doubtful_log_starts: CheckpointOffsets,
}

/// A checkpoint and its copy, as they are on disk.
struct Stored {
    checkpoint: CheckpointOffsets,
    copy: Option<CheckpointOffsets>,
}

impl Stored {
    /// The partitions that have a line in either file.
    fn partitions(&self) -> impl Iterator<Item = (&str, i32)> {
        let copied = self.copy.iter().flat_map(CheckpointOffsets::iter);
        let only_copied = copied.filter(|(topic, index, _)| self.checkpoint.get(topic, *index).is_none());
        self.checkpoint.iter().chain(only_copied).map(|(topic, index, _)| (topic, index))
    }

    fn offsets(&self, topic: &str, index: i32) -> (Offset, Option<Offset>) {
        let offset = |file: &CheckpointOffsets| file.get(topic, index).unwrap_or(Offset::ZERO);
        (offset(&self.checkpoint), self.copy.as_ref().map(offset))
    }
}

impl Lines {
    /// An unreadable checkpoint counts as empty, as do those of an offline directory.
    pub(in crate::storage) fn read(directory: &Directory) -> Self {
        let mut lines = Self::default();
        if directory.is_offline() {
            return lines;
        }

        let stored = Checkpoint::ALL.map(|which| {
            let read = directory.files.read_checkpoint(which);
            lines.faults[which as usize] = read.as_ref().err().map(ToString::to_string);
            Stored { checkpoint: read.unwrap_or_default(), copy: directory.files.read_checkpoint_copy(which) }
        });

        // A vote needs the other checkpoints too, so all are read first.
        for which in Checkpoint::ALL {
            lines.vote(directory, which, &stored);

            let Stored { checkpoint, copy } = &stored[which as usize];
            let is_copied = copy.as_ref().map_or(checkpoint.count() == 0, |copy| copy == checkpoint);
            lines.needs_write[which as usize] = lines.faults[which as usize].is_some() || !is_copied;
        }
        lines
    }

    /// Takes the offsets of one checkpoint as far as the other files confirm them, and records the first fault.
    fn vote(&mut self, directory: &Directory, which: Checkpoint, files: &[Stored; Checkpoint::ALL.len()]) {
        let stored = &files[which as usize];
        let is_clean = directory.clean().is_some();
        self.offsets[which as usize].clone_from(&stored.checkpoint);
        if stored.copy.as_ref() == Some(&stored.checkpoint) {
            return;
        }

        for (topic, index) in stored.partitions() {
            let (checkpoint, copy) = stored.offsets(topic, index);
            if copy == Some(checkpoint) {
                continue;
            }

            let copy = copy.filter(|_| !are_copies_outdated(|which| files[which as usize].offsets(topic, index)));
            let bound = match which {
                Checkpoint::LogStart => directory.files.first_epoch_offset(topic, index),
                _ => files[Checkpoint::RecoveryPoint as usize].checkpoint.get(topic, index),
            };
            let votes = Votes { checkpoint, copy, bound, is_clean };
            if which == Checkpoint::LogStart && votes.is_doubtful() {
                self.doubtful_log_starts.insert(topic, index, checkpoint);
            }

            let confirmed = votes.confirmed(which);
            if confirmed == checkpoint {
                continue;
            }
            self.offsets[which as usize].insert(topic, index, confirmed);
            self.faults[which as usize].get_or_insert_with(|| {
                format!("{topic}-{index} has {checkpoint}, and other files confirm {confirmed}")
            });
        }
    }

    /// Logs the first fault of each file.
    pub(in crate::storage) fn log_faults(&self, directory: &Directory) {
        for (which, fault) in Checkpoint::ALL.into_iter().zip(&self.faults) {
            if let Some(reason) = fault {
                let file = directory.path().join(which.file_name());
                tracing::warn!(file = %file.display(), reason, "a checkpoint can't be read or confirmed; it is rewritten");
            }
        }
    }

    /// The offset of a partition.
    pub(in crate::storage) fn get(&self, which: Checkpoint, topic: &str, index: i32) -> Option<Offset> {
        self.offsets[which as usize].get(topic, index)
    }

    /// Whether the log start offset [is doubtful](Votes::is_doubtful).
    pub(in crate::storage) fn has_doubtful_start(&self, topic: &str, index: i32) -> bool {
        self.doubtful_log_starts.get(topic, index).is_some()
    }
}
