//! The store's view of the cluster: `_schemas`, and the group of Confluent's registry.
//!
//! A partition or group on this broker is used directly, because a single node may be unable to reach its advertised
//! address or to authenticate there. Other brokers get a client's requests, which Kafka serves too.

mod creation;
mod end;

use std::sync::Arc;

use futures_util::future::LocalBoxFuture;
use milena_config::mirror::{self, State, TopicMirror};
use milena_coordinator::partition_for;
use milena_metadata::{OFFSETS_TOPIC, SCHEMAS_TOPIC};
use milena_peers::controller_channel::{ControllerChannel, check};
use milena_peers::metadata_cache::MetadataCache;
use milena_peers::single_partition::SinglePartition;
use milena_protocol::ErrorCode;
use milena_protocol::messages::DescribeGroupsRequest;
use milena_rpc::RpcError;

use crate::state::Failover;

/// The last version in which an unknown group is no error.
const DESCRIBE_GROUPS_VERSION: i16 = 5;

/// The topic of the schema registry. Its connections belong to one runtime, so one thread must await all its methods.
/// None of them retries.
pub struct SchemasTopic {
    pub(crate) log: SinglePartition,
    metadata: Arc<MetadataCache>,
    channel: Arc<ControllerChannel>,
    has_local_members: HasMembers,
}

/// Returns whether a classic group that this broker coordinates has members.
pub type HasMembers = Box<dyn Fn(&str) -> LocalBoxFuture<'static, Result<bool, ErrorCode>> + Send + Sync>;

impl SchemasTopic {
    /// Takes the parts of a running broker.
    pub fn new(log: SinglePartition, channel: Arc<ControllerChannel>, has_local_members: HasMembers) -> Self {
        Self { metadata: Arc::clone(log.client.metadata()), log, channel, has_local_members }
    }

    /// Returns once the topic exists.
    pub(crate) async fn created(&self) {
        self.metadata.wait_until(|image| image.topics().get(SCHEMAS_TOPIC).is_some()).await;
    }

    /// The topic's part in mirroring.
    pub(crate) fn mirror(&self) -> Option<TopicMirror> {
        TopicMirror::of(self.metadata.image().configs().topic(SCHEMAS_TOPIC)?)
    }

    /// The forced promotion that has made the topic writable.
    pub(crate) fn failover(&self) -> Option<Failover> {
        let image = self.metadata.image();
        let configs = image.configs().topic(SCHEMAS_TOPIC)?;
        let promotion = TopicMirror::of(configs).filter(|it| it.state == State::Promoted)?.origin?.promotion?;

        // The controller of an earlier release stores no number.
        let stored = image.configs().cluster().map_or(0, mirror::registry_failovers);
        let number = stored.max(mirror::min_failover_number(&promotion));
        promotion.is_forced.then_some(Failover { epoch: promotion.epoch.0, number })
    }

    /// Returns once [`failover`](Self::failover) differs from `known`.
    pub(crate) async fn failover_changed(&self, known: Option<Failover>) {
        self.metadata.wait_until(|_| self.failover() != known).await;
    }

    /// Whether a classic group has members.
    pub(crate) async fn has_members(&self, group: &str) -> Result<bool, RpcError> {
        let Some(topic) = self.metadata.image().topics().get(OFFSETS_TOPIC).cloned() else { return Ok(false) };
        let partition = topic.partition(partition_for(group, topic.partitions.len().max(1) as i32));
        let coordinator = partition.and_then(|it| it.leader).ok_or(ErrorCode::COORDINATOR_NOT_AVAILABLE)?;
        if coordinator == self.metadata.node.id {
            return Ok((self.has_local_members)(group).await?);
        }
        let request = DescribeGroupsRequest { groups: vec![group.into()], ..Default::default() };
        let response = self.log.client.call(coordinator, &request, DESCRIBE_GROUPS_VERSION).await?;
        let described = response.decode()?.groups.pop().ok_or(ErrorCode::CORRUPT_MESSAGE)?;
        check(described.error_code)?;
        Ok(!described.members.is_empty())
    }
}
