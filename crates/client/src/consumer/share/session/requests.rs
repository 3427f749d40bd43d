//! ShareFetch and ShareAcknowledge. v2: acquire modes (KIP-1206) and renewals (KIP-1222).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use milena_protocol::messages::share_acknowledge_request::{self, AcknowledgePartition, AcknowledgeTopic};
use milena_protocol::messages::share_fetch_request::{self, FetchPartition, FetchTopic, ForgottenTopic};
use milena_protocol::messages::share_fetch_response::AcquiredRecords;
use milena_protocol::messages::{ShareAcknowledgeRequest, ShareFetchRequest};
use milena_protocol::{Records, Request, Uuid};
use rustc_hash::FxHashMap;
use tokio::time::Instant;

use crate::client::Role;
use crate::connection::Reply;
use crate::connections::Node;
use crate::consumer::share::acknowledgements::{Acknowledgements, OffsetRun};
use crate::consumer::share::routes::TopicIdPartition;
use crate::consumer::share::{AcquireMode, ShareContext};
use crate::error::{Error, check};
use crate::metadata::Broker;

pub(super) struct SessionRequest {
    pub(super) context: Arc<ShareContext>,
    pub(super) broker: i32,
    pub(super) epoch: i32,
    pub(super) acknowledgements: BTreeMap<TopicIdPartition, Acknowledgements>,
}

/// A response of either API. The maps' keys are a topic id and a partition index.
#[derive(Default)]
pub(super) struct SessionResponse {
    pub(super) lock_timeout_ms: i32,
    pub(super) acknowledged: FxHashMap<(Uuid, i32), Result<(), Error>>,
    pub(super) fetched: FxHashMap<(Uuid, i32), FetchedPartition>,
    pub(super) endpoints: Vec<Broker>,
}

pub(super) struct FetchedPartition {
    pub(super) result: Result<(), Error>,
    pub(super) leader: i32,
    pub(super) leader_epoch: i32,
    pub(super) received: Instant,
    pub(super) batches: Bytes,
    pub(super) acquired: Vec<AcquiredRecords>,
}

impl SessionRequest {
    pub(super) async fn fetch(
        self,
        partitions: Vec<TopicIdPartition>,
        forgotten: Vec<TopicIdPartition>,
    ) -> Result<SessionResponse, Error> {
        let config = &self.context.config;
        let batch = |run: &OffsetRun| share_fetch_request::AcknowledgementBatch {
            first_offset: run.first,
            last_offset: run.last,
            acknowledge_types: run.types(),
        };
        let partition = |partition: &TopicIdPartition| FetchPartition {
            partition_index: partition.name.partition,
            acknowledgement_batches: self.runs(partition).iter().map(batch).collect(),
        };
        let max_records = i32::try_from(config.max_records).unwrap_or(i32::MAX);
        let is_limited = config.acquire_mode == AcquireMode::RecordLimit;
        let request = ShareFetchRequest {
            group_id: Some(config.group.as_str().into()),
            member_id: Some(self.context.member_id.as_str().into()),
            share_session_epoch: self.epoch,
            max_wait_ms: config.max_wait_ms,
            min_bytes: config.min_bytes,
            // With 0, a broker responds at once and without records.
            max_bytes: config.max_bytes.max(1),
            max_records,
            batch_size: max_records,
            share_acquire_mode: is_limited.into(),
            is_renew_ack: false,
            topics: by_topic(&partitions, partition, |topic_id, partitions| FetchTopic { topic_id, partitions }),
            forgotten_topics_data: by_topic(
                &forgotten,
                |partition| partition.name.partition,
                |topic_id, indexes| ForgottenTopic { topic_id, partitions: indexes.into() },
            ),
        };
        let max_wait = Duration::from_millis(config.max_wait_ms.unsigned_abs().into());
        let reply = self.exchange(&request, &partitions, is_limited, max_wait).await?;
        self.read_fetch(&reply)
    }

