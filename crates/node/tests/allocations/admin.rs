//! An admin request on one topic costs the same among few topics and among many.

use std::collections::BTreeMap;

use milena_testkit::batch::Batch;
use milena_testkit::client::RawClient;
use serde_json::{Value, json};
use stats_alloc::Region;

use crate::common::requests::{create_topic, delete_topic, produce};
use crate::common::{NO_CHECKPOINTS, Node};
use crate::{MEMORY, TIME, alone};

/// The requests, with their versions, for a topic of one partition that has two records.
fn requests(topic: &str, node: &Node, broker: &Value) -> Vec<(&'static str, i16, Value)> {
    let resource = json!({"resourceType": 2, "resourceName": topic});
    let altered = |config| json!({"resources": [{"resourceType": 2, "resourceName": topic, "configs": [config]}]});
    let partition = |fields| json!({"topics": [{"name": topic, "partitions": [fields]}], "timeoutMs": 60000});
    let indexes = json!([{"name": topic, "partitionIndexes": [0]}]);
    let partitions = json!([{"topic": topic, "partitions": [0]}]);
    let moved = json!([{"path": node.data_dir(), "topics": [{"name": topic, "partitions": [0]}]}]);
    let latest = json!([{"name": topic, "partitions": [{"partitionIndex": 0, "timestamp": -1}]}]);
    vec![
        ("Metadata", 12, json!({"topics": [{"name": topic}]})),
        ("DescribeTopicPartitions", 0, json!({"topics": [{"name": topic}]})),
        ("DescribeConfigs", 4, json!({"resources": [resource]})),
        ("DescribeLogDirs", 4, json!({"topics": partitions})),
        ("DescribeProducers", 0, json!({"topics": indexes})),
        ("ListOffsets", 7, json!({"replicaId": -1, "topics": latest})),
        ("DeleteRecords", 2, partition(json!({"partitionIndex": 0, "offset": 1}))),
        ("AlterConfigs", 2, altered(json!({"name": "segment.ms", "value": "3600000"}))),
        ("IncrementalAlterConfigs", 1, altered(json!({"name": "segment.ms", "value": "7200000"}))),
        ("AlterReplicaLogDirs", 2, json!({"dirs": moved})),
        ("AlterPartitionReassignments", 0, partition(json!({"partitionIndex": 0, "replicas": [broker]}))),
        ("ListPartitionReassignments", 0, json!({"topics": indexes})),
        ("ElectLeaders", 2, json!({"topicPartitions": partitions})),
        (
            "CreatePartitions",
            3,
            json!({"topics": [{"name": topic, "count": 2, "assignments": null}], "timeoutMs": 60000}),
        ),
    ]
}

/// Whether a response has no error code but 0 and ELECTION_NOT_NEEDED.
fn is_success(response: &Value) -> bool {
    match response {
        Value::Array(items) => items.iter().all(is_success),
        Value::Object(fields) => {
            fields.iter().all(|(key, it)| if key == "errorCode" { *it == 0 || *it == 84 } else { is_success(it) })
        }
        _ => true,
    }
}

/// The bytes that each request allocates. The minimum of ten runs, because other threads allocate occasionally.
fn bytes_per_request(node: &Node, round: usize) -> BTreeMap<&'static str, usize> {
    let mut client = node.client();
    let broker = client.call("Metadata", 12, &json!({"topics": []})).unwrap()["brokers"][0]["nodeId"].take();
    let mut costs = BTreeMap::new();
    let mut measure = |client: &mut RawClient, name, request: &dyn Fn(&mut RawClient)| {
        let region = Region::new(MEMORY);
        request(client);
        let least = costs.entry(name).or_insert(usize::MAX);
        *least = region.change().bytes_allocated.min(*least);
    };

    for number in 0..10 {
        // This topic has lines in the checkpoints.
        let old = format!("old_{round}.{number}");
        produce(&mut client, &old, 0, &Batch::of(2, TIME).build());
        for (api, version, body) in requests(&old, node, &broker) {
            measure(&mut client, api, &|client| {
                let response = client.call(api, version, &body).unwrap();
                assert!(is_success(&response), "{api}: {response}");
            });
        }

        let new = format!("new_{round}.{number}");
        measure(&mut client, "CreateTopics", &|client| _ = create_topic(client, &new, 1, &[("retention.ms", "1000")]));
        measure(&mut client, "DeleteTopics", &|client| delete_topic(client, &old));
    }
    costs
}

#[test]
fn an_admin_request_costs_the_same_among_many_topics() {
    let _alone = alone();
    let mut node = Node::start_with(&[NO_CHECKPOINTS]);
    let [few, many] = [(0, 10), (1, 1000)].map(|(round, count)| {
        let topic =
            |number| json!({"name": format!("old_{round}.{number}"), "numPartitions": 1, "replicationFactor": 1});
        let topics: Vec<_> = (0..count).map(topic).collect();
        node.client().call("CreateTopics", 7, &json!({"topics": topics, "timeoutMs": 60000})).unwrap();
        node.stop();
        node.start_again();
        bytes_per_request(&node, round)
    });

    let grown = Vec::from_iter(few.keys().filter(|name| many[*name] >= few[*name] + few[*name] / 2));
    assert!(grown.is_empty(), "{grown:?}: {few:?} bytes among 10 topics, {many:?} among 1,000");
}
