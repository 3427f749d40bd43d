//! Segments in message formats 0 and 1. The files come from Kafka's own classes (`LegacySegment.java` of `milena-records`): offsets 0 to 18
//! are of format 0, 44 to 47 are a record batch, and the others up to 63 are of format 1.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use milena_io::{Disk, FileExt, SimDisk};
use milena_log::{
    BrokerCondition, CleanTask, Cleaner, CleanerConfig, CleanerHost, CleaningLimits, Finding, Log, LogConfig, LogError,
    OpenParams, VerifyReport, verify_partition,
};
use milena_records::{AnyBatch, Batch, Decompressor, any_batches, batches};
use milena_types::Offset;
use parking_lot::Mutex;

use crate::common::*;

const LOG: &[u8] = include_bytes!("../../../records/tests/data/legacy.log");
const COMPACTED: &[u8] = include_bytes!("../../../records/tests/data/legacy-compacted.log");
const T0: i64 = 1_500_000_000_000;
/// The first offset of format 1.
const FORMAT_1: i64 = 19;
const END: i64 = 64;

/// Each entry with its position.
fn entries() -> Vec<(usize, AnyBatch<'static>)> {
    let mut end = 0;
    let with_position = |entry: AnyBatch<'static>| {
        end += entry.size();
        (end - entry.size(), entry)
    };
    any_batches(LOG).map(Result::unwrap).map(with_position).collect()
}

/// Where the entry that holds `offset` begins.
fn position_of(offset: i64) -> usize {
    entries().iter().find(|(_, entry)| entry.last_offset() >= offset).map_or(LOG.len(), |(position, _)| *position)
}

/// Offset and timestamp of each record, as Kafka reads them.
fn records() -> Vec<(i64, i64)> {
    let parse = |line: &str| {
        let mut numbers = line.split('\t').map(|number| number.parse().unwrap());
        (numbers.next().unwrap(), numbers.next().unwrap())
    };
    include_str!("../../../records/tests/data/legacy.tsv").lines().map(parse).collect()
}

/// The log in segments with these base offsets and no other file. Segment number N was modified at `T0 + N * 5000`.
fn disk_with(bases: &[i64]) -> SimDisk {
    let disk = disk(1);
    disk.create_dir(&dir()).unwrap();
    for (number, base) in bases.iter().enumerate() {
        disk.set_now_ms(T0 + number as i64 * 5000);
        let end = bases.get(number + 1).map_or(LOG.len(), |next| position_of(*next));
        write_file(&disk, &format!("{base:020}.log"), &LOG[position_of(*base)..end]);
    }
    disk
}

fn read_all(log: &Log) -> Vec<u8> {
    let (mut all, mut offset) = (Vec::new(), log.log_start_offset());
    while let Some(slice) = log.read(offset, 1 << 20, Offset::MAX, true).unwrap() {
        let mut bytes = vec![0; slice.len];
        slice.file.read_exact_at(&mut bytes, slice.position).unwrap();
        offset = Offset(any_batches(&bytes).last().unwrap().unwrap().next_offset());
        all.extend(bytes);
    }
    all
}

fn assert_serves_every_offset(log: &Log) {
    for (offset, _) in records() {
        let slice = log.read(Offset(offset), 1, Offset::MAX, true).unwrap().unwrap();
        let position = position_of(slice.segment.0) + slice.position as usize;
        assert_eq!((position, slice.missing), (position_of(offset), None), "offset {offset}");
        assert_eq!(slice.len, AnyBatch::first(&LOG[position..]).unwrap().size());
    }
}

fn problems(disk: &SimDisk) -> Vec<String> {
    struct Problems(Vec<String>);
    impl VerifyReport for Problems {
        fn found(&mut self, finding: Finding) {
            self.0.extend(finding.is_problem.then_some(finding.description));
        }
        fn progress(&mut self, _: u64) {}
    }
    let (disk, mut problems): (Arc<dyn Disk>, _) = (Arc::new(disk.clone()), Problems(Vec::new()));
    verify_partition(&disk, &dir(), BrokerCondition::Stopped, None, &mut problems).unwrap();
    problems.0.into_iter().filter(|problem| problem != "is missing").collect()
}

#[test]
fn every_offset_is_served_after_any_start_and_batches_are_appended_to_the_same_segment() {
    // Compaction has left a gap in front of offset 21, in a topic that is no longer compacted.
    for (bases, clean) in [(&[0][..], false), (&[0], true), (&[0, 4, FORMAT_1, 21, 48], false)] {
        let disk = disk_with(bases);
        let (mut log, recovery) = open(&disk, &small(), clean, 0);
        assert_eq!((log.log_end_offset(), recovery.reason), (Offset(END), None));
        assert_serves_every_offset(&log);
        assert_eq!(append(&mut log, batch(2, 10, T0)), END);
        log.close().unwrap();
        assert_eq!(problems(&disk), [""; 0]);
        let (log, _) = open(&disk, &small(), true, 0);
        assert_eq!(read_all(&log), [LOG, &placed(END, 0, batch(2, 10, T0))].concat());
        assert_eq!(names(&disk).iter().filter(|name| name.ends_with(".log")).count(), bases.len());
    }
}

