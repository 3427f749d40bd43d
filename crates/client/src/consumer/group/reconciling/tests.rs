use milena_protocol::messages::consumer_group_heartbeat_response::{Assignment, TopicPartitions as Assigned};

use super::*;
use crate::backoff::Backoff;

const SECOND: Duration = Duration::from_secs(1);

fn id(byte: u8) -> Uuid {
    Uuid::from_bytes([byte; 16])
}

fn topic_names(names: &[&str]) -> TopicSubscription {
    TopicSubscription::Topics(names.iter().map(|name| (*name).to_owned()).collect())
}

fn partitions(of: &[(&str, i32)]) -> Vec<TopicPartition> {
    of.iter().map(|(topic, partition)| TopicPartition::new(*topic, *partition)).collect()
}

struct Test {
    member: Reconciling,
    now: Instant,
}

fn test_of(settings: &[(&str, &str)], topic_names: TopicSubscription) -> Test {
    let mut config = GroupConfig::default();
    (config.group, config.rack) = ("g".to_owned(), Some("r".to_owned()));
    for (key, value) in [("group.protocol", "consumer")].iter().chain(settings) {
        config.set(key, value).unwrap();
    }
    let now = Instant::now();
    let common = MemberCore::new(
        config.max_poll_interval,
        Backoff { first: SECOND, max: SECOND },
        fastrand::Rng::with_seed(0),
        now,
    );
    Test { member: Reconciling::new(Arc::new(config), common, topic_names, now), now }
}

fn test(settings: &[(&str, &str)]) -> Test {
    test_of(settings, topic_names(&["t"]))
}

impl Test {
    fn next(&mut self) -> Step {
        self.member.next(self.now)
    }

    fn heartbeat(&mut self) -> ConsumerGroupHeartbeatRequest<'static> {
        let Step::Send(Request::ConsumerHeartbeat(request)) = self.next() else { panic!("{:?}", self.member) };
        request
    }

    fn is_waiting(&mut self) -> bool {
        matches!(self.next(), Step::Wait(_))
    }

    /// Delivers a heartbeat response with an epoch and, optionally, a new assignment.
    fn respond(&mut self, epoch: i32, assigned: Option<&[(u8, &[i32])]>) {
        let topic = |(topic, partitions): &(u8, &[i32])| Assigned {
            topic_id: id(*topic),
            partitions: partitions.to_vec().into(),
        };
        let assignment = assigned.map(|topics| Assignment { topic_partitions: topics.iter().map(topic).collect() });
        let response = ConsumerGroupHeartbeatResponse {
            member_epoch: epoch,
            heartbeat_interval_ms: 5000,
            assignment,
            ..Default::default()
        };
        self.member.received(&GroupResponse::ConsumerHeartbeat(response), self.now);
    }

    fn reject(&mut self, code: ErrorCode) {
        let response = ConsumerGroupHeartbeatResponse { error_code: code.0, ..Default::default() };
        self.member.received(&GroupResponse::ConsumerHeartbeat(response), self.now);
    }

    fn take(&mut self) -> Option<Change> {
        let change = self.member.common.change().cloned();
        self.member.common.acknowledge();
        change
    }

    /// Assigns the member partitions of topic 1, named `t`.
    fn assigned(&mut self, epoch: i32, assigned: &[i32]) {
        self.heartbeat();
        self.respond(epoch, Some(&[(1, assigned)]));
        self.take();
        assert!(matches!(self.next(), Step::Name(ids, _) if ids == [id(1)]));
        self.member.named(vec![(id(1), "t".to_owned())], self.now);
        assert!(self.is_waiting());
        assert!(matches!(self.take(), Some(Change::Assign(_))));
        assert_eq!(owned(&self.heartbeat()), Some(vec![(1, assigned.to_vec())]));
        self.respond(epoch, None);
    }
}

fn owned(request: &ConsumerGroupHeartbeatRequest<'_>) -> Option<Vec<(u8, Vec<i32>)>> {
    let topics = request.topic_partitions.as_ref()?;
    Some(topics.iter().map(|topic| (topic.topic_id.as_bytes()[0], topic.partitions.to_vec())).collect())
}

