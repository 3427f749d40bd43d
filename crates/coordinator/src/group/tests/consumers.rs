//! Consumer groups, heartbeat by heartbeat.

use std::collections::BTreeSet;

use milena_protocol::messages::consumer_group_heartbeat_request::TopicPartitions;
use milena_protocol::messages::{ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse};

use super::*;
use crate::group::ConsumerHeartbeat;

/// The client-side state of a consumer.
#[derive(Debug, Clone, Default)]
pub(super) struct Consumer {
    pub(super) id: String,
    pub(super) instance: Option<String>,
    pub(super) regex: Option<String>,
    pub(super) epoch: i32,
    /// Partitions of the topic with the id 1.
    pub(super) owned: BTreeSet<i32>,
}

impl Consumer {
    pub(super) fn new(id: &str) -> Self {
        Self { id: id.to_owned(), ..Self::default() }
    }

    /// A full heartbeat request.
    pub(super) fn request(&self) -> ConsumerGroupHeartbeatRequest<'_> {
        let owned = TopicPartitions {
            topic_id: Uuid::from_bytes([1; 16]),
            partitions: self.owned.iter().copied().collect::<Vec<_>>().into(),
        };
        ConsumerGroupHeartbeatRequest {
            group_id: "g".into(),
            member_id: self.id.as_str().into(),
            member_epoch: self.epoch,
            instance_id: self.instance.as_deref().map(Into::into),
            rebalance_timeout_ms: 20_000,
            server_assignor: self.instance.as_ref().map(|_| "range".into()),
            subscribed_topic_names: Some(if self.regex.is_some() { Vec::new() } else { vec!["t".into()] }),
            subscribed_topic_regex: Some(self.regex.as_deref().unwrap_or_default().into()),
            topic_partitions: Some(if self.owned.is_empty() { Vec::new() } else { vec![owned] }),
            ..Default::default()
        }
    }

    /// Applies a response, revoking and taking partitions immediately.
    pub(super) fn follow(&mut self, response: &ConsumerGroupHeartbeatResponse<'_>) {
        self.epoch = response.member_epoch;
        if let Some(assignment) = &response.assignment {
            self.owned =
                assignment.topic_partitions.iter().flat_map(|topic| topic.partitions.iter().copied()).collect();
        }
    }

    /// Sends one heartbeat and applies the response.
    pub(super) fn send_heartbeat(&mut self, harness: &mut Group) -> ErrorCode {
        let response = send(harness, self.request());
        if response.error_code == 0 {
            self.follow(&response);
        }
        ErrorCode(response.error_code)
    }

    pub(super) fn leave(&mut self, harness: &mut Group, epoch: i32) -> ErrorCode {
        let request = ConsumerGroupHeartbeatRequest { member_epoch: epoch, ..self.request() };
        let left = ErrorCode(send(harness, request).error_code);
        (self.epoch, self.owned) = (0, BTreeSet::new());
        left
    }
}

pub(super) fn from_client(request: ConsumerGroupHeartbeatRequest<'_>) -> ConsumerHeartbeat<'_> {
    ConsumerHeartbeat {
        request,
        client_id: "c",
        client_host: "/127.0.0.1",
        requires_member_id: true,
        caller: &milena_acl::Caller::UNRESTRICTED,
    }
}

pub(super) fn send(
    harness: &mut Group,
    request: ConsumerGroupHeartbeatRequest<'_>,
) -> ConsumerGroupHeartbeatResponse<'static> {
    match harness.call(Request::ConsumerHeartbeat(from_client(request))) {
        Reply::ConsumerHeartbeat(response) => response,
        other => panic!("{other:?}"),
    }
}

/// A coordinator whose cluster has one topic.
pub(super) fn with_partitions(partitions: usize) -> Group {
    let mut settings = settings();
    settings.metadata = Cluster::of(1, &[("t", 1, partitions)]);
    Harness::load(TestLog::new(), settings)
}

/// State, epoch and assignment epoch.
pub(super) fn described(harness: &mut Group) -> (String, i32, i32) {
    let Reply::DescribeConsumers(group) = harness.call(Request::DescribeConsumers("g")) else {
        panic!("another answer")
    };
    (group.group_state.into(), group.group_epoch, group.assignment_epoch)
}

