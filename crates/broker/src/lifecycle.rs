//! Drives the broker's lifecycle: sends the state machine's registrations and heartbeats, and reports replicas'
//! directories. It runs beside the `metadata` thread, so that creating many partitions delays no heartbeat.

mod requests;
mod state;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use milena_protocol::{ErrorCode, Uuid};
use milena_replica::storage::{DirectoryAssignment, Storage};
use milena_runtime::Fatal;
use tokio::sync::{mpsc, oneshot, watch};

use crate::controller_channel::ControllerChannel;
use crate::metadata_cache::MetadataCache;
use crate::publisher::{PublisherHandle, RecoveredLeaders};
use requests::MAX_PARTITIONS;
pub(crate) use requests::Registration;
pub(crate) use state::BrokerState;
use state::{BrokerFacts, Effect, Event, Lifecycle, Timeouts};

/// Limit on queued commands. Further senders wait.
const MAX_QUEUED_COMMANDS: usize = 1024;
/// Backoff after a failed report on replicas.
const RETRY_BACKOFF: Duration = Duration::from_secs(1);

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
    pub publisher: PublisherHandle,
    pub recovered: RecoveredLeaders,
}

impl LifecycleDriver {
    /// Returns the handle, and the function that runs the lifecycle.
    pub(crate) fn prepare(self) -> (LifecycleHandle, impl AsyncFnOnce() + Send) {
        let (commands, queue) = mpsc::channel(MAX_QUEUED_COMMANDS);
        let (publish, state) = watch::channel(Ok(BrokerState::Starting));
        (LifecycleHandle { commands, state }, async move || self.run(queue, publish).await)
    }

    async fn run(self, mut queue: mpsc::Receiver<Command>, state: watch::Sender<Result<BrokerState, ErrorCode>>) {
        let env = self.storage.env();
        let (mut logs_recovered, mut shutdown_requested) = (false, false);
        let mut lifecycle = Lifecycle::new(self.timeouts(), self.facts(false, false), env.monotonic());
        let (mut assignments, mut retry_at, mut commands) = (BTreeMap::new(), None, Vec::new());
        let (mut syncs, mut last_error) = (Vec::new(), None);
        loop {
            if logs_recovered && !shutdown_requested && retry_at.is_none_or(|at| at <= env.monotonic()) {
                let reported = self.report_replicas(&mut assignments, lifecycle.state() == BrokerState::Running).await;
                retry_at = reported.is_err().then(|| env.monotonic() + RETRY_BACKOFF);
                if let (Err(error), BrokerState::Recovery) = (reported, lifecycle.state()) {
                    // Unfencing now would leave the unreported replicas without a leader.
                    _ = state.send_replace(Err(error));
                    return;
                }
            }
            let facts = self.facts(logs_recovered, shutdown_requested);
            match self.advance(&mut lifecycle, facts, &mut last_error).await {
                Ok(()) if state.borrow().is_ok() => _ = state.send_replace(Ok(lifecycle.state())),
                Ok(()) => {}
                Err(error) => _ = state.send_replace(Err(error)),
            }
            syncs.drain(..).for_each(|done: oneshot::Sender<()>| _ = done.send(()));
            let deadline = lifecycle.next_deadline().into_iter().chain(retry_at.filter(|_| !shutdown_requested)).min();
            let pause = deadline.map(|deadline| deadline.saturating_sub(env.monotonic()));
            tokio::select! {
                biased;
                1.. = queue.recv_many(&mut commands, MAX_QUEUED_COMMANDS) => {}
                () = self.metadata.published() => {}
                () = self.storage.changed() => {}
                () = tokio::time::sleep(pause.unwrap_or_default()), if pause.is_some() => {}
            }
            for command in commands.drain(..) {
                match command {
                    Command::LogsRecovered => logs_recovered = true,
                    Command::Shutdown => shutdown_requested = true,
                    Command::Sync(done) => syncs.push(done),
                }
            }
        }
    }

    fn timeouts(&self) -> Timeouts {
        let (config, ms) = (self.metadata.config(), |ms: i64| Duration::from_millis(u64::try_from(ms).unwrap_or(0)));
        Timeouts {
            heartbeat_interval: ms(config.broker_heartbeat_interval_ms().max(1).into()),
            registration: ms(config.initial_broker_registration_timeout_ms().into()),
            log_dir_failure: ms(config.log_dir_failure_timeout_ms()),
        }
    }

