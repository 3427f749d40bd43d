//! A topic's configuration (its overrides on top of the broker's defaults), and its validation when a topic is created
//! or altered.

use std::collections::{BTreeMap, BTreeSet};

use milena_types::BrokerId;

use crate::Overrides;
use crate::broker::BrokerConfig;
use crate::definition::{self, Definition};
use crate::error::{AlterError, ConfigError};
use crate::value::{FromValue, Value};

/// `cleanup.policy`. If neither flag is set, the log grows without limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CleanupPolicy {
    /// Old records of a key are removed.
    pub compact: bool,
    /// Old segments are removed.
    pub delete: bool,
}

/// `compression.type`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CompressionType {
    /// As the producer sent it.
    Producer,
    /// No compression.
    Uncompressed,
    /// gzip.
    Gzip,
    /// Snappy.
    Snappy,
    /// LZ4 frames.
    Lz4,
    /// Zstandard.
    Zstd,
}

/// `message.timestamp.type`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TimestampType {
    /// The producer's time.
    CreateTime,
    /// The broker's time at append.
    LogAppendTime,
}

/// `confluent.key.subject.name.strategy` or `confluent.value.subject.name.strategy`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SubjectStrategy {
    /// `TOPIC-key` or `TOPIC-value`.
    Topic,
    /// The full name of the record type.
    Record,
    /// `TOPIC-` and the full name of the record type.
    TopicRecord,
}

/// `leader.replication.throttled.replicas` or `follower.replication.throttled.replicas`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ThrottledReplicas {
    /// `*`.
    All,
    /// Pairs of a partition index and a broker.
    Listed(BTreeSet<(i32, BrokerId)>),
}

impl ThrottledReplicas {
    /// Whether the broker's replica of this partition is throttled.
    #[inline]
    pub fn contains(&self, partition: i32, broker: BrokerId) -> bool {
        match self {
            Self::All => true,
            Self::Listed(replicas) => replicas.contains(&(partition, broker)),
        }
    }
}

impl FromValue for ThrottledReplicas {
    fn from_value(value: Option<&Value>) -> Self {
        let pair = |entry: &String| {
            let (partition, broker) = entry.split_once(':')?;
            partition.parse().ok().zip(broker.parse().ok())
        };
        match value {
            Some(Value::List(entries)) if *entries == ["*"] => Self::All,
            Some(Value::List(entries)) => Self::Listed(entries.iter().filter_map(pair).collect::<BTreeSet<_>>()),
            _ => Self::Listed(BTreeSet::new()),
        }
    }
}

impl FromValue for CleanupPolicy {
    fn from_value(value: Option<&Value>) -> Self {
        let has = |policy: &str| matches!(value, Some(Value::List(entries)) if entries.iter().any(|e| e == policy));
        Self { compact: has("compact"), delete: has("delete") }
    }
}

impl FromValue for CompressionType {
    fn from_value(value: Option<&Value>) -> Self {
        match value.and_then(Value::text).as_deref() {
            Some("uncompressed") => Self::Uncompressed,
            Some("gzip") => Self::Gzip,
            Some("snappy") => Self::Snappy,
            Some("lz4") => Self::Lz4,
            Some("zstd") => Self::Zstd,
            _ => Self::Producer,
        }
    }
}

impl FromValue for TimestampType {
    fn from_value(value: Option<&Value>) -> Self {
        match value.and_then(Value::text).as_deref() {
            Some("LogAppendTime") => Self::LogAppendTime,
            _ => Self::CreateTime,
        }
    }
}

impl FromValue for SubjectStrategy {
    fn from_value(value: Option<&Value>) -> Self {
        match value {
            Some(Value::String(class)) if class.ends_with(".RecordNameStrategy") => Self::Record,
            Some(Value::String(class)) if class.ends_with(".TopicRecordNameStrategy") => Self::TopicRecord,
            _ => Self::Topic,
        }
    }
}

macro_rules! topic_config {
    ($($field:ident: $kind:ty = $name:literal;)*) => {
        /// Effective configuration of one topic. Times are in ms, sizes in bytes, -1 is no limit.
        #[derive(Debug, Clone)]
        pub struct TopicConfig {
            values: BTreeMap<&'static str, Value>,
            /// `internal.segment.bytes` where it is set, else `segment.bytes`.
            pub segment_bytes: i32,
            $(
                #[doc = concat!("`", $name, "`, effective.")]
                pub $field: $kind,
            )*
        }

        impl TopicConfig {
            fn from_values(values: BTreeMap<&'static str, Value>) -> Self {
                let segment_bytes = match values.get("internal.segment.bytes") {
                    Some(Value::Int(bytes)) => *bytes,
                    _ => i32::from_value(values.get("segment.bytes")),
                };
                Self { segment_bytes, $($field: <$kind>::from_value(values.get($name)),)* values }
            }
        }
    };
}

