//! The reads that are running, or have finished and are not collected yet. Requests for the same records share one.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::BoxFuture;
use milena_protocol::Uuid;
use milena_replica::partition::{FetchedSlice, Isolation, Partition};
use milena_types::{LeaderEpoch, Offset};
use tokio::sync::SetOnce;
use tokio::time::{Instant, sleep_until, timeout};

use super::fetch::{Query, Records};
use super::{JOB_TIMEOUT, ReadError, Reader};
use crate::metrics::{Activity, Meter};

const MAX_JOBS: usize = 4096;
/// A read that takes longer, or fails, marks the store as slow.
pub(super) const FAST_READ: Duration = Duration::from_millis(25);
/// A read fails no sooner than this, because clients retry without a backoff.
const ERROR_DELAY: Duration = Duration::from_millis(250);
/// How long records wait for the client's next request.
const KEEP_RECORDS: Duration = Duration::from_secs(30);
/// The same for errors, and for records while memory is short.
const KEEP_BRIEFLY: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct JobKey {
    pub partition: (Uuid, i32),
    /// Another epoch may have other records at the offset.
    leader_epoch: LeaderEpoch,
    offset: Offset,
    isolation: u8,
    hides_empty: bool,
}

impl JobKey {
    pub(super) fn new(query: &Query) -> Self {
        let Query { ref partition, offset, isolation, hides_empty, .. } = *query;
        let leader_epoch = partition.leader_epoch();
        Self {
            partition: (partition.topic.id, partition.index),
            leader_epoch,
            offset,
            isolation: isolation as u8,
            hides_empty,
        }
    }
}

pub(super) struct Job {
    pub key: JobKey,
    pub started: Instant,
    pub finished: SetOnce<Finished>,
}

pub(super) struct Finished {
    at: Instant,
    pub result: Result<Option<Records>, ReadError>,
}

pub(super) type Jobs = BTreeMap<JobKey, Arc<Job>>;

impl Reader {
    /// Reads at least the batch that has `offset`, within `limit` and regardless of the quota.
    pub fn read_batch(
        self: &Arc<Self>,
        partition: &Arc<Partition>,
        offset: Offset,
        limit: Duration,
    ) -> BoxFuture<'static, Result<Option<FetchedSlice>, ReadError>> {
        let query = Query {
            partition: Arc::clone(partition),
            offset,
            isolation: Isolation::Uncommitted,
            max_bytes: 0,
            hides_empty: false,
        };
        let reader = Arc::clone(self);
        self.call(Box::pin(async move {
            Ok(timeout(limit, reader.fetch(&query)).await??.and_then(|records| records.limited(0, true)))
        }))
    }

    /// `None` while there are too many jobs.
    pub(super) fn start_job(self: &Arc<Self>, key: JobKey, query: Query) -> Option<Arc<Job>> {
        let mut jobs = self.jobs.lock();
        if jobs.len() >= MAX_JOBS {
            return None;
        }
        let job = jobs.entry(key).or_insert_with(|| {
            let job = Arc::new(Job { key, started: Instant::now(), finished: SetOnce::new() });
            self.spawner.spawn(Arc::clone(self).run_job(Arc::clone(&job), query));
            job
        });
        Some(Arc::clone(job))
    }

    async fn run_job(self: Arc<Self>, job: Arc<Job>, query: Query) {
        self.metrics.count(&query.partition.topic.name, Meter::FetchRequests, 1);
        let active = self.metrics.begin(Activity::Read);
        let mut fetch: BoxFuture<'_, _> = Box::pin(self.fetch(&query));
        let early = timeout(FAST_READ, &mut fetch).await;
        self.is_slow.store(!matches!(early, Ok(Ok(_))), Ordering::Relaxed);
        let result = match early {
            Ok(result) => result,
            Err(_) => timeout(JOB_TIMEOUT, fetch).await.unwrap_or(Err(ReadError::TimedOut)),
        };
        drop(active);
        // Otherwise retention has overtaken the read.
        if let Some(error) = result.as_ref().err().filter(|_| query.partition.is_remote(query.offset)) {
            self.report(&query.partition, error);
            sleep_until(job.started + ERROR_DELAY).await;
        }
        _ = job.finished.set(Finished { at: Instant::now(), result });
    }

    /// Makes the next request for the job's records read them again.
    pub(super) fn forget_job(&self, job: &Arc<Job>) {
        let mut jobs = self.jobs.lock();
        if jobs.get(&job.key).is_some_and(|listed| Arc::ptr_eq(listed, job)) {
            jobs.remove(&job.key);
        }
    }

    pub(super) fn expire_jobs(&self) {
        let mut jobs = self.jobs.lock();
        let is_short = self.cache.is_full()
            || self.unsent_bytes.load(Ordering::Relaxed) > self.cache.capacity / 4
            || jobs.len() > MAX_JOBS / 2;
        let is_fresh = |Finished { at, result }: &Finished| {
            at.elapsed() < if is_short || result.is_err() { KEEP_BRIEFLY } else { KEEP_RECORDS }
        };
        jobs.retain(|_, job| job.finished.get().is_none_or(is_fresh));
    }
}
