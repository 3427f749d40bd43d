//! Damage in a replicated log is found, and patched with another replica's batches.

use std::path::PathBuf;
use std::sync::Arc;

use milena_io::{Disk, Fault, FaultKind, SimDisk, StepKind};
use milena_log::{Accepted, DamageKind, Log, LogConfig, OpenParams, RepairHost, ReplicaParams, Result, ScrubCursor};
use milena_log::{BatchCopy, Recovery, correct_epochs, may_hold_marker, replay_restored, scrub};
use milena_records::{EndTransaction, batches};
use milena_types::{LeaderEpoch, Offset};
use parking_lot::Mutex;

use crate::common::*;

const END: i64 = 30;

struct Host;

impl RepairHost for Host {
    fn should_continue(&self) -> bool {
        true
    }

    fn remove_later(&self, _: Vec<PathBuf>) {}
}

pub(crate) fn open_replica(disk: &SimDisk, config: &LogConfig, clean: bool, recovery_point: i64) -> Mutex<Log> {
    open_committed(disk, config, clean, recovery_point, END)
}

fn open_committed(disk: &SimDisk, config: &LogConfig, clean: bool, recovery_point: i64, committed: i64) -> Mutex<Log> {
    Mutex::new(recover(disk, config, clean, recovery_point, committed).0)
}

fn recover(disk: &SimDisk, config: &LogConfig, clean: bool, recovery_point: i64, committed: i64) -> (Log, Recovery) {
    let zero = Offset::ZERO;
    let params = OpenParams {
        clean,
        recovery_point: Offset(recovery_point),
        log_start_offset: zero,
        cleaned_to: zero,
        now_ms: 0,
    };
    let replica = ReplicaParams { committed: Offset(committed), leader_epoch: LeaderEpoch(3) };
    Log::open_replica(Arc::new(disk.clone()), &dir(), Arc::new(config.clone()), params, replica).unwrap()
}

fn from_offset(bytes: &[u8], offset: Offset) -> &[u8] {
    let below = batches(bytes).map(|batch| batch.unwrap()).take_while(|batch| batch.last_offset() < offset.0);
    &bytes[below.map(|batch| batch.size()).sum()..]
}

fn scrub_all(log: &Mutex<Log>) -> Result<()> {
    let mut cursor = ScrubCursor::at(Offset::ZERO);
    while scrub(log, &mut cursor)?.is_some() {}
    Ok(())
}

/// Repairs the known damage and fetches a lost tail from a replica with these bytes, as a broker does.
pub(crate) fn repair(log: &Mutex<Log>, bytes: &[u8]) -> Result<()> {
    let next = || log.lock().damage().min_by_key(|damage| damage.kind).cloned();
    while let Some(damage) = next() {
        if damage.kind == DamageKind::Restored {
            replay_restored(log, &damage, false, &Host)?;
            log.lock().reclassify(&damage, None);
        } else if damage.kind == DamageKind::Disputed {
            let copy = BatchCopy::first_of(from_offset(bytes, damage.offsets.start));
            log.lock().settle_epoch(&damage, copy.as_slice(), LeaderEpoch(3))?;
            log.lock().reclassify(&damage, None);
        } else {
            log.lock().roll_below(damage.offsets.end, 0)?;
            log.lock().flush()?;
            let mut patch = log.lock().begin_patch(&damage, damage.offsets.start, false);
            if damage.kind != DamageKind::Files {
                patch.accept(from_offset(bytes, damage.offsets.start), Offset::MAX)?;
                assert_eq!(patch.offsets(), damage.offsets);
            }
            patch.apply(log, &Host)?;
        }
        log.lock().flush()?;
        log.lock().save_damage()?;
    }
    let end = log.lock().log_end_offset();
    log.lock().append_copy(from_offset(bytes, end), 0).map(drop)
}

/// Transactions of two batches, of which every second one aborts. The epochs 1, 2 and 3 have twelve offsets each.
fn stored(offset: i64) -> Vec<u8> {
    let end = EndTransaction { committed: offset % 2 == 0, coordinator_epoch: 0 };
    let bytes = match offset % 3 {
        2 => end.marker(7, 0, 1000 + offset).build().unwrap(),
        _ => transactional(sent_by(7, 0, (offset - offset / 3) as i32, batch(1, 17, 1000 + offset))),
    };
    placed(offset, 1 + offset as i32 / 12, bytes)
}

