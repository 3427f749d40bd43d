//! The records that were released without an object, and that a restore needs. They go into the next one.

use std::collections::BTreeMap;
use std::time::Duration;

use milena_metadata::PartitionId;
use milena_replica::partition::{AppendedRange, FULL_OBJECT_BYTES};
use milena_types::{LeaderEpoch, Offset};

/// Limit on the time from an append to the start of its upload.
const MAX_DELAY: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct Backlog {
    /// By their ends, so that the next range of a partition is joined to its last.
    ranges: BTreeMap<(PartitionId, LeaderEpoch, Offset), AppendedRange>,
    bytes: usize,
    /// The time of the oldest append, on the monotonic clock.
    since: Option<Duration>,
}

impl Backlog {
    /// Keeps those of the ranges that a restore needs.
    pub(super) fn add(&mut self, ranges: &[AppendedRange], appended_at: Duration) {
        for range in ranges.iter().filter(|range| range.is_restorable) {
            let key = |offset| (range.partition.id(), range.epoch, offset);
            let earlier = self.ranges.remove(&key(range.offsets.start));
            let mut joined =
                earlier.unwrap_or_else(|| AppendedRange { followers: Vec::new(), bytes: 0, ..range.clone() });
            joined.offsets.end = range.offsets.end;
            joined.bytes += range.bytes;
            self.ranges.insert(key(range.offsets.end), joined);
            self.bytes += range.bytes;
            self.since.get_or_insert(appended_at);
        }
    }

    /// From when on it must not wait for another linger.
    pub(super) fn due(&self, linger: Duration) -> Option<Duration> {
        let since = self.since?;
        Some(if self.bytes >= FULL_OBJECT_BYTES { since } else { since + MAX_DELAY.saturating_sub(linger) })
    }

    pub(super) fn take(&mut self) -> Vec<AppendedRange> {
        std::mem::take(self).ranges.into_values().collect()
    }
}
