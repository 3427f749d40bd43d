//! Creates the topic, or makes an existing one fit for the registry.

use milena_metadata::{ConfigResourceType, SCHEMAS_TOPIC};
use milena_peers::controller_channel::check;
use milena_peers::schemas_topic;
use milena_protocol::ErrorCode;
use milena_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use milena_protocol::messages::{IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse};

use super::SchemasTopic;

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
        let topic = schemas_topic::creatable(&self.metadata);
        let replication_factor = topic.replication_factor;
        self.channel.create_topic(topic).await?;
        if replication_factor < self.metadata.config().offsets_topic_replication_factor() {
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
        let request =
            IncrementalAlterConfigsRequest { resources: vec![resource], validate_only: false, ..Default::default() };
        let response = self.channel.call(1, request).await?;
        let response: IncrementalAlterConfigsResponse<'_> = response.decode()?;
        response.responses.iter().try_for_each(|result| check(result.error_code))
    }
}
