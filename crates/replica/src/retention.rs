//! Deletes segments that are past retention. `maintenance` decides when this runs, and the log decides which segments
//! are due.

pub(crate) mod tiered;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use milena_io::background;
use milena_log::{DueSegments, Log, LogError, LogView, Removal};
use milena_types::Condition;

use crate::partition::Partition;
use crate::storage::Storage;

impl Storage {
    /// Lets retention skip the remaining logs, so that a shutdown does not wait for its pass over all of them. The next
    /// start takes them up.
    pub fn stop_retention(&self) {
        self.is_retention_stopped.store(true, Ordering::Relaxed);
    }

    fn applies_retention(&self) -> bool {
        !self.is_retention_stopped.load(Ordering::Relaxed)
    }
}

/// Removes the oldest segments that are due from a partition's log. Their files are deleted after
/// `file.delete.delay.ms`.
///
/// The log's lock is held to begin the removal and to rename files. File reads and the fsyncs that must precede the
/// removal run without it.
///
/// # Errors
/// When the disk fails. Segments removed before the failure stay removed.
pub(crate) fn delete_old_segments(partition: &Arc<Partition>, storage: &Storage) -> Result<DueSegments, LogError> {
    background::yield_if_due();
    let now_ms = storage.env().now_ms();
    if !storage.applies_retention() || partition.is_retired() || partition.log().is_poisoned() {
        return Ok(DueSegments::default());
    }
    roll_if_deleted(partition, storage);

    // Records with old timestamps, which Kafka would have deleted, must not fill the disk.
    let select =
        if partition.directory().is_short_of_space() { LogView::due_by_timestamps } else { LogView::due_segments };
    let due = |view: &LogView| select(view, partition.high_watermark(), now_ms);
    let (due, mut log) = partition.read_optimistically(Log::view_of_all, due);
    let due = log.exclude_damaged(apply_mirror_limit(partition, &log, due?));
    report_future_timestamp(partition, due.future_timestamp);
    if due.count() == 0 || partition.is_retired() {
        return Ok(DueSegments::default());
    }

    // A log needs an active segment, so the last one is rolled before it is removed.
    if due.count() == log.segment_base_offsets().count() {
        log.roll(now_ms)?;
    }
    let removal = log.begin_removal(due.count())?;
    drop(log);

    match remove_segments(partition, storage, removal) {
        Ok(()) => {
            log_deletion(partition, &due);
            Ok(due)
        }
        // The whole partition was deleted in the meantime.
        Err(_) if partition.is_retired() => Ok(DueSegments::default()),
        Err(error) => Err(error),
    }
}

/// Applies the [limit](crate::partition::MirrorView::expiry_limit) of a mirror's copy. The limit on its size still
/// protects the disk.
fn apply_mirror_limit(partition: &Partition, log: &Log, due: DueSegments) -> DueSegments {
    let Some(limit) = partition.mirror().expiry_limit() else { return due };
    let old = log.local_segments().take(due.count()).skip(due.count() - due.by_age);
    DueSegments { by_age: old.take_while(|segment| segment.end_offset <= limit).count(), future_timestamp: None, ..due }
}

/// Rolls an active segment of which DeleteRecords has left nothing. Retention removes it only once it has a successor,
/// and no append may come to create one.
fn roll_if_deleted(partition: &Partition, storage: &Storage) {
    let mut log = partition.log_mut();
    let end = log.log_end_offset();
    if log.log_start_offset() == end && log.size() > 0 && !log.is_poisoned() && !partition.is_retired() {
        let rolled = log.roll_below(end, storage.env().now_ms());
        drop(log);
        if let Err(error) = rolled {
            log_failure(partition, &error);
        }
    }
}

fn remove_segments(partition: &Arc<Partition>, storage: &Storage, removal: Removal) -> Result<(), LogError> {
    removal.sync()?;
    background::yield_if_due();

    // The files that were renamed before a failure are deleted too.
    let mut deleted = Vec::new();
    let removed = partition.remove_oldest(removal, &mut deleted);
    partition.flushes().flush_finished_soon();
    storage.remove_later(deleted, partition.settings().file_delete_delay_ms);
    removed
}

/// Sets or ends the condition of a log whose retention waits for a timestamp, and warns when it begins.
fn report_future_timestamp(partition: &Partition, timestamp: Option<i64>) {
    let Some(timestamp) = timestamp else {
        partition.clear_condition(Condition::FutureTimestamp);
        return;
    };
    if partition.set_condition(Condition::FutureTimestamp, format!("a record has the timestamp {timestamp}")) {
        tracing::warn!(%partition, timestamp, "old segments are kept, because a record has a timestamp in the future");
    }
}

