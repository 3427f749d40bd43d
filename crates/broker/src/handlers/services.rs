//! The broker's components. No handler sees this struct: each names the ones that it uses, and gets them at startup.

use std::sync::Arc;

use milena_api::{ApiSpec, FromServices, Guarded};
use milena_mirror::Mirrors;
use milena_peers::metadata_cache::MetadataCache;
use milena_remote::manager::RemoteLogManager;
use milena_remote::relay::Relay;
use milena_replica::maintenance::Maintenance;
use milena_replica::replicas::Replicas;
use milena_replica::storage::Storage;
use milena_runtime::ThreadPool;
use milena_telemetry::Telemetry;

use crate::ages::Ages;
use crate::auto_topics::AutoTopics;
use crate::coordinators::Coordinators;
use crate::failover::Failover;
use crate::forwarder::Forwarder;
use crate::guarded::{GuardedCoordinators, GuardedEnv, GuardedMetadata, GuardedReplicas};
use crate::history::History;
use crate::isr_changes::IsrChanges;
use crate::log_progress::LogProgress;
use crate::path_warnings::PathWarnings;
use crate::publisher::PublisherHandle;
use crate::request_threads::{DirectoryReaders, ReplicaReaders, Workers};
use crate::schema_lookup::SchemaLookup;
use crate::share::ShareSessions;

/// Threads for disk reads that must not block a reactor.
#[derive(Clone)]
pub(crate) struct Readers(pub ThreadPool);

impl Guarded for Readers {}
impl Guarded for ReplicaReaders {}
impl Guarded for Workers {}

/// Reads tiered storage, if the broker has it. It needs a `Partition`, which only a guard gives out.
#[derive(Clone, Default)]
pub(crate) struct RemoteReader(pub Option<Arc<milena_remote::read::Reader>>);

impl Guarded for RemoteReader {}

impl FromServices<Services> for RemoteReader {
    fn from_services(services: &Services) -> Self {
        Self(services.remote.as_ref().map(|manager| Arc::clone(manager.reader())))
    }
}

/// The cluster's backups, if the broker has tiered storage. It gives out nothing of them.
#[derive(Clone)]
pub(crate) struct Backups(Option<Arc<RemoteLogManager>>);

impl Guarded for Backups {}

impl FromServices<Services> for Backups {
    fn from_services(services: &Services) -> Self {
        Self(services.remote.clone())
    }
}

impl Backups {
    pub(crate) fn on_records_deleted(&self) {
        self.0.iter().for_each(|remote| remote.on_records_deleted());
    }
}

/// Validates schemas. It needs the rules of a `Partition`, which only a guard gives out.
#[derive(Clone)]
pub(crate) struct Schemas(pub Option<Arc<dyn SchemaLookup>>);

impl Guarded for Schemas {}

/// Client telemetry, which needs no rights.
#[derive(Clone)]
pub(crate) struct ClientMetrics(pub Arc<Telemetry>);

impl Guarded for ClientMetrics {}

/// Writes the checkpoint files.
#[derive(Clone)]
pub(crate) struct Checkpoints(pub Maintenance);

impl Guarded for Checkpoints {}

/// A lookup of an age needs a `Partition`, which only a guard gives out.
impl Guarded for Ages {}

/// The state of fast failover has no data of any topic.
impl Guarded for Failover {}

/// The components that DescribeLogDirs reports on. The struct is not `Guarded`, so an API that authorizes per
/// resource cannot have it.
#[derive(Clone)]
pub(crate) struct Reporters {
    pub replicas: Arc<Replicas>,
    pub storage: Arc<Storage>,
    pub metadata: Arc<MetadataCache>,
    pub progress: Arc<LogProgress>,
    pub failover: Arc<Failover>,
    pub share_sessions: Arc<ShareSessions>,
    pub mirrors: Arc<Mirrors>,
    pub history: Arc<History>,
    pub path_warnings: Arc<PathWarnings>,
    /// `None` if the broker has no store.
    pub remote: Option<Arc<RemoteLogManager>>,
    /// `None` if the broker has no store.
    pub relay: Option<Arc<Relay>>,
}

impl FromServices<Services> for Reporters {
    fn from_services(services: &Services) -> Self {
        Self {
            replicas: Arc::clone(&services.replicas),
            storage: Arc::clone(&services.storage),
            metadata: Arc::clone(&services.metadata),
            progress: Arc::clone(&services.progress),
            failover: Arc::clone(&services.failover),
            share_sessions: Arc::clone(&services.share_sessions),
            mirrors: Arc::clone(&services.mirrors),
            history: Arc::clone(&services.history),
            path_warnings: Arc::clone(&services.path_warnings),
            remote: services.remote.clone(),
            relay: services.relay.clone(),
        }
    }
}

macro_rules! services {
    ($($name:ident: $type:ty,)*) => {
        pub(crate) struct Services {
            $(pub $name: $type,)*
        }

        $(impl FromServices<Services> for $type {
            fn from_services(services: &Services) -> Self {
                services.$name.clone()
            }
        })*
    };
}

services! {
    replicas: Arc<Replicas>,
    storage: Arc<Storage>,
    metadata: Arc<MetadataCache>,
    progress: Arc<LogProgress>,
    coordinators: Arc<Coordinators>,
    forwarder: Arc<Forwarder>,
    auto_topics: Arc<AutoTopics>,
    isr_changes: Arc<IsrChanges>,
    failover: Arc<Failover>,
    share_sessions: Arc<ShareSessions>,
    publisher: PublisherHandle,
    checkpoints: Checkpoints,
    guarded_replicas: GuardedReplicas,
    guarded_metadata: GuardedMetadata,
    guarded_coordinators: Arc<GuardedCoordinators>,
    readers: Readers,
    replica_readers: ReplicaReaders,
    schemas: Schemas,
    remote: Option<Arc<RemoteLogManager>>,
    relay: Option<Arc<Relay>>,
    mirrors: Arc<Mirrors>,
    ages: Arc<Ages>,
    history: Arc<History>,
    path_warnings: Arc<PathWarnings>,
    directory_readers: DirectoryReaders,
    workers: Workers,
    telemetry: ClientMetrics,
    env: GuardedEnv,
    apis: Arc<[ApiSpec]>,
}

/// Makes a struct the state of an API. It is guarded because its `new` gets only guarded components.
macro_rules! guarded_state {
    ($state:ty, $components:ty) => {
        impl milena_api::Guarded for $state where $components: milena_api::Guarded {}

        impl milena_api::FromServices<$crate::handlers::Services> for std::sync::Arc<$state> {
            fn from_services(services: &$crate::handlers::Services) -> Self {
                <$state>::new(<$components>::from_services(services))
            }
        }
    };
}

pub(super) use guarded_state;
