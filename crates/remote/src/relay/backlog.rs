//! The records that a restore needs and that no object has: those that went without one, and those of failed uploads.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use milena_metadata::PartitionId;
use milena_replica::partition::{AppendedRange, FULL_OBJECT_BYTES};
use milena_types::{LeaderEpoch, Offset};

/// Limit on the time from an append, or from a failure, to the start of an upload.
const MAX_DELAY: Duration = Duration::from_secs(5);
/// Limit while the store fails, which is 1 GiB of records. Older ones are left to the copies of their segments.
const MAX_OBJECTS: usize = 256;

/// Future objects, oldest first. It has offsets, and no records.
pub(super) struct Backlog {
    objects: VecDeque<Planned>,
    /// `milena.relay.buffer.bytes`. A larger range can never be uploaded.
    max_range_bytes: usize,
}

struct Planned {
    /// By their ends, so that the next range of a partition is joined to its last.
    ranges: BTreeMap<(PartitionId, LeaderEpoch, Offset), AppendedRange>,
    bytes: usize,
    /// The time of its first range, on the monotonic clock.
    since: Duration,
}

impl Backlog {
    pub(super) fn new(max_range_bytes: usize) -> Self {
        Self { objects: VecDeque::new(), max_range_bytes }
    }

    /// Keeps those of the ranges that a restore needs.
    pub(super) fn add(&mut self, ranges: &[AppendedRange], since: Duration) {
        for range in ranges.iter().filter(|range| range.is_restorable) {
            if range.bytes > self.max_range_bytes {
                give_up(range);
                continue;
            }

            let with_room = self.objects.pop_back_if(|last| last.bytes + range.bytes <= FULL_OBJECT_BYTES);
            let mut object = with_room.unwrap_or(Planned { ranges: BTreeMap::new(), bytes: 0, since });
            object.add(range);
            self.objects.push_back(object);
        }

        let excess = self.objects.len().saturating_sub(MAX_OBJECTS);
        self.objects.drain(..excess).for_each(|object| object.ranges.values().for_each(give_up));
    }

    /// When the oldest object must be uploaded, on the monotonic clock.
    pub(super) fn due(&self) -> Option<Duration> {
        let oldest = self.objects.front()?;
        let is_full = self.objects.len() > 1 || oldest.bytes >= FULL_OBJECT_BYTES;
        Some(if is_full { oldest.since } else { oldest.since + MAX_DELAY })
    }

    /// The ranges of the oldest object.
    pub(super) fn take(&mut self) -> Option<Vec<AppendedRange>> {
        Some(self.objects.pop_front()?.ranges.into_values().collect())
    }

    /// All ranges, if they are few enough to join an object that followers wait for.
    pub(super) fn take_remainder(&mut self) -> Vec<AppendedRange> {
        let is_small = self.objects.len() == 1 && self.objects[0].bytes < FULL_OBJECT_BYTES;
        if is_small { self.take().unwrap_or_default() } else { Vec::new() }
    }
}

impl Planned {
    fn add(&mut self, range: &AppendedRange) {
        let key = |offset| (range.partition.id(), range.epoch, offset);
        let earlier = self.ranges.remove(&key(range.offsets.start));
        let mut joined = earlier.unwrap_or_else(|| AppendedRange { followers: Vec::new(), bytes: 0, ..range.clone() });
        joined.offsets.end = range.offsets.end;
        joined.bytes += range.bytes;

        self.ranges.insert(key(range.offsets.end), joined);
        self.bytes += range.bytes;
    }
}

/// The leader then rolls the segment, so that the ordinary copy has the records.
fn give_up(range: &AppendedRange) {
    range.partition.relay().note_gap(range.offsets.end);
}
