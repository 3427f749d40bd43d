//! The high watermarks of partitions on any broker, for the lag of share groups.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use milena_metadata::Topic;
use milena_protocol::ErrorCode;
use milena_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic};
use milena_replica::replicas::Replicas;
use milena_rpc::{RpcError, decode_response};
use milena_types::BrokerId;
use tokio::sync::oneshot;

use super::sender::{BrokerLink, BrokerQueues, RequestEntry};

const MAX_VERSION: i16 = 7;
const LATEST_TIMESTAMP: i64 = -1;
const CONSUMER_REPLICA_ID: i32 = -1;

pub(crate) struct EndOffsets {
    pub(crate) local: BrokerId,
    pub(crate) replicas: Arc<Replicas>,
    pub(crate) queues: BrokerQueues<PendingEndOffset>,
}

pub(crate) struct PendingEndOffset {
    topic: Arc<Topic>,
    index: i32,
    response: oneshot::Sender<Result<i64, ErrorCode>>,
}

impl EndOffsets {
    /// Starts to get a partition's high watermark from its leader.
    pub(crate) fn get(&self, topic: &Arc<Topic>, index: i32) -> oneshot::Receiver<Result<i64, ErrorCode>> {
        let (response, receiver) = oneshot::channel();
        let pending = PendingEndOffset { topic: Arc::clone(topic), index, response };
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

impl PendingEndOffset {
    fn complete(self, result: Result<i64, ErrorCode>) {
        // The client's connection may have closed.
        let _ = self.response.send(result);
    }
}

impl RequestEntry for PendingEndOffset {
    const PURPOSE: &'static str = "share-lag";

    async fn send(batch: &mut Vec<Self>, link: &mut BrokerLink) -> Result<(), RpcError> {
        // A leader rejects a partition that a request has twice.
        let mut topics = BTreeMap::<&str, BTreeSet<i32>>::new();
        for entry in batch.iter() {
            topics.entry(&entry.topic.name).or_default().insert(entry.index);
        }
        let latest = |partition_index| ListOffsetsPartition {
            partition_index,
            timestamp: LATEST_TIMESTAMP,
            ..Default::default()
        };
        let topics = topics.into_iter().map(|(name, all)| ListOffsetsTopic {
            name: name.into(),
            partitions: all.into_iter().map(latest).collect(),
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
