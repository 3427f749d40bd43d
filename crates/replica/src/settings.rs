//! A partition's settings, from the configuration of its topic and the broker.

mod mirror;

use std::cell::OnceCell;
use std::sync::Arc;

use arc_swap::ArcSwap;
use milena_config::mirror::Retention;
use milena_config::topic::{CompressionType, SubjectStrategy, ThrottledReplicas, tombstone_grace_ms};
use milena_config::{BrokerConfig, Overrides, TopicConfig};
use milena_log::{Cleanable, CleaningLimits, LogConfig, TieringConfig};
use milena_metadata::{Image, TRANSACTIONS_TOPIC, is_internal};
use milena_records::{Compression, TimestampType};
use milena_types::Offset;
use milena_types::min_isr::SAFE_MIN_ISR;

pub use mirror::MirrorSettings;

/// Limit on the decompressed size of a batch, unless `max.message.bytes` is larger.
pub const MAX_DECOMPRESSED_BYTES: usize = 256 << 20;
const REMOTE_METADATA_TOPIC: &str = "__remote_log_metadata";
/// The brokers write these topics with Produce requests. They have no schemas and no relay.
const OWN_TOPICS: [&str; 2] = ["_schemas", REMOTE_METADATA_TOPIC];

/// The broker's configuration, which is replaced when a dynamic setting changes.
pub type LiveConfig = Arc<ArcSwap<BrokerConfig>>;

/// A partition's settings, from its topic's configuration.
#[derive(Clone)]
pub struct PartitionSettings {
    /// The log's settings.
    pub log: Arc<LogConfig>,
    /// How long the files of a deleted segment stay, ms (`file.delete.delay.ms`).
    pub file_delete_delay_ms: i64,
    /// How long those of a deleted replica stay, ms. As in Kafka, that is the broker's `log.segment.delete.delay.ms`.
    pub directory_delete_delay_ms: i64,
    /// The rules for produced records.
    pub records: RecordRules,
    /// The compaction settings.
    pub compaction: CompactionRules,
    /// `min.insync.replicas`, or the raised minimum.
    pub min_isr: usize,
    /// See [`Image::raises_min_isr`].
    pub is_min_isr_raised: bool,
    /// `unclean.leader.election.enable`.
    pub allows_unclean_election: bool,
    /// `leader.replication.throttled.replicas`.
    pub leader_throttled: ThrottledReplicas,
    /// `follower.replication.throttled.replicas`.
    pub follower_throttled: ThrottledReplicas,
    /// Whether a leader syncs the markers of transactions even if the topic is not durable. A coordinator that
    /// survives a power loss does not write them again, and their transactions would hang.
    pub syncs_markers: bool,
    /// `milena.relay.enable`.
    pub has_relay: bool,
    /// Set if the topic is frozen, or is or was a mirror.
    pub mirror: Option<Arc<MirrorSettings>>,
    /// Whether a policy forbids clients and mirrors to raise the log start.
    pub is_protected: bool,
}

/// When a compacted log is cleaned, and which records are retained for a while.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct CompactionRules {
    /// The dirty ratio must exceed this (`min.cleanable.dirty.ratio`).
    pub min_dirty_ratio: f64,
    /// Younger records are not compacted, ms (`min.compaction.lag.ms`).
    pub min_lag_ms: i64,
    /// Older dirty records trigger a cleaning regardless of the dirty ratio, ms (`max.compaction.lag.ms`).
    pub max_lag_ms: i64,
    /// How long tombstones and markers stay, ms (`delete.retention.ms`).
    pub delete_retention_ms: i64,
    /// How much longer tombstones stay because that is not set, ms.
    pub grace_ms: i64,
}

impl CompactionRules {
    pub(crate) fn limits(&self, last_stable_offset: Offset, now_ms: i64) -> CleaningLimits {
        CleaningLimits { last_stable_offset, min_lag_ms: self.min_lag_ms, max_lag_ms: self.max_lag_ms, now_ms }
    }