const BATCH: u64 = 78;
/// Bytes of a batch's fields, each with a bit.
const FLIPS: [(u64, u8); 12] =
    [(0, 7), (5, 0), (7, 0), (7, 2), (8, 0), (11, 0), (11, 7), (15, 4), (16, 1), (18, 0), (26, 0), (70, 0)];

fn config() -> LogConfig {
    LogConfig { segment_bytes: 10 * BATCH, index_interval_bytes: 200, ..small() }
}

fn whole() -> Vec<u8> {
    (0..END).flat_map(stored).collect()
}

/// Three segments, after a clean shutdown or a kill.
fn written(clean: bool) -> SimDisk {
    let disk = disk(1);
    let (mut log, _) = open(&disk, &config(), true, 0);
    log.track_compaction().unwrap();
    log.append_copy(&whole(), 0).unwrap();
    if clean {
        log.close().unwrap();
    }
    disk
}

fn flip(disk: &SimDisk, offset: i64, byte: u64, bit: u8) {
    disk.flip_bit(&dir().join(format!("{:020}.log", offset / 10 * 10)), offset as u64 % 10 * BATCH + byte, bit);
}

fn assert_heals(log: &Mutex<Log>, case: &str) {
    scrub_all(log).unwrap();
    repair(log, &whole()).unwrap();
    scrub_all(log).unwrap();
    let mut log = log.lock();
    assert_eq!(log.damage().next(), None, "{case}");
    assert!(read_from(&log, 0, 100) == whole(), "{case}");
    assert_eq!(log.last_stable_offset(Offset(END)), Offset(END), "{case}");
    assert_eq!(Vec::from_iter(log.leader_epochs().iter().map(|entry| entry.start_offset.0)), [0, 12, 24], "{case}");
    for first in (3..END).step_by(6).map(Offset) {
        let slice = log.read(first, 1, Offset(END), true).unwrap().unwrap();
        let aborted = log.aborted_transactions(first, &slice, Offset(END)).unwrap();
        assert_eq!(aborted.first().map(|it| it.first_offset..it.last_offset), Some(first..first + 2), "{case}");
    }
}

#[test]
fn a_flipped_bit_in_any_field_is_repaired_and_nothing_after_it_is_truncated() {
    for clean in [true, false] {
        for offset in [0, 5, 9, 10, 11, 12, 21, 23, 24, 29] {
            for (byte, bit) in FLIPS {
                let case = format!("clean {clean}, offset {offset}, byte {byte}, bit {bit}");
                let disk = written(clean);
                flip(&disk, offset, byte, bit);
                let log = open_replica(&disk, &config(), clean, if clean { END } else { 0 });
                assert!(offset == END - 1 || log.lock().log_end_offset() == Offset(END), "{case}");
                assert_heals(&log, &case);
            }
        }
    }
}

#[test]
fn several_holes_of_a_segment_are_repaired_and_the_batches_between_them_stay_readable() {
    let disk = written(true);
    [11, 13, 17].into_iter().for_each(|offset| flip(&disk, offset, 8, 0));
    let log = open_replica(&disk, &config(), true, END);
    scrub_all(&log).unwrap();
    assert_eq!(log.lock().read(Offset(12), 1000, Offset(13), true).unwrap().unwrap().len as u64, BATCH);
    assert_heals(&log, "three holes");
}

#[test]
fn a_base_offset_that_is_too_high_does_not_cost_the_next_batch() {
    for offset in [10, 14, 18] {
        let disk = written(true);
        flip(&disk, offset, 7, 0);
        let log = open_replica(&disk, &config(), true, END);
        scrub_all(&log).unwrap();
        assert_eq!(log.lock().damage().next().unwrap().offsets, Offset(offset)..Offset(offset + 1));
        assert_heals(&log, "too high");
    }
}

