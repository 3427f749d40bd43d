//! Reads and writes `_schemas-0` for the schema registry and the backup.
//!
//! A partition or group on this broker is used directly, because a single node may be unable to reach its advertised
//! address or to authenticate there. Other brokers get a client's requests, which Kafka serves too.

mod creation;
mod end;

use std::sync::Arc;

use milena_coordinator::group::{Reply, Request as GroupRequest};
use milena_coordinator::partition_for;
use milena_metadata::SCHEMAS_TOPIC;
use milena_peers::controller_channel::{ControllerChannel, check};
use milena_peers::metadata_cache::MetadataCache;
use milena_peers::single_partition::SinglePartition;
use milena_protocol::ErrorCode;
use milena_protocol::messages::DescribeGroupsRequest;
use milena_rpc::RpcError;

use crate::coordinators::{Coordinators, GROUPS_TOPIC};

/// The last version in which an unknown group is no error.
const DESCRIBE_GROUPS_VERSION: i16 = 5;

/// The topic of the schema registry. Its connections belong to one runtime, so one thread must await all its methods.
/// None of them retries.
pub struct SchemasTopic {
    /// Its records.
    pub log: SinglePartition,
    pub(crate) metadata: Arc<MetadataCache>,
    pub(crate) coordinators: Arc<Coordinators>,
    pub(crate) channel: Arc<ControllerChannel>,
}

impl SchemasTopic {
    /// Returns once the topic exists.
    pub async fn created(&self) {
        self.metadata.wait_until(|image| image.topics().get(SCHEMAS_TOPIC).is_some()).await;
    }

    /// Whether a classic group has members.
    pub async fn has_members(&self, group: &str) -> Result<bool, RpcError> {
        let Some(topic) = self.metadata.image().topics().get(GROUPS_TOPIC).cloned() else { return Ok(false) };
        let partition = topic.partition(partition_for(group, topic.partitions.len().max(1) as i32));
        let coordinator = partition.and_then(|it| it.leader).ok_or(ErrorCode::COORDINATOR_NOT_AVAILABLE)?;
        if coordinator == self.metadata.node.id {
            let reply = self.coordinators.groups().request(group, GroupRequest::Describe(group)).get().await?;
            return Ok(matches!(reply, Reply::Describe(it) if !it.members.is_empty()));
        }
        let request = DescribeGroupsRequest { groups: vec![group.into()], ..Default::default() };
        let response = self.log.client.call(coordinator, &request, DESCRIBE_GROUPS_VERSION).await?;
        let described = response.decode()?.groups.pop().ok_or(ErrorCode::CORRUPT_MESSAGE)?;
        check(described.error_code)?;
        Ok(!described.members.is_empty())
    }
}
