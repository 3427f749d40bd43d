//! Online migration between the protocols, and groups with members of both.

use std::collections::BTreeSet;

use milena_protocol::messages::leave_group_request::MemberIdentity;
use milena_protocol::messages::{ConsumerGroupHeartbeatRequest, LeaveGroupRequest};

use super::consumers::{Consumer, described, kinds, send, with_partitions};
use super::embedded::{assigned_in, assignment, subscription};
use super::*;
use crate::group::ConsumerHeartbeat;

fn set(partitions: &[i32]) -> BTreeSet<i32> {
    partitions.iter().copied().collect()
}

/// Sends JoinGroup for a consumer of `t` with its owned partitions.
fn consumer_join(harness: &mut Group, member: &str, instance: Option<&str>, owned: &[i32]) -> Ticket {
    let protocol = JoinGroupRequestProtocol { name: "range".into(), metadata: subscription(&set(owned)).into() };
    let request = JoinGroupRequest { protocols: vec![protocol], ..join_request(member, &[]) };
    send_join(harness, JoinGroupRequest { group_instance_id: instance.map(Into::into), ..request })
}

/// Creates a stable classic group whose only member owns both partitions.
fn classic(harness: &mut Group, instance: Option<&str>) -> String {
    let ticket = consumer_join(harness, "", instance, &[]);
    harness.advance(3_000);
    let member = joined(harness, ticket).unwrap().member_id.to_string();
    let ticket = send_sync(harness, &member, 1, &[(&member, &assignment(&set(&[0, 1])))]);
    assert_eq!(synced(harness, ticket).unwrap().error_code, 0);
    member
}

/// Sends JoinGroup and SyncGroup for a member of a consumer group. Returns its generation and assignment.
fn rejoin(harness: &mut Group, member: &str, owned: &[i32]) -> (i32, BTreeSet<i32>) {
    let ticket = consumer_join(harness, member, None, owned);
    let response = joined(harness, ticket).unwrap();
    assert_eq!((response.error_code, response.protocol_name.as_deref()), (0, Some("range")));
    let ticket = send_sync(harness, &response.member_id, response.generation_id, &[]);
    let synced = synced(harness, ticket).unwrap();
    assert_eq!(synced.error_code, 0);
    (response.generation_id, assigned_in(&synced.assignment))
}

/// A consumer group with a member of each protocol, each with one partition.
fn mixed(harness: &mut Group) -> (String, Consumer) {
    let member = classic(harness, None);
    let mut one = Consumer::new("m");
    assert_eq!(one.send_heartbeat(harness), ErrorCode::NONE);
    let (_, kept) = rejoin(harness, &member, &[0, 1]);
    rejoin(harness, &member, &kept.into_iter().collect::<Vec<_>>());
    one.send_heartbeat(harness);
    assert_eq!((described(harness).0.as_str(), one.owned.len()), ("Stable", 1));
    (member, one)
}

fn leave(harness: &mut Group, members: &[&str]) -> Vec<ErrorCode> {
    let members = members.iter().map(|id| MemberIdentity { member_id: (*id).into(), ..Default::default() });
    let request = LeaveGroupRequest { group_id: "g".into(), members: members.collect(), ..Default::default() };
    match harness.call(Request::Leave(request)) {
        Reply::Leave(response) => response.members.iter().map(|member| ErrorCode(member.error_code)).collect(),
        other => panic!("{other:?}"),
    }
}

fn send_later(harness: &mut Group, consumer: &Consumer) -> Ticket {
    harness.send(Request::ConsumerHeartbeat(ConsumerHeartbeat {
        request: consumer.request(),
        client_id: "c",
        client_host: "/127.0.0.1",
        requires_member_id: true,
        caller: &milena_acl::Caller::UNRESTRICTED,
    }))
}

