//! Background work reserves its disk space before it writes, and waits if too little would stay free. A reservation
//! binds only other background work, so it is checked again before each write.

use std::sync::Arc;

use crate::directory::Directory;
use crate::topic::TopicIdentity;

/// A kind of work that can wait.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Work {
    /// Restores damaged records.
    Repair,
    /// Fills a replica that a reassignment adds.
    Copy,
    /// Copies a log to another log directory.
    Move,
    /// Copies a tail to a `*.cut` file before its truncation.
    Cut,
    /// Rewrites the segments of a compacted log.
    Compaction,
}

impl Work {
    /// The bytes that this work must leave free.
    fn margin(self, floor: u64) -> u64 {
        match self {
            Self::Repair | Self::Copy | Self::Move => floor.saturating_mul(4),
            // The truncation returns the space at once, and the replica fetches nothing until then.
            Self::Cut => floor,
            Self::Compaction => floor / 2,
        }
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Repair => "a repair",
            Self::Copy => "a new replica",
            Self::Move => "a move",
            Self::Cut => "a *.cut file",
            Self::Compaction => "compaction",
        }
    }
}

/// Work has to wait for disk space.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{} needs {bytes} bytes and must leave {margin} free, but {available} are available", .work.name())]
pub struct NoSpace {
    work: Work,
    bytes: u64,
    margin: u64,
    /// Free, and not reserved for other work.
    available: u64,
}

/// The space that some work has yet to write. Dropping it releases the space.
pub struct Reservation {
    directory: Arc<Directory>,
    work: Work,
    /// The replica that shows a wait as its condition.
    replica: Option<(Arc<TopicIdentity>, i32)>,
    /// Replaces the margin of the work.
    margin: Option<u64>,
    device: u64,
    bytes: u64,
}

impl Reservation {
    /// Reserves nothing yet.
    pub(crate) fn new(directory: Arc<Directory>, work: Work, replica: Option<(Arc<TopicIdentity>, i32)>) -> Self {
        directory.expire_free_space();
        Self { directory, work, replica, margin: None, device: 0, bytes: 0 }
    }

    /// Has the work leave `bytes` free, whatever its kind would.
    pub(crate) fn set_margin(&mut self, bytes: Option<u64>) {
        self.margin = bytes;
    }

    /// Call before writing `bytes`, which may exceed the reservation.
    ///
    /// # Errors
    /// If the rest of the work no longer fits. The caller then removes its partial files, and drops the reservation.
    pub fn spend(&mut self, bytes: u64) -> Result<(), NoSpace> {
        self.resize(self.bytes.max(bytes))?;
        self.release(self.bytes.min(bytes));
        Ok(())
    }

    /// Sets the bytes that remain to be written, and checks that they fit.
    pub(crate) fn resize(&mut self, bytes: u64) -> Result<(), NoSpace> {
        let mut resized = self.try_resize(bytes);
        if resized.is_err() {
            // The estimate lacks the space that was freed since the reading, so retry with a new one.
            self.directory.expire_free_space();
            resized = self.try_resize(bytes);
        }

        if let (Err(error), Some((topic, index))) = (&resized, &self.replica) {
            let detail = format!("{error} in {}", self.directory.absolute_path().display());
            if self.directory.health.conditions.set_wait(topic, *index, self.work.name(), detail.clone()) {
                tracing::warn!(partition = %format_args!("{}-{index}", topic.name), "waiting for disk space: {detail}");
            }
        }
        resized
    }

    fn try_resize(&mut self, bytes: u64) -> Result<(), NoSpace> {
        // Without a floor or a known size, all work fits and nothing is reserved.
        let space = if bytes > 0 { self.directory.free_space() } else { None };
        let Some(space) = space else {
            self.release(self.bytes);
            return Ok(());
        };

        if self.bytes == 0 {
            self.device = space.device;
        }

        let margin = self.margin.unwrap_or(self.work.margin(space.floor));
        let no_space =
            |others| NoSpace { work: self.work, bytes, margin, available: space.free.saturating_sub(others) };
        let limit = space.free.saturating_sub(margin);
        self.directory.health.volumes.reserve(self.device, self.bytes, bytes, limit).map_err(no_space)?;
        self.bytes = bytes;
        Ok(())
    }

    fn release(&mut self, bytes: u64) {
        debug_assert!(bytes <= self.bytes, "{bytes} bytes are released from a reservation of {}", self.bytes);
        self.directory.health.volumes.release(self.device, bytes);
        self.bytes -= bytes;
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.release(self.bytes);
    }
}
