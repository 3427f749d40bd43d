//! The components that nearly every part of a broker uses.

use std::sync::Arc;

use milena_peers::controller_channel::ControllerChannel;
use milena_peers::metadata_cache::MetadataCache;
use milena_replica::replicas::Replicas;
use milena_replica::storage::Storage;
use milena_runtime::Env;

use crate::failover::Failover;

/// They exist before the broker registers, and have no task that a shutdown must stop first.
#[derive(Clone)]
pub(crate) struct BrokerCore {
    pub env: Env,
    pub storage: Arc<Storage>,
    pub replicas: Arc<Replicas>,
    pub metadata: Arc<MetadataCache>,
    pub channel: Arc<ControllerChannel>,
    pub failover: Arc<Failover>,
}