#[test]
fn the_first_member_of_the_consumer_protocol_makes_a_classic_group_a_consumer_group() {
    let mut harness = with_partitions(2);
    let member = classic(&mut harness, None);
    let before = kinds(&harness).len();
    let mut one = Consumer::new("m");
    assert_eq!(one.send_heartbeat(&mut harness), ErrorCode::NONE);
    assert_eq!((one.epoch, one.owned.len()), (2, 0), "the other member still owns the partitions");
    assert_eq!(kinds(&harness)[before..], [vec![-2, 5, 3, 7, 6, 8, 5, 3, 7, 7, 6, 8]]);
    let mut harness = harness.restart();
    assert_eq!(heartbeat(&mut harness, &member, 1), ErrorCode::REBALANCE_IN_PROGRESS);
    // The member keeps one partition and revokes the other before it rejoins.
    let (generation, kept) = rejoin(&mut harness, &member, &[0, 1]);
    assert_eq!((generation, kept.len()), (1, 1));
    assert_eq!(heartbeat(&mut harness, &member, 1), ErrorCode::REBALANCE_IN_PROGRESS);
    one.send_heartbeat(&mut harness);
    assert_eq!(one.owned.len(), 0);
    let kept: Vec<_> = kept.into_iter().collect();
    assert_eq!(rejoin(&mut harness, &member, &kept), (2, set(&kept)));
    assert_eq!(heartbeat(&mut harness, &member, 2), ErrorCode::NONE);
    one.send_heartbeat(&mut harness);
    assert_eq!(one.owned.len(), 1);
    assert_eq!(described(&mut harness), ("Stable".into(), 2, 2));
}

#[test]
fn a_static_member_that_changes_its_protocol_in_a_stable_group_changes_nothing_else() {
    let mut harness = with_partitions(2);
    classic(&mut harness, Some("i"));
    let mut one = Consumer { instance: Some("i".to_owned()), ..Consumer::new("m") };
    let response = send(&mut harness, ConsumerGroupHeartbeatRequest { server_assignor: None, ..one.request() });
    one.follow(&response);
    assert_eq!((one.epoch, one.owned), (1, set(&[0, 1])), "its generation and its partitions");
    assert_eq!(described(&mut harness), ("Stable".into(), 1, 1));
}

#[test]
fn members_waiting_in_a_classic_group_must_rejoin_after_the_upgrade() {
    let mut harness = with_partitions(2);
    let member = classic(&mut harness, None);
    let waits = consumer_join(&mut harness, "", None, &[]);
    Consumer::new("m").send_heartbeat(&mut harness);
    assert_eq!(joined(&mut harness, waits).unwrap().error_code, ErrorCode::REBALANCE_IN_PROGRESS.0);
    assert_eq!(rejoin(&mut harness, &member, &[]).0, 2);
}

#[test]
fn members_keep_their_partitions_in_an_upgrade_during_a_rebalance() {
    let mut harness = with_partitions(2);
    let member = classic(&mut harness, None);
    // The next generation never gets an assignment, and another rebalance starts.
    let ticket = consumer_join(&mut harness, &member, None, &[0, 1]);
    assert_eq!(joined(&mut harness, ticket).unwrap().generation_id, 2);
    consumer_join(&mut harness, "", None, &[]);
    let mut one = Consumer::new("m");
    one.send_heartbeat(&mut harness);
    assert_eq!((one.epoch, one.owned.len()), (3, 0));
}

#[test]
fn a_classic_group_that_cannot_be_upgraded_keeps_working() {
    let rejected = |prepare: &dyn Fn(&mut Group) -> String| {
        let mut harness = with_partitions(2);
        let member = prepare(&mut harness);
        assert_eq!(Consumer::new("m").send_heartbeat(&mut harness), ErrorCode::GROUP_ID_NOT_FOUND);
        assert_eq!((heartbeat(&mut harness, &member, 1), state(&mut harness).as_str()), (ErrorCode::NONE, "Stable"));
    };
    rejected(&|harness| stable(harness));
    rejected(&|harness| {
        harness.settings.migration.upgrades = false;
        classic(harness, None)
    });
    rejected(&|harness| {
        let member = classic(harness, None);
        harness.settings.consumer_max_size = 0;
        member
    });
    rejected(&|harness| {
        let ticket = consumer_join(harness, "", None, &[]);
        harness.advance(3_000);
        let member = joined(harness, ticket).unwrap().member_id.to_string();
        let mut own = assignment(&set(&[0]));
        own.truncate(own.len() - 4);
        own.extend([0, 0, 0, 1, 7]);
        send_sync(harness, &member, 1, &[(&member, &own)]);
        member
    });
}

