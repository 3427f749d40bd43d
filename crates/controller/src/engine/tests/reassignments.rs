//! Reassignments that add replicas.

use alter_partition_reassignments_request::{ReassignablePartition, ReassignableTopic};

use super::*;

/// Brokers 1 to 5, and the topic `a` on the first three.
fn cluster() -> Cluster {
    let mut cluster = Cluster::with_brokers(3);
    [4, 5].into_iter().for_each(|id| cluster.join(&cluster.registration(id)));
    cluster
}

/// Lists the partition once per target, and returns the last error code. `None` cancels.
pub(super) fn reassign(cluster: &mut Cluster, targets: &[Option<&[i32]>]) -> ErrorCode {
    let entry = |target: &Option<&[i32]>| ReassignablePartition {
        partition_index: 0,
        replicas: target.map(|ids| ids.to_vec().into()),
    };
    let topics = vec![ReassignableTopic { name: "a".into(), partitions: targets.iter().map(entry).collect() }];
    let request = AlterPartitionReassignmentsRequest { topics, allow_replication_factor_change: true, timeout_ms: 1 };
    let response: AlterPartitionReassignmentsResponse<'_> = cluster.call(&request);
    ErrorCode(response.responses[0].partitions.last().unwrap().error_code)
}

/// The replicas, those being added, those being removed, and the ISR.
fn lists(cluster: &Cluster) -> [&[i32]; 4] {
    let Partition { replicas, adding_replicas, removing_replicas, isr, .. } = cluster.partition();
    [&replicas[..], adding_replicas, removing_replicas, isr].map(BrokerId::list_to_wire)
}

#[test]
fn a_reassignment_completes_when_the_added_replicas_are_in_the_isr() {
    let mut cluster = cluster();
    assert_eq!(reassign(&mut cluster, &[Some(&[5, 1, 4])]), ErrorCode::NONE);
    assert_eq!(lists(&cluster), [&[5, 1, 4, 2, 3][..], &[4, 5], &[2, 3], &[1, 2, 3]]);
    assert_eq!(cluster.partition().directories, [50, 10, 40, 20, 30].map(uuid));
    assert_eq!(cluster.alter_isr(&[1, 2, 3, 4]).leader_epoch, 0);
    let response = cluster.alter_isr(&[1, 2, 3, 4, 5]);
    assert_eq!((response.error_code, &*response.isr, response.leader_epoch), (0, &[1, 4, 5][..], 1));
    assert_eq!(lists(&cluster), [&[5, 1, 4][..], &[], &[], &[1, 4, 5]]);
    assert_eq!(cluster.partition().directories, [50, 10, 40].map(uuid));
}

#[test]
fn a_leader_that_completes_its_own_removal_gets_new_leader_elected() {
    let mut cluster = cluster();
    reassign(&mut cluster, &[Some(&[4, 2, 3])]);
    assert_eq!(cluster.alter_isr(&[1, 2, 3, 4]).error_code, ErrorCode::NEW_LEADER_ELECTED.0);
    assert_eq!(lists(&cluster), [&[4, 2, 3][..], &[], &[], &[2, 3, 4]]);
    assert_eq!(cluster.partition().leader, Some(BrokerId(4)));
}

#[test]
fn a_lower_replication_factor_waits_for_all_remaining_replicas() {
    let mut cluster = cluster();
    cluster.alter_isr(&[1, 2]);
    reassign(&mut cluster, &[Some(&[2, 3])]);
    assert_eq!(lists(&cluster), [&[2, 3, 1][..], &[], &[1], &[1, 2]]);
    cluster.alter_isr(&[1, 2, 3]);
    assert_eq!((lists(&cluster), cluster.partition().leader), ([&[2, 3][..], &[], &[], &[2, 3]], Some(BrokerId(2))));
}

#[test]
fn a_new_target_replaces_the_ongoing_reassignment() {
    let mut cluster = cluster();
    reassign(&mut cluster, &[Some(&[1, 4, 5])]);
    reassign(&mut cluster, &[Some(&[5]), Some(&[1, 2, 4])]);
    assert_eq!(lists(&cluster), [&[1, 2, 4, 3, 5][..], &[4], &[3, 5], &[1, 2, 3]]);
    cluster.alter_isr(&[1, 2, 3, 4]);
    assert_eq!(lists(&cluster), [&[1, 2, 4][..], &[], &[], &[1, 2, 4]]);
}

#[test]
fn a_cancellation_takes_the_leadership_from_an_added_replica() {
    let mut cluster = cluster();
    reassign(&mut cluster, &[Some(&[4, 5, 2])]);
    cluster.alter_isr(&[1, 2, 4]);
    cluster.heartbeat(1, |request| request.want_fence = true);
    assert_eq!(cluster.partition().leader, Some(BrokerId(4)));
    assert_eq!(reassign(&mut cluster, &[None]), ErrorCode::NONE);
    assert_eq!((lists(&cluster), cluster.partition().leader), ([&[2, 1, 3][..], &[], &[], &[2]], Some(BrokerId(2))));
}

#[test]
fn a_cancellation_that_drops_the_whole_isr_needs_unclean_elections() {
    let mut cluster = cluster();
    reassign(&mut cluster, &[Some(&[4, 5, 2])]);
    cluster.alter_isr(&[1, 4]);
    cluster.heartbeat(1, |request| request.want_fence = true);
    assert_eq!(reassign(&mut cluster, &[None]), ErrorCode::INVALID_REPLICA_ASSIGNMENT);
    cluster.set_topic_config("unclean.leader.election.enable", "true");
    assert_eq!(reassign(&mut cluster, &[None]), ErrorCode::NONE);
    assert_eq!((lists(&cluster), cluster.partition().leader), ([&[2, 1, 3][..], &[], &[], &[2]], Some(BrokerId(2))));
}

#[test]
fn a_metadata_version_without_directories_reassigns_too() {
    let mut cluster = Cluster::of_release(Some("3.5"));
    [1, 2].into_iter().for_each(|id| cluster.join(&cluster.registration(id)));
    cluster.create_topic(&[1]);
    reassign(&mut cluster, &[Some(&[2])]);
    assert_eq!(lists(&cluster), [&[2, 1][..], &[2], &[1], &[1]]);
    cluster.alter_isr(&[1, 2]);
    assert_eq!(lists(&cluster), [&[2][..], &[], &[], &[2]]);
}
