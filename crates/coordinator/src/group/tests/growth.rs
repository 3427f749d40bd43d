//! A change of a topic costs only the groups that use the topic.

use super::consumers::Consumer;
use super::streams::Thread;
use super::*;
use crate::group::PartitionChange;

/// Gives the topics `other`, `t` and `log` a partition and then a second one. Returns those whose changes cause work.
fn noticed_topics(mut heartbeat: impl FnMut(&mut Group)) -> Vec<&'static str> {
    let mut harness = harness();
    let mut settle = |harness: &mut Group| {
        for _ in 0..6 {
            heartbeat(harness);
            share::perform(harness, ErrorCode::NONE);
            harness.advance(11_000);
        }
    };
    settle(&mut harness);
    let mut topics = BTreeMap::new();
    let mut noticed = Vec::new();
    for (version, (name, id)) in (1..).zip([("other", 3), ("t", 1), ("log", 2)].repeat(2)) {
        topics.entry(name.to_owned()).or_insert((id, 0)).1 += 1;
        let cluster = Arc::new(Cluster { version, topics: topics.clone(), changed: Some(name), ..Cluster::default() });
        harness.settings.metadata = cluster.clone();
        let end_offset = harness.log.end_offset();
        settle(&mut harness);
        let has_written = harness.log.end_offset() > end_offset;
        assert_eq!(cluster.lookups.load(Ordering::Relaxed) > 0, has_written, "{name} in version {version}");
        noticed.extend(has_written.then_some(name));
    }
    noticed
}

#[test]
fn a_consumer_group_notices_only_its_topics() {
    let mut consumer = Consumer::new("m");
    assert_eq!(noticed_topics(|harness| assert!(consumer.send_heartbeat(harness).is_none())), ["t", "t"]);
}

#[test]
fn each_regular_expression_notices_only_the_topics_that_it_matches() {
    let mut consumers = ["a.*", "t.*"].map(|regex| Consumer { regex: Some(regex.into()), ..Consumer::new(regex) });
    let heartbeat = |harness: &mut Group| assert!(consumers.iter_mut().all(|it| it.send_heartbeat(harness).is_none()));
    assert_eq!(noticed_topics(heartbeat), ["t", "t"]);
}

#[test]
fn a_share_group_notices_only_its_topics() {
    assert_eq!(noticed_topics(|harness| drop(share::heartbeat(harness, "m", 0).unwrap())), ["t", "t"]);
}

#[test]
fn a_streams_group_notices_only_its_source_and_internal_topics() {
    let mut thread = Thread::new("a");
    assert_eq!(noticed_topics(|harness| thread.heartbeat(harness)), ["t", "log", "t", "log"]);
}

#[test]
fn a_deletion_visits_only_the_share_groups_of_its_topic() {
    let mut harness = harness();
    harness.settings.metadata = Cluster::of(1, &[("s", 1, 1), ("t", 2, 1), ("u", 3, 1)]);
    for (group, id) in [("a", 1), ("b", 2), ("c", 3), ("d", 2)] {
        let topic = Uuid::from_bytes([id; 16]);
        let change = PartitionChange { topic, partition: 0, start_offset: 0, error: ErrorCode::NONE };
        harness.send(Request::AlterShareOffsets(group, vec![change]));
    }
    let cluster = Cluster::of(2, &[("s", 1, 1), ("u", 3, 1)]);
    harness.settings.metadata = cluster.clone();
    let end_offset = harness.log.end_offset();
    harness.call(Request::TopicsDeleted(&[deleted("t", 2)]));
    assert_eq!(cluster.lookups.load(Ordering::Relaxed), 2);
    assert_eq!(harness.log.end_offset(), end_offset + 2);
}
