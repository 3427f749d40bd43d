//! Creates the topic, or makes an existing one fit for the registry.

use milena_metadata::{ConfigResourceType, SCHEMAS_TOPIC};
use milena_peers::controller_channel::check;
use milena_protocol::ErrorCode;
use milena_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use milena_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use milena_protocol::messages::{IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse};

use super::SchemasTopic;

/// The default of Confluent's `kafkastore.topic.replication.factor`.
const REPLICATION_FACTOR: i16 = 3;

impl SchemasTopic {
    /// Returns once the topic exists and is only compacted. One that a client has created may have retention.
    ///
    /// # Errors
    /// INVALID_PARTITIONS if it has several partitions, or the controller's.
    pub(crate) async fn prepare(&self) -> Result<(), ErrorCode> {
        if self.log.topic().is_none() {
            self.create().await?;
            self.created().await;
        }
        if self.log.topic().is_some_and(|topic| topic.partitions.len() > 1) {
            return Err(ErrorCode::INVALID_PARTITIONS);
        }
        if !self.log.is_compacted() {
            self.set_cleanup_policy().await?;
            self.metadata.wait_until(|image| self.log.is_compacted_in(image)).await;
            tracing::info!("set cleanup.policy=compact for {SCHEMAS_TOPIC}, so that retention removes no schema");
        }
        Ok(())
    }

    async fn create(&self) -> Result<(), ErrorCode> {
        let brokers = i16::try_from(self.metadata.image().cluster().brokers().count()).unwrap_or(i16::MAX);
        let configured = self.metadata.config().offsets_topic_replication_factor();
        let replication_factor = configured.max(REPLICATION_FACTOR).min(brokers);
        let configs = [
            ("cleanup.policy", "compact"),
            // An id that a power loss removes would be given to another schema.
            ("flush.messages", "1"),
            ("min.insync.replicas", if replication_factor < REPLICATION_FACTOR { "1" } else { "2" }),
            ("unclean.leader.election.enable", "false"),
        ];
        let configs =
            configs.map(|(name, value)| CreatableTopicConfig { name: name.into(), value: Some(value.into()) });
        let topic = CreatableTopic {
            name: SCHEMAS_TOPIC.into(),
            num_partitions: 1,
            replication_factor,
            assignments: Vec::new(),
            configs: configs.into(),
        };
        self.channel.create_topic(topic).await?;
        if replication_factor < configured {
            tracing::warn!(replication_factor, "{SCHEMAS_TOPIC} has few replicas; add some when more brokers run");
        }
        Ok(())
    }

    async fn set_cleanup_policy(&self) -> Result<(), ErrorCode> {
        let set =
            AlterableConfig { name: "cleanup.policy".into(), value: Some("compact".into()), ..Default::default() };
        let resource = AlterConfigsResource {
            resource_type: ConfigResourceType::TOPIC.0,
            resource_name: SCHEMAS_TOPIC.into(),
            configs: vec![set],
        };
        let request = IncrementalAlterConfigsRequest { resources: vec![resource], validate_only: false };
        let response = self.channel.call(1, request).await?;
        let response: IncrementalAlterConfigsResponse<'_> = response.decode()?;
        response.responses.iter().try_for_each(|result| check(result.error_code))
    }
}
