//! Finds the log directories that are much slower than those of the other replicas, and sets the condition `SlowDisk`.
//!
//! A sample counts against a directory if one of its replicas [has the slowest disk](super::Replica::has_slowest_disk),
//! and otherwise in its favour. The directory is slow when the balance reaches 10 s, and has recovered at zero.

use std::collections::BTreeSet;
use std::time::Duration;

use milena_metadata::PartitionId;
use milena_replica::directory::SLOW_SYNC;
use milena_types::Condition;

use super::Withdrawal;
use crate::failover::syncs_appends;

const SLOW_FOR: Duration = Duration::from_secs(10);

/// The evidence on one directory.
#[derive(Default, Clone, Copy)]
struct Verdict {
    balance: Duration,
    is_slow: bool,
}

impl Verdict {
    fn count(&mut self, is_slowest: bool, interval: Duration) {
        self.balance =
            if is_slowest { SLOW_FOR.min(self.balance + interval) } else { self.balance.saturating_sub(interval) };
        self.is_slow = self.balance == SLOW_FOR || (self.is_slow && !self.balance.is_zero());
    }
}

#[derive(Default)]
pub(super) struct SlowDisks {
    /// By the index of the directory.
    verdicts: Vec<Verdict>,
    /// The replicas that had the slowest disk of their ISR in the last sample.
    pub slowest: BTreeSet<PartitionId>,
    /// Whether this broker has given up a leadership since all its disks were last well.
    pub has_resigned: bool,
}

impl SlowDisks {
    /// Takes a sample, `interval` after the previous one.
    pub(super) fn sample(&mut self, broker: &Withdrawal, interval: Duration) {
        let directories = broker.storage.directories();
        self.verdicts.resize(directories.len(), Verdict::default());
        let times = Vec::from_iter(directories.iter().map(|it| it.probe.time().filter(|_| it.is_suspected_slow())));
        let slowest_directories = self.compare(broker, &times);

        let was_any_slow = self.is_any_slow();
        for (directory, verdict) in directories.iter().zip(&mut self.verdicts) {
            let was_slow = verdict.is_slow;
            verdict.count(slowest_directories.contains(&directory.index()), interval);
            directory.probe.set_found_slow(!verdict.balance.is_zero());

            let path = directory.path().display();
            match (was_slow, verdict.is_slow) {
                (false, true) => tracing::warn!(%path, "a disk is much slower than those of the other replicas"),
                (true, false) => tracing::info!(%path, "a disk is no longer slower than those of the other replicas"),
                _ => {}
            }
        }

        if was_any_slow || self.is_any_slow() {
            self.set_conditions(broker, &times);
        }
        if !self.is_any_slow() && std::mem::take(&mut self.has_resigned) {
            broker.failover.on_disk_recovered(broker.storage.env().monotonic());
        }
    }

    fn is_any_slow(&self) -> bool {
        self.verdicts.iter().any(|verdict| verdict.is_slow)
    }

    /// Finds the [slowest](Self::slowest) replicas, and returns the indexes of their directories.
    fn compare(&mut self, broker: &Withdrawal, times: &[Option<Duration>]) -> BTreeSet<usize> {
        self.slowest.clear();
        let mut directories = BTreeSet::new();
        if times.iter().all(|time| *time < Some(SLOW_SYNC)) {
            return directories;
        }

        let image = broker.progress.image();
        let peers = broker.failover.peer_sync_times();
        for partition in broker.replicas.topics().partitions().filter(|partition| syncs_appends(partition)) {
            let index = partition.directory().index();
            if let Some(own) = times[index]
                && let Some((.., replica)) = broker.find(&image, partition.id())
                && replica.has_slowest_disk(own, &peers)
            {
                self.slowest.insert(partition.id());
                directories.insert(index);
            }
        }
        directories
    }

    fn set_conditions(&self, broker: &Withdrawal, times: &[Option<Duration>]) {
        for partition in broker.replicas.topics().partitions() {
            let directory = partition.directory();
            if !self.verdicts[directory.index()].is_slow || !syncs_appends(partition) {
                partition.clear_condition(Condition::SlowDisk);
            } else if let Some(time) = times[directory.index()].filter(|time| *time >= SLOW_SYNC) {
                let detail = format!("an fsync in {} takes {} ms", directory.path().display(), time.as_millis());
                partition.set_condition(Condition::SlowDisk, detail);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_becomes_slow_and_recovers_only_after_ten_seconds() {
        // Each phase has the result of the comparison, and its seconds.
        for (phases, is_slow) in [
            (&[(true, 9)][..], false),
            (&[(true, 10)], true),
            (&[(true, 9), (false, 9), (true, 9)], false),
            (&[(true, 8), (false, 1), (true, 3)], true),
            (&[(true, 100), (false, 9)], true),
            (&[(true, 100), (false, 10)], false),
            (&[(true, 10), (false, 9), (true, 2), (false, 2)], true),
        ] {
            let mut verdict = Verdict::default();
            for &(is_slowest, seconds) in phases {
                for _ in 0..seconds {
                    verdict.count(is_slowest, Duration::from_secs(1));
                }
            }
            assert_eq!(verdict.is_slow, is_slow, "{phases:?}");
        }
    }
}
