//! Share groups with a share coordinator that is slow or fails.

use milena_protocol::messages::{ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse};

use super::*;
use crate::group::{PartitionChange, Partitions, ShareHeartbeat};

const UNAVAILABLE: ErrorCode = ErrorCode::COORDINATOR_NOT_AVAILABLE;

pub(super) fn heartbeat(
    harness: &mut Group,
    member: &str,
    member_epoch: i32,
) -> Result<ShareGroupHeartbeatResponse<'static>, ErrorCode> {
    let subscribed_topic_names = Some(vec!["t".into()]);
    let request = &ShareGroupHeartbeatRequest {
        group_id: "g".into(),
        member_id: member.into(),
        member_epoch,
        rack_id: None,
        subscribed_topic_names,
    };
    match harness.call(Request::ShareHeartbeat(ShareHeartbeat { request, client_id: "c", client_host: "/h" })) {
        Reply::ShareHeartbeat(response) => Ok(response),
        Reply::Rejected(error) => Err(error.code),
        other => panic!("{other:?}"),
    }
}

/// Completes the pending changes with `error`. Returns each partition's state epoch, index and start offset.
pub(super) fn perform(harness: &mut Group, error: ErrorCode) -> Vec<(Option<i32>, i32, i64)> {
    let mut calls = Vec::new();
    for mut change in std::mem::take(&mut harness.effects) {
        for it in &mut change.partitions {
            it.error = error;
            calls.push((change.state_epoch, it.partition, it.start_offset));
        }
        harness.call(Request::ShareStateChanged(change));
    }
    calls
}

pub(super) fn with_topic() -> Group {
    Harness::load(TestLog::new(), GroupSettings { metadata: Cluster::of(1, &[("t", 1, 1)]), ..settings() })
}

/// The member's partitions after the assignment interval.
fn assigned(harness: &mut Group) -> Vec<i32> {
    harness.advance(1_000);
    let assignment = heartbeat(harness, "m", 0).unwrap().assignment.unwrap();
    assignment.topic_partitions.iter().flat_map(|topic| topic.partitions.to_vec()).collect()
}

#[test]
fn partitions_are_assigned_once_initialized_and_added_ones_start_at_zero() {
    let harness = &mut with_topic();
    assert!(assigned(harness).is_empty() && assigned(harness).is_empty());
    assert_eq!(perform(harness, ErrorCode::NONE), [(Some(2), 0, -1)]);
    assert_eq!(assigned(harness), [0]);
    let batches = harness.log.batches.len();
    assert_eq!((assigned(harness), harness.log.batches.len()), (vec![0], batches));
    harness.settings.metadata = Cluster::of(2, &[("t", 1, 2)]);
    assert_eq!((assigned(harness), perform(harness, ErrorCode::NONE)), (vec![0], vec![(Some(4), 1, 0)]));
    assert_eq!(assigned(harness), [0, 1]);
    harness.settings.metadata = Cluster::of(3, &[]);
    harness.call(Request::TopicsDeleted(&[deleted("t", 1)]));
    assert_eq!(harness.call(Request::SharePartitions("g")), Reply::SharePartitions(Partitions::new()));
    assert!(assigned(harness).is_empty());
}

#[test]
fn an_initialization_is_repeated_with_a_higher_state_epoch() {
    let mut harness = with_topic();
    harness.log.rejections = 1;
    assert_eq!((heartbeat(&mut harness, "m", 0), harness.effects.len()), (Err(UNAVAILABLE), 0));
    assigned(&mut harness);
    assert_eq!(perform(&mut harness, UNAVAILABLE), [(Some(2), 0, -1)]);
    assert!(assigned(&mut harness).is_empty());
    let harness = &mut harness.restart();
    assert!(assigned(harness).is_empty());
    assert_eq!((perform(harness, ErrorCode::NONE), assigned(harness)), (vec![(Some(4), 0, -1)], vec![0]));
}

fn busy() -> Reply {
    Reply::Rejected(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS.into())
}

fn reset(harness: &mut Group) -> Ticket {
    let change =
        PartitionChange { topic: Uuid::from_bytes([1; 16]), partition: 0, start_offset: 7, error: ErrorCode::NONE };
    harness.send(Request::AlterShareOffsets("g", vec![change]))
}

#[test]
fn a_reset_waits_for_its_commit_and_a_joining_member_does_not_overwrite_it() {
    let harness = &mut with_topic();
    harness.log.commits = false;
    let ticket = reset(harness);
    assert!(harness.effects.is_empty());
    harness.log.commits = true;
    assert!(assigned(harness).is_empty() && harness.reply(ticket).is_none());
    assert_eq!((perform(harness, ErrorCode::NONE), assigned(harness)), (vec![(Some(1), 0, 7)], vec![0]));
    assert!(matches!(harness.reply(ticket), Some(Reply::ShareState(_))));
}

#[test]
fn changes_do_not_overlap_and_a_group_stays_if_its_deletion_fails_or_a_member_joins() {
    let mut harness = with_topic();
    reset(&mut harness);
    let second = reset(&mut harness);
    assert_eq!([harness.reply(second).unwrap(), harness.call(Request::Delete("g"))], [busy(), busy()]);
    perform(&mut harness, ErrorCode::NONE);
    let ticket = harness.send(Request::Delete("g"));
    perform(&mut harness, UNAVAILABLE);
    assert_eq!(harness.reply(ticket), Some(Reply::deleted("g", UNAVAILABLE)));
    let harness = &mut harness.restart();
    // The previous coordinator may still be retrying.
    assert_eq!(harness.call(Request::Delete("g")), busy());
    harness.advance(30_000);
    let ticket = harness.send(Request::Delete("g"));
    assert_eq!((assigned(harness), perform(harness, ErrorCode::NONE)), (vec![], vec![(None, 0, -1)]));
    assert_eq!(harness.reply(ticket), Some(Reply::deleted("g", ErrorCode::NON_EMPTY_GROUP)));
    assert_eq!((assigned(harness), perform(harness, ErrorCode::NONE)), (vec![], vec![(Some(2), 0, -1)]));
}

#[test]
fn a_rebalance_reads_the_topics_for_its_changes_and_not_for_each_member() {
    let lookups = |members: usize| {
        let cluster = Cluster::of(1, &[("t", 1, 10)]);
        let settings = GroupSettings { metadata: cluster.clone(), share_max_size: members, ..settings() };
        let harness = &mut Harness::load(TestLog::new(), settings);
        let ids: Vec<_> = (0..members).map(|id| id.to_string()).collect();

        // The members join, wait for the state and for the assignment, and then leave or expire.
        for _ in 0..5 {
            for id in ids.iter().chain(&ids) {
                heartbeat(harness, id, 0).unwrap();
            }
            perform(harness, ErrorCode::NONE);
            harness.advance(1_000);
        }
        assert!(!heartbeat(harness, "0", 0).unwrap().assignment.unwrap().topic_partitions.is_empty());
        for id in &ids[..members / 2] {
            heartbeat(harness, id, -1).unwrap();
        }
        harness.advance(45_000);
        cluster.lookups.load(Ordering::Relaxed)
    };
    assert_eq!(lookups(40), lookups(4));
}