#[test]
fn a_member_joins_with_its_own_id_and_sends_all_fields_once() {
    let mut test = test(&[("group.remote.assignor", "range"), ("max.poll.interval.ms", "7000")]);
    let request = test.heartbeat();
    assert_eq!((request.member_epoch, request.member_id.len()), (0, 22));
    assert_eq!(request.subscribed_topic_names.as_deref(), Some(&["t".into()][..]));
    assert_eq!((request.rack_id.as_deref(), request.server_assignor.as_deref()), (Some("r"), Some("range")));
    assert_eq!((request.rebalance_timeout_ms, request.subscribed_topic_regex.as_deref()), (7000, None));
    assert_eq!(owned(&request), Some(Vec::new()));
    test.respond(3, None);
    assert_eq!(test.take(), Some(Change::Assign(Vec::new())));
    assert!(test.is_waiting());
    test.now += 5 * SECOND;
    let next = test.heartbeat();
    let expected = ConsumerGroupHeartbeatRequest {
        group_id: "g".into(),
        member_id: request.member_id,
        member_epoch: 3,
        ..Default::default()
    };
    assert_eq!(next, expected);
}

#[test]
fn revocation_is_completed_and_reported_first() {
    let mut test = test(&[]);
    test.assigned(1, &[0, 1]);
    test.now += 5 * SECOND;
    test.heartbeat();
    test.respond(1, Some(&[(1, &[1])]));
    assert!(test.is_waiting());
    // The owned partitions are not reported until the consumer has applied the revocation.
    test.now += 5 * SECOND;
    assert_eq!(owned(&test.heartbeat()), None);
    test.respond(1, None);
    assert_eq!(test.take(), Some(Change::Revoke(partitions(&[("t", 0)]))));
    assert_eq!(test.take(), Some(Change::Assign(Vec::new())));
    assert_eq!(owned(&test.heartbeat()), Some(vec![(1, vec![1])]));
    test.respond(2, None);
    assert!(test.is_waiting());
    assert_eq!(test.member.identity().generation, 2);
}

#[test]
fn an_assignment_that_changes_nothing_is_acknowledged() {
    let mut test = test(&[]);
    test.assigned(1, &[0]);
    test.now += 5 * SECOND;
    test.heartbeat();
    test.respond(2, Some(&[(1, &[0])]));
    assert_eq!(owned(&test.heartbeat()), Some(vec![(1, vec![0])]));
    assert_eq!(test.take(), None);
}

#[test]
fn an_unknown_member_loses_its_partitions_and_rejoins() {
    for code in [ErrorCode::FENCED_MEMBER_EPOCH, ErrorCode::UNKNOWN_MEMBER_ID] {
        let mut test = test(&[]);
        test.assigned(4, &[0]);
        test.now += 5 * SECOND;
        let before = test.heartbeat().member_id;
        test.reject(code);
        assert!(test.is_waiting());
        assert_eq!(test.take(), Some(Change::Lost(partitions(&[("t", 0)]))));
        let request = test.heartbeat();
        assert_eq!((request.member_epoch, &request.member_id), (0, &before));
        assert_eq!(owned(&request), Some(Vec::new()));
        assert!(request.subscribed_topic_names.is_some());
    }
}

#[test]
fn all_fields_are_resent_after_a_failed_heartbeat() {
    let mut test = test(&[]);
    test.assigned(1, &[0]);
    test.now += 5 * SECOND;
    test.heartbeat();
    test.member.received(&GroupResponse::Failed(Error::timeout("it", SECOND, None)), test.now);
    assert!(test.is_waiting());
    test.now += 2 * SECOND;
    let request = test.heartbeat();
    assert_eq!((request.member_epoch, owned(&request)), (1, Some(vec![(1, vec![0])])));
    assert!(request.subscribed_topic_names.is_some());
    test.reject(ErrorCode::NOT_COORDINATOR);
    test.now += 2 * SECOND;
    assert!(test.heartbeat().subscribed_topic_names.is_some());
}

#[test]
fn non_retriable_errors_are_reported() {
    let codes = [
        ErrorCode::UNRELEASED_INSTANCE_ID,
        ErrorCode::FENCED_INSTANCE_ID,
        ErrorCode::UNSUPPORTED_ASSIGNOR,
        ErrorCode::INVALID_REGULAR_EXPRESSION,
        ErrorCode::GROUP_AUTHORIZATION_FAILED,
        ErrorCode::INVALID_REQUEST,
    ];
    for code in codes {
        let mut test = test(&[]);
        test.heartbeat();
        test.reject(code);
        assert!(matches!(test.next(), Step::Wait(None)));
        let reported = test.member.common.take_error(test.now);
        assert_eq!(reported.and_then(|error| error.code()), Some(code));
        assert!(matches!(test.next(), Step::Wait(Some(_))));
        test.now += 2 * SECOND;
        assert_eq!(test.heartbeat().member_epoch, 0);
    }
}

