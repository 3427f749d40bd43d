//! The remote segments of the cluster, as `__remote_log_metadata` records them.
//!
//! Every broker replays all partitions of the topic, so that any broker can finish the deletion of a topic or write a
//! backup. Only replayed records change the catalog: a write counts once it has been read back.

mod feed;
mod record;
mod segments;
mod snapshot;
mod state;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;

use std::any::Any;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
pub use milena_peers::topic_client::EndOffset;
use milena_protocol::ErrorCode;
use parking_lot::RwLock;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout_at};

use crate::segment::{RemoteSegment, SegmentState, TopicIdPartition};
pub use record::{encode, metadata_partition};
pub use segments::Segments;
pub use state::Position;
use state::{Shard, State};

/// The name of the metadata topic.
pub const TOPIC: &str = "__remote_log_metadata";
/// Limit on the records of one batch, which keeps it far below the default `max.message.bytes`.
const MAX_BATCH_RECORDS: usize = 200;
/// Limit on the time of one write or catch-up, so that its caller can check again whether it still leads.
const MAX_TIMEOUT: Duration = Duration::from_secs(30);
const MIN_BACKOFF: Duration = Duration::from_millis(50);
const MAX_BACKOFF: Duration = Duration::from_secs(1);

/// A client of the metadata topic. It does not retry.
pub trait MetadataLog: Any + Send + Sync {
    /// Appends one batch with acks=all. After an error it may still be appended, but not behind a later one.
    fn append<'a>(&'a self, index: i32, values: &'a [Vec<u8>]) -> BoxFuture<'a, Result<(), ErrorCode>>;

    /// An offset above all committed records of a partition.
    fn end_offset(&self, index: i32) -> BoxFuture<'_, Result<EndOffset, ErrorCode>>;

    /// Why the topic can't be created or read, if that has lasted.
    fn error(&self) -> Option<String>;
}

/// Why the catalog can't be read or written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum CatalogError {
    /// The partition's records are not replayed yet.
    #[error("{TOPIC} is not replayed yet")]
    NotReady,
    /// The last error of the metadata topic. A write may still take effect.
    #[error("{TOPIC} is unavailable: {0}{remedy}", remedy = remedy(*.0))]
    Unavailable(ErrorCode),
    /// The segment is invalid, or its state does not allow the change.
    #[error("the segment is invalid, or another broker has changed its state")]
    Rejected,
}

fn remedy(code: ErrorCode) -> &'static str {
    match code {
        ErrorCode::TOPIC_AUTHORIZATION_FAILED => "; allow the brokers' principal to Create, Read and Write the topic",
        ErrorCode::INVALID_REPLICATION_FACTOR => {
            "; start more brokers, or lower rlmm.config.remote.log.metadata.topic.replication.factor"
        }
        _ => "",
    }
}

/// The condition of the catalog.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Health {
    /// Whether all partitions of the metadata topic are replayed.
    pub is_ready: bool,
    /// The number of invalid records.
    pub skipped_records: u64,
    /// The number of the topic's partitions that are known to have lost records.
    pub losses: u64,
    /// Why the topic can't be created or read.
    pub error: Option<String>,
}

/// A handle to a broker's catalog.
#[derive(Clone)]
pub struct Catalog(Arc<Shared>);

struct Shared {
    state: RwLock<State>,
    changed: Notify,
    log: Arc<dyn MetadataLog>,
    timeout: Duration,
}

impl Catalog {
    /// An empty catalog. A write or catch-up fails after `timeout`, or after 30 s if that is less.
    pub fn new(log: Arc<dyn MetadataLog>, timeout: Duration) -> Self {
        Self(Arc::new(Shared {
            state: RwLock::default(),
            changed: Notify::new(),
            log,
            timeout: timeout.min(MAX_TIMEOUT),
        }))
    }

    /// Whether the partition's records have been replayed. The latest ones may still be missing.
    pub fn is_ready(&self, partition: &TopicIdPartition) -> bool {
        self.0.state.read().shard_of(partition).is_some_and(|shard| shard.position.is_ready)
    }

    /// The partition's segments at this moment.
    ///
    /// # Errors
    /// [`CatalogError::NotReady`].
    pub fn segments(&self, partition: &TopicIdPartition) -> Result<Arc<Segments>, CatalogError> {
        let state = self.0.state.read();
        let shard = state.shard_of(partition).filter(|shard| shard.position.is_ready).ok_or(CatalogError::NotReady)?;
        Ok(shard.partitions.get(partition).cloned().unwrap_or_default())
    }

    /// The ready partitions that have a segment in any state, including those of deleted topics.
    pub fn partitions(&self) -> Vec<TopicIdPartition> {
        let state = self.copy_state();
        let ready = state.shards.iter().filter(|shard| shard.position.is_ready).flat_map(|shard| &shard.partitions);
        ready.filter(|(_, segments)| !segments.is_empty()).map(|(partition, _)| partition.clone()).collect()
    }

    /// Rises whenever records that may be the partition's are found to be lost or invalid. Zero proves nothing: the
    /// snapshot can be lost together with the records.
    pub fn losses(&self, partition: &TopicIdPartition) -> u32 {
        self.0.state.read().shard_of(partition).map_or(0, Shard::incidents)
    }

