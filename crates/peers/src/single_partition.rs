//! Reads and writes a topic of one partition, such as `_schemas`, under one leader at a time.

use std::sync::Arc;
use std::time::Duration;

use milena_config::{Overrides, TopicConfig};
use milena_metadata::{Image, Topic};
use milena_protocol::{ErrorCode, Uuid};
use milena_records::{AnyBatch, Decompressor, any_batches};
use milena_rpc::RpcError;
use milena_types::{BrokerId, LeaderEpoch, Offset};

use crate::topic_client::{EndOffset, Fetch, FetchPosition, OffsetSpec, PartitionRef, Requester, TopicClient};

const MAX_READ_BYTES: i32 = 1 << 20;
const FETCH_WAIT: Duration = Duration::from_millis(500);

/// Partition 0 of a topic. A method that takes an [`EndOffset`] fails under another leader than the one that reported it.
pub struct SinglePartition {
    /// Sends the requests.
    pub client: TopicClient,
    /// The topic's name.
    pub name: &'static str,
}

impl SinglePartition {
    /// Limit on the decompressed size of a batch.
    pub const MAX_BATCH_BYTES: usize = 64 << 20;

    /// The topic, if it exists.
    pub fn topic(&self) -> Option<Arc<Topic>> {
        self.client.metadata().image().topics().get(self.name).cloned()
    }

    /// Whether its cleanup policy is only `compact`.
    pub fn is_compacted(&self) -> bool {
        self.is_compacted_in(&self.client.metadata().image())
    }

    /// Whether that holds in `image`.
    pub fn is_compacted_in(&self, image: &Image) -> bool {
        let none = Overrides::new();
        let overrides = image.configs().topic(self.name).map_or(&none, |overrides| &**overrides);
        let policy = TopicConfig::new(&self.client.metadata().config(), overrides).cleanup_policy;
        policy.compact && !policy.delete
    }

    /// The high watermark of the leader that `topic` names.
    pub async fn leader_end(&self, topic: &Topic) -> Result<EndOffset, RpcError> {
        let leader_epoch = topic.partition(0).ok_or(ErrorCode::LEADER_NOT_AVAILABLE)?.leader_epoch;
        let (leader, partition) = self.leader(topic.id, leader_epoch)?;
        let offset = self.client.offset(leader, Requester::Consumer, OffsetSpec::Latest, partition).await?;
        Ok(EndOffset { topic_id: topic.id, leader_epoch, offset })
    }

    /// The start offset of the log that has this end.
    pub async fn start(&self, end: EndOffset) -> Result<Offset, RpcError> {
        let (leader, partition) = self.leader(end.topic_id, end.leader_epoch)?;
        self.client.offset(leader, Requester::Consumer, OffsetSpec::Earliest, partition).await
    }

    /// Reads committed batches from `offset` on. They are whole, intact and of format 2, and there is at least one unless
    /// `offset` has reached `end`.
    ///
    /// # Errors
    /// OFFSET_OUT_OF_RANGE if the log does not continue one that ends at `offset` with a batch of `last_epoch`.
    pub async fn read(
        &self,
        end: EndOffset,
        offset: Offset,
        last_epoch: Option<LeaderEpoch>,
    ) -> Result<Vec<u8>, RpcError> {
        let EndOffset { topic_id, leader_epoch, .. } = end;
        let (leader, _) = self.leader(topic_id, leader_epoch)?;
        let expects_batch = offset < end.offset;
        let fetch = Fetch {
            topic_id,
            positions: vec![FetchPosition { index: 0, leader_epoch, offset, last_epoch, end: Some(end.offset) }],
            max_wait: if expects_batch { FETCH_WAIT } else { Duration::ZERO },
            max_bytes: MAX_READ_BYTES,
            max_partition_bytes: MAX_READ_BYTES,
        };
        let fetched = self.client.fetch(leader, &fetch).await?.pop().ok_or(ErrorCode::THROTTLING_QUOTA_EXCEEDED)?;
        whole_batches(&fetched.records?, expects_batch)
    }

    /// Appends a batch, and waits for the ISR. It also succeeds if the leader drops the batch for its producer epoch or
    /// sequence, so only a read shows whether it was written.
    pub async fn append(&self, end: EndOffset, batch: &[u8]) -> Result<(), RpcError> {
        let (leader, partition) = self.leader(end.topic_id, end.leader_epoch)?;
        match self.client.append(leader, &partition, batch).await {
            Err(RpcError::Code(ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER | ErrorCode::INVALID_PRODUCER_EPOCH)) => Ok(()),
            result => result,
        }
    }

    /// The leader of the topic with this id, provided that it leads in `epoch`.
    fn leader(&self, topic_id: Uuid, epoch: LeaderEpoch) -> Result<(BrokerId, PartitionRef), ErrorCode> {
        let image = self.client.metadata().image();
        let topic = image.topics().get_by_id(topic_id).ok_or(ErrorCode::LEADER_NOT_AVAILABLE)?;
        let leader = topic.partition(0).filter(|it| it.leader_epoch == epoch).and_then(|it| it.leader);
        Ok((leader.ok_or(ErrorCode::LEADER_NOT_AVAILABLE)?, PartitionRef::of(topic, 0, Some(epoch))))
    }
}

/// The intact batches at the start of `bytes`. A corrupt one is never skipped, because the reader would miss its changes.
fn whole_batches(bytes: &[u8], expects_batch: bool) -> Result<Vec<u8>, RpcError> {
    let mut whole = Vec::with_capacity(bytes.len());
    let mut decompressor = Decompressor::new(SinglePartition::MAX_BATCH_BYTES);
    for batch in any_batches(bytes).map_while(Result::ok).take_while(|batch| batch.verify_crc().is_ok()) {
        match batch {
            _ if whole.len() >= MAX_READ_BYTES as usize => break,
            AnyBatch::Batch(batch) => whole.extend_from_slice(batch.bytes()),
            AnyBatch::Legacy(message) => {
                whole.extend(message.to_batch(&mut decompressor).map_err(|_| ErrorCode::CORRUPT_MESSAGE)?);
            }
        }
    }
    if whole.is_empty() && expects_batch { Err(ErrorCode::CORRUPT_MESSAGE.into()) } else { Ok(whole) }
}
