//! A replica that a reassignment adds waits for disk space until it has caught up. Other followers append down to half
//! the floor, because a wait keeps them out of the ISR.

use std::sync::Arc;

use crate::floor::Writer;
use crate::partition::Partition;
use crate::partition::follower::{FetchPosition, Fetched, FollowerError};
use crate::space::{NoSpace, Work};

/// A follower's checks for disk space. Dropping them ends the follower's waits for space.
pub(super) struct SpaceCheck {
    partition: Arc<Partition>,
    is_new: bool,
    /// The size of the last response, if it did not fit.
    rejected: Option<u64>,
}

impl SpaceCheck {
    pub(super) fn new(partition: &Arc<Partition>, is_new: bool) -> Self {
        Self { partition: Arc::clone(partition), is_new, rejected: None }
    }

    /// Fails while the last rejected response would not fit, so that the leader does not send it in vain.
    pub(super) fn before_fetch(&self) -> Result<(), NoSpace> {
        let Some(bytes) = self.rejected else { return Ok(()) };
        self.partition.space().reserve(Work::Copy, bytes).map(drop)
    }

    /// A replica may be in the ISR unless it `is_behind` the leader's high watermark.
    pub(super) fn before_append(&mut self, bytes: usize, is_behind: bool) -> Result<(), NoSpace> {
        self.is_new &= is_behind;
        self.rejected = self.is_new.then_some(bytes as u64);
        self.before_fetch()?;
        self.rejected = None;
        Ok(())
    }

    /// Appends a response as [`Partition::append_as_follower`] does, if it fits. Otherwise the replica takes only the leading
    /// markers, so that transactions end, and the offsets, so that deleted records free their space.
    pub(super) fn append(
        &self,
        from: &FetchPosition,
        fetched: &Fetched<'_>,
        now_ms: i64,
    ) -> Result<(FetchPosition, bool), FollowerError> {
        let partition = &self.partition;
        let check = |writer, bytes: &[u8]| match bytes.len() {
            0 => Ok(()),
            bytes => partition.directory().check_space(writer, &partition.topic.name, bytes),
        };
        let Err(error) = check(Writer::Follower, fetched.batches.bytes()) else {
            return partition.append_as_follower(from, fetched, now_ms);
        };

        let batches = fetched.batches.leading_markers();
        let committed = fetched.high_watermark.min(from.offset);
        let moves_offsets = committed > partition.high_watermark() || fetched.log_start.min(committed) > from.log_start;
        // An empty append may clear the condition for a moment.
        if (moves_offsets || !batches.is_empty()) && check(Writer::Cluster, batches.bytes()).is_ok() {
            let next = partition.append_as_follower(from, &Fetched { batches, ..*fetched }, now_ms)?;
            if !batches.is_empty() {
                return Ok(next);
            }
        }

        partition.resign_if_full(&error);
        Err(error.into())
    }
}

impl Drop for SpaceCheck {
    fn drop(&mut self) {
        self.partition.space().end_wait(Work::Copy);
        self.partition.space().end_wait(Work::Cut);
    }
}
