//! Appends one batch, by default with acks=all.

use std::future::poll_fn;
use std::sync::Arc;

use milena_protocol::messages::produce_request::{PartitionProduceData, ProduceRequest, TopicProduceData};
use milena_protocol::{ErrorCode, Records, Uuid};
use milena_replica::partition::{DelayedOperation, Interest, Partition, Signal, Waiter};
use milena_replica::replicas::Replicas;
use milena_rpc::RpcError;
use milena_types::BrokerId;

use super::{PartitionRef, TopicClient};
use crate::controller_channel::check;
use crate::sender::BrokerLink;

const LAST_VERSION_WITH_NAMES: i16 = 12;
const FIRST_VERSION_WITH_IDS: i16 = 13;
/// How long the leader waits for the ISR.
const TIMEOUT_MS: i32 = 10_000;

impl TopicClient {
    /// Sends a batch to a leader, and waits for the ISR. The direct route has no timeout, and also succeeds if the log drops
    /// the batch for its producer epoch or sequence.
    ///
    /// # Errors
    /// That of the request or the partition. The batch may still be appended.
    pub async fn append(&self, leader: BrokerId, partition: &PartitionRef, batch: &[u8]) -> Result<(), RpcError> {
        let result = match self.direct(leader) {
            Some(replicas) => local(replicas, partition, batch.to_vec(), self.env.now_ms()).await,
            None => self.with_link(leader, async |link| request(link, partition, batch, self.acks).await).await?,
        };
        Ok(result?)
    }
}

pub(super) async fn local(
    replicas: &Replicas,
    partition: &PartitionRef,
    mut batch: Vec<u8>,
    now_ms: i64,
) -> Result<(), ErrorCode> {
    let leader = partition.replica(replicas)?;
    leader.check_leader(partition.leader_epoch)?;
    leader.check_min_isr()?;
    if batch.len() > leader.settings().records.max_batch_bytes {
        return Err(ErrorCode::MESSAGE_TOO_LARGE);
    }
    let appended = leader.append_as_leader(&mut [&mut batch], &[], now_ms);
    let (_, ticket) = appended.map_err(|error| leader.append_error(&error))?;
    let signal = Arc::<Signal>::default();
    let id = leader.waiters().join(Interest::Commit, Waiter::Request(Arc::clone(&signal), DelayedOperation::Produce));
    let _registration = Registration { partition: &leader, id };
    loop {
        match leader.commit_status(ticket) {
            Some(status) => return status,
            None => poll_fn(|cx| signal.poll(cx)).await,
        }
    }
}

/// A place among a partition's waiters, which a cancelled append gives up too.
struct Registration<'p> {
    partition: &'p Partition,
    id: u64,
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        self.partition.waiters().leave(Interest::Commit, self.id);
    }
}

/// The inner result is that of the partition.
pub(super) async fn request(
    link: &mut BrokerLink,
    partition: &PartitionRef,
    batch: &[u8],
    acks: i16,
) -> Result<Result<(), ErrorCode>, RpcError> {
    let topic_data = vec![TopicProduceData {
        name: (&*partition.topic).into(),
        topic_id: partition.topic_id.unwrap_or(Uuid::ZERO),
        partition_data: vec![PartitionProduceData { index: partition.index, records: Some(Records::Bytes(batch)) }],
    }];
    let request = ProduceRequest { transactional_id: None, acks, timeout_ms: TIMEOUT_MS, topic_data };
    let max_version = if partition.topic_id.is_some() { FIRST_VERSION_WITH_IDS } else { LAST_VERSION_WITH_NAMES };
    let response = link.call(&request, max_version).await?;
    let response = response.decode()?;
    link.note_response(&response);
    let result = response.responses.first().and_then(|topic| topic.partition_responses.first());
    Ok(result.map_or(Err(ErrorCode::UNKNOWN_SERVER_ERROR), |result| check(result.error_code)))
}
