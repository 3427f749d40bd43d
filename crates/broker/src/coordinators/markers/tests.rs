use std::time::Duration;

use milena_protocol::ErrorCode;
use milena_protocol::messages::write_txn_markers_response::{
    WritableTxnMarkerPartitionResult, WritableTxnMarkerResult, WritableTxnMarkerTopicResult,
};
use milena_protocol::messages::{
    FenceBrokerRecord, RemoveTopicRecord, WriteTxnMarkersRequest, WriteTxnMarkersResponse,
};
use milena_replica::testing::image::{id, topic};
use milena_types::Offset;
use tokio::time::Instant;

use crate::coordinators::testing::{ReceivedRequest, T, TRANSACTIONS, TestCluster, elect, producer, set_isr};

/// The producer id and the partitions of each marker.
fn markers(request: &ReceivedRequest) -> Vec<(i64, Vec<i32>)> {
    let request: WriteTxnMarkersRequest<'_> = request.decode();
    request.markers.iter().map(|marker| (marker.producer_id, marker.topics[0].partition_indexes.to_vec())).collect()
}

/// Responds with `error` for all partitions, in reverse order.
fn respond(request: ReceivedRequest, error: ErrorCode) {
    let result = |(producer_id, indexes): (i64, Vec<i32>)| {
        let partition = |partition_index| WritableTxnMarkerPartitionResult { partition_index, error_code: error.0 };
        let partitions = indexes.into_iter().rev().map(partition).collect();
        WritableTxnMarkerResult {
            producer_id,
            topics: vec![WritableTxnMarkerTopicResult { name: "t".into(), partitions }],
        }
    };
    let markers = markers(&request).into_iter().rev().map(result).collect();
    request.respond(&WriteTxnMarkersResponse { markers });
}

fn complete() -> Result<(String, Vec<i32>), ErrorCode> {
    Ok(("CompleteCommit".into(), vec![]))
}

fn missing(partitions: &[i32]) -> Result<(String, Vec<i32>), ErrorCode> {
    Ok(("PrepareCommit".into(), partitions.to_vec()))
}

#[test]
fn each_leader_gets_its_markers_at_once_in_its_highest_version() {
    TestCluster::run(async |mut cluster| {
        let started = Instant::now();
        cluster.commit("b", &[0, 1, 2, 3]).await;
        let epoch = cluster.partition(TRANSACTIONS, 0).leader_epoch().0;
        for (broker, partitions, versions) in [(2, vec![1, 3], (2, 2)), (3, vec![2], (1, 0))] {
            let request = cluster.request_to(broker).await;
            assert_eq!(markers(&request), [(producer("b", 1).id, partitions)]);
            let marker = request.decode::<WriteTxnMarkersRequest<'_>>().markers.remove(0);
            assert_eq!((marker.producer_epoch, marker.transaction_result, marker.coordinator_epoch), (1, true, epoch));
            assert_eq!((request.version(), marker.transaction_version), versions);
            respond(request, ErrorCode::NONE);
        }
        assert_eq!(started.elapsed(), Duration::ZERO);
        assert_eq!((cluster.describe("b").await, cluster.partition(T, 0).high_watermark()), (complete(), Offset(1)));
        assert!(cluster.stays_quiet().await);
    });
}

#[test]
fn a_slow_broker_delays_no_other_and_gets_the_queued_markers_in_one_request() {
    TestCluster::run(async |mut cluster| {
        cluster.commit("b", &[1, 2]).await;
        let slow = cluster.request_to(2).await;
        respond(cluster.request_to(3).await, ErrorCode::NOT_ENOUGH_REPLICAS);
        respond(cluster.request_to(3).await, ErrorCode::NONE);
        for id in ["d", "f"] {
            cluster.commit(id, &[1, 2]).await;
            respond(cluster.request_to(3).await, ErrorCode::NONE);
        }
        assert_eq!([cluster.describe("b").await, cluster.describe("f").await], [missing(&[1]), missing(&[1])]);
        respond(slow, ErrorCode::NONE);
        let queued = cluster.request_to(2).await;
        assert_eq!(markers(&queued), ["d", "f"].map(|id| (producer(id, 1).id, vec![1])));
        respond(queued, ErrorCode::NONE);
        assert_eq!([cluster.describe("b").await, cluster.describe("f").await], [complete(), complete()]);
    });
}

