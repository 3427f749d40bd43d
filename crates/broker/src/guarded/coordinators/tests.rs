//! These requests skip the handlers, as if each had forgotten its topics.

use milena_acl::{Acl, Acls, Authorizer, Identity, Operation, ResourceType};
use milena_coordinator::group::{self, PartitionChange};
use milena_protocol::Uuid;
use milena_protocol::messages::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use milena_protocol::messages::offset_delete_request::OffsetDeleteRequestTopic;
use milena_protocol::messages::offset_fetch_request::{OffsetFetchRequestGroup, OffsetFetchRequestTopics};
use milena_protocol::messages::{OffsetCommitRequest, OffsetDeleteRequest};
use milena_replica::testing::image::id;

use super::*;
use crate::coordinators::testing::{OFFSETS, T, TestCluster, of_t, producer, set_isr};

/// A client with every right, except on one topic.
fn denied_on(topic: &str) -> Caller {
    let (authorizer, mut acls) = (Authorizer::new(Vec::new(), true), Acls::default());
    let denial = Acl {
        resource_type: ResourceType::Topic as i8,
        resource_name: topic.into(),
        pattern_type: Acl::LITERAL,
        principal: "User:*".into(),
        host: "*".into(),
        operation: Acl::ALL_OPERATIONS,
        permission_type: Acl::DENY,
    };
    acls.insert(Uuid::ONE, denial);
    authorizer.publish(&acls);
    authorizer.caller(Identity { principal: "User:a".into(), host: [127, 0, 0, 1].into() })
}

fn guarded(cluster: &TestCluster) -> Arc<GuardedCoordinators> {
    GuardedCoordinators::new(Arc::clone(&cluster.coordinators), GuardedMetadata::new(Arc::clone(&cluster.metadata)))
}

fn send(cluster: &TestCluster, caller: &Caller, request: group::Request<'_>) -> CoordinatorResponse<group::Reply> {
    guarded(cluster).groups().request(&caller.group(Operation::Read, "g").unwrap(), request)
}

fn commit() -> group::Request<'static> {
    let partitions = vec![OffsetCommitRequestPartition::default()];
    let topics = vec![OffsetCommitRequestTopic { name: "t".into(), topic_id: id(T), partitions }];
    let request = OffsetCommitRequest { group_id: "g".into(), topics, ..Default::default() };
    group::Request::Commit { request, version: 9 }
}

fn fetch(topic: Option<&str>) -> group::Request<'_> {
    let topics = topic.map(|name| vec![OffsetFetchRequestTopics { name: name.into(), ..Default::default() }]);
    let group = OffsetFetchRequestGroup { group_id: "g".into(), topics, ..Default::default() };
    group::Request::Fetch { group, require_stable: false, max_bytes: usize::MAX }
}

#[test]
fn a_request_with_a_denied_topic_does_not_reach_its_coordinator() {
    TestCluster::run(async |cluster| {
        for (caller, error) in [(denied_on("t"), Some(ErrorCode::TOPIC_AUTHORIZATION_FAILED)), (denied_on("u"), None)] {
            assert_eq!(cluster.partition(OFFSETS, 0).high_watermark().0, 0);
            let topics = vec![OffsetDeleteRequestTopic { name: "t".into(), ..Default::default() }];
            let deleted = id(99);
            let change = PartitionChange { topic: id(T), partition: 0, start_offset: 0, error: ErrorCode::NONE };
            for request in [
                commit(),
                fetch(Some("t")),
                group::Request::DeleteOffsets(OffsetDeleteRequest { group_id: "g".into(), topics }),
                group::Request::AlterShareOffsets("g", vec![change]),
                group::Request::DeleteShareOffsets("g", [id(T), deleted].into()),
            ] {
                assert_eq!(send(&cluster, &caller, request).get().await.err(), error);
            }
            let add = Request::Add { id: "b", producer: producer("b", 0), partitions: &of_t(&[0]), client_version: 0 };
            let id = caller.transactional_id(Operation::Write, "b").unwrap();
            assert_eq!(guarded(&cluster).transactions().request(&id, add).get().await.err(), error);
        }
    });
}

#[test]
fn a_reply_has_no_denied_topic_even_if_it_has_waited_for_a_commit() {
    TestCluster::run(async |cluster| {
        let fetch_all = || ["t", "u"].map(|denied| send(&cluster, &denied_on(denied), fetch(None)));
        cluster.apply(&[set_isr(OFFSETS, 0, &[1, 2])]);
        let committed = send(&cluster, &Caller::UNRESTRICTED, commit());
        let deferred = fetch_all();
        assert!(!deferred.iter().any(|response| matches!(response, CoordinatorResponse::Now(_))));
        cluster.apply(&[set_isr(OFFSETS, 0, &[1])]);
        committed.get().await.unwrap();
        for (response, topics) in deferred.into_iter().chain(fetch_all()).zip([0, 1, 0, 1]) {
            let Ok(group::Reply::Fetch(fetched)) = response.get().await else { panic!("another reply") };
            assert_eq!(fetched.topics.len(), topics);
        }
    });
}

#[test]
#[should_panic = "the proof is for another resource"]
fn the_proof_for_one_group_does_not_serve_another() {
    TestCluster::run(async |cluster| drop(send(&cluster, &Caller::UNRESTRICTED, group::Request::Delete("other"))));
}