    fn facts(&self, logs_recovered: bool, shutdown_requested: bool) -> BrokerFacts {
        let image = self.metadata.image();
        BrokerFacts {
            metadata_offset: image.provenance().last_contained_offset,
            metadata_version: image.features().metadata_version(),
            offline_dirs: self.storage.offline_ids(),
            cordoned_dirs: self.storage.cordoned_ids(),
            logs_recovered,
            shutdown_requested,
        }
    }

    /// Sends the requests that are due. Only the first of consecutive equal errors is logged.
    async fn advance(
        &self,
        lifecycle: &mut Lifecycle,
        facts: BrokerFacts,
        last_error: &mut Option<ErrorCode>,
    ) -> Result<(), ErrorCode> {
        let (env, mut effects) = (self.storage.env(), Vec::new());
        lifecycle.step(env.monotonic(), Event::Facts(facts), &mut effects);
        while let Some(effect) = effects.pop() {
            let (error, event) = match effect {
                Effect::Register => {
                    let log_dirs = self.storage.online().map(|directory| directory.id).collect();
                    let result = self.channel.register(&self.registration, log_dirs).await;
                    (result.err(), Event::Registered(result))
                }
                Effect::Heartbeat(heartbeat) => {
                    let result = self.channel.heartbeat(heartbeat).await;
                    (result.err(), Event::Heartbeat(result))
                }
                Effect::Failed(error) => return Err(error),
                Effect::LogDirFailureTimeout(timeout) => {
                    env.fatal().report(Fatal::LogDirFailureTimeout { timeout });
                    continue;
                }
            };
            if let Some(error) = error.filter(|_| error != *last_error) {
                tracing::warn!(%error, "the controller did not accept this broker's registration or heartbeat");
            }
            *last_error = error;
            lifecycle.step(env.monotonic(), event, &mut effects);
        }
        Ok(())
    }

    /// Reports replicas' directories, completed moves and recovered leaders. While the broker is fenced, only the replicas
    /// that it found on disk are reported: unfencing elects those, and must not elect one that was just created empty.
    async fn report_replicas(
        &self,
        pending: &mut BTreeMap<(Uuid, i32), DirectoryAssignment>,
        is_unfenced: bool,
    ) -> Result<(), ErrorCode> {
        pending.extend(self.storage.take_assignments().into_iter().map(|it| ((it.topic_id, it.index), it)));
        let due = pending.values().filter(|assignment| is_unfenced || assignment.found);
        let due: Vec<_> = due.map(|it| (it.directory, it.topic_id, it.index)).collect();
        for replicas in due.chunks(MAX_PARTITIONS) {
            self.assign_directories(replicas).await?;
            replicas.iter().for_each(|&(_, topic, index)| _ = pending.remove(&(topic, index)));
        }
        self.finish_moves().await;
        let leaders: Vec<_> = std::mem::take(&mut *self.recovered.lock()).into_iter().collect();
        for (number, chunk) in leaders.chunks(MAX_PARTITIONS).enumerate() {
            if let Err(error) = self.channel.report_recovered(chunk).await.inspect_err(log_failed_report) {
                let mut queued = self.recovered.lock();
                for (key, partition) in leaders.into_iter().skip(number * MAX_PARTITIONS) {
                    queued.entry(key).or_insert(partition);
                }
                return Err(error);
            }
        }
        Ok(())
    }

    /// Does nothing under a metadata version that stores no directories.
    async fn assign_directories(&self, replicas: &[(Uuid, Uuid, i32)]) -> Result<(), ErrorCode> {
        if !self.metadata.image().features().metadata_version().supports_directories() {
            return Ok(());
        }
        self.channel.assign_directories(replicas).await.inspect_err(log_failed_report)
    }

    /// Has the controller record the directories of caught-up future replicas, and then has them promoted. The mover
    /// retries the others.
    async fn finish_moves(&self) {
        for moves in self.storage.mover().take_caught_up().chunks(MAX_PARTITIONS) {
            let replicas = moves.iter().map(|it| (it.future.directory.id, it.partition.topic.id, it.partition.index));
            let assigned = self.assign_directories(&replicas.collect::<Vec<_>>()).await;
            if assigned.is_err() || !self.publisher.finish_moves(moves.to_vec()) {
                self.storage.mover().stall(moves.to_vec());
            }
        }
    }
}

fn log_failed_report(error: &ErrorCode) {
    tracing::error!(%error, "the controller did not accept a report on this broker's replicas; it will be retried");
}
