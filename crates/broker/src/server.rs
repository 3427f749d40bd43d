//! Starts and stops a broker.
//!
//! Startup: register, catch up with the metadata, open the logs, get unfenced, serve. Shutdown: move the leaderships away,
//! stop serving, stop the background work, close the logs. The only active broker of a cluster has no successor, and
//! gives up its leaderships after it has stopped serving.

mod recovery;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use milena_api::{Dispatch, ListenerKind, Policies};
use milena_audit::{Actor, Via};
use milena_config::BrokerConfig;
use milena_log::LogError;
use milena_metadata::{Image, SCHEMAS_TOPIC, Update};
use milena_mirror::{Host, Mirrors};
use milena_net::{BoundServer, NetError, Server};
use milena_peers::controller_channel::{ControllerChannel, ControllerTransport};
use milena_peers::metadata_cache::{MetadataCache, NodeIdentity, Published};
use milena_peers::producer_ids::ProducerIds;
use milena_peers::single_partition::SinglePartition;
use milena_peers::topic_client::{Route, TopicClient};
use milena_protocol::{ErrorCode, Uuid};
use milena_remote::settings::SettingsError;
use milena_remote::tiering::Tiering;
use milena_replica::cleaner::LogCleaner;
use milena_replica::fetcher::Fetchers;
use milena_replica::maintenance::Maintenance;
use milena_replica::replicas::Replicas;
use milena_replica::storage::{OpenReport, Storage};
use milena_runtime::{Env, Fatal, Task, ThreadPool};
use milena_telemetry::Telemetry;
use milena_types::BrokerEpoch;
use tokio::sync::mpsc;

use crate::auto_topics::AutoTopics;
use crate::coordinators::Coordinators;
use crate::failover::Failover;
use crate::forwarder::Forwarder;
use crate::guarded::{GuardedCoordinators, GuardedEnv, GuardedMetadata, GuardedReplicas};
use crate::handlers::{self, Checkpoints, ClientMetrics, Readers, Schemas, Services};
use crate::history::History;
use crate::isr_changes::IsrChanges;
use crate::lifecycle::{LifecycleDriver, LifecycleHandle, Registration, Rollback, explain};
use crate::listeners::Listeners;
use crate::log_progress::LogProgress;
use crate::monitor::{BrokerMonitor, BrokerState};
use crate::publisher::{Publisher, PublisherHandle, PublisherQueue, RecoveredLeaders};
use crate::remote_batches::remote_batches;
use crate::request_threads::RequestThreads;
use crate::schema_lookup::SchemaLookup;
use crate::share::{ShareContext, ShareSessions};
use crate::withdrawal::Withdrawal;

/// How long shutdown waits for in-flight requests.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);
/// The same without a quorum. The requests that are still open then mostly wait for nodes that are gone.
const NO_MAJORITY_STOP_TIMEOUT: Duration = Duration::from_millis(500);

/// What a broker is started with.
pub struct BrokerSetup {
    /// The static configuration.
    pub config: BrokerConfig,
    /// The cluster id in the log directories.
    pub cluster_id: String,
    /// Random id of the process.
    pub incarnation_id: Uuid,
    /// The bound sockets.
    pub bound: BoundServer,
    /// The locked and scanned log directories.
    pub storage: Arc<Storage>,
    /// The transport to the controller.
    pub transport: Arc<dyn ControllerTransport>,
    /// The node's ACLs and quotas.
    pub policies: Arc<Policies>,
    /// The schema registry. Without it, topics with schema validation take no records.
    pub schemas: Option<Arc<dyn SchemaLookup>>,
    /// The committed metadata so far.
    pub image: Image,
    /// Whether `image` may lack metadata that was committed in the last run.
    pub is_rolled_back: bool,
    /// The level of `kraft.version` that goes with `image`.
    pub kraft_version: i16,
    /// The committed changes from there on.
    pub updates: mpsc::Receiver<Update>,
    /// The state of the metadata log, which may be ahead of `updates`.
    pub progress: Arc<LogProgress>,
}

