//! The work of consumer groups with many members and topics, counted as lookups in the metadata.

use std::collections::BTreeSet;
use std::ops::Bound;

use milena_protocol::messages::consumer_group_heartbeat_request::TopicPartitions;
use milena_protocol::messages::{ConsumerGroupHeartbeatRequest, ConsumerGroupMetadataValue};
use milena_records::Batch;
use milena_testkit::seeds;

use super::consumers::{described, from_client, kinds, send};
use super::*;
use crate::group::ConsumerHeartbeat;
use crate::group::metadata::hash_of;
use crate::records::decode;

type Heartbeat = ConsumerGroupHeartbeatRequest<'static>;

/// Topics whose ids are their names. It remembers all changes.
#[derive(Debug, Default, Clone)]
struct Topics {
    partitions: BTreeMap<String, usize>,
    changes: Vec<Arc<str>>,
    /// Lookups that read a topic's racks.
    reads: Arc<AtomicUsize>,
    /// Other lookups of one topic.
    lookups: Arc<AtomicUsize>,
    /// Names that were listed.
    listed: Arc<AtomicUsize>,
    refresh_interval_ms: Option<i64>,
}

fn id_of(name: &str) -> Uuid {
    Uuid::from_bytes(format!("{name:16}").as_bytes().try_into().unwrap())
}

fn take(counter: &AtomicUsize) -> usize {
    counter.swap(0, Ordering::Relaxed)
}

fn names(prefix: &str, count: usize) -> Vec<String> {
    (0..count).map(|number| format!("{prefix}{number:05}")).collect()
}

impl Topics {
    /// Creates or resizes topics, or deletes them if `partitions` is 0.
    fn set(&mut self, harness: &mut Group, names: &[String], partitions: usize) {
        for name in names {
            self.partitions.insert(name.clone(), partitions);
            self.changes.push(name.as_str().into());
        }
        self.partitions.retain(|_, partitions| *partitions > 0);
        harness.settings.metadata = Arc::new(self.clone());
    }
}

impl Metadata for Topics {
    fn version(&self) -> i64 {
        self.changes.len() as i64
    }

    fn changed_since(&self, version: i64) -> Option<Vec<Arc<str>>> {
        Some(self.changes[version as usize..].to_vec())
    }

    fn topic(&self, name: &str) -> Option<TopicInfo> {
        self.reads.fetch_add(1, Ordering::Relaxed);
        Some(TopicInfo { id: id_of(name), racks: vec![vec!["r".into()]; *self.partitions.get(name)?] })
    }

    fn partitions(&self, name: &str) -> Option<(Uuid, i32)> {
        self.lookups.fetch_add(1, Ordering::Relaxed);
        Some((id_of(name), *self.partitions.get(name)? as i32))
    }

    fn name(&self, id: Uuid) -> Option<String> {
        self.lookups.fetch_add(1, Ordering::Relaxed);
        Some(str::from_utf8(id.as_bytes()).unwrap().trim().to_owned()).filter(|it| self.partitions.contains_key(it))
    }

    fn names(&self) -> Vec<String> {
        self.names_after("").map(|name| name.to_string()).collect()
    }

    fn names_after<'n>(&'n self, name: &'n str) -> Box<dyn Iterator<Item = Arc<str>> + 'n> {
        Box::new(self.partitions.range::<str, _>((Bound::Excluded(name), Bound::Unbounded)).map(|(name, _)| {
            self.listed.fetch_add(1, Ordering::Relaxed);
            name.as_str().into()
        }))
    }

    fn regex_refresh_interval_ms(&self) -> Option<i64> {
        self.refresh_interval_ms
    }

    fn assignors(&self) -> Vec<String> {
        Cluster::default().assignors()
    }

    fn group_config_text(&self, _: &str, _: GroupKey<String>) -> String {
        String::new()
    }

    fn group_config(&self, group: &str, key: GroupKey<i64>) -> i64 {
        Cluster::default().group_config(group, key)
    }
}

