//! Retention: which segments are deleted, and the state afterwards.

use std::path::PathBuf;

use crate::common::*;
use milena_io::{Disk, FileExt, SimDisk};
use milena_log::{DamageKind, DueSegments, FetchedBatches, Log, LogConfig, LogError, TieringConfig};
use milena_types::{LeaderEpoch, Offset};

/// Segments of two batches with one record each; their timestamps are 10, 11, 12, …
fn ten_batches(disk: &SimDisk, config: LogConfig) -> Log {
    let (mut log, _) = open(disk, &LogConfig { segment_bytes: 322, ..config }, true, 0);
    for timestamp in 10..20 {
        append(&mut log, batch(1, 100, timestamp));
    }
    assert_eq!(log.segment_base_offsets().collect::<Vec<_>>(), [0, 2, 4, 6, 8].map(Offset));
    log
}

fn unlimited() -> LogConfig {
    LogConfig { retention_ms: -1, retention_bytes: -1, ..LogConfig::default() }
}

fn due(log: &mut Log, high_watermark: i64, now_ms: i64) -> [usize; 3] {
    let DueSegments { below_start, by_size, by_age, .. } = log.due_segments(Offset(high_watermark), now_ms).unwrap();
    [below_start, by_size, by_age]
}

fn remove(log: &mut Log, count: usize) -> Vec<PathBuf> {
    let mut deleted = Vec::new();
    let removal = log.begin_removal(count).unwrap();
    removal.sync().unwrap();
    log.remove_segments(removal, &mut deleted).unwrap();
    deleted
}

fn from_write() -> LogConfig {
    LogConfig { retention_ms: 100, ages_from_write: true, ..unlimited() }
}

#[test]
fn old_timestamps_stay_for_the_retention_after_their_write_also_across_a_restart() {
    let disk = disk(1);
    disk.set_now_ms(5000);
    let mut log = ten_batches(&disk, from_write());
    assert_eq!(due(&mut log, 10, 5100), [0, 0, 0]);
    assert_eq!(log.view_of_all().due_by_timestamps(Offset(10), 5100).unwrap().by_age, 5);

    disk.set_now_ms(5090);
    log.close().unwrap();
    let mut log = open(&disk, &from_write(), true, 10).0;
    assert_eq!([due(&mut log, 10, 5100), due(&mut log, 10, 5101)], [[0, 0, 0], [0, 0, 5]]);
}

#[test]
fn a_copy_keeps_the_age_of_its_original() {
    let disk = disk(1);
    disk.set_now_ms(9000);
    let config = LogConfig { segment_bytes: 322, ..from_write() };
    let mut log = open(&disk, &config, true, 0).0;

    // Each segment takes two batches. A batch has its timestamp and the time that its source reports, unless it is new.
    let batches = [
        [(10, Some(3000)), (10, Some(2000))],
        [(4000, Some(-1)), (10, Some(-1))],
        [(10, Some(5000)), (10, None)],
        [(10, Some(99_000)), (10, Some(6000))],
        [(10, Some(6000)), (10, Some(7000))],
    ];
    for (offset, (timestamp, reported_ms)) in (0..).zip(batches.as_flattened()) {
        let bytes = placed(offset, 0, batch(1, 100, *timestamp));
        let fetched = FetchedBatches::verify(&bytes, LeaderEpoch(0)).unwrap();
        log.append_fetched(reported_ms.map_or(fetched, |ms| fetched.copied(ms, 9000)), 9000).unwrap();
    }

    let times = |log: &Log| [0, 2, 4, 6, 8].map(|offset| log.written_ms(Offset(offset)).unwrap());
    assert_eq!(times(&log), [3000, 4000, 9000, 9000, 7000]);
    log.close().unwrap();
    assert_eq!(times(&open(&disk, &config, true, 10).0), [3000, 4000, 9000, 9000, 7000]);
}

#[test]
fn a_producer_of_old_timestamps_expires_by_the_time_of_its_write() {
    let disk = disk(1);
    disk.set_now_ms(5000);
    let config = LogConfig { producer_id_expiration_ms: 100, ..from_write() };
    let mut log = open(&disk, &config, true, 0).0;
    log.append(&mut [&mut sent_by(7, 0, 0, batch(1, 100, 10))], &[], LeaderEpoch(0), 5000).unwrap();
    log.expire_producers(5099);
    assert_eq!(log.producers().count(), 1);

    log.close().unwrap();
    let mut log = open(&disk, &config, true, 1).0;
    for (now_ms, expected) in [(5099, 1), (5100, 0)] {
        log.expire_producers(now_ms);
        assert_eq!(log.producers().count(), expected);
    }
}

