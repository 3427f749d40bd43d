//! The ends of the log. A leader's high watermark alone is no barrier for reads: the leader may have been deposed
//! without its knowledge or this broker's.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::try_join_all;
use futures_util::stream::FuturesUnordered;
use milena_metadata::{SCHEMAS_TOPIC, Topic};
use milena_peers::controller_channel::check;
use milena_peers::end_offsets::OffsetSpec;
use milena_peers::quorum::QuorumClient;
use milena_protocol::ErrorCode;
use milena_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic};
use milena_remote::catalog::EndOffset;
use milena_replica::partition::Partition;
use milena_rpc::RpcError;
use milena_types::{BrokerId, LeaderEpoch, Offset};

use super::{Leader, SchemasTopic};

const LIST_OFFSETS_VERSION: i16 = 7;
/// How long the first followers have to confirm a leader epoch before the others are asked too.
const HEDGE_DELAY: Duration = Duration::from_millis(50);

/// The replicas that serve a ListOffsets request, with its replica id.
#[derive(Clone, Copy)]
enum ServedBy {
    Leader = -1,
    AnyReplica = -2,
}

impl SchemasTopic {
    /// The result of [`end`](Self::end) if this broker has the only replica. Any thread may call it.
    pub fn local_end(&self) -> Option<EndOffset> {
        let image = self.metadata.image();
        let topic = image.topics().get(SCHEMAS_TOPIC)?;
        let leader_epoch = topic.partition(0).filter(|it| it.replicas.len() == 1)?.leader_epoch;
        let replica = self.replica(topic.id).ok()?;
        replica.check_leader(Some(leader_epoch)).ok()?;
        Some(EndOffset { topic_id: topic.id, leader_epoch, offset: high_watermark(&replica).ok()? })
    }

    /// An offset above every record that was committed before the call. `None` if there is no topic.
    pub async fn end(&self) -> Result<Option<EndOffset>, RpcError> {
        let topic = self.topic();
        let (end, is_certain) = match &topic {
            Some(topic) => (Some(self.leader_end(topic).await?), self.confirm_leader(topic).await?),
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

    /// The start offset of the log that has this end.
    pub async fn start(&self, end: EndOffset) -> Result<Offset, RpcError> {
        match self.leader(end.topic_id, end.leader_epoch)? {
            Leader::Local(replica) => Ok(replica.log_start_offset()),
            Leader::Remote(id) => self.list(id, ServedBy::Leader, OffsetSpec::Earliest, Some(end.leader_epoch)).await,
        }
    }

    /// The high watermark of the leader that `topic` names.
    pub(crate) async fn leader_end(&self, topic: &Topic) -> Result<EndOffset, RpcError> {
        let leader_epoch = topic.partition(0).ok_or(ErrorCode::LEADER_NOT_AVAILABLE)?.leader_epoch;
        let offset = match self.leader(topic.id, leader_epoch)? {
            Leader::Local(replica) => high_watermark(&replica)?,
            Leader::Remote(id) => self.list(id, ServedBy::Leader, OffsetSpec::Latest, Some(leader_epoch)).await?,
        };
        Ok(EndOffset { topic_id: topic.id, leader_epoch, offset })
    }

    /// Has the ISR confirm that it knows no later leader epoch. Returns whether that leaves too few replicas to have
    /// committed a record in one.
    async fn confirm_leader(&self, topic: &Topic) -> Result<bool, RpcError> {
        let partition = topic.partition(0).ok_or(ErrorCode::LEADER_NOT_AVAILABLE)?;
        let needed = partition.replicas.len().saturating_sub(self.min_isr().unwrap_or(1));
        let mut followers = partition.isr.clone();
        followers.retain(|id| Some(*id) != partition.leader);
        followers.sort_by_key(|id| *id != self.metadata.node.id);
        let confirmations = followers.into_iter().enumerate().map(async |(rank, id)| {
            if rank >= needed {
                tokio::time::sleep(HEDGE_DELAY).await;
            }
            if id == self.metadata.node.id {
                return Ok(self.replica(topic.id)?.check_leader_epoch(partition.leader_epoch)?);
            }
            self.list(id, ServedBy::AnyReplica, OffsetSpec::Latest, Some(partition.leader_epoch)).await.map(drop)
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
        let confirm = async |id| match self.list(id, ServedBy::AnyReplica, OffsetSpec::Latest, None).await {
            Err(RpcError::Code(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)) => Ok(()),
            Err(error) => Err(error),
            Ok(_) => Err(ErrorCode::LEADER_NOT_AVAILABLE.into()),
        };
        try_join_all(others.into_iter().map(confirm)).await.map(drop)
    }

    async fn list(
        &self,
        broker: BrokerId,
        served_by: ServedBy,
        spec: OffsetSpec,
        epoch: Option<LeaderEpoch>,
    ) -> Result<Offset, RpcError> {
        let current_leader_epoch = LeaderEpoch::to_wire(epoch);
        let partitions =
            vec![ListOffsetsPartition { partition_index: 0, timestamp: spec as i64, current_leader_epoch }];
        let topics = vec![ListOffsetsTopic { name: SCHEMAS_TOPIC.into(), partitions }];
        let request = ListOffsetsRequest { replica_id: served_by as i32, topics, ..Default::default() };
        let response = self.call(broker, &request, LIST_OFFSETS_VERSION).await?;
        let listed = response.decode()?.topics.pop().and_then(|mut topic| topic.partitions.pop());
        let listed = listed.ok_or(ErrorCode::CORRUPT_MESSAGE)?;
        check(listed.error_code)?;
        Ok(Offset::from_wire(listed.offset).ok_or(ErrorCode::OFFSET_NOT_AVAILABLE)?)
    }
}

fn high_watermark(leader: &Partition) -> Result<Offset, ErrorCode> {
    if leader.is_high_watermark_stale() { Err(ErrorCode::OFFSET_NOT_AVAILABLE) } else { Ok(leader.high_watermark()) }
}
