//! A log with more producers than one hold of its lock may visit.

use milena_log::{expire_producers, first_producer_expiry};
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

#[test]
fn a_roll_succeeds_only_once_its_snapshot_is_written() {
    let disk = disk(1);
    let mut log = crowded(&disk);

    disk.fail(Fault { kind: FaultKind::NoSpace, on: StepKind::Write, path_contains: ".snapshot".into(), times: 1 });
    assert!(log.roll(0).is_err());
    assert_eq!(log.segment_base_offsets().count(), 1);

    log.roll(0).unwrap();
    assert_eq!(file(&disk, &snapshot(END)).len(), SNAPSHOT_BYTES);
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
