//! Partition verification and index rebuilds.

use std::sync::Arc;

use crate::common::*;
use crate::resume;
use milena_io::{Disk, SimDisk};
use milena_log::{
    BrokerCondition, Finding, LogConfig, RebuildReport, RebuiltIndex, TxnMarker, UnreadableSegment, VerifyReport,
    rebuild_indexes, verify_partition,
};
use milena_records::EndTransaction;
use milena_types::{LeaderEpoch, Offset};

#[derive(Default)]
struct Reports {
    problems: Vec<String>,
    notes: Vec<String>,
    bytes: u64,
    changed: Vec<String>,
}

impl VerifyReport for Reports {
    fn found(&mut self, Finding { path, position, is_problem, description }: Finding) {
        let at = position.map_or(String::new(), |position| format!("@{position}"));
        let text = format!("{}{at}: {description}", path.file_name().unwrap().display());
        (if is_problem { &mut self.problems } else { &mut self.notes }).push(text);
    }

    fn progress(&mut self, bytes: u64) {
        self.bytes += bytes;
    }
}

impl RebuildReport for Reports {
    fn rebuilt(&mut self, index: RebuiltIndex) {
        if index.changed {
            self.changed.push(index.path.file_name().unwrap().display().to_string());
        }
    }

    fn unreadable(&mut self, place: UnreadableSegment) {
        self.problems.push(format!("@{}: {}", place.position, place.reason));
    }

    fn progress(&mut self, bytes: u64) {
        self.bytes += bytes;
    }
}

/// Forty batches of two records in two segments, closed cleanly.
fn closed() -> SimDisk {
    let disk = disk(1);
    let (mut log, _) = open(&disk, &small(), true, 0);
    for at in 0..40 {
        append(&mut log, batch(2, 100, 1000 + at));
    }
    log.close().unwrap();
    disk
}

const FIRST: &str = "00000000000000000000";
const SECOND: &str = "00000000000000000050";

fn checked(disk: &SimDisk, condition: BrokerCondition) -> Reports {
    let mut reports = Reports::default();
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    verify_partition(&disk, &dir(), condition, None, &mut reports).unwrap();
    reports
}

fn rebuilt(disk: &SimDisk) -> Reports {
    let mut reports = Reports::default();
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    rebuild_indexes(&disk, &dir(), 256, &mut reports).unwrap();
    reports
}

fn with_byte(disk: &SimDisk, name: &str, at: usize) {
    let mut bytes = file(disk, name);
    bytes[at] ^= 0x40;
    write_file(disk, name, &bytes);
}

#[test]
fn a_log_that_was_closed_has_no_problem_and_is_read_whole() {
    let reports = checked(&closed(), BrokerCondition::Stopped);
    assert_eq!((reports.problems, reports.notes, reports.bytes), (vec![], vec![], 40 * 161));
}

#[test]
fn a_flipped_bit_is_found_at_its_batch_and_the_batches_after_are_checked_too() {
    let disk = closed();
    with_byte(&disk, &format!("{FIRST}.log"), 161 * 3 + 100);
    with_byte(&disk, &format!("{FIRST}.log"), 161 * 7 + 100);
    let problems = checked(&disk, BrokerCondition::Running).problems;
    assert_eq!(problems.len(), 2, "{problems:?}");
    assert!(problems[0].starts_with(&format!("{FIRST}.log@483: CRC is ")), "{problems:?}");
    assert!(problems[1].starts_with(&format!("{FIRST}.log@1127: CRC is ")), "{problems:?}");
}

#[test]
fn an_overwritten_base_offset_is_one_finding_for_any_value() {
    for at in (0..8).flat_map(|first| (first + 1..8).map(move |second| [first, second])) {
        for condition in [BrokerCondition::Stopped, BrokerCondition::Crashed] {
            for (segment, batch) in [(FIRST, 3), (FIRST, 24), (SECOND, 5)] {
                let disk = closed();
                at.iter().for_each(|at| with_byte(&disk, &format!("{segment}.log"), 161 * batch + at));
                let reports = checked(&disk, condition);
                let place = format!("{segment}.log@{}: ", 161 * batch);
                let found = (reports.problems, reports.notes);
                assert!(found.0.len() == 1 && found.0[0].starts_with(&place), "{at:?} {batch}: {found:?}");
                let recovered = segment == SECOND && condition == BrokerCondition::Crashed;
                let start = if recovered { "files that end with .cut" } else { "a startup does not repair it" };
                assert!(found.0[0].ends_with(start), "{found:?}");
            }
        }
    }
}

