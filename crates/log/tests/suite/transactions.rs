//! Transactions across appends, rolls, truncations and restarts: the last stable offset, the transaction index and the
//! aborted transactions returned to `read_committed` consumers.

use crate::common::*;
use milena_io::{Disk, FileExt, SimDisk};
use milena_log::{AbortedTxn, Log, LogConfig, OpenParams, ProducerAppendError, TxnMarker, VerificationStart};
use milena_records::{Batch, EndTransaction, batches};
use milena_types::{LeaderEpoch, Offset};

/// Segments of about ten batches; transactions begin without verification.
fn config() -> LogConfig {
    LogConfig {
        segment_bytes: 1600,
        index_interval_bytes: 200,
        transaction_verification: false,
        ..LogConfig::default()
    }
}

fn opened(disk: &SimDisk, clean: bool, recovery_point: i64) -> Log {
    open(disk, &config(), clean, recovery_point).0
}

/// A batch of one record in a transaction of producer `id`.
fn in_transaction(id: i64, epoch: i16, sequence: i32) -> Vec<u8> {
    transactional(sent_by(id, epoch, sequence, batch(1, 80, 1000)))
}

fn marker(id: i64, epoch: i16, committed: bool) -> TxnMarker {
    TxnMarker {
        producer_id: id,
        producer_epoch: epoch,
        end: EndTransaction { committed, coordinator_epoch: 3 },
        transaction_version: 2,
        log_append_time: false,
    }
}

fn end(log: &mut Log, id: i64, epoch: i16, committed: bool) -> i64 {
    log.append_marker(&marker(id, epoch, committed), LeaderEpoch(0), 2000).unwrap().unwrap().0
}

fn stable(log: &mut Log) -> i64 {
    let end = log.log_end_offset();
    log.last_stable_offset(end).0
}

/// One segment. Producer 1 stays open from offset 0, producer 2 aborts at 3 and 6, and producer 3 begins at 4 and
/// aborts at 7.
fn three_aborted(disk: &SimDisk) -> Log {
    let mut log = opened(disk, true, 0);
    append(&mut log, in_transaction(1, 0, 0));
    append(&mut log, in_transaction(2, 0, 0));
    append(&mut log, in_transaction(2, 0, 1));
    end(&mut log, 2, 1, false);
    append(&mut log, in_transaction(3, 0, 0));
    append(&mut log, in_transaction(2, 1, 0));
    end(&mut log, 2, 2, false);
    end(&mut log, 3, 1, false);
    log
}

fn three_entries() -> [AbortedTxn; 3] {
    let entry = |producer_id, first_offset, last_offset| AbortedTxn {
        producer_id,
        first_offset,
        last_offset,
        last_stable_offset: Offset(0),
    };
    [entry(2, Offset(1), Offset(3)), entry(2, Offset(5), Offset(6)), entry(3, Offset(4), Offset(7))]
}

/// The aborted transactions returned for a read of at most `len` bytes from `offset` up to the log end.
fn aborted_in(log: &Log, offset: i64, len: usize) -> Vec<AbortedTxn> {
    let end = log.log_end_offset();
    let slice = log.read(Offset(offset), len, end, true).unwrap().unwrap();
    log.aborted_transactions(Offset(offset), &slice, end).unwrap()
}

fn txn_index(base: i64) -> String {
    format!("{base:020}.txnindex")
}

fn has_txn_index(disk: &SimDisk) -> bool {
    names(disk).iter().any(|name| name.ends_with(".txnindex"))
}

#[test]
fn the_last_stable_offset_is_where_the_first_open_transaction_began() {
    let disk = disk(1);
    let mut log = three_aborted(&disk);
    assert_eq!((stable(&mut log), log.first_unstable_offset()), (0, Some(Offset(0))));
    log.set_log_start_offset(Offset(2)).unwrap();
    assert_eq!(stable(&mut log), 2, "not below the log start");
    assert_eq!(end(&mut log, 1, 1, true), 8);
    assert_eq!(log.last_stable_offset(Offset(8)), Offset(2), "the marker is not replicated");
    assert_eq!((stable(&mut log), log.first_unstable_offset()), (9, None));
    append(&mut log, in_transaction(1, 1, 0));
    assert_eq!(stable(&mut log), 9);
}

