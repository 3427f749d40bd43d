//! The ordinary forms of common requests. A case about an odd field changes that field of a body, or writes its own.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use crate::batch::Stored;
use crate::client::RawClient;
use crate::wire;

const NO_TOPIC_ID: &str = "AAAAAAAAAAAAAAAAAAAAAA";
const TIMEOUT_MS: i32 = 30_000;
const MAX_FETCH_BYTES: i32 = 1 << 20;

/// A Produce request for one topic, by default with acks=all.
#[derive(Debug, Clone)]
#[must_use]
pub struct Produce(Value);

impl Produce {
    /// Writes `records` to one partition.
    pub fn new(topic: &str, partition: i32, records: &[u8]) -> Self {
        Self::each(topic, [partition], records)
    }

    /// Writes the same `records` to each partition.
    pub fn each(topic: &str, partitions: impl IntoIterator<Item = i32>, records: &[u8]) -> Self {
        let records = wire::base64(records);
        let data: Value = partitions.into_iter().map(|index| json!({"index": index, "records": records})).collect();
        Self(json!({"acks": -1, "timeoutMs": TIMEOUT_MS, "topicData": [{"name": topic, "partitionData": data}]}))
    }

    /// Sets a field of the request, such as `acks`, `timeoutMs` or `transactionalId`.
    pub fn set(mut self, field: &str, value: impl Into<Value>) -> Self {
        self.0[field] = value.into();
        self
    }

    /// Sets the topic id, which replaces the name from v13 on.
    pub fn topic_id(mut self, id: &str) -> Self {
        self.0["topicData"][0]["topicId"] = id.into();
        self
    }

    /// The body, for any version.
    #[must_use]
    pub fn body(self) -> Value {
        self.0
    }

    /// Sends the request, and returns the response for its first partition.
    ///
    /// # Errors
    /// As [`RawClient::call`].
    pub fn call(&self, client: &mut RawClient, version: i16) -> Result<Value> {
        take(client.call("Produce", version, &self.0)?, "/responses/0/partitionResponses/0")
    }
}

/// A consumer's Fetch request for one topic. By default it has no session, does not wait, and asks for 1 MiB.
#[derive(Debug, Clone)]
#[must_use]
pub struct Fetch(Value);

impl Fetch {
    /// Reads one partition from `offset`.
    pub fn new(topic: &str, partition: i32, offset: i64) -> Self {
        Self::each(topic, [partition], offset)
    }

    /// Reads each partition from the same `offset`.
    pub fn each(topic: &str, partitions: impl IntoIterator<Item = i32>, offset: i64) -> Self {
        let entry = |index| json!({"partition": index, "fetchOffset": offset, "partitionMaxBytes": MAX_FETCH_BYTES});
        let partitions: Value = partitions.into_iter().map(entry).collect();
        let topics = json!([{"topic": topic, "topicId": NO_TOPIC_ID, "partitions": partitions}]);
        Self(json!({"maxWaitMs": 0, "minBytes": 0, "maxBytes": MAX_FETCH_BYTES, "topics": topics}))
    }

    /// Sets a field of the request, such as `isolationLevel`, `maxWaitMs` or `maxBytes`.
    pub fn set(mut self, field: &str, value: impl Into<Value>) -> Self {
        self.0[field] = value.into();
        self
    }

    /// Sets a field of every partition, such as `partitionMaxBytes` or `currentLeaderEpoch`.
    pub fn set_per_partition(mut self, field: &str, value: impl Into<Value>) -> Self {
        let value = value.into();
        for partition in self.0["topics"][0]["partitions"].as_array_mut().into_iter().flatten() {
            partition[field] = value.clone();
        }
        self
    }

    /// Sets the topic id, which replaces the name from v13 on.
    pub fn topic_id(mut self, id: &str) -> Self {
        self.0["topics"][0]["topicId"] = id.into();
        self
    }

    /// The body, for any version.
    #[must_use]
    pub fn body(self) -> Value {
        self.0
    }

    /// Sends the request, and returns the response for its first partition.
    ///
    /// # Errors
    /// As [`RawClient::call`], and when the response has no partition.
    pub fn call(&self, client: &mut RawClient, version: i16) -> Result<Value> {
        take(client.call("Fetch", version, &self.0)?, "/responses/0/partitions/0")
    }
}

/// The batches of a partition from offset 0 to its high watermark.
///
/// # Errors
/// When a fetch fails, or the batches end before the high watermark.
pub fn fetch_all(client: &mut RawClient, topic: &str, partition: i32) -> Result<Vec<u8>> {
    let mut all = Vec::new();
    let mut next = 0;
    loop {
        let response = Fetch::new(topic, partition, next).call(client, 12)?;
        ensure!(response["errorCode"] == 0, "{topic}-{partition} from {next}: {response}");
        let bytes = wire::from_base64(response["records"].as_str().unwrap_or_default())?;
        // The last batch may be truncated.
        let batches = Stored::split(&bytes)?;
        let Some(last) = batches.last() else {
            ensure!(response["highWatermark"] == next, "{topic}-{partition} ends at {next}: {response}");
            return Ok(all);
        };
        next = last.base_offset() + i64::from(last.last_offset_delta()) + 1;
        batches.iter().for_each(|batch| all.extend_from_slice(batch.bytes()));
    }
}

/// Creates a topic with one replica, and returns its id.
///
/// # Errors
/// When the request fails, or its response has an error.
pub fn create_topic(client: &mut RawClient, name: &str, partitions: i32, configs: &[(&str, &str)]) -> Result<String> {
    let configs: Value = configs.iter().map(|(name, value)| json!({"name": name, "value": value})).collect();
    let topic = json!({"name": name, "numPartitions": partitions, "replicationFactor": 1, "configs": configs});
    let created = take(client.call("CreateTopics", 7, &json!({"topics": [topic]}))?, "/topics/0")?;
    ensure!(created["errorCode"] == 0, "CreateTopics: {created}");
    Ok(created["topicId"].as_str().context("no topic id")?.to_owned())
}

fn take(mut response: Value, pointer: &str) -> Result<Value> {
    response.pointer_mut(pointer).map(Value::take).with_context(|| format!("no {pointer} in {response}"))
}
