use super::*;

/// Creates a stable group of two members. Returns the ids of the leader and the follower.
fn two(harness: &mut Group) -> (String, String) {
    let tickets = [join(harness, ""), join(harness, "")];
    harness.advance(6_000);
    let [first, second] = tickets.map(|ticket| joined(harness, ticket).unwrap());
    let other = if first.leader == first.member_id { &second } else { &first }.member_id.to_string();
    let leader = first.leader.to_string();
    let ticket = send_sync(harness, &other, 1, &[]);
    assert_eq!(synced(harness, ticket), None);
    let by_leader = send_sync(harness, &leader, 1, &[(&leader, b"l"), (&other, b"o")]);
    assert_eq!(synced(harness, by_leader).unwrap().assignment[..], *b"l");
    assert_eq!(synced(harness, ticket).unwrap().assignment[..], *b"o");
    (leader, other)
}

#[test]
fn only_the_leader_receives_the_member_list() {
    let mut harness = harness();
    let tickets = [join(&mut harness, ""), join(&mut harness, "")];
    harness.advance(6_000);
    for response in tickets.map(|ticket| joined(&mut harness, ticket).unwrap()) {
        let is_leader = response.leader == response.member_id;
        assert_eq!((response.generation_id, response.members.len()), (1, if is_leader { 2 } else { 0 }));
        assert_eq!(
            (response.protocol_type.as_deref(), response.protocol_name.as_deref()),
            (Some("consumer"), Some("range"))
        );
    }
}

#[test]
fn the_first_rebalance_waits_longer_when_members_keep_coming() {
    let mut harness = harness();
    let first = join(&mut harness, "");
    harness.advance(2_999);
    let second = join(&mut harness, "");
    harness.advance(1);
    assert_eq!((joined(&mut harness, first), state(&mut harness).as_str()), (None, "PreparingRebalance"));
    harness.advance(2_999);
    assert_eq!(joined(&mut harness, first), None);
    harness.advance(1);
    assert!(joined(&mut harness, first).is_some() && joined(&mut harness, second).is_some());
}

#[test]
fn without_a_delay_the_first_member_gets_its_response_at_the_next_tick() {
    let mut harness: Group =
        Harness::load(TestLog::new(), GroupSettings { initial_rebalance_delay_ms: 0, ..settings() });
    let ticket = join(&mut harness, "");
    harness.advance(0);
    assert_eq!(joined(&mut harness, ticket).unwrap().generation_id, 1);
}

#[test]
fn a_second_member_makes_the_first_one_join_again() {
    let mut harness = harness();
    let first = stable(&mut harness);
    let second = join(&mut harness, "");
    assert_eq!(heartbeat(&mut harness, &first, 1), ErrorCode::REBALANCE_IN_PROGRESS);
    let again = join(&mut harness, &first);
    let (again, second) = (joined(&mut harness, again).unwrap(), joined(&mut harness, second).unwrap());
    assert_eq!((again.generation_id, second.generation_id, again.members.len()), (2, 2, 2));
    assert_eq!((again.leader.as_ref(), second.leader.as_ref()), (&*first, &*first));
}

#[test]
fn a_member_that_does_not_rejoin_in_time_is_removed() {
    let mut harness = harness();
    let first = stable(&mut harness);
    let second = join(&mut harness, "");
    for _ in 0..6 {
        harness.advance(9_000);
        assert_eq!(heartbeat(&mut harness, &first, 1), ErrorCode::REBALANCE_IN_PROGRESS);
    }
    assert_eq!(joined(&mut harness, second), None);
    harness.advance(6_000);
    let response = joined(&mut harness, second).unwrap();
    assert_eq!((response.generation_id, response.members.len(), response.leader), (2, 1, response.member_id));
    assert_eq!(heartbeat(&mut harness, &first, 2), ErrorCode::UNKNOWN_MEMBER_ID);
}

#[test]
fn members_awaiting_a_response_do_not_time_out() {
    let mut harness = harness();
    let (leader, other) = two(&mut harness);
    let waits = join(&mut harness, &leader);
    for _ in 0..3 {
        harness.advance(9_000);
        assert_eq!(heartbeat(&mut harness, &other, 1), ErrorCode::REBALANCE_IN_PROGRESS);
    }
    let second = join(&mut harness, &other);
    let generation = joined(&mut harness, waits).unwrap().generation_id;
    assert_eq!(joined(&mut harness, second).unwrap().generation_id, generation);
    // The follower waits for the leader's assignment for longer than its session timeout.
    let waits = send_sync(&mut harness, &other, generation, &[]);
    for _ in 0..2 {
        harness.advance(9_000);
        assert_eq!(heartbeat(&mut harness, &leader, generation), ErrorCode::NONE);
    }
    let by_leader = send_sync(&mut harness, &leader, generation, &[(&other, b"x")]);
    assert!(synced(&mut harness, by_leader).unwrap().assignment.is_empty());
    assert_eq!(synced(&mut harness, waits).unwrap().assignment[..], *b"x");
}

