//! The order in which a node's parts start and stop.
//!
//! Startup: bind the listeners (first, so that a port conflict changes nothing), check and lock the directories, open the
//! metadata log, join the quorum, wait for the committed metadata, start the broker. Shutdown: stop the broker, leave the
//! quorum, close the logs and write the clean-shutdown markers. A controller-only node has only the steps of the
//! quorum.

use std::future::pending;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;

use futures_util::future::LocalBoxFuture;
use milena_audit::AuditLog;
use milena_broker::{Broker, BrokerError, BrokerSetup, StoppedBroker, net_config};
use milena_config::BrokerConfig;
use milena_log::LogDirectory;
use milena_metadata::Update;
use milena_net::BoundServer;
use milena_quorum::{MetadataLog, MetadataLogOptions, clear_rollback_mark, has_rollback_mark, set_rollback_mark};
use milena_registry::{SchemasTopic, Store};
use milena_replica::reserve::Reserve;
use milena_replica::storage::{OpenReport, Storage};
use milena_runtime::{Env, Fatal, Task, block_on};
use milena_types::{BrokerId, Offset};
use tokio::sync::mpsc;

use crate::controller_apis::{ControllerListener, InProcess};
use crate::error::NodeError;
use crate::monitor::Monitor;
use crate::quorum::{FormerCluster, metadata_options};
use crate::quorum_member::QuorumMember;
use crate::registry::{self, RegistryAccess, Validation};
use crate::transport::ActiveController;
use crate::{directories, supported};

/// A running node.
pub struct Node {
    broker: Option<Broker>,
    stopped_broker: Result<Option<StoppedBroker>, BrokerError>,
    registry: Option<Arc<Store>>,
    member: QuorumMember,
    /// The lock of a controller-only node, and the task for its reserve. A broker keeps its directories itself.
    _metadata_dir: Option<(LogDirectory, Task)>,
    env: Env,
    node_id: BrokerId,
    report: StartReport,
}

/// A summary of startup.
#[derive(Debug, Clone)]
pub struct StartReport {
    /// The output of formatting the directories.
    pub formatted: Vec<String>,
    /// The partitions that were found.
    pub found: OpenReport,
    /// Whether the last shutdown was clean.
    pub clean: bool,
}

impl Node {
    /// Starts a node. With `may_format`, the missing and empty log directories of a controller are formatted as a quorum
    /// of one.
    ///
    /// # Errors
    /// [`NodeError`]. Nothing was changed when the configuration, a listener or the directories are at fault.
    pub async fn start(config: BrokerConfig, env: Env, may_format: bool) -> Result<Self, NodeError> {
        let monitor = Monitor::new(&config);
        Self::start_unless(config, env, &monitor, may_format, Box::pin(pending())).await
    }

