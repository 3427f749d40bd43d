//! How transactions end.

use super::*;

/// A transaction over the partitions 0 and 1.
pub(super) fn open(version: i16) -> (Partition, Producer) {
    let mut harness = harness(version);
    let producer = new_producer(&mut harness);
    for partition in [0, 1] {
        assert_eq!(add(&mut harness, producer, partition), Ok(()));
    }
    (harness, producer)
}

/// A transaction that has been committed or aborted.
fn ended(committed: bool) -> Partition {
    let (mut harness, producer) = open(2);
    assert_eq!(end(&mut harness, producer, committed), Ok(at(7, 1)));
    let response = markers(&mut harness);
    write(&mut harness, &response);
    harness
}

#[test]
fn a_transaction_is_complete_when_all_its_partitions_have_markers() {
    let (mut harness, producer) = open(2);
    assert_eq!(describe(&mut harness), ("Ongoing".into(), 0, vec![0, 1]));
    assert_eq!(end(&mut harness, producer, true), Ok(at(7, 1)));
    let response = markers(&mut harness);
    let partitions = vec![("t".to_owned(), 0), ("t".to_owned(), 1)];
    assert_eq!(response, Ended { id: id(), producer: at(7, 1), committed: true, version: 2, partitions });
    harness.call(Request::Marked { id: "x", producer: response.producer, partitions: &[("t".into(), 1)] });
    assert_eq!(describe(&mut harness), ("PrepareCommit".into(), 1, vec![0]));
    assert_eq!(add(&mut harness, at(7, 1), 0), Err(ErrorCode::CONCURRENT_TRANSACTIONS));
    fail(&mut harness, response.producer, 0, ErrorCode::NOT_LEADER_OR_FOLLOWER);
    harness.advance(RETRY_MS);
    let again = markers(&mut harness);
    assert_eq!(again.partitions, [("t".to_owned(), 0)]);
    write(&mut harness, &again);
    assert_eq!(describe(&mut harness), ("CompleteCommit".into(), 1, vec![]));
}

#[test]
fn a_decision_survives_a_restart_and_its_markers_are_resent() {
    for committed in [true, false] {
        let (mut harness, producer) = open(2);
        end(&mut harness, producer, committed).unwrap();
        let before = markers(&mut harness);
        let mut harness = harness.restart();
        let after = markers(&mut harness);
        assert_eq!(after, before);
        write(&mut harness, &after);
        assert!(state(&mut harness.restart()).starts_with("Complete"));
    }
}

#[test]
fn a_decision_that_is_not_committed_has_no_markers() {
    let (mut harness, producer) = open(2);
    harness.log.commits = false;
    harness.send(end_of(producer, true, 2));
    assert!(harness.effects.is_empty());
    harness.log.commits = true;
    harness.drive();
    markers(&mut harness);
}

#[test]
fn marker_results_of_another_transaction_are_ignored() {
    let (mut harness, producer) = open(2);
    end(&mut harness, producer, true).unwrap();
    let response = markers(&mut harness);
    write(&mut harness, &Ended { producer: at(7, 0), ..response });
    assert_eq!(state(&mut harness), "PrepareCommit");
}

#[test]
fn the_epoch_distinguishes_retries_from_conflicting_requests() {
    let cases = [
        // Whether the transaction committed, the request's epoch, and whether the request commits.
        ((true, 0, true), Ok(at(7, 1))),
        ((true, 0, false), Err(ErrorCode::INVALID_TXN_STATE)),
        ((true, 1, true), Err(ErrorCode::INVALID_TXN_STATE)),
        ((true, 1, false), Ok(at(7, 2))),
        ((false, 0, false), Ok(at(7, 1))),
        ((false, 0, true), Err(ErrorCode::INVALID_TXN_STATE)),
        ((false, 1, true), Err(ErrorCode::INVALID_TXN_STATE)),
        ((false, 1, false), Ok(at(7, 2))),
        ((true, 2, true), Err(ErrorCode::PRODUCER_FENCED)),
    ];
    for (case, expected) in cases {
        let (committed, epoch, requested) = case;
        assert_eq!(end(&mut ended(committed), at(7, epoch), requested), expected, "{case:?}");
    }
    assert_eq!(end(&mut ended(true), at(9, 1), true), Err(ErrorCode::INVALID_PRODUCER_ID_MAPPING));
    assert_eq!(end(&mut harness(2), at(7, 0), true), Err(ErrorCode::INVALID_PRODUCER_ID_MAPPING));
}

#[test]
fn a_transaction_without_partitions_can_be_aborted_but_not_committed() {
    let mut harness = harness(2);
    let producer = new_producer(&mut harness);
    assert_eq!(end(&mut harness, producer, true), Err(ErrorCode::INVALID_TXN_STATE));
    assert_eq!(end(&mut harness, producer, false), Ok(at(7, 1)));
    assert!(harness.effects.is_empty());
    assert_eq!(describe(&mut harness), ("CompleteAbort".into(), 1, vec![]));
}

