//! Reserving space and creating the next segment ahead of the appends.

use milena_io::{Fault, FaultKind, SimDisk, StepKind};
use milena_log::{Log, LogConfig};
use milena_types::Offset;

use crate::common::{append, batch, disk, names, open, placed, prepare, read_from, steps_since};

fn config() -> LogConfig {
    LogConfig { segment_bytes: 200_000, segment_ms: 800, ..LogConfig::default() }
}

fn blanks(disk: &SimDisk) -> usize {
    names(disk).iter().filter(|name| name.ends_with(".deleted")).count()
}

/// A log of 15 batches whose first segment is nearly full, and which has just asked for a preparation.
fn nearly_full(disk: &SimDisk) -> Log {
    let mut log = open(disk, &config(), true, 0).0;
    for _ in 0..15 {
        append(&mut log, batch(1, 12_000, 0));
    }
    assert!(log.request_preparation());
    assert!(!log.request_preparation(), "it is requested once");
    log
}

fn expected(count: i64) -> Vec<u8> {
    (0..count).flat_map(|at| placed(at, 0, batch(1, 12_000, 0))).collect()
}

#[test]
fn appends_neither_reserve_space_nor_create_files() {
    // Rolls by size, then by age.
    for (payload, ms_apart) in [(9000, 0), (3000, 40)] {
        let disk = disk(1);
        let mut log = open(&disk, &config(), true, 0).0;
        for at in 0..100 {
            let before = disk.trace().len();
            append(&mut log, batch(1, payload, at * ms_apart));
            let steps = steps_since(&disk, before);
            assert!(steps.iter().all(|step| step.starts_with("Write") || step.starts_with("Rename")), "{steps:?}");
            prepare(&mut log);
        }
        assert_eq!(log.segment_base_offsets().count(), 5);
        let allocated = steps_since(&disk, 0).iter().filter(|step| step.starts_with("Allocate")).count();
        assert!((5..15).contains(&allocated), "{allocated}");
    }
}

#[test]
fn a_small_segment_is_not_prepared() {
    let mut log = open(&disk(1), &config(), true, 0).0;
    for at in 0..100 {
        append(&mut log, batch(1, 100, at * 40));
        assert!(!log.request_preparation());
    }
}

#[test]
fn a_close_removes_the_blanks() {
    let disk = disk(1);
    let mut log = nearly_full(&disk);
    log.begin_preparation(0).unwrap().run();
    assert_eq!(blanks(&disk), 4);
    log.close().unwrap();
    assert_eq!(blanks(&disk), 0);
}

#[test]
fn a_preparation_that_was_overtaken_changes_nothing() {
    let overtake: [fn(&mut Log); 3] = [
        |log| log.close().unwrap(),
        |log| log.rename_for_deletion(1).unwrap(),
        |log| assert!(log.truncate_to(Offset(3)).unwrap()),
    ];
    for overtake in overtake {
        let disk = disk(1);
        let mut log = nearly_full(&disk);
        let preparation = log.begin_preparation(0).unwrap();
        overtake(&mut log);
        let before = disk.trace().len();
        preparation.run();
        assert_eq!(steps_since(&disk, before), [""; 0]);
    }
}

#[test]
fn a_late_preparation_reserves_nothing_in_a_trimmed_segment_and_serves_the_next_roll() {
    let disk = disk(1);
    let mut log = nearly_full(&disk);
    let preparation = log.begin_preparation(0).unwrap();
    log.roll(0).unwrap();
    log.flush().unwrap();
    preparation.run();
    assert!(!steps_since(&disk, 0).contains(&format!("Allocate {:020}.log", 0)));
    append(&mut log, batch(1, 12_000, 0));
    log.roll(0).unwrap();
    assert_eq!((blanks(&disk), read_from(&log, 0, 1 << 20)), (0, expected(16)));
}

#[test]
fn appends_continue_after_a_failed_preparation() {
    for on in [StepKind::Allocate, StepKind::Create, StepKind::Rename] {
        let disk = disk(1);
        let mut log = nearly_full(&disk);
        disk.fail(Fault { kind: FaultKind::NoSpace, on, path_contains: "next-log".into(), times: u64::MAX });
        log.begin_preparation(0).unwrap().run();
        for _ in 15..40 {
            append(&mut log, batch(1, 12_000, 0));
            prepare(&mut log);
        }
        log.close().unwrap();
        assert_eq!((blanks(&disk), read_from(&log, 0, 1 << 20)), (0, expected(40)), "{on:?}");
    }
}

#[test]
fn a_crash_at_any_step_of_a_prepared_roll_leaves_a_prefix_and_no_blank() {
    for seed in 0..4 {
        for step in 1.. {
            let disk = disk(seed);
            let mut log = nearly_full(&disk);
            log.flush().unwrap();
            let recovery_point = log.recovery_point().0;
            disk.crash_at(Some(disk.steps() + step));
            log.begin_preparation(0).unwrap().run();
            let bytes = expected(18);
            let finished = log.append_copy(&bytes[15 * 12_061..], 0).and_then(|_| log.flush()).is_ok();
            disk.restart();
            let log = open(&disk, &config(), false, recovery_point).0;
            let end = log.log_end_offset().0;
            assert!(end >= if finished { 18 } else { 15 }, "seed {seed}, step {step}: {end}");
            assert!(read_from(&log, 0, 1 << 20) == expected(end) && blanks(&disk) == 0, "seed {seed}, step {step}");
            if finished {
                assert!(step > 10);
                break;
            }
        }
    }
}

#[test]
fn the_reservation_of_a_new_segment_is_freed_at_a_close_and_after_a_kill() {
    for close in [true, false] {
        let disk = disk(1);
        let mut log = nearly_full(&disk);
        log.begin_preparation(0).unwrap().run();
        log.roll(0).unwrap();
        if close {
            log.close().unwrap();
        } else {
            disk.kill_process();
            open(&disk, &config(), false, 0);
        }
        assert!(steps_since(&disk, 0).contains(&format!("Truncate {:020}.log", 15)), "closed: {close}");
    }
}

#[test]
fn reserved_space_can_be_declined_or_released() {
    for is_declined in [false, true] {
        let disk = disk(1);
        let mut log = nearly_full(&disk);
        let used = || disk.used_bytes("/".as_ref());
        let written = used();
        let preparation = log.begin_preparation(0).unwrap();
        let bytes = preparation.bytes();
        if is_declined { preparation.without_space() } else { preparation }.run();
        assert_eq!((blanks(&disk), used() - written), (4, if is_declined { 0 } else { bytes }));
        log.release_reserved().unwrap();
        assert_eq!(used(), written);
        (0..3).for_each(|_| _ = append(&mut log, batch(1, 12_000, 0)));
        assert_eq!(read_from(&log, 0, 1 << 20), expected(18));
    }
}