/// The record types in each batch, negated for tombstones.
pub(super) fn kinds(harness: &Group) -> Vec<Vec<i16>> {
    let kind = |record: milena_records::Record<'_>| {
        let kind = i16::from_be_bytes([record.key.unwrap()[0], record.key.unwrap()[1]]);
        if record.value.is_some() { kind } else { -kind }
    };
    let batches = harness.log.batches.iter().map(|batch| milena_records::Batch::parse(batch).unwrap());
    batches.map(|batch| batch.plain_records().unwrap().map(|record| kind(record.unwrap())).collect()).collect()
}

#[test]
fn a_client_id_too_long_for_a_record_is_rejected() {
    let mut harness = with_partitions(3);
    let one = Consumer::new("m");
    let mut rejected = |client_id: &str| {
        let heartbeat = ConsumerHeartbeat {
            request: one.request(),
            client_id,
            client_host: "/h",
            requires_member_id: true,
            caller: &milena_acl::Caller::UNRESTRICTED,
        };
        match harness.call(Request::ConsumerHeartbeat(heartbeat)) {
            Reply::ConsumerHeartbeat(response) => ErrorCode(response.error_code),
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(rejected(&"x".repeat(40_000)), ErrorCode::INVALID_REQUEST);
    assert_eq!(rejected(&"x".repeat(32_767)), ErrorCode::NONE);
}

#[test]
fn a_group_of_one_is_written_as_kafka_writes_it() {
    let mut harness = with_partitions(3);
    let mut one = Consumer::new("m");
    assert_eq!(one.send_heartbeat(&mut harness), ErrorCode::NONE);
    assert_eq!((one.epoch, one.owned.len()), (2, 3));
    assert_eq!(described(&mut harness), ("Stable".into(), 2, 2));
    assert_eq!(one.send_heartbeat(&mut harness), ErrorCode::NONE);
    harness.advance(2_000);
    harness.settings.metadata = Cluster::of(2, &[("t", 1, 4)]);
    one.send_heartbeat(&mut harness);
    assert_eq!((one.epoch, one.owned.len()), (3, 4));
    assert_eq!(one.leave(&mut harness, -1), ErrorCode::NONE);
    assert_eq!(described(&mut harness), ("Empty".into(), 4, 4));
    assert_eq!(kinds(&harness), [vec![5, 3, 7, 6, 8], vec![3, 7, 6, 8], vec![-8, -7, -5, 3, 6]]);
}

#[test]
fn partitions_move_only_after_they_are_revoked() {
    let mut harness = with_partitions(4);
    let (mut a, mut b) = (Consumer::new("a"), Consumer::new("b"));
    a.send_heartbeat(&mut harness);
    // The next assignment is delayed by the assignment interval.
    b.send_heartbeat(&mut harness);
    assert_eq!((b.epoch, b.owned.len()), (2, 0));
    harness.advance(1_000);
    b.send_heartbeat(&mut harness);
    assert_eq!((b.epoch, b.owned.len(), described(&mut harness).0), (3, 0, "Reconciling".into()));
    let response = send(&mut harness, a.request());
    assert_eq!(
        (response.member_epoch, response.assignment.as_ref().unwrap().topic_partitions[0].partitions.len()),
        (2, 2)
    );
    b.send_heartbeat(&mut harness);
    assert!(b.owned.is_empty(), "before they were revoked");
    a.follow(&response);
    a.send_heartbeat(&mut harness);
    b.send_heartbeat(&mut harness);
    assert_eq!((a.epoch, b.epoch), (3, 3));
    assert_eq!((a.owned.len(), b.owned.len(), a.owned.intersection(&b.owned).count()), (2, 2, 0));
    assert_eq!(described(&mut harness).0, "Stable");
    let mut harness = harness.restart();
    assert_eq!(described(&mut harness).0, "Stable");
    assert_eq!((a.send_heartbeat(&mut harness), b.send_heartbeat(&mut harness)), (ErrorCode::NONE, ErrorCode::NONE));
    assert_eq!((a.owned.len(), b.owned.len()), (2, 2));
}

#[test]
fn unsubscribed_topics_are_revoked_before_the_next_target_assignment() {
    let mut harness = with_partitions(2);
    harness.settings.metadata = Cluster::of(1, &[("t", 1, 2), ("u", 2, 1)]);
    let mut one = Consumer::new("m");
    let reads = |names: &[&str], request: ConsumerGroupHeartbeatRequest<'static>| ConsumerGroupHeartbeatRequest {
        subscribed_topic_names: Some(names.iter().map(|name| (*name).to_owned().into()).collect()),
        ..request
    };
    let own = |one: &Consumer| ConsumerGroupHeartbeatRequest {
        group_id: "g".into(),
        member_id: one.id.clone().into(),
        member_epoch: one.epoch,
        rebalance_timeout_ms: 20_000,
        topic_partitions: if one.epoch == 0 { Some(Vec::new()) } else { None },
        ..Default::default()
    };
    let topics = |response: &ConsumerGroupHeartbeatResponse<'_>| {
        response.assignment.as_ref().map(|assignment| assignment.topic_partitions.len())
    };
    let both = send(&mut harness, reads(&["t", "u"], own(&one)));
    one.follow(&both);
    assert_eq!((one.epoch, topics(&both)), (2, Some(2)));
    let dropped = send(&mut harness, reads(&["t"], own(&one)));
    assert_eq!((dropped.member_epoch, topics(&dropped)), (2, Some(1)));
    assert_eq!(described(&mut harness), ("Assigning".into(), 3, 2));
}