#[test]
fn a_marker_is_one_batch_of_one_record_and_ends_the_transaction() {
    let disk = disk(1);
    let mut log = opened(&disk, true, 0);
    append(&mut log, in_transaction(7, 3, 0));
    append(&mut log, in_transaction(7, 3, 1));
    assert_eq!(end(&mut log, 7, 4, true), 2);
    let bytes = read_from(&log, 2, 1000);
    let written = Batch::parse(&bytes).unwrap();
    assert_eq!(written.verify_crc(), Ok(()));
    assert_eq!((written.size(), written.attributes(), written.max_timestamp()), (78, 0x30, 2000));
    assert_eq!(EndTransaction::of(&written), Some(EndTransaction { committed: true, coordinator_epoch: 3 }));
    let state = log.producers().next().unwrap();
    assert_eq!((state.epoch, state.last_sequence, state.timestamp), (4, -1, 2000));
    assert_eq!((state.coordinator_epoch, state.current_txn_first_offset), (3, None));
    assert_eq!(opened(&disk, false, 0).producers().next(), Some(state), "recovery gives the same result");
    let stamped = TxnMarker { log_append_time: true, ..marker(7, 5, true) };
    log.append_marker(&stamped, LeaderEpoch(0), 3000).unwrap().unwrap();
    assert_eq!(Batch::parse(&read_from(&log, 3, 1000)).unwrap().attributes(), 0x38);
}

#[test]
fn a_rejected_marker_writes_nothing() {
    let disk = disk(1);
    let mut log = three_aborted(&disk);
    let before = disk.steps();
    assert_eq!(
        log.append_marker(&marker(1, 0, true), LeaderEpoch(0), 0).unwrap(),
        Err(ProducerAppendError::InvalidProducerEpoch)
    );
    let mut late = marker(2, 3, true);
    late.end.coordinator_epoch = 2;
    assert_eq!(log.append_marker(&late, LeaderEpoch(0), 0).unwrap(), Err(ProducerAppendError::CoordinatorFenced));
    assert_eq!((disk.steps(), log.log_end_offset()), (before, Offset(8)));
}

#[test]
fn a_transaction_needs_its_guard_when_verification_is_on() {
    let disk = disk(1);
    let on = LogConfig { transaction_verification: true, ..config() };
    let (mut log, _) = open(&disk, &on, true, 0);
    let (mut first, mut second) = (in_transaction(7, 0, 0), in_transaction(7, 0, 1));
    let unverified = log.append(&mut [&mut first], &[], LeaderEpoch(0), 0).unwrap().rejected;
    assert_eq!(unverified, [(0, ProducerAppendError::InvalidTransactionState)]);
    let start = VerificationStart { producer_id: 7, epoch: 0, base_sequence: 0, epoch_bumps: true, now_ms: 0 };
    let guard = log.begin_verification(&start).unwrap();
    let appended = log.append(&mut [&mut first, &mut second], &[guard], LeaderEpoch(0), 0).unwrap();
    assert_eq!((appended.rejected.len(), appended.last_offset), (0, Offset(1)), "the second follows the first");
    assert_eq!((log.begin_verification(&start), log.has_open_transaction(7, 0)), (Ok(None), true));
}

#[test]
fn a_marker_ends_every_verification_but_that_of_the_next_transaction() {
    for (epoch_bumps, marker_epoch, accepted) in [(true, 1, true), (false, 1, false), (true, 0, false)] {
        let on = LogConfig { transaction_verification: true, ..config() };
        let (mut log, _) = open(&disk(1), &on, true, 0);
        let start = VerificationStart { producer_id: 7, epoch: 1, base_sequence: 0, epoch_bumps, now_ms: 0 };
        let guard = log.begin_verification(&start).unwrap();
        end(&mut log, 7, marker_epoch, true);
        let appended = log.append(&mut [&mut in_transaction(7, 1, 0)], &[guard], LeaderEpoch(0), 0).unwrap();
        assert_eq!(appended.rejected.is_empty(), accepted, "bumps: {epoch_bumps}, marker in epoch {marker_epoch}");
    }
}

#[test]
fn a_read_returns_the_aborted_transactions_that_overlap_it() {
    let disk = disk(1);
    let log = three_aborted(&disk);
    let [two, again, three] = three_entries();
    assert_eq!(aborted_in(&log, 0, 10_000), [two, again, three]);
    assert_eq!(aborted_in(&log, 4, 10_000), [again, three]);
    assert_eq!(aborted_in(&log, 7, 10_000), [three]);
    let slice = log.read(Offset(0), 10_000, Offset(3), true).unwrap().unwrap();
    assert_eq!(
        log.aborted_transactions(Offset(0), &slice, Offset(3)).unwrap(),
        [two],
        "transactions that begin after the end are omitted"
    );
}