#[test]
fn recovery_ends_the_log_before_a_torn_or_damaged_message_and_keeps_the_intact_ones_after_it() {
    for (position, entry) in entries() {
        let end = position + entry.size();
        let mut damaged = LOG.to_vec();
        damaged[end - 1] ^= 1;
        for (bytes, kept) in [(&LOG[..end - 1], false), (&LOG[..position + 17], false), (&damaged, end < LOG.len())] {
            let disk = disk_with(&[0]);
            write_file(&disk, &format!("{:020}.log", 0), bytes);
            let (log, recovery) = open(&disk, &small(), false, 0);
            assert_eq!((read_all(&log), recovery.kept.len()), (LOG[..position].to_vec(), usize::from(kept)));
        }
    }
}

#[test]
fn indexes_of_old_kafka_versions_are_used_and_pass_verification() {
    // An append of the uncompressed offsets 48 to 51 by its last offset, and the wrapper of 56 to 59 by its first.
    let disk = disk_with(&[0, END]);
    let index = [51, position_of(48), 56, position_of(56)].map(|field| (field as u32).to_be_bytes());
    write_file(&disk, &format!("{:020}.index", 0), &index.concat());
    write_file(&disk, &format!("{:020}.timeindex", 0), &[&(T0 + 605).to_be_bytes()[..], &[0, 0, 0, 60]].concat());
    let (mut log, _) = open(&disk, &small(), true, 0);
    assert_serves_every_offset(&log);
    log.close().unwrap();
    assert_eq!(problems(&disk), [""; 0]);
    // A scan from the start of the segment would fail now.
    disk.flip_bit(&dir().join(format!("{:020}.log", 0)), 8, 7);
    let (log, _) = open(&disk, &small(), true, 0);
    assert!(matches!(log.read(Offset(50), 1, Offset::MAX, true), Err(LogError::Corrupt { .. })));
    for offset in 51..END {
        assert_eq!(
            log.read(Offset(offset), 1, Offset::MAX, true).unwrap().unwrap().position,
            position_of(offset) as u64
        );
    }
}

#[test]
fn records_are_found_by_timestamp_and_a_segment_without_timestamps_counts_by_its_modification_time() {
    let mut decompressor = Decompressor::new(1 << 20);
    let disk = disk_with(&[0, FORMAT_1]);
    let (log, _) = open(&disk, &small(), true, 0);
    for time in T0 + 1..T0 + 610 {
        let found = log.offset_for_timestamp(time, &mut decompressor).unwrap();
        assert_eq!(found.map(|found| (found.offset.0, found.timestamp)), records().into_iter().find(|it| it.1 >= time));
    }
    assert_eq!(log.offset_for_timestamp(T0, &mut decompressor).unwrap(), None);
    let newest = log.max_timestamp_offset(&mut decompressor).unwrap().unwrap();
    assert_eq!((newest.offset, newest.timestamp, newest.leader_epoch), (Offset(60), T0 + 605, None));

    // Kafka 0.10.0 had no time index.
    write_file(&disk, &format!("{FORMAT_1:020}.timeindex"), &[]);
    write_file(&disk, &format!("{FORMAT_1:020}.index"), &[]);
    let (mut log, _) = open(&disk, &small(), true, 0);
    assert_eq!(log.offset_for_timestamp(T0 + 600, &mut decompressor).unwrap().unwrap().offset, Offset(60));
    log.truncate_to(Offset(FORMAT_1)).unwrap();
    assert_eq!(log.max_timestamp_offset(&mut decompressor).unwrap(), None);
}

#[test]
fn retention_and_compaction_lag_go_by_the_modification_time_in_format_0() {
    let config = LogConfig { retention_ms: 1000, ..small() };
    let (log, _) = open(&disk_with(&[0, FORMAT_1, END]), &config, true, 0);
    let due = [1000, 1001, 1605, 1606].map(|after| log.due_segments(Offset(END), T0 + after).unwrap().by_age);
    assert_eq!(due, [0, 1, 1, 2]);
    let limits =
        |now_ms| CleaningLimits { last_stable_offset: Offset(END), min_lag_ms: 1000, max_lag_ms: i64::MAX, now_ms };
    assert_eq!(
        [999, 1000].map(|after| log.cleanable(None, &limits(T0 + after)).unwrap().end),
        [0, FORMAT_1].map(Offset)
    );
}

#[test]
fn a_copy_has_the_same_bytes_and_truncation_removes_a_whole_wrapper() {
    let disk = disk_with(&[0]);
    let params = OpenParams {
        clean: true,
        recovery_point: Offset(0),
        log_start_offset: Offset(0),
        cleaned_to: Offset(0),
        now_ms: 0,
    };
    let config = Arc::new(LogConfig { segment_bytes: 300, ..small() });
    let (mut copy, _) = Log::open(Arc::new(disk), Path::new("/data/copy-0"), config, params).unwrap();
    let mut copied = 0;
    while copied < LOG.len() {
        copied += copy.append_copy(&LOG[copied..LOG.len().min(copied + 400)], 0).unwrap();
    }
    assert_serves_every_offset(&copy);
    copy.truncate_to(Offset(58)).unwrap();
    assert_eq!(copy.log_end_offset(), Offset(56));
    copy.append_copy(&LOG[position_of(56)..], 0).unwrap();
    assert_eq!((copy.log_end_offset(), read_all(&copy)), (Offset(END), LOG.to_vec()));
}

