//! A log whose oldest segments Kafka has moved to tiered storage keeps its start offset and its leader epochs.

use std::path::Path;
use std::sync::Arc;

use crate::common::*;
use milena_io::{Disk, SimDisk};
use milena_log::{Log, LogConfig, LogError, OpenParams};
use milena_types::{LeaderEpoch, Offset};

const EPOCHS: [(i32, i64); 4] = [(0, 0), (1, 10), (2, 20), (3, 30)];

fn config() -> LogConfig {
    LogConfig { tiered: true, retention_ms: 1, retention_bytes: 1, ..small() }
}

/// A segment of ten records for each epoch. The first two are remote.
fn tiered(seed: u64) -> SimDisk {
    let disk = disk(seed);
    let (mut log, _) = open(&disk, &config(), true, 0);
    for (epoch, _) in EPOCHS {
        log.roll(0).unwrap();
        log.append(&mut [&mut batch(10, 10, 0)], &[], LeaderEpoch(epoch), 0).unwrap();
    }
    log.close().unwrap();
    for name in names(&disk).iter().filter(|name| name.as_str() < "00000000000000000020") {
        disk.remove_file(&dir().join(name)).unwrap();
    }
    disk
}

fn epochs(log: &Log) -> Vec<(i32, i64)> {
    log.leader_epochs().iter().map(|entry| (entry.epoch.0, entry.start_offset.0)).collect()
}

fn starts(log: &Log) -> (i64, i64) {
    (log.log_start_offset().0, log.local_log_start_offset().0)
}

#[test]
fn opening_and_retention_keep_the_history_of_remote_records() {
    for (clean, recovery_point) in [(true, 40), (false, 30), (false, 0)] {
        let disk = tiered(1);
        let before = file(&disk, "leader-epoch-checkpoint");
        let (mut log, _) = open(&disk, &config(), clean, recovery_point);
        assert_eq!(starts(&log), (0, 20));
        assert!(log.log_start_needs_checkpoint());
        assert!(matches!(log.read(Offset(19), 100, Offset::MAX, true), Err(LogError::OffsetOutOfRange { .. })));
        assert_eq!(log.due_segments(Offset(40), i64::MAX).unwrap().count(), 0);
        log.close().unwrap();
        assert_eq!(file(&disk, "leader-epoch-checkpoint"), before);
    }
}

#[test]
fn deleting_records_raises_the_start_only_as_far_as_requested() {
    let (mut log, _) = open(&tiered(1), &config(), true, 40);
    log.set_log_start_offset(Offset(15)).unwrap();
    assert_eq!((starts(&log), epochs(&log)[0]), ((15, 20), (1, 15)));
    log.set_log_start_offset(Offset(35)).unwrap();
    assert_eq!((starts(&log), log.due_segments(Offset(40), 0).unwrap().count()), ((35, 35), 1));
}

#[test]
fn a_truncation_below_the_local_segments_keeps_the_earlier_epochs() {
    let (mut log, _) = open(&tiered(1), &config(), true, 40);
    log.truncate_to(Offset(15)).unwrap();
    assert_eq!((starts(&log), &epochs(&log)[..]), ((0, 15), &EPOCHS[..2]));
}

#[test]
fn a_log_that_is_no_longer_tiered_starts_at_its_first_segment() {
    let (mut log, _) = open(&tiered(1), &config(), true, 40);
    log.set_config(Arc::new(small()));
    assert_eq!((starts(&log), &epochs(&log)[..]), ((20, 20), &EPOCHS[2..]));
}

#[test]
fn a_moved_log_has_the_history_of_its_source_after_a_power_loss() {
    for seed in 0..10 {
        let disk = tiered(seed);
        let (mut source, _) = open(&disk, &config(), true, 40);
        let zero = Offset::ZERO;
        let params =
            OpenParams { clean: true, recovery_point: zero, log_start_offset: Offset(20), cleaned_to: zero, now_ms: 0 };
        let path = Path::new("/data/t-0.00000000000000000000000000000001-future");
        let (mut copy, _) = Log::open(Arc::new(disk.clone()), path, Arc::new(config()), params).unwrap();
        copy.append_copy(&read_from(&source, 20, 1 << 20), 0).unwrap();
        copy.flush().unwrap();
        copy.replace_current(&mut source, 2).unwrap();
        assert_eq!(starts(&copy), (0, 20));
        disk.sync_dir(Path::new("/data")).unwrap();
        disk.restart();
        assert_eq!(epochs(&open(&disk, &config(), false, 0).0), EPOCHS);
    }
}
