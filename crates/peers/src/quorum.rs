//! Confirms with the quorum's leader that this broker's metadata is current.

use std::sync::Arc;

use futures_util::future::LocalBoxFuture;
use milena_metadata::Image;
use milena_protocol::ErrorCode;
use milena_protocol::messages::describe_quorum_request::{PartitionData, TopicData};
use milena_protocol::messages::{DescribeQuorumRequest, DescribeQuorumResponse};
use milena_types::Offset;

use crate::controller_channel::{ControllerChannel, check};
use crate::metadata_cache::MetadataCache;

/// A client of the quorum's leader.
pub struct QuorumClient {
    /// The way to that leader.
    pub channel: Arc<ControllerChannel>,
    /// This broker's metadata.
    pub metadata: Arc<MetadataCache>,
}

impl QuorumClient {
    async fn high_watermark(&self) -> Result<Offset, ErrorCode> {
        let partitions = vec![PartitionData { partition_index: 0 }];
        let topics = vec![TopicData { topic_name: "__cluster_metadata".into(), partitions }];
        let response = self.channel.call(2, DescribeQuorumRequest { topics }).await?;
        let response: DescribeQuorumResponse<'_> = response.decode()?;
        check(response.error_code)?;
        let partition =
            response.topics.first().and_then(|it| it.partitions.first()).ok_or(ErrorCode::CORRUPT_MESSAGE)?;
        check(partition.error_code)?;
        // A new leader has none until it has committed a record.
        Offset::from_wire(partition.high_watermark).ok_or(ErrorCode::LEADER_NOT_AVAILABLE)
    }

    /// The broker's metadata, once it has applied all records that were committed before this call.
    pub fn current_image(&self) -> LocalBoxFuture<'_, Result<Image, ErrorCode>> {
        Box::pin(async {
            let committed = self.high_watermark().await?;
            self.metadata.wait_until(|image| image.provenance().end_offset() >= committed).await;
            Ok(Image::clone(&self.metadata.image()))
        })
    }
}