#[test]
fn a_transaction_over_several_segments_is_returned_for_each() {
    let disk = disk(1);
    let mut log = opened(&disk, true, 0);
    append(&mut log, in_transaction(7, 0, 0));
    while log.segment_base_offsets().count() < 4 {
        append(&mut log, batch(1, 80, 1000));
    }
    let marker = end(&mut log, 7, 1, false);
    append(&mut log, in_transaction(8, 0, 0));
    let entry = AbortedTxn {
        producer_id: 7,
        first_offset: Offset(0),
        last_offset: Offset(marker),
        last_stable_offset: Offset(marker + 1),
    };
    for base in log.segment_base_offsets() {
        assert_eq!(aborted_in(&log, base.0, 100), [entry]);
    }
    assert_eq!(aborted_in(&log, marker + 1, 100), []);
    log.close().unwrap();
    assert_eq!(names(&disk).iter().filter(|name| name.ends_with(".txnindex")).count(), 1);
}

#[test]
fn a_short_read_in_a_large_segment_returns_few_aborted_transactions() {
    let disk = disk(1);
    let large = LogConfig { segment_bytes: 1 << 20, ..config() };
    let (mut log, _) = open(&disk, &large, true, 0);
    for number in 0..1000i16 {
        append(&mut log, in_transaction(7, number, 0));
        end(&mut log, 7, number + 1, false);
    }
    assert_eq!(aborted_in(&log, 0, 1 << 20).len(), 1000);
    let few = aborted_in(&log, 1000, 300);
    assert_eq!(few[0].first_offset, Offset(1000));
    assert!(few.len() < 6, "{}", few.len());
    write_file(&disk, &format!("{:020}.index", 0), &[0; 800]);
    log.close().unwrap();
    let (log, _) = open(&disk, &large, true, 2000);
    assert!(aborted_in(&log, 1000, 300).len() >= 3, "an invalid index hides nothing");
}

#[test]
fn the_index_file_is_created_only_when_a_transaction_was_aborted_and_is_kafkas() {
    let disk = disk(1);
    let mut log = opened(&disk, true, 0);
    append(&mut log, in_transaction(7, 0, 0));
    end(&mut log, 7, 1, true);
    end(&mut log, 7, 2, false);
    log.roll(0).unwrap();
    assert!(!has_txn_index(&disk), "nothing was aborted");
    append(&mut log, in_transaction(7, 2, 0));
    end(&mut log, 7, 3, false);
    assert!(!has_txn_index(&disk), "an append writes to one file");
    log.close().unwrap();
    let expected = [&[0, 0][..], &7i64.to_be_bytes(), &3i64.to_be_bytes(), &4i64.to_be_bytes(), &5i64.to_be_bytes()];
    assert_eq!(file(&disk, &txn_index(3)), expected.concat());
    assert_eq!(aborted_in(&opened(&disk, true, 5), 0, 10_000), []);
    assert_eq!(aborted_in(&opened(&disk, true, 5), 3, 10_000).len(), 1);
}

#[test]
fn open_transactions_and_the_index_survive_a_clean_stop() {
    let disk = disk(1);
    three_aborted(&disk).close().unwrap();
    let mut log = opened(&disk, true, 8);
    assert_eq!((stable(&mut log), aborted_in(&log, 0, 10_000)), (0, three_entries().to_vec()));
    assert_eq!(
        log.append_marker(&marker(1, 0, true), LeaderEpoch(0), 0).unwrap(),
        Err(ProducerAppendError::InvalidProducerEpoch)
    );
    end(&mut log, 1, 1, false);
    assert_eq!(aborted_in(&log, 0, 10_000).len(), 4);
    log.close().unwrap();
    assert_eq!(file(&disk, &txn_index(0)).len(), 4 * 34);
}

#[test]
fn after_a_crash_the_index_is_rebuilt_from_the_batches() {
    let damages: [fn(&SimDisk); 5] = [
        |_| {},
        |disk| disk.remove_file(&dir().join(txn_index(0))).unwrap(),
        |disk| write_file(disk, &txn_index(0), &[0; 102]),
        |disk| write_file(disk, &txn_index(0), b"garbage"),
        |disk| write_file(disk, &txn_index(0), &[7; 340]),
    ];
    for damage in damages {
        let disk = disk(1);
        three_aborted(&disk).close().unwrap();
        damage(&disk);
        let mut log = opened(&disk, false, 5);
        assert_eq!((stable(&mut log), aborted_in(&log, 0, 10_000)), (0, three_entries().to_vec()));
        log.close().unwrap();
        assert_eq!(file(&disk, &txn_index(0)).len(), 102);
    }
}

