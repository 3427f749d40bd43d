//! The record of compaction tells its gaps from losses.

use milena_log::{Compacted, DamageKind};

use super::space::{clean_within, log_of};
use super::*;
use crate::common::{batch, file, placed, small, write_file};
use crate::repair::open_replica;

const RECORD: &str = "compaction-checkpoint";
const TRACKED: &str = "compaction-tracked.deleted";

/// The damage that startup finds with `cleanup.policy=delete`, and without a checkpoint of the cleaner.
fn damage_at_startup(disk: &SimDisk, clean: bool, recovery_point: i64) -> Vec<DamageKind> {
    let log = open_replica(disk, &small(), clean, recovery_point).into_inner();
    log.damage().map(|damage| damage.kind).collect()
}

/// A closed log of 12 offsets, whose first two segments have lost their ends to a cleaning.
fn cleaned(disk: &SimDisk) {
    let log = log_of(disk, "abcx defx xghi");
    log.lock().track_compaction().unwrap();
    clean_within(u64::MAX, u64::MAX, disk, &log, 10).unwrap();
    log.lock().close().unwrap();
}

#[test]
fn an_interrupted_cleaning_leaves_no_damage() {
    for writes in 0..4 {
        let disk = disk(writes);
        let log = log_of(&disk, "abcx defx xghi");
        log.lock().track_compaction().unwrap();
        _ = clean_within(u64::MAX, writes, &disk, &log, 10);
        drop(log);
        disk.kill_process();
        assert_eq!(damage_at_startup(&disk, false, 12), [], "after {writes} writes");
    }
}

#[test]
fn only_a_tombstone_that_nothing_supersedes_counts_as_expired() {
    for (segments, expired_to) in [("aabb", 0), ("aBcd", 2), ("aBcb", 0), ("aBcd efGh", 7)] {
        let disk = disk(0);
        let log = log_of(&disk, segments);
        clean_within(u64::MAX, u64::MAX, &disk, &log, 10).unwrap();
        assert_eq!(open(&disk, &small(), false, 0).0.compacted().expired_to, Offset(expired_to), "{segments}");
    }
}

#[test]
fn a_corrupt_record_leaves_the_gaps_to_the_other_replicas() {
    let disk = disk(0);
    cleaned(&disk);
    let text = String::from_utf8(file(&disk, RECORD)).unwrap();
    write_file(&disk, RECORD, text.replace("rewritten-to 12", "rewritten-to 2").as_bytes());
    assert_eq!(damage_at_startup(&disk, true, 12), [DamageKind::Doubtful; 2]);
    assert!(!names(&disk).contains(&TRACKED.to_owned()));
}

#[test]
fn the_record_hides_no_segment_whose_index_is_left() {
    let disk = disk(0);
    cleaned(&disk);
    disk.remove_file(&dir().join(format!("{:020}.log", 4))).unwrap();
    assert_eq!(damage_at_startup(&disk, true, 12), [DamageKind::Missing]);
}

#[test]
fn a_truncation_lowers_the_record() {
    let disk = disk(0);
    cleaned(&disk);
    open(&disk, &small(), true, 12).0.truncate_to(Offset(6)).unwrap();
    assert!(String::from_utf8(file(&disk, RECORD)).unwrap().contains("rewritten-to 4\n"));
}

#[test]
fn copied_gaps_are_no_loss_and_hide_none() {
    for (last, is_removed) in [(20, false), (1 << 40, false), (20, true)] {
        let disk = disk(0);
        let (mut log, _) = open(&disk, &small(), true, 0);
        log.track_compaction().unwrap();
        log.set_compacted(Compacted { sparse_to: Offset(last + 1), ..Compacted::default() }).unwrap();
        for offset in [0, 10, last] {
            log.append_copy(&placed(offset, 0, batch(1, 3000, 0)), 0).unwrap();
        }
        log.close().unwrap();

        let second = format!("{:020}.", log.segment_base_offsets().nth(1).unwrap());
        for name in names(&disk).iter().filter(|name| is_removed && name.starts_with(&second)) {
            disk.remove_file(&dir().join(name)).unwrap();
        }
        assert_eq!(damage_at_startup(&disk, true, last + 1), is_removed.then_some(DamageKind::Missing).as_slice());
        assert_eq!(open_replica(&disk, &small(), false, 0).lock().log_end_offset(), Offset(last + 1));
    }
}

#[test]
fn the_time_of_catching_up_outlasts_a_restart_but_not_a_lost_tail() {
    let disk = disk(0);
    let mut log = log_of(&disk, "ab").into_inner();
    log.note_caught_up(5000);
    log.close().unwrap();

    let (mut log, _) = open(&disk, &config(), true, 2);
    assert_eq!(log.caught_up_ms().unwrap(), 5000);
    log.truncate_to(Offset(1)).unwrap();
    assert!(log.caught_up_ms().unwrap() <= 1);
}

#[test]
fn a_completed_record_hides_no_segment_that_is_removed_later() {
    let disk = disk(0);
    cleaned(&disk);
    disk.remove_file(&dir().join(TRACKED)).unwrap();
    assert_eq!(damage_at_startup(&disk, true, 12), []);

    for name in names(&disk).iter().filter(|name| name.starts_with(&format!("{:020}.", 4))) {
        disk.remove_file(&dir().join(name)).unwrap();
    }
    assert_eq!(damage_at_startup(&disk, true, 12), [DamageKind::Missing]);
}

#[test]
fn it_is_unknown_what_has_expired_in_a_log_that_kafka_has_used() {
    let disk = disk(0);
    cleaned(&disk);
    assert_eq!(open_replica(&disk, &small(), true, 12).lock().unrecorded_to(), Offset(0));
    disk.remove_file(&dir().join(TRACKED)).unwrap();
    for _ in 0..2 {
        assert_eq!(open_replica(&disk, &small(), true, 12).lock().unrecorded_to(), Offset(12));
    }
}
