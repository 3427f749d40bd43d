//! Raw requests about one partition to one broker. They use versions that Apache Kafka 3.9 has too.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use milena_testkit::batch::{Batch, Record, Stored};
use milena_testkit::client::RawClient;
use milena_testkit::cluster::Cluster;
use milena_testkit::requests::{Fetch, Produce, fetch_all};
use milena_testkit::{ready, wire};
use serde_json::{Value, json};

pub(super) const NOT_LEADER_OR_FOLLOWER: i64 = 6;
pub(super) const REQUEST_TIMED_OUT: i64 = 7;
pub(super) const NOT_ENOUGH_REPLICAS: i64 = 19;

pub(super) const ACKS_ALL: i16 = -1;
/// A request timeout that is not meant to expire.
pub(super) const LONG_TIMEOUT_MS: i32 = 100_000;
/// The timestamp of records. It is fixed, so that the batches of two partitions are equal.
pub(super) const TIMESTAMP: i64 = 1_700_000_000_000;
pub(super) const EARLIEST: i64 = -2;
pub(super) const LATEST: i64 = -1;

const PRODUCE_VERSION: i16 = 11;

/// A partition on one broker.
#[derive(Debug, Clone, Copy)]
pub(super) struct Replica<'a> {
    pub(super) broker: i32,
    pub(super) topic: &'a str,
    pub(super) partition: usize,
}

/// A Produce request whose response has not been read.
pub(super) struct PendingProduce {
    client: RawClient,
    correlation: i32,
}

impl PendingProduce {
    pub(super) fn response(mut self) -> Result<Value> {
        let mut response = self.client.receive("Produce", PRODUCE_VERSION, self.correlation)?;
        let partition = response["responses"][0]["partitionResponses"][0].take();
        Ok(with_endpoints(partition, "index", &response))
    }
}

/// Waits until a running broker serves each partition of a topic, and returns those leaders.
pub(super) fn serving_leaders<'a>(cluster: &Cluster, topic: &'a str) -> Result<Vec<Replica<'a>>> {
    let states = cluster.wait_for_partitions(topic, "running leaders", |_, state| {
        state.leader > 0 && cluster.node(state.leader).is_running()
    })?;
    let leaders =
        states.iter().enumerate().map(|(partition, state)| Replica { broker: state.leader, topic, partition });
    leaders.map(|leader| leader.wait_until_served(cluster).map(|()| leader)).collect()
}

/// A batch of one record.
pub(super) fn batch(value: &str) -> Batch {
    Batch::new(TIMESTAMP, vec![Record::text(0, 0, "key", value)])
}

/// The records of these batches.
pub(super) fn records(batches: &[u8]) -> Result<Vec<Value>> {
    Ok(Stored::split(batches)?.iter().map(Stored::records).collect::<Result<Vec<_>>>()?.concat())
}

/// The values of the records in the response of [`Replica::fetch`].
pub(super) fn values(response: &Value) -> Result<Vec<String>> {
    let bytes = wire::from_base64(response["records"].as_str().unwrap_or_default())?;
    Ok(records(&bytes)?.iter().map(|record| record["v"].as_str().unwrap_or_default().to_owned()).collect())
}