#[test]
fn a_member_stays_in_its_epoch_until_it_has_revoked_all_required_partitions() {
    let mut harness = with_partitions(3);
    let mut one = Consumer::new("a");
    one.send_heartbeat(&mut harness);
    for (other, left) in [("b", 2), ("c", 1)] {
        harness.advance(1_000);
        Consumer::new(other).send_heartbeat(&mut harness);
        one.send_heartbeat(&mut harness);
        assert_eq!((one.epoch, one.owned.len()), (2, left));
    }
    one.send_heartbeat(&mut harness);
    assert_eq!((one.epoch, one.owned.len()), (4, 1));
}

#[test]
fn members_are_removed_after_the_session_or_revocation_timeout() {
    let mut harness = with_partitions(2);
    let (mut a, mut b) = (Consumer::new("a"), Consumer::new("b"));
    a.send_heartbeat(&mut harness);
    harness.advance(1_000);
    b.send_heartbeat(&mut harness);
    send(&mut harness, a.request());
    // The member keeps sending heartbeats but does not revoke its partitions.
    for _ in 0..4 {
        harness.advance(5_000);
        send(&mut harness, ConsumerGroupHeartbeatRequest { topic_partitions: None, ..a.request() });
        b.send_heartbeat(&mut harness);
    }
    assert_eq!(a.send_heartbeat(&mut harness), ErrorCode::UNKNOWN_MEMBER_ID);
    b.send_heartbeat(&mut harness);
    assert_eq!(b.owned.len(), 2);
    harness.advance(45_000);
    assert_eq!(b.send_heartbeat(&mut harness), ErrorCode::UNKNOWN_MEMBER_ID);
    assert_eq!(described(&mut harness).0, "Empty");
}

#[test]
fn epochs_fence() {
    let mut harness = with_partitions(1);
    let mut one = Consumer::new("m");
    let unknown = ConsumerGroupHeartbeatRequest { member_epoch: 5, ..one.request() };
    assert_eq!(send(&mut harness, unknown).error_code, ErrorCode::GROUP_ID_NOT_FOUND.0);
    one.send_heartbeat(&mut harness);
    let mut with = |epoch| send(&mut harness, ConsumerGroupHeartbeatRequest { member_epoch: epoch, ..one.request() });
    assert_eq!(with(3).error_code, ErrorCode::FENCED_MEMBER_EPOCH.0);
    assert_eq!(with(1).error_code, ErrorCode::FENCED_MEMBER_EPOCH.0);
    assert_eq!(with(-3).error_code, ErrorCode::INVALID_REQUEST.0);
    let other = Consumer { epoch: 2, ..Consumer::new("other") };
    assert_eq!(send(&mut harness, other.request()).error_code, ErrorCode::UNKNOWN_MEMBER_ID.0);
    // The response with the new epoch is lost.
    harness.advance(1_000);
    harness.settings.metadata = Cluster::of(2, &[("t", 1, 2)]);
    assert_eq!(send(&mut harness, one.request()).member_epoch, 3);
    assert_eq!((one.send_heartbeat(&mut harness), one.epoch), (ErrorCode::NONE, 3));
    one.epoch = 0;
    one.owned.clear();
    assert_eq!((one.send_heartbeat(&mut harness), one.epoch, one.owned.len()), (ErrorCode::NONE, 3, 2));
}

