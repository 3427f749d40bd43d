//! A log that follows another: verbatim appends, truncation under readers, and reads behind a lagging high watermark.

use milena_io::SimDisk;
use milena_log::{FetchedBatches, Log, LogConfig, LogError, ProducerAppendError, Slice};
use milena_records::{BatchError, EndTransaction};
use milena_types::{LeaderEpoch, Offset};

use crate::common::{
    append, batch, disk, names, open, placed, producers_of, read_from, sent_by, small, steps_since, transactional,
};

fn follow(log: &mut Log, bytes: &[u8], max_epoch: i32) -> Result<usize, LogError> {
    let batches = FetchedBatches::verify(bytes, LeaderEpoch(max_epoch))?;
    log.append_fetched(batches, 0).map(|()| batches.bytes().len())
}

/// Batches of two records each, from `offset` on.
fn pairs(offset: i64, epoch: i32, count: i64) -> Vec<u8> {
    (0..count).flat_map(|at| placed(offset + 2 * at, epoch, batch(2, 39, i64::from(epoch)))).collect()
}

fn epochs(log: &Log) -> Vec<(i32, i64)> {
    log.leader_epochs().iter().map(|entry| (entry.epoch.0, entry.start_offset.0)).collect()
}

fn empty(disk: &SimDisk) -> Log {
    open(disk, &LogConfig::default(), true, 0).0
}

#[test]
fn a_response_is_one_write_and_no_read() {
    let disk = disk(1);
    let mut log = empty(&disk);
    let (bytes, before) = (pairs(0, 1, 2000), (disk.trace().len(), disk.reads()));
    assert_eq!(follow(&mut log, &bytes, 1).unwrap(), bytes.len());
    assert_eq!((steps_since(&disk, before.0), disk.reads()), (vec![format!("Write {:020}.log", 0)], before.1));
    assert_eq!(read_from(&log, 0, 1 << 20), bytes);
}

#[test]
fn a_partial_last_batch_is_dropped_wherever_it_ends() {
    let bytes = pairs(4, 1, 2);
    for len in 0..=bytes.len() {
        let batches = FetchedBatches::verify(&bytes[..len], LeaderEpoch(1)).unwrap();
        let whole = len / 100;
        assert_eq!(batches.bytes(), &bytes[..whole * 100]);
        assert_eq!(batches.offsets(), (whole > 0).then(|| Offset(4)..Offset(4 + 2 * whole as i64)));
    }
    let mut log = empty(&disk(1));
    assert_eq!((follow(&mut log, &bytes[..99], 1).unwrap(), log.log_end_offset()), (0, Offset(0)));
}

#[test]
fn everything_from_the_first_batch_above_the_epoch_of_the_fetch_is_dropped() {
    let mut log = empty(&disk(1));
    let bytes = [pairs(0, 2, 1), pairs(2, 3, 1), pairs(4, 4, 1), pairs(6, 3, 1), vec![0; 50]].concat();
    assert_eq!(follow(&mut log, &bytes, 3).unwrap(), 200);
    assert_eq!((log.log_end_offset(), epochs(&log)), (Offset(4), vec![(2, 0), (3, 2)]));
}

#[test]
fn nothing_of_a_corrupt_response_is_appended() {
    let mut log = empty(&disk(1));
    let good = pairs(0, 1, 3);
    // From the magic of the last batch on, every bit is checked.
    for at in 216..good.len() {
        let mut bytes = good.clone();
        bytes[at] ^= 0x10;
        assert!(matches!(follow(&mut log, &bytes, 1), Err(LogError::Malformed(_))), "byte {at}");
    }
    let zeros = [good, vec![0; 100]].concat();
    assert!(matches!(follow(&mut log, &zeros, 1), Err(LogError::Malformed(BatchError::LengthTooSmall { .. }))));
    for second in [1, -4, i64::MAX - 1, i64::MAX] {
        let bytes = [pairs(0, 1, 1), pairs(second, 1, 1)].concat();
        assert!(matches!(follow(&mut log, &bytes, 1), Err(LogError::OutOfOrder { .. })), "offset {second}");
    }
    assert_eq!((log.log_end_offset(), log.size(), log.is_poisoned()), (Offset(0), 0, false));
}

