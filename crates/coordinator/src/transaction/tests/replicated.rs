//! Transactions whose records and markers are committed with a delay, or fail.

use super::ends::open;
use super::*;
use crate::engine::Ticket;

const BUSY_WAIT_MS: i64 = 100;
const ADDED: Option<Reply> = Some(Reply::Done(Ok(())));
const CONCURRENT: Option<Reply> = Some(Reply::Done(Err(ErrorCode::CONCURRENT_TRANSACTIONS)));

/// A committed transaction whose markers for the partitions 0 and 1 are in flight. Adds may wait.
fn decided() -> (Partition, Ended) {
    let (mut harness, producer) = open(2);
    harness.settings.busy_wait_ms = BUSY_WAIT_MS;
    assert_eq!(end(&mut harness, producer, true), Ok(at(7, 1)));
    let ended = markers(&mut harness);
    (harness, ended)
}

fn send_add(harness: &mut Partition, producer: Producer, partition: i32) -> Ticket {
    harness.send(Request::Add { id: "x", producer, partitions: &[("t".into(), partition)], client_version: 2 })
}

fn commit(harness: &mut Partition) {
    harness.log.commits = true;
    harness.drive();
}

#[test]
fn adds_wait_for_the_markers_and_share_a_batch_with_the_completion() {
    let (mut harness, ended) = decided();
    let adds = [4, 5].map(|partition| send_add(&mut harness, at(7, 1), partition));
    let batches = harness.log.batches.len();
    harness.log.commits = false;
    write(&mut harness, &ended);
    assert_eq!(adds.map(|add| harness.reply(add)), [None, None]);
    commit(&mut harness);
    assert_eq!((adds.map(|add| harness.reply(add)), harness.log.batches.len()), ([ADDED, ADDED], batches + 1));
    assert_eq!(describe(&mut harness.restart()), ("Ongoing".into(), 1, vec![4, 5]));
}

#[test]
fn adds_behind_an_uncommitted_add_share_the_next_record() {
    let (mut harness, ended) = decided();
    write(&mut harness, &ended);
    let batches = harness.log.batches.len();
    harness.log.commits = false;
    let adds = [4, 5, 6, 4].map(|partition| send_add(&mut harness, at(7, 1), partition));
    assert!(harness.replies.is_empty());
    commit(&mut harness);
    assert_eq!(adds.map(|add| harness.reply(add)), [ADDED, ADDED, ADDED, ADDED]);
    assert_eq!((describe(&mut harness).2, harness.log.batches.len()), (vec![4, 5, 6], batches + 2));
}

#[test]
fn a_stuck_transaction_delays_its_adds_only_once() {
    let (mut harness, _) = decided();
    harness.advance(30);
    let first = send_add(&mut harness, at(7, 1), 4);
    harness.advance(BUSY_WAIT_MS - 31);
    assert_eq!(harness.reply(first), None);
    harness.advance(1);
    let second = send_add(&mut harness, at(7, 1), 4);
    assert_eq!([first, second].map(|add| harness.reply(add)), [CONCURRENT, CONCURRENT]);
}

#[test]
fn only_a_limited_number_of_adds_of_the_next_transaction_wait() {
    let (mut harness, _) = decided();
    let late = send_add(&mut harness, at(7, 0), 4);
    assert_eq!(harness.reply(late), CONCURRENT);
    (0..300).for_each(|partition| _ = send_add(&mut harness, at(7, 1), partition));
    assert_eq!(harness.replies.len(), 300 - 256);
}

#[test]
fn a_rejected_completion_fails_its_adds_and_is_retried_without_them() {
    let (mut harness, ended) = decided();
    let add = send_add(&mut harness, at(7, 1), 4);
    harness.log.failure = Some(ErrorCode::NOT_ENOUGH_REPLICAS);
    write(&mut harness, &ended);
    assert_eq!(harness.reply(add), Some(Reply::Done(Err(ErrorCode::COORDINATOR_NOT_AVAILABLE))));
    harness.advance(RETRY_MS);
    harness.log.failure = None;
    harness.advance(RETRY_MS);
    assert_eq!((describe(&mut harness), harness.effects.len()), (("CompleteCommit".into(), 1, vec![]), 0));
}

#[test]
fn a_failed_marker_is_retried_with_a_growing_backoff_and_one_in_flight_is_not() {
    let (mut harness, ended) = decided();
    for backoff_ms in [10, 20, 40, 80, 160, 250, 250] {
        fail(&mut harness, ended.producer, 1, ErrorCode::NOT_ENOUGH_REPLICAS);
        harness.advance(backoff_ms - 1);
        assert!(harness.effects.is_empty());
        harness.advance(1);
        assert_eq!(markers(&mut harness).partitions, [("t".to_owned(), 1)]);
    }
    write(&mut harness, &ended);
    assert_eq!(end(&mut harness, at(7, 1), false), Ok(at(7, 2)));
    add(&mut harness, at(7, 2), 3).unwrap();
    end(&mut harness, at(7, 2), true).unwrap();
    assert_eq!(markers(&mut harness).partitions, [("t".to_owned(), 3)]);
}

#[test]
fn a_fenced_coordinator_leaves_the_transaction_to_its_successor() {
    let (mut harness, ended) = decided();
    fail(&mut harness, ended.producer, 0, ErrorCode::NOT_LEADER_OR_FOLLOWER);
    fail(&mut harness, ended.producer, 1, ErrorCode::TRANSACTION_COORDINATOR_FENCED);
    harness.advance(10 * TIMEOUTS_INTERVAL_MS);
    assert_eq!((state(&mut harness).as_str(), harness.effects.len()), ("PrepareCommit", 0));
    assert_eq!(markers(&mut harness.restart()), ended);
}

#[test]
fn a_verification_does_not_wait_for_the_records_of_other_transactional_ids() {
    let (mut harness, producer) = open(2);
    harness.log.commits = false;
    harness.send(Request::Init(Init { id: "y", timeout_ms: TIMEOUT_MS, expected: None, fresh_id: Some(8) }));
    assert_eq!(verify(&mut harness, producer, 0), ErrorCode::NONE);
}