#[test]
fn segments_are_deleted_by_age_when_their_largest_timestamp_is_older_than_the_limit() {
    let mut log = ten_batches(&disk(1), LogConfig { retention_ms: 100, ..unlimited() });
    assert_eq!(due(&mut log, 10, 111), [0, 0, 0], "exactly the limit is not older");
    assert_eq!(due(&mut log, 10, 112), [0, 0, 1]);
    assert_eq!(due(&mut log, 10, 119), [0, 0, 4]);
    assert_eq!(due(&mut log, 10, 120), [0, 0, 5], "the last one too");
    assert_eq!(due(&mut log, 9, 120), [0, 0, 4], "none that reaches beyond the high watermark");
    assert_eq!(due(&mut log, 1, 120), [0, 0, 0]);
}

#[test]
fn segments_are_deleted_by_size_while_the_rest_reaches_the_limit() {
    let size = |limit| {
        let mut log = ten_batches(&disk(1), LogConfig { retention_bytes: limit, ..unlimited() });
        due(&mut log, 10, 0)
    };
    assert_eq!([size(-1), size(1610), size(1289)], [[0, 0, 0]; 3]);
    assert_eq!([size(1288), size(1), size(0)], [[0, 1, 0], [0, 4, 0], [0, 5, 0]]);
}

#[test]
fn each_retention_rule_applies_to_the_segments_that_the_previous_one_leaves() {
    let limits = LogConfig { retention_bytes: 644, retention_ms: 100, ..LogConfig::default() };
    let mut log = ten_batches(&disk(1), limits.clone());
    log.set_log_start_offset(Offset(3)).unwrap();
    assert_eq!(due(&mut log, 10, 118), [1, 2, 1]);
    for compact in [false, true] {
        let mut log = ten_batches(&disk(1), LogConfig { delete: false, compact, ..limits.clone() });
        log.set_log_start_offset(Offset(3)).unwrap();
        assert_eq!(due(&mut log, 10, 118), [1, 0, 0], "without `delete` only the log start offset counts");
    }
}

#[test]
fn an_empty_last_segment_stays_and_one_below_the_log_start_offset_only_with_its_successor() {
    let mut log = ten_batches(&disk(1), LogConfig { retention_ms: 0, ..unlimited() });
    log.set_log_start_offset(Offset(10)).unwrap();
    assert_eq!(due(&mut log, 10, 19), [4, 0, 0]);
    log.roll(0).unwrap();
    assert_eq!(due(&mut log, 10, 1000), [5, 0, 0]);
    assert_eq!(remove(&mut log, 5).len(), 3 * 5 + 4);
    assert_eq!(due(&mut log, 10, i64::MAX), [0, 0, 0]);
}

#[test]
fn without_timestamps_a_segment_is_as_old_as_its_files_last_change() {
    let disk = disk(1);
    disk.set_now_ms(1000);
    let (mut log, _) = open(&disk, &LogConfig { retention_ms: 100, ..unlimited() }, true, 0);
    append(&mut log, batch(1, 100, -1));
    assert_eq!(due(&mut log, 1, 1100), [0, 0, 0]);
    assert_eq!(due(&mut log, 1, 1101), [0, 0, 1]);
}

#[test]
fn nothing_is_deleted_because_an_index_is_damaged() {
    let disk = disk(1);
    disk.set_now_ms(1000);
    let mut log = ten_batches(&disk, LogConfig { retention_ms: 100, ..unlimited() });
    log.close().unwrap();
    let mut bytes = file(&disk, "00000000000000000000.timeindex");
    let last = bytes.len() - 12;
    bytes[last..last + 8].copy_from_slice(&3i64.to_be_bytes());
    write_file(&disk, "00000000000000000000.timeindex", &bytes);
    let config = LogConfig { retention_ms: 100, ..unlimited() };
    let (mut log, _) = open(&disk, &config, true, 10);
    assert_eq!(due(&mut log, 10, 1100), [0, 0, 0], "the file was changed later than the entry says");
    assert_eq!(due(&mut log, 10, 1101), [0, 0, 5]);
}

#[test]
fn removed_segments_are_renamed_with_their_snapshots_and_stay_readable_through_open_files() {
    let disk = disk(1);
    let mut log = ten_batches(&disk, unlimited());
    let held = log.read(Offset(0), 1 << 20, Offset(10), true).unwrap().unwrap();
    let before = read_from(&log, 4, 1 << 20);
    let deleted = remove(&mut log, 2);
    assert_eq!((log.log_start_offset(), log.segment_base_offsets().next()), (Offset(4), Some(Offset(4))));
    assert_eq!(read_from(&log, 4, 1 << 20), before);
    assert!(matches!(
        log.read(Offset(3), 1, Offset(10), true),
        Err(LogError::OffsetOutOfRange { offset: Offset(3), start: Offset(4), end: Offset(10) })
    ));
    let expected = ["0.log", "0.index", "0.timeindex", "2.log", "2.index", "2.timeindex", "2.snapshot"];
    let expected = expected.map(|name| dir().join(format!("{:0>1$}.deleted", name, 20 + name.len() - 1)));
    assert_eq!(deleted, expected);
    assert!(
        names(&disk)
            .iter()
            .filter(|name| name.ends_with(".snapshot"))
            .all(|name| !name.starts_with("00000000000000000002"))
    );
    let mut bytes = vec![0; held.len];
    held.file.read_exact_at(&mut bytes, held.position).unwrap();
    disk.remove_file(&deleted[0]).unwrap();
    held.file.read_exact_at(&mut bytes, held.position).unwrap();
    drop(log);
    let (log, recovery) = open(&disk, &unlimited(), false, 0);
    assert_eq!((log.log_start_offset(), log.log_end_offset(), recovery.truncated_at), (Offset(4), Offset(10), None));
    assert!(names(&disk).iter().all(|name| !name.ends_with(".deleted")), "a start removes them at once");
}

