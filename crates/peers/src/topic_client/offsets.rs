//! The offsets at either end of partitions.

use std::collections::BTreeMap;

use milena_protocol::messages::list_offsets_request::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic, Position,
};
use milena_protocol::{ErrorCode, Uuid};
use milena_replica::replicas::Replicas;
use milena_rpc::RpcError;
use milena_types::{BrokerId, LeaderEpoch, Offset};

use super::{PartitionRef, TopicClient};
use crate::controller_channel::check;
use crate::sender::BrokerLink;

const MAX_VERSION: i16 = 7;

/// An end of a log, with its timestamp in ListOffsets.
#[derive(Debug, Clone, Copy)]
pub enum OffsetSpec {
    /// The log start offset.
    Earliest = -2,
    /// The high watermark for a consumer, otherwise the log end offset.
    Latest = -1,
}

/// The replica id in ListOffsets.
#[derive(Debug, Clone, Copy)]
pub enum Requester {
    /// Only the leader serves it.
    Consumer,
    /// Only the leader serves it, with the offsets that it gives a follower.
    Replica(BrokerId),
    /// Any replica serves it.
    Debugging,
}

/// A high watermark of a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EndOffset {
    /// The id of the topic.
    pub topic_id: Uuid,
    /// The epoch of the leader that reported it.
    pub leader_epoch: LeaderEpoch,
    /// The offset.
    pub offset: Offset,
}

impl TopicClient {
    /// Lists an offset of each partition, in their order. A new leader's stale high watermark is OFFSET_NOT_AVAILABLE,
    /// except on the direct route for a partition without a leader epoch, which takes no lock.
    ///
    /// # Errors
    /// When there is no valid response.
    pub async fn offsets(
        &self,
        broker: BrokerId,
        requester: Requester,
        spec: OffsetSpec,
        partitions: &[PartitionRef],
    ) -> Result<Vec<Result<Offset, ErrorCode>>, RpcError> {
        match self.direct(broker) {
            Some(replicas) => Ok(partitions.iter().map(|it| local(replicas, requester, spec, it)).collect()),
            None => self.with_link(broker, async |link| request(link, requester, spec, partitions).await).await,
        }
    }

    /// [`offsets`](Self::offsets) for one partition.
    ///
    /// # Errors
    /// Also that of the partition.
    pub async fn offset(
        &self,
        broker: BrokerId,
        requester: Requester,
        spec: OffsetSpec,
        partition: PartitionRef,
    ) -> Result<Offset, RpcError> {
        Ok(self.offsets(broker, requester, spec, &[partition]).await?[0]?)
    }

    /// Asks another broker for the age in ms of the oldest unread record at each position. The list may end early, and
    /// that of Kafka is empty.
    ///
    /// # Errors
    /// When there is no valid response.
    pub async fn ages(
        &self,
        broker: BrokerId,
        positions: &[(&str, i32, Offset)],
    ) -> Result<Vec<Option<i64>>, RpcError> {
        let positions = positions.iter().map(|&(topic, partition, offset)| Position {
            topic: topic.into(),
            partition,
            offset: offset.0,
        });
        let request = ListOffsetsRequest { replica_id: -1, positions: positions.collect(), ..Default::default() };
        let response = self.call(broker, &request, MAX_VERSION).await?;
        Ok(response.decode()?.ages_ms.iter().map(|&age| (age >= 0).then_some(age)).collect())
    }

    /// A partition's high watermark, if it is known without a request. Any thread may call it.
    pub fn local_high_watermark(&self, partition: &PartitionRef) -> Option<Offset> {
        local(self.direct(self.metadata.node.id)?, Requester::Consumer, OffsetSpec::Latest, partition).ok()
    }
}

pub(super) fn local(
    replicas: &Replicas,
    requester: Requester,
    spec: OffsetSpec,
    partition: &PartitionRef,
) -> Result<Offset, ErrorCode> {
    let replica = partition.replica(replicas)?;
    match requester {
        Requester::Debugging => partition.leader_epoch.map_or(Ok(()), |epoch| replica.check_leader_epoch(epoch))?,
        Requester::Consumer | Requester::Replica(_) => replica.check_leader(partition.leader_epoch)?,
    }
    match (spec, requester) {
        (OffsetSpec::Earliest, _) => Ok(replica.log_start_offset()),
        (_, Requester::Replica(_) | Requester::Debugging) => Ok(replica.log_end_offset()),
        _ if partition.leader_epoch.is_some() && replica.is_high_watermark_stale() => {
            Err(ErrorCode::OFFSET_NOT_AVAILABLE)
        }
        _ => Ok(replica.high_watermark()),
    }
}

pub(super) async fn request(
    link: &mut BrokerLink,
    requester: Requester,
    spec: OffsetSpec,
    partitions: &[PartitionRef],
) -> Result<Vec<Result<Offset, ErrorCode>>, RpcError> {
    // A leader rejects a partition that a request has twice.
    let mut topics = BTreeMap::<&str, BTreeMap<_, _>>::new();
    for partition in partitions {
        let requested = ListOffsetsPartition {
            partition_index: partition.index,
            timestamp: spec as i64,
            current_leader_epoch: LeaderEpoch::to_wire(partition.leader_epoch),
        };
        topics.entry(&partition.topic).or_default().insert(partition.index, requested);
    }
    let topics = topics
        .into_iter()
        .map(|(name, all)| ListOffsetsTopic { name: name.into(), partitions: all.into_values().collect() });
    let replica_id = match requester {
        Requester::Consumer => -1,
        Requester::Replica(id) => id.0,
        Requester::Debugging => -2,
    };
    let request = ListOffsetsRequest { replica_id, topics: topics.collect(), ..Default::default() };
    let response = link.call(&request, MAX_VERSION).await?;
    let response = response.decode()?;
    link.note_response(&response);
    let mut listed = BTreeMap::new();
    for topic in &response.topics {
        listed.extend(topic.partitions.iter().map(|it| ((&*topic.name, it.partition_index), it)));
    }
    let offsets = partitions.iter().map(|partition| {
        let listed = listed.get(&(&*partition.topic, partition.index)).ok_or(ErrorCode::NETWORK_EXCEPTION)?;
        check(listed.error_code)?;
        Offset::from_wire(listed.offset).ok_or(ErrorCode::OFFSET_NOT_AVAILABLE)
    });
    Ok(offsets.collect())
}
