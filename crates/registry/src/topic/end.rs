//! The end of the log. A leader's high watermark alone is no barrier for reads: the leader may have been deposed
//! without its knowledge or this broker's.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::try_join_all;
use futures_util::stream::FuturesUnordered;
use milena_metadata::{SCHEMAS_TOPIC, Topic};
use milena_peers::quorum::QuorumClient;
use milena_peers::topic_client::{EndOffset, OffsetSpec, PartitionRef, Requester};
use milena_protocol::ErrorCode;
use milena_rpc::RpcError;
use milena_types::BrokerId;

use super::SchemasTopic;

/// How long the first followers have to confirm a leader epoch before the others are asked too.
const HEDGE_DELAY: Duration = Duration::from_millis(50);

impl SchemasTopic {
    /// The result of [`end`](Self::end) if this broker has the only replica. Any thread may call it.
    pub(crate) fn local_end(&self) -> Option<EndOffset> {
        let image = self.metadata.image();
        let topic = image.topics().get(SCHEMAS_TOPIC)?;
        let leader_epoch = topic.partition(0).filter(|it| it.replicas.len() == 1)?.leader_epoch;
        let offset = self.log.client.local_high_watermark(&PartitionRef::of(topic, 0, Some(leader_epoch)))?;
        Some(EndOffset { topic_id: topic.id, leader_epoch, offset })
    }

    /// An offset above every record that was committed before the call. `None` if there is no topic.
    pub(crate) async fn end(&self) -> Result<Option<EndOffset>, RpcError> {
        let topic = self.log.topic();
        let (end, is_certain) = match &topic {
            Some(topic) => (Some(self.log.leader_end(topic).await?), self.confirm_leader(topic).await?),
            None => self.confirm_absence().await.map(|()| (None, false))?,
        };
        if !is_certain {
            let quorum = QuorumClient { channel: Arc::clone(&self.channel), metadata: Arc::clone(&self.metadata) };
            if quorum.current_image().await?.topics().get(SCHEMAS_TOPIC) != topic.as_ref() {
                return Err(ErrorCode::FENCED_LEADER_EPOCH.into());
            }
        }
        Ok(end)
    }

    /// Has the ISR confirm that it knows no later leader epoch. Returns whether that leaves too few replicas to have
    /// committed a record in one.
    async fn confirm_leader(&self, topic: &Topic) -> Result<bool, RpcError> {
        let partition = topic.partition(0).ok_or(ErrorCode::LEADER_NOT_AVAILABLE)?;
        let needed = partition.replicas.len().saturating_sub(self.min_isr().unwrap_or(1));
        let mut followers = partition.isr.to_vec();
        followers.retain(|id| Some(*id) != partition.leader);
        followers.sort_by_key(|id| *id != self.metadata.node.id);
        let confirmations = followers.into_iter().enumerate().map(async |(rank, id)| {
            if rank >= needed {
                tokio::time::sleep(HEDGE_DELAY).await;
            }
            self.probe(id, PartitionRef::of(topic, 0, Some(partition.leader_epoch))).await
        });
        let mut confirmations = FuturesUnordered::from_iter(confirmations);
        let mut confirmed = 0;
        let mut outcome = Ok(false);
        while confirmed < needed {
            match confirmations.next().await {
                Some(Ok(())) => confirmed += 1,
                Some(Err(error)) => outcome = Err(error),
                None => return outcome,
            }
        }
        Ok(true)
    }

    /// Only the topic's own value is certain to be the same on every broker.
    fn min_isr(&self) -> Option<usize> {
        self.metadata.image().configs().topic(SCHEMAS_TOPIC)?.get("min.insync.replicas")?.trim().parse().ok()
    }

    /// The quorum's leader may have been deposed too, so the other brokers are asked as well.
    async fn confirm_absence(&self) -> Result<(), RpcError> {
        let mut others: Vec<_> =
            self.metadata.image().cluster().brokers().filter(|it| it.is_active()).map(|it| it.id).collect();
        others.retain(|id| *id != self.metadata.node.id);
        let confirm = async |id| match self.probe(id, PartitionRef::named(SCHEMAS_TOPIC, 0)).await {
            Err(RpcError::Code(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)) => Ok(()),
            Err(error) => Err(error),
            Ok(()) => Err(ErrorCode::LEADER_NOT_AVAILABLE.into()),
        };
        try_join_all(others.into_iter().map(confirm)).await.map(drop)
    }

    /// Succeeds if a broker has a replica of the partition, in its leader epoch.
    async fn probe(&self, broker: BrokerId, partition: PartitionRef) -> Result<(), RpcError> {
        self.log.client.offset(broker, Requester::Debugging, OffsetSpec::Latest, partition).await.map(drop)
    }
}
