use milena_protocol::messages::LeaveGroupRequest;
use milena_protocol::messages::leave_group_request::MemberIdentity;

use super::*;
use crate::group::{ListFilter, check_join};

fn error(harness: &mut Group, ticket: Ticket) -> ErrorCode {
    ErrorCode(joined(harness, ticket).expect("an answer").error_code)
}

fn leave(harness: &mut Group, member: &str, instance: Option<&str>) -> ErrorCode {
    let member =
        MemberIdentity { member_id: member.into(), group_instance_id: instance.map(Into::into), ..Default::default() };
    let request = LeaveGroupRequest { group_id: "g".into(), members: vec![member], ..Default::default() };
    match harness.call(Request::Leave(request)) {
        Reply::Leave(response) => ErrorCode(response.members[0].error_code),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_new_group_is_recorded_empty_and_then_with_its_generation() {
    let mut harness = harness();
    let member = stable(&mut harness);
    assert_eq!((harness.log.batches.len(), describe(&mut harness)), (2, ("Stable".into(), vec![member.clone()])));
    let mut harness = harness.restart();
    assert_eq!(describe(&mut harness), ("Stable".into(), vec![member.clone()]));
    assert_eq!(heartbeat(&mut harness, &member, 1), ErrorCode::NONE);
    assert_eq!(leave(&mut harness, &member, None), ErrorCode::NONE);
    assert_eq!((harness.log.batches.len(), state(&mut harness).as_str()), (3, "Empty"));
    assert_eq!(state(&mut harness.restart()), "Empty");
}

#[test]
fn a_join_without_a_member_id_gets_one_first_if_the_version_requires_it() {
    let mut harness = harness();
    let call = |member: &'static str| Join {
        request: join_request(member, &["range"]),
        client_id: "c",
        client_host: "/h",
        requires_member_id: true,
        skips_assignment: true,
    };
    let ticket = harness.send(Request::Join(call("")));
    let response = joined(&mut harness, ticket).unwrap();
    assert_eq!(ErrorCode(response.error_code), ErrorCode::MEMBER_ID_REQUIRED);
    let (name, id) = response.member_id.split_once('-').unwrap();
    assert_eq!((name, id.len(), id.split('-').map(str::len).collect::<Vec<_>>()), ("c", 36, vec![8, 4, 4, 4, 12]));
    assert_eq!(state(&mut harness), "Empty");
    let ticket = join(&mut harness, &response.member_id);
    harness.advance(3_000);
    assert_eq!(joined(&mut harness, ticket).unwrap().generation_id, 1);
}

#[test]
fn an_unused_member_id_expires_after_the_session_timeout() {
    let mut harness = harness();
    let request = Join {
        request: join_request("", &["range"]),
        client_id: "c",
        client_host: "/h",
        requires_member_id: true,
        skips_assignment: true,
    };
    let ticket = harness.send(Request::Join(request));
    let member = joined(&mut harness, ticket).unwrap().member_id;
    harness.advance(10_000);
    let ticket = join(&mut harness, &member);
    assert_eq!(error(&mut harness, ticket), ErrorCode::UNKNOWN_MEMBER_ID);
}

#[test]
fn the_fields_of_a_join_are_validated_first() {
    let check = |group: &'static str, session| {
        let request = JoinGroupRequest { group_id: group.into(), session_timeout_ms: session, ..Default::default() };
        check_join(&request, "c", &settings())
    };
    assert_eq!(check("", 10_000), Err(ErrorCode::INVALID_GROUP_ID));
    assert_eq!((check("g", 6_000), check("g", 1_800_000)), (Ok(()), Ok(())));
    for session in [0, -1, 5_999, 1_800_001] {
        assert_eq!(check("g", session), Err(ErrorCode::INVALID_SESSION_TIMEOUT));
    }
}

#[test]
fn a_join_is_rejected_if_its_member_id_would_be_too_long() {
    let check = |client_id: usize, instance: usize| {
        let request = JoinGroupRequest {
            group_id: "g".into(),
            session_timeout_ms: 10_000,
            group_instance_id: Some("i".repeat(instance).into()),
            ..Default::default()
        };
        check_join(&request, &"c".repeat(client_id), &settings())
    };
    assert_eq!(check(32_730, 32_730), Ok(()));
    assert_eq!(
        (check(32_731, 1), check(1, 32_731)),
        (Err(ErrorCode::INVALID_REQUEST), Err(ErrorCode::INVALID_REQUEST))
    );
}

