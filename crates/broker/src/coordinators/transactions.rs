//! Connects the transaction coordinator to the broker.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use milena_config::BrokerConfig;
use milena_coordinator::DeletedTopic;
use milena_coordinator::transaction::{Effect, Request, TransactionSettings, Transactions};
use milena_protocol::ErrorCode;
use milena_records::Compression;
use milena_remote::backup::shutdown::Commits;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::coordinator::{CommitTimeout, CoordinatorEngine, Perform};
use super::{MarkerWriter, Shared};

/// How long a request waits for a commit at least, in ms. Kafka has no setting for this, because its reads do not
/// wait, and its writes wait for no disk.
const MIN_TIMEOUT_MS: i32 = 5_000;

impl CoordinatorEngine for Transactions {
    const TOPIC: &'static str = "__transaction_state";

    fn empty() -> Self {
        Self::new()
    }

    fn settings(Shared { metadata, .. }: &Shared) -> TransactionSettings {
        let (config, image) = (metadata.config(), metadata.image());
        let feature = image.features().iter().find(|(name, _)| *name == "transaction.version");
        TransactionSettings {
            version: feature.map_or(0, |(_, level)| level),
            timeouts_interval_ms: config.transaction_abort_timed_out_cleanup_interval_ms(),
            id_expiration_ms: config.transactional_id_expiration_ms(),
            expiry_interval_ms: config.transaction_remove_expired_cleanup_interval_ms(),
            busy_wait_ms: busy_wait(&config).as_millis() as i64,
        }
    }

    fn compression(_: &BrokerConfig) -> Compression {
        Compression::None
    }

    fn load_buffer_bytes(config: &BrokerConfig) -> i32 {
        config.transaction_state_log_load_buffer_size()
    }

    fn commit_timeout(&self, request: &Request<'_>, _: &BrokerConfig) -> CommitTimeout {
        let ms = self.write_timeout_ms(request).unwrap_or(0).max(MIN_TIMEOUT_MS);
        CommitTimeout { ms, error: ErrorCode::COORDINATOR_NOT_AVAILABLE }
    }

    fn commits(&self, _: &Shared) -> Commits {
        Commits { producer_ids: self.committing_producers().collect(), ..Commits::default() }
    }

    fn summary(&self) -> String {
        format!("{} records of {} transactional ids", self.replayed(), self.len())
    }

    fn topics_deleted(_: &[DeletedTopic]) -> Option<Request<'_>> {
        None
    }
}

/// For how long adding a partition may wait for a busy transactional id.
pub(super) fn busy_wait(config: &BrokerConfig) -> Duration {
    config.add_partitions_to_txn_retry_backoff_max().min(config.request_timeout())
}

/// The transactional ids whose abort needs a new producer id.
#[derive(Default)]
pub(super) struct PendingAborts {
    ids: Mutex<BTreeSet<Arc<str>>>,
    added: Notify,
}

impl PendingAborts {
    /// Waits for ids and takes them.
    pub(super) async fn next(&self) -> BTreeSet<Arc<str>> {
        self.added.notified().await;
        std::mem::take(&mut self.ids.lock())
    }
}

/// The function that performs the transaction coordinator's effects.
pub(super) fn perform(markers: Arc<MarkerWriter>, aborts: Arc<PendingAborts>) -> Perform<Transactions> {
    Arc::new(move |shard, effect| match effect {
        Effect::WriteMarkers(ended) => markers.write(shard, ended),
        Effect::ProducerIdRequired(id) => {
            aborts.ids.lock().insert(id);
            aborts.added.notify_one();
        }
    })
}
