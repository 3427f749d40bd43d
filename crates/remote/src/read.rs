//! Reads the records and offsets that are only in the object store.
//!
//! A request never awaits the store. It starts a job on the `remote-read` thread, and collects the result if that is in time.
//! Otherwise the job goes on, and the client's next request finds it.
//!
//! | module | contents |
//! |---|---|
//! | `request` | the reads of one request: its memory budget, and how long it waits |
//! | `jobs` | the reads that are running or wait to be collected |
//! | `fetch`, `aborted`, `timestamps` | records from an offset; their aborted transactions; lookups by time |
//! | `restart` | the state with which a follower restarts its log |
//! | `streams` | the positions of sequential readers, and read-ahead |
//! | `spans` | which segment serves which offsets |
//! | `batches` | finds and verifies the batches of a segment |
//! | `cache` | downloads under one memory limit |

mod aborted;
mod batches;
mod cache;
mod error;
mod fetch;
mod jobs;
mod request;
mod restart;
mod spans;
mod streams;
#[cfg(test)]
mod tests;
mod timestamps;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::{BoxFuture, try_join};
use futures_util::stream::FuturesUnordered;
use milena_log::RemoteState;
use milena_replica::partition::Partition;
use milena_replica::settings::LiveConfig;
use milena_runtime::{Env, Task, ThreadPool};
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep};

use crate::catalog::Catalog;
use crate::layout::{IndexKind, SegmentStore};
use crate::metrics::{Activity, Meter, RemoteMetrics};
use crate::quota::Quota;
use crate::segment::RemoteSegment;
use cache::Cache;
pub use error::ReadError;
use jobs::Jobs;
pub use request::{RemoteReads, ResponseContent};
use streams::Streams;

/// Limit on the duration of a job. Its downloads go on.
const JOB_TIMEOUT: Duration = Duration::from_secs(60);
const EXPIRY_INTERVAL: Duration = Duration::from_secs(1);
/// The least time between two warnings, because clients retry.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// Reads remote segments for all partitions of a broker.
pub struct Reader {
    env: Env,
    config: LiveConfig,
    catalog: Catalog,
    cache: Arc<Cache>,
    metrics: Arc<RemoteMetrics>,
    quota: Quota,
    /// For the local disk, and for decompressing records.
    pool: ThreadPool,
    jobs: Mutex<Jobs>,
    streams: Mutex<Streams>,
    /// The bytes of records that wait to be collected or sent.
    unsent_bytes: Arc<AtomicUsize>,
    /// The latest read was too slow for local records to wait for it.
    is_slow: AtomicBool,
    last_warning: Mutex<Option<Instant>>,
    spawner: Spawner,
    spawned: tokio::sync::Mutex<mpsc::UnboundedReceiver<BoxFuture<'static, ()>>>,
}

/// Hands futures to [`Reader::run`]. The limits on jobs, requests and the cache bound their number.
#[derive(Clone)]
struct Spawner(mpsc::UnboundedSender<BoxFuture<'static, ()>>);

impl Spawner {
    fn spawn(&self, future: impl Future<Output = ()> + Send + 'static) {
        // This fails only after the shutdown.
        _ = self.0.send(Box::pin(future));
    }
}

impl Reader {
    /// Nothing is read until [`start`](Self::start).
    pub fn new(
        env: &Env,
        config: LiveConfig,
        catalog: Catalog,
        store: SegmentStore,
        metrics: Arc<RemoteMetrics>,
    ) -> Arc<Self> {
        let current = config.load_full();
        let (sender, spawned) = mpsc::unbounded_channel();
        let spawner = Spawner(sender);
        let capacity = usize::try_from(current.milena_remote_cache_bytes()).unwrap_or(usize::MAX);
        Arc::new(Self {
            env: env.clone(),
            config,
            catalog,
            cache: Cache::new(store, capacity, spawner.clone(), Arc::clone(&metrics)),
            metrics,
            quota: Quota::new(
                current.remote_log_manager_fetch_quota_window_size(),
                current.remote_log_manager_fetch_quota_window_num(),
            ),
            pool: env.pool("remote-lookup", 1),
            jobs: Mutex::default(),
            streams: Mutex::default(),
            unsent_bytes: Arc::default(),
            is_slow: AtomicBool::new(false),
            last_warning: Mutex::default(),
            spawner,
            spawned: spawned.into(),
        })
    }

    /// Starts the `remote-read` thread.
    ///
    /// # Errors
    /// When no thread can be started.
    pub fn start(self: &Arc<Self>) -> std::io::Result<Task> {
        let reader = Arc::clone(self);
        self.env.spawn("remote-read", |shutdown| async move { reader.run(shutdown.requested()).await })
    }

    /// Runs the jobs and downloads until `shutdown` completes.
    async fn run(&self, shutdown: impl Future<Output = ()>) {
        let mut spawned = self.spawned.lock().await;
        let mut running = FuturesUnordered::<BoxFuture<'_, ()>>::new();
        running.push(Box::pin(self.maintain()));
        tokio::pin!(shutdown);
        loop {
            tokio::select! {
                biased;
                () = &mut shutdown => break,
                Some(future) = spawned.recv() => running.push(future),
                _ = running.next() => {}
            }
        }
        // Queued futures would keep the reader alive.
        spawned.close();
        while spawned.try_recv().is_ok() {}
        self.pool.stop();
    }

    async fn maintain(&self) {
        loop {
            let threads = self.config.load().remote_log_reader_threads();
            self.pool.set_max_threads(usize::try_from(threads).unwrap_or(1));
            self.metrics.set_limit(Activity::Read, threads);
            sleep(EXPIRY_INTERVAL).await;
            self.expire_jobs();
            self.streams.lock().expire();
            self.cache.expire();
        }
    }

    /// Runs `work` on the reader's thread, for as long as the result is awaited.
    fn call<T: Send + 'static>(
        &self,
        work: BoxFuture<'static, Result<T, ReadError>>,
    ) -> BoxFuture<'static, Result<T, ReadError>> {
        let (mut done, result) = oneshot::channel();
        self.spawner.spawn(async move {
            tokio::select! {
                biased;
                () = done.closed() => {}
                output = work => drop(done.send(output)),
            }
        });
        Box::pin(async { result.await.unwrap_or(Err(ReadError::Stopped)) })
    }

    /// Counts and logs a failure.
    fn report(&self, partition: &Partition, error: &ReadError) {
        if matches!(error, ReadError::NotReady | ReadError::Stopped) {
            return;
        }
        self.metrics.count(&partition.topic.name, Meter::FetchErrors, 1);
        let mut last_warning = self.last_warning.lock();
        if last_warning.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
            *last_warning = Some(Instant::now());
            tracing::warn!(%partition, %error, "a read from tiered storage failed");
        }
    }
}

/// The leader epochs and the producers at the end of a segment.
async fn state_after(cache: &Arc<Cache>, segment: &Arc<RemoteSegment>) -> Result<RemoteState, ReadError> {
    let index = |kind| cache.index(segment, kind);
    let (epochs, producers) = try_join(index(IndexKind::LeaderEpoch), index(IndexKind::ProducerSnapshot)).await?;
    RemoteState::parse(segment.last_offset.saturating_add(1), &epochs, &producers)
        .map_err(|error| cache.reject(segment, error))
}

/// The big-endian bytes of a field in an index entry.
fn field<const N: usize>(entry: &[u8], at: usize) -> [u8; N] {
    *entry[at..].first_chunk().expect("entries have a fixed size")
}