#[test]
fn a_compacted_log_is_copied_across_segments_and_survives_a_kill() {
    let disk = disk(1);
    let config = LogConfig { compact: true, ..small() };
    let (mut log, _) = open(&disk, &config, true, 0);
    let mut emptied = batch(3, 0, 7);
    emptied[57..61].fill(0);
    let mut bytes = placed(5, 1, sent_by(7, 0, 10, emptied));
    bytes.extend((1..100).flat_map(|at| pairs(10 * at, 1, 1)));
    bytes.extend(placed(2000, 2, batch(1, 5000, 7)));
    bytes.extend(pairs(1 << 40, 2, 1));
    assert_eq!(follow(&mut log, &bytes, 2).unwrap(), bytes.len());
    assert_eq!(log.segment_base_offsets().map(|base| base.0).collect::<Vec<_>>(), [0, 402, 802, 992, 1 << 40]);
    assert!(log.needs_flush());
    let check = |log: &Log| {
        assert_eq!(read_from(log, 0, 1 << 20), bytes);
        assert_eq!((epochs(log), log.producers().collect()), (vec![(1, 5), (2, 2000)], producers_of(&bytes)));
    };
    check(&log);
    disk.kill_process();
    check(&open(&disk, &config, false, 0).0);
}

#[test]
fn a_truncation_into_a_gap_ends_the_log_after_its_last_batch() {
    // Inside a segment, across an emptied segment, above the log start offset, and before the first batch.
    for (start, offset, end) in [(0, 7, 6), (0, 10, 6), (0, 1 << 40, 12), (0, 12, 12), (8, 9, 8), (0, 3, 0)] {
        let mut log = empty(&disk(1));
        follow(&mut log, &[pairs(4, 1, 1), pairs(10, 2, 1)].concat(), 3).unwrap();
        log.roll(0).unwrap();
        follow(&mut log, &pairs(1 << 40, 3, 1), 3).unwrap();
        log.set_log_start_offset(Offset(start)).unwrap();
        assert!(log.truncate_to(Offset(offset)).unwrap());
        assert_eq!((log.log_start_offset(), log.log_end_offset()), (Offset(start), Offset(end)), "offset {offset}");
        (start..end).for_each(|offset| _ = slice_at(&log, offset));
        follow(&mut log, &pairs(end, 4, 1), 4).unwrap();
        assert_eq!(read_from(&log, end, 1 << 20), pairs(end, 4, 1));
    }
}

#[test]
fn only_an_empty_log_takes_a_batch_that_holds_its_end() {
    let mut log = empty(&disk(1));
    log.truncate_fully_and_start_at(Offset(11)).unwrap();
    assert!(matches!(follow(&mut log, &pairs(9, 1, 3), 1), Err(LogError::OutOfOrder { .. })));
    let bytes = pairs(10, 1, 2);
    follow(&mut log, &bytes, 1).unwrap();
    assert_eq!((log.log_start_offset(), log.log_end_offset()), (Offset(11), Offset(14)));
    assert_eq!(read_from(&log, 11, 1 << 20), bytes);
    assert!(matches!(follow(&mut log, &pairs(13, 1, 1), 1), Err(LogError::OutOfOrder { .. })));
}

#[test]
fn a_deposed_leader_forgets_an_epoch_in_which_it_wrote_nothing() {
    for truncates in [true, false] {
        let mut log = empty(&disk(1));
        follow(&mut log, &pairs(0, 4, 2), 4).unwrap();
        log.assign_epoch(LeaderEpoch(5), Offset(4)).unwrap();
        if truncates {
            assert!(!log.truncate_to(Offset(8)).unwrap());
        } else {
            follow(&mut log, &pairs(4, 4, 1), 6).unwrap();
        }
        assert_eq!(epochs(&log), [(4, 0)]);
    }
}

