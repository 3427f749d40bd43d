//! Converts configuration to the settings of the lower layers.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use milena_config::topic::CompressionType;
use milena_config::{BrokerConfig, Overrides, TopicConfig};
use milena_log::LogConfig;
use milena_metadata::Image;
use milena_net::{ConnectionLimits, ListenerConfig, ListenerLimits, NetConfig, address};
use milena_records::{Compression, TimestampType};

/// Whether the records of every produced batch are validated.
const PRODUCE_VALIDATION: &str = "milena.produce.validation";
/// Limit on the decompressed size of a batch, unless `max.message.bytes` is larger.
pub const MAX_DECOMPRESSED_BYTES: usize = 256 << 20;

/// A partition's settings, from its topic's configuration.
pub struct PartitionSettings {
    /// The log's settings.
    pub log: Arc<LogConfig>,
    /// How long a deleted partition's files stay, ms (`file.delete.delay.ms`).
    pub file_delete_delay_ms: i64,
    /// The rules for produced records.
    pub records: RecordRules,
    /// The compaction settings.
    pub compaction: CompactionRules,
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
}

impl RecordRules {
    /// Limit on the decompressed size of a batch.
    pub fn max_decompressed_bytes(&self) -> usize {
        self.max_batch_bytes.max(MAX_DECOMPRESSED_BYTES)
    }
}

impl PartitionSettings {
    /// The settings of a topic.
    pub fn of_topic(broker: &BrokerConfig, image: &Image, topic: &str) -> Arc<Self> {
        static NONE: Overrides = Overrides::new();
        let overrides = image.configs().topic(topic).map_or(&NONE, |overrides| overrides);
        let config = TopicConfig::new(broker, overrides);
        Arc::new(Self {
            log: Arc::new(log_config(broker, &config)),
            file_delete_delay_ms: config.file_delete_delay_ms,
            records: record_rules(broker, &config),
            compaction: CompactionRules {
                min_dirty_ratio: config.min_cleanable_dirty_ratio,
                min_lag_ms: config.min_compaction_lag_ms,
                max_lag_ms: config.max_compaction_lag_ms,
                delete_retention_ms: config.delete_retention_ms,
            },
        })
    }
}

fn record_rules(broker: &BrokerConfig, config: &TopicConfig) -> RecordRules {
    let (codec, level) = match config.compression_type {
        CompressionType::Producer => (None, 0),
        CompressionType::Uncompressed => (Some(Compression::None), 0),
        CompressionType::Snappy => (Some(Compression::Snappy), 0),
        CompressionType::Gzip => (Some(Compression::Gzip), config.compression_gzip_level),
        CompressionType::Lz4 => (Some(Compression::Lz4), config.compression_lz4_level),
        CompressionType::Zstd => (Some(Compression::Zstd), config.compression_zstd_level),
    };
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
        trust_headers: broker.value(PRODUCE_VALIDATION).text().as_deref() == Some("headers"),
    }
}

fn log_config(broker: &BrokerConfig, config: &TopicConfig) -> LogConfig {
    LogConfig {
        segment_bytes: u64::try_from(config.segment_bytes).unwrap_or(0),
        segment_ms: config.segment_ms,
        segment_jitter_ms: config.segment_jitter_ms,
        preallocate: config.preallocate,
        segment_index_bytes: u64::try_from(config.segment_index_bytes).unwrap_or(0),
        index_interval_bytes: u64::try_from(config.index_interval_bytes).unwrap_or(0),
        compact: config.cleanup_policy.compact,
        flush_messages: config.flush_messages,
        flush_ms: config.flush_ms,
        delete: config.cleanup_policy.delete,
        retention_ms: config.retention_ms,
        retention_bytes: config.retention_bytes,
        producer_id_expiration_ms: broker.producer_id_expiration_ms().into(),
        transaction_verification: broker.transaction_partition_verification_enable(),
    }
}

