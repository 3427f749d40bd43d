//! Small requests that could amplify into large responses: long names with many partitions, or one name repeated many
//! times.

use std::time::Duration;

use milena_testkit::batch::Batch;
use milena_testkit::client::{Event, RawClient};
use milena_testkit::ready;
use serde_json::{Value, json};

use crate::common::Node;
use crate::common::requests::{create_topic, produce};
use crate::{alone, memory};

/// Memory limit for one such request, including its response.
const MAX_BYTES: u64 = 900 << 20;
/// How often a request names the same thing, or how many partitions it names.
const OFTEN: usize = 30_000;

/// Resets the peak (`VmHWM`) that [`memory`] reports.
pub fn forget_most_memory() {
    std::fs::write("/proc/self/clear_refs", "5").unwrap();
}

/// An amplifying request.
struct Row {
    api: &'static str,
    version: i16,
    body: Value,
}

/// Sends the request. Asserts that the broker responds or closes the connection, and stays within the memory limit.
fn send_request(node: &Node, row: &Row) {
    let Row { api, version, body } = row;
    let mut client = node.client();
    client.timeout = Duration::from_secs(120);
    forget_most_memory();
    let before = memory("VmRSS");
    client.send(api, *version, body).unwrap();
    let event = client.next_event(client.timeout).unwrap();
    let limit = memory("VmHWM");
    assert!(limit < before + MAX_BYTES, "{api} v{version}: {before} bytes before, {limit} at the most");
    assert_ne!(event, Event::Silent, "{api} v{version}");
    node.client().call("ApiVersions", 0, &json!({})).unwrap();
}

fn row(api: &'static str, version: i16, body: Value) -> Row {
    Row { api, version, body }
}

fn again(value: &Value, times: usize) -> Value {
    vec![value.clone(); times].into()
}

#[test]
fn long_names_for_many_partitions_take_little_memory() {
    let _alone = alone();
    let node = Node::start();
    let long = "n".repeat(32_000);
    let partitions: Vec<usize> = (0..OFTEN).collect();
    let of = |key: &str| -> Value { partitions.iter().map(|partition| json!({key: partition})).collect() };
    let moved = json!({"dirs": [{"path": long, "topics": [{"name": long, "partitions": partitions}]}]});
    send_request(&node, &row("AlterReplicaLogDirs", 2, moved));
    for version in [4, 12] {
        let topic = json!({"topic": long, "partitions": of("partition")});
        send_request(&node, &row("Fetch", version, json!({"maxWaitMs": 0, "minBytes": 0, "topics": [topic]})));
    }
    let topic = json!({"name": long, "partitions": of("partitionIndex")});
    send_request(&node, &row("ListOffsets", 7, json!({"replicaId": -1, "topics": [topic]})));
    send_request(&node, &row("DeleteRecords", 2, json!({"timeoutMs": 1000, "topics": [topic]})));
    let topic = json!({"topic": long, "partitions": partitions});
    send_request(
        &node,
        &row("ElectLeaders", 2, json!({"electionType": 0, "topicPartitions": [topic], "timeoutMs": 1000})),
    );
    let of: Value = partitions.iter().map(|partition| json!({"partitionIndex": partition, "replicas": null})).collect();
    let topic = json!({"name": long, "partitions": of});
    send_request(&node, &row("AlterPartitionReassignments", 1, json!({"timeoutMs": 1000, "topics": [topic]})));
    let topic = json!({"name": long, "partitionIndexes": partitions});
    send_request(&node, &row("DescribeProducers", 0, json!({"topics": [topic]})));
    send_request(&node, &row("OffsetFetch", 7, json!({"groupId": "g", "topics": [topic], "requireStable": false})));
}