#[test]
fn a_static_member_gets_its_partitions_back() {
    let mut harness = with_partitions(2);
    let named = |id: &str| Consumer { instance: Some("i".to_owned()), ..Consumer::new(id) };
    let (mut first, mut second) = (named("first"), named("second"));
    first.send_heartbeat(&mut harness);
    assert_eq!(second.send_heartbeat(&mut harness), ErrorCode::UNRELEASED_INSTANCE_ID);
    assert_eq!(first.leave(&mut harness, -2), ErrorCode::NONE);
    let mut harness = harness.restart();
    assert_eq!(second.send_heartbeat(&mut harness), ErrorCode::NONE);
    assert_eq!((second.epoch, second.owned.len(), described(&mut harness).1), (2, 2, 2));
    first.epoch = 2;
    assert_eq!(first.send_heartbeat(&mut harness), ErrorCode::FENCED_INSTANCE_ID);
    harness.advance(50_000);
    assert_eq!(described(&mut harness).0, "Empty");
}

#[test]
fn a_static_member_takes_its_own_place_in_a_full_group() {
    let mut harness = with_partitions(2);
    harness.settings.consumer_max_size = 1;
    let named = |id: &str, instance: &str| Consumer { instance: Some(instance.to_owned()), ..Consumer::new(id) };
    let (mut first, mut second) = (named("first", "i"), named("second", "i"));
    first.send_heartbeat(&mut harness);
    assert_eq!(second.send_heartbeat(&mut harness), ErrorCode::UNRELEASED_INSTANCE_ID);
    assert_eq!(first.leave(&mut harness, -2), ErrorCode::NONE);

    for mut other in [named("other", "j"), Consumer::new("dynamic")] {
        assert_eq!(other.send_heartbeat(&mut harness), ErrorCode::GROUP_MAX_SIZE_REACHED);
    }
    assert_eq!((second.send_heartbeat(&mut harness), second.owned.len()), (ErrorCode::NONE, 2));
    first.epoch = 2;
    assert_eq!(first.send_heartbeat(&mut harness), ErrorCode::FENCED_INSTANCE_ID);
}

#[test]
fn a_static_member_repeats_a_join_whose_response_was_lost() {
    let mut harness = with_partitions(2);
    harness.settings.consumer_max_size = 1;
    // The first join adds a member, and the second replaces it.
    for id in ["first", "second"] {
        let mut member = Consumer { instance: Some("i".to_owned()), ..Consumer::new(id) };
        let lost = send(&mut harness, member.request());
        let written = kinds(&harness);
        assert_eq!(send(&mut harness, member.request()), lost);

        harness = harness.restart();
        assert_eq!(member.send_heartbeat(&mut harness), ErrorCode::NONE);
        assert_eq!((member.epoch, member.owned.len(), kinds(&harness)), (2, 2, written));
        assert_eq!(member.leave(&mut harness, -2), ErrorCode::NONE);
    }
}

#[test]
fn a_regex_has_the_syntax_of_re2j() {
    for (regex, error, partitions) in [
        (r"[\w-.]+", ErrorCode::NONE, 2),
        (r"\Qt\E\pL?", ErrorCode::NONE, 2),
        ("(?x)t", ErrorCode::INVALID_REGULAR_EXPRESSION, 0),
    ] {
        let mut harness = with_partitions(2);
        let mut member = Consumer { regex: Some(regex.to_owned()), ..Consumer::new("m") };
        assert_eq!(member.send_heartbeat(&mut harness), error, "{regex}");
        harness.advance(1_000);
        member.send_heartbeat(&mut harness);
        assert_eq!(member.owned.len(), partitions, "{regex}");
    }
}