topic_config! {
    cleanup_policy: CleanupPolicy = "cleanup.policy";
    compression_type: CompressionType = "compression.type";
    compression_gzip_level: i32 = "compression.gzip.level";
    compression_lz4_level: i32 = "compression.lz4.level";
    compression_zstd_level: i32 = "compression.zstd.level";
    confluent_key_schema_validation: bool = "confluent.key.schema.validation";
    confluent_key_subject_name_strategy: SubjectStrategy = "confluent.key.subject.name.strategy";
    confluent_value_schema_validation: bool = "confluent.value.schema.validation";
    confluent_value_subject_name_strategy: SubjectStrategy = "confluent.value.subject.name.strategy";
    delete_retention_ms: i64 = "delete.retention.ms";
    errors_deadletterqueue_group_enable: bool = "errors.deadletterqueue.group.enable";
    file_delete_delay_ms: i64 = "file.delete.delay.ms";
    flush_messages: i64 = "flush.messages";
    flush_ms: i64 = "flush.ms";
    follower_replication_throttled_replicas: ThrottledReplicas = "follower.replication.throttled.replicas";
    index_interval_bytes: i32 = "index.interval.bytes";
    leader_replication_throttled_replicas: ThrottledReplicas = "leader.replication.throttled.replicas";
    local_retention_bytes: i64 = "local.retention.bytes";
    local_retention_ms: i64 = "local.retention.ms";
    max_compaction_lag_ms: i64 = "max.compaction.lag.ms";
    max_decompressed_message_bytes: i32 = "max.decompressed.message.bytes";
    max_message_bytes: i32 = "max.message.bytes";
    message_timestamp_after_max_ms: i64 = "message.timestamp.after.max.ms";
    message_timestamp_before_max_ms: i64 = "message.timestamp.before.max.ms";
    message_timestamp_type: TimestampType = "message.timestamp.type";
    milena_key_payload_validation: bool = "milena.key.payload.validation";
    milena_relay_enable: bool = "milena.relay.enable";
    milena_value_payload_validation: bool = "milena.value.payload.validation";
    min_cleanable_dirty_ratio: f64 = "min.cleanable.dirty.ratio";
    min_compaction_lag_ms: i64 = "min.compaction.lag.ms";
    min_insync_replicas: i32 = "min.insync.replicas";
    preallocate: bool = "preallocate";
    remote_copy_lag_bytes: i64 = "remote.copy.lag.bytes";
    remote_copy_lag_ms: i64 = "remote.copy.lag.ms";
    remote_log_copy_disable: bool = "remote.log.copy.disable";
    remote_log_delete_on_disable: bool = "remote.log.delete.on.disable";
    remote_storage_enable: bool = "remote.storage.enable";
    retention_bytes: i64 = "retention.bytes";
    retention_ms: i64 = "retention.ms";
    segment_index_bytes: i32 = "segment.index.bytes";
    segment_jitter_ms: i64 = "segment.jitter.ms";
    segment_ms: i64 = "segment.ms";
    unclean_leader_election_enable: bool = "unclean.leader.election.enable";
}

impl TopicConfig {
    /// The configuration of a topic with `overrides`. An override that does not parse (written by another version)
    /// has no effect.
    pub fn new(broker: &BrokerConfig, overrides: &Overrides) -> Self {
        let value = |d: &Definition| effective_value(broker, overrides, d);
        Self::from_values(definition::topic().iter().map(|d| (d.name, value(d))).collect::<BTreeMap<_, _>>())
    }

    /// `local.retention.ms`, or `retention.ms` in place of -2.
    pub fn effective_local_retention_ms(&self) -> i64 {
        if self.local_retention_ms == -2 { self.retention_ms } else { self.local_retention_ms }
    }

    /// `local.retention.bytes`, or `retention.bytes` in place of -2.
    pub fn effective_local_retention_bytes(&self) -> i64 {
        if self.local_retention_bytes == -2 { self.retention_bytes } else { self.local_retention_bytes }
    }

    /// Effective value of a topic key.
    pub(crate) fn value(&self, name: &str) -> &Value {
        self.values.get(name).unwrap_or_else(|| panic!("no topic key {name}"))
    }
}

/// How much longer than Kafka's default of a day a topic keeps its tombstones, ms. A reader that misses one keeps the deleted
/// key for good, and a day does not cover a weekend.
pub fn tombstone_grace_ms(broker: &BrokerConfig, overrides: &Overrides) -> i64 {
    let is_set = overrides.contains_key("delete.retention.ms") || broker.is_set("log.cleaner.delete.retention.ms");
    if is_set { 0 } else { 13 * 24 * 60 * 60 * 1000 }
}

/// The value of one key for a topic with `overrides`.
pub fn effective_value(broker: &BrokerConfig, overrides: &Overrides, definition: &Definition) -> Value {
    override_value(overrides, definition).unwrap_or_else(|| default_value(broker, definition))
}

/// The value that `overrides` give a key, if it is valid.
pub fn override_value(overrides: &Overrides, definition: &Definition) -> Option<Value> {
    definition.parse(overrides.get(definition.name)?).ok()
}

