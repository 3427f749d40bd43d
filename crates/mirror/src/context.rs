//! What one thread of a mirror works with: the broker, the mirror's settings, and a client of the source.

use std::cell::RefCell;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use milena_client::{Client, Environment};
use milena_config::mirror::{Mirror, check_client, key};
use milena_config::{BrokerConfig, ConfigError, properties, providers};
use milena_io::Rng;
use milena_protocol::messages::MetadataRequest;
use milena_protocol::messages::metadata_request::MetadataRequestTopic;
use milena_rpc::RpcError;
use milena_security::SecuredListener;
use tokio::time::Instant;

use crate::host::Host;
use crate::status::Status;

/// How often the client's file is read again.
pub(crate) const RELOAD_INTERVAL: Duration = Duration::from_secs(5);
/// A call to the source fails after this time, so that its problem is reported and a half-open connection is replaced.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

type Properties = Vec<(String, String)>;

/// Why the source cannot be read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SourceError {
    #[error(transparent)]
    Client(#[from] milena_client::Error),
    #[error(transparent)]
    Rpc(#[from] RpcError),
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error("cannot use {path}: {source}")]
    File { path: String, source: Box<dyn std::error::Error + Send + Sync> },
    #[error("the address leads to the cluster {found:?}, but the source is {expected:?}")]
    OtherCluster { found: String, expected: String },
    #[error("another broker of the source does not list this partition's leader")]
    Unlisted,
}

/// A client's connections belong to one runtime, so each thread has a context of its own.
pub(crate) struct Context {
    pub host: Arc<Host>,
    pub name: String,
    pub status: Arc<Status>,
    cached: RefCell<Option<CachedClient>>,
}

struct CachedClient {
    client: Client,
    properties: Properties,
    mirror: Arc<Mirror>,
    loaded: Instant,
    /// The client's stores, for the node's report on its certificates.
    stores: Option<Arc<SecuredListener>>,
}

impl Context {
    pub(crate) fn new(host: Arc<Host>, status: Arc<Status>) -> Self {
        Self { host, name: status.mirror().name.clone(), status, cached: RefCell::default() }
    }

    /// The current settings.
    pub(crate) fn mirror(&self) -> Arc<Mirror> {
        self.status.mirror()
    }

    /// Checks the cluster id of a Metadata response. After a mismatch, the next client bootstraps again.
    pub(crate) fn check_cluster(&self, found: Option<&str>) -> Result<(), SourceError> {
        let found = found.unwrap_or_default();
        let expected = &self.mirror().cluster_id;
        if found == expected {
            return Ok(());
        }
        self.cached.take();
        Err(SourceError::OtherCluster { found: found.chars().take(100).collect(), expected: expected.clone() })
    }

    /// A client with the current properties. It may lead to any cluster.
    pub(crate) fn client(&self) -> Result<Client, SourceError> {
        let mirror = self.mirror();
        let mut cached = self.cached.borrow_mut();
        let is_fresh = |it: &&CachedClient| Arc::ptr_eq(&it.mirror, &mirror) && it.loaded.elapsed() < RELOAD_INTERVAL;
        if let Some(cached) = cached.as_ref().filter(is_fresh) {
            return Ok(cached.client.clone());
        }
        let properties = match configured_properties(&self.host.metadata.config(), &self.name)? {
            Some(properties) => properties,
            None => {
                // A Kafka controller stores any keys.
                check_client(&mirror.client)?;
                let addresses = match &*mirror.source_brokers {
                    "" => mirror.bootstrap_servers.clone(),
                    brokers => format!("{},{brokers}", mirror.bootstrap_servers),
                };
                let address = (key::BOOTSTRAP_SERVERS.to_owned(), addresses);
                mirror.client.clone().into_iter().chain([address]).collect()
            }
        };
        let (client, stores) = match cached.take().filter(|cached| cached.properties == properties) {
            Some(cached) => (cached.client, cached.stores),
            None => (self.build(&properties)?, self.observe_stores(&properties)),
        };
        if let Some(stores) = &stores {
            stores.follow_files();
        }
        *cached = Some(CachedClient { client: client.clone(), properties, mirror, loaded: Instant::now(), stores });
        Ok(client)
    }

    fn observe_stores(&self, properties: &Properties) -> Option<Arc<SecuredListener>> {
        self.host.env.security().observe(&format!("mirror {}", self.name), false, &properties.iter().cloned().collect())
    }

    fn build(&self, properties: &Properties) -> Result<Client, milena_client::Error> {
        let env = &self.host.env;
        let clock = Arc::clone(env.clock());
        let mut environment = Environment::default().wall_clock(move || clock.now_ms()).seed(env.rng().next_u64());
        // A client with a connector would ignore its socket and DNS settings.
        if env.network().is_some() {
            environment = environment.node_connector(env.connector());
        }
        let builder = Client::builder()
            .client_id(format!("milena-mirror-{}", self.name))
            .default_api_timeout(CALL_TIMEOUT)
            .request_timeout(CALL_TIMEOUT);
        builder.properties(properties.iter().cloned())?.build_with(environment)
    }
}

/// The properties in the file that the broker's own settings name. They replace all of the mirror's, also the address, so
/// that no request can send these secrets elsewhere.
pub(crate) fn configured_properties(config: &BrokerConfig, name: &str) -> Result<Option<Properties>, SourceError> {
    let Some(path) = config.statics().get(&Mirror::key(name, key::CLIENT_CONFIG)) else { return Ok(None) };
    let unusable = |source| SourceError::File { path: path.clone(), source };
    let read = properties::read(Path::new(path.trim())).map_err(|error| unusable(error.into()))?;
    let mut properties = read.into_iter().map(|property| (property.name, property.value)).collect();
    providers::resolve_all(&mut properties).map_err(|error| unusable(error.into()))?;
    Ok(Some(properties))
}

/// A request that creates none of its topics.
pub(crate) fn metadata_request<'a>(topics: impl IntoIterator<Item = &'a str>) -> MetadataRequest<'a> {
    let topics = topics.into_iter().map(|name| MetadataRequestTopic { name: Some(name.into()), ..Default::default() });
    MetadataRequest { topics: Some(topics.collect()), allow_auto_topic_creation: false, ..Default::default() }
}
