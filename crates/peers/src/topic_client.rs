//! The one way in which a broker lists the offsets of its cluster's topics, reads them and appends to them. Other brokers
//! get a client's requests, which Kafka serves too.

mod append;
mod fetch;
mod offsets;
mod queued;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use milena_metadata::Topic;
use milena_protocol::{ErrorCode, Request, Uuid};
use milena_replica::partition::Partition;
use milena_replica::replicas::Replicas;
use milena_rpc::{Response, RpcError};
use milena_runtime::Env;
use milena_types::{BrokerId, LeaderEpoch};
use parking_lot::Mutex;

use crate::metadata_cache::MetadataCache;
use crate::sender::{BrokerLink, BrokerQueues};
pub use fetch::{Fetch, FetchPosition, Fetched};
pub use offsets::{EndOffset, OffsetSpec, Requester};
use queued::{PendingAppend, PendingOffset};

/// How a client reaches the partitions of its own broker.
pub enum Route {
    /// Through the inter-broker listener, so that ACLs, quotas and record validation apply as for any client.
    Listener,
    /// Without a request, and so without those checks. A single node may be unable to reach its advertised address or to
    /// authenticate there.
    Direct(Arc<Replicas>),
}

/// A partition in a request.
#[derive(Debug, Clone)]
pub struct PartitionRef {
    /// The topic's name.
    pub topic: Arc<str>,
    /// The topic's id, or `None` for whichever topic has the name.
    pub topic_id: Option<Uuid>,
    /// The partition index.
    pub index: i32,
    /// The epoch that the replica must be in. A Produce request has no field for it.
    pub leader_epoch: Option<LeaderEpoch>,
}

impl PartitionRef {
    /// A partition of whichever topic has this name, in any leader epoch.
    pub fn named(topic: &str, index: i32) -> Self {
        Self { topic: topic.into(), topic_id: None, index, leader_epoch: None }
    }

    /// A partition of this topic.
    pub fn of(topic: &Topic, index: i32, leader_epoch: Option<LeaderEpoch>) -> Self {
        Self { topic: Arc::clone(&topic.name), topic_id: Some(topic.id), index, leader_epoch }
    }

    fn replica(&self, replicas: &Replicas) -> Result<Arc<Partition>, ErrorCode> {
        let topics = replicas.topics();
        let topic = self.topic_id.map_or_else(|| topics.by_name(&self.topic), |id| topics.by_id(id));
        topic.ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?.replica(self.index).cloned()
    }
}

/// A broker's client of its own cluster. It does not retry, and the caller chooses the broker.
///
/// Its connections belong to one runtime, so one thread must await [`offsets`](Self::offsets), [`fetch`](Self::fetch),
/// [`append`](Self::append) and [`call`](Self::call). Other threads queue requests for [`serve`](Self::serve).
pub struct TopicClient {
    env: Env,
    metadata: Arc<MetadataCache>,
    purpose: &'static str,
    route: Route,
    /// Of the appends that are sent as requests.
    acks: i16,
    idle_links: Mutex<Vec<(BrokerId, BrokerLink)>>,
    queued_appends: BrokerQueues<PendingAppend>,
    queued_offsets: BrokerQueues<PendingOffset>,
}

impl TopicClient {
    /// A client without connections. Its client id is `broker-ID-PURPOSE`.
    pub fn new(env: &Env, metadata: &Arc<MetadataCache>, purpose: &'static str, route: Route) -> Self {
        Self {
            env: env.clone(),
            metadata: Arc::clone(metadata),
            purpose,
            route,
            acks: -1,
            idle_links: Mutex::default(),
            queued_appends: BrokerQueues::new(purpose),
            queued_offsets: BrokerQueues::new(purpose),
        }
    }

    /// Makes the appends that it sends wait only for the leader.
    #[must_use]
    pub fn with_acks_1(self) -> Self {
        Self { acks: 1, ..self }
    }

    /// The metadata in which it finds the brokers.
    pub fn metadata(&self) -> &Arc<MetadataCache> {
        &self.metadata
    }

    /// Sends any request to a broker's listener, in the highest common version up to `max_version`.
    ///
    /// # Errors
    /// When there is no valid response.
    pub async fn call<R: Request>(
        &self,
        broker: BrokerId,
        request: &R,
        max_version: i16,
    ) -> Result<Response<R>, RpcError> {
        self.with_link(broker, async |link| {
            let response = link.call(request, max_version).await?;
            link.note_response(&response.decode()?);
            Ok(response)
        })
        .await
    }

    /// The replicas of `broker`, if they are used without a request.
    fn direct(&self, broker: BrokerId) -> Option<&Replicas> {
        match &self.route {
            Route::Direct(replicas) if broker == self.metadata.node.id => Some(replicas),
            _ => None,
        }
    }

    /// Concurrent exchanges get a connection each, so that a Produce that waits for the ISR delays no read.
    async fn with_link<T>(
        &self,
        broker: BrokerId,
        exchange: impl AsyncFnOnce(&mut BrokerLink) -> Result<T, RpcError>,
    ) -> Result<T, RpcError> {
        let idle = self.idle_links.lock().extract_if(.., |(id, _)| *id == broker).next();
        let connect = || BrokerLink::new(&self.env, Arc::clone(&self.metadata), broker, self.purpose);
        let mut link = idle.map_or_else(connect, |(_, link)| link);
        let result = exchange(&mut link).await;
        self.idle_links.lock().push((broker, link));
        result
    }
}