#[test]
fn a_join_with_no_or_inconsistent_protocols_is_rejected() {
    let mut harness = harness();
    let ticket = send_join(&mut harness, join_request("", &[]));
    assert_eq!(error(&mut harness, ticket), ErrorCode::INCONSISTENT_GROUP_PROTOCOL);
    stable(&mut harness);
    let ticket = send_join(&mut harness, join_request("", &["sticky"]));
    assert_eq!(error(&mut harness, ticket), ErrorCode::INCONSISTENT_GROUP_PROTOCOL);
    let connect = JoinGroupRequest { protocol_type: "connect".into(), ..join_request("", &["range"]) };
    let ticket = send_join(&mut harness, connect);
    assert_eq!(error(&mut harness, ticket), ErrorCode::INCONSISTENT_GROUP_PROTOCOL);
}

#[test]
fn a_full_group_rejects_new_members() {
    let mut harness = harness();
    let tickets = [(); 3].map(|()| join(&mut harness, ""));
    let fourth = join(&mut harness, "");
    assert_eq!(error(&mut harness, fourth), ErrorCode::GROUP_MAX_SIZE_REACHED);
    harness.advance(6_000);
    assert_eq!(tickets.map(|ticket| error(&mut harness, ticket)), [ErrorCode::NONE; 3]);
}

#[test]
fn a_member_is_removed_after_its_session_timeout_and_the_group_becomes_empty() {
    let mut harness = harness();
    let member = stable(&mut harness);
    harness.advance(9_999);
    assert_eq!(heartbeat(&mut harness, &member, 1), ErrorCode::NONE);
    harness.advance(9_999);
    assert_eq!(state(&mut harness), "Stable");
    harness.advance(1);
    assert_eq!(state(&mut harness), "Empty");
    assert_eq!(heartbeat(&mut harness, &member, 1), ErrorCode::UNKNOWN_MEMBER_ID);
    assert_eq!(state(&mut harness.restart()), "Empty");
}

#[test]
fn a_wall_clock_that_jumps_ends_no_session() {
    let mut harness = harness();
    let member = stable(&mut harness);
    harness.log.now.wall_ms += 1_000_000_000;
    harness.advance(9_000);
    assert_eq!(heartbeat(&mut harness, &member, 1), ErrorCode::NONE);
    harness.log.now.wall_ms -= 2_000_000_000;
    harness.advance(9_000);
    assert_eq!(heartbeat(&mut harness, &member, 1), ErrorCode::NONE);
}

#[test]
fn unknown_members_and_other_generations_get_different_errors() {
    let mut harness = harness();
    assert_eq!(heartbeat(&mut harness, "m", 1), ErrorCode::UNKNOWN_MEMBER_ID);
    let ticket = join(&mut harness, "m");
    assert_eq!(error(&mut harness, ticket), ErrorCode::UNKNOWN_MEMBER_ID);
    let ticket = send_sync(&mut harness, "m", 1, &[]);
    assert_eq!(synced(&mut harness, ticket).unwrap().error_code, ErrorCode::UNKNOWN_MEMBER_ID.0);
    assert_eq!(leave(&mut harness, "m", None), ErrorCode::UNKNOWN_MEMBER_ID);
    let member = stable(&mut harness);
    assert_eq!(heartbeat(&mut harness, &member, 2), ErrorCode::ILLEGAL_GENERATION);
    let ticket = send_sync(&mut harness, &member, 0, &[]);
    assert_eq!(synced(&mut harness, ticket).unwrap().error_code, ErrorCode::ILLEGAL_GENERATION.0);
    assert_eq!(leave(&mut harness, "m", None), ErrorCode::UNKNOWN_MEMBER_ID);
}

