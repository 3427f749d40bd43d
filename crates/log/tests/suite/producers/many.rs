//! A log with more producers than one hold of its lock may visit.

use milena_log::{expire_producers, first_producer_expiry, repair_snapshot};
use parking_lot::Mutex;

use super::*;

const PRODUCERS: i64 = 2500;
/// The log end offset after one batch of each.
const END: i64 = 2 * PRODUCERS;
const SNAPSHOT_BYTES: usize = 10 + 46 * PRODUCERS as usize;

/// One segment, in which producer `id` has written at the time `1000 + id`.
fn crowded(disk: &SimDisk) -> Log {
    let (mut log, _) = open(disk, &LogConfig::default(), true, 0);
    for id in 0..PRODUCERS {
        append(&mut log, sent_by(id, 0, 0, batch(2, 10, 1000 + id)));
    }
    log
}

/// As [`crowded`], after a roll and two more batches: of a known producer, and of a new one.
fn rolled(disk: &SimDisk) -> Log {
    let mut log = crowded(disk);
    log.roll(0).unwrap();
    append(&mut log, nth(7, 1));
    append(&mut log, nth(PRODUCERS, 0));
    log
}

fn stored_snapshot(disk: &SimDisk) -> Vec<u8> {
    milena_log::read_file(disk, &dir().join(snapshot(END))).unwrap().unwrap_or_default()
}

/// The snapshot that a close writes at the same offset.
fn expected_snapshot() -> Vec<u8> {
    let disk = disk(1);
    crowded(&disk).close().unwrap();

    let bytes = stored_snapshot(&disk);
    assert_eq!(bytes.len(), SNAPSHOT_BYTES);
    bytes
}

#[test]
fn a_roll_leaves_its_snapshot_to_the_flush() {
    let disk = disk(1);
    let mut log = rolled(&disk);
    let flush = log.begin_flush_of_finished().unwrap().unwrap();
    assert_eq!(stored_snapshot(&disk).len(), 0, "it was written under the lock");

    flush.sync().unwrap();
    assert!(stored_snapshot(&disk) == expected_snapshot());
}

#[test]
fn the_snapshot_is_written_before_anything_else_needs_it() {
    type Operation = fn(&Mutex<Log>);
    let operations: [(&str, Operation); 4] = [
        ("close", |log| log.lock().close().unwrap()),
        ("truncation", |log| _ = log.lock().truncate_to(Offset(END + 2)).unwrap()),
        ("removal", |log| log.lock().begin_removal(1).unwrap().sync().unwrap()),
        ("export", |log| _ = repair_snapshot(log, Offset(END)).unwrap()),
    ];

    let expected = expected_snapshot();
    for (name, operation) in operations {
        let disk = disk(1);
        operation(&Mutex::new(rolled(&disk)));
        assert!(stored_snapshot(&disk) == expected, "{name}");
    }
}

#[test]
fn no_flush_writes_the_snapshot_of_a_truncated_segment() {
    let disk = disk(1);
    let mut log = rolled(&disk);
    let flush = log.begin_flush_of_finished().unwrap().unwrap();

    log.truncate_to(Offset(END - 2)).unwrap();
    flush.sync().unwrap();
    log.flush().unwrap();

    assert!(!snapshots(&disk).contains(&snapshot(END)));
    assert_eq!(log.producers().count() as i64, PRODUCERS - 1);
}

#[test]
fn a_crash_before_the_flush_loses_no_producer() {
    let disk = disk(1);
    let log = rolled(&disk);
    disk.kill_process();

    let (recovered, _) = open(&disk, &LogConfig::default(), false, 0);
    assert!(recovered.producers().eq(log.producers()));
}

#[test]
fn expiry_covers_all_pages_and_leaves_a_copy_unchanged() {
    let log = Mutex::new(crowded(&disk(1)));
    let mut log = log.lock();
    let expiration_ms = log.config().producer_id_expiration_ms;
    let table = log.producer_table();
    let oldest_ms = |id| table.states().nth(id).unwrap().timestamp;
    assert_eq!(first_producer_expiry(&mut log), Some(oldest_ms(0) + expiration_ms));

    expire_producers(&mut log, oldest_ms(2199) + expiration_ms);
    assert!(log.producers().map(|state| state.producer_id).eq(2200..PRODUCERS));
    assert_eq!(first_producer_expiry(&mut log), Some(oldest_ms(2200) + expiration_ms));
    assert_eq!(table.len() as i64, PRODUCERS);
}

#[test]
fn a_snapshot_that_finds_no_space_fails_no_flush_and_is_written_before_a_removal() {
    let disk = disk(1);
    let mut log = rolled(&disk);

    disk.fail(Fault { kind: FaultKind::NoSpace, on: StepKind::Write, path_contains: ".snapshot".into(), times: 1 });
    log.flush().unwrap();
    assert!(stored_snapshot(&disk).len() < SNAPSHOT_BYTES);

    log.begin_removal(1).unwrap().sync().unwrap();
    assert!(stored_snapshot(&disk) == expected_snapshot());
}
