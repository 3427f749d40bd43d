//! Connects the transaction coordinator to the broker and writes transaction markers. The thread that ends a
//! transaction appends the markers to the local partitions. If `flush.messages` requires a flush, the transaction
//! completes after it.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};

use milena_config::BrokerConfig;
use milena_coordinator::group::Groups;
use milena_coordinator::transaction::{Effect, Ended, Request, TransactionSettings, Transactions};
use milena_log::TxnMarker;
use milena_protocol::{ErrorCode, Str};
use milena_records::{Compression, EndTransaction, TimestampType};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::coordinator::{CommitTimeout, Coordinator, CoordinatorEngine, Perform};
use super::shard::Shard;
use super::{Shared, marker_error};
use crate::metadata_cache::MetadataCache;
use milena_replica::partition::{CommitListener, CommitTicket, Partition};
use milena_replica::replicas::Replicas;

/// How long a read-only request waits for a commit, in ms. Kafka has no setting for this, because its reads do not
/// wait.
const READ_TIMEOUT_MS: i32 = 5_000;

impl CoordinatorEngine for Transactions {
    const TOPIC: &'static str = "__transaction_state";

    fn empty() -> Self {
        Self::new()
    }

    fn settings(metadata: &MetadataCache) -> TransactionSettings {
        let (config, image) = (metadata.config(), metadata.image());
        let feature = image.features().iter().find(|(name, _)| *name == "transaction.version");
        TransactionSettings {
            version: feature.map_or(0, |(_, level)| level),
            timeouts_interval_ms: config.transaction_abort_timed_out_cleanup_interval_ms(),
            id_expiration_ms: config.transactional_id_expiration_ms(),
            expiry_interval_ms: config.transaction_remove_expired_cleanup_interval_ms(),
        }
    }

    fn compression(_: &BrokerConfig) -> Compression {
        Compression::None
    }

    fn load_buffer_bytes(config: &BrokerConfig) -> i32 {
        config.transaction_state_log_load_buffer_size()
    }

    fn commit_timeout(&self, request: &Request<'_>, _: &BrokerConfig) -> CommitTimeout {
        let ms = self.write_timeout_ms(request).unwrap_or(READ_TIMEOUT_MS);
        CommitTimeout { ms, error: ErrorCode::COORDINATOR_NOT_AVAILABLE }
    }

    fn summary(&self) -> String {
        format!("{} records of {} transactional ids", self.replayed(), self.len())
    }

    fn topics_deleted(_: &[String]) -> Option<Request<'_>> {
        None
    }
}

/// Writes the markers that end transactions.
pub(crate) struct MarkerWriter {
    shared: Arc<Shared>,
    replicas: Arc<Replicas>,
    groups: Arc<Coordinator<Groups>>,
    /// The transactional ids whose abort needs a new producer id.
    aborts: Mutex<BTreeSet<Arc<str>>>,
    abort_added: Notify,
}

impl MarkerWriter {
    pub(super) fn new(shared: Arc<Shared>, replicas: Arc<Replicas>, groups: Arc<Coordinator<Groups>>) -> Self {
        Self { shared, replicas, groups, aborts: Mutex::default(), abort_added: Notify::new() }
    }

    /// Waits for transactions whose abort needs a new producer id.
    pub(super) async fn next_aborts(&self) -> BTreeSet<Arc<str>> {
        self.abort_added.notified().await;
        std::mem::take(&mut self.aborts.lock())
    }

    /// The function that performs the transaction coordinator's effects.
    pub(super) fn perform(self: &Arc<Self>) -> Perform<Transactions> {
        let writer = Arc::clone(self);
        Arc::new(move |shard, effect| match effect {
            Effect::WriteMarkers(ended) => writer.end(shard, ended),
            Effect::ProducerIdRequired(id) => {
                writer.aborts.lock().insert(id);
                writer.abort_added.notify_one();
            }
        })
    }