/// A coordinator whose cluster has the topics `t00000`, `t00001` and so on.
fn with_topics(count: usize, partitions: usize) -> (Group, Topics) {
    let mut harness = Harness::load(TestLog::new(), GroupSettings { consumer_max_size: 1_000, ..settings() });
    let mut topics = Topics::default();
    topics.set(&mut harness, &names("t", count), partitions);
    (harness, topics)
}

/// The full heartbeat of a member that joins.
fn member(id: usize, names: &[String], regex: &str) -> Heartbeat {
    Heartbeat {
        group_id: "g".into(),
        member_id: id.to_string().into(),
        rebalance_timeout_ms: 20_000,
        subscribed_topic_names: Some(names.iter().map(|name| name.clone().into()).collect()),
        subscribed_topic_regex: Some(regex.to_owned().into()),
        topic_partitions: Some(Vec::new()),
        ..Default::default()
    }
}

/// Sends a member's heartbeat and follows the response. Returns the number of its partitions.
fn beat(harness: &mut Group, member: &mut Heartbeat) -> usize {
    let response = send(harness, member.clone());
    assert_eq!(response.error_code, 0, "{response:?}");

    let assigned = response.assignment.unwrap().topic_partitions.into_iter();
    let owned = assigned.map(|topic| TopicPartitions { topic_id: topic.topic_id, partitions: topic.partitions });
    member.member_epoch = response.member_epoch;
    member.topic_partitions.insert(owned.collect()).iter().map(|topic| topic.partitions.len()).sum()
}

fn settle(harness: &mut Group, members: &mut [Heartbeat]) {
    for _ in 0..5 {
        for member in &mut *members {
            beat(harness, member);
        }
        harness.advance(1_000);
    }
    assert_eq!(described(harness).0, "Stable");
}

fn leave(harness: &mut Group, member: Heartbeat) {
    assert_eq!(send(harness, Heartbeat { member_epoch: -1, ..member }).error_code, 0);
}

fn is_steady(harness: &Group, request: &Heartbeat) -> bool {
    harness.is_cheap(&Request::ConsumerHeartbeat(from_client(request.clone())))
}

#[test]
fn members_join_leave_and_expire_without_reading_the_groups_topics_again() {
    for (names, regex) in [(names("t", 50), ""), (Vec::new(), "t.*")] {
        let (mut harness, mut topics) = with_topics(50, 2);
        let mut members = Vec::from_iter((0..20).map(|id| member(id, &names, regex)));
        settle(&mut harness, &mut members[..1]);
        take(&topics.reads);

        settle(&mut harness, &mut members);
        assert_eq!(take(&topics.reads), 0);

        topics.set(&mut harness, &["t00007".into(), "other".into()], 3);
        for member in members.drain(..10) {
            leave(&mut harness, member);
        }
        harness.advance(50_000);
        assert_eq!((described(&mut harness).0.as_str(), take(&topics.reads)), ("Empty", 1));
    }
}

#[test]
fn an_assignment_looks_up_each_topic_once_and_a_member_only_its_own() {
    let (mut harness, topics) = with_topics(100, 1);
    let mut members = Vec::from_iter((0..20).map(|id| member(id, &names("t", 100 - id % 2), "")));
    settle(&mut harness, &mut members);
    leave(&mut harness, members.pop().unwrap());
    take(&topics.lookups);

    beat(&mut harness, &mut members[0]);
    assert!((100..120).contains(&take(&topics.lookups)));
    beat(&mut harness, &mut members[1]);
    assert!((1..20).contains(&take(&topics.lookups)));
}

