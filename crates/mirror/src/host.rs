//! The broker that mirrors run in.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use milena_log::Slice;
use milena_metadata::ApiError;
use milena_peers::controller_channel::ControllerChannel;
use milena_peers::metadata_cache::MetadataCache;
use milena_protocol::ErrorCode;
use milena_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, MirrorChange};
use milena_protocol::messages::{IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse};
use milena_replica::partition::Partition;
use milena_replica::replicas::Replicas;
use milena_runtime::Env;
use milena_types::{BrokerId, Offset};

use crate::local_groups::LocalGroups;

const METADATA_TIMEOUT: Duration = Duration::from_secs(1);

/// Reads the batch with an offset from tiered storage. It gives `None` for one that is lost there.
pub type RemoteBatches =
    Box<dyn Fn(&Arc<Partition>, Offset) -> BoxFuture<'static, Result<Option<Slice>, ErrorCode>> + Send + Sync>;

/// The parts of a broker that its mirrors use.
pub struct Host {
    /// The clock, the disk and the network.
    pub env: Env,
    /// The metadata and the broker's settings.
    pub metadata: Arc<MetadataCache>,
    /// The hosted partitions.
    pub replicas: Arc<Replicas>,
    /// The channel to the controller.
    pub channel: Arc<ControllerChannel>,
    /// The coordinators.
    pub groups: Arc<dyn LocalGroups>,
    /// `None` without tiered storage.
    pub remote: Option<RemoteBatches>,
}

impl Host {
    /// The broker that copies everything but records.
    pub(crate) fn sync_broker(&self) -> Option<BrokerId> {
        self.metadata.image().cluster().brokers().filter(|it| !it.fenced).map(|it| it.id).min()
    }

    /// Has the controller commit a change, and waits briefly for this broker's metadata to have it.
    pub(crate) async fn change(&self, change: MirrorChange<'_>) -> Result<(), ApiError> {
        self.change_with_groups(change, Vec::new()).await
    }

    /// As [`change`](Self::change), and alters the configs of groups in the same commit.
    pub(crate) async fn change_with_groups(
        &self,
        change: MirrorChange<'_>,
        groups: Vec<AlterConfigsResource<'_>>,
    ) -> Result<(), ApiError> {
        let request = IncrementalAlterConfigsRequest { mirror: Some(change), resources: groups, validate_only: false };
        let response = self.channel.call(1, request).await.map_err(ApiError::described)?;
        let response: IncrementalAlterConfigsResponse<'_> = response.decode().map_err(ApiError::described)?;
        let ignored = || ApiError::new(ErrorCode::UNSUPPORTED_VERSION, "The active controller has no mirroring.");
        let result = response.mirror.ok_or_else(ignored)?;
        match ErrorCode(result.error_code) {
            ErrorCode::NONE => {
                let applied =
                    self.metadata.wait_until(|image| image.provenance().end_offset().0 >= result.metadata_end_offset);
                _ = tokio::time::timeout(METADATA_TIMEOUT, applied).await;
                Ok(())
            }
            code => Err(ApiError::new(code, result.error_message.as_deref().unwrap_or(code.text()).to_owned())),
        }
    }
}
