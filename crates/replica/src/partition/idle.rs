//! Decides for how long no periodic task has work in a partition, by applying the tasks' own rules to a later time.

use milena_log::{DueSegments, Log, LogView, first_producer_expiry};
use milena_types::Condition;
use parking_lot::MutexGuard;

use super::Partition;

/// The lengths of idleness, in minutes. The shortest is several times the interval of [`Partition::rest`].
const IDLE_MINUTES: [i64; 4] = [2, 15, 2 * 60, 16 * 60];

impl Partition {
    /// Makes the partition [idle](crate::activity) if it has no work now or soon, and returns whether it has. May block on
    /// disk I/O.
    pub(crate) fn rest(&self, now_ms: i64, flushes_in_background: bool) -> bool {
        self.log.rest(|mut log| {
            if !self.is_settled(&log) || (flushes_in_background && self.needs_background_flush(&log)) {
                return None;
            }

            let times = IDLE_MINUTES.map(|minutes| now_ms.saturating_add(minutes * 60_000));
            let expiry_ms = first_producer_expiry(&mut log);
            let unexpired = times.partition_point(|time| expiry_ms.is_none_or(|expiry_ms| *time < expiry_ms));
            let view = log.view_of_all();
            drop(log);

            // The partition is idle until the last of these times at which no producer has expired and no
            // segment is due.
            times[..unexpired].iter().copied().take_while(|time| self.keeps_segments(&view, *time)).last()
        })
    }

