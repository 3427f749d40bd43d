//! Recovery from a resume point gives the result of a full scan, and a stale or damaged point leads to one.

use std::ops::Range;
use std::path::PathBuf;

use milena_io::{Disk, Fault, FaultKind, OpenMode, SimDisk, StepKind};
use milena_log::{DamageKind, Log, LogConfig, ProducerAppendError};
use milena_records::EndTransaction;
use milena_types::{LeaderEpoch, Offset};

use crate::common::*;
use crate::repair::{open_replica, repair};

pub(crate) const POINT: &str = "resume-point-checkpoint";
pub(crate) const BATCH: u64 = 78;

/// Every batch gets an index entry.
fn config() -> LogConfig {
    LogConfig { index_interval_bytes: 0, ..LogConfig::default() }
}

fn path(suffix: &str) -> PathBuf {
    dir().join(format!("{:020}{suffix}", 0))
}

/// In turn: a transactional batch, an idempotent one, and a marker that mostly aborts. Timestamps rise and fall.
fn stored(offsets: Range<i64>) -> Vec<u8> {
    let one = |offset: i64| {
        let timestamp = 1000 + offset - 5 * (offset % 4);
        let sent = |id| sent_by(id, 0, offset as i32 / 3, batch(1, 17, timestamp));
        let end = EndTransaction { committed: offset % 10 == 1, coordinator_epoch: 2 };
        let bytes = match offset % 3 {
            0 => transactional(sent(7)),
            1 => sent(8),
            _ => end.marker(7, 0, timestamp).build().unwrap(),
        };
        placed(offset, (offset as i32 / 8).min(3), bytes)
    };
    offsets.flat_map(one).collect()
}

fn extend(log: &mut Log, end: i64) {
    for start in (log.log_end_offset().0..end).step_by(100) {
        log.append_copy(&stored(start..end.min(start + 100)), 0).unwrap();
    }
}

fn write_point(log: &mut Log) {
    let point = log.begin_resume_point(1).unwrap().unwrap();
    log.flush().unwrap();
    point.sync_indexes().unwrap();
    point.write().unwrap();
}

/// A log with a resume point at the offset `point`. Its recovery point is one less.
pub(crate) fn written(point: i64, end: i64) -> (SimDisk, Log) {
    let disk = disk(1);
    let (mut log, _) = open(&disk, &config(), true, 0);
    extend(&mut log, point);
    write_point(&mut log);
    extend(&mut log, end);
    (disk, log)
}

/// Opens the log after a crash. Also returns the number of batches that were scanned.
fn recover(disk: &SimDisk, recovery_point: i64) -> (Log, i64) {
    disk.kill_process();
    let (log, recovery) = open(disk, &config(), false, recovery_point);
    (log, (recovery.bytes_scanned / BATCH) as i64)
}

/// Compares the state and the closed files with those of a log that has never crashed.
fn assert_intact(disk: &SimDisk, mut log: Log, end: i64) {
    let model_disk = crate::common::disk(1);
    let (mut model, _) = open(&model_disk, &config(), true, 0);
    extend(&mut model, end);
    for high_watermark in (end - 5..=end).map(Offset) {
        assert_eq!(log.last_stable_offset(high_watermark), model.last_stable_offset(high_watermark));
    }
    log.close().unwrap();
    model.close().unwrap();
    for name in names(&model_disk) {
        assert!(file(disk, &name) == file(&model_disk, &name), "{name} differs");
    }
}

#[test]
fn transactions_producers_indexes_and_epochs_resume_at_any_batch() {
    for (point, end) in (1..=30).map(|point| (point, 30)).chain([(400, 2000), (2000, 2000), (2000, 4000)]) {
        let (disk, _) = written(point, end);
        let (log, scanned) = recover(&disk, point - 1);
        assert_eq!(scanned, end - point);
        assert_intact(&disk, log, end);
    }
}

#[test]
fn a_retry_of_the_fifth_last_batch_is_a_duplicate() {
    let (mut log, _) = recover(&written(30, 30).0, 29);
    let appended = log.append(&mut [&mut stored(16..17)], &[], LeaderEpoch(3), 0).unwrap();
    assert_eq!(appended.rejected, [(0, ProducerAppendError::Duplicate { first_offset: Offset(16), timestamp: 1016 })]);
}