    pub(crate) fn is_due(&self, cleanable: &Cleanable) -> bool {
        (cleanable.delay_ms > 0 && cleanable.cleanable_bytes > 0) || cleanable.ratio() > self.min_dirty_ratio
    }
}

/// How a topic validates and stores the records of a produced batch.
#[derive(Debug, Clone)]
pub struct RecordRules {
    /// Every record must have a key (`cleanup.policy` with `compact`).
    pub keyed: bool,
    /// CreateTime or LogAppendTime (`message.timestamp.type`).
    pub timestamp_type: TimestampType,
    /// How far a record's timestamp may be behind the broker's clock, ms (`message.timestamp.before.max.ms`).
    pub before_max_ms: i64,
    /// How far a record's timestamp may be ahead of the broker's clock, ms (`message.timestamp.after.max.ms`).
    pub after_max_ms: i64,
    /// Codec that batches are stored with; `None` keeps the producer's (`compression.type`).
    pub codec: Option<Compression>,
    /// The level for that codec (`compression.<codec>.level`).
    pub level: i32,
    /// Maximum batch size, bytes (`max.message.bytes`).
    pub max_batch_bytes: usize,
    /// Maximum size of a record in a compressed batch, bytes (`max.decompressed.message.bytes`).
    pub max_record_bytes: i32,
    /// Only the header is validated for batches that are stored unchanged (`milena.produce.validation`).
    pub trust_headers: bool,
    /// Schema validation of the key, the value, both or neither.
    pub schemas: Box<[SchemaRule]>,
}

/// The schemas that a topic accepts for its keys or for its values.
#[derive(Debug, Clone)]
pub struct SchemaRule {
    /// Whether the rule applies to keys.
    pub is_key: bool,
    /// The subject that the schema must be registered under.
    pub subject: SubjectName,
    /// Whether the payload must match the schema.
    pub checks_payload: bool,
    /// The topic's `max.message.bytes`, which limits the values in a compressed payload too.
    pub max_message_bytes: usize,
}

/// The name of a subject in the schema registry.
#[derive(Debug, Clone)]
pub enum SubjectName {
    /// The same for all records.
    Fixed(String),
    /// This prefix, followed by the schema's record name.
    Prefixed(String),
}

impl RecordRules {
    /// Limit on the decompressed size of a batch.
    #[inline]
    pub fn max_decompressed_bytes(&self) -> usize {
        self.max_batch_bytes.max(MAX_DECOMPRESSED_BYTES)
    }
}

/// The settings of a topic's partitions, which differ only in their minimum of in-sync replicas. They are built at their
/// first use, and shared.
pub struct TopicSettings<'a> {
    broker: &'a BrokerConfig,
    image: &'a Image,
    topic: &'a str,
    configured: OnceCell<Arc<PartitionSettings>>,
    raised: OnceCell<Arc<PartitionSettings>>,
}

impl<'a> TopicSettings<'a> {
    /// Builds none yet.
    pub fn new(broker: &'a BrokerConfig, image: &'a Image, topic: &'a str) -> Self {
        Self { broker, image, topic, configured: OnceCell::new(), raised: OnceCell::new() }
    }

    /// See [`Image::raises_min_isr`].
    pub fn raises_min_isr(&self, partition: &milena_metadata::Partition) -> bool {
        self.image.raises_min_isr(self.topic, &partition.replicas, &partition.adding_replicas)
    }

    /// The settings of one partition.
    pub fn of(&self, partition: &milena_metadata::Partition) -> Arc<PartitionSettings> {
        let configured =
            self.configured.get_or_init(|| PartitionSettings::of_topic(self.broker, self.image, self.topic));
        if !self.raises_min_isr(partition) {
            return Arc::clone(configured);
        }

        Arc::clone(self.raised.get_or_init(|| {
            let min_isr = configured.min_isr.max(SAFE_MIN_ISR);
            Arc::new(PartitionSettings { min_isr, is_min_isr_raised: true, ..PartitionSettings::clone(configured) })
        }))
    }
}

