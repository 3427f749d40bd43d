//! Takes operations on the state of share partitions to their share coordinators, on this or another broker, and
//! retries them.

mod peer;

use std::pin::Pin;
use std::sync::{Arc, Weak};

use milena_coordinator::partition_for;
use milena_coordinator::share::{ShareKey, ShareStates, StateOperation, StateRequest, StateResult};
use milena_peers::sender::BrokerQueues;
use milena_protocol::ErrorCode;
use milena_replica::millis::millis;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;

use super::coordinator::CoordinatorEngine;
use super::{Coordinator, CoordinatorResponse, GROUPS_TOPIC, Shared, share_states};

/// For how long an operation is retried: half of a client's default request timeout.
const RETRY_TIMEOUT_MS: i64 = 15_000;
const MIN_BACKOFF_MS: i64 = 10;
const MAX_BACKOFF_MS: i64 = 500;

/// Asks the controller to create an internal topic, without waiting.
pub(crate) type CreateInternalTopic = Box<dyn Fn(&'static str) + Send + Sync>;
/// Creates a task on the `coordinator` thread.
type StartTask = Box<dyn FnOnce() -> Pin<Box<dyn Future<Output = ()>>> + Send>;
type Completion = Box<dyn FnOnce(StateResult) + Send>;

/// This broker's share coordinator, and the client of all share coordinators. It does not authorize.
pub(crate) struct Persister {
    shared: Arc<Shared>,
    pub(super) create_topic: CreateInternalTopic,
    pub(super) local: Coordinator<ShareStates>,
    pub(super) queues: BrokerQueues<PendingOperation>,
    /// Bounded by the callers: a task belongs to a request, a group or a share partition.
    tasks: mpsc::UnboundedSender<StartTask>,
    unstarted: Mutex<Option<mpsc::UnboundedReceiver<StartTask>>>,
}

/// The result of an operation, which proceeds whether or not this is awaited.
pub(crate) struct PersisterResponse(CoordinatorResponse<StateResult>);

impl PersisterResponse {
    /// Waits for the result.
    pub(crate) async fn get(self) -> StateResult {
        self.0.get().await?
    }
}

/// An operation that has no final result yet.
pub(super) struct PendingOperation {
    /// Weak, because the persister owns the queues.
    persister: Weak<Persister>,
    key: ShareKey,
    operation: StateOperation,
    started_ms: i64,
    done: Completion,
}

impl PendingOperation {
    /// Whether the operation has expired, or could undo the work of the group's next coordinator.
    fn is_abandoned(&self) -> bool {
        let Some(persister) = self.persister.upgrade() else { return true };
        let metadata = &persister.shared.metadata;
        let group_coordinator = || {
            let image = metadata.image();
            let topic = image.topics().get(GROUPS_TOPIC)?;
            topic.partition(partition_for(&self.key.group, topic.partitions.len().try_into().ok()?))?.leader
        };
        persister.shared.ticks_ms() - self.started_ms >= RETRY_TIMEOUT_MS
            || (matches!(self.operation, StateOperation::Initialize { .. } | StateOperation::Delete)
                && group_coordinator().is_some_and(|id| id != metadata.node.id))
    }

    fn attempt(self, persister: &Persister) {
        match persister.apply_locally(&self.key, &self.operation).0 {
            CoordinatorResponse::Now(Err(ErrorCode::NOT_COORDINATOR)) => {
                let key = self.key.to_string();
                if let Some(broker) = persister.local.remote_broker(&key) {
                    return persister.queues.push(broker, self);
                }
                if persister.local.partition_of(&key).is_none() {
                    (persister.create_topic)(ShareStates::TOPIC);
                }
                self.complete(Err(ErrorCode::COORDINATOR_NOT_AVAILABLE.into()));
            }
            CoordinatorResponse::Now(result) => self.complete(result.unwrap_or_else(|code| Err(code.into()))),
            later => persister.spawn(async move { self.complete(PersisterResponse(later).get().await) }),
        }
    }

    /// Takes the result of an attempt.
    fn complete(self, result: StateResult) {
        let is_retriable = result.as_ref().is_err_and(|error| Persister::is_retriable(error.code));
        if is_retriable
            && let Some(persister) = self.persister.upgrade()
            && let elapsed_ms @ ..RETRY_TIMEOUT_MS = persister.shared.ticks_ms() - self.started_ms
        {
            return Arc::clone(&persister).spawn(async move {
                tokio::time::sleep(millis((elapsed_ms / 2).clamp(MIN_BACKOFF_MS, MAX_BACKOFF_MS))).await;
                if self.is_abandoned() { (self.done)(result) } else { self.attempt(&persister) }
            });
        }
        (self.done)(result);
    }
}

impl Persister {
    pub(super) fn new(shared: Arc<Shared>, create_topic: CreateInternalTopic) -> Arc<Self> {
        let local = Coordinator::new(Arc::clone(&shared), Arc::new(share_states::prune));
        let (tasks, unstarted) = mpsc::unbounded_channel();
        let (queues, unstarted) = (BrokerQueues::new("share-state"), Mutex::new(Some(unstarted)));
        Arc::new(Self { shared, create_topic, local, queues, tasks, unstarted })
    }

    /// Whether an operation that has failed with `code` may succeed later.
    pub(crate) fn is_retriable(code: ErrorCode) -> bool {
        matches!(
            code,
            ErrorCode::NOT_COORDINATOR
                | ErrorCode::COORDINATOR_NOT_AVAILABLE
                | ErrorCode::COORDINATOR_LOAD_IN_PROGRESS
                // The coordinator's metadata may be behind.
                | ErrorCode::UNKNOWN_TOPIC_OR_PARTITION
        )
    }

    /// Runs an operation once on this broker's coordinator.
    pub(crate) fn apply_locally(&self, key: &ShareKey, operation: &StateOperation) -> PersisterResponse {
        PersisterResponse(self.local.request(&key.to_string(), StateRequest::Apply(key, operation)))
    }

    /// Starts an operation. `done` runs on any thread, possibly within this call, and not at all after the shutdown.
    pub(crate) fn submit(self: &Arc<Self>, key: ShareKey, operation: StateOperation, done: Completion) {
        let (persister, started_ms) = (Arc::downgrade(self), self.shared.ticks_ms());
        PendingOperation { persister, key, operation, started_ms, done }.attempt(self);
    }

    /// Starts an operation. Those that are started together share requests to other brokers.
    pub(crate) fn call(self: &Arc<Self>, key: ShareKey, operation: StateOperation) -> PersisterResponse {
        let (respond, response) = oneshot::channel();
        self.submit(key, operation, Box::new(|result| drop(respond.send(Ok(result)))));
        PersisterResponse(CoordinatorResponse::Later(response))
    }

    /// Creates or replaces a state. With the start offset -1, `share.auto.offset.reset` applies.
    pub(crate) fn initialize(
        self: &Arc<Self>,
        key: ShareKey,
        state_epoch: i32,
        start_offset: i64,
    ) -> PersisterResponse {
        self.call(key, StateOperation::Initialize { state_epoch, start_offset })
    }

    /// Deletes a state, if there is one.
    pub(crate) fn delete(self: &Arc<Self>, key: ShareKey) -> PersisterResponse {
        self.call(key, StateOperation::Delete)
    }

    /// Reads a state without its batches. A missing one has the start offset -1.
    pub(crate) fn summary(self: &Arc<Self>, key: ShareKey) -> PersisterResponse {
        self.call(key, StateOperation::Summary)
    }

    /// Runs a task on the `coordinator` thread, until the shutdown at the latest.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn_with(Box::new(|| Box::pin(task)));
    }

    /// Like [`spawn`](Self::spawn), for a task that can't move between threads.
    pub(crate) fn spawn_with(&self, start: StartTask) {
        // Fails after the shutdown.
        let _ = self.tasks.send(start);
    }

    /// Runs the spawned tasks.
    pub(super) async fn run_tasks(&self) {
        let mut unstarted = self.unstarted.lock().take().expect("the coordinators start once");
        let mut tasks = JoinSet::new();
        loop {
            tokio::select! {
                biased;
                Some(ended) = tasks.join_next() => if let Err(error) = ended {
                    std::panic::resume_unwind(error.into_panic());
                },
                Some(start) = unstarted.recv() => drop(tasks.spawn_local(start())),
            }
        }
    }
}

#[cfg(test)]
mod tests;
