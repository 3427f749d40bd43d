//! The client handle and the state that all parts of a client share.

mod any_broker;
mod overdue;
mod questions;
mod scope;
mod watchdog;

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use milena_protocol::messages::metadata_request::MetadataRequestTopic;
use milena_protocol::messages::{DescribeClusterRequest, MetadataRequest, MetadataResponse};
use milena_protocol::{ErrorCode, Request};
use milena_rpc::{Peer, SecuredConnector, TcpConnector};
use tokio::time::Instant;

use crate::abort_on_drop::AbortOnDrop;
use crate::call::{Call, Target};
use crate::config::{ClientBuilder, ClientConfig};
use crate::connection::Connection;
use crate::connections::{Connections, Node};
use crate::consumer::ConsumerBuilder;
use crate::coordinators::{self, CoordinatorKind, Coordinators};
use crate::environment::Environment;
use crate::error::{Error, check};
use crate::metadata::{Broker, LeaderHint, Metadata, Topic};
use crate::producer::ProducerBuilder;
pub(crate) use overdue::Role;
pub(crate) use watchdog::Watchdog;

/// First version of Metadata in which the client controls automatic topic creation.
const METADATA_FROM: i16 = 4;

/// First version of DescribeCluster that controllers support.
const DESCRIBE_CONTROLLERS_FROM: i16 = 1;

/// A handle to a cluster, with its connections and cached metadata. Cheap to clone; clones share all state.
///
/// Connections open on demand and close when the last handle is dropped. [`close`](Self::close) also waits for them to
/// close.
#[derive(Debug, Clone)]
pub struct Client(Arc<Inner>, Option<Arc<scope::Scope>>);

#[derive(Debug)]
struct Inner {
    config: Arc<ClientConfig>,
    environment: Arc<Environment>,
    connections: Connections,
    metadata: ArcSwap<Metadata>,
    /// Held during a metadata refresh, so that concurrent callers wait for its result.
    refresh_lock: tokio::sync::Mutex<()>,
    coordinators: Coordinators,
    questions: questions::Questions,
}

/// The topics to include in a Metadata request.
#[derive(Debug, Clone)]
enum TopicSelection {
    None,
    All,
    Named { names: Vec<Arc<str>>, create: bool },
}

impl Client {
    /// Returns a builder for a new client.
    pub fn builder() -> ClientBuilder {
        ClientBuilder::default()
    }

    pub(crate) fn new(config: ClientConfig, environment: Environment) -> Self {
        Self::from_shared(Arc::new(config), Arc::new(environment))
    }

    fn from_shared(config: Arc<ClientConfig>, environment: Arc<Environment>) -> Self {
        let inner = Inner {
            connections: Connections::new(Arc::clone(&config), Arc::clone(&environment)),
            config,
            environment,
            metadata: ArcSwap::default(),
            refresh_lock: tokio::sync::Mutex::default(),
            coordinators: Coordinators::default(),
            questions: questions::Questions::default(),
        };
        Self(Arc::new(inner), None)
    }