#[test]
fn a_regex_is_resolved_after_the_heartbeat_and_again_when_topics_appear() {
    let mut harness = with_partitions(2);
    let mut one = Consumer { regex: Some("t|u.*".to_owned()), ..Consumer::new("m") };
    one.send_heartbeat(&mut harness);
    assert_eq!((one.epoch, one.owned.len()), (1, 0));
    one.send_heartbeat(&mut harness);
    assert_eq!((one.epoch, one.owned.len()), (2, 2));
    assert_eq!(kinds(&harness), [vec![5, 8], vec![16, 3], vec![7, 6, 8]]);
    harness.settings.metadata = Cluster::of(2, &[("t", 1, 2), ("tu", 3, 1), ("unit", 2, 1)]);
    harness.advance(10_001);
    one.send_heartbeat(&mut harness);
    one.send_heartbeat(&mut harness);
    assert_eq!((one.epoch, one.owned.len()), (3, 2));
    assert_eq!(described(&mut harness).0, "Stable");
    let bad = Consumer { regex: Some("(?=t)".to_owned()), ..Consumer::new("other") };
    assert_eq!(send(&mut harness, bad.request()).error_code, ErrorCode::INVALID_REGULAR_EXPRESSION.0);
}

#[test]
fn regexes_are_resolved_at_most_every_ten_seconds() {
    let mut harness = with_partitions(2);
    let regex = |id: &str, regex: &str| Consumer { regex: Some(regex.to_owned()), ..Consumer::new(id) };
    let (mut one, mut two) = (regex("one", "none"), regex("two", "t"));
    one.send_heartbeat(&mut harness);
    one.send_heartbeat(&mut harness);
    assert_eq!(
        described(&mut harness),
        ("Stable".into(), 1, 1),
        "a regex that matches no topic does not bump the epoch"
    );
    two.send_heartbeat(&mut harness);
    harness.advance(10_000);
    two.send_heartbeat(&mut harness);
    two.send_heartbeat(&mut harness);
    assert_eq!((two.epoch, two.owned.len()), (1, 0));
    harness.advance(1);
    two.send_heartbeat(&mut harness);
    two.send_heartbeat(&mut harness);
    assert_eq!((two.epoch, two.owned.len()), (2, 2));
}

#[test]
fn a_clock_that_was_set_back_does_not_delay_regex_resolution() {
    let mut harness = with_partitions(2);
    let regex = |id: &str, regex: &str| Consumer { regex: Some(regex.to_owned()), ..Consumer::new(id) };
    let (mut one, mut two) = (regex("one", "none"), regex("two", "t"));
    one.send_heartbeat(&mut harness);
    harness.log.now.wall_ms -= 1_000;
    two.send_heartbeat(&mut harness);
    two.send_heartbeat(&mut harness);
    assert_eq!(two.owned.len(), 2);
}

#[test]
fn partitions_pending_revocation_are_described_as_assigned() {
    let mut harness = with_partitions(4);
    let (mut one, mut two) = (Consumer::new("one"), Consumer::new("two"));
    one.send_heartbeat(&mut harness);
    harness.advance(2_000);
    two.send_heartbeat(&mut harness);
    let response = send(&mut harness, one.request());
    assert_eq!(response.assignment.unwrap().topic_partitions[0].partitions.len(), 2);
    let Reply::DescribeConsumers(group) = harness.call(Request::DescribeConsumers("g")) else {
        panic!("another answer")
    };
    let described = group.members.iter().find(|member| &*member.member_id == "one").unwrap();
    let partitions = |all: &[_]| -> usize {
        all.iter()
            .map(|topic: &milena_protocol::messages::consumer_group_describe_response::TopicPartitions<'_>| {
                topic.partitions.len()
            })
            .sum()
    };
    let counts = (&described.assignment, &described.target_assignment);
    assert_eq!((partitions(&counts.0.topic_partitions), partitions(&counts.1.topic_partitions)), (4, 2));
}