#[test]
fn a_base_offset_that_is_too_low_does_not_replace_the_damaged_batch_before_it() {
    for offset in [0, 14] {
        let disk = written(true);
        flip(&disk, offset, 70, 0);
        flip(&disk, offset + 1, 7, 0);
        flip(&disk, offset + 2, 70, 0);
        assert_heals(&open_replica(&disk, &config(), true, END), "too low");
    }
}

#[test]
fn damage_above_the_high_watermark_is_a_torn_tail() {
    let disk = written(false);
    flip(&disk, 25, 70, 0);
    assert_eq!(open_committed(&disk, &config(), false, 0, 25).lock().log_end_offset(), Offset(25));
}

#[test]
fn a_truncation_leaves_no_hole_at_the_log_end() {
    let disk = written(false);
    flip(&disk, 25, 8, 0);
    let log = open_replica(&disk, &config(), false, 0);
    log.lock().truncate_to(Offset(26)).unwrap();
    assert_eq!(log.lock().log_end_offset(), Offset(25));
    assert_heals(&log, "truncated");
}

#[test]
fn a_checked_truncation_removes_no_intact_batch_below_its_offset() {
    for end in [0, 10, 11, 16, 19, 29] {
        for offset in (end - 7).max(0)..(end + 3).min(END) {
            for (byte, bit) in FLIPS {
                let case = format!("end {end}, offset {offset}, byte {byte}, bit {bit}");
                let disk = written(true);
                let log = open_replica(&disk, &config(), true, END);
                flip(&disk, offset, byte, bit);
                log.lock().scrub_before_truncation(Offset(end));
                log.lock().truncate_to(Offset(end)).expect(&case);
                let ends_in_hole = offset == end - 1 && byte != 15;
                assert_eq!(log.lock().log_end_offset(), Offset(end - i64::from(ends_in_hole)), "{case}");
                assert_heals(&log, &case);
            }
        }
    }
}

#[test]
fn files_that_are_removed_or_changed_while_the_log_is_open_are_restored() {
    for suffix in ["log", "index", "timeindex", "txnindex"] {
        for (is_removed, has_space) in [(false, true), (true, true), (false, false), (true, false)] {
            let disk = written(true);
            let log = open_replica(&disk, &config(), true, END);
            let name = format!("{:020}.{suffix}", 10);
            let original = file(&disk, &name);
            match is_removed {
                true => disk.remove_file(&dir().join(&name)).unwrap(),
                false => disk.flip_bit(&dir().join(&name), 7, 0),
            }
            if !has_space {
                scrub_all(&log).unwrap();
                let damage = log.lock().damage().next().cloned().unwrap();
                let is_rebuilt = damage.kind == DamageKind::Files
                    && milena_log::rebuild_segment_indexes(&log, &damage, &Host).unwrap();
                assert_eq!(is_rebuilt, suffix != "log", "{name}");
            }
            assert_heals(&log, &name);
            assert!(file(&disk, &name) == original, "{name}");
        }
    }
}

#[test]
fn a_segment_that_is_removed_before_its_first_flush_is_restored() {
    let disk = written(false);
    let log = open_replica(&disk, &config(), false, 0);
    disk.remove_file(&dir().join(format!("{:020}.log", 20))).unwrap();
    assert_heals(&log, "removed");
}

#[test]
fn a_segment_is_damaged_only_while_it_is_unreadable() {
    let disk = written(true);
    let log = open_replica(&disk, &config(), true, END);
    disk.fail(Fault { kind: FaultKind::Io, on: StepKind::Read, path_contains: "10.log".into(), times: 1 });
    for is_damaged in [true, false] {
        scrub_all(&log).unwrap();
        assert_eq!(log.lock().awaits_repair(), is_damaged);
    }
}

