//! The steps of a broker's start: [`register`], and then those of [`serve`].

use std::sync::Arc;

use milena_api::{Dispatch, ListenerKind, Policies};
use milena_audit::{Actor, Via};
use milena_config::BrokerConfig;
use milena_metadata::{Image, Update};
use milena_mirror::Host;
use milena_net::{BoundServer, Server};
use milena_peers::controller_channel::ControllerChannel;
use milena_peers::metadata_cache::{MetadataCache, NodeIdentity, Published};
use milena_peers::producer_ids::ProducerIds;
use milena_remote::tiering::Tiering;
use milena_replica::cleaner::LogCleaner;
use milena_replica::fetcher::Fetchers;
use milena_replica::maintenance::Maintenance;
use milena_replica::storage::OpenReport;
use milena_runtime::Task;
use milena_telemetry::Telemetry;
use tokio::sync::mpsc;

use super::components::Components;
use super::{BrokerError, BrokerSetup, recovery};
use crate::auto_topics::AutoTopics;
use crate::broker_core::BrokerCore;
use crate::coordinators::Coordinators;
use crate::failover::Failover;
use crate::forwarder::Forwarder;
use crate::guarded::{GuardedCoordinators, GuardedEnv, GuardedMetadata, GuardedReplicas};
use crate::handlers::{self, Checkpoints, ClientMetrics, Readers, Schemas, Services};
use crate::history::History;
use crate::isr_changes::IsrChanges;
use crate::lifecycle::{LifecycleDriver, LifecycleHandle, Registration, Rollback};
use crate::listeners::Listeners;
use crate::log_progress::LogProgress;
use crate::monitor::{BrokerMonitor, BrokerState};
use crate::path_warnings::PathWarnings;
use crate::publisher::{Publisher, PublisherHandle, PublisherQueue, RecoveredLeaders};
use crate::remote_batches::remote_batches;
use crate::request_threads::RequestThreads;
use crate::share::{LetterWriters, ShareContext, ShareSessions};
use crate::withdrawal::Withdrawal;

/// What [`register`] leaves for the later steps.
pub(super) struct Pending {
    bound: BoundServer,
    rollback: Arc<Rollback>,
    publisher: PublisherParts,
    handlers: HandlerParts,
}

/// The parts of the `metadata` thread that exist before it does.
struct PublisherParts {
    updates: mpsc::Receiver<Update>,
    queue: PublisherQueue,
    recovered: RecoveredLeaders,
    listeners: Listeners,
}

/// The parts that the requests' handlers need besides the [`Components`].
struct HandlerParts {
    publisher: PublisherHandle,
    auto_topics: Arc<AutoTopics>,
    policies: Arc<Policies>,
    progress: Arc<LogProgress>,
    schemas: Schemas,
    path_warnings: Arc<PathWarnings>,
}

/// The background work that handlers reach.
struct LogWork {
    maintenance: Maintenance,
    isr_changes: Arc<IsrChanges>,
    history: Arc<History>,
}

