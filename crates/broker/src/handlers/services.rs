//! The broker's components. No handler sees this struct: each names the ones that it uses, and gets them at startup.

use std::sync::Arc;

use milena_api::{ApiSpec, FromServices, Guarded};
use milena_replica::maintenance::Maintenance;
use milena_replica::replicas::Replicas;
use milena_replica::storage::Storage;
use milena_runtime::{Env, ThreadPool};

use crate::auto_topics::AutoTopics;
use crate::coordinators::Coordinators;
use crate::forwarder::Forwarder;
use crate::guarded::{GuardedMetadata, GuardedReplicas};
use crate::isr_changes::IsrChanges;
use crate::metadata_cache::MetadataCache;
use crate::publisher::PublisherHandle;
use crate::share::ShareSessions;
use crate::telemetry::Telemetry;

/// Threads for disk reads that must not block a reactor.
#[derive(Clone)]
pub(crate) struct Readers(pub ThreadPool);

impl Guarded for Readers {}

/// Writes the checkpoint files.
#[derive(Clone)]
pub(crate) struct Checkpoints(pub Maintenance);

impl Guarded for Checkpoints {}

macro_rules! services {
    ($($name:ident: $type:ty,)*) => {
        pub(crate) struct Services {
            $(pub $name: $type,)*
            /// Threads for computations that would stall a reactor's other connections.
            pub workers: ThreadPool,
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
    coordinators: Arc<Coordinators>,
    forwarder: Arc<Forwarder>,
    auto_topics: Arc<AutoTopics>,
    isr_changes: Arc<IsrChanges>,
    share_sessions: Arc<ShareSessions>,
    publisher: PublisherHandle,
    checkpoints: Checkpoints,
    guarded_replicas: GuardedReplicas,
    guarded_metadata: GuardedMetadata,
    readers: Readers,
    telemetry: Arc<Telemetry>,
    env: Env,
    apis: Arc<[ApiSpec]>,
}
