//! Listing, describing, creating and deleting topics, and adding partitions.

use std::borrow::Cow;
use std::collections::BTreeMap;

use milena_protocol::messages::create_partitions_request::{
    CreatePartitionsAssignment, CreatePartitionsRequest, CreatePartitionsTopic,
};
use milena_protocol::messages::create_topics_request::{
    CreatableReplicaAssignment, CreatableTopic, CreatableTopicConfig, CreateTopicsRequest,
};
use milena_protocol::messages::delete_topics_request::{DeleteTopicState, DeleteTopicsRequest};
use milena_protocol::messages::describe_topic_partitions_request::{
    Cursor, DescribeTopicPartitionsRequest, TopicRequest,
};
use milena_protocol::messages::describe_topic_partitions_response::DescribeTopicPartitionsResponsePartition;
use milena_protocol::messages::metadata_response::MetadataResponsePartition;
use milena_protocol::messages::{MetadataRequest, metadata_request};
use milena_protocol::{ErrorCode, Uuid};

use super::{Admin, ConfigResource, Outcomes, ResourceType};
use crate::call::Target;
use crate::downgrade;
use crate::error::{Error, check};

/// The controller's timeout for applying a change, in milliseconds.
pub(super) const CONTROLLER_TIMEOUT: i32 = 30_000;
/// First version of CreateTopics that can use the cluster's default partition count and replication factor (KIP-464).
const CREATE_WITH_DEFAULTS: i16 = 4;
/// The maximum number of partitions in one DescribeTopicPartitions response.
const PARTITIONS_PER_PAGE: i32 = 2000;

/// A topic to be created.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NewTopic {
    /// The topic name.
    pub name: String,
    /// The number of partitions, or `None` for the cluster's default.
    pub partitions: Option<i32>,
    /// The replication factor, or `None` for the cluster's default.
    pub replication_factor: Option<i16>,
    /// The brokers of each partition's replicas, the preferred leader first; empty to let the controller choose.
    pub assignments: Vec<Vec<i32>>,
    /// Topic-level configs, as name and value.
    pub configs: Vec<(String, String)>,
}

impl NewTopic {
    /// A topic with the cluster's defaults.
    pub fn named(name: impl Into<String>) -> Self {
        Self { name: name.into(), ..Self::default() }
    }
}

/// A topic that was created, or passed validation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CreatedTopic {
    /// The topic id.
    pub id: Uuid,
    /// The number of partitions.
    pub partitions: i32,
    /// The number of replicas per partition.
    pub replication_factor: i16,
}

/// An increase of a topic's partition count.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewPartitions {
    /// The new total number of partitions.
    pub count: i32,
    /// The replica assignment of each new partition, or `None` to let the controller choose.
    pub assignments: Option<Vec<Vec<i32>>>,
}

/// A summary of a topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicListing {
    /// The topic name.
    pub name: String,
    /// The topic id, or zero if the broker does not support topic ids.
    pub id: Uuid,
    /// Whether it is an internal topic.
    pub internal: bool,
    /// The number of partitions.
    pub partitions: usize,
    /// The number of replicas of its first partition.
    pub replication_factor: usize,
}

/// A topic and its partitions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicDescription {
    /// The topic name.
    pub name: String,
    /// The topic id, or zero if the broker does not support topic ids.
    pub id: Uuid,
    /// Whether it is an internal topic.
    pub internal: bool,
    /// The partitions, sorted by index.
    pub partitions: Vec<PartitionDescription>,
}

/// A partition and its replicas. Replicas are given as broker ids.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionDescription {
    /// The partition index.
    pub partition: i32,
    /// The leader, or `None` if there is none.
    pub leader: Option<i32>,
    /// The leader epoch, or -1 if the broker does not report it.
    pub leader_epoch: i32,
    /// All replicas, the preferred leader first.
    pub replicas: Vec<i32>,
    /// The in-sync replicas (ISR).
    pub in_sync: Vec<i32>,
    /// The replicas whose broker or log directory is offline.
    pub offline: Vec<i32>,
    /// The eligible leader replicas (ELR), which may lead although they are not in the ISR; `None` if the broker does
    /// not report them.
    pub eligible_leaders: Option<Vec<i32>>,
    /// The last known ELR; `None` if the broker does not report it.
    pub last_known_eligible: Option<Vec<i32>>,
}