#[test]
fn offsets_are_committed_and_fetched_in_the_member_epoch() {
    let mut harness = with_partitions(2);
    let mut one = Consumer::new("m");
    one.send_heartbeat(&mut harness);
    let mut by = |member: &str, epoch, version| {
        let mut request = commit_request(member, epoch, "t", &[(0, 7, "")]);
        request.topics[0].topic_id = Uuid::from_bytes([1; 16]);
        commit(&mut harness, request, version)
    };
    assert_eq!(by("m", 2, 9), [ErrorCode::NONE]);
    assert_eq!(by("m", 2, 8), [ErrorCode::UNSUPPORTED_VERSION]);
    assert_eq!([by("m", 3, 9), by("m", 1, 9)].concat(), [ErrorCode::STALE_MEMBER_EPOCH; 2]);
    assert_eq!([by("other", 2, 9), by("", -1, 9)].concat(), [ErrorCode::UNKNOWN_MEMBER_ID; 2]);
    harness.advance(1_000);
    harness.settings.metadata = Cluster::of(2, &[("t", 1, 3)]);
    one.send_heartbeat(&mut harness);
    // The member has owned partition 0 since epoch 2, and partition 2 since epoch 3.
    let mut request = commit_request("m", 2, "t", &[(0, 8, ""), (2, 8, "")]);
    request.topics[0].topic_id = Uuid::from_bytes([1; 16]);
    assert_eq!(commit(&mut harness, request.clone(), 10), [ErrorCode::STALE_MEMBER_EPOCH; 2]);
    assert_eq!(fetch(&mut harness, 0), 7);
    request.topics[0].partitions.pop();
    assert_eq!(commit(&mut harness, request, 10), [ErrorCode::NONE]);
    assert_eq!(fetch(&mut harness, 0), 8);
    let mut fetched = |member_epoch| {
        let group = OffsetFetchRequestGroup {
            group_id: "g".into(),
            member_id: Some("m".into()),
            member_epoch,
            ..Default::default()
        };
        match harness.call(Request::Fetch { group, require_stable: false, max_bytes: usize::MAX }) {
            Reply::Fetch(fetched) => fetched.error,
            other => panic!("{other:?}"),
        }
    };
    assert_eq!((fetched(3), fetched(2)), (ErrorCode::NONE, ErrorCode::STALE_MEMBER_EPOCH));
}

#[test]
fn a_group_without_members_changes_its_kind() {
    let mut harness = with_partitions(1);
    commit(&mut harness, commit_request("", -1, "t", &[(0, 5, "")]), 8);
    let mut one = Consumer::new("m");
    assert_eq!((one.send_heartbeat(&mut harness), fetch(&mut harness, 0)), (ErrorCode::NONE, 5));
    one.leave(&mut harness, -1);
    let member = stable(&mut harness);
    assert_eq!(one.send_heartbeat(&mut harness), ErrorCode::GROUP_ID_NOT_FOUND);
    let mut harness = harness.restart();
    assert_eq!((heartbeat(&mut harness, &member, 1), state(&mut harness).as_str()), (ErrorCode::NONE, "Stable"));
    harness.advance(20_000);
    assert_eq!(one.send_heartbeat(&mut harness), ErrorCode::NONE);
    let mut harness = harness.restart();
    assert_eq!((described(&mut harness).0.as_str(), state(&mut harness).as_str()), ("Stable", "Dead"));
    assert_eq!(fetch(&mut harness, 0), 5);
}

#[test]
fn a_failed_write_leaves_the_consumer_group_unchanged() {
    let mut harness = with_partitions(2);
    let mut one = Consumer::new("m");
    harness.log.failure = Some(ErrorCode::KAFKA_STORAGE_ERROR);
    assert_eq!(one.send_heartbeat(&mut harness), ErrorCode::NOT_COORDINATOR);
    harness.log.failure = None;
    assert_eq!(harness.runtime.engine().len(), 0);
    assert_eq!((one.send_heartbeat(&mut harness), one.owned.len()), (ErrorCode::NONE, 2));
}

#[test]
fn a_member_from_another_cluster_is_unknown_to_a_group_that_has_only_offsets() {
    let mut harness = with_partitions(1);
    commit(&mut harness, commit_request("", -1, "t", &[(0, 5, "")]), 8);
    let member = Consumer::new("m");
    let moved = ConsumerGroupHeartbeatRequest { member_epoch: 5, ..member.request() };
    assert_eq!(send(&mut harness, moved).error_code, ErrorCode::UNKNOWN_MEMBER_ID.0);
}
