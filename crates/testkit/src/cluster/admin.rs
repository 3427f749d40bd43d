//! Administers a cluster and observes its metadata, with raw requests to the running brokers.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::Cluster;
use crate::server::Server;
use crate::wait::{wait_for, wait_longer_for};

/// The `timeoutMs` of admin requests, below the client's timeout.
const TIMEOUT_MS: i32 = 60_000;
/// The longest time for which a leader keeps a follower out of the ISR that was silent or slow repeatedly.
const MAX_RETURN_DELAY: Duration = Duration::from_secs(300);

/// A partition as a broker describes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionState {
    /// -1 without a leader.
    pub leader: i32,
    /// The leader epoch.
    pub leader_epoch: i32,
    /// In the order of the assignment.
    pub replicas: Vec<i32>,
    /// Sorted.
    pub isr: Vec<i32>,
}

impl PartitionState {
    /// The partitions of a topic as one broker describes them, in order.
    ///
    /// # Errors
    /// When it does not know the topic.
    pub fn all(broker: &Server, topic: &str) -> Result<Vec<Self>> {
        let body = json!({"topics": [{"name": topic}], "allowAutoTopicCreation": false});
        let response = broker.client()?.call("Metadata", 12, &body)?;
        let mut partitions = items(&response["topics"][0]["partitions"]).to_vec();
        ensure!(!partitions.is_empty(), "{} does not know {topic}", broker.addr());
        partitions.sort_by_key(|partition| partition["partitionIndex"].as_i64());
        Ok(partitions.iter().map(Self::parse).collect())
    }

    /// Whether the partition has a leader and every replica is in the ISR.
    #[must_use]
    pub fn is_in_sync(&self) -> bool {
        self.leader >= 0 && self.isr.len() == self.replicas.len()
    }

    fn parse(partition: &Value) -> Self {
        let int = |value: &Value| value.as_i64().map_or(-1, |number| number as i32);
        let ids = |key: &str| items(&partition[key]).iter().map(int).collect::<Vec<_>>();
        let mut isr = ids("isrNodes");
        isr.sort_unstable();
        let leader = int(&partition["leaderId"]);
        let leader_epoch = int(&partition["leaderEpoch"]);
        Self { leader, leader_epoch, replicas: ids("replicaNodes"), isr }
    }
}

