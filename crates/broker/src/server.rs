//! Starts and stops a broker.
//!
//! Startup: register, catch up with the metadata, open the logs, get unfenced, serve. Shutdown: move the leaderships away,
//! stop serving, stop the background work, close the logs. The only active broker of a cluster has no successor, and
//! gives up its leaderships after it has stopped serving.

mod components;
mod recovery;
mod startup;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use milena_api::Policies;
use milena_config::BrokerConfig;
use milena_log::LogError;
use milena_metadata::{Image, Update};
use milena_metrics::Slot;
use milena_net::{BoundServer, NetError, Server};
use milena_peers::controller_channel::{ControllerChannel, ControllerTransport};
use milena_peers::single_partition::SinglePartition;
use milena_protocol::{ErrorCode, Uuid};
use milena_remote::settings::SettingsError;
use milena_replica::replicas::Replicas;
use milena_replica::storage::{OpenReport, Storage};
use milena_runtime::Fatal;
use milena_types::BrokerEpoch;
use tokio::sync::mpsc;

use self::components::Components;
use crate::broker_core::BrokerCore;
use crate::lifecycle::explain;
use crate::log_progress::LogProgress;
use crate::monitor::{BrokerMonitor, BrokerState};
use crate::path_warnings::PathWarnings;
use crate::schema_lookup::SchemaLookup;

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
    /// Gets the broker's monitor at the beginning of the start.
    pub monitor: Slot<BrokerMonitor>,
    /// What the broker passes on to `milena doctor`.
    pub path_warnings: Arc<PathWarnings>,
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
    /// The broker has a replica of a tiered topic, and no object store.
    #[error(
        "topic {topic} is tiered, but this node has no store. Start it with --remote-storage URL or its other store settings, \
         or set remote.log.storage.system.enable=false to serve only the local records"
    )]
    NoStore {
        /// One such topic.
        topic: String,
    },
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

impl Broker {
    /// Starts a broker, and returns when it serves. `interrupt` ends a start that waits for the controller.
    ///
    /// # Errors
    /// [`BrokerError`]. Nothing is left running then.
    pub async fn start(setup: BrokerSetup, interrupt: impl Future<Output = ()>) -> Result<Self, BrokerError> {
        let (mut components, pending) = startup::register(setup)?;

        let started = tokio::select! {
            biased;
            fatal = components.core.env.fatal().wait() => Err(fatal.into()),
            started = startup::serve(&mut components, pending) => started,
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
        Arc::clone(&self.components.core.channel)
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
        let BrokerCore { storage, replicas, channel, .. } = components.core.clone();

        components.monitor.set_state(BrokerState::PendingControlledShutdown);
        storage.flusher().relay.begin_shutdown(replicas.topics().partitions());
        if let Some(tiering) = &mut components.tiering {
            components.coordinators.keep_commits();
            tiering.finish_backups().await;
        }
        if components.has_active_peer() {
            // The outcome stays, and is checked below.
            _ = components.controlled_shutdown().await;
        }

        components.monitor.set_state(BrokerState::ShuttingDown);
        server.shutdown(if channel.lacks_majority() { NO_MAJORITY_STOP_TIMEOUT } else { STOP_TIMEOUT }).await;
        components.stop_log_work().await;

        let shut_down = components.controlled_shutdown().await;
        components.stop_cluster_tasks().await;
        shut_down.map_err(|error| BrokerError::Controller { step: "shut down", error })?;
        let epoch = channel.broker_epoch().expect("a running broker is registered");
        Ok(StoppedBroker { storage, replicas, epoch })
    }

    /// Stops as if the process were killed: the controller is not notified, and the next start runs recovery.
    pub async fn kill(self) {
        let Self { server, mut components, .. } = self;
        server.shutdown(Duration::ZERO).await;
        components.stop_cluster_tasks().await;
        components.stop_log_work().await;
        components.core.storage.unlock();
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
