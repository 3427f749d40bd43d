//! The remote reads of one Fetch or ShareFetch. The request passes over its partitions without blocking, waits, and passes
//! again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use milena_protocol::{ErrorCode, Uuid};
use milena_replica::partition::{FetchedSlice, Isolation, Partition};
use milena_types::Offset;
use tokio::time::{Instant, timeout_at};

use super::Reader;
use super::fetch::Query;
use super::jobs::{FAST_READ, Job, JobKey};
use super::spans::Tiers;
use crate::metrics::{Active, Activity, Meter};

/// The least share of a partition in a request's budget. Smaller reads would cost too many requests to the store.
const MIN_READ_BYTES: usize = 256 << 10;
/// Remote records wait for the request's other reads until those are this old.
const LINGER: Duration = Duration::from_millis(150);

/// What a response has so far. It decides how long unfinished reads may delay the response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ResponseContent {
    /// No reason to respond.
    Nothing,
    /// Only remote records.
    Remote,
    /// Enough local records, or an error.
    Local,
}

/// The remote reads of one request.
pub struct RemoteReads {
    reader: Arc<Reader>,
    /// The end of `remote.fetch.max.wait.ms`.
    deadline: Instant,
    /// No read starts once a pass has this many bytes.
    budget: usize,
    max_read_bytes: usize,
    /// Whether the broker is over its quota. Checked once.
    is_throttled: bool,
    hides_empty: bool,
    jobs: BTreeMap<(Uuid, i32), Arc<Job>>,
    /// The bytes that the current pass has found or expects.
    planned: usize,
    /// The unfinished reads of the current pass.
    pending: Vec<Arc<Job>>,
    _delayed: Active,
}

impl RemoteReads {
    /// For a request with a limit of `max_bytes`, and this number of remote `partitions`.
    pub fn new(reader: &Arc<Reader>, max_bytes: usize, partitions: usize) -> Self {
        let config = reader.config.load();
        // Responses get smaller while clients are slow to receive them, so that they do not fill the cache.
        let memory = (reader.cache.capacity / 2).saturating_sub(reader.unsent_bytes.load(Ordering::Relaxed)) / 2;
        let delay = reader.quota.delay(reader.env.monotonic(), config.remote_log_manager_fetch_max_bytes_per_second());
        reader.metrics.fetch_throttle.record(delay, 1);
        Self {
            reader: Arc::clone(reader),
            deadline: Instant::now() + config.remote_fetch_max_wait(),
            budget: memory.min(max_bytes).max(1),
            max_read_bytes: (memory / partitions.max(1)).max(MIN_READ_BYTES).min(max_bytes),
            is_throttled: !delay.is_zero(),
            hides_empty: false,
            jobs: BTreeMap::new(),
            planned: 0,
            pending: Vec::new(),
            _delayed: reader.metrics.begin(Activity::DelayedFetch),
        }
    }

    /// Whether to leave out the empty batches of a mirror's copy, as
    /// [`read_for_consumer`](milena_replica::partition::MirrorView::read_for_consumer) does.
    #[must_use]
    pub fn hide_empty_batches(mut self, hides_empty: bool) -> Self {
        self.hides_empty = hides_empty;
        self
    }

    /// Begins a pass over the partitions.
    pub fn begin_pass(&mut self) {
        self.planned = 0;
        self.pending.clear();
    }

    /// As [`Partition::read`], but `None` also while the read is running, or the quota or the budget keeps it from starting.
    /// `max_bytes` is the partition's limit, and `left` is what remains of the response's.
    ///
    /// # Errors
    /// The partition's error code.
    pub fn read(
        &mut self,
        partition: &Arc<Partition>,
        offset: Offset,
        max_bytes: usize,
        left: usize,
        at_least_one: bool,
        isolation: Isolation,
    ) -> Result<Option<FetchedSlice>, ErrorCode> {
        let read_bytes = max_bytes.min(self.max_read_bytes);
        let hides_empty = self.hides_empty && partition.mirror().may_have_fillers();
        let query = Query { partition: Arc::clone(partition), offset, isolation, max_bytes: read_bytes, hides_empty };
        let Some(job) = self.job(query) else { return Ok(None) };
        let Some(finished) = job.finished.get() else {
            self.planned += read_bytes;
            self.pending.push(job);
            return Ok(None);
        };
        let Ok(Some(records)) = &finished.result else {
            self.reader.forget_job(&job);
            return finished.result.as_ref().map(|_| None).map_err(|error| error.code());
        };
        let found = records.limited(max_bytes.min(left), at_least_one);
        self.planned += found.as_ref().map_or(read_bytes, |found| found.slice.len);
        Ok(found)
    }

    /// When the remote segment that has `offset` was last written, ms since 1970.
    pub fn written_ms(&self, partition: &Partition, offset: Offset) -> Option<i64> {
        Some(Tiers::of(partition, &self.reader.catalog).ok()?.copies(offset).first()?.segment.event_timestamp_ms)
    }

    fn job(&mut self, query: Query) -> Option<Arc<Job>> {
        let key = JobKey::new(&query);
        let own = self.jobs.remove(&key.partition).filter(|job| job.key == key);
        let job = match own.or_else(|| self.reader.jobs.lock().get(&key).cloned()) {
            Some(job) => job,
            None if self.is_throttled || self.planned >= self.budget => return None,
            None => self.reader.start_job(key, query)?,
        };
        self.jobs.insert(key.partition, Arc::clone(&job));
        Some(job)
    }

    /// Whether the pass has read this partition from the remote tier.
    pub fn has_read(&self, partition: &Partition) -> bool {
        self.jobs.contains_key(&(partition.topic.id, partition.index))
    }

    /// Ends a partition's read, if it has one, and charges the `bytes` that go to the client to the quota.
    pub fn collect(&mut self, partition: &Partition, bytes: usize) {
        let Some(job) = self.jobs.remove(&(partition.topic.id, partition.index)) else { return };
        let Reader { env, config, metrics, quota, .. } = &*self.reader;
        self.reader.forget_job(&job);
        metrics.count(&partition.topic.name, Meter::FetchBytes, bytes as u64);
        quota.record(env.monotonic(), bytes as u64, config.load().remote_log_manager_fetch_max_bytes_per_second());
    }

    /// Until when the response waits for the unfinished reads of the pass; `None` if there are none.
    pub fn wait_until(&self, content: ResponseContent) -> Option<Instant> {
        let started = self.pending.iter().map(|job| job.started).max()?;
        Some(self.deadline.min(match content {
            ResponseContent::Nothing => self.deadline,
            ResponseContent::Remote => started + LINGER,
            ResponseContent::Local if self.reader.is_slow.load(Ordering::Relaxed) => started,
            ResponseContent::Local => started + FAST_READ,
        }))
    }

    /// Completes when another pass is due: a read has finished, and so have the others that its records would wait for.
    pub fn progress(&self) -> BoxFuture<'static, ()> {
        let Some(until) = self.wait_until(ResponseContent::Remote) else { return Box::pin(std::future::pending()) };
        let finished = self.pending.iter().cloned().map(|job| async move { _ = job.finished.wait().await });
        let mut finished: FuturesUnordered<_> = finished.collect();
        Box::pin(async move {
            finished.next().await;
            _ = timeout_at(until, finished.count()).await;
        })
    }
}

impl Drop for RemoteReads {
    fn drop(&mut self) {
        if !self.pending.is_empty() && Instant::now() >= self.deadline {
            self.reader.metrics.expired_fetches.add(1);
        }
    }
}
