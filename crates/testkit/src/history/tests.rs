//! Plants each kind of fault in a correct history.

use super::*;

/// Two plain records, a committed transaction and an aborted one.
const LOG: [&str; 4] = ["plain:0:0", "plain:0:1", "txn:1:0", "txn:2:1"];
const HISTORY: &str = "\
plain ack 0 0 plain:0:0
plain ack 0 1 plain:0:1
txn ack 0 2 txn:1:0
txn commit-transaction 1
txn ack 0 3 txn:2:1
reader fetch-offset 0 -1
reader read 0 0 plain:0:0
reader read 0 1 plain:0:1
reader commit-offset 0 2
reader fetch-offset 0 2
reader read 0 2 txn:1:0
plain done";

fn records(values: &[&str]) -> Records {
    let ids = values.iter().map(|value| RecordId::parse(value).unwrap());
    (0..).map(|offset| Position { partition: 0, offset }).zip(ids).collect()
}

fn kinds(violations: Vec<Violation>) -> Vec<Anomaly> {
    assert_eq!(expect_none(violations.clone()).is_ok(), violations.is_empty());
    violations.into_iter().map(|(anomaly, _)| anomaly).collect()
}

fn anomalies(history: &str, log: &[&str]) -> Vec<Anomaly> {
    let history: Vec<_> = history.lines().map(|line| Entry::parse(line).unwrap()).collect();
    kinds(check(&history, &records(log)))
}

fn with_event(line: &str) -> Vec<Anomaly> {
    anomalies(&format!("{HISTORY}\n{line}"), &LOG)
}

#[test]
fn a_correct_history_passes() {
    assert_eq!(anomalies(HISTORY, &LOG), []);
}

#[test]
fn a_missing_or_overwritten_record_is_a_lost_write() {
    assert_eq!(anomalies(HISTORY, &LOG[..3]), [Anomaly::LostWrite]);
    assert_eq!(anomalies(HISTORY, &[&LOG[..3], &["plain:0:2"]].concat()), [Anomaly::LostWrite]);
}

#[test]
fn a_record_acknowledged_without_an_offset_must_be_in_its_partition() {
    assert_eq!(with_event("plain ack 0 None plain:0:1"), []);
    assert_eq!(with_event("plain ack 1 None plain:0:1"), [Anomaly::LostWrite]);
    assert_eq!(with_event("plain ack 0 None plain:0:2"), [Anomaly::LostWrite, Anomaly::MissedRead]);
}

#[test]
fn a_record_stored_twice_is_a_duplicate() {
    assert_eq!(anomalies(HISTORY, &[&LOG[..], &["plain:0:1"]].concat()), [Anomaly::DuplicateWrite]);
}

#[test]
fn a_record_may_be_stored_once_more_for_each_time_that_its_producer_renumbered_it() {
    let with = |more: &[&str]| anomalies(&format!("{HISTORY}\nplain renumber plain:0:1"), &[&LOG[..], more].concat());
    assert_eq!(with(&["plain:0:1"]), []);
    assert_eq!(with(&["plain:0:1", "plain:0:1"]), [Anomaly::DuplicateWrite]);
    assert_eq!(with(&[LOG[0]]), [Anomaly::DuplicateWrite]);
}

#[test]
fn swapped_records_are_reordered() {
    assert_eq!(anomalies(HISTORY, &[&LOG[..], &["plain:0:3", "plain:0:2"]].concat()), [Anomaly::ReorderedWrite]);
}

#[test]
fn a_record_of_an_aborted_transaction_must_not_be_read() {
    assert_eq!(with_event("reader read 0 3 txn:2:1"), [Anomaly::AbortedRead]);
}

#[test]
fn a_read_of_a_record_that_was_truncated_is_a_phantom() {
    assert_eq!(with_event("reader read 0 4 plain:0:2"), [Anomaly::PhantomRead]);
}

#[test]
fn every_committed_record_must_be_read() {
    assert_eq!(with_event("txn commit-transaction 2"), [Anomaly::MissedRead]);
    assert_eq!(anomalies(&HISTORY.replace("reader read 0 1 plain:0:1\n", ""), &LOG), [Anomaly::MissedRead]);
}

#[test]
fn a_group_must_stay_at_its_last_commit() {
    for line in ["reader fetch-offset 0 -1", "reader fetch-offset 0 3", "reader read 0 1 plain:0:1"] {
        assert_eq!(with_event(line), [Anomaly::ForgottenCommit], "{line}");
    }
    assert_eq!(with_event("reader read 0 2 txn:1:0"), [], "an uncommitted record may be read again");
}

#[test]
fn a_rejected_write_must_not_be_stored() {
    assert_eq!(with_event("plain reject plain:0:2 too large"), []);
    assert_eq!(with_event("plain reject plain:0:1 too large"), [Anomaly::RejectedWrite]);
}

#[test]
fn a_commit_acknowledges_all_records_of_its_transaction() {
    assert_eq!(with_event("txn send txn:1:5"), [Anomaly::MissedRead]);
    assert_eq!(with_event("txn send txn:2:5"), []);
}

#[test]
fn a_transaction_with_an_unknown_outcome_is_read_whole_or_not_at_all() {
    assert_eq!(with_event("txn unknown-commit 2"), []);
    let read = "txn unknown-commit 2\nreader read 0 3 txn:2:1";
    assert_eq!(with_event(read), []);
    assert_eq!(with_event(&format!("txn send txn:2:2\n{read}")), [Anomaly::PartialTransaction]);
}

#[test]
fn a_copy_has_each_record_of_its_source_once() {
    let copy = |values: &[&str]| kinds(check_copy(&records(&LOG[..2]), &records(values)));
    assert_eq!(copy(&LOG[..2]), []);
    assert_eq!(copy(&LOG[..1]), [Anomaly::InexactCopy]);
    assert_eq!(copy(&LOG[..3]), [Anomaly::InexactCopy]);
    assert_eq!(copy(&[LOG[0], LOG[1], LOG[1]]), [Anomaly::DuplicateWrite]);
}