/// The value of a topic key that no override sets: the broker's, converted where units differ.
fn default_value(broker: &BrokerConfig, definition: &Definition) -> Value {
    match (definition.name, definition.broker_key) {
        ("retention.ms", _) => Value::Long(broker.log_retention_ms()),
        ("segment.ms", _) => Value::Long(broker.log_roll_ms()),
        ("segment.jitter.ms", _) => Value::Long(broker.log_roll_jitter_ms()),
        ("flush.ms", _) => Value::Long(broker.log_flush_interval_ms()),
        (_, Some(key)) => broker.value(key).clone(),
        (_, None) => definition.default.clone(),
    }
}

/// Validates the overrides that a topic would have after creation or alteration.
///
/// `existing` holds the previous overrides, which matter when remote storage is being disabled.
///
/// # Errors
/// INVALID_CONFIG with Kafka's message.
pub fn validate(broker: &BrokerConfig, overrides: &Overrides, existing: &Overrides) -> Result<(), AlterError> {
    let catalog = definition::topic();
    if let Some(unknown) = overrides.keys().find(|name| catalog.get(name).is_none()) {
        return Err(AlterError::InvalidConfig(format!("Unknown topic config name: {unknown}")));
    }
    for definition in catalog.iter() {
        match overrides.get(definition.name) {
            Some(text) => drop(definition.parse(text)?),
            // A broker may have a value that its own definition allows and the topic's does not.
            None => definition.validator.check(definition.name, &default_value(broker, definition))?,
        }
    }
    let config = TopicConfig::new(broker, overrides);
    if config.min_compaction_lag_ms > config.max_compaction_lag_ms {
        return Err(AlterError::InvalidConfig(format!(
            "conflict topic config setting min.compaction.lag.ms ({}) > max.compaction.lag.ms ({})",
            config.min_compaction_lag_ms, config.max_compaction_lag_ms
        )));
    }
    if config.remote_storage_enable {
        return validate_remote_storage(broker, &config);
    }
    let was_remote = existing.get("remote.storage.enable").is_some_and(|v| v.eq_ignore_ascii_case("true"));
    if was_remote && !config.remote_log_delete_on_disable {
        return Err(AlterError::InvalidConfig(
            "It is invalid to disable remote storage without deleting remote data. If you want to keep the remote \
             data and turn to read only, please set `remote.storage.enable=true,remote.log.copy.disable=true`. If you \
             want to disable remote storage and delete all remote data, please set \
             `remote.storage.enable=false,remote.log.delete.on.disable=true`."
                .to_owned(),
        ));
    }
    Ok(())
}

fn validate_remote_storage(broker: &BrokerConfig, config: &TopicConfig) -> Result<(), AlterError> {
    let reject = |message: &str| Err(AlterError::InvalidConfig(message.to_owned()));
    if !broker.remote_log_storage_system_enable() {
        return reject(
            "Tiered Storage functionality is disabled in the broker. Topic cannot be configured with remote log \
             storage.",
        );
    }
    if config.cleanup_policy.compact {
        return reject(
            "Remote log storage only supports topics with cleanup.policy=delete or cleanup.policy being an empty list.",
        );
    }
    for unit in ["bytes", "ms"] {
        validate_local_retention(config, unit)?;
    }
    if config.remote_log_copy_disable {
        for unit in ["ms", "bytes"] {
            let (local, total) = local_and_total(config, unit);
            if local != -2 && local != total {
                return Err(AlterError::InvalidConfig(format!(
                    "When `remote.log.copy.disable` is set to true, the `local.retention.{unit}` and \
                     `retention.{unit}` must be set to the identical value because there will be no more logs copied \
                     to the remote storage."
                )));
            }
        }
    }
    for unit in ["ms", "bytes"] {
        validate_copy_lag(config, unit)?;
    }
    Ok(())
}

/// `local.retention.{unit}` and `retention.{unit}`.
fn local_and_total(config: &TopicConfig, unit: &str) -> (i64, i64) {
    let number = |name: String| config.value(&name).integer().unwrap_or(-1);
    (number(format!("local.retention.{unit}")), number(format!("retention.{unit}")))
}

fn validate_local_retention(config: &TopicConfig, unit: &str) -> Result<(), ConfigError> {
    let (local, total) = local_and_total(config, unit);
    let name = format!("local.retention.{unit}");
    if total == -1 || local == -2 {
        return Ok(());
    }
    if local == -1 {
        let reason = format!("Value must not be -1 as retention.{unit} value is set as {total}.");
        return Err(ConfigError::invalid(&name, local.to_string(), reason));
    }
    if local > total {
        let reason = format!("Value must not be more than retention.{unit} property value: {total}");
        return Err(ConfigError::invalid(&name, local.to_string(), reason));
    }
    Ok(())
}

fn validate_copy_lag(config: &TopicConfig, unit: &str) -> Result<(), ConfigError> {
    let name = format!("remote.copy.lag.{unit}");
    let lag = config.value(&name).integer().unwrap_or(-1);
    let (local, total) = local_and_total(config, unit);
    let effective = if local == -2 { total } else { local };
    if effective == -1 || lag <= effective {
        return Ok(());
    }
    let reason = format!("Value must not exceed local.retention.{unit} (effective value: {effective})");
    Err(ConfigError::invalid(&name, lag.to_string(), reason))
}