#[test]
fn a_start_and_a_truncation_read_no_more_of_ten_times_the_data() {
    let bytes_read = |count: i64, is_replica: bool| {
        let disk = disk(1);
        let (mut log, _) = open(&disk, &config(), true, 0);
        for offset in 0..count + 10 {
            if offset == count {
                write_point(&mut log);
            }
            append(&mut log, sent_by(1, 0, offset as i32, batch(1, 17, offset)));
        }
        let before = disk.bytes_read();
        let mut log = match is_replica {
            true => open_replica(&disk, &config(), false, count - 1).into_inner(),
            false => recover(&disk, count - 1).0,
        };
        log.truncate_to(Offset(count + 5)).unwrap();
        assert_eq!(log.producers().next().unwrap().last_offset, Some(Offset(count + 4)));
        disk.bytes_read() - before
    };
    for is_replica in [false, true] {
        let [small, large] = [530, 5138].map(|count| bytes_read(count, is_replica));
        assert!(large <= small && small < 16 << 10, "{small} and {large} bytes");
    }
}

#[test]
fn a_point_outlasts_further_crashes_and_a_clean_start() {
    let (disk, _) = written(600, 600);
    for time_ms in [1, 2] {
        disk.set_now_ms(time_ms);
        assert_eq!(recover(&disk, 599).1, 0);
    }
    recover(&disk, 599).0.close().unwrap();
    let (mut log, _) = open(&disk, &config(), true, 600);
    assert_eq!(log.bytes_since_resume_point(), 0);
    extend(&mut log, 610);
    let (log, scanned) = recover(&disk, 600);
    assert_eq!(scanned, 10);
    assert_intact(&disk, log, 610);
}

#[test]
fn the_indexes_of_a_point_survive_a_power_loss() {
    for seed in 0..4 {
        let disk = disk(seed);
        let (mut log, _) = open(&disk, &config(), true, 0);
        extend(&mut log, 2000);
        write_point(&mut log);
        disk.open(&dir().join(POINT), OpenMode::Write).unwrap().sync_data().unwrap();
        disk.sync_dir(&dir()).unwrap();
        disk.restart();
        assert_eq!(recover(&disk, 1999).1, 0);
    }
}

#[test]
fn a_roll_leaves_the_recovery_point_at_the_resume_point() {
    let (disk, mut log) = written(20, 25);
    log.roll(0).unwrap();
    extend(&mut log, 30);
    assert_eq!(recover(&disk, log.recovery_point().0).1, 10);
}

#[test]
fn a_flipped_or_shortened_point_leads_to_a_full_scan() {
    let (disk, _) = written(5, 6);
    let intact = file(&disk, POINT);
    for at in 0..intact.len() {
        let mut flipped = intact.clone();
        flipped[at] ^= 1 << (at % 8);
        for content in [&flipped, &intact[..at]] {
            write_file(&disk, POINT, content);
            assert_eq!(recover(&disk, 4).1, 6, "byte {at}");
        }
    }
}

#[test]
fn a_point_above_the_recovery_point_leads_to_a_full_scan() {
    let (disk, _) = written(20, 30);
    assert_eq!(recover(&disk, 18).1, 30);
    assert!(!names(&disk).contains(&POINT.to_owned()));
}

#[test]
fn a_lost_index_or_epoch_checkpoint_leads_to_a_full_scan() {
    for path in [path(".index"), path(".timeindex"), path(".txnindex"), dir().join("leader-epoch-checkpoint")] {
        for fault in ["removed", "emptied", "zeroed"] {
            let (disk, _) = written(2000, 2000);
            let file = disk.open(&path, OpenMode::Write).unwrap();
            let len = file.len().unwrap();
            match fault {
                "removed" => disk.remove_file(&path).unwrap(),
                "emptied" => file.truncate(0).unwrap(),
                _ => file.truncate(0).and_then(|()| file.truncate(len)).unwrap(),
            }
            let (log, scanned) = recover(&disk, 1999);
            assert_eq!(scanned, 2000, "{} is {fault}", path.display());
            assert_intact(&disk, log, 2000);
        }
    }
}

#[test]
fn a_log_that_is_short_or_zeroed_below_the_point_ends_with_its_intact_batches() {
    for len in [10 * BATCH, 10 * BATCH + 5, 30 * BATCH] {
        let (disk, _) = written(20, 30);
        let file = disk.open(&path(".log"), OpenMode::Write).unwrap();
        file.truncate(10 * BATCH).and_then(|()| file.truncate(len)).unwrap();
        assert_intact(&disk, recover(&disk, 19).0, 10);
    }
}

