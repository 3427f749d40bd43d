use std::time::Duration;

use milena_protocol::messages::join_group_response::JoinGroupResponseMember;
use milena_protocol::messages::{HeartbeatResponse, LeaveGroupResponse};

use super::*;
use crate::backoff::Backoff;

const SECOND: Duration = Duration::from_secs(1);

/// A member with a simulated clock and coordinator.
struct Test {
    member: Classic,
    now: Instant,
}

fn topics(names: &[&str]) -> BTreeSet<String> {
    names.iter().map(|name| (*name).to_owned()).collect()
}

fn known(counts: &[(&str, usize)]) -> Topics {
    counts.iter().map(|(name, count)| ((*name).to_owned(), vec![BTreeSet::new(); *count])).collect()
}

fn partitions(of: &[(&str, i32)]) -> Vec<TopicPartition> {
    of.iter().map(|(topic, partition)| TopicPartition::new(*topic, *partition)).collect()
}

fn test(settings: &[(&str, &str)]) -> Test {
    let mut config = GroupConfig::default();
    (config.group, config.rack) = ("g".to_owned(), Some("r".to_owned()));
    for (key, value) in settings {
        config.set(key, value).unwrap();
    }
    let now = Instant::now();
    let backoff = Backoff { first: SECOND, max: SECOND };
    let common = MemberCore::new(config.max_poll_interval, backoff, fastrand::Rng::with_seed(0), now);
    Test { member: Classic::new(Arc::new(config), common, topics(&["t"]), now), now }
}

impl Test {
    fn next(&mut self) -> Step {
        self.member.next(self.now)
    }