    /// Prepares a request to `target`. Retriable errors are retried until the call times out.
    pub fn call<'a, R: Request>(&'a self, target: Target<'a>, request: &'a R) -> Call<'a, R> {
        Call::new(self, target, request)
    }

    /// Returns a builder for a producer that shares this client's connections.
    pub fn producer(&self) -> ProducerBuilder {
        ProducerBuilder::new(self.clone())
    }

    /// Returns a builder for a consumer of this client's cluster.
    pub fn consumer(&self) -> ConsumerBuilder {
        ConsumerBuilder::new(self.clone())
    }

    /// Returns the cached metadata without sending a request.
    pub fn known(&self) -> Arc<Metadata> {
        self.0.metadata.load_full()
    }

    /// The cluster's brokers and controller, no older than `metadata.max.age.ms`.
    ///
    /// # Errors
    /// When no broker responds.
    pub async fn cluster(&self) -> Result<Arc<Metadata>, Error> {
        let known = self.known();
        let oldest = self.oldest();
        if is_fresh(&known, oldest) {
            return Ok(known);
        }
        self.refresh(TopicSelection::None, Box::new(move |metadata| is_fresh(metadata, oldest))).await
    }

    /// Fetches fresh metadata for the cluster and all its topics.
    ///
    /// # Errors
    /// When no broker responds.
    pub async fn all_topics(&self) -> Result<Arc<Metadata>, Error> {
        self.refresh(TopicSelection::All, Box::new(|_| false)).await
    }

    /// Returns a topic's metadata, refreshed if it is older than `metadata.max.age.ms` or known to be stale. With
    /// `create`, a missing topic is created if the cluster allows automatic creation.
    ///
    /// # Errors
    /// The topic's error code, such as `UNKNOWN_TOPIC_OR_PARTITION`, or when no broker responds. Errors are not
    /// retried.
    pub async fn topic(&self, name: &str, create: bool) -> Result<Arc<Topic>, Error> {
        let oldest = self.oldest();
        let topic_name: Arc<str> = name.into();
        let fresh = {
            let topic_name = Arc::clone(&topic_name);
            move |metadata: &Metadata| metadata.topic(&topic_name).is_some_and(|topic| topic.is_fresh(oldest))
        };
        if !fresh(&self.known()) {
            let mut names = vec![Arc::clone(&topic_name)];
            // If any topic is stale, refresh the topics in use with the same request.
            let stale = self.known().topics().any(|topic| !topic.is_fresh(oldest));
            if stale {
                names.extend(self.known().used_topics().into_iter().filter(|other| &**other != name));
            }
            let refreshed = self.refresh(TopicSelection::Named { names, create: false }, Box::new(fresh.clone())).await;
            let is_missing = |error: &Error| error.code() == Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
            match refreshed {
                // Create only this topic: the others may be missing because they were deleted.
                Err(error) if create && is_missing(&error) => {
                    self.refresh(TopicSelection::Named { names: vec![topic_name], create }, Box::new(fresh)).await?;
                }
                other => drop(other?),
            }
        }
        self.known().topic(name).cloned().ok_or_else(|| ErrorCode::UNKNOWN_TOPIC_OR_PARTITION.into())
    }

    /// Returns a connection to `target`, and opens one if needed.
    ///
    /// # Errors
    /// When the target cannot be resolved to a broker, or connecting fails. Errors are not retried.
    pub async fn connection(&self, target: Target<'_>) -> Result<Connection, Error> {
        let Some(broker) = self.route(target).await? else { return self.any().await };
        self.unless_replaced(Node::Broker(broker.id), || target.role(), Duration::ZERO, self.connection_to(&broker))
            .await
    }

    /// For Milena's tools: the user name and the mechanism of a login with PLAIN or SCRAM.
    #[doc(hidden)]
    pub fn password_login(&self) -> Option<(&str, &'static str)> {
        let login = self.environment().security.login.as_ref()?;
        Some((login.user_and_password()?.0, login.mechanism.name()))
    }

    /// For Milena's mirrors: a connection of the caller's own, with this client's login and limits.
    #[doc(hidden)]
    pub fn peer(&self) -> Peer {
        let config = self.config();
        let tcp = TcpConnector { send_buffer: config.send_buffer, receive_buffer: config.receive_buffer };
        let inner = self.environment().connector.clone().unwrap_or_else(|| Arc::new(tcp));
        let security = self.environment().security.clone();
        let connector = Arc::new(SecuredConnector { inner, security: move || Ok(security.clone()) });
        Peer::new(connector, config.client_id.clone(), config.request_timeout)
            .with_max_response(config.max_response)
            .with_older_versions()
    }

    pub(crate) async fn connection_to(&self, broker: &Broker) -> Result<Connection, Error> {
        self.0.connections.get(Node::Broker(broker.id), &broker.host, broker.port).await
    }

    /// Resolves `target` to a broker; `None` if any broker will do.
    pub(crate) async fn route(&self, target: Target<'_>) -> Result<Option<Arc<Broker>>, Error> {
        self.check_open()?;
        let (id, missing) = match target {
            Target::Any if !self.0.config.controllers => return Ok(None),
            Target::Coordinator(kind, key) => return self.coordinator(kind, key).await.map(Some),
            // With `bootstrap.controllers`, only the active controller handles requests.
            Target::Any | Target::Controller => match self.cluster().await?.controller {
                // In KRaft, every broker forwards.
                Some(id) if self.skips(id) => return Ok(None),
                controller => (controller, ErrorCode::NOT_CONTROLLER),
            },
            Target::Broker(id) => (Some(id), ErrorCode::BROKER_NOT_AVAILABLE),
            Target::Leader(topic, partition) => {
                let topic = self.topic(topic, false).await?;
                let partition = topic.partition(partition).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
                (partition.leader, ErrorCode::LEADER_NOT_AVAILABLE)
            }
        };
        Ok(Some(self.broker(id.ok_or(missing)?).await?.ok_or(missing)?))
    }

    /// Closes the connections of all clones of this handle and waits for their tasks. Waits up to `grace_period` for
    /// in-flight responses, then aborts the remaining tasks.
    pub async fn close(&self, grace_period: Duration) {
        self.0.connections.close(grace_period).await;
    }

    pub(crate) fn config(&self) -> &ClientConfig {
        &self.0.config
    }

    pub(crate) fn environment(&self) -> &Environment {
        &self.0.environment
    }

    /// The retry backoff after `failures` consecutive failures.
    pub(crate) fn retry_delay(&self, failures: u32) -> Duration {
        self.0.config.retry_backoff.after(failures, &mut self.0.environment.fork_rng())
    }

    /// Invalidates the cached metadata, coordinator or connections that may have caused `error` at `target`.
    pub(crate) fn handle_error(&self, target: Target<'_>, error: &Error) {
        let lost = error.is_connection_error();
        let code = error.code();
        if code == Some(ErrorCode::REBOOTSTRAP_REQUIRED) {
            return self.rebootstrap();
        }
        if target == Target::Any && matches!(error, Error::Timeout { .. }) {
            // The unresponsive broker may have a second connection, under a bootstrap address.
            self.0.connections.release(|_| true);
        }
        match target {
            Target::Coordinator(kind, key) => {
                let codes = [ErrorCode::NOT_COORDINATOR, ErrorCode::COORDINATOR_NOT_AVAILABLE];
                if lost || code.is_some_and(|code| codes.contains(&code)) {
                    self.0.coordinators.forget(kind, key);
                }
            }
            Target::Leader(topic, _) => {
                if let Some(topic) = self.known().topic(topic)
                    && error.is_retriable_at_new_leader()
                {
                    topic.expire();
                }
            }
            Target::Controller | Target::Any => {
                // The quorum's own APIs reject with the second code.
                let codes = [ErrorCode::NOT_CONTROLLER, ErrorCode::NOT_LEADER_OR_FOLLOWER];
                if lost || code.is_some_and(|code| codes.contains(&code)) {
                    self.expire_cluster();
                }
            }
            Target::Broker(_) if lost => self.expire_cluster(),
            Target::Broker(_) => {}
        }
    }

    /// Applies the leader hints from a response (KIP-951), and returns the resulting metadata.
    pub(crate) fn apply_leader_hints(&self, hints: &[LeaderHint], endpoints: &[Broker]) -> Arc<Metadata> {
        self.0.metadata.rcu(|known| known.with_leaders(hints, endpoints));
        self.known()
    }

    fn expire_cluster(&self) {
        self.0.metadata.rcu(|known| known.expired());
    }

    /// Metadata fetched before this instant is stale.
    pub(crate) fn oldest(&self) -> Option<Instant> {
        Instant::now().checked_sub(self.0.config.metadata_max_age)
    }

    /// The pool that all users of the client share.
    pub(crate) fn shared_connections(&self) -> &Connections {
        &self.0.connections
    }

    /// Creates a separate connection pool, whose requests do not queue behind those of other users of the client.
    pub(crate) fn dedicated_connections(&self) -> Connections {
        self.0.connections.new_pool()
    }

    /// Fails if the client is closed.
    pub(crate) fn check_open(&self) -> Result<(), Error> {
        self.0.connections.check_open()
    }

    /// Returns the connection to broker `id` from the given pool.
    pub(crate) async fn connection_of(&self, connections: &Connections, id: i32) -> Result<Connection, Error> {
        self.check_open()?;
        let broker = self.broker(id).await?.ok_or(ErrorCode::BROKER_NOT_AVAILABLE)?;
        connections.get(Node::Broker(id), &broker.host, broker.port).await
    }

    /// A broker by its id; `None` when fresh metadata does not list it.
    async fn broker(&self, id: i32) -> Result<Option<Arc<Broker>>, Error> {
        if let Some(broker) = self.cluster().await?.broker(id) {
            return Ok(Some(Arc::clone(broker)));
        }
        // The broker may have joined after the last refresh.
        self.expire_cluster();
        Ok(self.cluster().await?.broker(id).cloned())
    }

    /// Returns the coordinator of a group or transactional id, from the cache if possible. Errors are not retried.
    ///
    /// # Errors
    /// When no broker responds, or there is no coordinator yet.
    pub async fn coordinator(&self, kind: CoordinatorKind, key: &str) -> Result<Arc<Broker>, Error> {
        if let Some(broker) = self.0.coordinators.get(kind, key) {
            return Ok(broker);
        }
        let reply = self.query_any(0, |version| coordinators::request(kind, key, version)).await?;
        let broker = Arc::new(coordinators::found(&reply.decode()?, reply.version())?);
        self.0.coordinators.put(kind, key, Arc::clone(&broker));
        Ok(broker)
    }

    /// Refreshes metadata, unless a concurrent refresh has already satisfied `is_satisfied`. Runs in a task, because other
    /// callers wait for the refresh and must not depend on this future being polled. Dropping this future aborts the
    /// task.
    fn refresh(
        &self,
        selection: TopicSelection,
        is_satisfied: Box<dyn Fn(&Metadata) -> bool + Send>,
    ) -> AbortOnDrop<Arc<Metadata>> {
        let client = self.clone();
        AbortOnDrop::spawn(async move { client.refresh_locked(&selection, is_satisfied).await })
    }

    async fn refresh_locked(
        &self,
        selection: &TopicSelection,
        is_satisfied: impl Fn(&Metadata) -> bool,
    ) -> Result<Arc<Metadata>, Error> {
        let _guard = self.0.refresh_lock.lock().await;
        let known = self.known();
        if is_satisfied(&known) {
            return Ok(known);
        }
        if self.0.config.controllers && matches!(selection, TopicSelection::None) {
            return self.refresh_controllers().await;
        }
        let reply = self.query_any(METADATA_FROM, |_| metadata_request(selection)).await?;
        let response = reply.decode()?;
        check(response.error_code, None).inspect_err(|error| self.handle_error(Target::Any, error))?;
        let refreshed = self.merge(&response, reply.version(), matches!(selection, TopicSelection::All));
        // The caller wants only the first topic.
        if let TopicSelection::Named { names, .. } = selection {
            let reported =
                response.topics.iter().find(|topic| topic.name.as_deref() == names.first().map(|name| &**name));
            check(reported.map_or(0, |topic| topic.error_code), None)?;
        }
        Ok(refreshed)
    }

    /// Merges a response, which may cover `all` topics, into the cache.
    fn merge(&self, response: &MetadataResponse<'_>, version: i16, all: bool) -> Arc<Metadata> {
        let keep_since = self.oldest();
        let now = Instant::now();
        // Leader hints may have arrived during the request.
        let mut merged = self.known();
        self.0.metadata.rcu(|known| {
            merged = Arc::new(known.with((response, version), all, keep_since, now));
            Arc::clone(&merged)
        });
        tracing::debug!(brokers = response.brokers.len(), topics = response.topics.len(), "refreshed metadata");
        merged
    }

    fn describe_endpoints(&self) -> DescribeClusterRequest {
        DescribeClusterRequest { endpoint_type: self.endpoint_type(), ..Default::default() }
    }

    /// Fetches the cluster's metadata from a controller.
    async fn refresh_controllers(&self) -> Result<Arc<Metadata>, Error> {
        let reply = self.query_any(DESCRIBE_CONTROLLERS_FROM, |_| self.describe_endpoints()).await?;
        let response = reply.decode()?;
        check(response.error_code, response.error_message.as_deref())?;
        let refreshed = Arc::new(Metadata::from_controllers(&response, Instant::now()));
        self.0.metadata.store(Arc::clone(&refreshed));
        Ok(refreshed)
    }

    /// The DescribeCluster endpoint type: brokers or controllers.
    pub(crate) fn endpoint_type(&self) -> i8 {
        if self.0.config.controllers { 2 } else { 1 }
    }
}

fn is_fresh(metadata: &Metadata, oldest: Option<Instant>) -> bool {
    metadata.fetched.is_some_and(|fetched| oldest.is_none_or(|oldest| fetched >= oldest))
}

fn metadata_request(selection: &TopicSelection) -> MetadataRequest<'_> {
    let (topics, create) = match selection {
        TopicSelection::None => (Some(Vec::new()), false),
        TopicSelection::All => (None, false),
        TopicSelection::Named { names, create } => {
            let topic = |name| MetadataRequestTopic { name: Some(name), ..Default::default() };
            (Some(names.iter().map(|name| topic((&**name).into())).collect()), *create)
        }
    };
    MetadataRequest { topics, allow_auto_topic_creation: create, ..Default::default() }
}
