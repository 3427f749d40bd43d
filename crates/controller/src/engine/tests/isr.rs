//! AlterPartition, and the ELR.

use milena_types::{BrokerId, LeaderEpoch, PartitionEpoch};

use alter_partition_request::BrokerState;

use super::*;

#[test]
fn a_leader_shrinks_and_expands_its_isr_without_a_new_leader_epoch() {
    let mut cluster = Cluster::with_brokers(3);
    for (partition_epoch, isr) in [(1, &[1, 3][..]), (2, &[1, 3, 2]), (2, &[1, 3, 2])] {
        let (response, partition) = (cluster.alter_isr(isr), cluster.partition());
        assert_eq!((response.leader_id, &*response.isr, response.leader_epoch), (1, isr, 0));
        assert_eq!((&partition.isr[..], partition.leader_epoch), (BrokerId::list_from_wire(isr), LeaderEpoch(0)));
        assert_eq!([response.partition_epoch, partition.partition_epoch.0], [partition_epoch; 2]);
    }
}

#[test]
fn an_old_metadata_version_bumps_the_leader_epoch_when_the_isr_shrinks() {
    let mut cluster = Cluster::of_release(Some("3.4"));
    [1, 2].into_iter().for_each(|id| cluster.join(&cluster.registration(id)));
    cluster.create_topic(&[1, 2]);
    assert_eq!((cluster.alter_isr(&[1]).leader_epoch, cluster.partition().leader_epoch), (1, LeaderEpoch(1)));
}

#[test]
fn invalid_isr_changes_are_rejected_with_kafkas_error_codes() {
    type Edit = fn(&mut alter_partition_request::PartitionData<'_>);
    let cases: [(Edit, ErrorCode); 11] = [
        (|p| p.partition_index = 1, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION),
        (|p| p.leader_epoch += 1, ErrorCode::NOT_CONTROLLER),
        (|p| p.partition_epoch += 1, ErrorCode::NOT_CONTROLLER),
        (|p| p.leader_epoch -= 1, ErrorCode::FENCED_LEADER_EPOCH),
        (|p| p.partition_epoch -= 1, ErrorCode::INVALID_UPDATE_VERSION),
        (|p| p.new_isr = vec![2].into(), ErrorCode::INVALID_REQUEST),
        (|p| p.new_isr = vec![1, 1].into(), ErrorCode::INVALID_REQUEST),
        (|p| p.new_isr = vec![1, 4].into(), ErrorCode::INVALID_REQUEST),
        (|p| p.leader_recovery_state = 1, ErrorCode::INVALID_REQUEST),
        (|p| p.leader_recovery_state = 7, ErrorCode::INVALID_REQUEST),
        (|p| p.new_isr = vec![1, 3].into(), ErrorCode::INELIGIBLE_REPLICA),
    ];
    let mut cluster = Cluster::with_brokers(3);
    cluster.heartbeat(3, |request| request.want_fence = true);
    cluster.take_written();
    let (valid, epoch_of_2) = (cluster.isr_request(&[1]), cluster.broker(2).epoch);
    let mut code = |request: &AlterPartitionRequest<'_>| {
        ErrorCode(cluster.call_at::<_, AlterPartitionResponse<'_>>(request, 2).topics[0].partitions[0].error_code)
    };
    for (index, (edit, expected)) in cases.into_iter().enumerate() {
        let mut request = valid.clone();
        edit(&mut request.topics[0].partitions[0]);
        assert_eq!(code(&request), expected, "case {index}");
    }
    let from_follower = AlterPartitionRequest { broker_id: 2, broker_epoch: epoch_of_2.0, ..valid.clone() };
    assert_eq!(code(&from_follower), ErrorCode::INVALID_REQUEST);
    let mut unknown_topic = valid;
    unknown_topic.topics[0].topic_id = uuid(77);
    assert_eq!(code(&unknown_topic), ErrorCode::UNKNOWN_TOPIC_ID);
    assert!(cluster.written.is_empty());
}

#[test]
fn a_partition_is_altered_at_most_once_per_request() {
    let mut cluster = Cluster::with_brokers(2);
    let mut request = cluster.isr_request(&[1]);
    request.topics.push(request.topics[0].clone());
    let response: AlterPartitionResponse<'_> = cluster.call_at(&request, 2);
    assert_eq!([0, 1].map(|i| response.topics[i].partitions[0].error_code), [0, ErrorCode::INVALID_REQUEST.0]);
    assert_eq!(cluster.partition().partition_epoch, PartitionEpoch(1));
}

#[test]
fn a_replica_with_a_stale_broker_epoch_cannot_join_the_isr() {
    let mut cluster = Cluster::with_brokers(2);
    cluster.alter_isr(&[1]);
    let epoch = cluster.broker(2).epoch.0;
    for (broker_epoch, code) in [(epoch - 1, ErrorCode::INELIGIBLE_REPLICA), (epoch, ErrorCode::NONE)] {
        let mut request = cluster.isr_request(&[]);
        request.topics[0].partitions[0].new_isr_with_epochs =
            vec![BrokerState { broker_id: 1, broker_epoch: -1 }, BrokerState { broker_id: 2, broker_epoch }];
        let response: AlterPartitionResponse<'_> = cluster.call_at(&request, 3);
        assert_eq!(response.topics[0].partitions[0].error_code, code.0);
    }
    assert_eq!(cluster.partition().isr, [1, 2].map(BrokerId));
}

#[test]
fn a_replica_that_leaves_an_isr_below_the_minimum_stays_eligible_to_lead() {
    let mut cluster = Cluster::with_brokers(3);
    let _: IncrementalAlterConfigsResponse<'_> =
        cluster.call(&set_config(ConfigResourceType::TOPIC, "a", "min.insync.replicas", "2"));
    cluster.alter_isr(&[1, 3]);
    assert!(cluster.partition().eligible_leader_replicas.is_empty());
    cluster.alter_isr(&[1]);
    assert_eq!(cluster.partition().eligible_leader_replicas, [BrokerId(3)]);
    cluster.heartbeat(1, |request| request.want_fence = true);
    let partition = cluster.partition();
    assert_eq!(
        (partition.leader, &partition.isr[..], &partition.eligible_leader_replicas[..]),
        (Some(BrokerId(3)), BrokerId::list_from_wire(&[3][..]), BrokerId::list_from_wire(&[1][..]))
    );
    assert_eq!(partition.leader_recovery_state, LeaderRecoveryState::Recovered);
    cluster.alter_isr(&[3, 2]);
    assert!(cluster.partition().eligible_leader_replicas.is_empty());
}