#[test]
fn with_older_clients_epochs_stay() {
    for server_version in [0, 2] {
        let (mut harness, producer) = open(server_version);
        assert_eq!(producer_of(harness.call(end_of(producer, true, 0))), Ok(producer));
        let response = markers(&mut harness);
        assert_eq!((response.producer, response.version), (producer, 0));
        write(&mut harness, &response);
        assert_eq!(producer_of(harness.call(end_of(producer, true, 0))), Ok(producer));
        assert_eq!(producer_of(harness.call(end_of(producer, false, 0))), Err(ErrorCode::INVALID_TXN_STATE));
        assert_eq!(producer_of(harness.call(end_of(at(7, 1), true, 0))), Err(ErrorCode::PRODUCER_FENCED));
    }
    let mut harness = harness(0);
    let producer = new_producer(&mut harness);
    for committed in [true, false] {
        assert_eq!(producer_of(harness.call(end_of(producer, committed, 0))), Err(ErrorCode::INVALID_TXN_STATE));
    }
}

#[test]
fn a_transaction_that_takes_too_long_is_aborted_and_its_producer_fenced() {
    for version in [0, 2] {
        let (mut harness, producer) = open(version);
        harness.advance(TIMEOUTS_INTERVAL_MS);
        let response = markers(&mut harness);
        assert_eq!((response.producer, response.committed, response.version), (at(7, 1), false, version));
        write(&mut harness, &response);
        assert_eq!(state(&mut harness), "CompleteAbort");
        assert_eq!(add(&mut harness, producer, 0), Err(ErrorCode::PRODUCER_FENCED));
        assert_eq!(verify(&mut harness, producer, 0), ErrorCode::PRODUCER_FENCED);
    }
}

#[test]
fn a_transaction_without_a_timeout_stays_open() {
    let mut harness = harness(2);
    let request = Init { id: "x", timeout_ms: i32::MAX, expected: None, fresh_id: Some(7) };
    let producer = producer_of(harness.call(Request::Init(request))).unwrap();
    add(&mut harness, producer, 0).unwrap();
    harness.advance(100 * TIMEOUTS_INTERVAL_MS);
    assert_eq!(state(&mut harness), "Ongoing");
}

#[test]
fn a_new_producer_aborts_the_open_transaction_of_its_predecessor() {
    for version in [0, 2] {
        let (mut harness, _) = open(version);
        assert_eq!(producer_of(init(&mut harness, None, None)), Err(ErrorCode::CONCURRENT_TRANSACTIONS));
        let response = markers(&mut harness);
        assert_eq!((response.producer, response.committed), (at(7, 1), false));
        assert_eq!(producer_of(init(&mut harness, None, None)), Err(ErrorCode::CONCURRENT_TRANSACTIONS));
        write(&mut harness, &response);
        assert_eq!(producer_of(init(&mut harness, None, None)), Ok(at(7, 2)));
    }
}

#[test]
fn a_failed_write_of_a_transactions_end_is_retried() {
    let (mut harness, producer) = open(2);
    end(&mut harness, producer, true).unwrap();
    let response = markers(&mut harness);
    harness.log.failure = Some(ErrorCode::KAFKA_STORAGE_ERROR);
    write(&mut harness, &response);
    assert_eq!(state(&mut harness), "PrepareCommit");
    harness.log.failure = None;
    harness.advance(RETRY_MS);
    assert_eq!(state(&mut harness), "CompleteCommit");
}

#[test]
fn partitions_are_verified_against_those_that_were_added() {
    let (mut harness, producer) = open(2);
    let verified = |harness: &mut Partition, producer| [0, 2].map(|partition| verify(harness, producer, partition));
    assert_eq!(verified(&mut harness, producer), [ErrorCode::NONE, ErrorCode::TRANSACTION_ABORTABLE]);
    assert_eq!(verified(&mut harness, at(7, 1)), [ErrorCode::PRODUCER_FENCED; 2]);
    assert_eq!(verified(&mut harness, at(9, 0)), [ErrorCode::INVALID_PRODUCER_ID_MAPPING; 2]);
    end(&mut harness, producer, true).unwrap();
    assert_eq!(verified(&mut harness, at(7, 1)), [ErrorCode::CONCURRENT_TRANSACTIONS; 2]);
}

#[test]
fn transactions_are_listed_by_state_producer_and_age() {
    let (mut harness, _) = open(2);
    harness.advance(500);
    assert_eq!(list(&mut harness, &["Ongoing"], &[7], 499), ["x"]);
    let others: [(&[&str], &[i64], i64); 4] =
        [(&["Empty"], &[], -1), (&["Nonsense"], &[], -1), (&[], &[8], -1), (&[], &[], 500)];
    for (states, ids, age) in others {
        assert!(list(&mut harness, states, ids, age).is_empty(), "{states:?} {ids:?} {age}");
    }
}

#[test]
fn a_transaction_times_out_although_the_clock_goes_back() {
    // Scans before the step, and whether another coordinator takes over then.
    for (scans, is_reloaded) in [(0, false), (2, false), (0, true)] {
        let mut harness = harness(2);
        let request = Init { id: "x", timeout_ms: 45_000, expected: None, fresh_id: Some(7) };
        let producer = producer_of(harness.call(Request::Init(request))).unwrap();
        add(&mut harness, producer, 0).unwrap();
        harness.advance(scans * TIMEOUTS_INTERVAL_MS);
        harness.log.now.wall_ms -= 900_000;
        if is_reloaded {
            harness = harness.restart();
        }
        harness.advance((4 - scans) * TIMEOUTS_INTERVAL_MS);
        add(&mut harness, producer, 1).unwrap();
        harness.advance(TIMEOUTS_INTERVAL_MS * if scans == 0 { 2 } else { 1 });
        assert_eq!(state(&mut harness), "PrepareAbort", "{scans} scans, reloaded: {is_reloaded}");
    }
}
