//! The settings with which the coordinators' topics are created.

use std::borrow::Cow;

use milena_config::BrokerConfig;
use milena_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};

/// An internal topic: the broker config keys that set its size, and its topic configs.
struct Internal {
    name: &'static str,
    partitions: &'static str,
    replication_factor: &'static str,
    configs: &'static [(&'static str, Value)],
}

/// Value of an internal topic's configuration.
enum Value {
    Is(&'static str),
    /// The value of this broker config key.
    Of(&'static str),
}

/// The coordinators' topics, with their configurations in the order of Kafka's records.
const INTERNAL: [Internal; 3] = [
    Internal {
        name: "__consumer_offsets",
        partitions: "offsets.topic.num.partitions",
        replication_factor: "offsets.topic.replication.factor",
        configs: &[
            ("compression.type", Value::Is("producer")),
            ("cleanup.policy", Value::Is("compact")),
            ("segment.bytes", Value::Of("offsets.topic.segment.bytes")),
        ],
    },
    Internal {
        name: "__transaction_state",
        partitions: "transaction.state.log.num.partitions",
        replication_factor: "transaction.state.log.replication.factor",
        configs: &[
            ("compression.type", Value::Is("uncompressed")),
            ("cleanup.policy", Value::Is("compact")),
            ("min.insync.replicas", Value::Of("transaction.state.log.min.isr")),
            ("segment.bytes", Value::Of("transaction.state.log.segment.bytes")),
            ("unclean.leader.election.enable", Value::Is("false")),
        ],
    },
    Internal {
        name: "__share_group_state",
        partitions: "share.coordinator.state.topic.num.partitions",
        replication_factor: "share.coordinator.state.topic.replication.factor",
        configs: &[
            ("compression.type", Value::Is("producer")),
            ("cleanup.policy", Value::Is("delete")),
            ("min.insync.replicas", Value::Of("share.coordinator.state.topic.min.isr")),
            ("segment.bytes", Value::Of("share.coordinator.state.topic.segment.bytes")),
            ("retention.ms", Value::Is("-1")),
        ],
    },
];

/// The request for an internal topic; `None` for any other name.
pub(super) fn topic(name: &str, broker: &BrokerConfig) -> Option<CreatableTopic<'static>> {
    let internal = INTERNAL.iter().find(|topic| topic.name == name)?;
    // These keys are integers with defaults. The fallback 0 would be rejected like any value below 1.
    let number = |key: &str| broker.integer(key).unwrap_or(0);
    let config = |(name, value): &(&'static str, Value)| CreatableTopicConfig {
        name: Cow::Borrowed(*name),
        value: Some(match value {
            Value::Is(text) => Cow::Borrowed(*text),
            Value::Of(key) => Cow::Owned(number(key).to_string()),
        }),
    };
    Some(CreatableTopic {
        name: Cow::Borrowed(internal.name),
        num_partitions: i32::try_from(number(internal.partitions)).unwrap_or(i32::MAX),
        replication_factor: i16::try_from(number(internal.replication_factor)).unwrap_or(i16::MAX),
        assignments: Vec::new(),
        configs: internal.configs.iter().map(config).collect(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata_cache::MetadataCache;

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
            "compression.type=uncompressed cleanup.policy=compact min.insync.replicas=1 segment.bytes=104857600 \
             unclean.leader.election.enable=false"
        );
        assert_eq!(
            describe("__share_group_state").1,
            "compression.type=producer cleanup.policy=delete min.insync.replicas=1 segment.bytes=104857600 retention.ms=-1"
        );
        assert!(INTERNAL.iter().all(|topic| milena_metadata::is_internal(topic.name)) && topic("t", &broker).is_none());
    }
}
