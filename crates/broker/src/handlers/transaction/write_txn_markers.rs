//! WriteTxnMarkers. v1: flexible. v2: transaction version.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use indexmap::IndexMap;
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
use milena_api::{Access, ListenerKind};
use milena_api::{Api, Cost, Handler, HandlerFuture, Pool};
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
    Access::ClusterActionOrAlter,
    Cost::Counted(Pool::Request, |call, _| call.size_in_indexes()),
    Handler::Later(handle),
);

/// A topic's partitions, each with its appended marker or its error.
type AppendedTopic<'r> = (&'r str, Vec<(i32, Result<(Arc<Partition>, CommitTicket), ErrorCode>)>);

fn handle(request: OwnedRequest, state: State) -> HandlerFuture {
    Box::pin(async move {
        let call = request.call();
        let requested: WriteTxnMarkersRequest<'_> = call.request()?;
        let response = serve(&requested, &state).await;
        frame(|out| call.respond(out, &response))
    })
}

/// All markers are appended before the first wait, so that they are replicated together.
async fn serve<'r>(requested: &'r WriteTxnMarkersRequest<'r>, state: &State) -> WriteTxnMarkersResponse<'r> {
    let deadline = Instant::now() + state.0.marker_timeout();
    // Kafka's coordinator reads only one result per producer id, and may send several markers for one.
    let mut appended: IndexMap<i64, IndexMap<&str, Vec<_>>> = IndexMap::new();
    let mut budget = YieldBudget::default();
    // A marker without partitions is omitted from the response.
    let has_partitions =
        |marker: &&WritableTxnMarker<'_>| marker.topics.iter().any(|topic| !topic.partition_indexes.is_empty());
    for marker in requested.markers.iter().filter(has_partitions) {
        for (topic, partitions) in append(marker, state, &mut budget).await {
            appended.entry(marker.producer_id).or_default().entry(topic).or_default().extend(partitions);
        }
    }
    let mut markers = Vec::with_capacity(appended.len());
    for (producer_id, appended) in appended {
        let mut topics = Vec::with_capacity(appended.len());
        for topic in appended {
            topics.push(await_commits(topic, deadline).await);
        }
        markers.push(WritableTxnMarkerResult { producer_id, topics });
    }
    WriteTxnMarkersResponse { markers }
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
    let append = async |topic: &str, index: i32| {
        if lacks_producer {
            return Err(ErrorCode::UNKNOWN_SERVER_ERROR);
        }
        if requested.transaction_version == NO_VERSION {
            replicas.topics().by_name(topic).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?.leader(index)?;
            return Err(ErrorCode::UNKNOWN_SERVER_ERROR);
        }
        coordinators.markers().append(topic, index, marker)?.get().await
    };
    let mut seen: HashMap<&str, HashSet<i32>> = HashMap::new();
    for topic in requested.topics.iter().filter(|topic| !topic.partition_indexes.is_empty()) {
        let seen = seen.entry(&topic.name).or_default();
        let mut appended = Vec::new();
        for index in topic.partition_indexes.iter().copied().filter(|&index| seen.insert(index)) {
            budget.tick().await;
            appended.push((index, append(&topic.name, index).await));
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

#[cfg(test)]
mod tests {
    use milena_coordinator::group::{Reply, Request};
    use milena_coordinator::transaction::Producer;
    use milena_log::VerificationStart;
    use milena_protocol::messages::OffsetCommitRequest;
    use milena_protocol::messages::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
    use milena_protocol::messages::offset_fetch_request::OffsetFetchRequestGroup;
    use milena_protocol::messages::write_txn_markers_request::WritableTxnMarkerTopic;
    use milena_types::Offset;

    use super::*;
    use crate::coordinators::GROUPS_TOPIC;
    use crate::coordinators::testing::{OFFSETS, T, TestCluster, elect, set_isr};

    /// Sends a commit marker for each entry, from the producers 0, 1 and so on, and returns all errors.
    async fn write(cluster: &TestCluster, markers: &[(&str, &[i32])]) -> Vec<ErrorCode> {
        let markers = (0..).zip(markers).map(|(producer_id, (topic, indexes))| WritableTxnMarker {
            producer_id,
            transaction_result: true,
            topics: vec![WritableTxnMarkerTopic { name: (*topic).into(), partition_indexes: indexes.to_vec().into() }],
            ..Default::default()
        });
        let request = WriteTxnMarkersRequest { markers: markers.collect() };
        let response = serve(&request, &(Arc::clone(&cluster.coordinators), Arc::clone(&cluster.replicas))).await;
        let results = response.markers.iter().flat_map(|marker| &marker.topics[0].partitions);
        results.map(|result| ErrorCode(result.error_code)).collect()
    }

    #[test]
    fn all_markers_are_appended_at_once_and_share_one_timeout() {
        TestCluster::run(async |cluster| {
            let started = Instant::now();
            let (errors, ()) = tokio::join!(biased; write(&cluster, &[("t", &[4]), ("t", &[4, 0, 1])]), async {
                assert_eq!(cluster.partition(T, 0).high_watermark(), Offset(1));
            });
            let timed_out = ErrorCode::REQUEST_TIMED_OUT;
            assert_eq!(errors, [timed_out, timed_out, ErrorCode::NONE, ErrorCode::NOT_LEADER_OR_FOLLOWER]);
            assert_eq!(started.elapsed().as_secs(), 30);
        });
    }

    #[test]
    fn the_markers_of_one_producer_have_one_result() {
        TestCluster::run(async |cluster| {
            let marker = |index: i32| WritableTxnMarker {
                topics: vec![WritableTxnMarkerTopic { name: "t".into(), partition_indexes: vec![index].into() }],
                ..Default::default()
            };
            let request = WriteTxnMarkersRequest { markers: vec![marker(0), marker(1)] };
            let response = serve(&request, &(Arc::clone(&cluster.coordinators), Arc::clone(&cluster.replicas))).await;
            let (markers, topics) = (&response.markers, &response.markers[0].topics);
            assert_eq!((markers.len(), topics.len(), topics[0].partitions.len()), (1, 1, 2));
        });
    }

    #[test]
    fn a_marker_completes_the_offsets_that_a_new_group_coordinator_has_loaded() {
        TestCluster::run(async |cluster| {
            let groups = cluster.coordinators.groups();
            let partitions = vec![OffsetCommitRequestPartition { committed_offset: 7, ..Default::default() }];
            let topics = vec![OffsetCommitRequestTopic { name: "t".into(), partitions, ..Default::default() }];
            let request = OffsetCommitRequest { group_id: "g".into(), topics, ..Default::default() };
            let start =
                VerificationStart { producer_id: 0, epoch: 0, base_sequence: -1, epoch_bumps: false, now_ms: 0 };
            let guard = cluster.partition(OFFSETS, 0).begin_verification(&start).unwrap();
            let commit = Request::CommitInTransaction { request, version: 4, producer: Producer { id: 0, epoch: 0 } };
            groups.request_verified("g", commit, guard).get().await.unwrap();

            cluster.apply(&[set_isr(OFFSETS, 0, &[1]), elect(OFFSETS, 0, 1)]);
            assert_eq!(write(&cluster, &[(GROUPS_TOPIC, &[0])]).await, [ErrorCode::NOT_LEADER_OR_FOLLOWER]);
            while write(&cluster, &[(GROUPS_TOPIC, &[0])]).await != [ErrorCode::NONE] {
                tokio::time::sleep(std::time::Duration::from_millis(1)).await;
            }
            let group = OffsetFetchRequestGroup { group_id: "g".into(), topics: None, ..Default::default() };
            let fetch = Request::Fetch { group, require_stable: true, max_bytes: usize::MAX };
            let Ok(Reply::Fetch(fetched)) = groups.request("g", fetch).get().await else { panic!("another reply") };
            assert_eq!(fetched.topics[0].1[0].offset, 7);
        });
    }
}