#[test]
fn a_failed_upgrade_write_leaves_the_classic_group() {
    let mut harness = with_partitions(2);
    let member = classic(&mut harness, None);
    harness.log.failure = Some(ErrorCode::KAFKA_STORAGE_ERROR);
    assert_eq!(Consumer::new("m").send_heartbeat(&mut harness), ErrorCode::NOT_COORDINATOR);
    harness.log.failure = None;
    assert_eq!((heartbeat(&mut harness, &member, 1), state(&mut harness).as_str()), (ErrorCode::NONE, "Stable"));
    harness.advance(10_000);
    assert_eq!(state(&mut harness), "Empty");
}

#[test]
fn the_group_is_classic_again_when_the_last_member_of_the_consumer_protocol_leaves() {
    let mut harness = with_partitions(2);
    let (member, mut one) = mixed(&mut harness);
    let before = kinds(&harness).len();
    assert_eq!(one.leave(&mut harness, -1), ErrorCode::NONE);
    assert_eq!(kinds(&harness)[before..], [vec![-8, -8, -7, -7, -6, -5, -5, -4, -3, 2]]);
    assert_eq!(
        (state(&mut harness).as_str(), heartbeat(&mut harness, &member, 2)),
        ("PreparingRebalance", ErrorCode::REBALANCE_IN_PROGRESS)
    );
    let ticket = consumer_join(&mut harness, &member, None, &[0]);
    let response = joined(&mut harness, ticket).unwrap();
    assert_eq!((response.generation_id, response.members.len()), (3, 1));
    let mut harness = harness.restart();
    assert_eq!(describe(&mut harness), ("Stable".into(), vec![member]));
}

#[test]
fn the_group_is_downgraded_when_its_last_consumer_protocol_member_times_out() {
    let mut harness = with_partitions(2);
    let (member, _) = mixed(&mut harness);
    for _ in 0..9 {
        harness.advance(5_000);
        heartbeat(&mut harness, &member, 2);
    }
    assert_eq!(describe(&mut harness), ("PreparingRebalance".into(), vec![member]));
}

#[test]
fn the_migration_policy_can_forbid_a_downgrade() {
    for (downgrades, most) in [(false, 3), (true, 0)] {
        let mut harness = with_partitions(2);
        let (member, mut one) = mixed(&mut harness);
        (harness.settings.migration.downgrades, harness.settings.max_size) = (downgrades, most);
        one.leave(&mut harness, -1);
        assert_eq!(described(&mut harness).0, "Assigning");
        harness.advance(1_000);
        assert_eq!(rejoin(&mut harness, &member, &[0, 1]).1, set(&[0, 1]));
        assert_eq!(leave(&mut harness, &[&member]), [ErrorCode::NONE]);
        assert_eq!(described(&mut harness).0, "Empty");
    }
}

#[test]
fn a_static_member_that_comes_back_with_the_classic_protocol_makes_the_group_classic_without_a_rebalance() {
    let mut harness = with_partitions(2);
    let mut one = Consumer { instance: Some("i".to_owned()), ..Consumer::new("m") };
    one.send_heartbeat(&mut harness);
    let ticket = consumer_join(&mut harness, "", Some("i"), &[]);
    let response = joined(&mut harness, ticket).unwrap();
    assert_eq!((response.error_code, response.generation_id), (0, 2));
    assert_eq!(describe(&mut harness), ("Stable".into(), vec![response.member_id.to_string()]));
    let ticket = send_sync(&mut harness, &response.member_id, 2, &[]);
    assert_eq!(assigned_in(&synced(&mut harness, ticket).unwrap().assignment), set(&[0, 1]));
    assert_eq!(heartbeat(&mut harness, &response.member_id, 2), ErrorCode::NONE);
    // The reverse replacement: a classic-protocol member need not leave first.
    let mut back = Consumer { instance: Some("i".to_owned()), ..Consumer::new("n") };
    assert_eq!((back.send_heartbeat(&mut harness), back.owned.len()), (ErrorCode::NONE, 2));
    assert_eq!(described(&mut harness).0, "Stable");
}

