//! Which remote segments hold a replica's records. After an unclean election, the store has other records at the same
//! offsets, and only the leader epochs tell them apart.

use std::ops::Range;

use milena_log::EpochEntry;
use milena_types::{LeaderEpoch, Offset};

use crate::segment::RemoteSegment;

/// The leader epochs of a log, from its start to its end.
#[derive(Debug, Clone, Copy)]
pub struct Lineage<'a> {
    epochs: &'a [EpochEntry],
    log_end: Offset,
}

impl<'a> Lineage<'a> {
    /// `epochs` are in ascending order.
    pub fn new(epochs: &'a [EpochEntry], log_end: Offset) -> Self {
        Self { epochs, log_end }
    }

    /// The epochs of one segment.
    pub fn of_segment(segment: &'a RemoteSegment) -> Self {
        Self::new(&segment.epochs, segment.last_offset.saturating_add(1))
    }

    /// The epoch of the record at `offset`.
    pub fn epoch_at(&self, offset: Offset) -> Option<LeaderEpoch> {
        let index = self.epochs.partition_point(|entry| entry.start_offset <= offset).checked_sub(1)?;
        (offset < self.log_end).then_some(self.epochs[index].epoch)
    }

    /// The epoch of the last record.
    pub fn last_epoch(&self) -> Option<LeaderEpoch> {
        self.epoch_at(self.log_end.saturating_add(-1))
    }

    /// The offsets at which `segment` has this log's records. They end before the segment does if the log is shorter or
    /// has diverged, and may begin below the log start.
    pub fn shared(&self, segment: &RemoteSegment) -> Option<Range<Offset>> {
        // Two logs that have an offset in the same epoch are equal up to it (KIP-101).
        let end = segment.epochs.iter().rev().find_map(|entry| {
            let local = self.offsets_of(entry.epoch)?;
            let remote = Lineage::of_segment(segment).offsets_of(entry.epoch)?;
            let end = local.end.min(remote.end);
            (local.start.max(remote.start).max(segment.start_offset) < end).then_some(end)
        })?;
        Some(segment.start_offset..end)
    }

    /// Whether `segment` is [shared](Self::shared) up to its last offset.
    pub fn contains(&self, segment: &RemoteSegment) -> bool {
        self.shared(segment).is_some_and(|shared| shared.end > segment.last_offset)
    }

    fn offsets_of(&self, epoch: LeaderEpoch) -> Option<Range<Offset>> {
        let index = self.epochs.binary_search_by_key(&epoch, |entry| entry.epoch).ok()?;
        let end = self.epochs.get(index + 1).map_or(self.log_end, |next| next.start_offset.min(self.log_end));
        Some(self.epochs[index].start_offset..end)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use milena_protocol::Uuid;
    use milena_types::BrokerId;

    use super::*;
    use crate::segment::{SegmentState, TopicIdPartition};

    pub(crate) fn epochs(entries: &[(i32, i64)]) -> Vec<EpochEntry> {
        let entry = |&(epoch, start)| EpochEntry { epoch: LeaderEpoch(epoch), start_offset: Offset(start) };
        entries.iter().map(entry).collect()
    }

    /// A finished segment with one byte for each offset. A record's timestamp is its offset.
    pub(crate) fn segment(entries: &[(i32, i64)], end: i64) -> RemoteSegment {
        let (epoch, start) = entries[0];
        RemoteSegment {
            partition: TopicIdPartition { topic_id: Uuid::from_bytes([1; 16]), partition: 0, topic: "t".into() },
            id: Uuid::from_bytes(
                ((i128::from(epoch) << 96) | (i128::from(start) << 48) | i128::from(end)).to_be_bytes(),
            ),
            start_offset: Offset(start),
            last_offset: Offset(end - 1),
            max_timestamp_ms: end - 1,
            size: (end - start) as u32,
            epochs: epochs(entries),
            txn_index_empty: true,
            custom_metadata: None,
            state: SegmentState::CopyFinished,
            broker: BrokerId(1),
            event_timestamp_ms: 0,
        }
    }

    #[test]
    fn a_segment_is_shared_up_to_the_last_offset_that_both_have_in_one_epoch() {
        let log = epochs(&[(1, 10), (3, 20), (5, 30), (7, 40)]);
        let lineage = Lineage::new(&log, Offset(40));
        for (case, segment, end) in [
            ("equal", segment(&[(1, 10), (3, 20)], 30), Some(30)),
            ("across the log start", segment(&[(0, 0), (1, 5)], 15), Some(15)),
            ("with empty epochs", segment(&[(1, 10), (2, 20), (3, 20), (4, 25)], 25), Some(25)),
            ("with a boundary that compaction moved", segment(&[(1, 10), (3, 18)], 25), Some(25)),
            ("with a longer epoch", segment(&[(1, 10)], 25), Some(20)),
            ("ending in a foreign epoch", segment(&[(3, 20), (4, 25)], 28), Some(25)),
            ("across the log end", segment(&[(5, 30)], 50), Some(40)),
            ("below the log start", segment(&[(1, 5)], 10), None),
            ("after the divergence", segment(&[(1, 20)], 30), None),
            ("in a foreign epoch", segment(&[(2, 20)], 30), None),
            ("after the log end", segment(&[(7, 40)], 50), None),
        ] {
            assert_eq!(lineage.shared(&segment), end.map(|end| segment.start_offset..Offset(end)), "{case}");
            assert_eq!(lineage.contains(&segment), end == Some(segment.last_offset.0 + 1), "{case}");
        }
    }
}
