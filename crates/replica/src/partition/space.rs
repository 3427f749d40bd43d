//! Reserves disk space for background work on a replica. No method takes the log's lock.

use std::io;
use std::sync::Arc;

use milena_log::{Log, LogError};
use milena_types::Offset;

use super::Partition;
use crate::directory::Directory;
use crate::floor::Writer;
use crate::space::{NoSpace, Reservation, Work};

impl Partition {
    /// Whether a replica with space should lead instead. The cluster's own topics stay writable in a full directory, so
    /// their coordinators move only at half the floor.
    pub fn lacks_space_to_lead(&self) -> bool {
        let directory = self.directory();
        let is_below_half =
            || directory.last_free_space().is_some_and(|it| it.free < Writer::Follower.margin(it.floor));
        directory.is_full() && (Writer::Producer.to_topic(&self.topic.name) == Writer::Producer || is_below_half())
    }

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

    /// Reserves the space to keep the records from `offset` on in `*.cut` files.
    pub(super) fn reserve_space_to_keep(&self, log: &Log, offset: Offset) -> Result<Reservation, LogError> {
        self.reserve_space(Work::Cut, log.bytes_to_keep(offset)).map_err(|error| LogError::Io {
            operation: "truncating",
            path: log.dir().to_owned(),
            source: io::Error::new(io::ErrorKind::StorageFull, error),
        })
    }

    /// Call when work that may have waited for space is no longer due.
    pub fn end_space_wait(&self, work: Work) {
        self.directory().health.conditions.end_wait(self.id(), work.name());
    }
}
