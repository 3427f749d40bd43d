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

impl Partition {
    /// The checkpoint entries for the log's directory and the future replica's; `None` where there is no entry.
    pub fn checkpointed(&self, which: Checkpoint) -> [Option<(Arc<Directory>, Offset)>; 2] {
        // The directory changes only while the log is locked.
        let log = self.observe_log();
        let here = match which {
            Checkpoint::RecoveryPoint => Some(log.recovery_point()),
            Checkpoint::HighWatermark => Some(self.high_watermark()),
            Checkpoint::LogStart => log.log_start_needs_checkpoint().then(|| log.log_start_offset()),
            Checkpoint::Cleaner => self.cleaned_to(),
        };
        let future = self.future().map(|future| {
            let offset = match which {
                Checkpoint::RecoveryPoint => future.log().recovery_point(),
                Checkpoint::HighWatermark => self.high_watermark().min(future.log().log_end_offset()),
                // After a restart the future replica must not have records that the log has dropped.
                Checkpoint::LogStart => log.log_start_offset(),
                Checkpoint::Cleaner => self.cleaned_to()?,
            };
            Some((Arc::clone(&future.directory), offset))
        });
        [here.map(|offset| (Arc::clone(&self.directory()), offset)), future.flatten()]
    }

    /// Whether a checkpoint still covers truncated offsets. Until it is written, the log is neither appended to nor
    /// truncated again.
    pub(crate) fn is_stale(&self, which: Checkpoint) -> bool {
        self.stale_checkpoints.0.load(Ordering::Acquire) & (1 << which as u8) != 0
    }

    /// Records whether a checkpoint [is stale](Self::is_stale).
    pub(crate) fn set_stale(&self, which: Checkpoint, is_stale: bool) {
        match is_stale {
            true => self.stale_checkpoints.0.fetch_or(1 << which as u8, Ordering::AcqRel),
            false => self.stale_checkpoints.0.fetch_and(!(1 << which as u8), Ordering::AcqRel),
        };
    }

    #[inline]
    pub(super) fn check_checkpoints(&self, log: &Log) -> Result<(), LogError> {
        match self.stale_checkpoints.0.load(Ordering::Acquire) {
            0 => Ok(()),
            _ => Err(LogError::StaleCheckpoint { dir: log.dir().to_owned() }),
        }
    }
}
