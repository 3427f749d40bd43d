//! The components that share partitions use, and the group configs.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use milena_config::group_key::{self, GroupKey};
use milena_config::{BrokerConfig, Overrides};
use milena_coordinator::share::{Backoff, DeliveryRules};
use milena_metadata::{ConfigResource, SHARE_BACKOFF_VERSION};
use milena_peers::controller_channel::ControllerChannel;
use milena_peers::metadata_cache::MetadataCache;
use milena_remote::read::Reader;
use milena_replica::partition::{Isolation, Partition};
use milena_runtime::{Env, ThreadPool};
use milena_types::Offset;

use super::LetterWriters;
use super::discarded::DiscardedRecords;
use super::waiting::WaitingRecords;
use crate::coordinators::Coordinators;

/// The level of `share.version` that has dead-letter queues.
const DEAD_LETTER_VERSION: i16 = 2;
/// The least time between two warnings that clients can cause.
const WARNING_INTERVAL_MS: i64 = 10_000;

/// What all share partitions use.
pub(crate) struct ShareContext {
    pub env: Env,
    pub metadata: Arc<MetadataCache>,
    pub coordinators: Arc<Coordinators>,
    pub channel: Arc<ControllerChannel>,
    pub readers: ThreadPool,
    pub remote: Option<Arc<Reader>>,
    pub discarded: Arc<DiscardedRecords>,
    pub waiting: Arc<WaitingRecords>,
    pub letter_writers: LetterWriters,
    /// In ticks.
    pub next_warning_ms: AtomicI64,
}

/// The group configs that every request needs.
#[derive(Clone, Copy)]
pub(crate) struct ShareGroupConfig {
    pub rules: DeliveryRules,
    pub isolation: Isolation,
    /// The end of the metadata that these are from. A share partition reads its waits only when that has grown.
    pub metadata_end: Offset,
}

/// A snapshot of a group's effective configs.
pub(super) struct GroupValues {
    broker: Arc<BrokerConfig>,
    overrides: Option<Arc<Overrides>>,
    metadata_end: Offset,
}

impl GroupValues {
    pub(super) fn get<T>(&self, key: GroupKey<T>) -> T {
        key.get(&self.broker, self.overrides.as_deref())
    }
}

impl ShareContext {
    /// The monotonic clock of acquisition locks, in ms.
    pub(super) fn ticks_ms(&self) -> i64 {
        i64::try_from(self.env.monotonic().as_millis()).unwrap_or(i64::MAX)
    }

    /// The first offset that this broker can read.
    pub(super) fn earliest_offset(&self, partition: &Partition) -> Offset {
        if self.remote.is_some() { partition.log_start_offset() } else { partition.local_log_start_offset() }
    }

    /// The reader of tiered storage, if only that has `offset`.
    pub(super) fn remote_for(&self, partition: &Partition, offset: Offset) -> Option<&Arc<Reader>> {
        self.remote.as_ref().filter(|_| partition.is_remote(offset))
    }

    /// Limits the rate of warnings that clients can cause.
    pub(super) fn may_warn(&self) -> bool {
        let now_ms = self.ticks_ms();
        let is_due = now_ms >= self.next_warning_ms.load(Ordering::Relaxed);
        if is_due {
            self.next_warning_ms.store(now_ms + WARNING_INTERVAL_MS, Ordering::Relaxed);
        }
        is_due
    }

    pub(super) fn group_values(&self, id: &str) -> GroupValues {
        let image = self.metadata.image();
        let overrides = image.configs().get(&ConfigResource::group(id)).cloned();
        GroupValues {
            broker: Arc::clone(&self.metadata.config()),
            overrides,
            metadata_end: image.provenance().end_offset(),
        }
    }

    /// A group's back-off in one partition, and its delay in ms.
    pub(super) fn waits(&self, id: &str, rules: &DeliveryRules, partition: &Partition) -> (Backoff, i64) {
        let group = self.group_values(id);
        let list = group.get(group_key::SHARE_RETRY_BACKOFF_MS);
        let waits_ms = Vec::from_iter(list.split(',').filter_map(|ms| ms.parse().ok()));
        let may_be_wide = self.all_replicas_wait(partition);

        let has_limit = group_key::SHARE_DELIVERY_COUNT_LIMIT.is_set(&group.broker, group.overrides.as_deref());
        let retries_from = (may_be_wide && !has_limit && !rules.has_dead_letter_queue).then_some(rules.delivery_limit);
        let is_sparse = may_be_wide && !waits_ms.is_empty();
        (Backoff { waits_ms, is_sparse, retries_from }, group.get(group_key::SHARE_DELIVERY_DELAY_MS))
    }

    fn all_replicas_wait(&self, partition: &Partition) -> bool {
        let image = self.metadata.image();
        // The removal of a dead broker must not end the retries.
        let waits = |id| image.cluster().broker(id).is_none_or(|it| it.features.contains_key(SHARE_BACKOFF_VERSION));
        let described = image.topics().get_by_id(partition.topic.id).and_then(|topic| topic.partition(partition.index));
        described.is_some_and(|it| it.replicas.iter().all(|id| waits(*id)))
    }

    pub(crate) fn group_config(&self, id: &str) -> ShareGroupConfig {
        let group = self.group_values(id);
        let rules = DeliveryRules {
            delivery_limit: group.get(group_key::SHARE_DELIVERY_COUNT_LIMIT).try_into().unwrap_or(i16::MAX),
            max_in_flight: group.get(group_key::SHARE_PARTITION_MAX_RECORD_LOCKS),
            lock_duration_ms: group.get(group_key::SHARE_RECORD_LOCK_DURATION_MS),
            may_renew: group.get(group_key::SHARE_RENEW_ACKNOWLEDGE_ENABLE),
            has_dead_letter_queue: !group.get(group_key::ERRORS_DEADLETTERQUEUE_TOPIC_NAME).is_empty()
                && self.coordinators.share_version() >= DEAD_LETTER_VERSION,
        };
        let is_committed = group.get(group_key::SHARE_ISOLATION_LEVEL) == "read_committed";
        let isolation = if is_committed { Isolation::Committed } else { Isolation::Uncommitted };
        ShareGroupConfig { rules, isolation, metadata_end: group.metadata_end }
    }
}