impl PartitionSettings {
    /// The settings that a topic's configs give.
    pub fn of_topic(broker: &BrokerConfig, image: &Image, topic: &str) -> Arc<Self> {
        static NONE: Overrides = Overrides::new();
        let overrides_of = |topic| image.configs().topic(topic).map_or(&NONE, |overrides| overrides);
        let overrides = overrides_of(topic);
        let config = TopicConfig::new(broker, overrides);
        let syncs_markers =
            is_durable(&config) || is_durable(&TopicConfig::new(broker, overrides_of(TRANSACTIONS_TOPIC)));

        Arc::new(Self {
            log: Arc::new(log_config(broker, &config, topic)),
            file_delete_delay_ms: config.file_delete_delay_ms,
            directory_delete_delay_ms: broker.log_segment_delete_delay_ms(),
            records: record_rules(broker, &config, topic),
            compaction: CompactionRules {
                min_dirty_ratio: config.min_cleanable_dirty_ratio,
                min_lag_ms: config.min_compaction_lag_ms,
                max_lag_ms: config.max_compaction_lag_ms,
                delete_retention_ms: config.delete_retention_ms,
                grace_ms: if is_internal(topic) { 0 } else { tombstone_grace_ms(broker, overrides) },
            },
            min_isr: usize::try_from(config.min_insync_replicas).unwrap_or(1),
            is_min_isr_raised: false,
            allows_unclean_election: config.unclean_leader_election_enable,
            leader_throttled: config.leader_replication_throttled_replicas,
            follower_throttled: config.follower_replication_throttled_replicas,
            syncs_markers,
            has_relay: config.milena_relay_enable && !is_internal(topic) && !OWN_TOPICS.contains(&topic),
            mirror: MirrorSettings::of(overrides, image).map(Arc::new),
            is_protected: broker.policies().check_record_deletion(topic).is_err(),
        })
    }

    /// What deletes the old records. Only a mirror's copy depends on another cluster.
    pub fn retention(&self) -> Retention {
        self.mirror.as_ref().map_or(Retention::Own, |mirror| mirror.retention)
    }
}

fn record_rules(broker: &BrokerConfig, config: &TopicConfig, topic: &str) -> RecordRules {
    let (codec, level) = match config.compression_type {
        CompressionType::Producer => (None, 0),
        CompressionType::Uncompressed => (Some(Compression::None), 0),
        CompressionType::Snappy => (Some(Compression::Snappy), 0),
        CompressionType::Gzip => (Some(Compression::Gzip), config.compression_gzip_level),
        CompressionType::Lz4 => (Some(Compression::Lz4), config.compression_lz4_level),
        CompressionType::Zstd => (Some(Compression::Zstd), config.compression_zstd_level),
    };
    let schemas = schema_rules(config, topic);

    RecordRules {
        keyed: config.cleanup_policy.compact,
        timestamp_type: match config.message_timestamp_type {
            milena_config::topic::TimestampType::CreateTime => TimestampType::CreateTime,
            milena_config::topic::TimestampType::LogAppendTime => TimestampType::LogAppendTime,
        },
        before_max_ms: config.message_timestamp_before_max_ms,
        after_max_ms: config.message_timestamp_after_max_ms,
        codec,
        level,
        max_batch_bytes: usize::try_from(config.max_message_bytes).unwrap_or(0),
        max_record_bytes: config.max_decompressed_message_bytes,
        // Schema validation needs the records, so it overrides the setting.
        trust_headers: broker.milena_produce_validation() == Some("headers") && schemas.is_empty(),
        schemas,
    }
}

