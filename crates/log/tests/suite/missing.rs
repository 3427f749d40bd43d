//! Files that end early after a clean shutdown.

use std::sync::Arc;

use crate::common::*;
use crate::repair::{open_replica, repair};
use milena_io::{Disk, SimDisk};
use milena_log::{LogConfig, OpenParams, first_missing_offset, write_cleaned_segments};
use milena_types::Offset;

const BATCH: usize = 161;
const END: i64 = 130;
const BASES: [i64; 3] = [0, 50, 100];

/// Three segments with batches of two records. Returns the disk and the batches.
fn closed() -> (SimDisk, Vec<u8>) {
    let disk = disk(1);
    let (mut log, _) = open(&disk, &small(), true, 0);
    log.track_compaction().unwrap();
    for at in 0..END / 2 {
        append(&mut log, sent_by(7, 0, 2 * at as i32, batch(2, 100, 1000 + at)));
    }
    assert!(log.segment_base_offsets().eq(BASES.map(Offset)));
    let bytes = read_from(&log, 0, 1 << 20);
    log.close().unwrap();
    (disk, bytes)
}

fn first_missing(disk: &SimDisk, config: &LogConfig, clean: bool, recovery_point: i64) -> Option<i64> {
    let zero = Offset::ZERO;
    let params = OpenParams {
        clean,
        recovery_point: Offset(recovery_point),
        log_start_offset: zero,
        cleaned_to: zero,
        now_ms: 0,
    };
    first_missing_offset(Arc::new(disk.clone()), &dir(), config, params).unwrap().map(|offset| offset.0)
}

fn edit(disk: &SimDisk, base: i64, change: impl FnOnce(&mut Vec<u8>)) {
    let name = format!("{base:020}.log");
    let mut bytes = file(disk, &name);
    change(&mut bytes);
    write_file(disk, &name, &bytes);
}

fn remove(disk: &SimDisk, part: &str) {
    for name in names(disk).iter().filter(|name| name.contains(part)) {
        disk.remove_file(&dir().join(name)).unwrap();
    }
}

/// Removes the files that a startup of Kafka does.
fn start_kafka(disk: &SimDisk) {
    remove(disk, ".deleted");
}

/// Copies the missing records back, and returns the first of them.
fn restore(disk: &SimDisk, config: &LogConfig, recovery_point: i64, bytes: &[u8]) -> i64 {
    let missing = first_missing(disk, config, true, recovery_point).expect("the loss is not found");
    // Opening must not hide the loss from the next start.
    open_replica(disk, config, true, recovery_point).lock().close().unwrap();
    let log = open_replica(disk, config, true, recovery_point);
    repair(&log, bytes).unwrap();
    let mut log = log.into_inner();
    assert_eq!(Vec::from_iter(log.producers()), producers_of(bytes));
    log.close().unwrap();
    assert_eq!(first_missing(disk, config, true, END), None);
    assert!(read_from(&open(disk, config, true, END).0, 0, 200) == bytes);
    missing
}

#[test]
fn a_lost_tail_of_any_segment_is_found_and_restored() {
    let losses = [("nothing", END), ("nothing", 0), (".snapshot", END), ("index", END), ("leader-epoch", END)];
    for (also_lost, recovery_point) in losses {
        for base in BASES {
            for len in [0, 10, 4 * BATCH, 4 * BATCH + 30, 4 * BATCH + 100, 14 * BATCH + 100] {
                for is_zeroed in [false, true] {
                    let (disk, bytes) = closed();
                    edit(&disk, base, |bytes| if is_zeroed { bytes[len..].fill(0) } else { bytes.truncate(len) });
                    remove(&disk, also_lost);
                    let end = restore(&disk, &small(), recovery_point, &bytes);
                    assert_eq!(end, base + 2 * (len / BATCH) as i64, "{also_lost} {len} {is_zeroed}");
                }
            }
        }
    }
}

#[test]
fn lost_segments_are_found_and_restored() {
    for (lost, end) in [("100.", 100), ("100.log", 100), ("50.", 50), ("000.log", 0), ("000.", 0), (".log", 0), ("", 0)]
    {
        let (disk, bytes) = closed();
        remove(&disk, lost);
        assert_eq!(restore(&disk, &small(), END, &bytes), end, "{lost}");
    }
}

#[test]
fn the_records_after_a_gap_are_kept() {
    let (disk, bytes) = closed();
    remove(&disk, "50.");
    assert!(read_from(&open_replica(&disk, &small(), true, END).lock(), 100, 200) == bytes[50 * BATCH..]);
}

#[test]
fn a_short_segment_of_a_compacted_log_is_found_and_restored() {
    for (base, len, also_lost) in [(50, 4, "nothing"), (50, 4, "index"), (50, 0, "index"), (100, 4, "nothing")] {
        let (disk, bytes) = closed();
        edit(&disk, base, |bytes| bytes.truncate(len * BATCH));
        remove(&disk, also_lost);
        assert_eq!(restore(&disk, &LogConfig { compact: true, ..small() }, END, &bytes), base + 2 * len as i64);
    }
}

