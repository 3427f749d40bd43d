//! Producer ids, epochs and fencing of a transactional id.

use milena_protocol::messages::{TransactionLogKey, TransactionLogValue};
use milena_protocol::{ErrorCode, Message, Reader};
use milena_records::Batch;

use super::*;
use crate::transaction::state::{LAST_EPOCH, State, Transaction};

/// A bench whose log records producer 7 with the given epoch.
fn harness_at(epoch: i16, state: State, version: i16) -> Partition {
    let mut harness = harness(version);
    let known = Transaction {
        producer: at(7, epoch),
        timeout_ms: TIMEOUT_MS,
        started_ms: 0,
        partitions: if state == State::Ongoing { [("t".into(), [0].into())].into() } else { [].into() },
        ..Transaction::placeholder(7).next(state, 1_000_000)
    };
    let mut records = crate::Records::new(0, 1 << 20);
    records.put(&crate::transaction::key("x"), &known.value(1), 1);
    harness.log.batches.extend(records.finish().unwrap());
    harness.restart()
}

#[test]
fn a_new_transactional_id_requests_a_producer_id_and_keeps_it() {
    let mut harness = harness(2);
    assert_eq!(init(&mut harness, None, None), Reply::ProducerIdRequired);
    assert_eq!(producer_of(init(&mut harness, None, Some(7))), Ok(at(7, 0)));
    assert_eq!(producer_of(init(&mut harness, None, None)), Ok(at(7, 1)));
    let mut harness = harness.restart();
    assert_eq!(producer_of(init(&mut harness, None, None)), Ok(at(7, 2)));
}

#[test]
fn records_are_kafkas() {
    let mut harness = harness(2);
    new_producer(&mut harness);
    let batch = Batch::parse(&harness.log.batches[0]).unwrap();
    assert_eq!((batch.producer_id(), batch.producer_epoch(), batch.base_sequence()), (-1, -1, -1));
    let record = batch.plain_records().unwrap().next().unwrap().unwrap();
    let (key, value) = (record.key.unwrap(), record.value.unwrap());
    let id = TransactionLogKey::decode(&mut Reader::new(&key[2..]), 0).unwrap().transactional_id;
    assert_eq!((&key[..2], &*id, &value[..2]), (&[0, 0][..], "x", &[0, 1][..]));
    let value = TransactionLogValue::decode(&mut Reader::new(&value[2..]), 1).unwrap();
    let expected = TransactionLogValue {
        producer_id: 7,
        previous_producer_id: 7,
        producer_epoch: 0,
        transaction_timeout_ms: TIMEOUT_MS,
        transaction_partitions: None,
        transaction_last_update_timestamp_ms: 1_000_000,
        transaction_start_timestamp_ms: -1,
        ..Default::default()
    };
    assert_eq!(value, expected);
}

#[test]
fn without_the_feature_records_are_older_ones() {
    let mut harness = harness(0);
    new_producer(&mut harness);
    let batch = Batch::parse(&harness.log.batches[0]).unwrap();
    let record = batch.plain_records().unwrap().next().unwrap().unwrap();
    assert_eq!(record.value.unwrap()[..2], [0, 0]);
    let mut harness = harness.restart();
    assert_eq!(describe(&mut harness), ("Empty".into(), 0, vec![]));
}

#[test]
fn a_producer_continues_from_its_own_epoch_and_may_retry() {
    let mut harness = harness(2);
    let producer = new_producer(&mut harness);
    for _ in 0..2 {
        assert_eq!(producer_of(init(&mut harness, Some(producer), None)), Ok(at(7, 1)));
    }
    assert_eq!(producer_of(init(&mut harness, Some(at(7, 1)), None)), Ok(at(7, 2)));
    for stranger in [at(7, 0), at(7, 5), at(8, 2)] {
        assert_eq!(producer_of(init(&mut harness, Some(stranger), None)), Err(ErrorCode::PRODUCER_FENCED));
    }
}

#[test]
fn a_producer_with_exhausted_epochs_gets_a_new_id_also_on_a_retry() {
    let mut harness = harness_at(LAST_EPOCH, State::Empty, 2);
    assert_eq!(init(&mut harness, Some(at(7, LAST_EPOCH)), None), Reply::ProducerIdRequired);
    assert_eq!(producer_of(init(&mut harness, Some(at(7, LAST_EPOCH)), Some(8))), Ok(at(8, 0)));
    assert_eq!(producer_of(init(&mut harness, Some(at(7, LAST_EPOCH)), Some(9))), Ok(at(8, 0)));
    assert_eq!(producer_of(init(&mut harness, None, Some(9))), Ok(at(8, 1)));
}