    /// The condition of all partitions.
    pub fn health(&self) -> Health {
        let error = self.0.log.error();
        let shards = &self.0.state.read().shards;
        Health {
            is_ready: !shards.is_empty() && shards.iter().all(|shard| shard.position.is_ready),
            skipped_records: shards.iter().map(|shard| u64::from(shard.skipped_records)).sum(),
            losses: shards.iter().filter(|shard| shard.losses > 0).count() as u64,
            error,
        }
    }

    /// Returns once the partition is ready, and has all records that were committed before this call.
    ///
    /// # Errors
    /// At the timeout.
    pub async fn catch_up(&self, partition: &TopicIdPartition) -> Result<(), CatalogError> {
        self.catch_up_by(partition, Instant::now() + self.0.timeout).await
    }

    /// Records the states of segments of one partition, in order, and returns once they are read back.
    ///
    /// # Errors
    /// [`CatalogError`]. Any of the states may have been recorded.
    pub async fn write(&self, segments: &[RemoteSegment]) -> Result<(), CatalogError> {
        for batch in segments.chunks(MAX_BATCH_RECORDS) {
            let partition = &batch[0].partition;
            assert!(batch.iter().all(|it| it.partition == *partition), "a write for {partition} has other partitions");
            let values: Vec<_> = batch.iter().map(encode).collect();
            // An invalid record would end the consumer of every Kafka broker.
            if values.iter().any(|value| record::decode(value).is_err()) {
                return Err(CatalogError::Rejected);
            }
            let deadline = Instant::now() + self.0.timeout;
            self.retry(partition, deadline, |index| self.0.log.append(index, &values)).await?;
            self.catch_up_by(partition, deadline).await?;
            let known = self.segments(partition)?;
            if !batch.iter().all(|segment| has_taken_effect(segment, &known)) {
                return Err(CatalogError::Rejected);
            }
        }
        Ok(())
    }

    /// Records the unknown ones among a partition's complete segments in the store as finished.
    ///
    /// # Errors
    /// The errors of [`write`](Self::write).
    pub async fn register(&self, found: &[RemoteSegment]) -> Result<(), CatalogError> {
        // Both records of a segment are in one batch, so that a crash leaves no unfinished copy to be deleted.
        for batch in found.chunks(MAX_BATCH_RECORDS / 2) {
            let known = self.segments(&batch[0].partition)?;
            let states = [SegmentState::CopyStarted, SegmentState::CopyFinished];
            let unknown = batch.iter().filter(|segment| known.get(segment.id).is_none());
            let records: Vec<_> =
                unknown.flat_map(|it| states.map(|state| RemoteSegment { state, ..it.clone() })).collect();
            self.write(&records).await?;
        }
        Ok(())
    }

    async fn catch_up_by(&self, partition: &TopicIdPartition, deadline: Instant) -> Result<(), CatalogError> {
        let (index, end) = self.retry(partition, deadline, |index| self.0.log.end_offset(index)).await?;
        loop {
            let changed = self.0.changed.notified();
            let has_reached = self.0.state.read().has_reached(index, end);
            if has_reached && self.is_ready(partition) {
                return Ok(());
            }
            timeout_at(deadline, changed).await.map_err(|_| CatalogError::NotReady)?;
        }
    }

    /// Repeats a request to the metadata partition of `partition`, and returns its index with the response.
    async fn retry<'a, T>(
        &self,
        partition: &TopicIdPartition,
        deadline: Instant,
        request: impl Fn(i32) -> BoxFuture<'a, Result<T, ErrorCode>>,
    ) -> Result<(i32, T), CatalogError> {
        let mut backoff = MIN_BACKOFF;
        loop {
            let index = self.0.state.read().index_of(partition);
            let code = match index {
                None => ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
                Some(index) => match timeout_at(deadline, request(index)).await {
                    Ok(Ok(response)) => return Ok((index, response)),
                    Ok(Err(code)) => code,
                    Err(_) => ErrorCode::REQUEST_TIMED_OUT,
                },
            };
            if Instant::now() + backoff >= deadline {
                return Err(CatalogError::Unavailable(code));
            }
            sleep(backoff).await;
            backoff = MAX_BACKOFF.min(2 * backoff);
        }
    }

    /// For work on all partitions, which must not hold the lock that fetches take. Its cost does not grow with them.
    fn copy_state(&self) -> State {
        self.0.state.read().clone()
    }

    fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let result = change(&mut self.0.state.write());
        self.0.changed.notify_waiters();
        result
    }
}

/// Whether a segment has the written state, or the one that finishes it.
fn has_taken_effect(written: &RemoteSegment, known: &Segments) -> bool {
    use SegmentState::{CopyFinished, CopyStarted, DeleteFinished, DeleteStarted};
    let state = known.get(written.id).map_or(DeleteFinished, |segment| segment.state);
    state == written.state
        || matches!((written.state, state), (CopyStarted, CopyFinished) | (DeleteStarted, DeleteFinished))
}
