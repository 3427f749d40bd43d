//! Keeps the [`State`] equal to the replay of `_schemas`, and writes that topic.
//!
//! The registries elect no leader. Each decides on the records that it has read, and the partition's leader appends the
//! result only if no other node has written since. Only one pool thread changes the state or decides on it, so a reader
//! never waits for a parser. Long parsing and comparing runs on further threads, without the state.

mod batch;
mod error;
mod follower;
mod limits;
mod replay;
mod shared;
mod workers;
mod writer;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use milena_runtime::{Env, Task};
use milena_types::BrokerId;
use parking_lot::{MappedRwLockReadGuard, Mutex, RwLockReadGuard};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

pub use self::error::StoreError;
use self::shared::Shared;
use self::workers::Workers;
use self::writer::{Decide, Write, Writer};
use crate::record::Record;
use crate::state::State;
use crate::topic::SchemasTopic;

const SYNC_TIMEOUT: Duration = Duration::from_secs(10);
/// Longer than a failover after a broker's session has expired.
const WRITE_TIMEOUT: Duration = Duration::from_secs(20);
/// Further callers wait for a place in the queue.
const MAX_QUEUED_WRITES: usize = 16;

/// The registry of one node. It has no thread until it is used. Its methods need a tokio runtime with timers, and may be
/// cancelled.
pub struct Store {
    shared: Arc<Shared>,
    cluster_id: String,
    writes: mpsc::Sender<Write>,
    driver: Mutex<Driver>,
    workers: Workers,
}

/// The `registry` thread before and after its start. Both fields are `None` once it has stopped.
struct Driver {
    writer: Option<Writer>,
    task: Option<Task>,
}

impl Store {
    /// The store writes nothing while `confluent_group` has members. An empty name turns that check off.
    pub fn new(env: &Env, node_id: BrokerId, cluster_id: &str, confluent_group: &str) -> Arc<Self> {
        let shared = env.metrics().register(Arc::new(Shared::new(env, node_id)));
        let (writes, queue) = mpsc::channel(MAX_QUEUED_WRITES);
        let writer = Writer { shared: Arc::clone(&shared), queue, confluent_group: confluent_group.to_owned() };
        let driver = Mutex::new(Driver { writer: Some(writer), task: None });
        Arc::new(Self { shared, cluster_id: cluster_id.to_owned(), writes, driver, workers: Workers::default() })
    }

    /// Connects the store to its topic. Requests wait until then.
    ///
    /// # Panics
    /// On a second call.
    pub fn attach(&self, topic: SchemasTopic) {
        assert!(self.shared.topic.set(topic).is_ok(), "the store has a topic");
    }

    /// Loads the topic as soon as it exists, and protects it. For a node with a listener, after [`attach`](Self::attach).
    pub fn serve(&self) {
        self.shared.is_served.store(true, Ordering::Relaxed);
        self.shared.protect_topic();
        self.start();
    }

    /// Whether requests that would destroy the topic must be rejected. Until the registry is used, that holds only for a
    /// topic that `is_own`: one with the configs that the registry gives it.
    pub fn protects_topic(&self, is_own: bool) -> bool {
        self.shared.is_served.load(Ordering::Relaxed)
            && (is_own || self.shared.has_claimed_topic.load(Ordering::Relaxed))
    }

    /// Ends the threads. Waiting requests fail.
    pub async fn stop(&self) {
        let driver = std::mem::replace(&mut *self.driver.lock(), Driver { writer: None, task: None });
        if let Some(task) = driver.task {
            task.stop().await;
        }
        self.shared.stop();
        self.workers.stop();
    }

    /// The id of the Kafka cluster.
    pub fn cluster_id(&self) -> &str {
        &self.cluster_id
    }

    /// The state so far, or `None` until it is loaded. The guard delays all other readers once a record waits, so parse
    /// only in [`compute`](Self::compute).
    pub fn state(&self) -> Option<MappedRwLockReadGuard<'_, State>> {
        RwLockReadGuard::try_map(self.shared.replay.read(), |replay| replay.is_loaded.then_some(&replay.state)).ok()
    }

    /// Whether [`sync`](Self::sync) is needless, because the state has every record of the only replica.
    pub fn is_current(&self) -> bool {
        self.shared.note_use();
        self.shared.is_current()
    }

    /// Returns once the state has every write that any node acknowledged before the call.
    ///
    /// # Errors
    /// If the topic is unavailable or still loading after 10 s.
    pub async fn sync(&self) -> Result<(), StoreError> {
        if self.is_current() {
            return Ok(());
        }
        self.start();
        timeout(SYNC_TIMEOUT, self.shared.sync()).await.map_err(|_| StoreError::Unavailable(self.shared.delay()))?
    }

    /// Runs a job that is too long for the caller's thread. Call [`sync`](Self::sync) first.
    ///
    /// # Errors
    /// If the store has stopped, or the job panics.
    pub async fn compute<T: Send + 'static>(
        &self,
        job: impl FnOnce(&State) -> T + Send + 'static,
    ) -> Result<T, StoreError> {
        let replay = Arc::clone(&self.shared.replay);
        self.shared.pool().call(move || job(&replay.read().state)).await.ok_or(StoreError::Aborted)
    }

    /// Appends the records that `decide` returns for the current state, all or none, and returns its result once they
    /// are committed and replayed. `decide` runs again if other records come first.
    ///
    /// # Errors
    /// [`StoreError`].
    pub async fn write<T: Send + 'static>(
        &self,
        decide: impl Fn(&State) -> (Vec<Record>, T) + Send + Sync + 'static,
    ) -> Result<T, StoreError> {
        let last_result = Arc::new(Mutex::new(None));
        let slot = Arc::clone(&last_result);
        let decide = move |state: &State| {
            let (records, result) = decide(state);
            *slot.lock() = Some(result);
            records
        };
        self.submit(Arc::new(decide)).await?;
        last_result.lock().take().ok_or(StoreError::Aborted)
    }

    async fn submit(&self, decide: Decide) -> Result<(), StoreError> {
        self.shared.note_use();
        self.start();
        let (response, outcome) = oneshot::channel();
        let written = async {
            self.writes.send(Write { decide, response }).await.map_err(|_| StoreError::Aborted)?;
            outcome.await.map_err(|_| StoreError::Aborted)?
        };
        timeout(WRITE_TIMEOUT, written).await.map_err(|_| StoreError::WriteTimeout(self.shared.delay()))?
    }

    fn start(&self) {
        let mut driver = self.driver.lock();
        let Some(writer) = driver.writer.take() else { return };
        let shared = Arc::clone(&self.shared);
        let spawned = self.shared.env.spawn_networked("registry", |shutdown| async move {
            let run = async {
                let topic = shared.topic.wait().await;
                tokio::join!(biased; follower::run(&shared, topic), writer.run(topic))
            };
            shutdown.unless_requested(run).await;
        });
        match spawned {
            Ok(task) => driver.task = Some(task),
            Err(error) => {
                tracing::error!(%error, "the schema registry cannot start its thread; restart the node");
                self.shared.stop();
            }
        }
    }
}