#[test]
fn a_heartbeat_is_steady_if_it_changes_nothing_and_then_looks_nothing_up() {
    let (mut harness, mut topics) = with_topics(10, 2);
    let mut members = [member(0, &names("t", 10), ""), member(1, &[], "t.*")];
    settle(&mut harness, &mut members);
    let [full, by_regex] = members;
    let unset = Heartbeat { subscribed_topic_names: None, topic_partitions: None, ..full.clone() };
    let mut reordered = full.clone();
    reordered.subscribed_topic_names.as_mut().unwrap().reverse();

    take(&topics.reads);
    take(&topics.lookups);
    for steady in [&full, &by_regex, &unset, &reordered] {
        assert!(is_steady(&harness, steady), "{steady:?}");
        assert_eq!(send(&mut harness, steady.clone()).assignment.is_some(), steady.topic_partitions.is_some());
    }
    assert_eq!(take(&topics.reads) + take(&topics.lookups), 0);

    for changed in [
        Heartbeat { member_epoch: 0, ..full.clone() },
        Heartbeat { member_epoch: -1, ..full.clone() },
        Heartbeat { member_epoch: full.member_epoch + 1, ..full.clone() },
        Heartbeat { member_id: "other".into(), ..full.clone() },
        Heartbeat { instance_id: Some("i".into()), ..full.clone() },
        Heartbeat { rack_id: Some("r".into()), ..full.clone() },
        Heartbeat { rebalance_timeout_ms: 1, ..full.clone() },
        Heartbeat { server_assignor: Some("range".into()), ..full.clone() },
        Heartbeat { subscribed_topic_regex: Some("u".into()), ..full.clone() },
        Heartbeat { subscribed_topic_names: Some(vec!["t00000".into(); 10]), ..full.clone() },
    ] {
        assert!(!is_steady(&harness, &changed), "{changed:?}");
    }
    for (client_id, client_host) in [("d", "/127.0.0.1"), ("c", "/127.0.0.2")] {
        let moved = ConsumerHeartbeat { client_id, client_host, ..from_client(full.clone()) };
        assert!(!harness.is_cheap(&Request::ConsumerHeartbeat(moved)));
    }

    // One heartbeat finds out for the whole group that a change does not concern it.
    harness.advance(11_000);
    topics.set(&mut harness, &["other".into()], 1);
    assert!(!is_steady(&harness, &full));
    send(&mut harness, by_regex);
    assert!(is_steady(&harness, &full));
}

#[test]
fn a_heartbeat_with_a_large_request_or_response_is_not_steady() {
    let (mut harness, _) = with_topics(1, 2_000);
    let mut members = [member(0, &names("t", 1), "")];
    settle(&mut harness, &mut members);
    let [full] = members;

    assert!(is_steady(&harness, &Heartbeat { topic_partitions: None, ..full.clone() }));
    assert!(!is_steady(&harness, &Heartbeat { rebalance_timeout_ms: -1, ..full.clone() }));
    assert!(!is_steady(&harness, &Heartbeat { topic_partitions: Some(Vec::new()), ..full }));
}

#[test]
fn only_a_new_topic_that_matches_makes_an_expression_examine_all_names() {
    let (mut harness, mut topics) = with_topics(5_000, 1);
    let mut members = [member(0, &[], "t0000.|new")];
    settle(&mut harness, &mut members);
    assert_eq!((beat(&mut harness, &mut members[0]), take(&topics.listed)), (10, 5_000));

    harness.advance(11_000);
    topics.set(&mut harness, &names("other", 5_000), 1);
    settle(&mut harness, &mut members);
    assert!(is_steady(&harness, &members[0]));
    assert_eq!(take(&topics.listed), 0);

    // The match comes last, in a later turn.
    topics.set(&mut harness, &[names("a", 5_000), vec!["new".into()]].concat(), 1);
    settle(&mut harness, &mut members);
    assert_eq!((beat(&mut harness, &mut members[0]), take(&topics.listed)), (11, 15_001));
}

#[test]
fn all_names_are_examined_again_when_the_acls_may_have_changed() {
    let (mut harness, mut topics) = with_topics(100, 1);
    topics.refresh_interval_ms = Some(20_000);
    let mut members = [member(0, &[], "t0000.")];
    for _ in 0..2 {
        topics.set(&mut harness, &["other".into()], 1);
        settle(&mut harness, &mut members);
        assert_eq!(take(&topics.listed), 101);
        harness.advance(20_000);
    }
}

#[test]
fn an_event_matches_the_fewer_names_the_larger_the_expression_is() {
    for (regex, max_names) in [("t0099.", 2_500), ("(?:.?){500}t0099.", 50)] {
        let (mut harness, topics) = with_topics(if max_names > 100 { 6_000 } else { 1_000 }, 1);
        let mut member = member(0, &[], regex);
        let mut turns = 0;
        while beat(&mut harness, &mut member) == 0 {
            assert!(take(&topics.listed) <= max_names, "{regex}");
            harness.fire();
            harness.drive();
            assert!(take(&topics.listed) <= max_names, "{regex}");
            turns += 1;
            assert!(turns < 100, "{regex}");
        }
        assert_eq!(beat(&mut harness, &mut member), 10);
    }
}