#[test]
fn a_transaction_index_that_kafka_has_rebuilt_leads_to_a_full_scan() {
    let (disk, mut log) = written(10, 20);
    log.close().unwrap();
    disk.rename(&path(".txnindex"), &path(".lost")).unwrap();
    disk.remove_file(&dir().join("aborted-checkpoint")).unwrap();
    write_point(&mut open(&disk, &config(), true, 20).0);
    disk.rename(&path(".lost"), &path(".txnindex")).unwrap();
    assert_intact(&disk, recover(&disk, 20).0, 20);
}

#[test]
fn a_point_of_another_history_leads_to_a_full_scan() {
    for last in [placed(19, 3, stored(19..20)), placed(19, 2, batch(1, 17, 0))] {
        let (disk, mut log) = written(19, 19);
        log.append_copy(&last, 0).unwrap();
        log.flush().unwrap();
        write_file(&disk, POINT, &file(&written(20, 20).0, POINT));
        assert_eq!(recover(&disk, 19).1, 20);
    }
}

#[test]
fn a_foreign_write_to_a_quiet_log_leads_to_a_full_scan() {
    let (disk, _) = written(20, 20);
    disk.flip_bit(&path(".log"), 10 * BATCH + 70, 0);
    disk.open(&path(".log"), OpenMode::Write).unwrap().set_modified_ms(1).unwrap();
    assert_intact(&disk, recover(&disk, 19).0, 10);
}

#[test]
fn a_truncation_removes_the_point_and_cancels_a_pending_one() {
    let (disk, mut log) = written(20, 30);
    let pending = log.begin_resume_point(1).unwrap().unwrap();
    log.truncate_to(Offset(0)).unwrap();
    extend(&mut log, 30);
    _ = pending.write();
    assert!(!names(&disk).contains(&POINT.to_owned()));
}

#[test]
fn a_pending_point_whose_segment_has_shrunk_is_dropped_without_an_error() {
    let (disk, log) = written(20, 30);
    let earlier = disk.metadata(&dir().join(POINT)).unwrap().unwrap().len;
    let pending = log.begin_resume_point(1).unwrap().unwrap();
    disk.open(&path(".log"), OpenMode::Write).unwrap().truncate(2 * BATCH).unwrap();
    pending.write().unwrap();
    assert_eq!(disk.metadata(&dir().join(POINT)).unwrap().unwrap().len, earlier);
}

#[test]
fn known_damage_is_scanned_and_its_repair_removes_the_point() {
    for crashes in [false, true] {
        let (disk, mut log) = written(20, 30);
        disk.flip_bit(&path(".log"), 5 * BATCH + 70, 0);
        log.add_damage(Offset(5)..Offset(6), DamageKind::Missing);
        log.save_damage().unwrap();
        assert!(log.begin_resume_point(1).unwrap().is_none());
        let log = if crashes { open_replica(&disk, &config(), false, 19) } else { log.into() };
        assert_eq!(names(&disk).contains(&POINT.to_owned()), !crashes);
        repair(&log, &stored(0..30)).unwrap();
        assert!(!names(&disk).contains(&POINT.to_owned()));
        assert!(read_from(&log.lock(), 0, 1000) == stored(0..30));
    }
}

#[test]
fn a_compacted_gap_below_the_point_explains_one_above_it() {
    let disk = disk(1);
    let (mut log, _) = open(&disk, &config(), true, 0);
    log.append_copy(&[stored(0..3), stored(6..9)].concat(), 0).unwrap();
    write_point(&mut log);
    log.append_copy(&stored(12..13), 0).unwrap();
    assert_eq!(open_replica(&disk, &config(), false, 8).lock().log_end_offset(), Offset(13));
}

#[test]
fn a_failed_fsync_of_an_index_poisons_the_log() {
    let (disk, log) = written(10, 800);
    disk.fail(Fault { kind: FaultKind::Io, on: StepKind::Sync, path_contains: ".index".to_owned(), times: 1 });
    log.begin_resume_point(1).unwrap().unwrap().sync_indexes().unwrap_err();
    assert!(log.is_poisoned());
}

#[test]
fn a_flush_whose_epochs_find_no_space_can_be_repeated() {
    for on in [StepKind::Create, StepKind::Write, StepKind::Sync, StepKind::Rename] {
        let (disk, mut log) = written(5, 30);
        disk.fail(Fault { kind: FaultKind::NoSpace, on, path_contains: "leader-epoch".to_owned(), times: 1 });
        assert!(log.flush().unwrap_err().is_disk_full());
        assert_eq!(log.recovery_point(), Offset(5));
        write_point(&mut log);
        assert_eq!(recover(&disk, 29).1, 0);
    }
}