/// Creates the components, and starts the `lifecycle` thread, which registers the broker. No log is open yet.
pub(super) fn register(setup: BrokerSetup) -> Result<(Components, Pending), BrokerError> {
    let BrokerSetup { config, cluster_id, bound, storage, policies, image, progress, .. } = setup;
    recovery::find_incomplete(&config, &image, &storage).inspect_err(|_| storage.restore_clean_markers(None))?;

    let rollback = Arc::new(Rollback::find(config.node_id(), setup.is_rolled_back, &image, &storage));
    let listeners = Listeners::new(&config, &bound);
    let registration = Registration {
        cluster_id: cluster_id.clone(),
        incarnation_id: setup.incarnation_id,
        listeners: Arc::clone(&listeners.advertised),
        rack: config.broker_rack().map(str::to_owned),
        raises_min_isr: !config.has_static_min_isr_of_1(),
        previous_epoch: storage.previous_broker_epoch().filter(|_| !rollback.is_possible),
        rollback: Arc::clone(&rollback),
    };

    let channel = ControllerChannel::new(setup.transport, config.node_id());
    if let Some(log) = &policies.audit {
        channel.actor.get_or_init(|| Arc::new(Actor::new(log, Via::Node, None)));
    }
    let node = NodeIdentity { id: config.node_id(), cluster_id };
    let metadata = MetadataCache::new(node, Published::new(image, setup.kraft_version), config);
    let failover = Failover::new(&storage.flusher().uncommitted, &metadata.config());
    progress.attach(Arc::clone(&failover));
    storage.note_deleted_topics(progress.take_deleted_topics());
    let core =
        BrokerCore { env: storage.env().clone(), replicas: Arc::default(), storage, metadata, channel, failover };

    let (handle, queue) = PublisherHandle::new();
    let publisher = PublisherParts { updates: setup.updates, queue, recovered: RecoveredLeaders::default(), listeners };
    let handlers = HandlerParts {
        publisher: handle,
        auto_topics: Arc::default(),
        policies,
        progress,
        schemas: Schemas(setup.schemas),
        path_warnings: setup.path_warnings,
    };
    let pending = Pending { bound, rollback, publisher, handlers };

    let producer_ids = ProducerIds::new(Arc::clone(&core.channel));
    let (lifecycle, task) = start_lifecycle(&core, registration, &producer_ids, &pending)?;
    let components = Components {
        coordinators: coordinators(&core, &producer_ids, &pending.handlers.auto_topics),
        readers: core.env.pool("reader", 1),
        threads: RequestThreads::new(&core.env, pending.bound.reactors()),
        fetchers: fetchers(&core),
        mirrors: Arc::default(),
        cleaner: None,
        producer_ids,
        tiering: None,
        monitor: BrokerMonitor::new(&core),
        has_logs: false,
        log_tasks: Vec::new(),
        cluster_tasks: vec![task],
        lifecycle,
        core,
    };
    setup.monitor.set(Arc::downgrade(&components.monitor));
    Ok((components, pending))
}

/// Starts the thread of all that only talks to the controller.
fn start_lifecycle(
    core: &BrokerCore,
    registration: Registration,
    producer_ids: &ProducerIds,
    pending: &Pending,
) -> Result<(LifecycleHandle, Task), BrokerError> {
    let BrokerCore { env, storage, replicas, metadata, channel, failover } = core.clone();
    let publisher = pending.handlers.publisher.clone();
    let driver = LifecycleDriver {
        registration,
        channel: Arc::clone(&channel),
        metadata: Arc::clone(&metadata),
        storage: Arc::clone(&storage),
        replicas: Arc::clone(&replicas),
        publisher: publisher.clone(),
        recovered: Arc::clone(&pending.publisher.recovered),
        failover: Arc::clone(&failover),
    };
    let (lifecycle, run_lifecycle) = driver.prepare();

    let progress = Arc::clone(&pending.handlers.progress);
    let withdrawal = Withdrawal { channel, failover, metadata, progress, replicas, storage };
    let auto_topics = Arc::clone(&pending.handlers.auto_topics);
    let producer_ids = producer_ids.clone();
    let task = env.spawn("lifecycle", |shutdown| async move {
        let create_topics = auto_topics.run(&withdrawal.channel, &withdrawal.metadata, &publisher);
        let all =
            async { tokio::join!(biased; run_lifecycle(), create_topics, producer_ids.prefetch(), withdrawal.run()) };
        shutdown.unless_requested(all).await;
    })?;
    Ok((lifecycle, task))
}

fn coordinators(core: &BrokerCore, producer_ids: &ProducerIds, auto_topics: &Arc<AutoTopics>) -> Arc<Coordinators> {
    let BrokerCore { env, metadata, replicas, failover, .. } = core.clone();
    let auto_topics = Arc::clone(auto_topics);
    let create_topic = Box::new(move |name| auto_topics.create_internal(name));
    Coordinators::new(&env, metadata, replicas, failover, producer_ids.clone(), create_topic)
}

/// The replica fetchers, whose requests carry the epoch of the broker's current registration.
fn fetchers(core: &BrokerCore) -> Arc<Fetchers> {
    let BrokerCore { storage, replicas, metadata, channel, .. } = core.clone();
    Arc::new(Fetchers::new(storage, replicas, Arc::clone(metadata.live_config()), move || channel.broker_epoch()))
}

