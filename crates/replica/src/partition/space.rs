//! Reserves disk space for background work on a replica. No method takes the log's lock.

use std::sync::Arc;

use super::Partition;
use crate::directory::Directory;
use crate::space::{NoSpace, Reservation, Work};

impl Partition {
    /// Reserves space in the replica's log directory.
    ///
    /// # Errors
    /// If too little would stay free. The replica then has the condition `AwaitsSpace`, until a reservation for this work
    /// succeeds or the wait is [ended](Self::end_space_wait).
    pub fn reserve_space(&self, work: Work, bytes: u64) -> Result<Reservation, NoSpace> {
        self.reserve_space_in(&self.directory(), work, bytes)
    }

    pub(super) fn reserve_space_in(
        &self,
        directory: &Arc<Directory>,
        work: Work,
        bytes: u64,
    ) -> Result<Reservation, NoSpace> {
        let replica = (Arc::clone(&self.topic), self.index);
        let mut reservation = Reservation::new(Arc::clone(directory), work, Some(replica));
        reservation.resize(bytes)?;
        self.end_space_wait(work);
        Ok(reservation)
    }

    /// Call when work that may have waited for space is no longer due.
    pub fn end_space_wait(&self, work: Work) {
        self.directory().health.conditions.end_wait(self.id(), work.name());
    }
}
