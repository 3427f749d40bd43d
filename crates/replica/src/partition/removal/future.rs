//! Truncates a future replica. No acknowledgement rests on its copies, so they are dropped.

use milena_log::{Checkpoint, Log, LogError};
use milena_types::Offset;

use crate::partition::{FutureReplica, MoveView};

impl FutureReplica {
    /// Follows a change of the locked source. After a failure the log takes no more records, so the move stalls.
    pub(super) fn rewind_to(&self, end: Offset) {
        if let Err(error) = self.log_mut().truncate_to(end) {
            tracing::error!(%error, "a future replica can't be truncated");
            self.directory.note_error(&error);
        }
    }

    /// Restarts its locked `log` at the first local offset of `source`, if it has no record from there on.
    pub(in crate::partition) fn skip_deleted(&self, log: &mut Log, source: &Log) -> Result<(), LogError> {
        let start = source.local_log_start_offset();
        let lacks_remote_state = source.log_start_offset() < start && log.size() == 0;
        if log.log_end_offset() < start || lacks_remote_state {
            log.restart_at_local_start(source).inspect_err(|error| self.directory.note_error(error))?;
        }
        Ok(())
    }
}

impl MoveView<'_> {
    /// Makes a future replica copy the log again from `offset` on. Returns the checkpoint to write then.
    pub(crate) fn rewind_future(self, offset: Offset) -> Option<Checkpoint> {
        let _log = self.partition.log();
        let future = self.future()?;
        future.discard_chunk();
        future.rewind_to(offset);
        Some(Checkpoint::RecoveryPoint)
    }

    /// Truncates a future replica that startup has found to a prefix of the log.
    pub(crate) fn align_future(self, future: &FutureReplica) -> Result<(), LogError> {
        let source = self.partition.log();
        future.log_mut().truncate_to_common_epoch(&source)
    }
}