#[test]
fn a_patch_takes_no_corrupt_misplaced_or_divergent_batch() {
    let disk = written(true);
    flip(&disk, 15, 70, 0);
    let log = open_replica(&disk, &config(), true, END);
    scrub_all(&log).unwrap();
    let damage = log.lock().damage().next().cloned().unwrap();
    let mut patch = log.lock().begin_patch(&damage, Offset(15), false);
    let mut corrupt = stored(15);
    corrupt[70] ^= 1;
    for bytes in [corrupt, stored(14), stored(16), placed(15, 1, stored(15)), placed(15, 3, stored(15))] {
        assert_eq!(patch.accept(&bytes, Offset(END)).unwrap(), Accepted::Nothing);
    }
    assert_eq!(patch.remaining_bytes(), Some(BATCH));
    assert_eq!(patch.accept(&stored(15), Offset(END)).unwrap(), Accepted::Progress);
}

#[test]
fn a_repair_survives_a_power_loss_at_any_step() {
    for step in 1.. {
        let disk = written(true);
        flip(&disk, 9, 8, 0);
        disk.remove_file(&dir().join(format!("{:020}.log", 10))).unwrap();
        let log = open_replica(&disk, &config(), true, END);
        disk.crash_at(Some(disk.steps() + step));
        if repair(&log, &whole()).is_ok() {
            return assert!(step > 20, "{step} steps");
        }
        disk.restart();
        assert_heals(&open_replica(&disk, &config(), false, END), &format!("step {step}"));
    }
}

#[test]
fn recorded_damage_is_forgotten_if_another_program_has_restored_the_records() {
    let disk = written(true);
    write_file(&disk, "damage-checkpoint", b"0\n1\n13 15 missing\n");
    assert_eq!(open_replica(&disk, &config(), true, END).lock().damage().next(), None);
}

#[test]
fn a_log_that_restarts_at_a_later_offset_has_lost_nothing_after_a_kill() {
    let disk = written(true);
    open_replica(&disk, &config(), true, END).lock().truncate_fully_and_start_at(Offset(100)).unwrap();
    let log = open_replica(&disk, &config(), false, END).into_inner();
    assert_eq!(log.damage().next(), None);
    assert_eq!(log.log_start_offset(), Offset(100));
}

#[test]
fn damage_in_the_first_header_of_the_active_segment_fails_no_append() {
    let disk = written(false);
    let mut log = open_replica(&disk, &config(), false, 0).into_inner();
    let active = log.segment_base_offsets().last().unwrap();
    disk.flip_bit(&dir().join(format!("{active:020}.log")), 16, 6);
    log.append_copy(&placed(END, 3, batch(1, 10, 0)), 0).unwrap();
    assert_eq!(log.log_end_offset(), Offset(END + 1));
}

#[test]
fn a_crash_leaves_no_log_that_ends_in_a_compacted_gap() {
    let disk = disk(1);
    let config = LogConfig { compact: true, ..config() };
    let (mut log, _) = open(&disk, &config, true, 0);
    append(&mut log, batch(1, 10, 0));
    log.close().unwrap();
    write_file(&disk, "00000000000000000002.log", b"");
    let gap_end = Offset(2);
    let params = OpenParams {
        clean: false,
        recovery_point: gap_end,
        log_start_offset: Offset::ZERO,
        cleaned_to: gap_end,
        now_ms: 0,
    };
    let replica = ReplicaParams { committed: gap_end, leader_epoch: LeaderEpoch(3) };
    let (log, _) = Log::open_replica(Arc::new(disk), &dir(), Arc::new(config), params, replica).unwrap();
    assert_eq!(log.log_end_offset(), Offset(1));
}

#[test]
fn a_removed_segment_is_noticed_after_a_corrupt_one() {
    let disk = written(true);
    let segments = Vec::from_iter(names(&disk).into_iter().filter(|name| name.ends_with(".log")));
    disk.flip_bit(&dir().join(&segments[0]), 8, 2);
    write_file(&disk, &segments[0].replace(".log", ".index"), b"");
    disk.remove_file(&dir().join(&segments[1])).unwrap();
    assert_heals(&open_replica(&disk, &config(), true, END), "two faults");
}

