//! The relay: followers in other racks get their records through the object store. No record depends on it, because
//! whatever fails or is late goes directly. Its objects are `+milena/relay/INCARNATION/BROKER/NUMBER`.

mod assemble;
mod backlog;
mod backoff;
mod download;
mod holding;
mod object;
mod rolls;
mod sweep;
pub mod tail;
mod upload;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use milena_metrics::{Collector, Counter, Exposition, Labels};
use milena_peers::metadata_cache::MetadataCache;
use milena_protocol::Uuid;
use milena_replica::partition::Partition;
use milena_replica::replicas::{Replicas, Topics};
use milena_replica::storage::Storage;
use milena_runtime::{Env, Task};
use milena_types::BrokerId;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::catalog::Catalog;
use crate::document;
use crate::layout::SegmentStore;
use crate::metrics::shorten;
use crate::ownership::incarnation;
use crate::recovery_points::RecoveryPoints;
use backoff::Backoff;

/// The time after which an upload's or a download's records go directly. It includes the wait for memory.
const LATE: Duration = Duration::from_secs(1);

/// The relay of a broker that has a store.
pub struct Relay {
    env: Env,
    metadata: Arc<MetadataCache>,
    storage: Arc<Storage>,
    replicas: Arc<Replicas>,
    store: SegmentStore,
    catalog: Catalog,
    recovery_points: Arc<RecoveryPoints>,
    uploads: Direction,
    downloads: Direction,
}

/// The state of uploads or of downloads.
struct Direction {
    name: &'static str,
    buffer_bytes: u32,
    memory: Arc<Semaphore>,
    /// By the leader whose objects they are. One with another bucket must not affect the others.
    backoffs: Mutex<BTreeMap<BrokerId, Backoff>>,
    requests: Counter,
    failures: Counter,
}

impl Direction {
    fn new(name: &'static str, buffer_bytes: u32) -> Self {
        let memory = Arc::new(Semaphore::new(buffer_bytes as usize));
        let (backoffs, requests, failures) = Default::default();
        Self { name, buffer_bytes, memory, backoffs, requests, failures }
    }

    async fn reserve(&self, bytes: usize) -> io::Result<OwnedSemaphorePermit> {
        let fitting = u32::try_from(bytes).ok().filter(|bytes| *bytes <= self.buffer_bytes);
        let bytes =
            fitting.ok_or_else(|| io::Error::other(format!("{bytes} bytes exceed milena.relay.buffer.bytes")))?;
        Arc::clone(&self.memory).acquire_many_owned(bytes).await.map_err(io::Error::other)
    }

    fn backoff<T>(&self, leader: BrokerId, access: impl FnOnce(&mut Backoff) -> T) -> T {
        access(self.backoffs.lock().entry(leader).or_default())
    }

    /// Counts an outcome, and logs when pauses begin or end.
    fn record(&self, leader: BrokerId, error: Option<&io::Error>, now: Duration) {
        self.failures.add(u64::from(error.is_some()));
        match error {
            Some(error) if self.backoff(leader, |it| it.fail(error.to_string(), now)) => {
                tracing::warn!(%leader, %error, "the relay's {}s fail, so records go between the racks directly", self.name);
            }
            None if self.backoff(leader, |it| it.succeed(now)) => {
                tracing::info!(%leader, "the relay's {}s succeed again", self.name);
            }
            _ => {}
        }
    }

    fn problem(&self, now: Duration) -> Option<String> {
        self.backoffs.lock().values().find_map(|backoff| backoff.problem(now)).map(str::to_owned)
    }
}

impl Relay {
    pub(crate) fn new(
        metadata: &Arc<MetadataCache>,
        storage: &Arc<Storage>,
        replicas: &Arc<Replicas>,
        store: &SegmentStore,
        catalog: &Catalog,
        recovery_points: &Arc<RecoveryPoints>,
    ) -> Arc<Self> {
        let buffer_bytes = metadata.config().milena_relay_buffer_bytes().unsigned_abs();
        storage.env().metrics().register(Arc::new(Self {
            env: storage.env().clone(),
            metadata: Arc::clone(metadata),
            storage: Arc::clone(storage),
            replicas: Arc::clone(replicas),
            store: store.clone(),
            catalog: catalog.clone(),
            recovery_points: Arc::clone(recovery_points),
            uploads: Direction::new("upload", buffer_bytes),
            downloads: Direction::new("download", buffer_bytes),
        }))
    }

    /// The uploads have their own thread, which does no I/O, so nothing can keep it from releasing records.
    pub(crate) fn start(self: &Arc<Self>) -> io::Result<[Task; 2]> {
        let relay = Arc::clone(self);
        let uploads = self.env.spawn("relay", |shutdown| async move { upload::run(&relay, &shutdown).await })?;
        let relay = Arc::clone(self);
        let upkeep = self.env.spawn("relay-upkeep", |shutdown| async move {
            shutdown.unless_requested(async { tokio::join!(biased; rolls::run(&relay), sweep::run(&relay)) }).await;
        })?;
        Ok([uploads, upkeep])
    }

    /// Why uploads and why downloads pause.
    pub fn problems(&self) -> [Option<String>; 2] {
        [&self.uploads, &self.downloads].map(|direction| direction.problem(self.env.monotonic()).map(shorten))
    }

    fn directory(&self) -> io::Result<String> {
        let cluster = incarnation(&self.metadata.image());
        Ok(directory(&self.store, cluster.ok_or_else(|| io::Error::other("__remote_log_metadata does not exist yet"))?))
    }

    fn key(&self, leader: BrokerId, number: i64) -> io::Result<String> {
        Ok(format!("{}{leader}/{number:016x}", self.directory()?))
    }
}

impl Collector for Relay {
    fn collect(&self, out: &mut Exposition) {
        for direction in [&self.uploads, &self.downloads] {
            let labels = Labels::new("direction", direction.name);
            out.counter("milena_relay_requests_total", "The relay's requests to the store.")
                .sample(&labels, direction.requests.get());
            out.counter("milena_relay_failures_total", "The relay's transfers that failed or were late.")
                .sample(&labels, direction.failures.get());
            out.gauge("milena_relay_failing", "1 while records go directly, because the relay's transfers fail.")
                .sample(&labels, u8::from(direction.problem(self.env.monotonic()).is_some()));
            out.gauge("milena_relay_buffer_used_bytes", "The memory of the relay's transfers.")
                .sample(&labels, direction.buffer_bytes as usize - direction.memory.available_permits());
        }
    }
}

/// The directory of a cluster's objects.
fn directory(store: &SegmentStore, cluster: Uuid) -> String {
    format!("{}{cluster}/", document::directory(store.prefix(), "relay"))
}

/// Visits only one partition of a topic without the relay.
fn relayed_partitions(topics: &Topics) -> impl Iterator<Item = &Arc<Partition>> {
    topics.iter().flat_map(|topic| topic.partitions().take_while(|partition| partition.relay().is_enabled()))
}

fn too_late(limit: Duration) -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, format!("a transfer took over {limit:?}"))
}

async fn within<T>(limit: Duration, transfer: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    tokio::time::timeout(limit, transfer).await.unwrap_or_else(|_| Err(too_late(limit)))
}