/// Logs one line for each reason for which segments were deleted.
fn log_deletion(partition: &Partition, due: &DueSegments) {
    let config = &partition.settings().log;
    let log_start_offset = partition.log_start_offset();
    let reasons = [
        (due.below_start, "below the log start offset".to_owned()),
        (due.by_size, format!("the log is larger than retention.bytes={}", config.retention_bytes)),
        (due.by_age, format!("older than retention.ms={}", config.retention_ms)),
    ];
    for (segments, reason) in reasons.into_iter().filter(|(segments, _)| *segments > 0) {
        tracing::info!(%partition, segments, log_start_offset = log_start_offset.0, %reason, "segments deleted");
    }
}

/// Like [`delete_old_segments`], but logs a failure instead of returning it.
pub(crate) fn delete_old_segments_or_log(partition: &Arc<Partition>, storage: &Storage) {
    if let Err(error) = delete_old_segments(partition, storage) {
        log_failure(partition, &error);
    }
}

fn log_failure(partition: &Partition, error: &LogError) {
    tracing::error!(%partition, %error, "old segments can't be deleted");
    partition.note_error(error);
}

#[cfg(test)]
mod tests {
    use milena_types::Offset;

    use std::path::{Path, PathBuf};
    use std::time::Duration;

    use milena_config::{BrokerConfig, Settings};
    use milena_io::{Disk, SimClock, SimDisk};
    use milena_metadata::Image;
    use milena_records::BatchBuilder;
    use milena_runtime::Env;

    use super::*;
    use crate::partition::{Deletion, Isolation, TopicIdentity};
    use crate::settings::PartitionSettings;
    use crate::storage::AssignedReplica;
    use crate::testing::image::id;
    use crate::testing::partitions::{NODE, append, led_by};

    const DAY: Duration = Duration::from_hours(24);

    /// A log directory with the partition `t-0`, which has a record of the first day in each of three segments.
    struct World {
        disk: SimDisk,
        clock: Arc<SimClock>,
        storage: Storage,
        partition: Arc<Partition>,
    }

    impl World {
        fn new(overrides: &[(&str, &str)]) -> Self {
            let disk = SimDisk::new(1);
            let clock = Arc::new(SimClock::new(1000));
            let directories = vec![(PathBuf::from("/data"), Ok(id(9)))];
            let env = Env::threaded(clock.clone(), Arc::new(disk.clone()));
            let storage = Storage::lock(&env, NODE, directories, Path::new("/data")).unwrap();
            let mut settings = Settings::new();
            // Each append is then committed at once.
            settings.override_flag(&format!("log.flush.interval.messages={}", i64::MAX)).unwrap();
            for (name, value) in overrides {
                settings.override_flag(&format!("{name}={value}")).unwrap();
            }
            let config = BrokerConfig::load(&settings).unwrap();
            let settings = PartitionSettings::of_topic(&config, &Image::default(), "t");
            let topic = Arc::new(TopicIdentity { name: "t".into(), id: id(1) });
            let new = AssignedReplica { topic, index: 0, leadership: led_by(1, 0, &[1]), settings, directory: id(9) };
            let partition = Arc::new(storage.create(&new).unwrap());
            for _ in 0..3 {
                partition.log_mut().roll(1000).unwrap();
                let mut builder = BatchBuilder::new();
                builder.push(1000, None, Some(b"value"), &[]);
                partition.append_as_leader(&mut [&mut builder.build().unwrap()], &[], 1000).unwrap();
            }
            Self { disk, clock, storage, partition }
        }

        fn deleted(&self) -> usize {
            let names = self.disk.list(Path::new("/data/t-0")).unwrap();
            names.iter().filter(|entry| entry.name.ends_with(".deleted")).count()
        }

        fn run(&self) -> DueSegments {
            delete_old_segments(&self.partition, &self.storage).unwrap()
        }
    }

