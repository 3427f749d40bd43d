//! The broker's own Produce requests, for dead-letter queues and remote log metadata. They use the inter-broker listener
//! even if this broker is the leader, so that the topic's rules and ACLs apply as for any producer.

use std::sync::Arc;

use milena_protocol::messages::produce_request::{PartitionProduceData, ProduceRequest, TopicProduceData};
use milena_protocol::{ErrorCode, Records};
use milena_rpc::RpcError;
use milena_types::BrokerId;
use tokio::sync::oneshot;

use super::sender::{BrokerLink, BrokerQueues, RequestEntry};

/// The last version that names topics.
const MAX_VERSION: i16 = 12;
/// How long the leader waits for the ISR.
const TIMEOUT_MS: i32 = 10_000;

/// One batch for one partition.
pub struct PendingProduce {
    topic: String,
    index: i32,
    batch: Arc<[u8]>,
    response: oneshot::Sender<ErrorCode>,
}

impl RequestEntry for PendingProduce {
    const PURPOSE: &'static str = "dead-letter";

    async fn send(entries: &mut Vec<Self>, link: &mut BrokerLink) -> Result<(), RpcError> {
        // The caller has timed out, and may have sent the batch again.
        if entries[0].response.is_closed() {
            entries.remove(0);
            return Ok(());
        }
        let code = {
            let Self { topic, index, batch, .. } = &entries[0];
            let partition_data = vec![PartitionProduceData { index: *index, records: Some(Records::Bytes(batch)) }];
            let topic_data = vec![TopicProduceData { name: topic.into(), partition_data, ..Default::default() }];
            let request = ProduceRequest { transactional_id: None, acks: -1, timeout_ms: TIMEOUT_MS, topic_data };
            let response = link.call(&request, MAX_VERSION).await?;
            let decoded = response.decode()?;
            link.note_response(&decoded);
            let result = decoded.responses.first().and_then(|topic| topic.partition_responses.first());
            result.map_or(ErrorCode::UNKNOWN_SERVER_ERROR, |result| ErrorCode(result.error_code))
        };
        // The share partition may have been unloaded.
        let _ = entries.remove(0).response.send(code);
        Ok(())
    }

    fn fail(self) {
        let _ = self.response.send(ErrorCode::NETWORK_EXCEPTION);
    }
}

impl BrokerQueues<PendingProduce> {
    /// Sends a batch to a partition's leader once, with acks=all, and returns the error code.
    pub async fn produce(&self, leader: BrokerId, topic: &str, index: i32, batch: Arc<[u8]>) -> ErrorCode {
        let (response, receive) = oneshot::channel();
        self.push(leader, PendingProduce { topic: topic.to_owned(), index, batch, response });
        receive.await.unwrap_or(ErrorCode::NETWORK_EXCEPTION)
    }
}