    /// Appends the marker that ends a transaction to a partition.
    ///
    /// # Errors
    /// The error code for the WriteTxnMarkers response.
    pub(crate) fn append(
        &self,
        topic: &str,
        partition: i32,
        marker: TxnMarker,
    ) -> Result<(Arc<Partition>, CommitTicket), ErrorCode> {
        let topics = self.replicas.topics();
        let hosted = topics.by_name(topic).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
        let to = hosted.leader(partition)?;
        let log_append_time = to.settings().records.timestamp_type == TimestampType::LogAppendTime;
        let (marker, now_ms) = (TxnMarker { log_append_time, ..marker }, self.shared.env.now_ms());
        let shard = if topic == Groups::TOPIC { self.groups.shard_at(partition) } else { None };
        let ticket = match shard.filter(|shard| shard.is_current()) {
            Some(shard) => shard.append_marker(&marker, now_ms)?,
            None if topic == Groups::TOPIC => return Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS),
            None => {
                let appended = to.append_marker(&marker, None, now_ms).map_err(|error| to.append_error(&error))?;
                appended.map_err(marker_error)?
            }
        };
        Ok((Arc::clone(to), ticket))
    }

    /// Writes a transaction's markers and reports the completed partitions to its coordinator.
    fn end(&self, shard: &Shard<Transactions>, ended: Ended) {
        let marker = TxnMarker {
            producer_id: ended.producer.id,
            producer_epoch: ended.producer.epoch,
            end: EndTransaction { committed: ended.committed, coordinator_epoch: shard.leader_epoch.0 },
            transaction_version: ended.version,
            log_append_time: false,
        };
        let (mut done, mut waiting) = (Vec::new(), Vec::new());
        for (topic, index) in &ended.partitions {
            match self.append(topic, *index, marker) {
                Ok((partition, ticket)) => waiting.push(Awaited { at: (topic.clone(), *index), partition, ticket }),
                Err(error) if self.needs_no_marker(topic, *index, error) => done.push((topic.clone(), *index)),
                Err(error) => {
                    tracing::warn!(id = %ended.id, %topic, index, ?error, "a marker can't be written; it will be retried");
                }
            }
        }
        let wait =
            Arc::new(MarkerWait { shard: shard.weak(), ended, state: Mutex::new(Some(Progress { done, waiting })) });
        if !wait.committed() {
            return;
        }
        let partitions: Vec<_> = match &*wait.state.lock() {
            Some(progress) => progress.waiting.iter().map(|awaited| Arc::clone(&awaited.partition)).collect(),
            None => Vec::new(),
        };
        partitions.iter().for_each(|partition| partition.add_listener(Arc::clone(&wait) as Arc<dyn CommitListener>));
        wait.committed();
    }

    /// Whether the transaction is complete in a partition that rejected the marker with `error`.
    fn needs_no_marker(&self, topic: &str, partition: i32, error: ErrorCode) -> bool {
        match error {
            ErrorCode::UNKNOWN_TOPIC_OR_PARTITION => {
                let image = self.shared.metadata.image();
                image.topics().get(topic).and_then(|topic| topic.partition(partition)).is_none()
            }
            // The partition has seen a newer producer or coordinator epoch, so the transaction has ended there.
            ErrorCode::INVALID_PRODUCER_EPOCH | ErrorCode::TRANSACTION_COORDINATOR_FENCED => true,
            _ => false,
        }
    }
}

/// An appended marker that waits to be committed.
struct Awaited {
    at: (String, i32),
    partition: Arc<Partition>,
    ticket: CommitTicket,
}

/// Tracks a transaction's appended markers until all are committed.
struct MarkerWait {
    shard: Weak<Shard<Transactions>>,
    ended: Ended,
    /// `None` once the coordinator has been notified.
    state: Mutex<Option<Progress>>,
}

struct Progress {
    /// Partitions that no longer need a marker.
    done: Vec<(String, i32)>,
    /// Markers that are not known to be committed.
    waiting: Vec<Awaited>,
}

impl CommitListener for MarkerWait {
    fn committed(&self) -> bool {
        let done = {
            let mut state = self.state.lock();
            let Some(Progress { done, waiting }) = &mut *state else { return false };
            waiting.retain_mut(|awaited| match awaited.partition.commit_status(awaited.ticket) {
                None => true,
                Some(outcome) => {
                    if outcome.is_ok() {
                        done.push(std::mem::take(&mut awaited.at));
                    }
                    false
                }
            });
            if !waiting.is_empty() {
                return true;
            }
            let done = std::mem::take(done);
            *state = None;
            done
        };
        let Some(shard) = self.shard.upgrade() else { return false };
        let partitions: Vec<(Str<'_>, i32)> = done.iter().map(|(topic, at)| (topic.as_str().into(), *at)).collect();
        shard.request(Request::Marked { id: &self.ended.id, producer: self.ended.producer, partitions: &partitions });
        false
    }
}