#[test]
fn a_removal_does_nothing_if_its_end_is_no_longer_a_segment_boundary() {
    let disk = disk(1);
    let mut log = ten_batches(&disk, unlimited());
    let removal = log.begin_removal(3).unwrap();
    removal.sync().unwrap();
    log.truncate_to(Offset(5)).unwrap();
    append(&mut log, batch(4, 200, 20));
    let mut deleted = Vec::new();
    log.remove_segments(removal, &mut deleted).unwrap();
    assert_eq!((deleted.len(), log.log_start_offset()), (0, Offset(0)));
    let other = log.begin_removal(1).unwrap();
    let (mut log, _) = open(&self::disk(2), &LogConfig { segment_bytes: 322, ..unlimited() }, true, 0);
    for timestamp in 10..20 {
        append(&mut log, batch(1, 100, timestamp));
    }
    log.remove_segments(other, &mut deleted).unwrap();
    assert_eq!((deleted.len(), log.log_start_offset()), (0, Offset(0)));
}

#[test]
fn a_disk_failure_during_a_removal_keeps_the_remaining_segments() {
    let disk = disk(1);
    let mut log = ten_batches(&disk, unlimited());
    let removal = log.begin_removal(3).unwrap();
    removal.sync().unwrap();
    let (kind, on) = (milena_io::FaultKind::Io, milena_io::StepKind::Rename);
    disk.fail(milena_io::Fault { kind, on, path_contains: "02.index".into(), times: 1 });
    let mut deleted = Vec::new();
    assert!(matches!(log.remove_segments(removal, &mut deleted), Err(LogError::Io { .. })));
    assert_eq!((log.segment_base_offsets().next(), log.log_start_offset()), (Some(Offset(4)), Offset(6)));
    assert_eq!(deleted.len(), 4);
    assert_eq!(read_from(&log, 6, 1 << 20).len(), 4 * 161);
    assert_eq!(due(&mut log, 10, 0), [1, 0, 0], "the next check finds the rest");
}

#[test]
fn a_segment_with_missing_records_expires_by_age_only_with_a_later_one() {
    for (damaged, count) in [(4..5, 4), (8..9, 4), (6..7, 3), (5..7, 2), (0..8, 2)] {
        let mut log = ten_batches(&disk(1), unlimited());
        log.add_damage(Offset(damaged.start)..Offset(damaged.end), DamageKind::Missing);
        let due = log.exclude_damaged(DueSegments { below_start: 1, by_size: 1, by_age: 2, future_timestamp: None });
        assert_eq!(due.count(), count, "{damaged:?}");
    }
}

#[test]
fn behind_remote_segments_only_local_retention_goes_by_age() {
    let tiering = TieringConfig {
        local_retention_ms: 50,
        local_retention_bytes: -1,
        copy_disabled: false,
        copy_lag_ms: 0,
        copy_lag_bytes: 0,
    };
    let config = LogConfig { tiered: true, tiering: Some(tiering), retention_ms: 100, ..unlimited() };
    let disk = disk(1);
    let mut log = ten_batches(&disk, config.clone());
    assert_eq!(due(&mut log, 10, 120), [0, 0, 5]);
    log.close().unwrap();
    disk.remove_file(&dir().join("00000000000000000000.log")).unwrap();
    let (mut log, _) = open(&disk, &config, true, 10);
    assert_eq!(due(&mut log, 10, 120), [0, 0, 0]);
    assert_eq!(log.view_of_all().locally_due_segments(Offset(6), 70).unwrap().by_age, 2);
}

#[test]
fn a_wrong_index_with_a_recent_timestamp_keeps_an_old_file() {
    let disk = disk(1);
    disk.set_now_ms(0);
    let config = LogConfig { retention_ms: 100, ..unlimited() };
    ten_batches(&disk, config.clone()).close().unwrap();
    let mut bytes = file(&disk, "00000000000000000000.timeindex");
    let last = bytes.len() - 12;
    bytes[last..last + 8].copy_from_slice(&1000i64.to_be_bytes());
    write_file(&disk, "00000000000000000000.timeindex", &bytes);
    let (mut log, _) = open(&disk, &config, true, 10);
    assert_eq!([1100, 1101].map(|now_ms| due(&mut log, 10, now_ms)), [[0, 0, 0], [0, 0, 5]]);
}
