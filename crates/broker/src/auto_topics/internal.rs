//! The settings with which the coordinators' topics are created.

use std::borrow::Cow;

use milena_config::BrokerConfig;
use milena_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use milena_types::min_isr::SAFE_REPLICAS;

/// An internal topic: the getters of its size, and its topic configs.
struct Internal {
    name: &'static str,
    partitions: fn(&BrokerConfig) -> i32,
    replication_factor: fn(&BrokerConfig) -> i16,
    configs: &'static [(&'static str, Value)],
}

/// Value of an internal topic's configuration.
enum Value {
    Is(&'static str),
    /// The value of a broker config.
    Of(fn(&BrokerConfig) -> i32),
    /// The same for a minimum of in-sync replicas, with its key. A topic with few replicas gets it only if it is set.
    MinIsr(&'static str, fn(&BrokerConfig) -> i32),
}

/// The coordinators' topics, with their configurations in the order of Kafka's records.
const INTERNAL: [Internal; 3] = [
    Internal {
        name: "__consumer_offsets",
        partitions: BrokerConfig::offsets_topic_num_partitions,
        replication_factor: BrokerConfig::offsets_topic_replication_factor,
        configs: &[
            ("compression.type", Value::Is("producer")),
            ("cleanup.policy", Value::Is("compact")),
            ("segment.bytes", Value::Of(BrokerConfig::offsets_topic_segment_bytes)),
        ],
    },
    Internal {
        name: "__transaction_state",
        partitions: BrokerConfig::transaction_state_log_num_partitions,
        replication_factor: BrokerConfig::transaction_state_log_replication_factor,
        configs: &[
            ("compression.type", Value::Is("uncompressed")),
            ("cleanup.policy", Value::Is("compact")),
            (
                "min.insync.replicas",
                Value::MinIsr("transaction.state.log.min.isr", BrokerConfig::transaction_state_log_min_isr),
            ),
            ("segment.bytes", Value::Of(BrokerConfig::transaction_state_log_segment_bytes)),
            ("unclean.leader.election.enable", Value::Is("false")),
        ],
    },
    Internal {
        name: "__share_group_state",
        partitions: BrokerConfig::share_coordinator_state_topic_num_partitions,
        replication_factor: BrokerConfig::share_coordinator_state_topic_replication_factor,
        configs: &[
            ("compression.type", Value::Is("producer")),
            ("cleanup.policy", Value::Is("delete")),
            (
                "min.insync.replicas",
                Value::MinIsr("share.coordinator.state.topic.min.isr", |it| {
                    it.share_coordinator_state_topic_min_isr().into()
                }),
            ),
            ("segment.bytes", Value::Of(BrokerConfig::share_coordinator_state_topic_segment_bytes)),
            ("retention.ms", Value::Is("-1")),
        ],
    },
];

/// The request for an internal topic; `None` for any other name.
pub(super) fn topic(name: &str, broker: &BrokerConfig) -> Option<CreatableTopic<'static>> {
    let internal = INTERNAL.iter().find(|topic| topic.name == name)?;
    let replication_factor = (internal.replication_factor)(broker);
    let has_few_replicas = usize::from(replication_factor.unsigned_abs()) < SAFE_REPLICAS;

    let config = |(name, value): &(&'static str, Value)| {
        let value = match value {
            Value::Is(text) => Cow::Borrowed(*text),
            Value::MinIsr(key, _) if has_few_replicas && !broker.is_set(key) => return None,
            Value::Of(get) | Value::MinIsr(_, get) => Cow::Owned(get(broker).to_string()),
        };
        Some(CreatableTopicConfig { name: Cow::Borrowed(*name), value: Some(value) })
    };
    Some(CreatableTopic {
        name: Cow::Borrowed(internal.name),
        num_partitions: (internal.partitions)(broker),
        replication_factor,
        assignments: Vec::new(),
        configs: internal.configs.iter().filter_map(config).collect(),
    })
}

#[cfg(test)]
mod tests {
    use milena_peers::metadata_cache::MetadataCache;

    use super::*;

    #[test]
    fn a_coordinators_topic_has_its_settings() {
        let broker = MetadataCache::for_test(Default::default(), &[]).config();
        let describe = |name| {
            let topic = topic(name, &broker).unwrap();
            let configs = topic.configs.iter().map(|it| format!("{}={}", it.name, it.value.as_deref().unwrap()));
            (topic.num_partitions, configs.collect::<Vec<_>>().join(" "))
        };
        assert_eq!(
            describe("__consumer_offsets"),
            (50, "compression.type=producer cleanup.policy=compact segment.bytes=104857600".into())
        );
        assert_eq!(
            describe("__transaction_state").1,
            "compression.type=uncompressed cleanup.policy=compact segment.bytes=104857600 \
             unclean.leader.election.enable=false"
        );
        assert_eq!(
            describe("__share_group_state").1,
            "compression.type=producer cleanup.policy=delete segment.bytes=104857600 retention.ms=-1"
        );
        assert!(INTERNAL.iter().all(|topic| milena_metadata::is_internal(topic.name)) && topic("t", &broker).is_none());
    }

    #[test]
    fn a_minimum_is_stored_with_three_replicas_or_if_it_is_set() {
        for (setting, expected) in
            [("replication.factor=2", None), ("replication.factor=3", Some("2")), ("min.isr=1", Some("1"))]
        {
            let broker =
                MetadataCache::for_test(Default::default(), &[&format!("transaction.state.log.{setting}")]).config();
            let configs = topic("__transaction_state", &broker).unwrap().configs;
            let min_isr = configs.iter().find(|it| it.name == "min.insync.replicas");
            assert_eq!(min_isr.and_then(|it| it.value.as_deref()), expected, "{setting}");
        }
    }
}
