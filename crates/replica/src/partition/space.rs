//! Reserves disk space for background work on a replica. No method takes the log's lock.

use std::sync::Arc;

use super::Partition;
use crate::directory::Directory;
use crate::floor::Writer;
use crate::space::{NoSpace, Reservation, Work};

/// The disk space of the partition's replica.
#[derive(Clone, Copy)]
pub struct SpaceView<'a> {
    partition: &'a Partition,
}

impl Partition {
    /// See [`SpaceView`].
    #[inline]
    pub fn space(&self) -> SpaceView<'_> {
        SpaceView { partition: self }
    }
}

impl SpaceView<'_> {
    /// Whether a replica with space should lead instead. The cluster's own topics stay writable in a full directory, so
    /// their coordinators move only at half the floor.
    pub fn lacks_space_to_lead(self) -> bool {
        let directory = self.partition.directory();
        let is_below_half =
            || directory.last_free_space().is_some_and(|it| it.free < Writer::Follower.margin(it.floor));
        directory.is_full()
            && (Writer::Producer.to_topic(&self.partition.topic.name) == Writer::Producer || is_below_half())
    }

    /// Reserves space in the replica's log directory.
    ///
    /// # Errors
    /// If too little would stay free. The replica then has the condition `AwaitsSpace`, until a reservation for this work
    /// succeeds or the wait is [ended](Self::end_wait).
    pub fn reserve(self, work: Work, bytes: u64) -> Result<Reservation, NoSpace> {
        self.reserve_in(&self.partition.directory(), work, bytes)
    }

    pub(super) fn reserve_in(self, directory: &Arc<Directory>, work: Work, bytes: u64) -> Result<Reservation, NoSpace> {
        let replica = (Arc::clone(&self.partition.topic), self.partition.index);
        let mut reservation = Reservation::new(Arc::clone(directory), work, Some(replica));
        reservation.resize(bytes)?;
        self.end_wait(work);
        Ok(reservation)
    }

    /// Call when work that may have waited for space is no longer due.
    pub fn end_wait(self, work: Work) {
        self.partition.directory().health.conditions.end_wait(self.partition.id(), work.name());
    }
}
