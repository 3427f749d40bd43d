//! Drives the broker's lifecycle: sends the state machine's registrations and heartbeats, and reports replicas'
//! directories. It runs beside the `metadata` thread, so that creating many partitions delays no heartbeat.

mod reports;
mod requests;
mod rollback;
mod state;
#[cfg(test)]
mod tests;

use std::cell::Cell;
use std::future::pending;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use milena_peers::controller_channel::ControllerChannel;
use milena_peers::metadata_cache::MetadataCache;
use milena_protocol::ErrorCode;
use milena_replica::replicas::Replicas;
use milena_replica::storage::Storage;
use milena_runtime::Fatal;
use tokio::sync::{mpsc, oneshot, watch};

use crate::failover::Failover;
use crate::publisher::{PublisherHandle, RecoveredLeaders};
use reports::PendingAssignments;
pub(crate) use requests::{MAX_PARTITIONS, Registration, assign_directories};
pub(crate) use rollback::Rollback;
pub(crate) use state::BrokerState;
use state::{BrokerFacts, Effect, Event, Lifecycle, Timeouts, is_unanswered};

/// Limit on queued commands. Further senders wait.
const MAX_QUEUED_COMMANDS: usize = 1024;

enum Command {
    LogsRecovered,
    Shutdown,
    Sync(oneshot::Sender<()>),
}

/// Follows and steers the lifecycle.
#[derive(Clone)]
pub(crate) struct LifecycleHandle {
    commands: mpsc::Sender<Command>,
    state: watch::Receiver<Result<BrokerState, ErrorCode>>,
}

impl LifecycleHandle {
    /// Waits until the broker has reached `state`.
    ///
    /// # Errors
    /// The controller's error, if it never will.
    pub(crate) async fn reached(&self, state: BrokerState) -> Result<(), ErrorCode> {
        let mut current = self.state.clone();
        let current = current.wait_for(|current| !matches!(current, Ok(current) if *current < state)).await;
        current.map_or(Err(ErrorCode::BROKER_NOT_AVAILABLE), |current| current.map(drop))
    }

    /// Asks to be unfenced, and waits for it.
    pub(crate) async fn unfence(&self) -> Result<(), ErrorCode> {
        _ = self.commands.send(Command::LogsRecovered).await;
        self.reached(BrokerState::Running).await
    }

    /// Performs a controlled shutdown.
    pub(crate) async fn shut_down(&self) -> Result<(), ErrorCode> {
        _ = self.commands.send(Command::Shutdown).await;
        self.reached(BrokerState::ShuttingDown).await
    }

    /// Returns once everything that there is to report has been sent to the controller, or has failed to be.
    pub(crate) async fn sync(&self) {
        let (done, result) = oneshot::channel();
        _ = self.commands.send(Command::Sync(done)).await;
        _ = result.await;
    }
}

/// The components that the lifecycle reports on.
pub(crate) struct LifecycleDriver {
    pub registration: Registration,
    pub channel: Arc<ControllerChannel>,
    pub metadata: Arc<MetadataCache>,
    pub storage: Arc<Storage>,
    pub replicas: Arc<Replicas>,
    pub publisher: PublisherHandle,
    pub recovered: RecoveredLeaders,
    pub failover: Arc<Failover>,
}

impl LifecycleDriver {
    /// Returns the handle, and the function that runs the lifecycle.
    pub(crate) fn prepare(self) -> (LifecycleHandle, impl AsyncFnOnce() + Send) {
        let (commands, queue) = mpsc::channel(MAX_QUEUED_COMMANDS);
        let (publish, state) = watch::channel(Ok(BrokerState::Starting));
        (LifecycleHandle { commands, state }, async move || self.run(queue, publish).await)
    }

    async fn run(self, mut queue: mpsc::Receiver<Command>, state: watch::Sender<Result<BrokerState, ErrorCode>>) {
        let (env, assignments) = (self.storage.env(), Cell::default());
        let retention = self.metadata.config().static_retention();
        let (mut logs_recovered, mut shutdown_requested) = (false, false);
        let mut lifecycle = Lifecycle::new(self.timeouts(), self.facts(false, false), env.monotonic());
        let (mut heartbeat, mut report) = (InFlight::default(), InFlight::default());
        let (mut response, mut effects, mut commands, mut syncs) = (None, Vec::new(), Vec::new(), Vec::new());
        loop {
            let event = response.unwrap_or_else(|| Event::Facts(self.facts(logs_recovered, shutdown_requested)));
            lifecycle.step(env.monotonic(), event, &mut effects);
            for effect in effects.drain(..) {
                match effect {
                    Effect::Register => heartbeat.start(self.register()),
                    Effect::Heartbeat(request) => {
                        let reply = requests::heartbeat(
                            &self.channel,
                            request,
                            &self.storage,
                            &self.failover,
                            &self.metadata,
                            &retention,
                        );
                        heartbeat.start(async { Event::Heartbeat(reply.await) });
                    }
                    Effect::Report => report.start(self.report(&assignments, lifecycle.state())),
                    Effect::ControlledShutdownAbandoned => {
                        tracing::warn!("the controller has not moved this broker's leaderships; shutting down anyway");
                    }
                    Effect::Failed(error) => return state.send_modify(|state| *state = Err(error)),
                    Effect::LogDirFailureTimeout(timeout) => {
                        env.fatal().report(Fatal::LogDirFailureTimeout { timeout })
                    }
                }
            }
            _ = state.send_replace(Ok(lifecycle.state()));
            if heartbeat.request.is_none() && report.request.is_none() {
                syncs.drain(..).for_each(|done: oneshot::Sender<()>| _ = done.send(()));
            }
            let pause = lifecycle.next_deadline().map(|deadline| deadline.saturating_sub(env.monotonic()));
            response = tokio::select! {
                biased;
                event = heartbeat.response("this broker's registration or heartbeat") => Some(self.excuse(event)),
                event = report.response("a report on this broker's replicas") => Some(self.excuse(event)),
                // Later syncs would cause further reports, and keep the earlier ones waiting.
                1.. = queue.recv_many(&mut commands, MAX_QUEUED_COMMANDS), if syncs.is_empty() => None,
                () = self.metadata.published() => None,
                () = self.storage.changed() => None,
                () = self.failover.report_changed() => None,
                () = tokio::time::sleep(pause.unwrap_or_default()), if pause.is_some() => None,
            };
            for command in commands.drain(..) {
                match command {
                    Command::LogsRecovered => logs_recovered = true,
                    Command::Shutdown => shutdown_requested = true,
                    Command::Sync(done) => syncs.push(done),
                }
            }
        }
    }

