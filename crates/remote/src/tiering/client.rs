//! Writes the metadata topic and lists its offsets, as an ordinary client on the inter-broker listener.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use milena_metadata::Topic;
use milena_peers::metadata_cache::MetadataCache;
use milena_peers::producer_ids::ProducerIds;
use milena_peers::topic_client::{OffsetSpec, PartitionRef, Requester, Route, TopicClient};
use milena_protocol::ErrorCode;
use milena_records::{BatchBuilder, add_sequence};
use milena_runtime::Env;
use milena_types::Offset;
use parking_lot::Mutex;

use crate::catalog::{EndOffset, MetadataLog, TOPIC};

pub(super) const PURPOSE: &str = "remote-metadata";
/// How long an error must last to be reported. Those of an election or of a cluster's start end sooner.
const REPORT_DELAY: Duration = Duration::from_secs(10);

pub(super) struct MetadataTopic {
    pub env: Env,
    pub metadata: Arc<MetadataCache>,
    producer_ids: ProducerIds,
    /// By partition. Each has one batch in flight.
    producers: Mutex<BTreeMap<i32, SharedProducer>>,
    client: TopicClient,
    /// By partition, or `None` for the creation of the topic.
    failures: Mutex<BTreeMap<Option<i32>, Failure>>,
}

type SharedProducer = Arc<tokio::sync::Mutex<Option<Producer>>>;

/// The header of an idempotent producer's next batch.
#[derive(Clone, Copy)]
struct Producer {
    id: i64,
    epoch: i16,
    sequence: i32,
}

struct Failure {
    since: Duration,
    message: String,
}

impl MetadataTopic {
    pub(super) fn new(env: Env, metadata: Arc<MetadataCache>, producer_ids: ProducerIds) -> Self {
        Self {
            client: TopicClient::new(&env, &metadata, PURPOSE, Route::Listener),
            env,
            metadata,
            producer_ids,
            producers: Mutex::default(),
            failures: Mutex::default(),
        }
    }

    /// Sends the requests and logs lasting errors, for ever.
    pub(super) async fn serve(&self) {
        tokio::join!(biased; self.client.serve(), self.log_errors());
    }

    async fn log_errors(&self) {
        let mut logged = None;
        loop {
            tokio::time::sleep(REPORT_DELAY / 2).await;
            let error = self.error();
            match &error {
                _ if error == logged => {}
                Some(error) => tracing::warn!("tiered storage is delayed: {error}"),
                None => tracing::info!("{TOPIC} is available again"),
            }
            logged = error;
        }
    }

    /// Records an error, and returns for how long there have been only errors.
    pub(super) fn note_failure(&self, index: Option<i32>, error: &impl ToString) -> Duration {
        let now = self.env.monotonic();
        let mut failures = self.failures.lock();
        let since = failures.get(&index).map_or(now, |failure| failure.since);
        failures.insert(index, Failure { since, message: error.to_string() });
        now.saturating_sub(since)
    }

    pub(super) fn note_success(&self, index: i32) {
        self.failures.lock().remove(&Some(index));
    }

    pub(super) fn clear_failures(&self) {
        self.failures.lock().clear();
    }

    pub(super) fn topic(&self) -> Result<Arc<Topic>, ErrorCode> {
        self.metadata.image().topics().get(TOPIC).cloned().ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)
    }

    pub(super) async fn log_start_offset(&self, index: i32) -> Result<Offset, ErrorCode> {
        Ok(self.list(index, OffsetSpec::Earliest).await?.offset)
    }

    async fn list(&self, index: i32, spec: OffsetSpec) -> Result<EndOffset, ErrorCode> {
        let topic = self.topic()?;
        let partition = topic.partition(index).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
        let leader = partition.leader.ok_or(ErrorCode::LEADER_NOT_AVAILABLE)?;
        let leader_epoch = partition.leader_epoch;
        let response = self.client.queue_offset(
            leader,
            Requester::Consumer,
            spec,
            PartitionRef::of(&topic, index, Some(leader_epoch)),
        );
        let offset = response.await.unwrap_or(Err(ErrorCode::NETWORK_EXCEPTION))?;
        Ok(EndOffset { topic_id: topic.id, leader_epoch, offset })
    }

    async fn produce(&self, index: i32, values: &[Vec<u8>]) -> Result<(), ErrorCode> {
        let shared = Arc::clone(self.producers.lock().entry(index).or_default());
        let mut next = shared.lock().await;
        let leader = self.topic()?.partition(index).and_then(|it| it.leader).ok_or(ErrorCode::LEADER_NOT_AVAILABLE)?;
        let Producer { id, epoch, sequence } = match next.filter(|producer| producer.epoch < i16::MAX) {
            Some(producer) => producer,
            None => Producer { id: self.producer_ids.try_next()?, epoch: 0, sequence: 0 },
        };
        let mut builder = BatchBuilder::new().producer(id, epoch, sequence);
        for value in values {
            builder.push(self.env.now_ms(), None, Some(value), &[]);
        }
        let batch = builder.build().map_err(|_| ErrorCode::MESSAGE_TOO_LARGE)?;
        // Unless this batch is acknowledged, the next one fences it. A late arrival could revive a deleted segment.
        *next = Some(Producer { id, epoch: epoch + 1, sequence: 0 });
        self.client.queue_append(leader, PartitionRef::named(TOPIC, index), batch).await?;
        *next = Some(Producer { id, epoch, sequence: add_sequence(sequence, values.len() as i32) });
        Ok(())
    }
}

impl MetadataLog for MetadataTopic {
    fn append<'a>(&'a self, index: i32, values: &'a [Vec<u8>]) -> BoxFuture<'a, Result<(), ErrorCode>> {
        Box::pin(self.produce(index, values))
    }

    fn end_offset(&self, index: i32) -> BoxFuture<'_, Result<EndOffset, ErrorCode>> {
        Box::pin(self.list(index, OffsetSpec::Latest))
    }

    fn error(&self) -> Option<String> {
        let now = self.env.monotonic();
        let failures = self.failures.lock();
        let (index, Failure { message, .. }) = failures.iter().find(|(_, it)| it.since + REPORT_DELAY <= now)?;
        Some(index.map_or_else(|| message.clone(), |index| format!("partition {index} of {message}")))
    }
}