/// Each method returns the partition's part of the response, without its index.
impl Replica<'_> {
    fn client(&self, cluster: &Cluster) -> Result<RawClient> {
        let mut client = cluster.node(self.broker).client()?;
        client.timeout = std::time::Duration::from_millis(2 * LONG_TIMEOUT_MS as u64);
        Ok(client)
    }

    pub(super) fn send(&self, cluster: &Cluster, batch: &Batch, acks: i16, timeout_ms: i32) -> Result<PendingProduce> {
        let produce = Produce::new(self.topic, self.partition as i32, &batch.build());
        let mut client = self.client(cluster)?;
        let body = produce.set("acks", acks).set("timeoutMs", timeout_ms).body();
        Ok(PendingProduce { correlation: client.send("Produce", PRODUCE_VERSION, &body)?, client })
    }

    pub(super) fn produce(&self, cluster: &Cluster, value: &str, acks: i16, timeout_ms: i32) -> Result<Value> {
        self.send(cluster, &batch(value), acks, timeout_ms)?.response()
    }

    /// Writes a record with acks=all and returns its offset.
    pub(super) fn write(&self, cluster: &Cluster, value: &str) -> Result<i64> {
        self.write_batch(cluster, &batch(value))
    }

    pub(super) fn write_batch(&self, cluster: &Cluster, batch: &Batch) -> Result<i64> {
        let response = self.send(cluster, batch, ACKS_ALL, LONG_TIMEOUT_MS)?.response()?;
        ensure!(response["errorCode"] == 0, "writing to {self:?}: {response}");
        response["baseOffset"].as_i64().context("a response has a base offset")
    }

    /// A broker's metadata names it as the leader shortly before it acts as one.
    pub(super) fn wait_until_served(&self, cluster: &Cluster) -> Result<()> {
        ready::leader(&mut self.client(cluster)?, self.topic, [self.partition as i32])
    }

    /// A consumer's fetch that does not wait.
    pub(super) fn fetch(&self, cluster: &Cluster, offset: i64) -> Result<Value> {
        self.fetch_with(cluster, offset, |fetch| fetch)
    }

    /// As [`Self::fetch`], with a change to the request.
    pub(super) fn fetch_with(
        &self,
        cluster: &Cluster,
        offset: i64,
        change: impl FnOnce(Fetch) -> Fetch,
    ) -> Result<Value> {
        let mut client = self.client(cluster)?;
        let metadata = client.call("Metadata", 12, &json!({"topics": [{"name": self.topic}]}))?;
        let id = metadata["topics"][0]["topicId"].as_str().context("a topic has an id")?;
        let fetch = Fetch::new(self.topic, self.partition as i32, offset).topic_id(id);
        let mut response = client.call("Fetch", 16, &change(fetch).body())?;
        let partition = response["responses"][0]["partitions"][0].take();
        Ok(with_endpoints(partition, "partitionIndex", &response))
    }

    /// The last value of each key that is not deleted, as a consumer reads them from offset 0.
    pub(super) fn table(&self, cluster: &Cluster) -> Result<BTreeMap<String, String>> {
        let bytes = fetch_all(&mut self.client(cluster)?, self.topic, self.partition as i32)?;
        let mut table = BTreeMap::new();
        for record in records(&bytes)? {
            let key = record["k"].as_str().unwrap_or_default().to_owned();
            match record["v"].as_str() {
                Some(value) => table.insert(key, value.to_owned()),
                None => table.remove(&key),
            };
        }
        Ok(table)
    }

    /// The offset for [`EARLIEST`] or [`LATEST`].
    pub(super) fn list_offset(&self, cluster: &Cluster, timestamp: i64) -> Result<i64> {
        let topics =
            json!([{"name": self.topic, "partitions": [{"partitionIndex": self.partition, "timestamp": timestamp}]}]);
        let response = self.client(cluster)?.call("ListOffsets", 7, &json!({"replicaId": -1, "topics": topics}))?;
        let partition = &response["topics"][0]["partitions"][0];
        ensure!(partition["errorCode"] == 0, "ListOffsets to {self:?}: {partition}");
        partition["offset"].as_i64().context("a response has an offset")
    }

    pub(super) fn delete_records(&self, cluster: &Cluster, offset: i64, timeout_ms: i32) -> Result<Value> {
        let topics =
            json!([{"name": self.topic, "partitions": [{"partitionIndex": self.partition, "offset": offset}]}]);
        let body = json!({"topics": topics, "timeoutMs": timeout_ms});
        let mut response = self.client(cluster)?.call("DeleteRecords", 2, &body)?;
        let partition = response["topics"][0]["partitions"][0].take();
        Ok(with_endpoints(partition, "partitionIndex", &response))
    }
}

/// Replaces the index in a partition's response by the leader endpoints of the whole response.
fn with_endpoints(mut partition: Value, index: &str, response: &Value) -> Value {
    if let Some(fields) = partition.as_object_mut() {
        fields.remove(index);
        fields.extend(response.get("nodeEndpoints").map(|endpoints| ("nodeEndpoints".to_owned(), endpoints.clone())));
    }
    partition
}
