//! Groups whose appends are rejected for lack of in-sync replicas, or committed with a delay.

use super::consumers::{Consumer, described, with_partitions};
use super::*;

const UNDER_MIN_ISR: Option<ErrorCode> = Some(ErrorCode::NOT_ENOUGH_REPLICAS);
const SESSION_MS: i64 = 45_000;

/// A consumer group with one member.
fn consumer_group() -> (Group, Consumer) {
    let (mut harness, mut member) = (with_partitions(2), Consumer::new("m"));
    assert_eq!(member.send_heartbeat(&mut harness), ErrorCode::NONE);
    (harness, member)
}

#[test]
fn a_member_whose_expiry_is_rejected_expires_later() {
    let (mut harness, _) = consumer_group();
    harness.log.failure = UNDER_MIN_ISR;
    harness.advance(2 * SESSION_MS);
    harness.log.failure = None;
    assert_eq!(described(&mut harness).0, "Stable");
    harness.advance(5_000);
    assert_eq!(described(&mut harness).0, "Empty");
}

#[test]
fn a_member_whose_leaving_is_rejected_keeps_its_session_timeout() {
    let (mut harness, mut member) = consumer_group();
    harness.log.failure = UNDER_MIN_ISR;
    assert_eq!(member.leave(&mut harness, -1), ErrorCode::COORDINATOR_NOT_AVAILABLE);
    harness.log.failure = None;
    harness.advance(SESSION_MS - 1);
    assert_eq!(described(&mut harness).0, "Stable");
    harness.advance(1);
    assert_eq!(described(&mut harness).0, "Empty");
}

#[test]
fn an_empty_consumer_group_stays_if_the_classic_group_in_its_place_is_rejected() {
    let (mut harness, mut member) = consumer_group();
    member.leave(&mut harness, -1);
    let before = described(&mut harness);
    harness.log.failure = UNDER_MIN_ISR;
    let ticket = join(&mut harness, "");
    assert_eq!(joined(&mut harness, ticket).unwrap().error_code, ErrorCode::COORDINATOR_NOT_AVAILABLE.0);
    assert_eq!(described(&mut harness), before);
}

#[test]
fn a_leader_that_syncs_again_before_the_commit_stores_no_second_assignment() {
    let mut harness = harness();
    let ticket = join(&mut harness, "");
    harness.advance(3_000);
    let member = joined(&mut harness, ticket).unwrap().member_id.to_string();
    harness.log.commits = false;
    let [_, again] = [b"a", b"b"].map(|bytes| send_sync(&mut harness, &member, 1, &[(&member, bytes)]));
    harness.log.commits = true;
    harness.drive();
    assert_eq!(synced(&mut harness, again).unwrap().assignment[..], *b"a");
    let mut harness = harness.restart();
    let ticket = send_sync(&mut harness, &member, 1, &[]);
    assert_eq!(synced(&mut harness, ticket).unwrap().assignment[..], *b"a");
}