/// The owner of a dynamic config.
#[derive(Debug, Clone, Copy)]
pub enum Resource<'a> {
    /// A topic, by name.
    Topic(&'a str),
    /// A broker, by id.
    Broker(i32),
    /// A group, by id.
    Group(&'a str),
}

impl Cluster {
    /// The brokers that are started and not paused.
    pub fn running_brokers(&self) -> impl Iterator<Item = &Server> {
        self.brokers().filter(|broker| broker.is_running())
    }

    /// Sends a request to the running broker with the highest id, and returns the response.
    ///
    /// # Errors
    /// When no broker runs, or it does not respond.
    pub fn call(&self, api: &str, version: i16, body: &Value) -> Result<Value> {
        let mut client = self.running_brokers().last().context("no broker is running")?.client()?;
        client.timeout += Duration::from_millis(TIMEOUT_MS as u64);
        client.call(api, version, body)
    }

    /// Waits until every running broker lists exactly as many brokers as are running.
    ///
    /// # Errors
    /// When that does not happen.
    pub fn wait_for_brokers(&self) -> Result<()> {
        wait_for("the brokers to know each other", || {
            self.running_brokers().try_for_each(|broker| {
                let listed = broker.client()?.call("Metadata", 12, &json!({"topics": []}))?["brokers"].take();
                ensure!(items(&listed).len() == self.running_brokers().count(), "{} lists {listed}", broker.addr());
                Ok(())
            })
        })
    }

    /// Creates a topic with these replicas for each partition, and waits until every running broker knows it. The first
    /// replica is the preferred leader.
    ///
    /// # Errors
    /// When the controller rejects it.
    pub fn create_topic(&self, name: &str, replicas: &[&[i32]], configs: &[(&str, &str)]) -> Result<()> {
        let assignments = replicas.iter().enumerate().map(|(at, ids)| json!({"partitionIndex": at, "brokerIds": ids}));
        let configs = configs.iter().map(|(name, value)| json!({"name": name, "value": value}));
        let topic = json!({
            "name": name, "numPartitions": -1, "replicationFactor": -1,
            "assignments": assignments.collect::<Value>(), "configs": configs.collect::<Value>(),
        });
        let response = self.call("CreateTopics", 7, &json!({"topics": [topic], "timeoutMs": TIMEOUT_MS}))?;
        ensure!(response["topics"][0]["errorCode"] == 0, "creating {name}: {response}");
        self.wait_for_partitions(name, "a leader", |_, partition| partition.leader >= 0).map(drop)
    }

    /// Sets dynamic configs. A value of `None` deletes the config.
    ///
    /// # Errors
    /// When the request fails.
    pub fn alter_configs(&self, resource: Resource<'_>, configs: &[(&str, Option<&str>)]) -> Result<()> {
        let (kind, name) = match resource {
            Resource::Topic(name) => (2, name.to_owned()),
            Resource::Broker(id) => (4, id.to_string()),
            Resource::Group(id) => (32, id.to_owned()),
        };
        let config = |(name, value): &(&str, Option<&str>)| {
            let operation = i8::from(value.is_none());
            json!({"name": name, "configOperation": operation, "value": value})
        };
        let configs: Value = configs.iter().map(config).collect();
        let body = json!({"resources": [{"resourceType": kind, "resourceName": name, "configs": configs}]});
        let response = match resource {
            Resource::Topic(_) | Resource::Group(_) => self.call("IncrementalAlterConfigs", 1, &body)?,
            Resource::Broker(id) => self.node(id).client()?.call("IncrementalAlterConfigs", 1, &body)?,
        };
        ensure!(response["responses"][0]["errorCode"] == 0, "configuring {resource:?}: {response}");
        Ok(())
    }

    /// Starts to move a partition to these replicas. `None` cancels the move.
    ///
    /// # Errors
    /// When the request fails.
    pub fn reassign(&self, topic: &str, partition: i32, replicas: Option<&[i32]>) -> Result<()> {
        let topics = json!([{"name": topic, "partitions": [{"partitionIndex": partition, "replicas": replicas}]}]);
        let response =
            self.call("AlterPartitionReassignments", 0, &json!({"topics": topics, "timeoutMs": TIMEOUT_MS}))?;
        ensure!(response["responses"][0]["partitions"][0]["errorCode"] == 0, "reassigning {topic}: {response}");
        Ok(())
    }

    /// Waits until every replica of the topic is in sync and every partition is led by its first replica. Elects those
    /// leaders if necessary.
    ///
    /// # Errors
    /// When that does not happen.
    pub fn wait_for_preferred_leaders(&self, topic: &str) -> Result<Vec<PartitionState>> {
        let is_preferred = |state: &PartitionState| state.is_in_sync() && state.leader == state.replicas[0];
        let partitions = self.wait_for_partitions(topic, "a full ISR", |_, state| state.is_in_sync())?;
        if partitions.iter().all(is_preferred) {
            return Ok(partitions);
        }
        let all = json!([{"topic": topic, "partitions": Vec::from_iter(0..partitions.len())}]);
        let body = json!({"electionType": 0, "topicPartitions": all, "timeoutMs": TIMEOUT_MS});
        let response = self.call("ElectLeaders", 2, &body)?;
        self.wait_for_partitions(topic, "the preferred leaders", |_, state| is_preferred(state)).context(response)
    }

    /// Waits until the running brokers agree on the topic's partitions and `condition` holds for each index and
    /// partition.
    ///
    /// # Errors
    /// When that does not happen.
    pub fn wait_for_partitions(
        &self,
        topic: &str,
        what: &str,
        condition: impl Fn(usize, &PartitionState) -> bool,
    ) -> Result<Vec<PartitionState>> {
        wait_longer_for(&format!("{what} in {topic}"), MAX_RETURN_DELAY, || {
            let partitions = self.partitions(topic)?;
            ensure!(partitions.iter().enumerate().all(|(at, state)| condition(at, state)), "{partitions:?}");
            Ok(partitions)
        })
    }

    /// The partitions of a topic, in order.
    ///
    /// # Errors
    /// When the running brokers describe them differently, or one does not know the topic.
    pub fn partitions(&self, topic: &str) -> Result<Vec<PartitionState>> {
        let mut views =
            self.running_brokers().map(|broker| PartitionState::all(broker, topic)).collect::<Result<Vec<_>>>()?;
        views.dedup();
        ensure!(views.len() == 1, "the brokers disagree: {views:?}");
        Ok(views.remove(0))
    }
}

/// The elements of a JSON array, or none for another value.
pub(super) fn items(array: &Value) -> &[Value] {
    array.as_array().map_or(&[], Vec::as_slice)
}
