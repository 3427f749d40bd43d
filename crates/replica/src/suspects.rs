//! The partitions that the repair thread must look at.

use std::collections::BTreeMap;

use milena_metadata::PartitionId;
use milena_types::Offset;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// A part of a log that may be damaged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Suspicion {
    /// The segment that holds this offset.
    Segment(Offset),
    /// This many bytes from an offset on.
    Read(Offset, u64),
}

/// Keeps one suspicion for each partition. A read that still fails reports its own again.
#[derive(Debug, Default)]
pub(crate) struct Suspects {
    partitions: Mutex<BTreeMap<PartitionId, Option<Suspicion>>>,
    pub(crate) added: Notify,
}

impl Suspects {
    /// Without a suspicion, the partition's log has recorded its damage already.
    pub(crate) fn add(&self, id: PartitionId, suspicion: Option<Suspicion>) {
        let mut partitions = self.partitions.lock();
        let known = partitions.entry(id).or_default();
        *known = suspicion.or(*known);
        self.added.notify_one();
    }

    pub(crate) fn take(&self) -> BTreeMap<PartitionId, Option<Suspicion>> {
        std::mem::take(&mut self.partitions.lock())
    }
}
