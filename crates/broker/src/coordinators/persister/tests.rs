use std::time::Duration;

use milena_protocol::messages::{DeleteShareGroupStateRequest, DeleteShareGroupStateResponse, RemoveTopicRecord};
use milena_replica::testing::image::{id, topic};
use tokio::time::{Instant, sleep};

use super::*;
use crate::coordinators::testing::{OFFSETS, ReceivedRequest, T, TestCluster};

/// Runs a test in which broker 2 is the share coordinator.
fn run(test: impl AsyncFnOnce(TestCluster)) {
    TestCluster::run(async |cluster| {
        cluster.apply(&topic(ShareStates::TOPIC, 9, &[&[2]]));
        test(cluster).await;
    });
}

fn delete(cluster: &TestCluster, group: &str, partition: i32) -> PersisterResponse {
    cluster.coordinators.persister().delete(ShareKey { group: group.into(), topic: id(T), partition })
}

/// The group and the number of partitions.
fn contents(request: &ReceivedRequest) -> (String, usize) {
    let request: DeleteShareGroupStateRequest<'_> = request.decode();
    (request.group_id.into(), request.topics[0].partitions.len())
}

#[test]
fn a_groups_operations_share_a_request_and_do_not_delay_another_group() {
    run(async |mut cluster| {
        let (started, _responses) = (Instant::now(), [0, 1].map(|partition| delete(&cluster, "a", partition)));
        let stalled = cluster.request_to(2).await;
        delete(&cluster, "b", 0);
        assert_eq!([contents(&stalled), contents(&cluster.request_to(2).await)], [("a".into(), 2), ("b".into(), 1)]);
        assert!(started.elapsed() < Duration::from_secs(1));
    });
}

#[test]
fn an_operation_that_expires_in_the_queue_is_not_sent() {
    run(async |mut cluster| {
        delete(&cluster, "a", 0);
        let (stalled, queued) = (cluster.request_to(2).await, delete(&cluster, "a", 1));
        sleep(millis(RETRY_TIMEOUT_MS)).await;
        stalled.respond(&DeleteShareGroupStateResponse::default());
        assert_eq!(queued.get().await.unwrap_err().code, ErrorCode::COORDINATOR_NOT_AVAILABLE);
        assert!(cluster.stays_quiet().await);
    });
}

#[test]
fn a_deletion_is_retried_until_its_group_has_another_coordinator() {
    run(async |mut cluster| {
        let response = delete(&cluster, "a", 0);
        drop(cluster.request_to(2).await);
        let retry = cluster.request_to(2).await;
        cluster.apply(&[RemoveTopicRecord { topic_id: id(OFFSETS) }.into()]);
        cluster.apply(&topic(GROUPS_TOPIC, 10, &[&[3]]));
        drop(retry);
        assert!(response.get().await.is_err() && cluster.stays_quiet().await);
    });
}