#[test]
fn a_marker_is_retried_until_a_leader_accepts_it() {
    TestCluster::run(async |mut cluster| {
        cluster.commit("b", &[3]).await;
        drop(cluster.request_to(2).await);
        cluster.request_to(2).await.respond(&WriteTxnMarkersResponse::default());
        respond(cluster.request_to(2).await, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
        let request = cluster.request_to(2).await;
        cluster.apply(&[elect(T, 3, -1)]);
        respond(request, ErrorCode::NOT_LEADER_OR_FOLLOWER);
        assert!(cluster.stays_quiet().await);
        assert_eq!(cluster.describe("b").await, missing(&[3]));
        cluster.apply(&[elect(T, 3, 3)]);
        respond(cluster.request_to(3).await, ErrorCode::NONE);
        assert_eq!(cluster.describe("b").await, complete());
    });
}

#[test]
fn a_silent_broker_is_given_up_when_it_is_fenced() {
    TestCluster::run(async |mut cluster| {
        cluster.commit("b", &[3]).await;
        let (_silent, started) = (cluster.request_to(2).await, Instant::now());
        cluster.commit("d", &[3]).await;
        cluster.apply(&[elect(T, 3, 3), FenceBrokerRecord { id: 2, epoch: 5 }.into()]);

        // Each retry has its own timer, so the second marker may miss the first request.
        let mut retried = Vec::new();
        while retried.len() < 2 {
            let request = cluster.request_to(3).await;
            retried.extend(markers(&request));
            respond(request, ErrorCode::NONE);
        }
        assert_eq!(retried, ["b", "d"].map(|id| (producer(id, 1).id, vec![3])));
        assert!(started.elapsed() < Duration::from_secs(1));
    });
}

#[test]
fn a_deleted_topic_needs_no_marker() {
    TestCluster::run(async |mut cluster| {
        cluster.commit("b", &[1, 4]).await;
        let request = cluster.request_to(2).await;
        cluster.apply(&[RemoveTopicRecord { topic_id: id(T) }.into()]);
        respond(request, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
        assert!(cluster.stays_quiet().await);
        assert_eq!(cluster.describe("b").await, complete());
    });
}

#[test]
fn a_fenced_coordinator_stops_but_a_newer_producer_epoch_ends_the_transaction() {
    TestCluster::run(async |mut cluster| {
        for (id, error) in [("b", ErrorCode::TRANSACTION_COORDINATOR_FENCED), ("d", ErrorCode::INVALID_PRODUCER_EPOCH)]
        {
            cluster.commit(id, &[1]).await;
            respond(cluster.request_to(2).await, error);
        }
        assert!(cluster.stays_quiet().await);
        assert_eq!([cluster.describe("b").await, cluster.describe("d").await], [missing(&[1]), complete()]);
    });
}

#[test]
fn a_local_marker_counts_when_it_is_committed_and_follows_a_lost_leadership() {
    TestCluster::run(async |mut cluster| {
        cluster.commit("b", &[4]).await;
        assert_eq!(cluster.describe("b").await, missing(&[4]));
        cluster.apply(&[set_isr(T, 4, &[1])]);
        assert_eq!(cluster.describe("b").await, complete());

        cluster.apply(&[set_isr(T, 4, &[1, 2])]);
        cluster.commit("d", &[4]).await;
        cluster.apply(&[elect(T, 4, 2)]);
        respond(cluster.request_to(2).await, ErrorCode::NONE);
        assert_eq!(cluster.describe("d").await, complete());
    });
}

#[test]
fn a_deposed_coordinator_sends_nothing_and_the_next_one_repeats_the_markers_in_its_epoch() {
    TestCluster::run(async |mut cluster| {
        cluster.apply(&[set_isr(TRANSACTIONS, 0, &[1])]);
        cluster.commit("b", &[1]).await;
        let request = cluster.request_to(2).await;
        cluster.commit("d", &[1]).await;
        cluster.apply(&[elect(TRANSACTIONS, 0, 2)]);
        respond(request, ErrorCode::NOT_ENOUGH_REPLICAS);
        assert!(cluster.stays_quiet().await);
        assert_eq!(cluster.describe("b").await, Err(ErrorCode::NOT_COORDINATOR));

        cluster.apply(&[elect(TRANSACTIONS, 0, 1)]);
        let request = cluster.request_to(2).await;
        let epochs: Vec<_> =
            request.decode::<WriteTxnMarkersRequest<'_>>().markers.iter().map(|one| one.coordinator_epoch).collect();
        assert_eq!(epochs, [cluster.partition(TRANSACTIONS, 0).leader_epoch().0; 2]);
    });
}

#[test]
fn a_load_waits_for_its_image_so_that_a_new_topic_is_not_taken_for_a_deleted_one() {
    TestCluster::run(async |mut cluster| {
        cluster.commit("b", &[1]).await;
        let request = cluster.request_to(2).await;
        cluster.apply(&[set_isr(TRANSACTIONS, 0, &[1]), elect(TRANSACTIONS, 0, 2)]);
        respond(request, ErrorCode::NOT_ENOUGH_REPLICAS);
        cluster.apply(&[RemoveTopicRecord { topic_id: id(T) }.into()]);

        let image =
            cluster.apply_unpublished(&[topic("t", 9, &[&[3], &[3]]), vec![elect(TRANSACTIONS, 0, 1)]].concat());
        assert!(cluster.stays_quiet().await);
        assert_eq!(cluster.describe("b").await, Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS));
        cluster.publish(image);
        assert_eq!(markers(&cluster.request_to(3).await), [(producer("b", 1).id, vec![1])]);
    });
}