#[test]
fn a_torn_end_is_a_problem_only_after_a_clean_shutdown() {
    for (condition, problems) in
        [(BrokerCondition::Stopped, 1), (BrokerCondition::Crashed, 0), (BrokerCondition::Running, 0)]
    {
        let disk = closed();
        let name = format!("{SECOND}.log");
        let mut bytes = file(&disk, &name);
        bytes.extend_from_slice(&placed(80, 0, batch(2, 100, 2000))[..90]);
        write_file(&disk, &name, &bytes);
        let reports = checked(&disk, condition);
        assert_eq!((reports.problems.len(), reports.notes.len()), (problems, 1 - problems), "{condition:?}");
        // A torn batch in an inactive segment is always a problem.
        let bytes = file(&disk, &format!("{FIRST}.log"));
        write_file(&disk, &format!("{FIRST}.log"), &bytes[..bytes.len() - 1]);
        assert_eq!(checked(&disk, condition).problems.len(), problems + 1, "{condition:?}");
    }
}

#[test]
fn every_wrong_index_entry_is_found_at_its_byte() {
    for (kind, entry, at) in [("index", 8, 7), ("index", 8, 3), ("timeindex", 12, 7), ("timeindex", 12, 11)] {
        let disk = closed();
        let name = format!("{FIRST}.{kind}");
        with_byte(&disk, &name, 2 * entry + at);
        let problems = checked(&disk, BrokerCondition::Running).problems;
        assert!(problems.iter().any(|problem| problem.starts_with(&format!("{name}@"))), "{kind} {at}: {problems:?}");
    }
}

#[test]
fn findings_are_plain_words() {
    let (index, log, aborts) = (format!("{FIRST}.index"), format!("{FIRST}.log"), format!("{FIRST}.txnindex"));
    let twice = [0u8, 0, 0, 3, 0, 0, 0, 161].repeat(2);
    for (name, bytes, expected) in [
        (index.as_str(), &twice[..], "offset 3 at byte 161 can't follow offset 3 at byte 161"),
        (index.as_str(), &twice[..9], "1 byte is left after the entries"),
        (log.as_str(), &twice[..1], "1 byte is left, less than a batch header; 1 byte from here on"),
        (aborts.as_str(), &[1u8; 34][..], "the transaction of producer -1 (offsets "),
    ] {
        let disk = closed();
        write_file(&disk, name, bytes);
        let problems = checked(&disk, BrokerCondition::Stopped).problems;
        assert!(problems.iter().any(|problem| problem.contains(expected)), "{expected}: {problems:?}");
    }
}

#[test]
fn missing_files_truncated_files_and_those_of_another_partition_are_found() {
    let damages: [fn(&SimDisk); 7] = [
        |disk| disk.remove_file(&dir().join(format!("{FIRST}.index"))).unwrap(),
        |disk| disk.remove_file(&dir().join(format!("{FIRST}.timeindex"))).unwrap(),
        |disk| write_file(disk, &format!("{FIRST}.timeindex"), &[]),
        |disk| write_file(disk, &format!("{FIRST}.index"), &file(disk, &format!("{FIRST}.index"))[..9]),
        |disk| write_file(disk, "leader-epoch-checkpoint", b"0\n1\nx y\n"),
        |disk| write_file(disk, "leader-epoch-checkpoint", b"0\n1\n3 0\n"),
        |disk| write_file(disk, &format!("{SECOND}.snapshot"), &[1; 40]),
    ];
    for (number, damage) in damages.into_iter().enumerate() {
        let disk = closed();
        damage(&disk);
        assert!(!checked(&disk, BrokerCondition::Stopped).problems.is_empty(), "damage {number}");
    }
}

#[test]
fn nothing_is_changed_by_a_check() {
    let disk = closed();
    with_byte(&disk, &format!("{FIRST}.log"), 500);
    write_file(&disk, &format!("{FIRST}.index"), &[7; 30]);
    let before: Vec<_> = names(&disk).into_iter().map(|name| (file(&disk, &name), name)).collect();
    checked(&disk, BrokerCondition::Crashed);
    assert_eq!(before, names(&disk).into_iter().map(|name| (file(&disk, &name), name)).collect::<Vec<_>>());
}

