//! Reads and writes `_schemas-0` for the schema registry and the backup.
//!
//! A partition or group on this broker is used directly, because a single node may be unable to reach its advertised
//! address or to authenticate there. Other brokers get a client's requests, which Kafka serves too.

mod creation;
mod end;
mod records;

use std::sync::Arc;

use milena_coordinator::group::{Reply, Request as GroupRequest};
use milena_coordinator::partition_for;
use milena_metadata::{SCHEMAS_TOPIC, Topic};
use milena_peers::controller_channel::{ControllerChannel, check};
use milena_peers::metadata_cache::MetadataCache;
use milena_peers::sender::BrokerLink;
use milena_protocol::messages::DescribeGroupsRequest;
use milena_protocol::{ErrorCode, Request, Uuid};
use milena_replica::partition::Partition;
use milena_replica::replicas::Replicas;
use milena_rpc::{Response, RpcError};
use milena_runtime::Env;
use milena_types::{BrokerId, LeaderEpoch};
use parking_lot::Mutex;

use crate::coordinators::{Coordinators, GROUPS_TOPIC};

/// The last version in which an unknown group is no error.
const DESCRIBE_GROUPS_VERSION: i16 = 5;

/// The topic of the schema registry. Its connections belong to one runtime, so one thread must await all its methods.
/// None of them retries.
pub struct SchemasTopic {
    pub(crate) env: Env,
    pub(crate) metadata: Arc<MetadataCache>,
    pub(crate) replicas: Arc<Replicas>,
    pub(crate) coordinators: Arc<Coordinators>,
    pub(crate) channel: Arc<ControllerChannel>,
    pub(crate) idle_links: Mutex<Vec<(BrokerId, BrokerLink)>>,
}

enum Leader {
    Local(Arc<Partition>),
    Remote(BrokerId),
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
        let response = self.call(coordinator, &request, DESCRIBE_GROUPS_VERSION).await?;
        let described = response.decode()?.groups.pop().ok_or(ErrorCode::CORRUPT_MESSAGE)?;
        check(described.error_code)?;
        Ok(!described.members.is_empty())
    }

    fn topic(&self) -> Option<Arc<Topic>> {
        self.metadata.image().topics().get(SCHEMAS_TOPIC).cloned()
    }

    /// The leader of the topic with this id, provided that it leads in `epoch`.
    fn leader(&self, topic_id: Uuid, epoch: LeaderEpoch) -> Result<Leader, ErrorCode> {
        let image = self.metadata.image();
        let partition = image.topics().get_by_id(topic_id).and_then(|topic| topic.partition(0));
        let leader = partition.filter(|it| it.leader_epoch == epoch).and_then(|it| it.leader);
        let leader = leader.ok_or(ErrorCode::LEADER_NOT_AVAILABLE)?;
        if leader != self.metadata.node.id {
            return Ok(Leader::Remote(leader));
        }
        let replica = self.replica(topic_id)?;
        replica.check_leader(Some(epoch))?;
        Ok(Leader::Local(replica))
    }

    fn replica(&self, topic_id: Uuid) -> Result<Arc<Partition>, ErrorCode> {
        self.replicas.topics().by_id(topic_id).ok_or(ErrorCode::UNKNOWN_TOPIC_ID)?.replica(0).cloned()
    }

    /// Concurrent calls get a connection each, so that a Produce that waits for the ISR delays no read.
    async fn call<R: Request>(&self, broker: BrokerId, request: &R, version: i16) -> Result<Response<R>, RpcError> {
        let idle = self.idle_links.lock().extract_if(.., |(id, _)| *id == broker).next();
        let connect = || BrokerLink::new(&self.env, Arc::clone(&self.metadata), broker, "schemas");
        let mut link = idle.map_or_else(connect, |(_, link)| link);
        let response = link.call(request, version).await?;
        link.note_response(&response.decode()?);
        self.idle_links.lock().push((broker, link));
        Ok(response)
    }
}
