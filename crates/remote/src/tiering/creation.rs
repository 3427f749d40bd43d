//! Creates the metadata topic.

use std::time::Duration;

use milena_config::{BrokerConfig, Overrides, TopicConfig};
use milena_metadata::Image;
use milena_peers::controller_channel::ControllerChannel;
use milena_protocol::ErrorCode;
use milena_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};

use super::client::MetadataTopic;
use crate::catalog::{CatalogError, TOPIC};
use crate::settings::MetadataSettings;

const RETRY_BACKOFF: Duration = Duration::from_secs(2);

/// Creates the topic whenever it is missing, for ever.
pub(super) async fn maintain(client: &MetadataTopic, channel: &ControllerChannel, settings: &MetadataSettings) {
    let metadata = &client.metadata;
    loop {
        tokio::select! {
            biased;
            () = metadata.wait_until(|image| image.topics().get(TOPIC).is_some()) => client.clear_failures(),
            () = create(client, channel, settings) => {}
        }
        let Ok(topic) = client.topic() else { continue };
        let partitions = topic.partitions.len();
        if partitions != settings.partitions as usize {
            tracing::warn!(
                partitions,
                "rlmm.config.remote.log.metadata.topic.num.partitions differs from {TOPIC}, and has no effect"
            );
        }
        metadata.wait_until(|image| image.topics().get_by_id(topic.id).is_none()).await;
    }
}

/// Requests the topic until it is cancelled.
async fn create(client: &MetadataTopic, channel: &ControllerChannel, settings: &MetadataSettings) {
    let has_enough_brokers = |image: &Image| image.cluster().brokers().count() >= settings.replication_factor as usize;
    loop {
        if !has_enough_brokers(&client.metadata.image()) {
            client.note_failure(None, &CatalogError::Unavailable(ErrorCode::INVALID_REPLICATION_FACTOR));
            client.metadata.wait_until(has_enough_brokers).await;
        }
        let topic = topic(settings, &client.metadata.config());
        if let Err(code) = channel.create_topic(topic).await {
            client.note_failure(None, &CatalogError::Unavailable(code));
        }
        tokio::time::sleep(RETRY_BACKOFF).await;
    }
}

fn topic(settings: &MetadataSettings, broker: &BrokerConfig) -> CreatableTopic<'static> {
    let mut configs = vec![
        ("cleanup.policy", "delete".to_owned()),
        ("retention.ms", settings.retention_ms.to_string()),
        ("remote.storage.enable", "false".to_owned()),
    ];
    configs.extend(settings.min_isr.map(|min_isr| ("min.insync.replicas", min_isr.to_string())));
    // Kafka lets `log.retention.bytes` remove the records of live segments.
    let defaults = TopicConfig::new(broker, &Overrides::new());
    if defaults.retention_bytes >= 0 {
        configs.push(("retention.bytes", "-1".to_owned()));
    }
    let configs =
        configs.into_iter().map(|(name, value)| CreatableTopicConfig { name: name.into(), value: Some(value.into()) });
    CreatableTopic {
        name: TOPIC.into(),
        num_partitions: settings.partitions,
        replication_factor: settings.replication_factor,
        assignments: Vec::new(),
        configs: configs.collect(),
    }
}