#[test]
fn a_static_member_takes_its_own_place_in_a_full_group_with_either_protocol() {
    let mut harness = with_partitions(2);
    harness.settings.consumer_max_size = 1;
    harness.settings.migration.downgrades = false;
    classic(&mut harness, Some("i"));
    let mut one = Consumer { instance: Some("i".to_owned()), ..Consumer::new("m") };
    assert_eq!((one.send_heartbeat(&mut harness), one.owned.len()), (ErrorCode::NONE, 2));

    // It replaces a member of the consumer protocol, and then one of the classic protocol.
    let full = ErrorCode::GROUP_MAX_SIZE_REACHED;
    for (instance, error) in
        [(Some("i"), ErrorCode::NONE), (Some("i"), ErrorCode::NONE), (Some("j"), full), (None, full)]
    {
        let ticket = consumer_join(&mut harness, "", instance, &[]);
        assert_eq!(joined(&mut harness, ticket).unwrap().error_code, error.0, "{instance:?}");
    }
}

#[test]
fn only_a_disabled_migration_keeps_classic_members_out_of_a_consumer_group() {
    for (upgrades, downgrades) in [(false, false), (true, false), (false, true), (true, true)] {
        let expected = if upgrades || downgrades { ErrorCode::NONE } else { ErrorCode::INCONSISTENT_GROUP_PROTOCOL };
        for instance in [None, Some("i"), Some("j")] {
            let mut harness = with_partitions(2);
            harness.settings.migration = Migration { upgrades, downgrades };
            Consumer { instance: Some("i".to_owned()), ..Consumer::new("m") }.send_heartbeat(&mut harness);
            let written = kinds(&harness);

            let ticket = consumer_join(&mut harness, "", instance, &[]);
            assert_eq!(joined(&mut harness, ticket).unwrap().error_code, expected.0, "{instance:?}");
            assert_eq!(kinds(&harness) == written, expected != ErrorCode::NONE);
        }
    }
}

#[test]
fn after_migration_is_disabled_a_classic_member_joins_again_only_when_the_group_is_empty() {
    let mut harness = with_partitions(2);
    let (member, mut one) = mixed(&mut harness);
    harness.settings.migration = Migration::default();
    let ticket = consumer_join(&mut harness, &member, None, &[]);
    assert_eq!(joined(&mut harness, ticket).unwrap().error_code, ErrorCode::INCONSISTENT_GROUP_PROTOCOL.0);

    assert_eq!(leave(&mut harness, &[&member]), [ErrorCode::NONE]);
    assert_eq!(one.leave(&mut harness, -1), ErrorCode::NONE);
    classic(&mut harness, None);
}

#[test]
fn sessions_expire_after_an_uncommitted_upgrade_and_downgrade() {
    let mut harness = with_partitions(2);
    mixed(&mut harness);
    harness.log.commits = false;
    send_later(&mut harness, &Consumer { epoch: -1, ..Consumer::new("m") });
    let mut other = Consumer::new("n");
    let send_heartbeat = send_later(&mut harness, &other);
    harness.log.commits = true;
    harness.drive();
    assert!(harness.reply(send_heartbeat).is_some());
    harness.advance(45_000);
    assert_eq!(other.send_heartbeat(&mut harness), ErrorCode::NONE);
    assert_eq!((other.owned.len(), described(&mut harness).0.as_str()), (2, "Stable"));
}

#[test]
fn unassigned_partitions_are_assigned_when_a_static_member_changes_its_protocol() {
    let mut harness = with_partitions(2);
    let ticket = consumer_join(&mut harness, "", Some("i"), &[]);
    harness.advance(3_000);
    let member = joined(&mut harness, ticket).unwrap().member_id.to_string();
    send_sync(&mut harness, &member, 1, &[(&member, &assignment(&set(&[0])))]);
    let mut one = Consumer { instance: Some("i".to_owned()), ..Consumer::new("m") };
    assert_eq!((one.send_heartbeat(&mut harness), one.owned.len()), (ErrorCode::NONE, 2));
}

#[test]
fn a_member_keeps_unrevoked_partitions_across_an_upgrade_and_downgrade() {
    let mut harness = with_partitions(2);
    let member = classic(&mut harness, None);
    let mut one = Consumer::new("m");
    one.send_heartbeat(&mut harness);
    one.leave(&mut harness, -1);
    let mut other = Consumer::new("n");
    assert_eq!((other.send_heartbeat(&mut harness), other.owned.len()), (ErrorCode::NONE, 0));
    let (_, kept) = rejoin(&mut harness, &member, &[0, 1]);
    rejoin(&mut harness, &member, &kept.into_iter().collect::<Vec<_>>());
    assert_eq!((other.send_heartbeat(&mut harness), other.owned.len()), (ErrorCode::NONE, 1));
}

