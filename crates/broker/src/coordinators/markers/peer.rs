//! WriteTxnMarkers requests to other brokers.

use std::collections::BTreeMap;

use milena_peers::sender::{BrokerLink, RequestEntry, by_topic};
use milena_protocol::ErrorCode;
use milena_protocol::messages::write_txn_markers_request::{WritableTxnMarker, WritableTxnMarkerTopic};
use milena_protocol::messages::{WriteTxnMarkersRequest, WriteTxnMarkersResponse};
use milena_rpc::{RpcError, decode_response};

use super::EndingTransaction;

/// Every supported `metadata.version` allows version 1. Version 2 only adds the transaction version, with which the
/// leader detects a late marker (KIP-1228), and is used with the brokers that have it.
const MAX_VERSION: i16 = 2;

/// One transaction's markers for the partitions that one broker leads.
pub(in crate::coordinators) struct PeerMarkers {
    pub(super) transaction: EndingTransaction,
    pub(super) partitions: Vec<(String, i32)>,
}

impl PeerMarkers {
    fn to_wire(&self) -> WritableTxnMarker<'_> {
        let marker = self.transaction.marker;
        let topics = by_topic(&self.partitions).into_iter();
        WritableTxnMarker {
            producer_id: marker.producer_id,
            producer_epoch: marker.producer_epoch,
            transaction_result: marker.end.committed,
            topics: topics
                .map(|(name, indexes)| WritableTxnMarkerTopic { name: name.into(), partition_indexes: indexes.into() })
                .collect(),
            coordinator_epoch: marker.end.coordinator_epoch,
            transaction_version: i8::try_from(marker.transaction_version).unwrap_or(i8::MAX),
        }
    }

    fn complete(&self, error_of: impl Fn(&str, i32) -> ErrorCode) {
        let results = self.partitions.iter().map(|(topic, at)| (topic.as_str().into(), *at, error_of(topic, *at)));
        self.transaction.report(results);
    }
}

impl RequestEntry for PeerMarkers {
    async fn send(batch: &mut Vec<Self>, link: &mut BrokerLink) -> Result<(), RpcError> {
        batch.retain(|markers| markers.transaction.is_current());
        if batch.is_empty() {
            return Ok(());
        }
        let request = WriteTxnMarkersRequest { markers: batch.iter().map(Self::to_wire).collect() };
        let response = link.call(&request, MAX_VERSION).await?;
        let (frame, version) = (response.frame().clone(), response.version());
        let decoded = decode_response::<WriteTxnMarkersRequest<'_>>(&frame, version)?;
        link.note_response(&decoded);
        let errors = errors(&decoded);
        for markers in batch.drain(..) {
            let producer_id = markers.transaction.marker.producer_id;
            markers.complete(|topic, index| {
                errors.get(&(producer_id, topic, index)).copied().unwrap_or(ErrorCode::UNKNOWN_SERVER_ERROR)
            });
        }
        Ok(())
    }

    fn fail(self) {
        self.complete(|_, _| ErrorCode::NETWORK_EXCEPTION);
    }
}

/// The results by producer id, topic and partition. Kafka responds in any order.
fn errors<'r>(response: &'r WriteTxnMarkersResponse<'_>) -> BTreeMap<(i64, &'r str, i32), ErrorCode> {
    let mut errors = BTreeMap::new();
    for marker in &response.markers {
        for topic in &marker.topics {
            let results = topic.partitions.iter().map(|result| (result.partition_index, ErrorCode(result.error_code)));
            errors.extend(results.map(|(index, error)| ((marker.producer_id, &*topic.name, index), error)));
        }
    }
    errors
}