    /// [`start`](Self::start) with a monitor. `interrupt` ends the start while it waits for other nodes.
    ///
    /// # Errors
    /// As `start`, and [`BrokerError::Interrupted`].
    pub fn start_unless<'a>(
        config: BrokerConfig,
        env: Env,
        monitor: &Monitor,
        may_format: bool,
        interrupt: LocalBoxFuture<'a, ()>,
    ) -> LocalBoxFuture<'a, Result<Self, NodeError>> {
        // The futures are boxed, so that the startup is compiled once for all callers.
        Box::pin(Self::start_parts(config, monitor.attach(env), monitor.clone(), may_format, interrupt))
    }

    async fn start_parts(
        config: BrokerConfig,
        env: Env,
        monitor: Monitor,
        may_format: bool,
        interrupt: impl Future<Output = ()>,
    ) -> Result<Self, NodeError> {
        let env = env.with_security(supported::check_supported(&config)?);
        if !config.is_broker() {
            return Self::start_controller(config, env, &monitor, may_format).await;
        }
        let node_id = config.node_id();
        let bound = BoundServer::bind(net_config(&config), &env)?;
        let listener = ControllerListener::bind(&config, &env);
        let (mut directories, formatted) = directories::prepare(&env, &config, may_format && config.is_controller())?;
        let env = env.with_cluster_id(&directories.cluster_id);
        let options = metadata_options(&env, &config, &directories);
        let usable = directories::in_order(&config, &mut directories);
        let storage = Arc::new(Storage::lock(&env, node_id, usable, &options.metadata_dir)?);
        // Run the steps that fail without side effects first.
        let metadata_dir = options.metadata_dir.clone();
        let log = open_metadata(&env, options, &storage).inspect_err(|_| storage.unlock())?;
        let is_alone = log.is_only_voter();
        let listener = check_reachable(&config, &env, listener, is_alone).inspect_err(|_| storage.unlock())?;
        if is_alone && log.image().cluster().brokers().all(|broker| broker.id == node_id) {
            // Clients have no other broker to turn to.
            bound.listeners().listen().inspect_err(|_| storage.unlock())?;
        }
        let mut interrupt = pin!(async { if is_alone { pending().await } else { interrupt.await } });

        let cluster_id = directories.cluster_id;
        let (member, mut updates) = QuorumMember::start(&env, &config, log, &cluster_id, listener).await?;
        monitor.quorum.set(member.quorum.metrics.clone());
        let confluent_group = config.milena_registry_confluent_group_id().unwrap_or_default();
        let registry = Store::new(&env, node_id, &cluster_id, confluent_group);
        let start_broker = async {
            let Update { loaded, kraft_version } =
                first_image(&env, &config, &member, &mut updates, &mut interrupt).await?;
            let is_rolled_back = has_rollback_mark(&**env.disk(), &metadata_dir)?;
            storage.take_clean_markers();
            env.fatal().check()?;
            let local = InProcess::new(&member.apis);
            let setup = BrokerSetup {
                transport: Arc::new(ActiveController::new(&env, &config, member.quorum.leader(), local)),
                storage: Arc::clone(&storage),
                policies: member.quorum.policies(),
                schemas: Some(Validation::new(&registry, &env)),
                image: loaded.image,
                kraft_version,
                updates,
                progress: member.quorum.progress(),
                monitor: monitor.broker.clone(),
                path_warnings: Arc::clone(&monitor.path_warnings),
                is_rolled_back,
                config,
                cluster_id,
                incarnation_id: member.incarnation_id,
                bound,
            };
            let broker = Broker::start(setup, interrupt).await?;
            if is_rolled_back {
                // A mark that stays is only reported again.
                _ = clear_rollback_mark(&**env.disk(), &metadata_dir);
            }
            Ok(broker)
        };
        match start_broker.await {
            Ok(broker) => {
                let has_members = Box::new(broker.member_check());
                registry.attach(SchemasTopic::new(broker.schemas_log(), broker.controller(), has_members));
                let clean = storage.clean_shutdown_epoch().is_some();
                let report = StartReport { formatted, found: broker.opened(), clean };
                Ok(Self {
                    broker: Some(broker),
                    stopped_broker: Ok(None),
                    registry: Some(registry),
                    member,
                    _metadata_dir: None,
                    env,
                    node_id,
                    report,
                })
            }
            Err(error) => {
                // The broker's error is the one to report.
                _ = member.stop().await;
                Err(error)
            }
        }
    }

    async fn start_controller(
        config: BrokerConfig,
        env: Env,
        monitor: &Monitor,
        may_format: bool,
    ) -> Result<Self, NodeError> {
        let listener = ControllerListener::bind(&config, &env)?;
        let (directories, formatted) = directories::prepare(&env, &config, may_format)?;
        let env = env.with_cluster_id(&directories.cluster_id);
        let options = metadata_options(&env, &config, &directories);
        let metadata_dir = LogDirectory::open(Arc::clone(env.disk()), &options.metadata_dir)?;
        let reserve = Reserve::new(&env, &options.metadata_dir);
        let log = MetadataLog::open(reserve.clone().into_disk(), options, env.now_ms())?;
        let keeper = directories::keep_reserve(&env, reserve, config.milena_log_min_free_bytes())
            .map_err(BrokerError::Thread)?;
        let (member, _) = QuorumMember::start(&env, &config, log, &directories.cluster_id, Some(listener)).await?;
        monitor.quorum.set(member.quorum.metrics.clone());
        let report = StartReport { formatted, found: OpenReport::default(), clean: true };
        Ok(Self {
            broker: None,
            stopped_broker: Ok(None),
            registry: None,
            member,
            _metadata_dir: Some((metadata_dir, keeper)),
            env,
            node_id: config.node_id(),
            report,
        })
    }

    /// [`start`](Self::start) on real threads, for callers that are not async.
    ///
    /// # Errors
    /// As `start`.
    pub fn start_blocking(config: BrokerConfig, may_format: bool) -> Result<Self, NodeError> {
        block_on(|| Self::start(config, Env::real(), may_format))
    }

    /// Names and addresses that clients connect to. Those of a controller-only node are its controller listeners.
    pub fn addresses(&self) -> impl Iterator<Item = (&str, SocketAddr)> {
        let controller = self.member.addresses().filter(|_| self.broker.is_none());
        self.broker.iter().flat_map(Broker::addresses).chain(controller)
    }

    /// The schema registry, unless the node is only a controller.
    pub fn registry(&self) -> Option<Arc<Store>> {
        self.registry.clone()
    }

    /// Loads the schema registry, and returns its HTTP API. The caller must check `Host` and `Origin`.
    pub fn registry_handler(&self, access: RegistryAccess) -> Option<milena_http::Handler> {
        Some(registry::handler(self.registry()?, access, self.member.quorum.policies(), &self.env))
    }

    /// The audit log, unless it is off.
    pub fn audit_log(&self) -> Option<Arc<AuditLog>> {
        self.member.quorum.policies().audit.clone()
    }

    /// `node.id`.
    pub fn node_id(&self) -> BrokerId {
        self.node_id
    }

    /// The summary of startup.
    pub fn report(&self) -> &StartReport {
        &self.report
    }

    /// Waits for a fatal error, which may never occur.
    pub fn failed(&self) -> impl Future<Output = Fatal> + use<> {
        self.env.fatal().wait()
    }

    /// The cluster that this node may have belonged to before it lost its disk.
    pub fn former_cluster(&self) -> Arc<FormerCluster> {
        Arc::clone(&self.member.quorum.former_cluster)
    }

    /// Stops the broker while the controller goes on, so that a cluster can stop all its brokers before it loses its
    /// quorum. [`stop`](Self::stop) must follow, and returns any error.
    pub async fn stop_broker(&mut self) {
        if let Some(broker) = self.broker.take() {
            self.stopped_broker = broker.stop().await.map(Some);
        }
        // Validation needs it for as long as the broker serves.
        if let Some(registry) = self.registry.take() {
            registry.stop().await;
        }
    }

    /// Stops as if the process were killed: no other node is notified, and the next start runs recovery.
    pub async fn kill(self) {
        self.member.kill().await;
        if let Some(registry) = self.registry {
            registry.stop().await;
        }
        if let Some(broker) = self.broker {
            broker.kill().await;
        }
    }

    /// Stops serving, then leaves the directories as Kafka's clean shutdown does.
    ///
    /// # Errors
    /// When a write fails or an essential thread has panicked. The next start then runs recovery.
    pub async fn stop(mut self) -> Result<(), NodeError> {
        self.stop_broker().await;
        let controller = self.member.stop().await;
        let broker = self.stopped_broker?;
        controller?;
        if let Err(panic @ Fatal::Panic { .. }) = self.env.fatal().check() {
            return Err(panic.into());
        }
        Ok(broker.map_or(Ok(()), StoppedBroker::close)?)
    }

    /// [`stop`](Self::stop), for callers that are not async.
    ///
    /// # Errors
    /// As `stop`.
    pub fn stop_blocking(self) -> Result<(), NodeError> {
        block_on(|| self.stop())
    }
}