#[test]
fn rebuilt_indexes_equal_those_that_the_broker_wrote() {
    let disk = closed();
    let contents =
        |disk: &SimDisk| -> Vec<_> { names(disk).into_iter().map(|name| (file(disk, &name), name)).collect() };
    let before = contents(&disk);
    assert!(rebuilt(&disk).changed.is_empty(), "valid files are unchanged");
    disk.remove_file(&dir().join(format!("{FIRST}.index"))).unwrap();
    write_file(&disk, &format!("{SECOND}.index"), &[9; 77]);
    write_file(&disk, &format!("{SECOND}.timeindex"), &[]);
    let reports = rebuilt(&disk);
    assert_eq!(reports.changed, [format!("{FIRST}.index"), format!("{SECOND}.index"), format!("{SECOND}.timeindex")]);
    assert_eq!(contents(&disk), before);
}

#[test]
fn a_crash_while_an_index_is_replaced_leaves_the_old_one_or_the_new() {
    let name = format!("{FIRST}.index");
    let new = file(&closed(), &name);
    let old = vec![5; 16];
    for step in 0.. {
        let disk = closed();
        write_file(&disk, &name, &old);
        disk.sync_file_system(&dir()).unwrap();
        disk.crash_at(Some(disk.steps() + 1 + step));
        let shared: Arc<dyn Disk> = Arc::new(disk.clone());
        let ended = rebuild_indexes(&shared, &dir(), 256, &mut Reports::default());
        let crashed = disk.has_crashed();
        disk.restart();
        let found = file(&disk, &name);
        assert!(found == new || (crashed && found == old), "step {step}: {ended:?}");
        rebuilt(&disk);
        assert_eq!(file(&disk, &name), new, "step {step}");
        if !crashed {
            assert!(step > 3, "{step} steps");
            break;
        }
    }
}

/// Two transactions in two segments: the first was aborted in the second segment, the other committed there.
fn with_transactions() -> SimDisk {
    let disk = disk(1);
    let config = LogConfig { transaction_verification: false, ..small() };
    let (mut log, _) = open(&disk, &config, true, 0);
    for (id, count) in [(7, 20), (8, 10)] {
        for sequence in 0..count {
            append(&mut log, transactional(sent_by(id, 0, sequence, batch(1, 100, 1000 + i64::from(sequence)))));
        }
    }
    for (producer_id, committed) in [(7, false), (8, true)] {
        let end = EndTransaction { committed, coordinator_epoch: 1 };
        let (producer_epoch, transaction_version, log_append_time) = (1, 2, false);
        let marker = TxnMarker { producer_id, producer_epoch, end, transaction_version, log_append_time };
        log.append_marker(&marker, LeaderEpoch(0), 2000).unwrap().unwrap();
    }
    log.close().unwrap();
    disk
}

const TXN_INDEX: &str = "00000000000000000025.txnindex";

#[test]
fn wrong_transaction_index_entries_are_found_and_rebuilt() {
    let sound = with_transactions();
    let bytes = file(&sound, TXN_INDEX);
    assert_eq!(bytes.len(), 34);
    assert!(checked(&sound, BrokerCondition::Stopped).problems.is_empty());
    assert!(rebuilt(&sound).changed.is_empty());
    // Corrupt version, producer, first offset, last offset and last stable offset; a truncated entry; an extra entry.
    let flipped = [1, 9, 17, 25, 26].map(|at| {
        let mut bytes = bytes.clone();
        bytes[at] ^= 0x40;
        bytes
    });
    for damaged in flipped.into_iter().chain([bytes[..33].to_vec(), [&bytes[..], &bytes].concat()]) {
        let disk = with_transactions();
        write_file(&disk, TXN_INDEX, &damaged);
        let problems = checked(&disk, BrokerCondition::Running).problems;
        assert!(problems.iter().any(|problem| problem.starts_with(TXN_INDEX)), "{damaged:?}: {problems:?}");
        assert_eq!(rebuilt(&disk).changed, [TXN_INDEX], "{damaged:?}");
        assert_eq!(file(&disk, TXN_INDEX), bytes, "{damaged:?}");
    }
}

#[test]
fn a_resume_point_does_not_undo_the_rebuild_of_a_transaction_index() {
    let disk = with_transactions();
    disk.remove_file(&dir().join(TXN_INDEX)).unwrap();
    open(&disk, &small(), true, 32).0.begin_resume_point(1).unwrap().unwrap().write().unwrap();
    rebuilt(&disk);
    open(&disk, &small(), false, 32).0.close().unwrap();
    assert_eq!(file(&disk, TXN_INDEX), file(&with_transactions(), TXN_INDEX));
}