#[test]
fn an_index_without_its_segment_shows_a_loss_among_compacted_segments() {
    let (disk, _) = closed();
    start_kafka(&disk);
    edit(&disk, 100, |bytes| drop(bytes.drain(BATCH..2 * BATCH)));
    remove(&disk, "50.log");
    assert_eq!(first_missing(&disk, &small(), true, END), Some(50));
    write_file(&disk, "00000000000000000050.timeindex", &[]);
    assert_eq!(first_missing(&disk, &small(), true, END), None);
}

#[test]
fn a_removed_or_shortened_segment_is_found_if_the_last_compaction_has_left_it() {
    for (lost, recorded_at, expected) in
        [("50.", 100, Some(50)), ("50.", 90, None), ("index", 100, Some(52)), ("index", 90, None)]
    {
        let (disk, _) = closed();
        let sizes = BASES.map(|base| (Offset(base), 25 * BATCH as u64));
        write_cleaned_segments(Arc::new(disk.clone()), &dir(), sizes.into(), Offset(recorded_at)).unwrap();
        edit(&disk, 50, |bytes| bytes.truncate(BATCH));
        remove(&disk, lost);
        let params = OpenParams {
            clean: true,
            recovery_point: Offset(END),
            log_start_offset: Offset::ZERO,
            cleaned_to: Offset(100),
            now_ms: 0,
        };
        assert_eq!(first_missing_offset(Arc::new(disk), &dir(), &small(), params).unwrap(), expected.map(Offset));
    }
}

#[test]
fn gaps_that_kafka_may_have_compacted_are_no_loss() {
    let (disk, _) = closed();
    start_kafka(&disk);
    for suffix in ["log", "index", "timeindex"] {
        write_file(&disk, &format!("00000000000000000050.{suffix}"), &[]);
    }
    assert_eq!(first_missing(&disk, &LogConfig { compact: true, ..small() }, true, END), None);
    edit(&disk, 100, |bytes| drop(bytes.drain(BATCH..2 * BATCH)));
    assert_eq!(first_missing(&disk, &small(), true, END), None);
}

#[test]
fn after_a_crash_only_the_segments_below_the_recovery_point_are_checked() {
    let (disk, _) = closed();
    edit(&disk, 50, |bytes| bytes.truncate(BATCH));
    assert_eq!(first_missing(&disk, &small(), false, 100), Some(52));
    assert_eq!(first_missing(&disk, &small(), false, 99), None);
}

#[test]
fn a_loss_is_found_again_after_appends_and_a_restart() {
    for (batches_left, appends) in [(1, 0), (1, 1), (0, 0), (0, 1)] {
        let (disk, _) = closed();
        edit(&disk, 100, |bytes| bytes.truncate(batches_left * BATCH));
        let (mut log, _) = open(&disk, &small(), true, END);
        for _ in 0..appends {
            append(&mut log, batch(2, 100, 2000));
        }
        log.close().unwrap();
        assert_eq!(first_missing(&disk, &small(), true, log.recovery_point().0), Some(100 + 2 * batches_left as i64));
    }
}

#[test]
fn segments_that_retention_has_just_renamed_are_no_loss_although_the_epochs_still_cover_them() {
    let (disk, _) = closed();
    let mut log = open(&disk, &small(), true, END).0;
    let removal = log.begin_removal(1).unwrap();
    removal.sync().unwrap();
    log.remove_segments(removal, &mut Vec::new()).unwrap();
    disk.kill_process();
    assert_eq!(first_missing(&disk, &small(), false, END), None);
}

#[test]
fn the_renamed_segments_of_a_completed_retention_excuse_no_other_loss() {
    let (disk, _) = closed();
    let mut log = open(&disk, &small(), true, END).0;
    let removal = log.begin_removal(1).unwrap();
    removal.sync().unwrap();
    log.remove_segments(removal, &mut Vec::new()).unwrap();
    log.close().unwrap();
    assert!(names(&disk).contains(&format!("{:020}.log.deleted", BASES[0])));

    remove(&disk, &format!("{:020}.", BASES[1]));
    assert_eq!(first_missing(&disk, &small(), false, END), Some(BASES[1]));
}

#[test]
fn recovery_creates_the_index_files_that_a_power_loss_has_taken_from_the_active_segment() {
    let (disk, _) = closed();
    let indexes = ["index", "timeindex"].map(|suffix| format!("{:020}.{suffix}", BASES[2]));
    indexes.iter().for_each(|name| remove(&disk, name));

    open(&disk, &small(), false, BASES[2]);
    assert_eq!(indexes.map(|name| names(&disk).contains(&name)), [true; 2]);
}
