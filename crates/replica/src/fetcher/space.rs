//! A replica that a reassignment adds waits for disk space until it has caught up. No other follower does, because that
//! would keep it out of the ISR.

use std::sync::Arc;

use crate::partition::Partition;
use crate::space::{NoSpace, Work};

/// Dropping it ends the waits for space that a follower can have.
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

    /// Spares the leader a response that would be rejected again.
    pub(super) fn before_fetch(&self) -> Result<(), NoSpace> {
        self.rejected.map_or(Ok(()), |bytes| self.partition.reserve_space(Work::Copy, bytes).map(drop))
    }

    /// A replica may be in the ISR unless it `is_behind` the leader's high watermark.
    pub(super) fn before_append(&mut self, bytes: usize, is_behind: bool) -> Result<(), NoSpace> {
        self.is_new &= is_behind;
        self.rejected = self.is_new.then_some(bytes as u64);
        self.before_fetch().inspect(|()| self.rejected = None)
    }
}

impl Drop for SpaceCheck {
    fn drop(&mut self) {
        self.partition.end_space_wait(Work::Copy);
        self.partition.end_space_wait(Work::Cut);
    }
}