#[test]
fn an_invalid_index_is_replaced_after_a_clean_stop_too() {
    for content in [&[0; 102][..], b"garbage", &[7; 340], &[0; 40]] {
        let disk = disk(1);
        let mut log = three_aborted(&disk);
        log.roll(0).unwrap();
        append(&mut log, in_transaction(1, 0, 1));
        log.close().unwrap();
        write_file(&disk, &txn_index(0), content);
        let (log, recovery) = open(&disk, &config(), true, 9);
        assert_eq!((aborted_in(&log, 0, 10_000), recovery.segments_scanned), (three_entries().to_vec(), 1));
        disk.restart();
        assert_eq!(aborted_in(&opened(&disk, true, 9), 0, 10_000), three_entries(), "and that is durable");
    }
}

#[test]
fn an_index_that_is_removed_or_shortened_is_rebuilt_at_the_next_start() {
    let damages: [fn(&SimDisk); 3] = [
        |disk| disk.remove_file(&dir().join(txn_index(0))).unwrap(),
        |disk| write_file(disk, &txn_index(0), &file(disk, &txn_index(0))[..34]),
        // `rm *index` in a directory of Kafka.
        |disk| {
            for name in names(disk).iter().filter(|name| name.ends_with("index") || *name == "aborted-checkpoint") {
                disk.remove_file(&dir().join(name)).unwrap();
            }
        },
    ];
    for (damage, is_clean) in damages.into_iter().flat_map(|damage| [(damage, true), (damage, false)]) {
        let disk = disk(1);
        let mut log = three_aborted(&disk);
        log.roll(0).unwrap();
        append(&mut log, in_transaction(1, 0, 1));
        if is_clean { log.close() } else { log.flush() }.unwrap();

        damage(&disk);
        assert_eq!(aborted_in(&opened(&disk, is_clean, 9), 0, 10_000), three_entries());
    }
}

#[test]
fn segments_before_the_recovery_point_keep_their_index_and_get_the_state_from_their_snapshots() {
    let disk = disk(1);
    let mut log = three_aborted(&disk);
    log.roll(0).unwrap();
    append(&mut log, in_transaction(1, 0, 1));
    end(&mut log, 1, 1, false);
    log.close().unwrap();
    write_file(&disk, &txn_index(0), b"garbage");
    let (log, recovery) = open(&disk, &config(), false, 9);
    assert_eq!(recovery.segments_scanned, 2, "the last one, and the one with the damaged index");
    let one =
        AbortedTxn { producer_id: 1, first_offset: Offset(0), last_offset: Offset(9), last_stable_offset: Offset(10) };
    assert_eq!(aborted_in(&log, 0, 10_000), [&three_entries()[..], &[one]].concat());
    assert_eq!(aborted_in(&log, 8, 10_000), [one]);
}

#[test]
fn a_torn_batch_is_no_part_of_the_state_that_a_recovery_begins_with() {
    let disk = disk(1);
    let mut log = three_aborted(&disk);
    log.roll(0).unwrap();
    append(&mut log, in_transaction(9, 0, 0));
    log.close().unwrap();
    write_file(&disk, &format!("{:020}.snapshot", 8), b"torn");
    let mut bytes = file(&disk, &format!("{:020}.log", 8));
    bytes[70] ^= 1;
    write_file(&disk, &format!("{:020}.log", 8), &bytes);
    let log = opened(&disk, false, 8);
    assert_eq!((log.log_end_offset(), log.has_open_transaction(9, 0)), (Offset(8), false));
    assert_eq!(log.producers().count(), 3);
}

#[test]
fn a_truncation_removes_markers_and_reopens_their_transactions() {
    let disk = disk(1);
    let mut log = three_aborted(&disk);
    log.roll(0).unwrap();
    assert_eq!(end(&mut log, 1, 1, false), 8);
    log.truncate_to(Offset(7)).unwrap();
    assert_eq!(aborted_in(&log, 0, 10_000), three_entries()[..2]);
    assert_eq!((log.has_open_transaction(3, 0), log.has_open_transaction(1, 0)), (true, true));
    log.truncate_to(Offset(3)).unwrap();
    assert_eq!((aborted_in(&log, 0, 10_000), stable(&mut log)), (vec![], 0));
    assert!(!has_txn_index(&disk), "without an entry there is no file");
    log.truncate_to(Offset(0)).unwrap();
    assert_eq!((stable(&mut log), log.producers().count()), (0, 0));
}