#[test]
fn the_coordinator_matches_a_pattern() {
    let mut test = test_of(&[], TopicSubscription::Pattern("t.*".to_owned()));
    let request = test.heartbeat();
    assert_eq!(request.subscribed_topic_regex.as_deref(), Some("t.*"));
    test.respond(1, None);
    test.take();
    test.member.subscribe(topic_names(&["u"]));
    let request = test.heartbeat();
    assert_eq!(request.subscribed_topic_regex.as_deref(), Some(""));
    assert_eq!(request.subscribed_topic_names.as_deref(), Some(&["u".into()][..]));
}

#[test]
fn an_unresolved_topic_id_does_not_delay_other_topics() {
    let mut test = test(&[]);
    test.heartbeat();
    test.respond(1, Some(&[(1, &[0]), (2, &[5])]));
    test.take();
    assert!(matches!(test.next(), Step::Name(..)));
    test.member.named(vec![(id(1), "t".to_owned())], test.now);
    assert!(test.is_waiting());
    assert_eq!(test.take(), Some(Change::Assign(partitions(&[("t", 0)]))));
    assert_eq!(owned(&test.heartbeat()), Some(vec![(1, vec![0])]));
    test.now += SECOND;
    assert!(matches!(test.next(), Step::Name(ids, _) if ids == [id(2)]));
    test.member.named(vec![(id(2), "u".to_owned())], test.now);
    assert!(test.is_waiting());
    assert_eq!(test.take(), Some(Change::Assign(partitions(&[("u", 5)]))));
}

#[test]
fn a_member_that_exceeds_the_poll_interval_leaves_until_the_next_poll() {
    let mut test = test(&[("max.poll.interval.ms", "10000")]);
    test.assigned(1, &[0]);
    test.now += 10 * SECOND;
    assert_eq!(test.heartbeat().member_epoch, -1);
    test.respond(-1, None);
    assert_eq!(test.take(), Some(Change::Lost(partitions(&[("t", 0)]))));
    assert!(matches!(test.next(), Step::Wait(None)));
    assert!(test.member.common.polls(true, test.now));
    assert_eq!(test.heartbeat().member_epoch, 0);
}

#[test]
fn a_leave_response_is_not_mistaken_for_a_join_response() {
    for (settings, epoch) in [(&[][..], -1), (&[("group.instance.id", "i")][..], -2)] {
        let mut test = test(&[&[("max.poll.interval.ms", "10000")], settings].concat());
        test.assigned(1, &[0]);
        test.now += 10 * SECOND;
        assert_eq!(test.heartbeat().member_epoch, epoch);
        // The consumer polls again before the response arrives.
        assert!(test.member.common.polls(true, test.now));
        test.respond(epoch, None);
        assert_eq!(test.take(), Some(Change::Lost(partitions(&[("t", 0)]))));
        let request = test.heartbeat();
        assert_eq!((request.member_epoch, owned(&request)), (0, Some(Vec::new())));
    }
}

#[test]
fn heartbeats_continue_while_topic_ids_are_unresolved() {
    let mut test = test(&[]);
    test.heartbeat();
    test.respond(1, Some(&[(1, &[0])]));
    test.take();
    let until = test.now + 5 * SECOND;
    assert!(matches!(test.next(), Step::Name(_, at) if at == until));
    test.now = until;
    assert_eq!(test.heartbeat().member_epoch, 1);
}

#[test]
fn a_topic_authorization_error_is_reported_and_the_member_stays() {
    let mut test = test(&[]);
    test.assigned(1, &[0]);
    for _ in 0..2 {
        test.now += 5 * SECOND;
        test.heartbeat();
        test.reject(ErrorCode::TOPIC_AUTHORIZATION_FAILED);
        let reported = test.member.common.take_error(test.now);
        assert_eq!(reported.and_then(|error| error.code()), Some(ErrorCode::TOPIC_AUTHORIZATION_FAILED));
    }
    test.now += 2 * SECOND;
    assert_eq!((test.heartbeat().member_epoch, test.take()), (1, None));
}

#[test]
fn a_member_leaves_and_a_static_one_leaves_temporarily() {
    for (settings, epoch) in [(&[][..], -1), (&[("group.instance.id", "i")][..], -2)] {
        let mut test = test(settings);
        test.assigned(1, &[0]);
        test.member.leave();
        let request = test.heartbeat();
        assert_eq!((request.member_epoch, request.subscribed_topic_names), (epoch, None));
        assert!(matches!(test.next(), Step::End));
    }
}