/// Why a broker fails to start or to shut down cleanly.
#[derive(Debug, thiserror::Error)]
pub enum BrokerError {
    /// The controller rejected the broker's registration or heartbeat.
    #[error("the broker can't {step}: {}", explain(*error))]
    Controller {
        /// What the broker was trying to do.
        step: &'static str,
        /// The controller's error code.
        error: ErrorCode,
    },
    /// The caller ended the start.
    #[error("the start was interrupted")]
    Interrupted,
    /// The reactors can't be started.
    #[error(transparent)]
    Net(#[from] NetError),
    /// A partition or a log directory's own files can't be used.
    #[error(transparent)]
    Log(#[from] LogError),
    /// The object store can't be set up.
    #[error(transparent)]
    RemoteStorage(#[from] SettingsError),
    /// The node has failed.
    #[error(transparent)]
    Fatal(#[from] Fatal),
    /// A thread can't be started.
    #[error("cannot start a thread: {0}")]
    Thread(#[from] io::Error),
}

/// A running broker.
pub struct Broker {
    server: Server,
    components: Components,
    opened: OpenReport,
}

/// A broker that has stopped serving, and whose logs are still open.
pub struct StoppedBroker {
    storage: Arc<Storage>,
    replicas: Arc<Replicas>,
    epoch: BrokerEpoch,
}

/// Everything but the reactors. Startup fills it step by step, so that a failure can stop what runs.
struct Components {
    env: Env,
    storage: Arc<Storage>,
    replicas: Arc<Replicas>,
    metadata: Arc<MetadataCache>,
    channel: Arc<ControllerChannel>,
    lifecycle: LifecycleHandle,
    failover: Arc<Failover>,
    coordinators: Arc<Coordinators>,
    schemas: Schemas,
    readers: ThreadPool,
    threads: RequestThreads,
    fetchers: Arc<Fetchers>,
    mirrors: Arc<Mirrors>,
    cleaner: Option<LogCleaner>,
    producer_ids: ProducerIds,
    tiering: Option<Tiering>,
    monitor: Arc<BrokerMonitor>,
    /// Whether the logs may have been opened.
    has_logs: bool,
    /// The tasks that write to logs.
    log_tasks: Vec<Task>,
    /// The `lifecycle` and `metadata` threads, which the controlled shutdown needs.
    cluster_tasks: Vec<Task>,
}

/// The parts of the `metadata` thread that exist before it does.
struct Pending {
    updates: mpsc::Receiver<Update>,
    handle: PublisherHandle,
    queue: PublisherQueue,
    recovered: RecoveredLeaders,
    listeners: Listeners,
    rollback: Arc<Rollback>,
}

/// The replica fetchers, whose requests carry the epoch of the broker's current registration.
fn fetchers(
    storage: &Arc<Storage>,
    replicas: &Arc<Replicas>,
    metadata: &MetadataCache,
    channel: &Arc<ControllerChannel>,
) -> Arc<Fetchers> {
    let config = Arc::clone(metadata.live_config());
    let channel = Arc::clone(channel);
    Arc::new(Fetchers::new(Arc::clone(storage), Arc::clone(replicas), config, move || channel.broker_epoch()))
}

impl Broker {
    /// Starts a broker, and returns when it serves. `interrupt` ends a start that waits for the controller.
    ///
    /// # Errors
    /// [`BrokerError`]. Nothing is left running then.
    pub async fn start(setup: BrokerSetup, interrupt: impl Future<Output = ()>) -> Result<Self, BrokerError> {
        let BrokerSetup { config, cluster_id, incarnation_id, bound, storage, transport, updates, .. } = setup;
        let env = storage.env().clone();
        recovery::find_incomplete(&config, &setup.image, &storage)
            .inspect_err(|_| storage.restore_clean_markers(None))?;
        let rollback = Arc::new(Rollback::find(config.node_id(), setup.is_rolled_back, &setup.image, &storage));
        let listeners = Listeners::new(&config, &bound);
        let registration = Registration {
            cluster_id: cluster_id.clone(),
            incarnation_id,
            listeners: Arc::clone(&listeners.advertised),
            rack: config.broker_rack().map(str::to_owned),
            previous_epoch: storage.previous_broker_epoch().filter(|_| !rollback.is_possible),
            rollback: Arc::clone(&rollback),
        };
        let channel = ControllerChannel::new(transport, config.node_id());
        if let Some(log) = &setup.policies.audit {
            channel.actor.get_or_init(|| Arc::new(Actor::new(log, Via::Node, None)));
        }
        let node = NodeIdentity { id: config.node_id(), cluster_id };
        let metadata = MetadataCache::new(node, Published::new(setup.image, setup.kraft_version), config);
        let replicas = Arc::<Replicas>::default();
        let auto_topics = Arc::<AutoTopics>::default();
        let (handle, queue) = PublisherHandle::new();
        let recovered = RecoveredLeaders::default();
        let failover = Failover::new(&storage.flusher().uncommitted, &metadata.config());
        setup.progress.attach(Arc::clone(&failover));
        let driver = LifecycleDriver {
            registration,
            channel: Arc::clone(&channel),
            metadata: Arc::clone(&metadata),
            storage: Arc::clone(&storage),
            replicas: Arc::clone(&replicas),
            publisher: handle.clone(),
            recovered: Arc::clone(&recovered),
            failover: Arc::clone(&failover),
        };
        let (lifecycle, run_lifecycle) = driver.prepare();
        let producer_ids = ProducerIds::new(Arc::clone(&channel));
        let prefetcher = producer_ids.clone();
        let creator = (Arc::clone(&auto_topics), Arc::clone(&channel), Arc::clone(&metadata), handle.clone());
        storage.note_deleted_topics(setup.progress.take_deleted_topics());
        let withdrawal = Withdrawal {
            channel: Arc::clone(&channel),
            metadata: Arc::clone(&metadata),
            progress: Arc::clone(&setup.progress),
            replicas: Arc::clone(&replicas),
            storage: Arc::clone(&storage),
        };
        let task = env.spawn("lifecycle", |shutdown| async move {
            let (auto_topics, channel, metadata, publisher) = &creator;
            let create_topics = auto_topics.run(channel, metadata, publisher);
            let all =
                async { tokio::join!(biased; run_lifecycle(), create_topics, prefetcher.prefetch(), withdrawal.run()) };
            shutdown.unless_requested(all).await;
        })?;
        let creates = Arc::clone(&auto_topics);
        let create = Box::new(move |name| creates.create_internal(name));
        let coordinators = Coordinators::new(
            &env,
            Arc::clone(&metadata),
            Arc::clone(&replicas),
            Arc::clone(&failover),
            producer_ids.clone(),
            create,
        );
        let mut components = Components {
            coordinators,
            schemas: Schemas(setup.schemas),
            readers: env.pool("reader", 1),
            threads: RequestThreads::new(&env, bound.reactors()),
            fetchers: fetchers(&storage, &replicas, &metadata, &channel),
            mirrors: Arc::default(),
            cleaner: None,
            producer_ids,
            tiering: None,
            monitor: BrokerMonitor::new(&metadata, &storage, &replicas, &failover),
            has_logs: false,
            log_tasks: Vec::new(),
            cluster_tasks: vec![task],
            env,
            storage,
            replicas,
            metadata,
            channel,
            lifecycle,
            failover,
        };
        let pending = Pending { updates, handle, queue, recovered, listeners, rollback };
        let started = tokio::select! {
            biased;
            fatal = components.env.fatal().wait() => Err(fatal.into()),
            started = components.serve(bound, pending, auto_topics, setup.policies, setup.progress) => started,
            () = interrupt => Err(BrokerError::Interrupted),
        };
        match started {
            Ok((server, opened)) => Ok(Self { server, components, opened }),
            Err(error) => Err(components.abort_start(error).await),
        }
    }

    /// Names and addresses that clients connect to.
    pub fn addresses(&self) -> impl Iterator<Item = (&str, SocketAddr)> {
        self.server.local_addrs().iter().map(|(name, address)| (&**name, *address))
    }

    /// A new handle on the topic of the schema registry.
    pub fn schemas_log(&self) -> SinglePartition {
        self.components.schemas_log()
    }

    /// The channel to the controller, with the broker's own rights.
    pub fn controller(&self) -> Arc<ControllerChannel> {
        Arc::clone(&self.components.channel)
    }

    /// A test of whether a classic group that this broker coordinates has members.
    pub fn member_check(&self) -> impl Fn(&str) -> LocalBoxFuture<'static, Result<bool, ErrorCode>> + use<> {
        let coordinators = Arc::clone(&self.components.coordinators);
        move |group| Box::pin(coordinators.has_members(group))
    }

    /// What opening the logs found.
    pub fn opened(&self) -> OpenReport {
        self.opened
    }

    /// Performs a controlled shutdown, if `controlled.shutdown.enable` is set, and stops serving.
    ///
    /// # Errors
    /// When the controller can't record the shutdown. The next start then runs recovery.
    pub async fn stop(self) -> Result<StoppedBroker, BrokerError> {
        let Self { server, mut components, .. } = self;
        components.monitor.set_state(BrokerState::PendingControlledShutdown);
        components.storage.flusher().relay.begin_shutdown(components.replicas.topics().partitions());
        if let Some(tiering) = &mut components.tiering {
            components.coordinators.keep_commits();
            tiering.finish_backups().await;
        }
        if components.has_active_peer() {
            // The outcome stays, and is checked below.
            _ = components.controlled_shutdown().await;
        }
        components.monitor.set_state(BrokerState::ShuttingDown);
        let lacks_majority = components.channel.lacks_majority();
        server.shutdown(if lacks_majority { NO_MAJORITY_STOP_TIMEOUT } else { STOP_TIMEOUT }).await;
        components.stop_log_work().await;
        let shut_down = components.controlled_shutdown().await;
        components.stop_cluster_tasks().await;
        shut_down.map_err(|error| BrokerError::Controller { step: "shut down", error })?;
        let epoch = components.channel.broker_epoch().expect("a running broker is registered");
        Ok(StoppedBroker { storage: components.storage, replicas: components.replicas, epoch })
    }

    /// Stops as if the process were killed: the controller is not notified, and the next start runs recovery.
    pub async fn kill(self) {
        let Self { server, mut components, .. } = self;
        server.shutdown(Duration::ZERO).await;
        components.stop_cluster_tasks().await;
        components.stop_log_work().await;
        components.storage.unlock();
    }
}

impl StoppedBroker {
    /// Fsyncs and closes the logs, and leaves the directories as Kafka's clean shutdown does.
    ///
    /// # Errors
    /// When a write fails. The next start then runs recovery.
    pub fn close(self) -> Result<(), LogError> {
        self.storage.close(&self.replicas, self.epoch)
    }
}

impl Components {
    /// Takes a registering broker to the point where it serves.
    async fn serve(
        &mut self,
        bound: BoundServer,
        Pending { mut updates, handle, queue, recovered, listeners, rollback }: Pending,
        auto_topics: Arc<AutoTopics>,
        policies: Arc<Policies>,
        progress: Arc<LogProgress>,
    ) -> Result<(Server, OpenReport), BrokerError> {
        let caught_up = recovery::catch_up(&self.lifecycle, &self.metadata, &self.storage, &mut updates).await;
        caught_up.map_err(|error| BrokerError::Controller { step: "register", error })?;
        self.tiering = Tiering::open(&self.metadata, &self.storage, &self.replicas, &self.channel, &self.producer_ids)?;
        self.connect_remote_tier();
        self.has_logs = true;
        self.monitor.set_state(BrokerState::Recovery);
        let opened = recovery::open_logs(&self.metadata, &self.storage, &self.replicas)?;
        rollback.check_logs(&self.metadata.image(), &self.storage, &self.replicas);
        self.env.fatal().check()?;
        let config = Arc::clone(&self.metadata.config());
        let storage = &self.storage;
        let replicas = &self.replicas;
        let publisher = Publisher {
            metadata: Arc::clone(&self.metadata),
            replicas: Arc::clone(replicas),
            storage: Arc::clone(storage),
            fetchers: Arc::clone(&self.fetchers),
            mirrors: Arc::clone(&self.mirrors),
            coordinators: Arc::clone(&self.coordinators),
            failover: Arc::clone(&self.failover),
            readers: self.readers.clone(),
            connections: bound.limits(),
            listeners,
            recovered,
        };
        publisher.configure_broker(&config);
        self.coordinators.follow(&replicas.topics(), &self.metadata.image());
        self.cluster_tasks.push(self.env.spawn("metadata", |shutdown| publisher.run(updates, queue, shutdown))?);
        self.lifecycle.unfence().await.map_err(|error| BrokerError::Controller { step: "be unfenced", error })?;
        let forwarder = Arc::new(Forwarder::new(Arc::clone(&self.channel), handle.clone(), self.lifecycle.clone()));
        forwarder.await_metadata().await;
        self.env.fatal().check()?;

        storage.resume_moves(replicas);
        let flush_interval_ms = config.log_flush_scheduler_interval_ms();
        self.log_tasks.extend(storage.flusher().start_timer(config.log_initial_task_delay(), flush_interval_ms)?);
        self.log_tasks.push(self.coordinators.start()?);
        let live = self.metadata.live_config();
        let (maintenance, task) = Maintenance::start(Arc::clone(storage), Arc::clone(replicas), Arc::clone(live))?;
        self.log_tasks.push(task);
        self.cleaner = Some(LogCleaner::start(Arc::clone(storage), Arc::clone(replicas), Arc::clone(live))?);
        let metadata = Arc::clone(&self.metadata);
        let image = Box::new(move || Image::clone(&metadata.image()));
        self.log_tasks.push(milena_replica::repair::start(storage, replicas, live, image)?);
        let (isr_changes, task) =
            IsrChanges::start(&self.env, &self.channel, &self.metadata, replicas, Arc::clone(&self.failover))?;
        self.log_tasks.push(task);
        let history = History::new(storage, &self.metadata, &policies);
        self.log_tasks.push(history.start()?);
        let routes = handlers::routes();
        let guarded_metadata = GuardedMetadata::new(Arc::clone(&self.metadata));
        let services = Services {
            apis: routes.iter().map(|route| route.spec.clone()).collect(),
            replicas: Arc::clone(replicas),
            storage: Arc::clone(storage),
            metadata: Arc::clone(&self.metadata),
            coordinators: Arc::clone(&self.coordinators),
            progress,
            forwarder,
            auto_topics,
            isr_changes,
            failover: Arc::clone(&self.failover),
            share_sessions: self.share_sessions(),
            publisher: handle,
            checkpoints: Checkpoints(maintenance),
            guarded_replicas: GuardedReplicas::new(Arc::clone(replicas)),
            guarded_coordinators: GuardedCoordinators::new(Arc::clone(&self.coordinators), guarded_metadata.clone()),
            guarded_metadata,
            schemas: self.schemas.clone(),
            readers: Readers(self.readers.clone()),
            remote: self.tiering.as_ref().map(|tiering| Arc::clone(&tiering.manager)),
            relay: self.tiering.as_ref().map(|tiering| Arc::clone(&tiering.relay)),
            mirrors: Arc::clone(&self.mirrors),
            ages: Arc::clone(&self.monitor.ages),
            history,
            telemetry: ClientMetrics(Telemetry::new(&self.env, Arc::clone(&self.metadata))),
            directory_readers: self.threads.directory_readers.clone(),
            workers: self.threads.workers.clone(),
            env: GuardedEnv::new(self.env.clone()),
        };
        let dispatch = self.dispatch(routes, services, policies, config.unstable_api_versions_enable());
        self.env.metrics().register(Arc::clone(&self.coordinators));
        bound.report_load();
        let schemas = self.schemas_log();
        self.tiering.as_mut().map_or(Ok(()), |tiering| tiering.start(schemas))?;
        self.start_mirrors();
        let server = dispatch.listen(bound)?;
        self.tiering.iter().for_each(Tiering::on_listening);
        self.monitor.set_state(BrokerState::Running);
        Ok((server, opened))
    }

    fn connect_remote_tier(&self) {
        let Some(tiering) = &self.tiering else { return };
        self.fetchers.set_remote_tier(tiering.manager.reader().clone());
        self.monitor.ages.set_remote_tier(tiering.manager.reader());
        self.fetchers.set_relay_store(tiering.relay.clone());
    }

    fn dispatch(
        &self,
        routes: Vec<milena_api::Route<Services>>,
        services: Services,
        policies: Arc<Policies>,
        unstable: bool,
    ) -> Dispatch {
        let pools = self.threads.pools.clone();
        let fatal = self.env.fatal().clone();
        let dispatch = Dispatch::new(ListenerKind::Broker, routes, &services, policies, unstable, pools, fatal);
        dispatch.on_disconnect(move |peer| services.share_sessions.disconnected(peer.id))
    }

    fn schemas_log(&self) -> SinglePartition {
        let client = TopicClient::new(&self.env, &self.metadata, "schemas", Route::Direct(Arc::clone(&self.replicas)));
        SinglePartition { client, name: SCHEMAS_TOPIC }
    }

    fn start_mirrors(&self) {
        self.mirrors.start(Host {
            env: self.env.clone(),
            metadata: Arc::clone(&self.metadata),
            replicas: Arc::clone(&self.replicas),
            channel: Arc::clone(&self.channel),
            groups: Arc::clone(&self.coordinators) as _,
            remote: self.tiering.as_ref().map(|tiering| remote_batches(tiering.manager.reader())),
        });
    }

    fn share_sessions(&self) -> Arc<ShareSessions> {
        ShareSessions::new(ShareContext {
            env: self.env.clone(),
            metadata: Arc::clone(&self.metadata),
            coordinators: Arc::clone(&self.coordinators),
            channel: Arc::clone(&self.channel),
            readers: self.readers.clone(),
            remote: self.tiering.as_ref().map(|tiering| Arc::clone(tiering.manager.reader())),
            discarded: self.env.metrics().register(Arc::default()),
            waiting: self.env.metrics().register(Arc::default()),
            next_warning_ms: 0.into(),
        })
    }

    /// Stops what a failed start has started. A clean shutdown stays one if no log was opened or the start was interrupted.
    async fn abort_start(mut self, error: BrokerError) -> BrokerError {
        self.stop_log_work().await;
        self.stop_cluster_tasks().await;
        match (&error, self.channel.broker_epoch()) {
            _ if self.env.fatal().check().is_err() => {}
            (_, epoch) if !self.has_logs => self.storage.restore_clean_markers(epoch),
            (BrokerError::Interrupted, Some(epoch)) => {
                return self.storage.close(&self.replicas, epoch).map_or_else(Into::into, |()| error);
            }
            _ => {}
        }
        error
    }

    fn has_active_peer(&self) -> bool {
        self.metadata.image().cluster().brokers().any(|broker| broker.id != self.metadata.node.id && broker.is_active())
    }

    /// Has the controller move the leaderships away. Returns at once if that is disabled or has happened.
    async fn controlled_shutdown(&self) -> Result<(), ErrorCode> {
        let is_enabled = self.metadata.config().controlled_shutdown_enable();
        if is_enabled { self.lifecycle.shut_down().await } else { Ok(()) }
    }

    /// Stops everything that reads or writes logs. Queued fsyncs finish first.
    async fn stop_log_work(&mut self) {
        self.storage.stop_retention();
        self.mirrors.stop().await;
        self.fetchers.stop().await;
        // No marker may follow the relay's last uploads.
        self.threads.stop().await;
        self.coordinators.stop();
        if let Some(tiering) = self.tiering.take() {
            tiering.stop(self.coordinators.take_last_states()).await;
        }
        self.readers.stop();
        self.monitor.ages.stop();
        if let Some(cleaner) = self.cleaner.take() {
            cleaner.stop().await;
        }
        self.storage.mover().stop();
        for task in self.log_tasks.drain(..) {
            task.stop().await;
        }
        self.storage.flusher().stop();
    }

    async fn stop_cluster_tasks(&mut self) {
        for task in self.cluster_tasks.drain(..) {
            task.stop().await;
        }
    }
}