    /// Locks the log if nothing uses it or is in progress. The partition stays idle.
    pub(crate) fn idle_log(&self) -> Option<MutexGuard<'_, Log>> {
        self.log.lock_if_idle().filter(|_| !self.is_retired())
    }

    /// Whether the log has anything for a background flush.
    pub(crate) fn needs_background_flush(&self, log: &Log) -> bool {
        log.has_unsynced_records() || log.bytes_since_resume_point() >= self.flusher.min_resume_bytes()
    }

    /// Whether nothing is in progress. Repairs, moves and uploads count, because they change the log through its
    /// untracked lock.
    fn is_settled(&self, log: &Log) -> bool {
        let end = log.log_end_offset();
        log.recent_from() >= end
            && !log.has_verified_batches()
            // Retention rolls a log whose records are all deleted.
            && (log.log_start_offset() < end || log.size() == 0)
            && log.config().tiering.is_none()
            && !self.is_retired()
            && self.checkpoints().is_current()
            && !self.repair().has_damage()
            && !self.log_move().is_moving()
            // Only retention ends this condition, and it skips idle partitions.
            && !self.has_condition(Condition::FutureTimestamp)
            && self.state.lock().leading().is_none_or(|leader| leader.is_settled(end))
    }

    /// Whether neither retention nor compaction is due at this time, or has anything to report. An error is left to them.
    fn keeps_segments(&self, view: &LogView, time_ms: i64) -> bool {
        let settings = self.settings();
        let rules = &settings.compaction;
        let limits = rules.limits(self.last_stable_offset(), time_ms);
        let is_clean = || {
            view.cleanable(self.compaction().cleaned_to(), &limits).is_ok_and(|it| !it.reset && !rules.is_due(&it))
                && matches!(view.is_active_overdue(&limits), Ok(false))
        };
        view.due_by_timestamps(self.high_watermark(), time_ms).is_ok_and(|due| due == DueSegments::default())
            && (!settings.log.compact || is_clean())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use milena_records::BatchBuilder;
    use milena_types::Offset;

    use super::*;
    use crate::partition::Deletion;
    use crate::replicas::Replicas;
    use crate::testing::partitions::{EPOCH, append, follower_fetch, led_by, settings, tiered_settings, topic};

    const MINUTE_MS: i64 = 60_000;

    type Change = fn(&Arc<Partition>);

    /// A partition with a record of time 1, which has tried to rest at time 0.
    fn rested(change: Change) -> (Replicas, Arc<Partition>) {
        let replicas = topic(&[&[&[1]]]);
        let partition = Arc::clone(replicas.topics().partitions().next().unwrap());
        change(&partition);
        (0..2).for_each(|_| partition.age_recent());
        partition.rest(0, false);
        (replicas, partition)
    }

    fn compact_after(partition: &Arc<Partition>, lag_ms: &'static str) {
        let policy = [("cleanup.policy", "compact"), ("segment.ms", "1"), ("min.compaction.lag.ms", lag_ms)];
        partition.set_settings(settings(&policy));
        partition.compaction().set_cleaned_to(Some(Offset::ZERO));
        append(partition, &[10]);
    }

    fn replicate_to(partition: &Arc<Partition>, offset: i64) {
        partition.apply_leadership(&led_by(1, EPOCH + 1, &[1, 2])).unwrap();
        follower_fetch(partition, 2, offset, 0);
    }

    #[test]
    fn a_partition_is_active_again_before_it_has_work() {
        let cases: [(&str, Change, i64); 13] = [
            ("no work", |_| {}, 16 * 60),
            (
                "a roll in an hour",
                |it| it.set_settings(settings(&[("cleanup.policy", "compact"), ("max.compaction.lag.ms", "3600000")])),
                15,
            ),
            ("retention in a minute", |it| it.set_settings(settings(&[("retention.ms", "60000")])), 0),
            ("retention in an hour", |it| it.set_settings(settings(&[("retention.ms", "3600000")])), 15),
            ("retention by size", |it| it.set_settings(settings(&[("retention.bytes", "0")])), 0),
            ("all records deleted", |it| _ = it.advance_start(Offset(1), Deletion::Requested).unwrap(), 0),
            ("compaction now", |it| compact_after(it, "0"), 0),
            ("compaction in ten minutes", |it| compact_after(it, "600000"), 2),
            ("tiering", |it| it.set_settings(tiered_settings(&[])), 0),
            ("a future timestamp", |it| _ = it.set_condition(Condition::FutureTimestamp, String::new()), 0),
            ("damage", |it| it.compaction().mark_stale(Offset(1)).unwrap(), 0),
            ("a follower behind", |it| replicate_to(it, 0), 0),
            ("a follower at the end", |it| replicate_to(it, 1), 16 * 60),
        ];
        for (name, change, expected) in cases {
            assert_eq!(first_active_minute(&rested(change).0), expected, "{name}");
        }
    }

    fn first_active_minute(replicas: &Replicas) -> i64 {
        let is_active = |minute: &i64| {
            replicas.activity.wake_due(minute * MINUTE_MS);
            replicas.activity.lull().is_none()
        };
        (0..10_000).find(is_active).unwrap()
    }

    #[test]
    fn a_partition_is_active_again_before_a_producer_expires() {
        let (replicas, partition) = rested(|partition| {
            let mut builder = BatchBuilder::new().producer(7, 0, 0);
            builder.push(1, None, None, &[]);
            partition.append_as_leader(&mut [&mut builder.build().unwrap()], &[], 0).unwrap();
        });
        partition.rest(23 * 60 * MINUTE_MS, false);
        assert_eq!(first_active_minute(&replicas), 23 * 60 + 15);
    }

    #[test]
    fn a_partition_rests_only_when_its_records_are_flushed_and_no_longer_recent() {
        for (agings, is_flushed, is_idle) in [(2, true, true), (1, true, false), (2, false, false)] {
            let replicas = topic(&[&[&[1]]]);
            let partition = Arc::clone(replicas.topics().partitions().next().unwrap());
            (0..agings).for_each(|_| partition.age_recent());
            if is_flushed {
                partition.flush(true).unwrap();
            }
            partition.rest(0, true);
            assert_eq!(replicas.activity.lull().is_some(), is_idle, "{agings} {is_flushed}");
        }
    }

    #[test]
    fn a_checkpoint_shows_an_idle_partition_to_the_watchdog_only_if_it_must_wait() {
        milena_testkit::wait::arm_watchdog();

        let (replicas, partition) = rested(|_| {});
        let checkpoint = || drop(partition.checkpoints().entries(milena_log::Checkpoint::HighWatermark));
        checkpoint();
        assert!(replicas.activity.lull().is_some());
        std::thread::scope(|scope| {
            let _hung = partition.log_mutex().lock();
            scope.spawn(checkpoint);
            let started = tokio::time::Instant::now();
            while replicas.activity.lull().is_some() {
                assert!(started.elapsed().as_secs() < 60, "the partition stays idle");
                std::thread::yield_now();
            }
        });
    }

    #[test]
    fn a_change_ends_the_idleness_and_the_lull() {
        let changes: [Change; 5] = [
            |it| _ = append(it, &[2]),
            |it| it.set_settings(settings(&[])),
            |it| it.apply_leadership(&led_by(2, EPOCH + 1, &[1, 2])).unwrap(),
            |it| it.compaction().mark_stale(Offset(1)).unwrap(),
            // Between the examination and its result.
            |it| {
                it.log.rest(|log| {
                    drop(log);
                    append(it, &[2]);
                    Some(MINUTE_MS)
                });
            },
        ];
        for (at, change) in changes.into_iter().enumerate() {
            let (replicas, partition) = rested(|_| {});
            let lull = replicas.activity.lull().unwrap();
            change(&partition);
            assert_eq!(replicas.active().iter().count(), 1, "change {at}");
            partition.log.rest(|_| Some(MINUTE_MS));
            assert_ne!(replicas.activity.lull().unwrap(), lull);
        }
    }
}