#[test]
fn members_of_both_protocols_leave_by_leave_group() {
    let mut harness = with_partitions(2);
    let (member, _) = mixed(&mut harness);
    let left = leave(&mut harness, &[&member, "nobody", "m", &member]);
    assert_eq!(left, [ErrorCode::NONE, ErrorCode::UNKNOWN_MEMBER_ID, ErrorCode::NONE, ErrorCode::NONE]);
    assert_eq!(described(&mut harness).0, "Empty");
}

#[test]
fn a_member_that_does_not_join_or_sync_in_time_is_dropped() {
    let mut harness = with_partitions(2);
    let (member, mut one) = mixed(&mut harness);
    harness.settings.metadata = Cluster::of(2, &[("t", 1, 3)]);
    harness.advance(1_000);
    one.send_heartbeat(&mut harness);
    // The member sends heartbeats but no JoinGroup.
    for _ in 0..12 {
        harness.advance(5_000);
        one.send_heartbeat(&mut harness);
        assert_eq!(heartbeat(&mut harness, &member, 2), ErrorCode::REBALANCE_IN_PROGRESS);
    }
    harness.advance(5_000);
    assert_eq!(heartbeat(&mut harness, &member, 2), ErrorCode::UNKNOWN_MEMBER_ID);
    let ticket = consumer_join(&mut harness, "", None, &[]);
    let response = joined(&mut harness, ticket).unwrap();
    // The member sends heartbeats but no SyncGroup.
    for _ in 0..12 {
        harness.advance(5_000);
        one.send_heartbeat(&mut harness);
        heartbeat(&mut harness, &response.member_id, response.generation_id);
    }
    one.send_heartbeat(&mut harness);
    one.send_heartbeat(&mut harness);
    assert_eq!(heartbeat(&mut harness, &response.member_id, response.generation_id), ErrorCode::UNKNOWN_MEMBER_ID);
    assert_eq!(one.owned.len(), 3);
}

#[test]
fn members_of_the_classic_protocol_commit_in_their_generation() {
    let mut harness = with_partitions(2);
    let (member, _) = mixed(&mut harness);
    let mut by =
        |generation, version| commit(&mut harness, commit_request(&member, generation, "t", &[(0, 7, "")]), version);
    assert_eq!([by(2, 9), by(2, 5)].concat(), [ErrorCode::NONE; 2]);
    assert_eq!([by(1, 9), by(3, 9)].concat(), [ErrorCode::ILLEGAL_GENERATION; 2]);
}

#[test]
fn requests_of_the_wrong_protocol_for_a_member_are_rejected() {
    let mut harness = with_partitions(2);
    let (member, one) = mixed(&mut harness);
    assert_eq!(heartbeat(&mut harness, "m", one.epoch), ErrorCode::UNKNOWN_MEMBER_ID);
    assert_eq!(heartbeat(&mut harness, "nobody", 2), ErrorCode::UNKNOWN_MEMBER_ID);
    assert_eq!(heartbeat(&mut harness, &member, 7), ErrorCode::ILLEGAL_GENERATION);
    let other = send_join(&mut harness, join_request("", &["other"]));
    assert_eq!(joined(&mut harness, other).unwrap().error_code, ErrorCode::INCONSISTENT_GROUP_PROTOCOL.0);
    let malformed = send_join(&mut harness, join_request("", &["range"]));
    assert_eq!(joined(&mut harness, malformed).unwrap().error_code, ErrorCode::INCONSISTENT_GROUP_PROTOCOL.0);
    harness.settings.consumer_max_size = 2;
    assert_eq!(Consumer::new("third").send_heartbeat(&mut harness), ErrorCode::GROUP_MAX_SIZE_REACHED);
    let full = consumer_join(&mut harness, "", None, &[]);
    assert_eq!(joined(&mut harness, full).unwrap().error_code, ErrorCode::GROUP_MAX_SIZE_REACHED.0);
}
