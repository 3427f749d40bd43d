//! WriteTxnMarkers. v1: flexible. v2: transaction version.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use milena_log::TxnMarker;
use milena_protocol::messages::WriteTxnMarkersRequest;
use milena_protocol::messages::write_txn_markers_request::WritableTxnMarker;
use milena_protocol::messages::write_txn_markers_response::{
    WritableTxnMarkerPartitionResult, WritableTxnMarkerResult, WritableTxnMarkerTopicResult, WriteTxnMarkersResponse,
};
use milena_protocol::{ApiKey, ErrorCode};
use milena_records::EndTransaction;
use tokio::time::{Instant, timeout_at};

use crate::coordinators::Coordinators;
use crate::purgatory::await_commit;
use milena_api::frame;
use milena_api::{Access, ListenerKind, Operation};
use milena_api::{Api, Handler, HandlerFuture};
use milena_api::{OwnedRequest, YieldBudget};
use milena_replica::partition::{CommitTicket, Partition};
use milena_replica::replicas::Replicas;

/// The producer id or epoch that means "no producer".
const NO_PRODUCER: i16 = -1;

/// An invalid transaction version. A marker with it fails on every partition.
const NO_VERSION: i8 = -1;

type State = (Arc<Coordinators>, Arc<Replicas>);

/// Writes commit or abort markers to partitions.
pub(in crate::handlers) const API: Api<State> = Api::new(
    ApiKey::WRITE_TXN_MARKERS,
    1..=2,
    ListenerKind::Broker,
    Access::Cluster(Operation::ClusterAction),
    Handler::Later(handle),
);

/// A topic's partitions, each with its appended marker or its error.
type AppendedTopic<'r> = (&'r str, Vec<(i32, Result<(Arc<Partition>, CommitTicket), ErrorCode>)>);

/// All markers are appended before the first wait, so that they are replicated together.
fn handle(request: OwnedRequest, state: State) -> HandlerFuture {
    Box::pin(async move {
        let call = request.call();
        let requested: WriteTxnMarkersRequest<'_> = call.request()?;
        let deadline = Instant::now() + state.0.marker_timeout();
        let mut appended = Vec::with_capacity(requested.markers.len());
        let mut budget = YieldBudget::default();
        // A marker without partitions is omitted from the response.
        let has_partitions =
            |marker: &&WritableTxnMarker<'_>| marker.topics.iter().any(|topic| !topic.partition_indexes.is_empty());
        for marker in requested.markers.iter().filter(has_partitions) {
            appended.push((marker.producer_id, append(marker, &state, &mut budget).await));
        }
        let mut markers = Vec::with_capacity(appended.len());
        for (producer_id, appended) in appended {
            let mut topics = Vec::with_capacity(appended.len());
            for topic in appended {
                topics.push(await_commits(topic, deadline).await);
            }
            markers.push(WritableTxnMarkerResult { producer_id, topics });
        }
        frame(|out| call.respond(out, &WriteTxnMarkersResponse { markers }))
    })
}

/// Appends one marker to each of its partitions once.
async fn append<'r>(
    requested: &'r WritableTxnMarker<'r>,
    (coordinators, replicas): &State,
    budget: &mut YieldBudget,
) -> Vec<AppendedTopic<'r>> {
    let marker = TxnMarker {
        producer_id: requested.producer_id,
        producer_epoch: requested.producer_epoch,
        end: EndTransaction { committed: requested.transaction_result, coordinator_epoch: requested.coordinator_epoch },
        transaction_version: requested.transaction_version.into(),
        log_append_time: false,
    };
    let mut topics = Vec::with_capacity(requested.topics.len());
    // No batch can have such a producer.
    let lacks_producer = requested.producer_id == i64::from(NO_PRODUCER) || requested.producer_epoch == NO_PRODUCER;
    let append = |topic: &str, index: i32| {
        if lacks_producer {
            return Err(ErrorCode::UNKNOWN_SERVER_ERROR);
        }
        if requested.transaction_version == NO_VERSION {
            replicas.topics().by_name(topic).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?.leader(index)?;
            return Err(ErrorCode::UNKNOWN_SERVER_ERROR);
        }
        coordinators.markers().append(topic, index, marker)
    };
    let mut seen: HashMap<&str, HashSet<i32>> = HashMap::new();
    for topic in requested.topics.iter().filter(|topic| !topic.partition_indexes.is_empty()) {
        let seen = seen.entry(&topic.name).or_default();
        let mut appended = Vec::new();
        for index in topic.partition_indexes.iter().copied().filter(|&index| seen.insert(index)) {
            budget.tick().await;
            appended.push((index, append(&topic.name, index)));
        }
        if !appended.is_empty() {
            topics.push((&*topic.name, appended));
        }
    }
    topics
}

async fn await_commits((name, appended): AppendedTopic<'_>, deadline: Instant) -> WritableTxnMarkerTopicResult<'_> {
    let mut partitions = Vec::with_capacity(appended.len());
    for (partition_index, appended) in appended {
        let outcome = match appended {
            Ok((partition, ticket)) => timeout_at(deadline, await_commit(&partition, ticket))
                .await
                .unwrap_or(Err(ErrorCode::REQUEST_TIMED_OUT)),
            Err(error) => Err(error),
        };
        let error_code = outcome.err().unwrap_or(ErrorCode::NONE).0;
        partitions.push(WritableTxnMarkerPartitionResult { partition_index, error_code });
    }
    WritableTxnMarkerTopicResult { name: name.into(), partitions }
}
