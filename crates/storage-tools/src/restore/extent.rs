//! The part of a partition that its remote segments bring back.

use std::io;
use std::ops::Range;

use milena_remote::layout::SegmentStore;
use milena_remote::lineage::{Lineage, newest};
use milena_remote::rebuild;
use milena_remote::segment::TopicIdPartition;

#[derive(Default)]
pub(crate) struct Extent {
    pub offsets: Range<i64>,
    /// The offsets within them that no segment has.
    pub gaps: Vec<Range<i64>>,
    /// The size and the largest timestamp of each segment, oldest first.
    pub segments: Vec<(u32, i64)>,
    /// The highest of any segment.
    pub leader_epoch: i32,
    /// The producers whose state is restored.
    pub producer_ids: Vec<i64>,
    /// The transactions whose markers were not copied.
    pub open_transactions: usize,
}

impl Extent {
    /// Follows the lineage of the newest segment, as the partition's leader will.
    pub(crate) async fn read(store: &SegmentStore, partition: TopicIdPartition, log_start: i64) -> io::Result<Self> {
        let segments = rebuild::segments(store, &partition).await?;
        let mut extent = Self { offsets: log_start..log_start, ..Self::default() };
        let Some(newest) = newest(&segments) else { return Ok(extent) };
        extent.leader_epoch = newest.epochs.last().map_or(0, |last| last.epoch.0);
        if newest.last_offset.0 < log_start {
            return Ok(extent);
        }
        let state = rebuild::state_after(store, newest).await?;
        for producer in state.producers() {
            extent.producer_ids.push(producer.producer_id);
            extent.open_transactions += usize::from(producer.current_txn_first_offset.is_some());
        }
        let log_start = state.epochs().first().map_or(log_start, |first| first.start_offset.0.max(log_start));
        let lineage = Lineage::new(state.epochs(), state.next_offset());
        for segment in &segments {
            let Some(shared) = lineage.shared(segment).filter(|shared| shared.end.0 > log_start) else { continue };
            if extent.segments.is_empty() {
                extent.offsets.start = shared.start.0.max(log_start);
            } else if shared.start.0 > extent.offsets.end {
                extent.gaps.push(extent.offsets.end..shared.start.0);
            }
            extent.offsets.end = extent.offsets.end.max(shared.end.0);
            extent.segments.push((segment.size, segment.max_timestamp_ms));
        }
        Ok(extent)
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.segments.iter().map(|(size, _)| u64::from(*size)).sum()
    }

    /// The number of segments that retention deletes.
    pub(crate) fn expired(&self, before_ms: Option<i64>, retention_bytes: Option<u64>) -> usize {
        let mut left = self.bytes();
        let expired = self.segments.iter().take_while(|(size, timestamp_ms)| {
            left -= u64::from(*size);
            Some(*timestamp_ms) < before_ms || retention_bytes.is_some_and(|limit| left >= limit)
        });
        expired.count()
    }
}