#[test]
fn a_promoted_follower_knows_the_producers_and_transactions_that_survived_its_truncation() {
    let mut log = open(&disk(1), &small(), true, 0).0;
    let abort = EndTransaction { committed: false, coordinator_epoch: 1 }.marker(8, 0, 0).build().unwrap();
    let kept = [
        placed(0, 1, sent_by(7, 0, 0, batch(2, 10, 0))),
        placed(2, 1, transactional(sent_by(8, 0, 0, batch(2, 10, 0)))),
    ];
    let lost = [placed(4, 2, abort), placed(5, 2, sent_by(7, 0, 2, batch(2, 10, 0)))];
    follow(&mut log, &[kept.concat(), lost.concat()].concat(), 2).unwrap();
    let aborted = |log: &Log| log.aborted_transactions(Offset(0), &slice_at(log, 0), Offset::MAX).unwrap().len();
    assert_eq!((log.last_stable_offset(Offset(4)), aborted(&log)), (Offset(2), 1));
    assert!(log.truncate_to(Offset(4)).unwrap());
    assert_eq!((log.has_open_transaction(8, 0), aborted(&log), epochs(&log)), (true, 0, vec![(1, 0)]));
    let [mut again, mut next] = [0, 2].map(|sequence| sent_by(7, 0, sequence, batch(2, 10, 0)));
    let appended = log.append(&mut [&mut again, &mut next], &[], LeaderEpoch(3), 0).unwrap();
    assert_eq!(appended.rejected, [(0, ProducerAppendError::Duplicate { first_offset: Offset(0), timestamp: 0 })]);
    assert_eq!((appended.first_offset, log.last_stable_offset(Offset(6))), (Offset(4), Offset(2)));
}

fn slice_at(log: &Log, offset: i64) -> Slice {
    log.read(Offset(offset), 1 << 20, Offset::MAX, true).unwrap().unwrap()
}

#[test]
fn a_slice_never_yields_bytes_that_were_appended_after_a_truncation() {
    // Inside a segment, at a later segment's base offset, at the first one's, and a restart there.
    for offset in [Some(10), Some(80), Some(0), None] {
        let disk = disk(1);
        let mut log = open(&disk, &small(), true, 0).0;
        let mut held: Vec<(Slice, Vec<u8>)> = Vec::new();
        let content = |slice: &Slice| {
            let mut bytes = vec![0; slice.len];
            let len = slice.file.read_at(&mut bytes, slice.position).unwrap();
            bytes[..len].to_vec()
        };
        for epoch in 1..5 {
            let (end, kept) = (log.log_end_offset().0, read_from(&log, 0, 1 << 20));
            let new = pairs(end, epoch, 60);
            follow(&mut log, &new, epoch).unwrap();
            assert_eq!(read_from(&log, 0, 1 << 20), [kept, new].concat());
            assert!(held.iter().all(|(slice, bytes)| bytes.starts_with(&content(slice))), "{offset:?}, epoch {epoch}");
            let slices = log.segment_base_offsets().map(|base| slice_at(&log, base.0));
            held.extend(slices.map(|slice| (slice.clone(), content(&slice))));
            match offset {
                Some(offset) => assert!(log.truncate_to(Offset(offset)).unwrap()),
                None => log.truncate_fully_and_start_at(Offset(0)).unwrap(),
            }
        }
        assert!(names(&disk).iter().all(|name| !name.ends_with(".deleted")));
    }
}

#[test]
fn readers_behind_a_lagging_high_watermark_need_no_disk() {
    let disk = disk(1);
    let mut log = empty(&disk);
    log.last_stable_offset(Offset(0));
    for end in 1..=2000 {
        append(&mut log, batch(1, 39, 0));
        // 16 connections with five requests each, and a consumer that is as far behind again.
        let (high_watermark, consumer) = ((end - 80).max(0), (end - 160).max(0));
        log.last_stable_offset(Offset(high_watermark));
        let before = disk.reads();
        for (from, to) in [(high_watermark, end), ((high_watermark + end) / 2, end), (consumer, high_watermark)] {
            let slice = log.read(Offset(from), 1 << 20, Offset(to), true).unwrap();
            let expected = (from < to).then(|| (from as u64 * 100, (to - from) as usize * 100));
            assert_eq!(slice.map(|slice| (slice.position, slice.len)), expected);
        }
        assert_eq!(disk.reads(), before, "at offset {end}");
    }
}