struct Unlimited;

impl CleanerHost for Unlimited {
    fn should_continue(&mut self, _: u64) -> bool {
        true
    }

    fn monotonic_time(&self) -> Duration {
        Duration::ZERO
    }

    fn high_watermark(&self) -> Offset {
        Offset(END + 1)
    }

    fn remove_later(&mut self, _: Vec<PathBuf>) {}
}

fn compacted(disk: &SimDisk, first_dirty: i64) -> Vec<u8> {
    let log = Mutex::new(open(disk, &LogConfig { compact: true, ..small() }, true, 0).0);
    let config = CleanerConfig { map_bytes: 1 << 20, load_factor: 0.9, buffer_bytes: 0, decompressed_bytes: 1 << 20 };
    let task = CleanTask {
        first_dirty: Offset(first_dirty),
        end: Offset(END),
        now_ms: T0 + 10_000,
        delete_retention_ms: 1000,
        max_record_bytes: 99,
    };
    Cleaner::new(config).clean(&log, task, &mut Unlimited).unwrap();
    file(disk, &format!("{:020}.log", 0))
}

/// The batch without its compression, on whose exact bytes libraries differ, and its codec.
fn decompressed(batch: &Batch<'_>) -> Vec<u8> {
    batch.verify_crc().unwrap();
    let mut decompressor = Decompressor::new(1 << 20);
    let body = decompressor.decompress(batch.compression().unwrap(), batch.body()).unwrap();
    [&batch.bytes()[..8], &batch.bytes()[12..17], &batch.bytes()[21..61], body].concat()
}

#[test]
fn compaction_writes_the_record_batches_that_kafka_writes() {
    let all = |bytes: &[u8]| batches(bytes).map(|batch| decompressed(&batch.unwrap())).collect::<Vec<_>>();
    let disk = disk_with(&[0, FORMAT_1, END]);
    assert_eq!(all(&compacted(&disk, 0)), all(COMPACTED));
    assert_eq!(disk.modified_ms(&dir().join(format!("{:020}.log", 0))).unwrap(), T0 + 5000);
}

#[test]
fn recovery_keeps_the_modification_time() {
    let first = &LOG[8..position_of(1)];
    let bytes: Vec<u8> = (0..2000_i64).flat_map(|offset| [&offset.to_be_bytes(), first].concat()).collect();
    for clean in [true, false] {
        let (disk, name) = (disk_with(&[0]), format!("{:020}.log", 0));
        write_file(&disk, &name, &bytes);
        disk.set_now_ms(T0 + 1);
        let (mut log, _) = open(&disk, &LogConfig::default(), clean, 0);
        assert_eq!(log.log_end_offset(), Offset(2000));
        log.close().unwrap();
        assert_eq!(disk.modified_ms(&dir().join(name)).unwrap(), T0);
    }
}

#[test]
fn a_tombstone_is_removed_once_its_segment_is_delete_retention_ms_older_than_the_last_clean_one() {
    let bytes = compacted(&disk_with(&[0, FORMAT_1, 48, END]), 48);
    let mut tombstones = Vec::new();
    for batch in batches(&bytes).map(Result::unwrap) {
        let mut decompressor = Decompressor::new(1 << 20);
        let records = batch.records(&mut decompressor).unwrap().map(Result::unwrap);
        tombstones.extend(records.filter(|record| record.value.is_none()).map(|record| record.offset(&batch)));
    }
    // Offsets 4 and 14 are tombstones of the first segment, and no later record has their keys.
    assert_eq!(tombstones, [19, 34, 44, 49, 54]);
}

#[test]
fn retention_trusts_a_time_index_entry_that_names_a_message_inside_a_wrapper() {
    let disk = disk_with(&[0, END]);
    let newest = records().into_iter().filter(|(offset, _)| (56..=59).contains(offset)).map(|it| it.1).max().unwrap();
    write_file(&disk, &format!("{:020}.index", 0), &[]);
    write_file(&disk, &format!("{:020}.timeindex", 0), &[&newest.to_be_bytes()[..], &[0, 0, 0, 57]].concat());
    disk.set_now_ms(T0 + 1_000_000);
    write_file(&disk, &format!("{:020}.log", 0), LOG);
    let (log, _) = open(&disk, &LogConfig { retention_ms: 1000, ..small() }, true, 0);
    let last = records().into_iter().map(|it| it.1).max().unwrap();
    assert!(last < T0 + 999_000, "the file itself is not old");
    assert_eq!(log.due_segments(Offset(END), last + 1001).unwrap().by_age, 1);
}