#[test]
fn a_lost_batch_matters_to_transactions_only_if_the_next_marker_would_decide_otherwise() {
    // A plain batch, a transactional one, a commit and an abort. The capital letter is lost.
    let harmless = ["pPp", "tcPtc", "tPc", "tPa", "tP", "tTc", "tTa", "pTa", "tCtc", "taPta"];
    let harmful = ["tA", "tAtc", "tAta", "tC", "tCp", "tCt", "tCta"];
    let holds_marker = |script: &str, config: &LogConfig| {
        let disk = disk(1);
        let (mut log, _) = open(&disk, config, true, 0);
        for (offset, letter) in (0..).zip(script.to_lowercase().chars()) {
            let bytes = match letter {
                'p' => batch(1, 17, 0),
                't' => transactional(sent_by(7, 0, offset as i32, batch(1, 17, 0))),
                _ => EndTransaction { committed: letter == 'c', coordinator_epoch: 0 }.marker(7, 0, 0).build().unwrap(),
            };
            log.append_copy(&placed(offset, 0, bytes), 0).unwrap();
        }
        let lost = script.find(char::is_uppercase).unwrap() as i64;
        let base = log.segment_base_offsets().take_while(|base| base.0 <= lost).last().unwrap();
        disk.flip_bit(&dir().join(format!("{:020}.log", base.0)), (lost - base.0) as u64 * 78 + 70, 0);
        may_hold_marker(&Mutex::new(log), &(Offset(lost)..Offset(lost + 1)), &Host).unwrap()
    };
    for config in [LogConfig::default(), LogConfig { segment_bytes: 100, ..LogConfig::default() }] {
        let found = harmless.into_iter().chain(harmful).filter(|script| holds_marker(script, &config));
        assert_eq!(Vec::from_iter(found), harmful);
    }
}

const EPOCHS: &str = "leader-epoch-checkpoint";
const RIGHT_EPOCHS: &str = "0\n3\n1 0\n2 12\n3 24\n";

/// The epoch checkpoint with any one digit changed, or without any one line.
fn wrong_epochs() -> Vec<String> {
    let digits = RIGHT_EPOCHS.match_indices(char::is_numeric).flat_map(|(at, _)| {
        (0..10).map(move |digit| format!("{}{digit}{}", &RIGHT_EPOCHS[..at], &RIGHT_EPOCHS[at + 1..]))
    });
    let lines = ["1 0\n", "2 12\n", "3 24\n"].map(|line| RIGHT_EPOCHS.replace(line, "").replacen('3', "2", 1));
    digits.chain(lines).chain(["0\n0\n".to_owned()]).collect()
}

#[test]
fn a_wrong_epoch_checkpoint_is_corrected_without_another_replica() {
    let all = whole();
    let kept = batches(&all).map(|it| it.unwrap()).filter(|it| ![11, 22, 23].contains(&it.base_offset()));
    let compacted =
        Vec::from_iter(kept.flat_map(|it| placed(it.base_offset(), it.partition_leader_epoch(), batch(1, 17, 0))));
    for text in wrong_epochs() {
        for (is_sole, clean, compact) in
            [(false, true, false), (false, false, false), (false, true, true), (true, true, false)]
        {
            let case = format!("{text:?}, sole {is_sole}, clean {clean}, compact {compact}");
            let bytes = if compact { &compacted } else { &all };
            let config = LogConfig { compact, ..config() };
            let disk = disk(1);
            let (mut log, _) = open(&disk, &config, true, 0);
            log.append_copy(bytes, 0).unwrap();
            log.close().unwrap();
            write_file(&disk, EPOCHS, text.as_bytes());
            let log = match is_sole {
                true => Mutex::new(open(&disk, &config, clean, END).0),
                false => open_replica(&disk, &config, clean, END),
            };
            if is_sole {
                log.lock().assign_epoch(LeaderEpoch(3), Offset(END)).unwrap();
                correct_epochs(&log, LeaderEpoch(3));
            }
            let is_right = |log: &Log| {
                let mut offsets = batches(bytes).map(|it| it.unwrap().base_offset());
                offsets.all(|offset| log.epoch_for_offset(Offset(offset)) == Some(LeaderEpoch(1 + offset as i32 / 12)))
            };
            let may_truncate = log.lock().check_epochs_settled().is_ok();
            assert!(!may_truncate || is_right(&log.lock()), "{case}");
            scrub_all(&log).unwrap();
            assert_eq!(log.lock().damage().find(|damage| damage.kind != DamageKind::Disputed), None, "{case}");
            repair(&log, &[]).unwrap();
            assert!(read_from(&log.lock(), 0, 100) == *bytes, "{case}");
            log.lock().close().unwrap();
            assert!(is_right(&open(&disk, &config, true, END).0), "{case}");
        }
    }
}

