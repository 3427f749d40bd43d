//! Reads a directory's checkpoints at startup, and replaces the offsets that its other files [outvote](super::vote).

use milena_log::{Checkpoint, CheckpointOffsets};
use milena_types::Offset;

use super::vote::Votes;
use crate::directory::Directory;

/// A directory's checkpoints. The arrays are in the order of [`Checkpoint::ALL`].
#[derive(Default)]
pub(in crate::storage) struct Lines {
    pub(super) offsets: [CheckpointOffsets; Checkpoint::ALL.len()],
    /// Why a file must be rewritten.
    pub(super) faults: [Option<String>; Checkpoint::ALL.len()],
    doubtful_log_starts: CheckpointOffsets,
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
            read.inspect_err(|error| lines.faults[which as usize] = Some(error.to_string())).unwrap_or_default()
        });
        for which in Checkpoint::ALL {
            lines.vote(directory, which, &stored[which as usize], &stored[Checkpoint::RecoveryPoint as usize]);
        }
        lines
    }

    fn vote(
        &mut self,
        directory: &Directory,
        which: Checkpoint,
        stored: &CheckpointOffsets,
        recovery_points: &CheckpointOffsets,
    ) {
        let copies = directory.files.read_checkpoint_copy(which);
        let is_clean = directory.clean().is_some();
        self.offsets[which as usize].clone_from(stored);
        let only_copied = copies.iter().flat_map(CheckpointOffsets::iter).filter(|it| stored.get(it.0, it.1).is_none());
        for (topic, index, checkpoint) in stored.iter().chain(only_copied.map(|it| (it.0, it.1, Offset::ZERO))) {
            let copy = copies.as_ref().map(|copies| copies.get(topic, index).unwrap_or(Offset::ZERO));
            if copy == Some(checkpoint) {
                continue;
            }
            let bound = match which {
                Checkpoint::LogStart => directory.files.first_epoch_offset(topic, index),
                _ => recovery_points.get(topic, index),
            };
            let votes = Votes { checkpoint, copy, bound, is_clean };
            let confirmed = votes.confirmed(which);
            if confirmed == checkpoint {
                continue;
            }
            self.offsets[which as usize].insert(topic, index, confirmed);
            self.faults[which as usize].get_or_insert_with(|| {
                format!("{topic}-{index} has {checkpoint}, and other files confirm {confirmed}")
            });
            if which == Checkpoint::LogStart && votes.may_precede_epochs() {
                self.doubtful_log_starts.insert(topic, index, checkpoint);
            }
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

    /// A higher log start offset than the confirmed one, which [may be right](Votes::may_precede_epochs).
    pub(in crate::storage) fn doubtful_log_start(&self, topic: &str, index: i32) -> Option<Offset> {
        self.doubtful_log_starts.get(topic, index)
    }
}
