//! The `metadata` thread: it applies committed metadata in order, and makes every other change to the set of partitions.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use milena_metadata::Update;
use milena_protocol::{ErrorCode, Uuid};
use milena_replica::mover::ReplicaMove;
use milena_replica::storage::MoveRequest;
use milena_runtime::Shutdown;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep_until};

use super::Publisher;

/// Limit on queued commands. Further senders wait.
const MAX_QUEUED_COMMANDS: usize = 1024;
/// Backoff before the partitions that could not be created are retried.
const RETRY_BACKOFF: Duration = Duration::from_secs(1);
/// The least time between two reviews of the replicas' marks, each of which may visit all partitions.
const REVIEW_INTERVAL: Duration = Duration::from_millis(100);

/// The partitions, by topic id and index, that this broker leads after an unclean election. It has nothing to recover,
/// and must report that with AlterPartition.
pub(crate) type RecoveredLeaders = Arc<Mutex<BTreeMap<(Uuid, i32), Arc<milena_metadata::Partition>>>>;

enum Command {
    Sync(oneshot::Sender<()>),
    AlterDirectories(Arc<[MoveRequest]>, oneshot::Sender<Vec<ErrorCode>>),
    FinishMoves(Vec<ReplicaMove>),
}

/// Sends commands to the `metadata` thread. Each runs after the metadata that was received before it has been applied.
#[derive(Clone)]
pub(crate) struct PublisherHandle(mpsc::Sender<Command>);

/// The receiving end of a [`PublisherHandle`].
pub(crate) struct PublisherQueue(mpsc::Receiver<Command>);

impl PublisherHandle {
    pub(crate) fn new() -> (Self, PublisherQueue) {
        let (commands, queue) = mpsc::channel(MAX_QUEUED_COMMANDS);
        (Self(commands), PublisherQueue(queue))
    }

    /// Returns once the metadata received so far is applied, or the thread has stopped.
    pub(crate) async fn sync(&self) {
        self.call(Command::Sync).await;
    }

    /// Starts or cancels moves between log directories. Returns an error code for each; `None` if the thread has stopped.
    pub(crate) async fn alter_directories(&self, moves: Arc<[MoveRequest]>) -> Option<Vec<ErrorCode>> {
        self.call(|done| Command::AlterDirectories(moves, done)).await
    }

    /// Has future replicas promoted, without waiting. Returns false if the queue is full or the thread has stopped.
    pub(crate) fn finish_moves(&self, moves: Vec<ReplicaMove>) -> bool {
        self.0.try_send(Command::FinishMoves(moves)).is_ok()
    }

    async fn call<T>(&self, command: impl FnOnce(oneshot::Sender<T>) -> Command) -> Option<T> {
        let (done, result) = oneshot::channel();
        self.0.send(command(done)).await.ok()?;
        result.await.ok()
    }
}

impl Publisher {
    /// Runs until shutdown. It never waits for the controller, which may be waiting for space in `updates`.
    pub(crate) async fn run(self, mut updates: mpsc::Receiver<Update>, mut queue: PublisherQueue, shutdown: Shutdown) {
        self.fetchers.update_all(&self.metadata.image());
        let mut retry_at = Instant::now();
        let mut review_at = Instant::now();
        loop {
            self.handle_failed_directories();
            tokio::select! {
                biased;
                // A deletion that is not applied would leave its partitions behind as strays.
                () = shutdown.requested() => return self.apply_received(&mut updates),
                () = sleep_until(retry_at), if self.storage.has_missing() => {
                    self.retry_missing();
                    self.storage.request_review();
                    retry_at = Instant::now() + RETRY_BACKOFF;
                }
                () = sleep_until(review_at), if self.storage.has_unreviewed_marks() => {
                    self.storage.review_marks(&self.replicas, &self.metadata.image());
                    review_at = Instant::now() + REVIEW_INTERVAL;
                }
                Some(command) = queue.0.recv() => {
                    self.apply_received(&mut updates);
                    self.execute(command);
                }
                Some(update) = updates.recv() => self.apply_next(update),
                () = self.storage.directory_failed() => {}
            }
        }
    }

    fn apply_received(&self, updates: &mut mpsc::Receiver<Update>) {
        for _ in 0..updates.len() {
            updates.try_recv().into_iter().for_each(|update| self.apply_next(update));
        }
    }

    /// Failures come first, so that a partition goes offline before it loses its leader for that reason.
    fn apply_next(&self, update: Update) {
        self.handle_failed_directories();
        self.apply(update);
    }

    fn handle_failed_directories(&self) {
        if self.storage.handle_failed_directories(&self.replicas, &self.metadata.image()) {
            self.storage.request_review();
            self.fetchers.update_all(&self.metadata.image());
            self.coordinators.follow(&self.replicas.topics(), &self.metadata.image());
        }
    }

    /// A caller may have stopped waiting for the result.
    fn execute(&self, command: Command) {
        match command {
            Command::Sync(done) => _ = done.send(()),
            Command::AlterDirectories(moves, done) => _ = done.send(self.alter_directories(&moves)),
            Command::FinishMoves(moves) => self.storage.finish_moves(&self.replicas, moves),
        }
    }

    /// Tools retry REPLICA_NOT_AVAILABLE, so it is only for a partition that the cluster has. As in Kafka, the directory
    /// of an unknown partition is still remembered.
    pub(super) fn alter_directories(&self, moves: &[MoveRequest]) -> Vec<ErrorCode> {
        let mut errors = self.storage.alter_directories(&self.replicas, moves);

        let image = self.metadata.image();
        for (request, error) in moves.iter().zip(&mut errors) {
            let partition = image.topics().get(&request.topic).and_then(|topic| topic.partition(request.index));
            if *error == ErrorCode::REPLICA_NOT_AVAILABLE && partition.is_none() {
                *error = ErrorCode::UNKNOWN_TOPIC_OR_PARTITION;
            }
        }
        errors
    }
}