/// Takes a registering broker to the point where it serves.
pub(super) async fn serve(components: &mut Components, pending: Pending) -> Result<(Server, OpenReport), BrokerError> {
    let Pending { bound, rollback, mut publisher, handlers } = pending;
    let BrokerCore { metadata, storage, .. } = &components.core;
    let caught_up = recovery::catch_up(&components.lifecycle, metadata, storage, &mut publisher.updates).await;
    caught_up.map_err(|error| BrokerError::Controller { step: "register", error })?;

    let opened = open_logs(components, &rollback)?;
    let config = Arc::clone(&components.core.metadata.config());
    start_publisher(components, &config, publisher, &bound)?;
    let forwarder = unfence(components, &handlers.publisher).await?;

    let work = start_log_tasks(components, &handlers.policies)?;
    let dispatch = dispatch(components, &config, handlers, forwarder, work);
    Ok((listen(components, dispatch, bound)?, opened))
}

fn open_logs(components: &mut Components, rollback: &Rollback) -> Result<OpenReport, BrokerError> {
    let BrokerCore { env, storage, replicas, metadata, channel, .. } = &components.core;
    recovery::check_store(metadata)?;
    components.tiering = Tiering::open(metadata, storage, replicas, channel, &components.producer_ids)?;
    if let Some(tiering) = &components.tiering {
        components.fetchers.set_remote_tier(tiering.manager.reader().clone());
        components.monitor.ages.set_remote_tier(tiering.manager.reader());
        components.fetchers.set_relay_store(tiering.relay.clone());
    }

    components.has_logs = true;
    components.monitor.set_state(BrokerState::Recovery);
    let opened = recovery::open_logs(metadata, storage, replicas)?;
    rollback.check_logs(&metadata.image(), storage, replicas);
    env.fatal().check()?;
    Ok(opened)
}

/// Starts the `metadata` thread, which gives the replicas and the coordinators their roles from now on.
fn start_publisher(
    components: &mut Components,
    config: &Arc<BrokerConfig>,
    PublisherParts { updates, queue, recovered, listeners }: PublisherParts,
    bound: &BoundServer,
) -> Result<(), BrokerError> {
    let BrokerCore { env, storage, replicas, metadata, failover, .. } = components.core.clone();
    let publisher = Publisher {
        metadata,
        replicas,
        storage,
        fetchers: Arc::clone(&components.fetchers),
        mirrors: Arc::clone(&components.mirrors),
        coordinators: Arc::clone(&components.coordinators),
        failover,
        readers: components.readers.clone(),
        connections: bound.limits(),
        listeners,
        recovered,
    };
    publisher.configure_broker(config);
    components.coordinators.follow(&publisher.replicas.topics(), &publisher.metadata.image());

    components.cluster_tasks.push(env.spawn("metadata", |shutdown| publisher.run(updates, queue, shutdown))?);
    Ok(())
}

/// Returns once the broker's own metadata shows that it is unfenced.
async fn unfence(components: &Components, publisher: &PublisherHandle) -> Result<Arc<Forwarder>, BrokerError> {
    let Components { core, lifecycle, .. } = components;
    lifecycle.unfence().await.map_err(|error| BrokerError::Controller { step: "be unfenced", error })?;

    let forwarder = Arc::new(Forwarder::new(Arc::clone(&core.channel), publisher.clone(), lifecycle.clone()));
    forwarder.await_metadata().await;
    core.env.fatal().check()?;
    Ok(forwarder)
}

fn start_log_tasks(components: &mut Components, policies: &Arc<Policies>) -> Result<LogWork, BrokerError> {
    let Components { core, log_tasks, .. } = components;
    let BrokerCore { storage, replicas, metadata, channel, failover, .. } = &*core;
    let live_config = metadata.live_config();

    storage.resume_moves(replicas);
    log_tasks.push(components.coordinators.start()?);

    let (maintenance, task) = Maintenance::start(Arc::clone(storage), Arc::clone(replicas), Arc::clone(live_config))?;
    log_tasks.push(task);
    components.cleaner = Some(LogCleaner::start(Arc::clone(storage), Arc::clone(replicas), Arc::clone(live_config))?);

    let cache = Arc::clone(metadata);
    let image = Box::new(move || Image::clone(&cache.image()));
    log_tasks.push(milena_replica::repair::start(storage, replicas, live_config, image)?);

    let (isr_changes, task) = IsrChanges::start(storage, channel, metadata, replicas, Arc::clone(failover))?;
    log_tasks.push(task);

    let history = History::new(storage, metadata, policies);
    log_tasks.push(history.start()?);
    Ok(LogWork { maintenance, isr_changes, history })
}

