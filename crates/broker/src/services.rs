//! The services available to handlers. Each handler uses only one or two of them.

use std::sync::Arc;

use arc_swap::{ArcSwap, Guard};
use milena_config::BrokerConfig;
use milena_io::Clock;
use milena_protocol::ErrorCode;
use milena_quorum::MetadataLog;
use milena_raft::VoterSet;

use crate::auto_topics::AutoTopics;
use crate::controller::ControllerHandle;
use crate::coordinators::Coordinators;
use crate::fetch_sessions::FetchSessions;
use crate::maintenance::MaintenanceHandle;
use crate::producer_ids::ProducerIds;
use crate::published::Published;
use crate::replicas::Replicas;
use crate::storage::Storage;
use crate::thread_pool::ThreadPool;

/// Everything that handlers use.
pub struct Services {
    /// The partitions hosted here.
    pub replicas: Arc<Replicas>,
    /// The current cluster metadata and broker settings.
    pub live: Arc<MetadataCache>,
    /// Submits metadata changes to the controller.
    pub controller: ControllerHandle,
    /// Automatic topic creation.
    pub auto_topics: AutoTopics,
    /// Sends requests to the maintenance thread.
    pub maintenance: MaintenanceHandle,
    /// The group and transaction coordinators.
    pub coordinators: Arc<Coordinators>,
    /// Fetch sessions of consumers.
    pub fetch_sessions: FetchSessions,
    /// The producer id allocator.
    pub producer_ids: ProducerIds,
    /// Threads for disk reads that must not block a reactor.
    pub readers: ThreadPool,
    /// Threads for computations that would stall a reactor's other connections.
    pub workers: ThreadPool,
    /// Wall clock.
    pub clock: Arc<dyn Clock>,
    /// The log directories.
    pub storage: Arc<Storage>,
    /// This node's identity.
    pub node: Node,
}

impl Services {
    /// The broker's settings, dynamic ones included.
    pub fn config(&self) -> Guard<Arc<BrokerConfig>> {
        self.live.config.load()
    }

    /// Returns an unused producer id.
    ///
    /// # Errors
    /// COORDINATOR_LOAD_IN_PROGRESS if a retry may succeed.
    pub async fn next_producer_id(&self) -> Result<i64, ErrorCode> {
        self.producer_ids.next(self.node.id, &self.controller).await
    }

    /// The cluster's metadata.
    pub fn image(&self) -> Guard<Arc<Published>> {
        self.live.image.load()
    }
}

/// State that changes while requests run. Each request loads one snapshot.
pub struct MetadataCache {
    /// The cluster's metadata.
    pub image: ArcSwap<Published>,
    /// The broker's settings.
    pub config: ArcSwap<BrokerConfig>,
    /// The quorum state.
    pub voting: ArcSwap<Voting>,
}

/// The quorum state that is in the Raft log but not in the metadata image.
#[derive(Debug, Clone, Default)]
pub struct Voting {
    /// Level of `kraft.version`.
    pub kraft_version: i16,
    /// The quorum's voters.
    pub voters: VoterSet,
}

impl Voting {
    /// The current quorum state of a metadata log.
    pub fn of(log: &MetadataLog) -> Self {
        Self { kraft_version: log.kraft_version(), voters: log.voters().clone() }
    }
}

/// Identity of this node.
pub struct Node {
    /// `node.id`.
    pub id: i32,
    /// The cluster's id.
    pub cluster_id: String,
}
