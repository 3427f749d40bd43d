//! Executes the engine's jobs. Before each step, a job checks that the facts of its decision still hold.

mod copy;
mod cut;
mod delete;
mod history;
mod log_starts;
mod store_check;
mod sweep;
mod tails;

use std::cell::Cell;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use milena_protocol::ErrorCode;
use milena_replica::partition::{Partition, TieredLog, TieringError};
use milena_runtime::{Env, ThreadPool};
use milena_types::{BrokerId, LeaderEpoch, Offset};

use super::Lifecycle;
use super::engine::{Job, Outcome, Role};
use super::slots::Slots;
use super::survey::Policy;
use crate::catalog::{CatalogError, Segments};
use crate::metrics::{Activity, Meter};
use crate::ownership::{Claim, OwnershipError};
use crate::quota::Quota;
use crate::rebuild::Search;
use crate::segment::{RemoteSegment, SegmentState, TopicIdPartition};

/// The partitions whose objects are searched for lost segments at a time.
const MAX_SEARCHES: usize = 8;
/// The threads that verify segments, and as many for checkpoints.
const POOL_THREADS: usize = 2;
/// A job ends if its log stays locked this long, because the wait blocks all partitions.
const LOCK_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, thiserror::Error)]
enum JobError {
    #[error(transparent)]
    Log(#[from] TieringError),
    #[error(transparent)]
    Catalog(#[from] CatalogError),
    #[error(transparent)]
    Store(#[from] io::Error),
    #[error(
        "{0}; correct that, or set milena.relay.enable=false for the topic to go without the records in the relay's objects"
    )]
    Tail(io::Error),
    #[error(transparent)]
    Ownership(OwnershipError),
    #[error("the controller has not confirmed that this broker's metadata is current: {0}")]
    Unconfirmed(ErrorCode),
    #[error("allow the brokers' principal to Describe the cluster, so that the controller can confirm deletions")]
    Unauthorized,
    #[error("an in-sync replica has not taken over the log start offset")]
    LogStartNotReplicated,
    #[error("its custom metadata has {0} bytes; raise remote.log.metadata.custom.metadata.max.bytes")]
    CustomMetadataTooLarge(usize),
    #[error(
        "the store has no object in {directory}; check the bucket and prefix, or if the objects are lost, delete the records before {end}"
    )]
    EmptyStore { directory: String, end: Offset },
    #[error(
        "the store has no object in {directory}; check the bucket and prefix, or if the objects are gone, create any object there"
    )]
    NothingToPurge { directory: String },
}

const SUPERSEDED: JobError = JobError::Log(TieringError::Superseded);

type Result<T = ()> = std::result::Result<T, JobError>;

/// The limits and threads that all partitions share.
pub(super) struct Resources {
    pub broker: BrokerId,
    copies: Slots,
    deletions: Slots,
    searches: Slots,
    tails: tails::Tails,
    log_starts: log_starts::LogStarts,
    /// Its lock queues the waiting partitions in order.
    quota: tokio::sync::Mutex<Quota>,
    exporters: ThreadPool,
    /// Separate, so that an election does not wait for the verification of large segments.
    checkpointers: ThreadPool,
}

impl Resources {
    pub(super) fn new(parts: &Lifecycle) -> Self {
        let config = parts.config.load();
        let window = config.remote_log_manager_copy_quota_window_size();
        Self {
            broker: config.node_id(),
            copies: Slots::new(1),
            deletions: Slots::new(1),
            searches: Slots::new(MAX_SEARCHES),
            tails: tails::Tails::default(),
            log_starts: log_starts::LogStarts::default(),
            quota: Quota::new(window, config.remote_log_manager_copy_quota_window_num()).into(),
            exporters: parts.storage.env().pool("remote-export", POOL_THREADS),
            checkpointers: parts.storage.env().pool("remote-sync", POOL_THREADS),
        }
    }

    pub(super) fn apply_config(&self, parts: &Lifecycle) {
        let config = parts.config.load();
        let copies = config.remote_log_manager_copier_thread_pool_size();
        self.copies.set_limit(copies as usize);
        self.deletions.set_limit(config.remote_log_manager_expiration_thread_pool_size() as usize);
        parts.metrics.set_limit(Activity::Task, copies);
        parts.metrics.set_limit(Activity::Read, config.remote_log_reader_threads());
    }

    pub(super) fn stop(&self) {
        self.exporters.stop();
        self.checkpointers.stop();
    }
}

/// What the jobs of a partition leave to later ones.
#[derive(Default)]
pub(super) struct Progress {
    /// The leader epoch and the catalog's losses with which it last passed [`Context::check_store`].
    store_checked: Cell<Option<(LeaderEpoch, u32)>>,
    search: Search,
}

/// A partition, as the engine saw it when it started a job.
#[derive(Clone)]
pub(super) struct Context<'a> {
    pub parts: &'a Lifecycle,
    pub resources: &'a Resources,
    pub id: TopicIdPartition,
    pub role: Role,
    pub replica: Option<Arc<Partition>>,
    pub log: Arc<TieredLog>,
    pub losses: u32,
    pub progress: Rc<Progress>,
}

