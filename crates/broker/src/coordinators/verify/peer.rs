//! AddPartitionsToTxn requests to the transaction coordinators on other brokers.

use std::collections::{BTreeMap, BTreeSet};

use milena_coordinator::transaction::{Producer, Reply};
use milena_peers::sender::{BrokerLink, RequestEntry, by_topic};
use milena_protocol::ErrorCode;
use milena_protocol::messages::add_partitions_to_txn_request::{
    AddPartitionsToTxnTopic, AddPartitionsToTxnTransaction,
};
use milena_protocol::messages::{AddPartitionsToTxnRequest, AddPartitionsToTxnResponse};
use milena_rpc::{RpcError, decode_response};
use tokio::sync::oneshot;

const MAX_VERSION: i16 = 5;

/// One transaction's partitions, to verify or add.
pub(in crate::coordinators) struct PeerVerification {
    pub(super) id: String,
    pub(super) producer: Producer,
    pub(super) verify_only: bool,
    pub(super) partitions: Vec<(String, i32)>,
    pub(super) response: oneshot::Sender<Result<Reply, ErrorCode>>,
}

impl PeerVerification {
    fn to_wire(&self) -> AddPartitionsToTxnTransaction<'_> {
        let topics = by_topic(&self.partitions).into_iter();
        AddPartitionsToTxnTransaction {
            transactional_id: self.id.as_str().into(),
            producer_id: self.producer.id,
            producer_epoch: self.producer.epoch,
            verify_only: self.verify_only,
            topics: topics
                .map(|(name, indexes)| AddPartitionsToTxnTopic { name: name.into(), partitions: indexes.into() })
                .collect(),
        }
    }

    fn complete(self, result: Result<Reply, ErrorCode>) {
        // The producer's connection may have closed.
        let _ = self.response.send(result);
    }
}

impl RequestEntry for PeerVerification {
    /// A request has each transactional id once. Further entries of an id stay for the next request.
    async fn send(batch: &mut Vec<Self>, link: &mut BrokerLink) -> Result<(), RpcError> {
        let mut ids = BTreeSet::new();
        let is_sent: Vec<bool> = batch.iter().map(|entry| ids.insert(entry.id.as_str())).collect();
        let sent = batch.iter().zip(&is_sent).filter(|(_, is_sent)| **is_sent);
        let transactions = sent.map(|(entry, _)| entry.to_wire()).collect();
        let response =
            link.call(&AddPartitionsToTxnRequest { transactions, ..Default::default() }, MAX_VERSION).await?;
        let (frame, version) = (response.frame().clone(), response.version());
        let decoded = decode_response::<AddPartitionsToTxnRequest<'_>>(&frame, version)?;
        link.note_response(&decoded);
        let errors = errors(&decoded);
        let mut is_sent = is_sent.into_iter();
        for entry in batch.extract_if(.., |_| is_sent.next() == Some(true)) {
            let result = match ErrorCode(decoded.error_code) {
                ErrorCode::NONE => {
                    // A partition without a result is not verified.
                    let error = |(topic, index): &(String, i32)| errors.get(&(&*entry.id, &**topic, *index)).copied();
                    let verified = entry.partitions.iter().map(error).collect::<Option<_>>();
                    verified.map(Reply::Verified).ok_or(ErrorCode::NETWORK_EXCEPTION)
                }
                // As in Kafka, the producer does not see that the brokers lack a permission.
                ErrorCode::CLUSTER_AUTHORIZATION_FAILED => Err(ErrorCode::INVALID_TXN_STATE),
                error => Err(error),
            };
            entry.complete(result);
        }
        Ok(())
    }

    fn fail(self) {
        self.complete(Err(ErrorCode::NETWORK_EXCEPTION));
    }
}

/// The results by transactional id, topic and partition.
fn errors<'r>(response: &'r AddPartitionsToTxnResponse<'_>) -> BTreeMap<(&'r str, &'r str, i32), ErrorCode> {
    let mut errors = BTreeMap::new();
    for transaction in &response.results_by_transaction {
        for topic in &transaction.topic_results {
            for result in &topic.results_by_partition {
                let key = (&*transaction.transactional_id, &*topic.name, result.partition_index);
                errors.insert(key, ErrorCode(result.partition_error_code));
            }
        }
    }
    errors
}