#[test]
fn an_end_with_the_last_epoch_brings_another_id_when_the_markers_are_written() {
    let mut harness = harness_at(LAST_EPOCH, State::Ongoing, 2);
    let last = at(7, LAST_EPOCH);
    assert_eq!(harness.call(end_of(last, true, 2)), Reply::ProducerIdRequired);
    let request = End { id: "x", producer: last, committed: true, client_version: 2, fresh_id: Some(8) };
    assert_eq!(producer_of(harness.call(Request::End(request))), Ok(at(8, 0)));
    let mut harness = harness.restart();
    let ended = markers(&mut harness);
    assert_eq!(ended.producer, at(7, i16::MAX));
    write(&mut harness, &ended);
    assert_eq!(end(&mut harness, last, true), Ok(at(8, 0)));
    assert_eq!(end(&mut harness, last, false), Err(ErrorCode::INVALID_TXN_STATE));
    assert_eq!(add(&mut harness, at(8, 0), 0), Ok(()));
}

#[test]
fn a_timed_out_transaction_with_the_last_epoch_requests_a_new_id() {
    let mut harness = harness_at(LAST_EPOCH, State::Ongoing, 2);
    harness.advance(TIMEOUTS_INTERVAL_MS);
    assert_eq!(harness.effects, [Effect::ProducerIdRequired(id())]);
    harness.effects.clear();
    harness.call(Request::Abort { id: "x", fresh_id: 8 });
    let ended = markers(&mut harness);
    assert_eq!((ended.producer, ended.committed), (at(7, i16::MAX), false));
    write(&mut harness, &ended);
    assert_eq!(producer_of(init(&mut harness, None, None)), Ok(at(8, 1)));
}

#[test]
fn a_transactional_id_without_transactions_expires() {
    let mut harness = harness(2);
    new_producer(&mut harness);
    harness.advance(900_000);
    assert_eq!(list(&mut harness, &[], &[], -1), ["x"]);
    harness.advance(100_000);
    assert!(harness.runtime.engine().is_empty());
    let mut harness = harness.restart();
    assert!(list(&mut harness, &[], &[], -1).is_empty());
}

#[test]
fn a_write_that_fails_leaves_no_trace() {
    let mut harness = harness(2);
    harness.log.failure = Some(ErrorCode::KAFKA_STORAGE_ERROR);
    assert_eq!(producer_of(init(&mut harness, None, Some(7))), Err(ErrorCode::NOT_COORDINATOR));
    assert!(harness.runtime.engine().is_empty());
    harness.log.failure = None;
    let producer = new_producer(&mut harness);
    harness.log.failure = Some(ErrorCode::KAFKA_STORAGE_ERROR);
    assert_eq!(add(&mut harness, producer, 0), Err(ErrorCode::NOT_COORDINATOR));
    assert_eq!(describe(&mut harness), ("Empty".into(), 0, vec![]));
    harness.log.failure = None;
    assert_eq!(add(&mut harness, producer, 0), Ok(()));
}

#[test]
fn while_a_write_is_not_committed_the_transactional_id_is_busy() {
    let mut harness = harness(2);
    let producer = new_producer(&mut harness);
    harness.log.commits = false;
    let partitions = [("t".into(), 0)];
    let ticket = harness.send(Request::Add { id: "x", producer, partitions: &partitions, client_version: 2 });
    assert_eq!(harness.reply(ticket), None);
    assert_eq!(add(&mut harness, producer, 1), Err(ErrorCode::CONCURRENT_TRANSACTIONS));
    assert_eq!(producer_of(init(&mut harness, None, None)), Err(ErrorCode::CONCURRENT_TRANSACTIONS));
    assert_eq!(end(&mut harness, producer, true), Err(ErrorCode::CONCURRENT_TRANSACTIONS));
    harness.log.commits = true;
    harness.drive();
    assert_eq!(harness.reply(ticket), Some(Reply::Done(Ok(()))));
}

#[test]
fn a_record_in_a_state_that_is_never_written_cannot_be_loaded() {
    let value = TransactionLogValue { transaction_status: 6, ..Default::default() };
    assert!(Transaction::from_value(&value).is_err());
}