#[test]
fn an_abort_that_its_index_lacks_is_found_and_entered_again() {
    let (missing, emptied) = (with_transactions(), with_transactions());
    missing.remove_file(&dir().join(TXN_INDEX)).unwrap();
    write_file(&emptied, TXN_INDEX, &[]);
    for disk in [missing, emptied] {
        let problems = checked(&disk, BrokerCondition::Stopped).problems;
        assert!(
            matches!(&problems[..], [one] if one.starts_with(TXN_INDEX) && one.contains("producer 7")),
            "{problems:?}"
        );
        rebuilt(&disk);
        assert_eq!(file(&disk, TXN_INDEX), file(&with_transactions(), TXN_INDEX));
    }
}

#[test]
fn transaction_indexes_after_unreadable_data_are_left_unchanged() {
    let disk = with_transactions();
    with_byte(&disk, &format!("{FIRST}.log"), 161 * 3 + 100);
    assert_eq!(rebuilt(&disk).problems.len(), 1);
    assert_eq!(file(&disk, TXN_INDEX), file(&with_transactions(), TXN_INDEX));
}

#[test]
fn a_damaged_segment_keeps_the_indexes_that_lead_after_the_damage() {
    let disk = closed();
    with_byte(&disk, &format!("{FIRST}.log"), 161 * 3 + 100);
    let reports = rebuilt(&disk);
    assert_eq!((reports.problems.len(), reports.changed), (1, vec![]));
    disk.remove_file(&dir().join(format!("{FIRST}.index"))).unwrap();
    assert_eq!(rebuilt(&disk).changed, [format!("{FIRST}.index")]);
}

#[test]
fn offsets_that_are_missing_between_segments_are_reported() {
    let disk = closed();
    let name = format!("{FIRST}.log");
    write_file(&disk, &name, &file(&disk, &name)[..161 * 24]);
    let notes = checked(&disk, BrokerCondition::Stopped).notes;
    assert!(
        matches!(&notes[..], [one] if one.starts_with(SECOND) && one.contains("48 to 49 before it are lost")),
        "{notes:?}"
    );
}

#[test]
fn a_missing_partition_directory_is_detected_by_its_recovery_point() {
    let disk = closed();
    let (root, shared): (_, Arc<dyn Disk>) = (dir().parent().unwrap().to_owned(), Arc::new(disk.clone()));
    write_file(&disk, root.join("recovery-point-offset-checkpoint").to_str().unwrap(), b"0\n2\ngone 0 7\nempty 0 0\n");
    let mut reports = Reports::default();
    milena_log::verify_directory(&shared, &root, BrokerCondition::Stopped, &mut reports).unwrap();
    let gone: Vec<_> =
        reports.problems.iter().filter(|problem| problem.ends_with("whose directory is missing")).collect();
    assert!(matches!(gone[..], [one] if one.contains("offset 7 for gone-0")), "{:?}", reports.problems);
}

#[test]
fn a_read_that_begins_at_a_batch_with_offsets_beyond_its_segment_is_rejected() {
    let disk = closed();
    with_byte(&disk, &format!("{FIRST}.log"), 4);
    let (log, _) = open(&disk, &small(), true, 0);
    for _ in 0..2 {
        let read = log.read(Offset(0), 1000, Offset::MAX, true);
        assert!(matches!(read, Err(milena_log::LogError::Corrupt { position: 0, .. })), "{read:?}");
    }
    assert!(log.read(Offset(30), 1000, Offset::MAX, true).unwrap().is_some());
}

#[test]
fn an_index_that_compaction_has_not_renamed_yet_is_no_problem() {
    let disk = closed();
    disk.rename(&dir().join(format!("{FIRST}.timeindex")), &dir().join(format!("{FIRST}.timeindex.swap"))).unwrap();
    assert_eq!(checked(&disk, BrokerCondition::Crashed).problems, [""; 0]);
}

#[test]
fn no_truncation_is_announced_below_a_valid_resume_point() {
    let with_flipped_bytes = |places: &[(&str, u64)]| {
        let (disk, _) = resume::written(20, 30);
        for &(name, position) in places {
            with_byte(&disk, name, position as usize);
        }
        checked(&disk, BrokerCondition::Crashed)
    };
    let batch = |offset: u64| ("00000000000000000000.log", offset * resume::BATCH + 70);
    let truncates = |reports: &Reports| reports.problems[0].contains("the next startup truncates");
    assert!(!truncates(&with_flipped_bytes(&[batch(10)])));
    assert!(truncates(&with_flipped_bytes(&[batch(25)])));
    let reports = with_flipped_bytes(&[batch(10), (resume::POINT, 40)]);
    assert!(truncates(&reports));
    assert!(reports.notes.iter().any(|note| note.starts_with(resume::POINT)), "{:?}", reports.notes);
}
