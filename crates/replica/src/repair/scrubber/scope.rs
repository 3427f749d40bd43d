//! The part of a log that one pass reads. It leaves out the segments that retention is about to delete, and the recent
//! records: their checksums were verified on arrival, and a read would only reach the page cache.

use milena_types::Offset;

use crate::partition::Partition;

/// Logs up to this size are read whole, which takes a second at the default rate.
const SMALL_BYTES: u64 = 4 << 20;
/// Segments that retention is expected to delete within this time are left out.
const SOON_MS: i64 = 60_000;

pub(super) struct Scope {
    pub start: Offset,
    /// The log end when the pass has reached the log, which may grow faster than it is read.
    end: Offset,
    /// The size of a log that need not be read whole.
    size: Option<u64>,
}

impl Scope {
    /// May block on disk I/O.
    pub(super) fn of(partition: &Partition, now_ms: i64) -> Self {
        let log = partition.observe_log();
        let end = log.log_end_offset();
        // A log with replication factor 1 is read whole, because its next pass is a day away.
        let size = Some(log.size())
            .filter(|size| *size > SMALL_BYTES && partition.repair().has_peers() && !partition.repair().has_damage());
        let view = size.map(|_| log.view_of_all());
        let growth = log.expected_growth(now_ms, SOON_MS);
        drop(log);

        let start =
            view.and_then(|view| view.expected_start(growth, partition.high_watermark(), now_ms + SOON_MS).ok());
        Self { start: start.unwrap_or(Offset::ZERO), end, size }
    }

    /// Whether the pass goes on at this offset.
    pub(super) fn includes(&self, partition: &Partition, offset: Offset) -> bool {
        let is_recent = || partition.is_recent(offset.max(partition.local_log_start_offset()));
        offset < self.end && (self.size.is_none() || !is_recent())
    }

    pub(super) fn skipped_bytes(&self, read: u64) -> u64 {
        self.size.map_or(0, |size| size.saturating_sub(read))
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;
    use std::sync::Arc;

    use milena_records::BatchBuilder;

    use super::*;
    use crate::testing::partitions::{EPOCH, led_by, partition_of, settings};

    const HOUR_MS: i64 = 3_600_000;

    /// A log with one record of 1 MB in each segment. Record N is from hour N.
    fn log_of(segments: i64, retention: (&'static str, &'static str), replicas: &[i32]) -> Arc<Partition> {
        let partition = partition_of("t", 1, 0);
        partition.set_settings(settings(&[("segment.bytes", "1048576"), retention]));
        for hour in 0..segments {
            let mut builder = BatchBuilder::new();
            builder.push(hour * HOUR_MS, None, Some(&vec![0; 1_000_000]), &[]);
            partition.append_as_leader(&mut [&mut builder.build().unwrap()], &[], hour * HOUR_MS).unwrap();
            // The last two stay recent.
            if hour < segments - 1 {
                partition.age_recent();
            }
        }
        partition.apply_leadership(&led_by(1, EPOCH, replicas)).unwrap();
        partition
    }

    fn read_offsets(partition: &Partition, now_ms: i64) -> Range<i64> {
        let scope = Scope::of(partition, now_ms);
        scope.start.0..(scope.start.0..99).find(|offset| !scope.includes(partition, Offset(*offset))).unwrap()
    }

    #[test]
    fn a_large_replicated_log_is_read_between_its_expiring_and_its_recent_records() {
        const TEN_HOURS: (&str, &str) = ("retention.ms", "36000000");
        const TEN_MB: (&str, &str) = ("retention.bytes", "10000000");
        for (segments, retention, replicas, now_ms, expected) in [
            (8, ("retention.ms", "-1"), &[1, 2][..], 7 * HOUR_MS, 0..6),
            (8, TEN_HOURS, &[1, 2], 11 * HOUR_MS - 61_000, 1..6),
            (8, TEN_HOURS, &[1, 2], 11 * HOUR_MS - 59_000, 2..6),
            (8, TEN_HOURS, &[1, 2], 99 * HOUR_MS, 7..7),
            (8, TEN_MB, &[1, 2], 7 * HOUR_MS + 20_000, 1..6),
            (8, TEN_MB, &[1, 2], 8 * HOUR_MS, 0..6),
            (8, TEN_HOURS, &[1], 99 * HOUR_MS, 0..8),
            (4, TEN_HOURS, &[1, 2], 99 * HOUR_MS, 0..4),
        ] {
            let partition = log_of(segments, retention, replicas);
            assert_eq!(read_offsets(&partition, now_ms), expected, "{segments} {retention:?} {now_ms}");
        }
    }

    #[test]
    fn a_later_pass_reads_the_recent_records_and_a_damaged_log_is_read_whole() {
        let partition = log_of(8, ("retention.bytes", "5000000"), &[1, 2]);
        (0..2).for_each(|_| partition.age_recent());
        assert_eq!(read_offsets(&partition, 9 * HOUR_MS), 3..8);
        partition.compaction().mark_stale(Offset(1)).unwrap();
        assert_eq!(read_offsets(&partition, 9 * HOUR_MS), 0..8);
    }
}