    fn join(&mut self) -> JoinGroupRequest<'static> {
        let Step::Send(Request::Join(request)) = self.next() else { panic!("{:?}", self.member) };
        request
    }

    fn sync(&mut self) -> SyncGroupRequest<'static> {
        let Step::Send(Request::Sync(request)) = self.next() else { panic!("{:?}", self.member) };
        request
    }

    fn heartbeat(&mut self) {
        self.now += 3 * SECOND;
        let step = self.next();
        assert!(matches!(step, Step::Send(Request::Heartbeat(_))), "{step:?}");
    }

    fn joined(
        &mut self,
        generation: i32,
        assignor: &'static str,
        leader: bool,
        members: &[(&'static str, Subscription)],
    ) {
        let members = members.iter().map(|(id, subscription)| JoinGroupResponseMember {
            member_id: (*id).into(),
            metadata: wire::write_subscription(subscription).unwrap().into(),
            ..Default::default()
        });
        let response = JoinGroupResponse {
            generation_id: generation,
            protocol_name: Some(assignor.into()),
            leader: if leader { "me".into() } else { "other".into() },
            member_id: "me".into(),
            members: members.collect(),
            ..Default::default()
        };
        self.member.received(&GroupResponse::Join(response), self.now);
    }

    fn synced(&mut self, assigned: &[(&str, i32)]) {
        let assignment = wire::write_assignment(&partitions(assigned)).unwrap().into();
        self.member.received(&GroupResponse::Sync(SyncGroupResponse { assignment, ..Default::default() }), self.now);
    }

    /// Makes the member a stable follower in this generation, with the assignment applied.
    fn stable(&mut self, generation: i32, assignor: &'static str, assigned: &[(&str, i32)]) {
        self.join();
        self.joined(generation, assignor, false, &[]);
        self.sync();
        self.synced(assigned);
        while self.member.common.change().is_some() {
            self.member.common.acknowledge();
        }
    }

    fn reject_heartbeat(&mut self, code: ErrorCode) {
        self.heartbeat();
        let outcome = GroupResponse::Heartbeat(HeartbeatResponse { error_code: code.0, ..Default::default() });
        self.member.received(&outcome, self.now);
    }

    fn reject_join(&mut self, code: ErrorCode) {
        self.join();
        let response = JoinGroupResponse { error_code: code.0, member_id: "me".into(), ..Default::default() };
        self.member.received(&GroupResponse::Join(response), self.now);
    }

    fn take(&mut self) -> Option<Change> {
        let change = self.member.common.change().cloned();
        self.member.common.acknowledge();
        change
    }
}

fn subscription_in(request: &JoinGroupRequest<'_>, assignor: &str) -> Subscription {
    let protocol = request.protocols.iter().find(|protocol| protocol.name == assignor).unwrap();
    wire::read_subscription(&protocol.metadata).unwrap()
}

#[test]
fn a_member_joins_with_its_assigned_id_and_applies_its_assignment() {
    let mut test = test(&[]);
    let first = test.join();
    assert_eq!((first.member_id.as_ref(), first.session_timeout_ms, first.rebalance_timeout_ms), ("", 45_000, 300_000));
    assert_eq!(subscription_in(&first, "range").rack.as_deref(), Some("r"));
    let response =
        JoinGroupResponse { error_code: ErrorCode::MEMBER_ID_REQUIRED.0, member_id: "me".into(), ..Default::default() };
    test.member.received(&GroupResponse::Join(response), test.now);
    assert_eq!(test.join().member_id, "me");
    test.joined(3, "range", false, &[]);
    assert_eq!(test.sync().generation_id, 3);
    test.synced(&[("t", 1)]);
    assert_eq!(test.take(), Some(Change::Assign(partitions(&[("t", 1)]))));
    assert_eq!(test.member.identity().generation, 3);
    let until = test.now + 3 * SECOND;
    assert!(matches!(test.next(), Step::Wait(Some(at)) if at == until));
    test.heartbeat();
}

#[test]
fn a_leader_watches_all_topics_of_the_group_and_rebalances_when_they_grow() {
    let mut test = test(&[]);
    test.join();
    let subscribed =
        |names: &[&str]| Subscription { topics: topics(names).into_iter().collect(), ..Default::default() };
    test.joined(1, "range", true, &[("me", subscribed(&["t"])), ("you", subscribed(&["t", "u"]))]);
    assert!(matches!(test.next(), Step::FetchMetadata(_)));
    assert_eq!(test.member.watched(), topics(&["t", "u"]));
    test.member.on_metadata(&known(&[("t", 2), ("u", 1), ("other", 7)]));
    let sync = test.sync();
    let given: Vec<_> =
        sync.assignments.iter().map(|to| (to.member_id.as_ref(), wire::read_assignment(&to.assignment))).collect();
    let (mine, yours) = (partitions(&[("t", 0)]), partitions(&[("t", 1), ("u", 0)]));
    assert_eq!(given, [("me", Some(mine)), ("you", Some(yours))]);
    test.synced(&[("t", 0)]);
    test.take();
    test.member.on_metadata(&known(&[("t", 2), ("u", 1)]));
    assert!(matches!(test.next(), Step::Wait(_)));
    test.member.on_metadata(&known(&[("t", 3), ("u", 1)]));
    assert!(matches!(test.next(), Step::Wait(_)));
    assert_eq!(test.take(), Some(Change::Revoke(partitions(&[("t", 0)]))));
    assert_eq!(test.join().reason.as_deref(), Some("partitions of the group's topics have changed"));
}

#[test]
fn a_leader_without_metadata_heartbeats_until_the_next_rebalance() {
    let mut test = test(&[]);
    test.join();
    let subscription = Subscription { topics: vec!["t".to_owned()], ..Default::default() };
    test.joined(1, "range", true, &[("me", subscription)]);
    assert!(matches!(test.next(), Step::FetchMetadata(until) if until == test.now + 3 * SECOND));
    test.heartbeat();
    test.member.received(&GroupResponse::Heartbeat(HeartbeatResponse::default()), test.now);
    assert!(matches!(test.next(), Step::FetchMetadata(_)));
    test.heartbeat();
    test.member.received(&GroupResponse::Failed(Error::timeout("Heartbeat", SECOND, None)), test.now);
    test.now += 2 * SECOND;
    assert!(matches!(test.next(), Step::FetchMetadata(_)));
    test.reject_heartbeat(ErrorCode::REBALANCE_IN_PROGRESS);
    assert_eq!(test.join().member_id, "me");
}

#[test]
fn a_leader_needs_no_metadata_for_empty_subscriptions() {
    let mut test = test(&[]);
    test.join();
    test.joined(1, "range", true, &[("me", Subscription::default())]);
    assert_eq!(test.sync().assignments.len(), 1);
}

#[test]
fn a_returning_static_leader_skips_the_assignment() {
    let mut test = test(&[("group.instance.id", "i")]);
    test.join();
    let response = JoinGroupResponse {
        generation_id: 4,
        protocol_name: Some("range".into()),
        leader: "me".into(),
        member_id: "me".into(),
        skip_assignment: true,
        ..Default::default()
    };
    test.member.received(&GroupResponse::Join(response), test.now);
    assert!(test.sync().assignments.is_empty());
}

#[test]
fn an_eager_member_heartbeats_while_it_revokes_everything_before_rejoining() {
    let mut test = test(&[]);
    test.stable(1, "range", &[("t", 0), ("t", 1)]);
    test.reject_heartbeat(ErrorCode::REBALANCE_IN_PROGRESS);
    assert!(matches!(test.next(), Step::Wait(_)));
    test.heartbeat();
    test.member.received(&GroupResponse::Heartbeat(HeartbeatResponse::default()), test.now);
    assert_eq!(test.take(), Some(Change::Revoke(partitions(&[("t", 0), ("t", 1)]))));
    let request = test.join();
    assert_eq!((request.member_id.as_ref(), subscription_in(&request, "range").owned), ("me", Vec::new()));
}

#[test]
fn a_cooperative_member_revokes_only_moved_partitions_and_then_rejoins() {
    let mut test = test(&[("partition.assignment.strategy", "cooperative-sticky")]);
    test.stable(1, "cooperative-sticky", &[("t", 0), ("t", 1)]);
    test.reject_heartbeat(ErrorCode::REBALANCE_IN_PROGRESS);
    let request = test.join();
    let subscription = subscription_in(&request, "cooperative-sticky");
    assert_eq!(subscription.owned, partitions(&[("t", 0), ("t", 1)]));
    assert_eq!(subscription.generation, Some(1));
    test.joined(2, "cooperative-sticky", false, &[]);
    test.sync();
    test.synced(&[("t", 1), ("t", 2)]);
    assert!(matches!(test.next(), Step::Wait(_)));
    assert_eq!(test.take(), Some(Change::Revoke(partitions(&[("t", 0)]))));
    assert_eq!(test.take(), Some(Change::Assign(partitions(&[("t", 2)]))));
    let again = test.join();
    assert_eq!(subscription_in(&again, "cooperative-sticky").owned, partitions(&[("t", 1), ("t", 2)]));
}

#[test]
fn the_sticky_assignor_receives_the_previous_assignment() {
    let mut test = test(&[("partition.assignment.strategy", "sticky")]);
    assert_eq!(subscription_in(&test.join(), "sticky").user_data, None);
    test.joined(1, "sticky", false, &[]);
    test.sync();
    test.synced(&[("t", 4)]);
    test.take();
    test.reject_heartbeat(ErrorCode::REBALANCE_IN_PROGRESS);
    test.next();
    test.take();
    let previous = wire::previous_assignment(&subscription_in(&test.join(), "sticky").user_data.unwrap());
    assert_eq!(previous, Some((partitions(&[("t", 4)]), Some(1))));
}

#[test]
fn an_unknown_member_loses_its_partitions() {
    for (code, id) in [(ErrorCode::UNKNOWN_MEMBER_ID, ""), (ErrorCode::ILLEGAL_GENERATION, "me")] {
        let mut test = test(&[("partition.assignment.strategy", "cooperative-sticky")]);
        test.stable(1, "cooperative-sticky", &[("t", 0)]);
        test.reject_heartbeat(code);
        assert!(matches!(test.next(), Step::Wait(_)));
        assert_eq!(test.take(), Some(Change::Lost(partitions(&[("t", 0)]))));
        let request = test.join();
        let subscription = subscription_in(&request, "cooperative-sticky");
        assert_eq!((request.member_id.as_ref(), subscription.owned, subscription.generation), (id, Vec::new(), None));
    }
}

#[test]
fn retriable_errors_are_retried_after_a_backoff() {
    let codes = [
        ErrorCode::COORDINATOR_LOAD_IN_PROGRESS,
        ErrorCode::COORDINATOR_NOT_AVAILABLE,
        ErrorCode::NOT_COORDINATOR,
        ErrorCode::UNKNOWN_MEMBER_ID,
    ];
    for code in codes {
        let mut test = test(&[]);
        test.reject_join(code);
        assert!(matches!(test.next(), Step::Wait(Some(_))), "{code:?}");
        test.now += 2 * SECOND;
        test.join();
    }
    let mut test = test(&[]);
    test.join();
    let lost = Error::timeout("JoinGroup", SECOND, None);
    test.member.received(&GroupResponse::Failed(lost), test.now);
    test.now += 2 * SECOND;
    test.join();
}

#[test]
fn non_retriable_errors_are_reported() {
    let codes = [
        ErrorCode::GROUP_AUTHORIZATION_FAILED,
        ErrorCode::INCONSISTENT_GROUP_PROTOCOL,
        ErrorCode::FENCED_INSTANCE_ID,
        ErrorCode::INVALID_SESSION_TIMEOUT,
        ErrorCode::GROUP_MAX_SIZE_REACHED,
    ];
    for code in codes {
        let mut test = test(&[]);
        test.reject_join(code);
        assert!(matches!(test.next(), Step::Wait(None)));
        let subscription_in = test.member.common.take_error(test.now);
        assert_eq!(subscription_in.and_then(|error| error.code()), Some(code));
        assert!(matches!(test.next(), Step::Wait(Some(_))));
        test.now += 2 * SECOND;
        test.join();
    }
}

#[test]
fn a_sync_that_fails_leads_to_a_new_join() {
    let mut test = test(&[]);
    test.join();
    test.joined(1, "range", false, &[]);
    test.sync();
    let code = ErrorCode::REBALANCE_IN_PROGRESS.0;
    test.member.received(&GroupResponse::Sync(SyncGroupResponse { error_code: code, ..Default::default() }), test.now);
    assert_eq!(test.join().member_id, "me");
}

#[test]
fn a_member_that_exceeds_the_poll_interval_leaves_until_the_next_poll() {
    let mut test = test(&[("max.poll.interval.ms", "10000")]);
    test.stable(1, "range", &[("t", 0)]);
    test.now += 10 * SECOND;
    let Step::Send(Request::Leave(request)) = test.next() else { panic!("{:?}", test.member) };
    assert_eq!(request.members[0].member_id, "me");
    test.member.received(&GroupResponse::Leave(LeaveGroupResponse::default()), test.now);
    assert_eq!(test.take(), Some(Change::Lost(partitions(&[("t", 0)]))));
    assert!(matches!(test.next(), Step::Wait(None)));
    assert!(test.member.common.polls(true, test.now));
    assert_eq!(test.join().member_id, "");
}

#[test]
fn a_consumer_blocked_in_poll_stays_a_member() {
    let mut test = test(&[("max.poll.interval.ms", "10000")]);
    test.stable(1, "range", &[("t", 0)]);
    test.member.common.polls(true, test.now);
    test.now += 60 * SECOND;
    test.heartbeat();
    test.member.received(&GroupResponse::Heartbeat(HeartbeatResponse::default()), test.now);
    let until = test.now + 3 * SECOND;
    assert!(matches!(test.next(), Step::Wait(Some(at)) if at == until));
    test.member.common.polls(false, test.now);
    test.now += 10 * SECOND;
    assert!(matches!(test.next(), Step::Send(Request::Leave(_))));
}

#[test]
fn a_member_leaves_once_and_a_static_one_stays() {
    let mut test = test(&[]);
    test.stable(1, "range", &[]);
    test.member.leave();
    assert!(matches!(test.next(), Step::Send(Request::Leave(_))));
    assert!(matches!(test.next(), Step::End));

    let mut test = self::test(&[("group.instance.id", "i")]);
    test.stable(1, "range", &[]);
    test.member.leave();
    assert!(matches!(test.next(), Step::End));
}

#[test]
fn a_failed_request_does_not_prevent_leaving() {
    let mut test = test(&[]);
    test.stable(1, "range", &[]);
    test.reject_heartbeat(ErrorCode::REBALANCE_IN_PROGRESS);
    test.join();
    test.member.leave();
    test.member.received(&GroupResponse::Failed(Error::timeout("JoinGroup", SECOND, None)), test.now);
    assert!(matches!(test.next(), Step::Send(Request::Leave(_))));
    assert!(matches!(test.next(), Step::End));
}

#[test]
fn a_new_subscription_revokes_unsubscribed_partitions_and_rejoins() {
    let mut test = test(&[("partition.assignment.strategy", "cooperative-sticky")]);
    test.stable(1, "cooperative-sticky", &[("t", 0)]);
    test.member.subscribe(TopicSubscription::Topics(topics(&["u"])));
    assert!(matches!(test.next(), Step::Wait(_)));
    assert_eq!(test.take(), Some(Change::Revoke(partitions(&[("t", 0)]))));
    assert_eq!(subscription_in(&test.join(), "cooperative-sticky").topics, ["u"]);
    // The subscription changes again during the rebalance.
    test.member.subscribe(TopicSubscription::Topics(topics(&["v"])));
    test.joined(2, "cooperative-sticky", false, &[]);
    test.sync();
    test.synced(&[("u", 0)]);
    assert_eq!(test.take(), None);
    assert_eq!(subscription_in(&test.join(), "cooperative-sticky").topics, ["v"]);
}

#[test]
fn a_rejected_commit_triggers_a_rejoin() {
    let mut test = test(&[]);
    test.stable(1, "range", &[("t", 0)]);
    let earlier = GroupMetadata { generation: 0, ..test.member.identity() };
    test.member.on_commit_error(ErrorCode::ILLEGAL_GENERATION, &earlier);
    assert_eq!(test.take(), None);
    let identity = test.member.identity();
    test.member.on_commit_error(ErrorCode::ILLEGAL_GENERATION, &identity);
    assert_eq!(test.take(), Some(Change::Lost(partitions(&[("t", 0)]))));
    test.join();
}