#[test]
fn only_the_first_turn_compiles_an_expression_and_the_others_follow_without_a_pause() {
    let (mut harness, topics) = with_topics(500, 1);
    let mut member = member(0, &[], "(?:.?){500}t0049.");
    harness.advance(0);
    beat(&mut harness, &mut member);
    let first = take(&topics.listed);

    assert!(harness.fire(), "the second turn is not due");
    assert!(take(&topics.listed) > first, "compiling has used up steps again");

    harness.advance(0);
    assert!(kinds(&harness).concat().contains(&16), "the result was not stored");
}

#[test]
fn a_resolution_follows_the_changes_between_its_turns() {
    let (mut harness, mut topics) = with_topics(6_000, 1);
    let mut leaves = member(0, &[], "t0000.");
    let mut members = [member(1, &[], "a|t0001.")];
    beat(&mut harness, &mut leaves);
    beat(&mut harness, &mut members[0]);
    leave(&mut harness, leaves);
    harness.advance(100);
    assert!(kinds(&harness).concat().iter().all(|kind| *kind != 16), "an expression without members was stored");

    // The first turn has passed the name of the topic that is created after it.
    beat(&mut harness, &mut members[0]);
    topics.set(&mut harness, &["a".into()], 1);
    settle(&mut harness, &mut members);
    assert_eq!(beat(&mut harness, &mut members[0]), 10);

    harness.advance(11_000);
    settle(&mut harness, &mut members);
    assert_eq!(beat(&mut harness, &mut members[0]), 11);
}

/// The metadata hash in the last record of the group epoch.
fn stored_hash(harness: &Group) -> Option<i64> {
    let batches = harness.log.batches.iter().map(|batch| Batch::parse(batch).unwrap());
    let mut records = batches.flat_map(|batch| Vec::from_iter(batch.plain_records().unwrap().map(Result::unwrap)));
    let last = records.rfind(|record| record.key.unwrap().starts_with(&[0, 3]))?;
    Some(decode::<ConsumerGroupMetadataValue>(&last.value?[2..], 0).unwrap().metadata_hash)
}

#[test]
fn the_cached_hash_is_that_of_the_subscribed_topics() {
    for seed in seeds(20) {
        let mut rng = fastrand::Rng::with_seed(seed);
        let (mut harness, mut topics) = with_topics(4, 1);
        let mut members = BTreeMap::new();
        for _ in 0..25 {
            let some_names = Vec::from_iter(names("t", 6).into_iter().filter(|_| rng.u8(..4) == 0));
            let id = rng.usize(1..4);
            match rng.u8(..8) {
                0 => harness = harness.restart(),
                1 | 2 => topics.set(&mut harness, &some_names, rng.usize(..3)),
                3 => members.remove(&id).into_iter().for_each(|member| leave(&mut harness, member)),
                _ => drop(members.insert(id, member(id, &some_names, ["", "t0000[01]", "t0000[1-4]"][rng.usize(..3)]))),
            }
            for _ in 0..3 {
                members.values_mut().for_each(|member| _ = beat(&mut harness, member));
                harness.advance(11_000);
            }

            // A member that comes and goes makes the group store its hash.
            let mut visitor = member(0, &names("t", rng.usize(1..7)), "");
            beat(&mut harness, &mut visitor);
            leave(&mut harness, visitor);

            let mut expected = BTreeSet::new();
            for member in members.values() {
                let expression =
                    milena_re2::Expression::new(member.subscribed_topic_regex.as_deref().unwrap()).unwrap();
                expected.extend(names("t", 6).into_iter().filter(|name| expression.matches(name)));
                expected.extend(member.subscribed_topic_names.iter().flatten().map(ToString::to_string));
            }
            assert_eq!(stored_hash(&harness), Some(hash_of(&expected, &topics)), "seed {seed}");
        }
    }
}
