//! Every API in every version, as encoded bytes.

use std::ops::RangeInclusive;

use milena_protocol::{DecodeError, EncodeError};

use super::*;

/// Sends a request in every version to a cluster of broker 1 with the one-partition topic `a`. Each must produce
/// `records` records and return `code`. Then checks the response of a failed write.
fn check_every_version<'a, M: Message<'a>, R: Message<'static>>(
    versions: RangeInclusive<i16>,
    request: impl Fn(i16) -> M,
    (records, code): (usize, i16),
    code_of: impl Fn(&R) -> i16,
) {
    let committed = Cluster::with_brokers(1).committed;
    for version in versions {
        let mut cluster = Cluster::start(committed.clone(), 1, SimRng::new(2));
        let response: R = cluster.call_at(&request(version), version);
        assert_eq!((cluster.written.concat().len(), code_of(&response)), (records, code), "version {version}");
        let rejected = apis::reject(&encoded(&request(version), version), ErrorCode::KAFKA_STORAGE_ERROR).unwrap();
        assert_eq!(code_of(&decoded(rejected, version)), ErrorCode::KAFKA_STORAGE_ERROR.0, "version {version}");
    }
}

#[test]
fn create_topics_works_in_every_version() {
    let code = |response: &CreateTopicsResponse<'_>| response.topics[0].error_code;
    check_every_version(2..=7, |_| create_request("new", 2), (3, 0), code);
    check_every_version(2..=7, |_| create_request("a", 2), (0, 36), code);
}

#[test]
fn delete_topics_works_in_every_version() {
    let request = |name: &'static str, version| {
        let state = delete_topics_request::DeleteTopicState { name: Some(name.into()), ..Default::default() };
        let (topics, topic_names) = if version < 6 { (vec![], vec![name.into()]) } else { (vec![state], vec![]) };
        DeleteTopicsRequest { topics, topic_names, timeout_ms: 1 }
    };
    let code = |response: &DeleteTopicsResponse<'_>| response.responses[0].error_code;
    check_every_version(1..=6, |version| request("a", version), (1, 0), code);
    check_every_version(1..=6, |version| request("no", version), (0, 3), code);
}

#[test]
fn create_partitions_works_in_every_version() {
    let request = |count| {
        let topic = create_partitions_request::CreatePartitionsTopic { name: "a".into(), count, assignments: None };
        CreatePartitionsRequest { topics: vec![topic], timeout_ms: 1, validate_only: false, ..Default::default() }
    };
    let code = |response: &CreatePartitionsResponse<'_>| response.results[0].error_code;
    check_every_version(0..=3, |_| request(4), (3, 0), code);
    check_every_version(0..=3, |_| request(1), (0, 37), code);
}

#[test]
fn alter_configs_works_in_every_version() {
    use alter_configs_request::{AlterConfigsResource, AlterableConfig};
    let request = |value: &'static str| {
        let configs = vec![AlterableConfig { name: "retention.ms".into(), value: Some(value.into()) }];
        let resources = vec![AlterConfigsResource { resource_type: 2, resource_name: "a".into(), configs }];
        AlterConfigsRequest { resources, validate_only: false }
    };
    let code = |response: &AlterConfigsResponse<'_>| response.responses[0].error_code;
    check_every_version(0..=2, |_| request("5"), (1, 0), code);
    check_every_version(0..=2, |_| request("x"), (0, 40), code);
}

#[test]
fn incremental_alter_configs_works_in_every_version() {
    let request = |value| set_config(ConfigResourceType::TOPIC, "a", "retention.ms", value);
    let code = |response: &IncrementalAlterConfigsResponse<'_>| response.responses[0].error_code;
    check_every_version(0..=1, |_| request("5"), (1, 0), code);
    check_every_version(0..=1, |_| request("x"), (0, 40), code);
}

fn election(topic: &str, partitions: usize) -> ElectLeadersRequest<'_> {
    let topics = elect_leaders_request::TopicPartitions { topic: topic.into(), partitions: vec![0; partitions].into() };
    ElectLeadersRequest { topic_partitions: Some(vec![topics]), election_type: 0, timeout_ms: 1 }
}

#[test]
fn the_other_admin_apis_work_in_every_version() {
    check_every_version(
        0..=2,
        |_| election("a", 1),
        (0, 84),
        |response: &ElectLeadersResponse<'_>| response.replica_election_results[0].partition_result[0].error_code,
    );
    let code = |response: &AlterPartitionReassignmentsResponse<'_>| response.error_code;
    check_every_version(0..=1, |_| AlterPartitionReassignmentsRequest::default(), (0, 0), code);
    let code = |response: &ListPartitionReassignmentsResponse<'_>| response.error_code;
    check_every_version(0..=0, |_| ListPartitionReassignmentsRequest::default(), (0, 0), code);
    let code = |response: &UpdateFeaturesResponse<'_>| response.error_code;
    check_every_version(0..=2, |_| upgrade("group.version", 1), (1, 0), code);
    let code = |response: &UnregisterBrokerResponse<'_>| response.error_code;
    check_every_version(0..=0, |_| UnregisterBrokerRequest { broker_id: 1 }, (0, 42), code);
    let code = |response: &UnregisterControllerResponse<'_>| response.error_code;
    check_every_version(0..=0, |_| UnregisterControllerRequest { controller_id: 1 }, (0, 42), code);
}

#[test]
fn inter_node_apis_report_errors_at_the_top_level_in_every_version() {
    macro_rules! check {
        ($request:ident, $response:ty, $expected:expr) => {
            let versions = $request::MIN_VERSION..=$request::MAX_VERSION;
            check_every_version(versions, |_| $request::default(), $expected, |r: &$response| r.error_code);
        };
    }
    let stale = (0, ErrorCode::STALE_BROKER_EPOCH.0);
    check!(ControllerRegistrationRequest, ControllerRegistrationResponse<'_>, (1, 0));
    check!(BrokerRegistrationRequest, BrokerRegistrationResponse, (0, ErrorCode::INCONSISTENT_CLUSTER_ID.0));
    check!(BrokerHeartbeatRequest, BrokerHeartbeatResponse<'_>, stale);
    check!(AlterPartitionRequest, AlterPartitionResponse<'_>, stale);
    check!(AssignReplicasToDirsRequest, AssignReplicasToDirsResponse, stale);
    check!(AllocateProducerIdsRequest, AllocateProducerIdsResponse, stale);
}

#[test]
fn malformed_and_unserved_requests_get_no_response() {
    let (mut cluster, mut served) = (Cluster::new(), 0);
    for api in milena_protocol::apis() {
        let id = cluster.send(Request {
            key: api.key,
            version: api.min,
            body: [0x7f; 3].into(),
            sender: crate::Sender::NODE,
        });
        match cluster.responses.remove(&id).unwrap() {
            Err(RequestError::Decode(DecodeError::UnsupportedVersion { .. })) => {}
            Err(RequestError::Decode(_)) => served += 1,
            other => panic!("{}: {other:?}", api.name),
        }
    }
    assert_eq!((served, cluster.uncommitted.len()), (24, 0));
}

#[test]
fn a_request_whose_response_could_exceed_the_limit_gets_none() {
    let mut cluster = Cluster::new();
    let id = cluster.send(encoded(&election(&"x".repeat(30_000), 10_000), 2));
    assert!(matches!(cluster.responses[&id], Err(RequestError::Encode(EncodeError::TooLong { .. }))));
}
