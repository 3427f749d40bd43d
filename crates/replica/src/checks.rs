//! The partitions that the repair thread must check.

use std::collections::BTreeMap;

use milena_metadata::PartitionId;
use milena_types::Offset;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// A part of a log that may be damaged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Check {
    /// The segment that holds this offset.
    Segment(Offset),
    /// This many bytes from an offset on.
    Read(Offset, u64),
}

/// Keeps one check for each partition. A read that still fails reports its own again.
#[derive(Debug, Default)]
pub(crate) struct Checks {
    partitions: Mutex<BTreeMap<PartitionId, Option<Check>>>,
    pub(crate) added: Notify,
}

impl Checks {
    /// Queues a partition. `check` is `None` if its log has recorded the damage already.
    pub(crate) fn add(&self, id: PartitionId, check: Option<Check>) {
        let mut partitions = self.partitions.lock();
        let known = partitions.entry(id).or_default();
        *known = check.or(*known);
        self.added.notify_one();
    }

    pub(crate) fn take(&self) -> BTreeMap<PartitionId, Option<Check>> {
        std::mem::take(&mut self.partitions.lock())
    }
}