    fn read_fetch(&self, reply: &Reply<ShareFetchRequest<'_>>) -> Result<SessionResponse, Error> {
        let response = reply.decode()?;
        let metrics = &self.context.metrics;
        metrics.fetch_total.increment(1);
        metrics.fetch_size.record(reply.frame().len() as f64);
        check(response.error_code, response.error_message.as_deref())?;
        let nodes = response.node_endpoints.iter();
        let endpoints =
            nodes.map(|node| Broker::new(node.node_id, &node.host, node.port, node.rack.as_deref())).collect();
        let mut read =
            SessionResponse { lock_timeout_ms: response.acquisition_lock_timeout_ms, endpoints, ..Default::default() };
        let received = Instant::now();
        for topic in response.responses {
            for data in topic.partitions {
                let key = (topic.topic_id, data.partition_index);
                read.acknowledged
                    .insert(key, check(data.acknowledge_error_code, data.acknowledge_error_message.as_deref()));
                let batches = data.records.as_ref().map(Records::bytes).unwrap_or_default();
                metrics.bytes_consumed_total.increment(batches.len() as u64);
                let fetched = FetchedPartition {
                    result: check(data.error_code, data.error_message.as_deref()),
                    leader: data.current_leader.leader_id,
                    leader_epoch: data.current_leader.leader_epoch,
                    received,
                    batches: reply.frame().slice_ref(batches),
                    acquired: data.acquired_records,
                };
                read.fetched.insert(key, fetched);
            }
        }
        Ok(read)
    }

    pub(super) async fn acknowledge(self) -> Result<SessionResponse, Error> {
        let batch = |run: &OffsetRun| share_acknowledge_request::AcknowledgementBatch {
            first_offset: run.first,
            last_offset: run.last,
            acknowledge_types: run.types(),
        };
        let partition = |partition: &TopicIdPartition| AcknowledgePartition {
            partition_index: partition.name.partition,
            acknowledgement_batches: self.runs(partition).iter().map(batch).collect(),
        };
        let partitions: Vec<_> = self.acknowledgements.keys().cloned().collect();
        let request = ShareAcknowledgeRequest {
            group_id: Some(self.context.config.group.as_str().into()),
            member_id: Some(self.context.member_id.as_str().into()),
            share_session_epoch: self.epoch,
            is_renew_ack: self.acknowledgements.values().any(Acknowledgements::has_renewal),
            topics: by_topic(&partitions, partition, |topic_id, partitions| AcknowledgeTopic { topic_id, partitions }),
        };
        let reply = self.exchange(&request, &partitions, request.is_renew_ack, Duration::ZERO).await?;
        let response = reply.decode()?;
        check(response.error_code, response.error_message.as_deref())?;
        let mut read = SessionResponse { lock_timeout_ms: response.acquisition_lock_timeout_ms, ..Default::default() };
        for topic in &response.responses {
            for data in &topic.partitions {
                let result = check(data.error_code, data.error_message.as_deref());
                read.acknowledged.insert((topic.topic_id, data.partition_index), result);
            }
        }
        Ok(read)
    }

    fn runs(&self, partition: &TopicIdPartition) -> &[OffsetRun] {
        self.acknowledgements.get(partition).map_or(&[], Acknowledgements::runs)
    }

    async fn exchange<R: Request>(
        &self,
        request: &R,
        partitions: &[TopicIdPartition],
        needs_v2: bool,
        max_wait: Duration,
    ) -> Result<Reply<R>, Error> {
        let ShareContext { client, connections, .. } = &*self.context;
        let node = Node::Broker(self.broker);
        // The end of a session releases the records of all its partitions.
        let role = || Role::LeaderOfAny(partitions.iter().map(|partition| partition.name.clone()).collect());
        let connect = client.connection_of(connections, self.broker);
        let connection = client.unless_replaced(node, role, Duration::ZERO, connect).await?;
        let oldest = if needs_v2 { 2 } else { 1 };
        let version = connection.versions().highest(R::KEY, &(oldest..=i16::MAX))?;
        let exchange =
            async { connection.send(request, version, client.config().request_timeout + max_wait).await?.await };
        client.unless_replaced(node, role, max_wait, exchange).await
    }
}

/// Builds the topics of a request from sorted partitions.
fn by_topic<P, T>(
    partitions: &[TopicIdPartition],
    partition: impl Fn(&TopicIdPartition) -> P,
    topic: impl Fn(Uuid, Vec<P>) -> T,
) -> Vec<T> {
    let topics = partitions.chunk_by(|one, other| one.topic_id == other.topic_id);
    topics.map(|partitions| topic(partitions[0].topic_id, partitions.iter().map(&partition).collect())).collect()
}