/// Gives each API's handler its state.
fn dispatch(
    components: &Components,
    config: &BrokerConfig,
    parts: HandlerParts,
    forwarder: Arc<Forwarder>,
    work: LogWork,
) -> Dispatch {
    let Components { coordinators, tiering, threads, .. } = components;
    let BrokerCore { env, storage, replicas, metadata, failover, .. } = components.core.clone();
    let routes = handlers::routes();
    let guarded_metadata = GuardedMetadata::new(Arc::clone(&metadata));
    let services = Services {
        apis: routes.iter().map(|route| route.spec.clone()).collect(),
        coordinators: Arc::clone(coordinators),
        progress: parts.progress,
        auto_topics: parts.auto_topics,
        isr_changes: work.isr_changes,
        share_sessions: share_sessions(components),
        publisher: parts.publisher,
        checkpoints: Checkpoints(work.maintenance),
        guarded_replicas: GuardedReplicas::new(Arc::clone(&replicas)),
        guarded_coordinators: GuardedCoordinators::new(Arc::clone(coordinators), guarded_metadata.clone()),
        schemas: parts.schemas,
        readers: Readers(components.readers.clone()),
        remote: tiering.as_ref().map(|tiering| Arc::clone(&tiering.manager)),
        relay: tiering.as_ref().map(|tiering| Arc::clone(&tiering.relay)),
        mirrors: Arc::clone(&components.mirrors),
        ages: Arc::clone(&components.monitor.ages),
        history: work.history,
        path_warnings: parts.path_warnings,
        telemetry: ClientMetrics(Telemetry::new(&env, Arc::clone(&metadata))),
        directory_readers: threads.directory_readers.clone(),
        replica_readers: threads.replica_readers.clone(),
        workers: threads.workers.clone(),
        env: GuardedEnv::new(env.clone()),
        guarded_metadata,
        forwarder,
        replicas,
        storage,
        metadata,
        failover,
    };

    let serves_unstable = config.unstable_api_versions_enable();
    let pools = threads.pools.clone();
    let fatal = env.fatal().clone();
    let dispatch =
        Dispatch::new(ListenerKind::Broker, routes, &services, parts.policies, serves_unstable, pools, fatal);
    dispatch.on_disconnect(move |peer| services.share_sessions.disconnected(peer.id))
}

fn share_sessions(components: &Components) -> Arc<ShareSessions> {
    let BrokerCore { env, metadata, channel, .. } = components.core.clone();
    ShareSessions::new(ShareContext {
        coordinators: Arc::clone(&components.coordinators),
        readers: components.readers.clone(),
        remote: components.tiering.as_ref().map(|tiering| Arc::clone(tiering.manager.reader())),
        discarded: env.metrics().register(Arc::default()),
        waiting: env.metrics().register(Arc::default()),
        letter_writers: LetterWriters::new(&env),
        next_warning_ms: 0.into(),
        env,
        metadata,
        channel,
    })
}

/// Starts the work that needs a serving broker, and opens the listeners.
fn listen(components: &mut Components, dispatch: Dispatch, bound: BoundServer) -> Result<Server, BrokerError> {
    components.monitor.report_on(&components.coordinators);
    bound.report_load();

    let schemas = components.schemas_log();
    if let Some(tiering) = &mut components.tiering {
        tiering.start(schemas)?;
    }
    let BrokerCore { env, metadata, replicas, channel, .. } = components.core.clone();
    let groups = Arc::clone(&components.coordinators) as _;
    let remote = components.tiering.as_ref().map(|tiering| remote_batches(tiering.manager.reader()));
    components.mirrors.start(Host { env, metadata, replicas, channel, groups, remote });

    let server = dispatch.listen(bound)?;
    if let Some(tiering) = &components.tiering {
        tiering.on_listening();
    }
    components.monitor.set_state(BrokerState::Running);
    Ok(server)
}