#[test]
fn epochs_that_start_after_the_checkpointed_log_start_are_no_damage_after_a_crash() {
    for (text, clean, recovery_point, is_reported) in [
        ("0\n2\n2 15\n3 24\n", false, END, false),
        ("0\n2\n2 15\n3 24\n", false, 10, false),
        ("0\n2\n2 15\n3 24\n", true, END, true),
        ("0\n2\n2 15\n3 27\n", false, END, true),
    ] {
        let disk = written(true);
        write_file(&disk, EPOCHS, text.as_bytes());
        let (log, recovery) = recover(&disk, &config(), clean, recovery_point, END);
        assert_eq!(recovery.reason.is_some(), is_reported, "{text:?} {clean} {recovery_point}");
        assert_heals(&Mutex::new(log), text);
    }
}

#[test]
fn a_batch_with_a_wrong_epoch_stays_in_the_log_and_gets_that_of_its_copy() {
    for clean in [true, false] {
        for offset in [0, 5, 9, 10, 11, 12, 23, 24, 28, 29] {
            for (byte, bit) in [(12, 7), (14, 0), (15, 0), (15, 1)] {
                let case = format!("clean {clean}, offset {offset}, byte {byte}, bit {bit}");
                let disk = written(true);
                flip(&disk, offset, byte, bit);
                let log = open_replica(&disk, &config(), clean, END);
                scrub_all(&log).unwrap();
                assert_eq!(Vec::from_iter(log.lock().damage().map(|it| it.kind)), [DamageKind::Disputed], "{case}");
                assert_eq!(read_from(&log.lock(), 0, 100).len(), whole().len(), "{case}");
                assert_heals(&log, &case);
                assert_eq!(file(&disk, EPOCHS), RIGHT_EPOCHS.as_bytes(), "{case}");
            }
        }
    }
}

#[test]
fn the_last_confirmed_epoch_passes_over_disputed_and_unreadable_batches() {
    // The epoch of each batch, the flipped byte of the last one, and the result. The metadata is at epoch 3.
    for (epochs, flipped, expected) in [
        (&[][..], None, None),
        (&[9], None, None),
        (&[1, 9], None, Some(1)),
        (&[1, 8, 8], None, Some(8)),
        (&[1, 8, 9], None, Some(8)),
        (&[1, 8, 8, 9], None, Some(8)),
        (&[1, 8, 8, 8], Some(8), Some(8)),
        (&[1, 8, 8, 8], Some(14), Some(8)),
    ] {
        let disk = disk(1);
        let (mut log, _) = open(&disk, &config(), true, 0);
        for (offset, epoch) in (0..).zip(epochs) {
            log.append_copy(&placed(offset, *epoch, stored(offset)), 0).unwrap();
        }
        let end = epochs.len() as i64;
        if let Some(byte) = flipped {
            log.close().unwrap();
            flip(&disk, end - 1, byte, 0);
        }
        let log = open_committed(&disk, &config(), flipped.is_some(), flipped.map_or(0, |_| end), end);
        assert_eq!(log.lock().last_confirmed_epoch(), expected.map(LeaderEpoch), "{epochs:?} {flipped:?}");
    }
}

#[test]
fn committed_copies_overrule_a_wrong_epoch_entry_in_a_hole() {
    let disk = written(true);
    write_file(&disk, EPOCHS, RIGHT_EPOCHS.replace("12", "10").as_bytes());
    disk.remove_file(&dir().join(format!("{:020}.log", 10))).unwrap();
    let log = open_replica(&disk, &config(), true, END);
    let damage = log.lock().damage().next().cloned().unwrap();
    let mut patch = log.lock().begin_patch(&damage, Offset(10), false);
    assert_eq!(patch.accept(&stored(10), Offset(END)).unwrap(), Accepted::Nothing);
    patch.overrule_epochs();
    for (epoch, high_watermark) in [(0, END), (3, END), (1, 10)] {
        assert_eq!(patch.accept(&placed(10, epoch, stored(10)), Offset(high_watermark)).unwrap(), Accepted::Nothing);
    }
    assert_eq!(patch.accept(from_offset(&whole(), Offset(10)), Offset(END)).unwrap(), Accepted::Progress);
    patch.apply(&log, &Host).unwrap();
    assert_heals(&log, "overruled");
}