/// Checks that a node with the broker role can work with other nodes. The only voter also runs without them.
fn check_reachable(
    config: &BrokerConfig,
    env: &Env,
    listener: Result<ControllerListener, NodeError>,
    is_alone: bool,
) -> Result<Option<ControllerListener>, NodeError> {
    match supported::check_cluster_security(env.security()) {
        Err(error) if is_alone => tracing::warn!(%error, "other nodes cannot use this listener"),
        checked => checked?,
    }
    match listener {
        Err(error) if config.is_controller() && !is_alone => Err(error),
        Err(NodeError::Net(error)) => {
            tracing::warn!(%error, "the controller listener is closed, so no other node can join");
            Ok(None)
        }
        listener => Ok(listener.ok()),
    }
}

/// Opens the metadata log. Fails if it was lost and no other node has it, so that the existing partitions are not set
/// aside as strays.
fn open_metadata(env: &Env, options: MetadataLogOptions, storage: &Storage) -> Result<MetadataLog, NodeError> {
    env.fatal().check()?;
    let partition = storage.scan_log_dirs()?;
    let has_partitions = partition.is_some();
    if let Some(partition) = partition
        && milena_quorum::starts_without_metadata(&**env.disk(), &options)?
    {
        return Err(NodeError::MetadataLost { dir: options.metadata_dir, partition });
    }
    let log = MetadataLog::open(Reserve::new(env, &options.metadata_dir).into_disk(), options, env.now_ms())?;
    if has_partitions && log.end_offset() == Offset::ZERO {
        // Nothing is left that would show a rollback.
        set_rollback_mark(&**env.disk(), log.metadata_dir())?;
    }
    Ok(log)
}

/// Waits until the node has caught up with the quorum. It gives up when no fetch has succeeded for as long as Kafka
/// allows for the registration.
async fn first_image(
    env: &Env,
    config: &BrokerConfig,
    member: &QuorumMember,
    updates: &mut mpsc::Receiver<Update>,
    interrupt: impl Future<Output = ()>,
) -> Result<Update, NodeError> {
    let timeout = config.initial_broker_registration_timeout();
    let leader = member.quorum.leader();
    tokio::select! {
        biased;
        fatal = env.fatal().wait() => Err(fatal.into()),
        Some(update) = updates.recv() => Ok(update),
        () = interrupt => Err(BrokerError::Interrupted.into()),
        () = leader.silent_for(timeout) => Err(NodeError::NoQuorum { timeout }),
    }
}
