//! Waits until a broker is ready for a request, so that a test can send that request once.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use crate::client::RawClient;
use crate::wait::poll;

const COORDINATOR_LOAD_IN_PROGRESS: i64 = 14;
const COORDINATOR_NOT_AVAILABLE: i64 = 15;
const NOT_COORDINATOR: i64 = 16;
const CONCURRENT_TRANSACTIONS: i64 = 51;

/// Waits until the broker leads these partitions. Its metadata can name it as their leader earlier.
pub fn leader(client: &mut RawClient, topic: &str, partitions: impl IntoIterator<Item = i32>) -> Result<()> {
    let entries: Value =
        partitions.into_iter().map(|index| json!({"partitionIndex": index, "timestamp": -1})).collect();
    let body = json!({"replicaId": -1, "topics": [{"name": topic, "partitions": entries}]});
    let leads_all = |response: &Value| {
        response["topics"][0]["partitions"].as_array().is_some_and(|all| all.iter().all(|one| one["errorCode"] == 0))
    };
    poll(&format!("the leader of {topic}"), || client.call("ListOffsets", 7, &body), leads_all).map(drop)
}

/// Waits until the broker coordinates a group.
pub fn group_coordinator(client: &mut RawClient, group: &str) -> Result<()> {
    find_coordinator(client, 0, group)?;
    let body = json!({"groups": [{"groupId": group, "topics": []}]});
    let fetch = || Ok(client.call("OffsetFetch", 8, &body)?["groups"][0].take());
    poll("the group coordinator", fetch, is_loaded).map(drop)
}

/// Waits until the broker coordinates a transactional id, and has written the markers of its last transaction.
pub fn transaction_coordinator(client: &mut RawClient, id: &str) -> Result<()> {
    find_coordinator(client, 1, id)?;
    let body = json!({"transactionalIds": [id]});
    let describe = || Ok(client.call("DescribeTransactions", 0, &body)?["transactionStates"][0].take());
    let is_ending = |state: &Value| state["transactionState"].as_str().is_some_and(|name| name.starts_with("Prepare"));
    poll("the transaction coordinator", describe, |state| is_loaded(state) && !is_ending(state)).map(drop)
}

/// Waits until the only broker coordinates a group's state of partition 0. Kafka's share coordinator learns of a new topic
/// after its broker.
pub fn share_coordinator(client: &mut RawClient, group: &str, topic: &str) -> Result<()> {
    leader(client, topic, [0])?;
    let metadata = client.call("Metadata", 12, &json!({"topics": null}))?;
    let found = metadata["topics"].as_array().into_iter().flatten().find(|found| found["name"] == topic);
    let id = found.and_then(|found| found["topicId"].as_str()).context("no topic id")?;
    let find = json!({"keyType": 2, "coordinatorKeys": [format!("{group}:{id}:0")]});
    let summary = json!({"groupId": group, "topics": [{"topicId": id, "partitions": [{"partition": 0}]}]});
    let read = || {
        client.call("FindCoordinator", 6, &find)?;
        client.call("ReadShareGroupStateSummary", 1, &summary)
    };
    poll("the share coordinator", read, |response| response["results"][0]["partitions"][0]["errorCode"] == 0).map(drop)
}

/// Waits until the only broker has loaded all partitions of `__consumer_offsets`.
pub fn all_groups(client: &mut RawClient) -> Result<()> {
    keys_of_all_partitions().try_for_each(|group| group_coordinator(client, &group))
}

/// Waits until the only broker has loaded all partitions of `__transaction_state`.
pub fn all_transactions(client: &mut RawClient) -> Result<()> {
    keys_of_all_partitions().try_for_each(|id| transaction_coordinator(client, &id))
}

/// A key in each of up to 50 partitions of a coordinator's topic: the hash of one character is its code. No test uses them.
fn keys_of_all_partitions() -> impl Iterator<Item = String> {
    ('\u{100}'..).take(50).map(String::from)
}

/// Returns the successful response to InitProducerId. The protocol needs it again if it has only made the broker ask for
/// its first block of ids, or abort an open transaction.
pub fn producer(client: &mut RawClient, version: i16, body: &Value) -> Result<Value> {
    if let Some(id) = body["transactionalId"].as_str() {
        transaction_coordinator(client, id)?;
    }
    let is_final = |response: &Value| {
        !matches!(response["errorCode"].as_i64(), Some(COORDINATOR_LOAD_IN_PROGRESS | CONCURRENT_TRANSACTIONS))
    };
    let response = poll("a producer id", || client.call("InitProducerId", version, body), is_final)?;
    ensure!(response["errorCode"] == 0, "InitProducerId: {response}");
    Ok(response)
}

/// The first lookup creates the coordinator's topic.
fn find_coordinator(client: &mut RawClient, key_type: i8, key: &str) -> Result<()> {
    let body = json!({"keyType": key_type, "key": key});
    poll("the coordinator's topic", || client.call("FindCoordinator", 3, &body), is_loaded).map(drop)
}

fn is_loaded(response: &Value) -> bool {
    !matches!(
        response["errorCode"].as_i64(),
        Some(COORDINATOR_LOAD_IN_PROGRESS | COORDINATOR_NOT_AVAILABLE | NOT_COORDINATOR)
    )
}
