//! The disk space of a cleaning, and the wait of a log whose cleaning did not fit.

use std::sync::Arc;

use milena_types::Offset;

use crate::partition::Partition;
use crate::space::{Reservation, Work};

/// After this time a waiting log is measured again, because its tombstones may have expired, ms.
const MAX_WAIT_MS: u64 = 300_000;

/// The space of one cleaning.
pub(super) struct CleaningSpace {
    reservation: Reservation,
    /// The free bytes when the cleaning began, if they were below the floor.
    below_floor: Option<u64>,
    /// The margin that keeps the producers writing: 1.5 times the floor, if that much was free.
    for_producers: Option<u64>,
}

impl CleaningSpace {
    /// With `shows_wait`, a failed reservation sets the replica's condition.
    pub(super) fn new(partition: &Partition, shows_wait: bool) -> Self {
        let directory = partition.directory();
        let replica = shows_wait.then(|| (Arc::clone(&partition.topic), partition.index));
        let reservation = Reservation::new(Arc::clone(&directory), Work::Compaction, replica);

        let space = directory.free_space();
        let below_floor = space.filter(|it| it.free < it.floor).map(|it| it.free);
        let for_producers =
            space.and_then(|it| Some(it.floor.saturating_add(it.floor / 2)).filter(|bytes| it.free >= *bytes));
        Self { reservation, below_floor, for_producers }
    }

    /// A rewrite that frees at least as much as it takes may use half of any free space. Otherwise a disk below half of
    /// its floor would stay there. One that may free nothing must not stop the producers.
    pub(super) fn reserve(&mut self, bytes: u64, replaced: u64) -> bool {
        let free = self.below_floor.filter(|_| bytes <= replaced / 2);
        let for_producers = self.for_producers.filter(|_| bytes >= replaced);
        self.reservation.set_margin(free.map(|free| free / 2).or(for_producers));
        self.reservation.resize(bytes).is_ok()
    }

    pub(super) fn spend(&mut self, bytes: u64) -> bool {
        self.reservation.spend(bytes).is_ok()
    }

    pub(super) fn is_below_floor(&self) -> bool {
        self.below_floor.is_some()
    }
}

/// A cleaning that has skipped segments.
pub(super) struct SpaceWait {
    /// The cleaned size of the smallest skipped segment.
    pub bytes: u64,
    /// The present size of that segment.
    pub replaced: u64,
    /// The end of the cleanable range.
    pub end: Offset,
    pub since_ms: i64,
}

impl SpaceWait {
    /// Whether another cleaning, which reads the whole log, may get further. Updates the replica's condition.
    pub(super) fn should_retry(&self, partition: &Partition, end: Offset, now_ms: i64) -> bool {
        self.check(partition) || end != self.end || now_ms.abs_diff(self.since_ms) >= MAX_WAIT_MS
    }

    /// Whether the segment fits now. If not, the replica has the condition `AwaitsSpace`.
    pub(super) fn check(&self, partition: &Partition) -> bool {
        CleaningSpace::new(partition, true).reserve(self.bytes, self.replaced)
    }
}

#[cfg(test)]
mod tests {
    use milena_io::SimDisk;
    use milena_types::Condition;

    use super::*;
    use crate::cleaner::manager::CleanerManager;
    use crate::testing::partitions::{settings, topic_on};

    fn leave_free(disk: &SimDisk, bytes: u64) {
        disk.set_capacity("/".as_ref(), disk.used_bytes("/".as_ref()) + bytes);
    }

    #[test]
    fn only_a_rewrite_that_halves_its_segments_goes_below_half_of_the_floor() {
        let disk = Arc::new(SimDisk::new(0));
        let partition = topic_on(&disk, &[&[&[1]]]).topics().partitions().next().cloned().unwrap();
        partition.directory().health.volumes.set_min_free_bytes(1000);
        for (free, bytes, replaced, fits) in [
            (2000, 500, 500, true),
            (2000, 501, 501, false),
            (2000, 1500, 1501, true),
            (2000, 1501, 9000, false),
            (600, 100, 100, true),
            (600, 101, 201, false),
            (400, 200, 400, true),
            (400, 201, 9000, false),
            (0, 0, 9000, true),
        ] {
            leave_free(&disk, free);
            let mut space = CleaningSpace::new(&partition, false);
            assert_eq!(space.reserve(bytes, replaced), fits, "{bytes} of {free}");
            assert_eq!(space.is_below_floor(), free < 1000);
        }
    }

    #[test]
    fn a_log_that_waits_for_space_goes_last_and_only_if_it_may_get_further() {
        let disk = Arc::new(SimDisk::new(0));
        let replicas = topic_on(&disk, &[&[&[1]], &[&[1]]]);
        for partition in replicas.topics().partitions() {
            partition.set_settings(settings(&[("cleanup.policy", "compact")]));
            partition.log_mut().roll(0).unwrap();
        }
        let first = replicas.topics().partitions().next().cloned().unwrap();
        let manager = CleanerManager::default();
        let order = |free, end, now_ms| {
            leave_free(&disk, free);
            manager.wait_for_space(&first, SpaceWait { bytes: 500, replaced: 500, end: Offset(end), since_ms: 0 });
            let chosen = manager.choose(&replicas, now_ms, 1, 0);
            chosen.iter().for_each(|it| manager.release(&it.partition));
            Vec::from_iter(chosen.iter().map(|it| it.partition.index))
        };
        assert_eq!(order(100, 1, 299_999), [1]);
        assert!(first.has_condition(Condition::AwaitsSpace));
        assert_eq!([order(9000, 1, 0), order(100, 0, 0), order(100, 1, 300_000)], [[1, 0]; 3]);
        first.set_settings(settings(&[]));
        assert_eq!(order(100, 1, 0), [1]);
        assert!(!first.has_condition(Condition::AwaitsSpace));
    }
}