    #[test]
    fn an_expired_active_segment_is_rolled_and_files_are_deleted_after_the_delay() {
        let world = World::new(&[("log.retention.ms", "60000"), ("log.segment.delete.delay.ms", "5000")]);
        assert_eq!(world.run().count(), 0);
        world.clock.advance(DAY);
        assert_eq!(world.run(), DueSegments { by_age: 3, ..DueSegments::default() });
        assert_eq!((world.partition.log_start_offset(), world.partition.high_watermark()), (Offset(3), Offset(3)));
        assert_eq!(world.partition.log().segment_base_offsets().collect::<Vec<_>>(), [Offset(3)]);
        assert_eq!(world.deleted(), 3 * 3 + 2);
        world.clock.advance(Duration::from_millis(4999));
        world.storage.delete_due();
        assert_eq!(world.deleted(), 3 * 3 + 2);
        world.clock.advance(Duration::from_millis(1));
        world.storage.delete_due();
        assert_eq!(world.deleted(), 0);
    }

    #[test]
    fn an_active_segment_goes_once_all_its_records_are_deleted() {
        let world = World::new(&[("log.retention.ms", "-1")]);
        for (start, size_is_zero) in [(2, false), (3, true)] {
            world.partition.advance_start(Offset(start), Deletion::Requested).unwrap();
            world.run();
            assert_eq!(world.partition.log().segment_base_offsets().collect::<Vec<_>>(), [Offset(start)]);
            assert_eq!(world.partition.log().size() == 0, size_is_zero);
        }
    }

    #[test]
    fn a_future_timestamp_is_reported_while_it_keeps_a_segment_past_retention() {
        let world = World::new(&[("log.retention.ms", "60000")]);
        let future = 2 * DAY.as_millis() as i64;
        world.partition.log_mut().roll(1000).unwrap();
        append(&world.partition, &[future]);
        let is_reported = || world.partition.has_condition(Condition::FutureTimestamp);

        assert_eq!((world.run(), is_reported()), (DueSegments::default(), false));
        world.clock.advance(DAY);
        assert_eq!(world.run(), DueSegments { by_age: 3, future_timestamp: Some(future), ..DueSegments::default() });
        assert!(is_reported());
        world.clock.advance(2 * DAY);
        assert_eq!((world.run().count(), is_reported()), (1, false));
    }

    #[test]
    fn a_damaged_segment_expires_only_with_a_later_one() {
        for (damaged, expired) in [(0, 3), (2, 2)] {
            let world = World::new(&[("log.retention.ms", "60000")]);
            world.partition.log_mut().add_damage(Offset(damaged)..Offset(damaged + 1), milena_log::DamageKind::Missing);
            world.clock.advance(DAY);
            assert_eq!(world.run().count(), expired);
        }
    }

    #[test]
    fn topics_inherit_the_brokers_retention_limits_and_cleanup_policy() {
        let gone = |settings: &[(&str, &str)]| {
            let world = World::new(settings);
            world.clock.advance(DAY);
            world.run().count()
        };
        assert_eq!(gone(&[]), 0, "a week is the default");
        assert_eq!(gone(&[("log.retention.hours", "23")]), 3);
        assert_eq!(gone(&[("log.retention.hours", "23"), ("log.retention.minutes", "1441")]), 0);
        assert_eq!(gone(&[("log.retention.minutes", "1441"), ("log.retention.ms", "1")]), 3);
        assert_eq!(gone(&[("log.retention.ms", "-1")]), 0);
        assert_eq!(gone(&[("log.retention.bytes", "100")]), 1);
        for policy in ["compact", ""] {
            assert_eq!(gone(&[("log.retention.ms", "1"), ("log.cleanup.policy", policy)]), 0, "{policy:?}");
        }
        assert_eq!(gone(&[("log.retention.ms", "1"), ("log.cleanup.policy", "compact,delete")]), 3);
    }

    #[test]
    fn the_files_of_a_partition_that_is_deleted_meanwhile_go_with_it() {
        let world = World::new(&[("log.retention.ms", "60000")]);
        world.clock.advance(DAY);
        assert_eq!(world.run().count(), 3);
        world.partition.retire();
        world.storage.delete_later(&world.partition);
        assert_eq!(world.run().count(), 0);
        world.clock.advance(DAY);
        world.storage.delete_due();
        assert!(world.disk.list(Path::new("/data")).unwrap().iter().all(|entry| !entry.is_dir));
    }

    #[test]
    fn a_read_that_comes_too_late_for_a_deleted_partition_does_not_fail_its_directory() {
        let world = World::new(&[]);
        world.partition.retire();
        world.storage.delete_later(&world.partition);
        world.clock.advance(DAY);
        world.storage.delete_due();
        let late = world.partition.read(Offset(0), 1000, true, Isolation::Uncommitted);
        assert!(matches!(late, Err(LogError::Io { .. })), "its files are closed and gone");
        assert!(!world.partition.directory().is_offline());
    }
}