#[test]
fn a_segments_index_is_deleted_with_it() {
    let disk = disk(1);
    let mut log = three_aborted(&disk);
    log.roll(0).unwrap();
    log.truncate_fully_and_start_at(Offset(100)).unwrap();
    assert!(!has_txn_index(&disk));
    assert_eq!(stable(&mut log), 100);
}

#[test]
fn the_index_survives_a_power_loss_after_a_flush_and_a_roll() {
    for seed in 0..30 * milena_testkit::rounds() {
        let disk = disk(seed);
        let mut log = three_aborted(&disk);
        log.flush().unwrap();
        let point = log.recovery_point();
        log.roll(0).unwrap();
        assert!(point < log.log_end_offset(), "a start reads the segment again");
        drop(log);
        disk.restart();
        let log = opened(&disk, false, point.0);
        assert_eq!(aborted_in(&log, 0, 10_000), three_entries(), "seed {seed}");
    }
}

#[test]
fn a_producer_with_an_open_transaction_does_not_expire() {
    let disk = disk(1);
    let mut log = three_aborted(&disk);
    log.expire_producers(i64::MAX);
    assert_eq!(log.producers().map(|state| state.producer_id).collect::<Vec<_>>(), [1]);
    log.close().unwrap();
    let params = OpenParams {
        clean: true,
        recovery_point: Offset(8),
        log_start_offset: Offset(0),
        cleaned_to: Offset(0),
        now_ms: i64::MAX,
    };
    let log = Log::open(std::sync::Arc::new(disk), &dir(), config().into(), params).unwrap().0;
    assert_eq!(log.first_unstable_offset(), Some(Offset(0)));
}

#[test]
fn a_marker_postpones_the_expiry_of_its_producer() {
    let disk = disk(1);
    let mut log = opened(&disk, true, 0);
    // Written at 1000, ended at 2000.
    append(&mut log, in_transaction(1, 0, 0));
    end(&mut log, 1, 1, true);
    let expiration = LogConfig::default().producer_id_expiration_ms;
    log.expire_producers(1999 + expiration);
    assert_eq!(log.producers().count(), 1);
    log.expire_producers(2000 + expiration);
    assert_eq!(log.producers().count(), 0);
}

#[test]
fn a_follower_takes_markers_from_its_leader_as_they_are() {
    let (source, copy) = (disk(1), disk(2));
    let log = three_aborted(&source);
    let bytes = read_from(&log, 0, 10_000);
    let mut follower = opened(&copy, true, 0);
    for batch in batches(&bytes) {
        follower.append_copy(batch.unwrap().bytes(), 0).unwrap();
    }
    assert_eq!(aborted_in(&follower, 0, 10_000), three_entries());
    assert_eq!(follower.producers().collect::<Vec<_>>(), log.producers().collect::<Vec<_>>());
    let many = copy.open(&dir().join(format!("{:020}.log", 0)), milena_io::OpenMode::Read).unwrap();
    assert_eq!(many.read_all(1 << 20).unwrap(), bytes);
}

#[test]
fn batches_of_a_coordinator_follow_each_other_without_sequences() {
    let disk = disk(1);
    let verifying = LogConfig { transaction_verification: true, ..config() };
    let mut log = open(&disk, &verifying, true, 0).0;
    let start = VerificationStart { producer_id: 7, epoch: 0, base_sequence: -1, epoch_bumps: true, now_ms: 1000 };
    let guard = log.begin_verification(&start).unwrap();
    let unverified = log.append_as_coordinator(&mut in_transaction(7, 0, 0), None, LeaderEpoch(0), 1000).unwrap();
    assert_eq!(unverified.rejected, [(0, ProducerAppendError::InvalidTransactionState)]);
    for guard in [guard, None] {
        let appended = log.append_as_coordinator(&mut in_transaction(7, 0, 0), guard, LeaderEpoch(0), 1000).unwrap();
        assert!(appended.rejected.is_empty(), "{appended:?}");
    }
    assert_eq!((log.log_end_offset(), stable(&mut log)), (Offset(2), 0));
}