/// Creates a consumer group and a classic group whose members have large metadata, and commits an offset with long
/// metadata.
fn create_groups(client: &mut RawClient) {
    ready::all_groups(client).unwrap();
    let metadata = "m".repeat(4000);
    let partition = json!({"partitionIndex": 0, "committedOffset": 1, "committedMetadata": metadata});
    let topics = json!([{"name": "t", "partitions": [partition]}]);
    let body = json!({"groupId": "o", "generationIdOrMemberEpoch": -1, "memberId": "", "topics": topics});
    assert_eq!(client.call("OffsetCommit", 8, &body).unwrap()["topics"][0]["partitions"][0]["errorCode"], 0);
    let metadata = base64::Engine::encode(&base64::engine::general_purpose::STANDARD, vec![1; 200_000]);
    let protocols = json!([{"name": "p", "metadata": metadata}]);
    let join = json!({
        "groupId": "g", "sessionTimeoutMs": 60000, "rebalanceTimeoutMs": 60000, "memberId": "", "protocolType": "consumer",
        "protocols": protocols,
    });
    let joined = client.call("JoinGroup", 3, &join).unwrap();
    assert_eq!(joined["errorCode"], 0, "{joined}");
    let names: Vec<String> = (0..2000).map(|number| format!("{number}{}", "n".repeat(200))).collect();
    let beat = json!({
        "groupId": "c", "memberId": "AAAAAAAAAAAAAAAAAAAAAQ", "memberEpoch": 0, "rebalanceTimeoutMs": 60000,
        "subscribedTopicNames": names, "topicPartitions": [],
    });
    let response = client.call("ConsumerGroupHeartbeat", 1, &beat).unwrap();
    assert_eq!(response["errorCode"], 0, "{response}");
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn naming_the_same_thing_again_and_again_takes_little_memory() {
    let _alone = alone();
    let node = Node::start_with(&["group.initial.rebalance.delay.ms=0", "offset.metadata.max.bytes=4096"]);
    let mut client = node.client();
    create_topic(&mut client, "t", 1, &[]);
    create_groups(&mut client);
    for id in 0..500 {
        let batch = Batch { producer_id: id, producer_epoch: 0, base_sequence: 0, ..Batch::of(1, 1_700_000_000_000) };
        assert_eq!(produce(&mut client, "t", 0, &batch.build())["errorCode"], 0);
    }
    for resource in [json!({"resourceType": 4, "resourceName": "1"}), json!({"resourceType": 32, "resourceName": "g"})]
    {
        let resources = again(&resource, OFTEN);
        let body = json!({"resources": resources, "includeSynonyms": true, "includeDocumentation": true});
        send_request(&node, &row("DescribeConfigs", 4, body));
    }
    let groups = again(&json!("g"), OFTEN);
    send_request(&node, &row("DescribeGroups", 5, json!({"groups": groups, "includeAuthorizedOperations": false})));
    let groups = again(&json!("c"), OFTEN);
    send_request(
        &node,
        &row("ConsumerGroupDescribe", 0, json!({"groupIds": groups, "includeAuthorizedOperations": false})),
    );
    let topic = json!({"name": "t", "partitionIndexes": again(&json!(0), 10 * OFTEN)});
    send_request(&node, &row("DescribeProducers", 0, json!({"topics": [topic]})));
    send_request(&node, &row("OffsetFetch", 7, json!({"groupId": "o", "topics": [topic], "requireStable": false})));
    let groups = again(&json!({"groupId": "o", "topics": null}), 10 * OFTEN);
    send_request(&node, &row("OffsetFetch", 8, json!({"groups": groups, "requireStable": false})));
}

#[test]
fn unknown_partitions_are_kept_neither_by_a_session_nor_by_a_waiting_fetch() {
    let _alone = alone();
    let node = Node::start();
    let mut client = node.client();
    client.timeout = Duration::from_secs(120);
    create_topic(&mut client, "t", 1, &[]);
    let mut fetch = |partitions: usize, id: &Value, epoch: i32, wait: i32| {
        let partitions: Value = (0..partitions).map(|partition| json!({"partition": partition})).collect();
        let topics = json!([{"topic": "t", "partitions": partitions}]);
        let body = json!({"maxWaitMs": wait, "minBytes": 1, "sessionId": id, "sessionEpoch": epoch, "topics": topics});
        client.call("Fetch", 12, &body).unwrap()
    };
    // One request is served on the reactor, the other on a worker.
    for many in [5000, OFTEN] {
        let response = fetch(many, &json!(0), 0, i32::MAX);
        assert_eq!(response["sessionId"], 0);
        assert_eq!(response["responses"][0]["partitions"].as_array().unwrap().len(), many);
        let session = fetch(100, &json!(0), 0, 0)["sessionId"].take();
        assert_eq!(fetch(200, &session, 1, 0)["errorCode"], 0);
        assert_eq!(fetch(many, &session, 2, i32::MAX)["errorCode"], 70);
        assert_eq!(fetch(0, &session, 3, 0)["errorCode"], 70);
    }
    let session = fetch(2000, &json!(0), 0, 0)["sessionId"].take();
    assert_ne!(session, 0);
    assert_eq!(fetch(2500, &session, 1, 0)["errorCode"], 70, "those that the session has count too");
}
