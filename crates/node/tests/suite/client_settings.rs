//! Settings that concern groups and producers, as clients see their effects.

use milena_testkit::batch::{Batch, Stored};
use milena_testkit::client::RawClient;
use milena_testkit::ready;
use milena_testkit::wait::wait_until;
use milena_testkit::wire;
use serde_json::{Value, json};

use crate::common::Node;
use crate::common::requests::{create_topic, fetch_all, produce};

const BROKER: i8 = 4;
const GROUP: i8 = 32;
const INVALID_TRANSACTION_TIMEOUT: i64 = 50;
const GROUP_ID_NOT_FOUND: i64 = 69;
const GROUP_MAX_SIZE_REACHED: i64 = 81;
const UNSUPPORTED_ASSIGNOR: i64 = 112;

/// A node with the topic `t` and one partition for all groups.
fn start(settings: &[&str]) -> (Node, RawClient) {
    let node = Node::start_with(&[settings, &["offsets.topic.num.partitions=1"]].concat());
    let mut client = node.client();
    create_topic(&mut client, "t", 1, &[]);
    ready::all_groups(&mut client).unwrap();
    (node, client)
}

fn set(client: &mut RawClient, kind: i8, resource: &str, name: &str, value: &str) {
    let config = json!({"name": name, "configOperation": 0, "value": value});
    let body = json!({"resources": [{"resourceType": kind, "resourceName": resource, "configs": [config]}]});
    let response = client.call("IncrementalAlterConfigs", 1, &body).unwrap();
    assert_eq!(response["responses"][0]["errorCode"], 0, "{response}");
}

fn join_as_consumer(client: &mut RawClient, group: &str) -> Value {
    join_with(client, group, "m", None)
}

fn join_with(client: &mut RawClient, group: &str, member: &str, assignor: Option<&str>) -> Value {
    let body = json!({
        "groupId": group, "memberId": member, "memberEpoch": 0, "rebalanceTimeoutMs": 600_000,
        "subscribedTopicNames": ["t"], "topicPartitions": [], "serverAssignor": assignor,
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
        let response = client.call("ConsumerGroupDescribe", 1, &json!({"groupIds": [group]})).unwrap();
        response["groups"][0]["members"].as_array().unwrap().len()
    };
    wait_until("the end of the session", || members("own") == 0);
    assert_eq!(members("other"), 1);
}

#[test]
fn the_migration_policy_limits_protocol_changes_of_a_group_with_members() {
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
fn groups_of_each_protocol_have_their_own_largest_size() {
    let (_node, mut client) =
        start(&["group.max.size=1", "group.consumer.max.size=2", "group.initial.rebalance.delay.ms=0"]);
    let join = json!({
        "groupId": "classic", "sessionTimeoutMs": 600_000, "rebalanceTimeoutMs": 600_000, "memberId": "",
        "protocolType": "other", "protocols": [{"name": "p", "metadata": ""}],
    });
    let classic = [(); 2].map(|()| client.call("JoinGroup", 3, &join).unwrap()["errorCode"].clone());
    assert_eq!(classic, [0, GROUP_MAX_SIZE_REACHED]);
    let consumer = ["a", "b", "c"].map(|member| join_with(&mut client, "g", member, None)["errorCode"].clone());
    assert_eq!(consumer, [0, 0, GROUP_MAX_SIZE_REACHED]);
}

#[test]
fn only_the_assignors_of_the_broker_are_offered_and_the_first_is_the_default() {
    for (assignors, error) in [("range", UNSUPPORTED_ASSIGNOR), ("range,uniform", 0)] {
        let (_node, mut client) = start(&[&format!("group.consumer.assignors={assignors}")]);
        assert_eq!(join_with(&mut client, "other", "m", Some("uniform"))["errorCode"], error, "{assignors}");
        join_as_consumer(&mut client, "g");
        let response = client.call("ConsumerGroupDescribe", 1, &json!({"groupIds": ["g"]})).unwrap();
        assert_eq!(response["groups"][0]["assignorName"], "range", "{assignors}");
    }
}

#[test]
fn the_transaction_timeout_is_limited_by_the_broker_config() {
    let (_node, mut client) = start(&["transaction.max.timeout.ms=1234", "transaction.state.log.num.partitions=1"]);
    ready::all_transactions(&mut client).unwrap();
    let mut init = |timeout_ms: i32| {
        let body = json!({"transactionalId": "x", "transactionTimeoutMs": timeout_ms});
        client.call("InitProducerId", 2, &body).unwrap()["errorCode"].clone()
    };
    assert_eq!(init(1235), INVALID_TRANSACTION_TIMEOUT);
    assert_eq!(init(1234), 0);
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
fn an_idle_producer_expires_as_configured() {
    let (_node, mut client) = start(&["producer.id.expiration.check.interval.ms=10"]);
    // Its age counts from the write, whatever the timestamp.
    let batch = Batch { producer_id: 7, producer_epoch: 0, base_sequence: 0, ..Batch::of(1, 1000) };
    assert_eq!(produce(&mut client, "t", 0, &batch.build())["errorCode"], 0);
    let producers = |client: &mut RawClient| {
        let body = json!({"topics": [{"name": "t", "partitionIndexes": [0]}]});
        let response = client.call("DescribeProducers", 0, &body).unwrap();
        response["topics"][0]["partitions"][0]["activeProducers"].as_array().unwrap().clone()
    };
    assert_eq!(producers(&mut client).len(), 1);
    set(&mut client, BROKER, "", "producer.id.expiration.ms", "1");
    wait_until("the expiry of the producer", || producers(&mut client).is_empty());
}