fn schema_rules(config: &TopicConfig, topic: &str) -> Box<[SchemaRule]> {
    let max_message_bytes = usize::try_from(config.max_message_bytes).unwrap_or(0);
    if OWN_TOPICS.contains(&topic) {
        return Box::default();
    }

    let rule = |is_key: bool, checks_id: bool, checks_payload: bool, strategy: SubjectStrategy| {
        if !checks_id && !checks_payload {
            return None;
        }
        let subject = match strategy {
            SubjectStrategy::Topic => SubjectName::Fixed(format!("{topic}-{}", if is_key { "key" } else { "value" })),
            SubjectStrategy::Record => SubjectName::Prefixed(String::new()),
            SubjectStrategy::TopicRecord => SubjectName::Prefixed(format!("{topic}-")),
        };
        Some(SchemaRule { is_key, subject, checks_payload, max_message_bytes })
    };

    let key = rule(
        true,
        config.confluent_key_schema_validation,
        config.milena_key_payload_validation,
        config.confluent_key_subject_name_strategy,
    );
    let value = rule(
        false,
        config.confluent_value_schema_validation,
        config.milena_value_payload_validation,
        config.confluent_value_subject_name_strategy,
    );
    key.into_iter().chain(value).collect()
}

fn tiering_config(config: &TopicConfig) -> TieringConfig {
    let local_retention_ms = config.effective_local_retention_ms();
    let local_retention_bytes = config.effective_local_retention_bytes();
    let lag = |lag, local_retention| if lag < 0 { local_retention } else { lag };
    TieringConfig {
        local_retention_ms,
        local_retention_bytes,
        copy_disabled: config.remote_log_copy_disable,
        copy_lag_ms: lag(config.remote_copy_lag_ms, local_retention_ms),
        copy_lag_bytes: lag(config.remote_copy_lag_bytes, local_retention_bytes),
    }
}

/// Whether each append is synced before it is acknowledged. That meets any bound that `flush.messages` or `flush.ms`
/// can set, so only Kafka's defaults of both, which set none, opt out.
fn is_durable(config: &TopicConfig) -> bool {
    config.flush_messages < i64::MAX || config.flush_ms < i64::MAX
}

fn log_config(broker: &BrokerConfig, config: &TopicConfig, topic: &str) -> LogConfig {
    let tiered = config.remote_storage_enable && !is_internal(topic) && topic != REMOTE_METADATA_TOPIC;
    let has_tiering = tiered && broker.remote_log_storage_system_enable() && !config.cleanup_policy.compact;
    // Compaction cannot reach the active segment.
    let max_lag_ms = if config.cleanup_policy.compact { config.max_compaction_lag_ms } else { i64::MAX };

    LogConfig {
        segment_bytes: u64::try_from(config.segment_bytes).unwrap_or(0),
        segment_ms: config.segment_ms.min(max_lag_ms),
        segment_jitter_ms: config.segment_jitter_ms,
        preallocate: config.preallocate,
        segment_index_bytes: u64::try_from(config.segment_index_bytes).unwrap_or(0),
        index_interval_bytes: u64::try_from(config.index_interval_bytes).unwrap_or(0),
        compact: config.cleanup_policy.compact,
        // A power loss must not bring back a segment whose objects are deleted.
        is_durable: is_durable(config) || topic == REMOTE_METADATA_TOPIC,
        delete: config.cleanup_policy.delete,
        tiered,
        was_tiered: config.remote_log_delete_on_disable,
        tiering: has_tiering.then(|| tiering_config(config)),
        retention_ms: config.retention_ms,
        retention_bytes: config.retention_bytes,
        ages_from_write: broker.milena_log_retention_from_write(),
        producer_id_expiration_ms: broker.producer_id_expiration_ms().into(),
        transaction_verification: broker.transaction_partition_verification_enable(),
    }
}

#[cfg(test)]
mod tests {
    use crate::testing::partitions::settings;

    #[test]
    fn a_compacted_log_rolls_within_its_longest_compaction_lag() {
        for (policy, lag_ms, expected) in [("compact", "20", 20), ("compact,delete", "90", 50), ("delete", "20", 50)] {
            let configs = [("cleanup.policy", policy), ("max.compaction.lag.ms", lag_ms), ("segment.ms", "50")];
            assert_eq!(settings(&configs).log.segment_ms, expected, "{policy}");
        }
    }
}