    /// Counts a disk error of another node's controller as no response, because that one will be repaired or replaced.
    fn excuse(&self, mut event: Event) -> Event {
        if let Event::Registered(Err(error)) | Event::Heartbeat(Err(error)) | Event::Reported(Err(error)) = &mut event
            && *error == ErrorCode::KAFKA_STORAGE_ERROR
            && self.channel.is_remote()
        {
            *error = ErrorCode::NOT_CONTROLLER;
        }
        event
    }

    fn timeouts(&self) -> Timeouts {
        let config = self.metadata.config();
        Timeouts {
            heartbeat_interval: config.broker_heartbeat_interval().max(Duration::from_millis(1)),
            session: config.broker_session_timeout(),
            registration: config.initial_broker_registration_timeout(),
            log_dir_failure: config.log_dir_failure_timeout(),
        }
    }

    fn facts(&self, logs_recovered: bool, shutdown_requested: bool) -> BrokerFacts {
        let (image, id) = (self.metadata.image(), self.metadata.node.id);
        BrokerFacts {
            metadata_offset: image.provenance().last_contained_offset,
            metadata_version: image.features().metadata_version(),
            listeners: self.registration.listeners.load_full(),
            reports_rollback: self.registration.rollback.used.get().is_some(),
            is_unfenced: image.cluster().broker(id).is_some_and(|own| !own.fenced),
            peer_is_stopping: image.cluster().brokers().any(|it| it.id != id && it.is_stopping()),
            offline_dirs: self.storage.offline_ids(),
            cordoned_dirs: self.storage.cordoned_ids(),
            leaderless_version: self.storage.leaderless().version(),
            failover: self.failover.report(),
            active_peers: image
                .cluster()
                .brokers()
                .filter(|it| it.id != id && it.is_active())
                .map(|it| it.epoch)
                .collect(),
            logs_recovered,
            shutdown_requested,
            lacks_majority: self.channel.lacks_majority(),
        }
    }

    async fn register(&self) -> Event {
        let log_dirs = self.storage.online().map(|directory| directory.id).collect();
        Event::Registered(requests::register(&self.channel, &self.registration, log_dirs).await)
    }

    async fn report(&self, assignments: &Cell<PendingAssignments>, state: BrokerState) -> Event {
        let mut pending = assignments.take();
        let result = self.report_replicas(&mut pending, state == BrokerState::Running).await;
        assignments.set(pending);
        Event::Reported(result)
    }
}

/// The request that is in flight, of a kind that is sent one at a time.
#[derive(Default)]
struct InFlight<'d> {
    request: Option<Pin<Box<dyn Future<Output = Event> + 'd>>>,
    last_error: Option<ErrorCode>,
}

impl<'d> InFlight<'d> {
    fn start(&mut self, request: impl Future<Output = Event> + 'd) {
        let earlier = self.request.replace(Box::pin(request));
        assert!(earlier.is_none(), "two requests of one kind are in flight");
    }

    /// Waits for the response. Only the first of consecutive equal errors is logged.
    async fn response(&mut self, what: &str) -> Event {
        let Some(request) = &mut self.request else { return pending().await };
        let event = request.await;
        let error = match event {
            Event::Registered(Err(error)) | Event::Heartbeat(Err(error)) | Event::Reported(Err(error)) => Some(error),
            _ => None,
        };
        if let Some(error) = error.filter(|_| error != self.last_error) {
            tracing::warn!("{what} was not accepted: {}", explain(error));
        }
        (self.request, self.last_error) = (None, error);
        event
    }
}

/// The meaning of an error of the lifecycle's requests, for an operator.
pub(crate) fn explain(error: ErrorCode) -> String {
    if is_unanswered(error) {
        return "no active controller responds, as during an election; if that lasts, check \
                controller.quorum.bootstrap.servers or controller.quorum.voters, and that a majority of the controllers is running"
            .to_owned();
    }
    let meaning = match error {
        ErrorCode::DUPLICATE_BROKER_REGISTRATION => {
            "; another broker has this node.id, or the session of this one's last run has not expired yet"
        }
        ErrorCode::INCONSISTENT_CLUSTER_ID => "; the log directories were formatted with another cluster's id",
        ErrorCode::UNSUPPORTED_VERSION => "; this version of Milena does not support the cluster's feature levels",
        ErrorCode::KAFKA_STORAGE_ERROR => "; it can't write its metadata log, so check its disk",
        ErrorCode::INVALID_REGISTRATION => "; a log directory may be a copy of another broker's",
        ErrorCode::STALE_BROKER_EPOCH | ErrorCode::BROKER_ID_NOT_REGISTERED => {
            "; this broker was unregistered, or another one has taken its node.id; if instead the controllers were \
             restored from a backup, start this node again"
        }
        _ => "",
    };
    format!("the controller returned {error}{meaning}")
}
