//! The broker's part of share groups and Streams groups: feature levels, internal topics, unavailable state.

use std::time::Duration;

use milena_testkit::ready;
use milena_testkit::wait::wait_until;
use serde_json::json;

use crate::common::Node;
use crate::common::requests::create_topic;

#[test]
fn the_apis_of_a_disabled_feature_are_unsupported() {
    let node = Node::start();
    let mut client = node.client();
    let updates =
        ["share.version", "streams.version"].map(|it| json!({"feature": it, "maxVersionLevel": 0, "upgradeType": 2}));
    assert_eq!(client.call("UpdateFeatures", 2, &json!({"featureUpdates": updates})).unwrap()["errorCode"], 0);
    for (api, version, body) in [
        ("ShareGroupHeartbeat", 1, json!({})),
        ("ShareGroupDescribe", 1, json!({"groupIds": ["g"]})),
        ("DescribeShareGroupOffsets", 1, json!({"groups": [{}]})),
        ("AlterShareGroupOffsets", 0, json!({})),
        ("DeleteShareGroupOffsets", 0, json!({})),
        ("StreamsGroupHeartbeat", 1, json!({})),
        ("StreamsGroupDescribe", 1, json!({"groupIds": ["g"]})),
    ] {
        let response = client.call(api, version, &body).unwrap();
        assert_eq!(response.pointer("/groups/0").unwrap_or(&response)["errorCode"], 35, "{api}");
    }
}

#[test]
fn a_streams_member_learns_why_an_internal_topic_is_not_created() {
    let node = Node::start_with(&["offsets.topic.num.partitions=1", "auto.create.topics.enable=false"]);
    let mut client = node.client();
    create_topic(&mut client, "t", 1, &[]);
    ready::all_groups(&mut client).unwrap();
    let changelogs = json!([{"name": "fine"}, {"name": "wide", "replicationFactor": 2}]);
    let mut heartbeat = json!({
        "groupId": "g", "memberId": "m", "rebalanceTimeoutMs": 1000, "activeTasks": [], "standbyTasks": [], "warmupTasks": [],
        "topology": {"subtopologies": [{"sourceTopics": ["t"], "stateChangelogTopics": changelogs}]},
    });
    let expected = "Missing internal topics: wide. Could not create wide (INVALID_REPLICATION_FACTOR: ";
    wait_until(expected, || {
        let response = client.call("StreamsGroupHeartbeat", 1, &heartbeat).unwrap();
        assert_eq!(response["errorCode"], 0, "{response}");
        heartbeat = json!({"groupId": "g", "memberId": "m", "memberEpoch": response["memberEpoch"]});
        response["status"].to_string().contains(expected)
    });
}

#[test]
fn unavailable_share_state_is_an_error_and_not_a_missing_offset() {
    let node = Node::start_with(&["share.coordinator.state.topic.replication.factor=2"]);
    let mut client = node.client();
    client.timeout = Duration::from_secs(120);
    create_topic(&mut client, "t", 1, &[]);
    let group = json!({"groupId": "g", "topics": [{"topicName": "t", "partitions": [0]}]});
    let response = client.call("DescribeShareGroupOffsets", 1, &json!({"groups": [group]})).unwrap();
    assert_eq!(response["groups"][0]["topics"][0]["partitions"][0]["errorCode"], 15);
}
