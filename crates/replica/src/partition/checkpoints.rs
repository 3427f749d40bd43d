//! A partition's lines in the checkpoints of its log directory.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use milena_log::{Checkpoint, Log, LogError};
use milena_types::Offset;

use super::Partition;
use crate::directory::Directory;

/// A bit for each checkpoint that still covers truncated offsets. Set under the log's lock.
#[derive(Default)]
pub(super) struct StaleCheckpoints(AtomicU8);

/// The partition's lines in the checkpoints.
#[derive(Clone, Copy)]
pub struct CheckpointView<'a> {
    partition: &'a Partition,
    checkpoints: &'a StaleCheckpoints,
}

impl Partition {
    /// See [`CheckpointView`].
    #[inline]
    pub fn checkpoints(&self) -> CheckpointView<'_> {
        CheckpointView { partition: self, checkpoints: &self.checkpoints }
    }
}

impl CheckpointView<'_> {
    /// The checkpoint entries for the log's directory and the future replica's; `None` where there is no entry.
    pub fn entries(self, which: Checkpoint) -> [Option<(Arc<Directory>, Offset)>; 2] {
        let partition = self.partition;
        // The directory changes only while the log is locked.
        let log = partition.observe_log();
        let here = match which {
            Checkpoint::RecoveryPoint => Some(log.recovery_point()),
            Checkpoint::HighWatermark => Some(partition.high_watermark()),
            Checkpoint::LogStart => log.log_start_needs_checkpoint().then(|| log.log_start_offset()),
            Checkpoint::Cleaner => partition.compaction().cleaned_to(),
        };

        let future = partition.log_move().future().map(|future| {
            let offset = match which {
                Checkpoint::RecoveryPoint => future.log().recovery_point(),
                Checkpoint::HighWatermark => partition.high_watermark().min(future.log().log_end_offset()),
                // After a restart the future replica must not have records that the log has dropped.
                Checkpoint::LogStart => log.log_start_offset(),
                Checkpoint::Cleaner => partition.compaction().cleaned_to()?,
            };
            Some((Arc::clone(&future.directory), offset))
        });

        [here.map(|offset| (Arc::clone(&partition.directory()), offset)), future.flatten()]
    }

    /// Whether a checkpoint still covers truncated offsets. Until it is written, the log is neither appended to nor
    /// truncated again.
    pub(crate) fn is_stale(self, which: Checkpoint) -> bool {
        self.checkpoints.0.load(Ordering::Acquire) & (1 << which as u8) != 0
    }

    /// Records whether a checkpoint [is stale](Self::is_stale).
    pub(crate) fn set_stale(self, which: Checkpoint, is_stale: bool) {
        let bit = 1 << which as u8;
        if is_stale {
            self.checkpoints.0.fetch_or(bit, Ordering::AcqRel);
        } else {
            self.checkpoints.0.fetch_and(!bit, Ordering::AcqRel);
        }
    }

    /// Whether no checkpoint [is stale](Self::is_stale).
    #[inline]
    pub(crate) fn is_current(self) -> bool {
        self.checkpoints.0.load(Ordering::Acquire) == 0
    }

    /// Fails while any checkpoint [is stale](Self::is_stale).
    #[inline]
    pub(super) fn check_current(self, log: &Log) -> Result<(), LogError> {
        if self.is_current() { Ok(()) } else { Err(LogError::StaleCheckpoint { dir: log.dir().to_owned() }) }
    }
}