/// The network layer's configuration. Without `num.network.threads` there is one reactor per core. Without
/// `socket.receive.buffer.bytes` and `socket.send.buffer.bytes` the OS sizes the socket buffers, because Kafka's
/// default of 100 KiB makes receiving large requests cost 50% more. Controller listeners are not opened, because a
/// single voter has no peers.
pub fn net_config(config: &BrokerConfig) -> NetConfig {
    let listeners = config.broker_listeners().map(|listener| ListenerConfig {
        name: listener.name.as_str().into(),
        host: listener.host.clone(),
        port: listener.port,
    });
    let limit = |limit: i32| usize::try_from(limit).unwrap_or(0);
    let receive_memory = u64::try_from(config.queued_max_request_bytes()).ok();
    let given = |key: &str| config.statics().get(key).and_then(|value| value.trim().parse::<usize>().ok());
    let defaults = NetConfig::default();
    NetConfig {
        listeners: listeners.collect(),
        reactors: given("num.network.threads"),
        max_frame_bytes: limit(config.socket_request_max_bytes()),
        max_idle: u64::try_from(config.connections_max_idle_ms()).ok().map(Duration::from_millis),
        connections: connection_limits(config),
        send_buffer_bytes: given("socket.send.buffer.bytes"),
        receive_buffer_bytes: given("socket.receive.buffer.bytes"),
        backlog: u32::try_from(config.socket_listen_backlog_size()).unwrap_or(50),
        max_receive_memory_bytes: receive_memory.unwrap_or(defaults.max_receive_memory_bytes),
        ..defaults
    }
}

/// The limits on connections.
pub fn connection_limits(config: &BrokerConfig) -> ConnectionLimits {
    let limit = |limit: i32| usize::try_from(limit).unwrap_or(0);
    ConnectionLimits {
        max: limit(config.max_connections()),
        max_per_ip: limit(config.max_connections_per_ip()),
        per_ip_overrides: per_ip_overrides(config),
        max_rate: u32::try_from(config.max_connection_creation_rate()).unwrap_or(0),
        listeners: listener_limits(config),
    }
}

fn listener_limits(config: &BrokerConfig) -> HashMap<Arc<str>, ListenerLimits> {
    let limits = |name: &str| {
        let limit = |key| config.for_listener(name, key).integer().and_then(|n| u32::try_from(n).ok()).unwrap_or(0);
        ListenerLimits { max: limit("max.connections") as usize, max_rate: limit("max.connection.creation.rate") }
    };
    config.broker_listeners().map(|listener| (listener.name.as_str().into(), limits(&listener.name))).collect()
}

/// Whether the connection limits differ between two configurations.
pub fn changes_connection_limits(old: &BrokerConfig, new: &BrokerConfig) -> bool {
    old.max_connections() != new.max_connections()
        || old.max_connections_per_ip() != new.max_connections_per_ip()
        || old.max_connections_per_ip_overrides() != new.max_connections_per_ip_overrides()
        || old.max_connection_creation_rate() != new.max_connection_creation_rate()
        || listener_limits(old) != listener_limits(new)
}

/// Per-address connection limits. A host name resolves to a single address, as in Kafka.
fn per_ip_overrides(config: &BrokerConfig) -> HashMap<IpAddr, usize> {
    let resolve = |(host, limit): (String, i32)| match address::resolve(&host, 0) {
        Ok(address) => Some((address.ip(), usize::try_from(limit).unwrap_or(0))),
        Err(error) => {
            tracing::warn!(%host, %error, "an entry of max.connections.per.ip.overrides has no effect");
            None
        }
    };
    config.max_connections_per_ip_overrides().into_iter().filter_map(resolve).collect()
}

#[cfg(test)]
mod tests {
    use milena_config::Settings;

    use super::*;

    #[test]
    fn the_system_sizes_the_buffers_of_sockets_unless_they_are_set() {
        let buffers = |set: &[(&str, &str)]| {
            let mut settings = Settings::new();
            set.iter().for_each(|(key, value)| settings.override_flag(&format!("{key}={value}")).unwrap());
            let net = net_config(&BrokerConfig::load(&settings).unwrap());
            (net.receive_buffer_bytes, net.send_buffer_bytes)
        };
        assert_eq!(buffers(&[]), (None, None));
        let set = [("socket.receive.buffer.bytes", "102400"), ("socket.send.buffer.bytes", "-1")];
        assert_eq!(buffers(&set), (Some(102_400), None));
    }

    #[test]
    fn an_override_is_keyed_by_the_address_that_a_peer_has() {
        let mut settings = Settings::new();
        settings.override_flag("max.connections.per.ip.overrides=::ffff:10.0.0.1:1, ::1 : 2,10.0.0.3:-1,").unwrap();
        let limits = connection_limits(&BrokerConfig::load(&settings).unwrap());
        let expected = [("10.0.0.1", 1), ("::1", 2), ("10.0.0.3", 0)].map(|(ip, limit)| (ip.parse().unwrap(), limit));
        assert_eq!(limits.per_ip_overrides, HashMap::from(expected));
    }
}
