//! Requests that many tests share. They panic if there is no response.

use anyhow::ensure;
use milena_testkit::client::RawClient;
use milena_testkit::requests::{self, Fetch, Produce};
use milena_testkit::wait::wait_for;
use serde_json::{Value, json};

/// Creates a topic and returns its id.
pub fn create_topic(client: &mut RawClient, name: &str, partitions: i32, configs: &[(&str, &str)]) -> String {
    requests::create_topic(client, name, partitions, configs).unwrap()
}

/// Deletes a topic.
pub fn delete_topic(client: &mut RawClient, name: &str) {
    let response = client.call("DeleteTopics", 5, &json!({"topicNames": [name], "timeoutMs": 30000})).unwrap();
    assert_eq!(response["responses"][0]["errorCode"], 0, "{response}");
}

/// A topic's entry in the metadata.
pub fn metadata(client: &mut RawClient, name: &str) -> Value {
    let body = json!({"topics": [{"name": name}], "allowAutoTopicCreation": false});
    client.call("Metadata", 12, &body).unwrap()["topics"][0].take()
}

/// Produces with acks=all and returns the partition's response.
pub fn produce(client: &mut RawClient, topic: &str, partition: i32, batch: &[u8]) -> Value {
    Produce::new(topic, partition, batch).call(client, 9).unwrap()
}

/// Fetches by topic name and returns the partition's response.
pub fn fetch(client: &mut RawClient, topic: &str, partition: i32, offset: i64) -> Value {
    Fetch::new(topic, partition, offset).call(client, 12).unwrap()
}

/// The batches of a partition from its first offset to its high watermark.
pub fn fetch_all(client: &mut RawClient, topic: &str, partition: i32) -> Vec<u8> {
    requests::fetch_all(client, topic, partition).unwrap()
}

/// InitProducerId for tests that also run against Kafka. Kafka fetches its first block of ids on demand, responds with
/// COORDINATOR_LOAD_IN_PROGRESS meanwhile, and has no request that only reads that state.
pub fn first_producer_id(client: &mut RawClient, body: &Value) -> Value {
    let response = wait_for("a block of producer ids", || {
        let response = client.call("InitProducerId", 4, body).unwrap();
        ensure!(response["errorCode"] != 14, "{response}");
        Ok(response)
    })
    .unwrap();
    assert_eq!(response["errorCode"], 0, "{response}");
    response
}

/// Waits until the transaction of this id is complete, and returns its state.
pub fn await_completion(client: &mut RawClient, transactional_id: &str) -> Value {
    wait_for("the markers", || {
        let mut response =
            client.call("DescribeTransactions", 0, &json!({"transactionalIds": [transactional_id]})).unwrap();
        let state = response["transactionStates"][0]["transactionState"].take();
        ensure!(state == "CompleteCommit" || state == "CompleteAbort", "{state} in {response}");
        Ok(state)
    })
    .unwrap()
}