#[test]
fn a_leader_that_sends_no_assignment_is_removed() {
    let mut harness = harness();
    let tickets = [join(&mut harness, ""), join(&mut harness, "")];
    harness.advance(6_000);
    let [first, second] = tickets.map(|ticket| joined(&mut harness, ticket).unwrap());
    let leader = first.leader.to_string();
    let other = if first.member_id == first.leader { second.member_id } else { first.member_id };
    let waits = send_sync(&mut harness, &other, 1, &[]);
    for _ in 0..7 {
        harness.advance(8_571);
        heartbeat(&mut harness, &leader, 1);
    }
    harness.advance(3);
    assert_eq!(synced(&mut harness, waits).unwrap().error_code, ErrorCode::REBALANCE_IN_PROGRESS.0);
    assert_eq!(describe(&mut harness), ("PreparingRebalance".into(), vec![other.to_string()]));
}

#[test]
fn a_failed_assignment_write_fails_all_pending_syncs() {
    let mut harness = harness();
    let ticket = join(&mut harness, "");
    harness.advance(3_000);
    let member = joined(&mut harness, ticket).unwrap().member_id.to_string();
    harness.log.failure = Some(ErrorCode::KAFKA_STORAGE_ERROR);
    let ticket = send_sync(&mut harness, &member, 1, &[(&member, b"a")]);
    assert_eq!(synced(&mut harness, ticket).unwrap().error_code, ErrorCode::NOT_COORDINATOR.0);
    assert_eq!(state(&mut harness), "PreparingRebalance");
}

#[test]
fn an_assignment_is_sent_once_it_is_committed() {
    let mut harness = harness();
    let ticket = join(&mut harness, "");
    harness.advance(3_000);
    let member = joined(&mut harness, ticket).unwrap().member_id.to_string();
    harness.log.commits = false;
    let ticket = send_sync(&mut harness, &member, 1, &[(&member, b"a")]);
    assert_eq!(synced(&mut harness, ticket), None);
    harness.log.commits = true;
    harness.drive();
    assert_eq!(synced(&mut harness, ticket).unwrap().assignment[..], *b"a");
}

#[test]
fn a_request_retried_on_another_connection_and_the_original_both_get_a_response() {
    let mut harness = harness();
    let (leader, other) = two(&mut harness);
    let first = join(&mut harness, &leader);
    let second = join(&mut harness, &leader);
    assert_eq!(joined(&mut harness, first).unwrap().error_code, ErrorCode::REBALANCE_IN_PROGRESS.0);
    let third = join(&mut harness, &other);
    assert!(joined(&mut harness, second).is_some() && joined(&mut harness, third).is_some());
}

#[test]
fn the_protocol_is_elected_among_those_that_all_members_support() {
    let mut harness = harness();
    let tickets = [
        send_join(&mut harness, join_request("", &["range", "sticky"])),
        send_join(&mut harness, join_request("", &["range", "sticky", "own"])),
        send_join(&mut harness, join_request("", &["sticky", "range"])),
    ];
    harness.advance(9_000);
    for ticket in tickets {
        assert_eq!(joined(&mut harness, ticket).unwrap().protocol_name.as_deref(), Some("range"));
    }
}

#[test]
fn a_tied_protocol_vote_is_decided_as_in_kafka() {
    let mut harness = harness();
    let tickets = [
        send_join(&mut harness, join_request("", &["roundrobin", "range"])),
        send_join(&mut harness, join_request("", &["range", "roundrobin"])),
    ];
    harness.advance(6_000);
    for ticket in tickets {
        assert_eq!(joined(&mut harness, ticket).unwrap().protocol_name.as_deref(), Some("range"));
    }
}

#[test]
fn a_static_member_cannot_use_a_pending_member_id() {
    let mut harness = harness();
    stable(&mut harness);
    let request = join_request("", &["range"]);
    let response = harness.send(Request::Join(Join { requires_member_id: true, ..with_client(request) }));
    let pending = joined(&mut harness, response).unwrap().member_id.to_string();
    let request = JoinGroupRequest { group_instance_id: Some("i".into()), ..join_request(&pending, &["range"]) };
    let rejected = send_join(&mut harness, request);
    let rejected = joined(&mut harness, rejected).unwrap();
    assert_eq!((rejected.error_code, &*rejected.member_id), (ErrorCode::UNKNOWN_SERVER_ERROR.0, ""));
    assert_eq!(join_waits(&mut harness, &pending), None, "it can still join");
}

fn with_client(request: JoinGroupRequest<'_>) -> Join<'_> {
    Join { request, client_id: "c", client_host: "/127.0.0.1", requires_member_id: false, skips_assignment: true }
}

/// Sends JoinGroup and returns the response if it is immediate.
fn join_waits(harness: &mut Group, member: &str) -> Option<JoinGroupResponse<'static>> {
    let ticket = join(harness, member);
    joined(harness, ticket)
}

#[test]
fn a_member_that_leaves_while_others_join_is_not_waited_for() {
    let mut harness = harness();
    let (leader, other) = two(&mut harness);
    let waits = join(&mut harness, &leader);
    let member = milena_protocol::messages::leave_group_request::MemberIdentity {
        member_id: other.into(),
        ..Default::default()
    };
    let request = milena_protocol::messages::LeaveGroupRequest {
        group_id: "g".into(),
        members: vec![member],
        ..Default::default()
    };
    harness.call(Request::Leave(request));
    assert_eq!(joined(&mut harness, waits).unwrap().members.len(), 1);
}

#[test]
fn a_group_that_is_over_its_size_after_a_restart_is_rebalanced() {
    let mut harness = harness();
    two(&mut harness);
    harness.settings.max_size = 1;
    let mut harness = harness.restart();
    assert_eq!(state(&mut harness), "PreparingRebalance");
}