impl Context<'_> {
    pub(super) async fn run(&self, job: Job) -> Outcome {
        let errors = match job {
            Job::Copy(_) => Some(Meter::CopyErrors),
            Job::Delete(_) | Job::Purge(_) => Some(Meter::DeleteErrors),
            _ => None,
        };
        let (action, result) = match job {
            Job::CatchUp => ("look up the remote segments", self.catch_up().await.map(drop)),
            Job::Adopt => ("lead before the log is compared with remote storage", self.adopt().await),
            Job::CompleteEpochs => ("restore the leader epochs from remote storage", self.complete_epochs().await),
            Job::Recover => ("search remote storage for missing segments", self.search_gaps().await),
            Job::Copy(candidates) => ("copy a segment to remote storage", self.copy(&candidates).await),
            Job::Sweep => ("sweep remote storage", self.sweep().await),
            Job::RaiseLogStart(offset) => ("expire remote segments", self.expire(offset).await),
            Job::Cut(_) => ("save the remote records that a rejoin has given up", self.cut_stranded().await),
            Job::Delete(segments) => ("delete remote segments", self.delete_garbage(&segments).await),
            Job::Purge(segments) => ("delete remote segments", self.purge(&segments).await),
        };
        match result {
            Ok(()) => Outcome::Done,
            Err(JobError::Log(TieringError::Superseded)) => Outcome::Superseded,
            Err(error) => {
                errors.into_iter().for_each(|meter| self.count(meter, 1));
                Outcome::Failed(format!("cannot {action}: {error}"))
            }
        }
    }

    fn env(&self) -> &Env {
        self.parts.storage.env()
    }

    fn count(&self, meter: Meter, count: u64) {
        self.parts.metrics.count(&self.id.topic, meter, count);
    }

    /// The replica, unless its role, lineage or settings have changed or the catalog has lost records.
    fn unchanged_replica(&self) -> Result<&Arc<Partition>> {
        let replica = self.replica_in_lineage()?;
        let role = Policy::of(self.id.topic_id, &replica.settings()).map_or(Role::Disabled, Role::Replica);
        let is_unchanged = role == self.role && !self.has_new_losses();
        is_unchanged.then_some(replica).ok_or(SUPERSEDED)
    }

    /// The replica, unless its leader or lineage has changed or its log hangs.
    fn replica_in_lineage(&self) -> Result<&Arc<Partition>> {
        let responsive = self.replica.as_ref().filter(|it| it.try_log_for(LOCK_TIMEOUT).is_some());
        responsive.filter(|it| it.tiering().is_unchanged(&self.log)).ok_or(SUPERSEDED)
    }

    fn has_new_losses(&self) -> bool {
        self.parts.catalog.losses(&self.id) != self.losses
    }

    /// Runs `work`, which blocks on the disk.
    async fn on_pool<T: Send + 'static>(
        &self,
        pool: &ThreadPool,
        work: impl FnOnce(&Arc<Partition>, &TieredLog) -> std::result::Result<T, TieringError> + Send + 'static,
    ) -> Result<T> {
        let replica = Arc::clone(self.unchanged_replica()?);
        let log = Arc::clone(&self.log);
        Ok(pool.call(move || work(&replica, &log)).await.ok_or(SUPERSEDED)??)
    }

    fn segments(&self) -> Result<Arc<Segments>> {
        Ok(self.parts.catalog.segments(&self.id)?)
    }

    async fn catch_up(&self) -> Result<Arc<Segments>> {
        self.parts.catalog.catch_up(&self.id).await?;
        self.segments()
    }

    async fn check_ownership(&self) -> Result {
        let image = self.parts.images.borrow().clone();
        self.parts.ownership.check(&image, self.id.topic_id).await.map_err(|error| match error {
            OwnershipError::Store(error) => JobError::Store(error),
            error => JobError::Ownership(error),
        })
    }

    /// Empty if the topic has none.
    async fn claim(&self) -> Result<Arc<Claim>> {
        Ok(self.parts.ownership.last_claim(self.id.topic_id).await?.unwrap_or_default())
    }

    /// Writes a new state of `segments` to the catalog.
    async fn record<'s>(&self, state: SegmentState, segments: impl IntoIterator<Item = &'s RemoteSegment>) -> Result {
        let broker = self.resources.broker;
        let now_ms = self.env().now_ms();
        let changed = |segment: &RemoteSegment| {
            // Retention counts from the time of a finished copy.
            let event_timestamp_ms =
                if state == SegmentState::CopyFinished { segment.event_timestamp_ms } else { now_ms };
            RemoteSegment { state, broker, event_timestamp_ms, ..segment.clone() }
        };
        Ok(self.parts.catalog.write(&segments.into_iter().map(changed).collect::<Vec<_>>()).await?)
    }
}
