//! The offsets at either end of partitions on any broker, for the lag of share groups and for remote log metadata.

use std::collections::BTreeMap;
use std::sync::Arc;

use milena_metadata::Topic;
use milena_protocol::ErrorCode;
use milena_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic};
use milena_replica::replicas::Replicas;
use milena_rpc::{RpcError, decode_response};
use milena_types::{BrokerId, LeaderEpoch, Offset};
use tokio::sync::oneshot;

use super::sender::{BrokerLink, BrokerQueues, RequestEntry};

const MAX_VERSION: i16 = 7;
const CONSUMER_REPLICA_ID: i32 = -1;

/// An end of a log, with its timestamp in ListOffsets.
#[derive(Clone, Copy)]
pub enum OffsetSpec {
    Earliest = -2,
    Latest = -1,
}

pub struct EndOffsets {
    pub local: BrokerId,
    pub replicas: Arc<Replicas>,
    pub queues: BrokerQueues<PendingEndOffset>,
}

pub struct PendingEndOffset {
    topic: Arc<Topic>,
    index: i32,
    spec: OffsetSpec,
    leader_epoch: Option<LeaderEpoch>,
    response: oneshot::Sender<Result<i64, ErrorCode>>,
}

impl EndOffsets {
    /// Starts to get a partition's high watermark from its leader.
    pub fn get(&self, topic: &Arc<Topic>, index: i32) -> oneshot::Receiver<Result<i64, ErrorCode>> {
        let (response, receiver) = oneshot::channel();
        let pending = PendingEndOffset {
            topic: Arc::clone(topic),
            index,
            spec: OffsetSpec::Latest,
            leader_epoch: None,
            response,
        };
        match topic.partition(index).and_then(|partition| partition.leader) {
            None => pending.complete(Err(ErrorCode::LEADER_NOT_AVAILABLE)),
            Some(leader) if leader == self.local => {
                let topics = self.replicas.topics();
                let hosted = topics.by_id(topic.id).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
                pending.complete(hosted.and_then(|topic| Ok(topic.leader(index)?.high_watermark().0)));
            }
            Some(leader) => self.queues.push(leader, pending),
        }
        receiver
    }
}

impl BrokerQueues<PendingEndOffset> {
    /// Gets an offset from the leader that `topic` names, and returns it with that leader's epoch.
    pub async fn list(
        &self,
        topic: Arc<Topic>,
        index: i32,
        spec: OffsetSpec,
    ) -> Result<(Offset, LeaderEpoch), ErrorCode> {
        let partition = topic.partition(index).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
        let leader = partition.leader.ok_or(ErrorCode::LEADER_NOT_AVAILABLE)?;
        let epoch = partition.leader_epoch;
        let (response, receiver) = oneshot::channel();
        self.push(leader, PendingEndOffset { topic, index, spec, leader_epoch: Some(epoch), response });
        let offset = receiver.await.unwrap_or(Err(ErrorCode::NETWORK_EXCEPTION))?;
        Ok((Offset::from_wire(offset).ok_or(ErrorCode::OFFSET_NOT_AVAILABLE)?, epoch))
    }
}

impl PendingEndOffset {
    fn complete(self, result: Result<i64, ErrorCode>) {
        // The client's connection may have closed.
        let _ = self.response.send(result);
    }
}

impl RequestEntry for PendingEndOffset {
    const PURPOSE: &'static str = "share-lag";

    fn lane(&self) -> i32 {
        self.spec as i32
    }

    async fn send(batch: &mut Vec<Self>, link: &mut BrokerLink) -> Result<(), RpcError> {
        // A leader rejects a partition that a request has twice.
        let mut topics = BTreeMap::<&str, BTreeMap<i32, &Self>>::new();
        for entry in batch.iter() {
            topics.entry(&entry.topic.name).or_default().insert(entry.index, entry);
        }
        let requested = |entry: &Self| ListOffsetsPartition {
            partition_index: entry.index,
            timestamp: entry.spec as i64,
            current_leader_epoch: LeaderEpoch::to_wire(entry.leader_epoch),
        };
        let topics = topics.into_iter().map(|(name, all)| ListOffsetsTopic {
            name: name.into(),
            partitions: all.into_values().map(requested).collect(),
        });
        let request =
            ListOffsetsRequest { replica_id: CONSUMER_REPLICA_ID, topics: topics.collect(), ..Default::default() };
        let response = link.call(&request, MAX_VERSION).await?;
        let (frame, version) = (response.frame().clone(), response.version());
        let decoded = decode_response::<ListOffsetsRequest<'_>>(&frame, version)?;
        link.note_response(&decoded);
        let mut results = BTreeMap::new();
        for topic in &decoded.topics {
            results.extend(
                topic.partitions.iter().map(|it| ((&*topic.name, it.partition_index), (it.error_code, it.offset))),
            );
        }
        for entry in batch.drain(..) {
            match results.get(&(&*entry.topic.name, entry.index)).copied() {
                Some((0, offset)) => entry.complete(Ok(offset)),
                Some((error, _)) => entry.complete(Err(ErrorCode(error))),
                None => entry.fail(),
            }
        }
        Ok(())
    }

    fn fail(self) {
        self.complete(Err(ErrorCode::NETWORK_EXCEPTION));
    }
}