impl Admin {
    /// Lists all topics, including internal ones, in the order of the response.
    ///
    /// # Errors
    /// When no broker responds.
    pub async fn list_topics(&self) -> Result<Vec<TopicListing>, Error> {
        let request = MetadataRequest { topics: None, allow_auto_topic_creation: true, ..Default::default() };
        let read = self.client.call(Target::Any, &request).read(|response| {
            check(response.error_code, None)?;
            let listing =
                |topic: &milena_protocol::messages::metadata_response::MetadataResponseTopic<'_>| TopicListing {
                    name: topic.name.as_deref().unwrap_or_default().to_owned(),
                    id: topic.topic_id,
                    internal: topic.is_internal,
                    partitions: topic.partitions.len(),
                    replication_factor: topic.partitions.first().map_or(0, |first| first.replica_nodes.len()),
                };
            Ok(response.topics.iter().map(listing).collect())
        });
        read.await
    }

    /// Describes topics, in the order of the names.
    ///
    /// # Errors
    /// When no broker responds. An unknown topic is reported in its own result.
    pub async fn describe_topics(&self, names: &[String]) -> Result<Outcomes<String, TopicDescription>, Error> {
        let mut distinct = names.to_vec();
        distinct.sort();
        distinct.dedup();
        let found = match self.describe_paginated(&distinct).await {
            Err(Error::UnsupportedVersion { .. }) => self.describe_by_metadata(&distinct).await?,
            other => other?,
        };
        let found = found.into_iter().collect::<BTreeMap<_, _>>();
        let missing = || Err(Error::from(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION));
        Ok(names.iter().map(|name| (name.clone(), found.get(name).cloned().unwrap_or_else(missing))).collect())
    }

    /// Pages through DescribeTopicPartitions, which also reports eligible leader replicas. The names must be sorted.
    async fn describe_paginated(&self, sorted: &[String]) -> Result<Outcomes<String, TopicDescription>, Error> {
        let mut found: Outcomes<String, TopicDescription> = Vec::new();
        let mut cursor: Option<(String, i32)> = None;
        loop {
            let remaining = sorted.iter().filter(|name| cursor.as_ref().is_none_or(|(topic, _)| *name >= topic));
            let request = DescribeTopicPartitionsRequest {
                topics: remaining.map(|name| TopicRequest { name: name.as_str().into() }).collect(),
                response_partition_limit: PARTITIONS_PER_PAGE,
                cursor: cursor.as_ref().map(|(topic, partition)| Cursor {
                    topic_name: topic.as_str().into(),
                    partition_index: *partition,
                }),
            };
            let read = self.client.call(Target::Any, &request).read(|response| {
                let topics = response.topics.iter().map(|topic| {
                    let name = topic.name.as_deref().unwrap_or_default().to_owned();
                    let described = check(topic.error_code, None).map(|()| TopicDescription {
                        name: name.clone(),
                        id: topic.topic_id,
                        internal: topic.is_internal,
                        partitions: topic.partitions.iter().map(from_describe_response).collect(),
                    });
                    (name, described)
                });
                let next = response.next_cursor.as_ref();
                let next = next.map(|cursor| (cursor.topic_name.to_string(), cursor.partition_index));
                Ok((topics.collect::<Vec<_>>(), next))
            });
            let (topics, next) = read.await?;
            for (name, topic) in topics {
                match (found.last_mut(), topic) {
                    // Continues a topic from the previous page.
                    (Some((last, Ok(started))), Ok(topic)) if *last == name => {
                        started.partitions.extend(topic.partitions)
                    }
                    (_, topic) => found.push((name, topic)),
                }
            }
            match next {
                Some(next) if cursor.as_ref() != Some(&next) => cursor = Some(next),
                _ => return Ok(found),
            }
        }
    }

    async fn describe_by_metadata(&self, names: &[String]) -> Result<Outcomes<String, TopicDescription>, Error> {
        let topic = |name: &String| metadata_request::MetadataRequestTopic {
            name: Some(Cow::Owned(name.clone())),
            ..Default::default()
        };
        let request = MetadataRequest {
            topics: Some(names.iter().map(topic).collect()),
            allow_auto_topic_creation: false,
            ..Default::default()
        };
        let read = self.client.call(Target::Any, &request).read(|response| {
            check(response.error_code, None)?;
            let topics = response.topics.iter().map(|topic| {
                let name = topic.name.as_deref().unwrap_or_default().to_owned();
                let described = check(topic.error_code, None).map(|()| TopicDescription {
                    name: name.clone(),
                    id: topic.topic_id,
                    internal: topic.is_internal,
                    partitions: {
                        let mut partitions: Vec<_> = topic.partitions.iter().map(from_metadata_response).collect();
                        partitions.sort_by_key(|partition| partition.partition);
                        partitions
                    },
                });
                (name, described)
            });
            Ok(topics.collect())
        });
        read.await
    }

    /// Creates topics. With `validate_only`, only validates the request.
    ///
    /// # Errors
    /// When the controller does not respond.
    pub async fn create_topics(
        &self,
        topics: Vec<NewTopic>,
        validate_only: bool,
    ) -> Result<Outcomes<String, CreatedTopic>, Error> {
        match self.send_create_topics(topics.clone(), validate_only).await {
            Err(Error::UnsupportedVersion { served: Some(_), .. }) => {
                self.send_create_topics(self.with_cluster_defaults(topics).await?, validate_only).await
            }
            created => created,
        }
    }

    /// Fills in the controller's defaults for partitions and replicas, which brokers before Kafka 2.4 do not apply themselves.
    async fn with_cluster_defaults(&self, mut topics: Vec<NewTopic>) -> Result<Vec<NewTopic>, Error> {
        let controller = self.with_retries("Metadata", || self.client.cluster()).await?.controller;
        let name = controller.ok_or(ErrorCode::NOT_CONTROLLER)?.to_string();
        let described = self.describe_configs(vec![ConfigResource { kind: ResourceType::Broker, name }], false).await?;
        let (_, entries) = described.into_iter().next().ok_or(ErrorCode::UNKNOWN_SERVER_ERROR)?;
        let entries = entries?;
        let value = |name| entries.iter().find(|entry| entry.name == name)?.value.as_deref();
        for topic in &mut topics {
            topic.partitions = topic.partitions.or_else(|| value("num.partitions")?.parse().ok());
            topic.replication_factor =
                topic.replication_factor.or_else(|| value("default.replication.factor")?.parse().ok());
        }
        Ok(topics)
    }

    async fn send_create_topics(
        &self,
        topics: Vec<NewTopic>,
        validate_only: bool,
    ) -> Result<Outcomes<String, CreatedTopic>, Error> {
        let uses_defaults = |topic: &NewTopic| {
            topic.assignments.is_empty() && (topic.partitions.is_none() || topic.replication_factor.is_none())
        };
        let oldest = if topics.iter().any(uses_defaults) { CREATE_WITH_DEFAULTS } else { 0 };
        let requested =
            topics.iter().map(|topic| (topic.name.clone(), requested_size(topic))).collect::<BTreeMap<_, _>>();
        let request = CreateTopicsRequest {
            topics: topics.into_iter().map(creatable).collect(),
            timeout_ms: CONTROLLER_TIMEOUT,
            validate_only,
            ..Default::default()
        };
        let read = self.client.call(Target::Controller, &request).versions(oldest..).read(|response| {
            check_controller(response.topics.iter().map(|topic| topic.error_code))?;
            let outcome = |topic: &milena_protocol::messages::create_topics_response::CreatableTopicResult<'_>| {
                // Responses before v5 (Kafka 2.4) have neither number.
                let requested = requested.get(&*topic.name).filter(|_| topic.num_partitions < 0);
                let (partitions, replication_factor) =
                    requested.copied().unwrap_or((topic.num_partitions, topic.replication_factor));
                let created = CreatedTopic { id: topic.topic_id, partitions, replication_factor };
                let status = check(topic.error_code, topic.error_message.as_deref());
                (topic.name.to_string(), status.map(|()| created))
            };
            Ok(response.topics.iter().map(outcome).collect())
        });
        read.await
    }

    /// Deletes topics with all their records.
    ///
    /// # Errors
    /// When the controller does not respond.
    pub async fn delete_topics(&self, names: &[String]) -> Result<Outcomes<String, ()>, Error> {
        let state = |name: &String| DeleteTopicState { name: Some(Cow::Owned(name.clone())), topic_id: Uuid::ZERO };
        let request = DeleteTopicsRequest {
            topics: names.iter().map(state).collect(),
            topic_names: names.iter().map(|name| Cow::Owned(name.clone())).collect(),
            timeout_ms: CONTROLLER_TIMEOUT,
        };
        let read =
            self.client.call(Target::Controller, &request).downgrade(downgrade::delete_topics).read(|response| {
                check_controller(response.responses.iter().map(|topic| topic.error_code))?;
                let outcome = |topic: &milena_protocol::messages::delete_topics_response::DeletableTopicResult<'_>| {
                    let name = topic.name.as_deref().unwrap_or_default().to_owned();
                    (name, check(topic.error_code, topic.error_message.as_deref()))
                };
                Ok(response.responses.iter().map(outcome).collect())
            });
        read.await
    }

    /// Adds partitions to topics. With `validate_only`, only validates the request.
    ///
    /// # Errors
    /// When the controller does not respond.
    pub async fn create_partitions(
        &self,
        topics: Vec<(String, NewPartitions)>,
        validate_only: bool,
    ) -> Result<Outcomes<String, ()>, Error> {
        let assignment = |brokers: Vec<i32>| CreatePartitionsAssignment { broker_ids: brokers.into() };
        let topic = |(name, new): (String, NewPartitions)| CreatePartitionsTopic {
            name: name.into(),
            count: new.count,
            assignments: new.assignments.map(|all| all.into_iter().map(assignment).collect()),
        };
        let request = CreatePartitionsRequest {
            topics: topics.into_iter().map(topic).collect(),
            timeout_ms: CONTROLLER_TIMEOUT,
            validate_only,
            ..Default::default()
        };
        let read = self.client.call(Target::Controller, &request).read(|response| {
            check_controller(response.results.iter().map(|topic| topic.error_code))?;
            let outcome =
                |topic: &milena_protocol::messages::create_partitions_response::CreatePartitionsTopicResult<'_>| {
                    (topic.name.to_string(), check(topic.error_code, topic.error_message.as_deref()))
                };
            Ok(response.results.iter().map(outcome).collect())
        });
        read.await
    }
}