#[test]
fn groups_are_listed_by_state_and_type() {
    let mut harness = harness();
    stable(&mut harness);
    commit(&mut harness, OffsetCommitRequest { group_id: "h".into(), ..commit_request("", -1, "t", &[(0, 1, "")]) }, 8);
    let mut list = |states: &[&'static str], types: &[&'static str]| {
        let lower_case = |names: &[&str]| names.iter().map(|name| name.to_ascii_lowercase()).collect();
        let filter = Arc::new(ListFilter { states: lower_case(states), types: lower_case(types) });
        match harness.call(Request::List { filter, from: "".into() }) {
            Reply::List(page) => page.entries.iter().map(|group| group.group_id.to_string()).collect::<Vec<_>>(),
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(list(&[], &[]), ["g", "h"]);
    assert_eq!((list(&["stable"], &[]), list(&["Empty"], &["Classic"])), (vec!["g".into()], vec!["h".into()]));
    assert!(list(&[], &["consumer"]).is_empty() && list(&["Dead"], &[]).is_empty());
}

fn static_join(harness: &mut Group, member: &str, protocols: &[&str]) -> Ticket {
    send_join(harness, JoinGroupRequest { group_instance_id: Some("i".into()), ..join_request(member, protocols) })
}

fn stable_static(harness: &mut Group) -> String {
    let ticket = static_join(harness, "", &["range", "sticky"]);
    harness.advance(3_000);
    let member = joined(harness, ticket).unwrap().member_id.to_string();
    let ticket = send_sync(harness, &member, 1, &[(&member, b"a")]);
    synced(harness, ticket).unwrap();
    member
}

#[test]
fn a_restarted_static_member_takes_its_own_place_in_a_full_group() {
    let mut harness = harness();
    let tickets = [join(&mut harness, ""), join(&mut harness, ""), static_join(&mut harness, "", &["range"])];
    harness.advance(6_000);
    assert_eq!(tickets.map(|ticket| error(&mut harness, ticket)), [ErrorCode::NONE; 3]);

    static_join(&mut harness, "", &["range"]);
    assert_eq!(state(&mut harness), "PreparingRebalance");
    assert_eq!(describe(&mut harness).1.len(), 3);
}

#[test]
fn a_static_member_rejoins_without_a_rebalance_and_its_old_id_is_fenced() {
    let mut harness = harness();
    let old = stable_static(&mut harness);
    let ticket = static_join(&mut harness, "", &["range"]);
    let response = joined(&mut harness, ticket).unwrap();
    let new = response.member_id.to_string();
    assert_eq!((response.generation_id, response.skip_assignment, response.leader.as_ref()), (1, true, &*new));
    assert_eq!((response.members.len(), new != old, state(&mut harness).as_str()), (1, true, "Stable"));
    let ticket = send_sync(&mut harness, &new, 1, &[]);
    assert_eq!(synced(&mut harness, ticket).unwrap().assignment[..], *b"a");
    let ticket = static_join(&mut harness, &old, &["range"]);
    assert_eq!(error(&mut harness, ticket), ErrorCode::FENCED_INSTANCE_ID);
    let mut harness = harness.restart();
    assert_eq!(describe(&mut harness).1, [new]);
    assert_eq!(leave(&mut harness, "", Some("i")), ErrorCode::NONE);
    assert_eq!(leave(&mut harness, "", Some("i")), ErrorCode::UNKNOWN_MEMBER_ID);
}

#[test]
fn a_static_member_keeps_its_old_id_if_the_write_of_the_new_one_fails() {
    let mut harness = harness();
    let old = stable_static(&mut harness);
    harness.log.failure = Some(ErrorCode::NOT_ENOUGH_REPLICAS);
    let ticket = static_join(&mut harness, "", &["range", "sticky"]);
    assert_eq!(error(&mut harness, ticket), ErrorCode::COORDINATOR_NOT_AVAILABLE);
    harness.log.failure = None;
    assert_eq!(heartbeat(&mut harness, &old, 1), ErrorCode::NONE);
    assert_eq!(describe(&mut harness), ("Stable".into(), vec![old]));
}

#[test]
fn a_static_member_that_changes_the_protocol_triggers_a_rebalance() {
    let mut harness = harness();
    stable_static(&mut harness);
    let ticket = static_join(&mut harness, "", &["sticky", "range"]);
    let response = joined(&mut harness, ticket).unwrap();
    assert_eq!((response.generation_id, response.protocol_name.as_deref()), (2, Some("sticky")));
}

#[test]
fn a_group_whose_record_cannot_be_written_does_not_exist() {
    let mut harness = harness();
    harness.log.failure = Some(ErrorCode::KAFKA_STORAGE_ERROR);
    let ticket = join(&mut harness, "");
    assert_eq!(error(&mut harness, ticket), ErrorCode::NOT_COORDINATOR);
    harness.log.failure = None;
    assert_eq!(state(&mut harness), "Dead");
    stable(&mut harness);
}
