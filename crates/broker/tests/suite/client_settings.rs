//! Settings that concern groups and producers, as clients see their effects.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use milena_testkit::batch::{Batch, Stored};
use milena_testkit::client::RawClient;
use milena_testkit::wire;
use serde_json::{Value, json};

use crate::common::Node;
use crate::common::requests::{create_topic, fetch_all, produce};

const BROKER: i8 = 4;
const GROUP: i8 = 32;
const GROUP_ID_NOT_FOUND: i64 = 69;

fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let started = Instant::now();
    while !holds() {
        assert!(started.elapsed() < Duration::from_secs(120), "never: {what}");
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// A node with the topic `t` and one partition for all groups.
fn start(settings: &[&str]) -> (Node, RawClient) {
    let node = Node::start_with(&[settings, &["offsets.topic.num.partitions=1"]].concat());
    let mut client = node.client();
    create_topic(&mut client, "t", 1, &[]);
    let find = json!({"keyType": 0, "coordinatorKeys": ["g"]});
    until("a coordinator", || client.call("FindCoordinator", 4, &find).unwrap()["coordinators"][0]["errorCode"] == 0);
    (node, client)
}

fn set(client: &mut RawClient, kind: i8, resource: &str, name: &str, value: &str) {
    let config = json!({"name": name, "configOperation": 0, "value": value});
    let body = json!({"resources": [{"resourceType": kind, "resourceName": resource, "configs": [config]}]});
    let answer = client.call("IncrementalAlterConfigs", 1, &body).unwrap();
    assert_eq!(answer["responses"][0]["errorCode"], 0, "{answer}");
}

fn join_as_consumer(client: &mut RawClient, group: &str) -> Value {
    let body = json!({
        "groupId": group, "memberId": "m", "memberEpoch": 0, "rebalanceTimeoutMs": 600_000,
        "subscribedTopicNames": ["t"], "topicPartitions": [],
    });
    client.call("ConsumerGroupHeartbeat", 1, &body).unwrap()
}

#[test]
fn a_group_has_its_own_heartbeat_interval_and_session_timeout() {
    let (_node, mut client) = start(&[
        "group.consumer.min.heartbeat.interval.ms=1",
        "group.consumer.min.session.timeout.ms=1",
        "group.consumer.max.session.timeout.ms=3600000",
        "group.consumer.session.timeout.ms=3600000",
    ]);
    set(&mut client, GROUP, "own", "consumer.heartbeat.interval.ms", "10");
    set(&mut client, GROUP, "own", "consumer.session.timeout.ms", "20");
    assert_eq!(join_as_consumer(&mut client, "other")["heartbeatIntervalMs"], 5000);
    assert_eq!(join_as_consumer(&mut client, "own")["heartbeatIntervalMs"], 10);
    let mut members = |group: &str| {
        let answer = client.call("ConsumerGroupDescribe", 1, &json!({"groupIds": [group]})).unwrap();
        answer["groups"][0]["members"].as_array().unwrap().len()
    };
    until("the session ends", || members("own") == 0);
    assert_eq!(members("other"), 1);
}

#[test]
fn the_migration_policy_says_which_way_a_group_with_members_changes_its_protocol() {
    let subscription = wire::base64(b"\0\0\0\0\0\x01\0\x01t\xff\xff\xff\xff");
    let join = json!({
        "groupId": "g", "sessionTimeoutMs": 600_000, "rebalanceTimeoutMs": 600_000, "memberId": "",
        "protocolType": "consumer", "protocols": [{"name": "range", "metadata": subscription}],
    });
    for (policy, error, at_last) in [
        ("bidirectional", 0, "classic"),
        ("upgrade", 0, "consumer"),
        ("downgrade", GROUP_ID_NOT_FOUND, "classic"),
        ("disabled", GROUP_ID_NOT_FOUND, "classic"),
    ] {
        let policy = format!("group.consumer.migration.policy={policy}");
        let (_node, mut client) = start(&[policy.as_str(), "group.initial.rebalance.delay.ms=0"]);
        assert_eq!(client.call("JoinGroup", 3, &join).unwrap()["errorCode"], 0);
        assert_eq!(join_as_consumer(&mut client, "g")["errorCode"], error, "{policy}");
        client.call("ConsumerGroupHeartbeat", 1, &json!({"groupId": "g", "memberId": "m", "memberEpoch": -1})).unwrap();
        assert_eq!(client.call("ListGroups", 5, &json!({})).unwrap()["groups"][0]["groupType"], at_last, "{policy}");
    }
}

#[test]
fn commits_are_stored_with_the_codec_of_the_offsets_topic() {
    let (_node, mut client) = start(&["offsets.topic.compression.codec=3"]);
    let topic = json!({"name": "t", "partitions": [{"partitionIndex": 0, "committedOffset": 5}]});
    let body = json!({"groupId": "g", "generationIdOrMemberEpoch": -1, "memberId": "", "topics": [topic]});
    assert_eq!(client.call("OffsetCommit", 8, &body).unwrap()["topics"][0]["partitions"][0]["errorCode"], 0);
    let stored = fetch_all(&mut client, "__consumer_offsets", 0);
    assert_eq!(Stored::split(&stored).unwrap().iter().map(Stored::attributes).collect::<Vec<_>>(), [3]);
}

#[test]
fn a_producer_is_forgotten_when_it_was_silent_for_as_long_as_the_broker_says() {
    let (_node, mut client) = start(&["producer.id.expiration.check.interval.ms=10"]);
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as i64;
    for (producer_id, time) in [(7, now - 7_200_000), (8, now)] {
        let batch = Batch { producer_id, producer_epoch: 0, base_sequence: 0, ..Batch::of(1, time) };
        assert_eq!(produce(&mut client, "t", 0, &batch.build())["errorCode"], 0);
    }
    let producers = |client: &mut RawClient| {
        let body = json!({"topics": [{"name": "t", "partitionIndexes": [0]}]});
        let answer = client.call("DescribeProducers", 0, &body).unwrap();
        answer["topics"][0]["partitions"][0]["activeProducers"].as_array().unwrap().clone()
    };
    assert_eq!(producers(&mut client).len(), 2);
    set(&mut client, BROKER, "", "producer.id.expiration.ms", "3600000");
    until("one is forgotten", || producers(&mut client).len() < 2);
    assert_eq!(producers(&mut client)[0]["producerId"], 8);
}
