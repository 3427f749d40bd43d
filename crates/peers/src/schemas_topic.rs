//! How a broker creates `_schemas`, for its registry or for a mirror.

use milena_metadata::{SCHEMAS_TOPIC, schemas_topic_configs};
use milena_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};

use crate::metadata_cache::MetadataCache;

/// The default of Confluent's `kafkastore.topic.replication.factor`.
const REPLICATION_FACTOR: i16 = 3;

/// The topic, with the replicas that the cluster has brokers for. Like the offsets topic, it waits for those of a cluster that
/// is still forming.
pub fn creatable(metadata: &MetadataCache) -> CreatableTopic<'static> {
    let brokers = i16::try_from(metadata.image().cluster().brokers().count()).unwrap_or(i16::MAX);
    let configured = metadata.config().offsets_topic_replication_factor();
    let replication_factor = configured.max(REPLICATION_FACTOR.min(brokers));
    let configs = schemas_topic_configs(replication_factor as usize);
    let configs = configs.map(|(name, value)| CreatableTopicConfig { name: name.into(), value: Some(value.into()) });
    CreatableTopic {
        name: SCHEMAS_TOPIC.into(),
        num_partitions: 1,
        replication_factor,
        assignments: Vec::new(),
        configs: configs.collect(),
    }
}