/// Fails the whole response if any item has `NOT_CONTROLLER`, so that the request is retried.
pub(super) fn check_controller(codes: impl IntoIterator<Item = i16>) -> Result<(), Error> {
    let not_controller = codes.into_iter().find(|code| *code == ErrorCode::NOT_CONTROLLER.0);
    not_controller.map_or(Ok(()), |code| check(code, None))
}

/// The requested partition count and replication factor; -1 for a default.
fn requested_size(topic: &NewTopic) -> (i32, i16) {
    match topic.assignments.first() {
        Some(replicas) => (topic.assignments.len() as i32, replicas.len() as i16),
        None => (topic.partitions.unwrap_or(-1), topic.replication_factor.unwrap_or(-1)),
    }
}

fn creatable(topic: NewTopic) -> CreatableTopic<'static> {
    let has_assignments = !topic.assignments.is_empty();
    let assignments = (0..)
        .zip(topic.assignments)
        .map(|(partition_index, brokers)| CreatableReplicaAssignment { partition_index, broker_ids: brokers.into() });
    let config =
        |(name, value): (String, String)| CreatableTopicConfig { name: name.into(), value: Some(value.into()) };
    CreatableTopic {
        name: topic.name.into(),
        num_partitions: topic.partitions.filter(|_| !has_assignments).unwrap_or(-1),
        replication_factor: topic.replication_factor.filter(|_| !has_assignments).unwrap_or(-1),
        assignments: assignments.collect(),
        configs: topic.configs.into_iter().map(config).collect(),
    }
}

fn leader(id: i32) -> Option<i32> {
    (id >= 0).then_some(id)
}

fn from_describe_response(partition: &DescribeTopicPartitionsResponsePartition<'_>) -> PartitionDescription {
    PartitionDescription {
        partition: partition.partition_index,
        leader: leader(partition.leader_id),
        leader_epoch: partition.leader_epoch,
        replicas: partition.replica_nodes.to_vec(),
        in_sync: partition.isr_nodes.to_vec(),
        offline: partition.offline_replicas.to_vec(),
        eligible_leaders: partition.eligible_leader_replicas.as_deref().map(<[i32]>::to_vec),
        last_known_eligible: partition.last_known_elr.as_deref().map(<[i32]>::to_vec),
    }
}

fn from_metadata_response(partition: &MetadataResponsePartition<'_>) -> PartitionDescription {
    PartitionDescription {
        partition: partition.partition_index,
        leader: leader(partition.leader_id),
        leader_epoch: partition.leader_epoch,
        replicas: partition.replica_nodes.to_vec(),
        in_sync: partition.isr_nodes.to_vec(),
        offline: partition.offline_replicas.to_vec(),
        eligible_leaders: None,
        last_known_eligible: None,
    }
}