#[test]
fn a_wrong_damage_checkpoint_shrinks_to_the_real_hole() {
    for line in
        ["15 26 missing", "5 16 torn", "15 96 missing", "17 16 missing", "3 4 torn", "15 18 lost", "4 9 suspect"]
    {
        let disk = written(true);
        flip(&disk, 15, 70, 0);
        write_file(&disk, "damage-checkpoint", format!("0\n1\n{line}\n").as_bytes());
        let log = open_replica(&disk, &config(), true, END);
        let hole = Offset(15)..Offset(16);
        assert!(log.lock().damage().all(|it| !it.kind.needs_records() || it.offsets == hole), "{line}");
        scrub_all(&log).unwrap();
        assert_eq!(Vec::from_iter(log.lock().damage().map(|it| it.offsets.clone())), [hole], "{line}");
        assert_heals(&log, line);
    }
}

#[test]
fn giving_up_a_range_removes_no_intact_batch() {
    let disk = written(true);
    flip(&disk, 15, 70, 0);
    let log = open_replica(&disk, &config(), true, END);
    let lost = milena_log::Damage { offsets: Offset(13)..Offset(18), kind: DamageKind::Lost };
    let mut patch = log.lock().begin_patch(&lost, Offset(13), true);
    patch.give_up();
    patch.apply(&log, &Host).unwrap();
    assert!(read_from(&log.lock(), 0, 100) == Vec::from_iter((0..END).filter(|it| *it != 15).flat_map(stored)));
}

#[test]
fn a_wrong_start_of_an_aborted_transaction_in_an_earlier_segment_is_corrected() {
    // It begins at 9, after one that is committed at 8.
    for first_offset in [6, 10] {
        let disk = written(true);
        let name = format!("{:020}.txnindex", 10);
        let mut index = file(&disk, &name);
        index[17] = first_offset;
        write_file(&disk, &name, &index);
        assert_heals(&open_replica(&disk, &config(), true, END), &format!("from {first_offset}"));
    }
}

#[test]
fn a_time_index_without_its_last_entry_expires_no_segment_early() {
    let disk = written(true);
    let name = format!("{:020}.timeindex", 0);
    write_file(&disk, &name, &file(&disk, &name)[..12]);
    let (log, _) = open(&disk, &LogConfig { retention_ms: 0, ..config() }, true, END);
    assert_eq!([1009, 1010].map(|now_ms| log.due_segments(Offset(END), now_ms).unwrap().by_age), [0, 1]);
}

#[test]
fn batches_that_reach_into_the_next_segment_are_kept_by_a_rewrite() {
    use milena_io::{FileExt, OpenMode};

    let disk = written(true);
    let first = disk.open(&dir().join(format!("{:020}.log", 0)), OpenMode::Write).unwrap();
    first.write_at(&[stored(10), stored(11)].concat(), 10 * BATCH).unwrap();
    assert_heals(&open_replica(&disk, &config(), true, END), "overlapping segments");
    assert_eq!(milena_log::kept_bytes(&disk, &dir()).unwrap(), 2 * BATCH);
}

#[test]
fn a_view_is_outdated_once_a_hole_is_found_in_its_segments() {
    let disk = disk(1);
    let (mut log, _) = open(&disk, &config(), true, 0);
    log.append_copy(&whole(), 0).unwrap();
    let view = log.view_from(Offset::ZERO);
    let log = Mutex::new(log);

    disk.flip_bit(&dir().join("00000000000000000000.log"), BATCH + 70, 0);
    assert!(log.lock().is_intact(&view));
    scrub_all(&log).unwrap();
    assert!(!log.lock().is_intact(&view));
}
