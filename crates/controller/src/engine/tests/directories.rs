//! Failed and cordoned log directories, and the assignment of replicas to directories.

use milena_types::{BrokerId, LeaderEpoch};

use assign_replicas_to_dirs_request::{DirectoryData, PartitionData, TopicData};

use super::*;

fn registration(cluster: &Cluster, directories: &[u8]) -> BrokerRegistrationRequest<'static> {
    BrokerRegistrationRequest { log_dirs: directories.iter().map(|n| uuid(*n)).collect(), ..cluster.registration(1) }
}

/// Broker 1 with the directories 10, 11 and 12, and the topic `a` in the first of them.
fn with_three_directories() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.join(&registration(&cluster, &[10, 11, 12]));
    cluster.create_topic(&[1]);
    assert_eq!(assign(&mut cluster, 10), ErrorCode::NONE);
    cluster.take_written();
    cluster
}

fn request(cluster: &Cluster, broker_id: i32, directory: u8) -> AssignReplicasToDirsRequest {
    let topic = TopicData { topic_id: cluster.topic_id(), partitions: vec![PartitionData { partition_index: 0 }] };
    let directories = vec![DirectoryData { id: uuid(directory), topics: vec![topic] }];
    AssignReplicasToDirsRequest { broker_id, broker_epoch: cluster.broker(broker_id).epoch.0, directories }
}

fn outcome(cluster: &mut Cluster, request: &AssignReplicasToDirsRequest) -> ErrorCode {
    let response: AssignReplicasToDirsResponse = cluster.call(request);
    ErrorCode(response.directories.first().map_or(response.error_code, |dir| dir.topics[0].partitions[0].error_code))
}

fn assign(cluster: &mut Cluster, directory: u8) -> ErrorCode {
    let request = request(cluster, 1, directory);
    outcome(cluster, &request)
}

fn report_offline(cluster: &mut Cluster, directories: &[u8]) {
    cluster.heartbeat(1, |request| request.offline_log_dirs = directories.iter().map(|n| uuid(*n)).collect());
}

#[test]
fn a_replica_in_a_failed_directory_loses_its_leadership() {
    let mut cluster = with_three_directories();
    report_offline(&mut cluster, &[11]);
    assert_eq!((cluster.partition().leader, cluster.partition().leader_epoch), (Some(BrokerId(1)), LeaderEpoch(0)));
    assign(&mut cluster, 10);
    report_offline(&mut cluster, &[10, 11]);
    report_offline(&mut cluster, &[10, 11]);
    assert_eq!(
        cluster.take_written(),
        [
            vec!["BrokerRegistrationChangeRecord v2"],
            vec!["PartitionChangeRecord v2", "BrokerRegistrationChangeRecord v2"]
        ]
    );
    let lost = cluster.partition();
    assert_eq!((lost.leader, &lost.isr[..], &lost.eligible_leader_replicas[..]), (None, &[][..], &[BrokerId(1)][..]));
    assert_eq!(
        (&lost.last_known_elr[..], &lost.directories[..]),
        (BrokerId::list_from_wire(&[1][..]), &[uuid(10)][..])
    );
}

#[test]
fn a_heartbeat_that_unfences_and_reports_a_failed_directory_leaves_no_leader_in_it() {
    let mut cluster = with_three_directories().restart();
    cluster.register(&registration(&cluster, &[10, 11])).unwrap();
    report_offline(&mut cluster, &[10]);
    assert_eq!((cluster.broker(1).fenced, cluster.partition().leader), (false, None));
}

#[test]
fn a_replica_assigned_to_an_offline_directory_loses_its_leadership() {
    let mut cluster = with_three_directories();
    report_offline(&mut cluster, &[11]);
    assert_eq!(assign(&mut cluster, 11), ErrorCode::NONE);
    let lost = cluster.partition();
    assert_eq!((lost.leader, &lost.isr[..], &lost.directories[..]), (None, &[][..], &[uuid(11)][..]));
}

#[test]
fn a_replica_found_in_another_directory_before_unfencing_leads() {
    let mut cluster = with_three_directories().restart();
    cluster.register(&registration(&cluster, &[11])).unwrap();
    cluster.take_written();
    assign(&mut cluster, 11);
    assert_eq!(cluster.take_written(), [["PartitionChangeRecord v2"]]);
    cluster.heartbeat(1, |_| {});
    assert_eq!(
        (cluster.partition().leader, &cluster.partition().directories[..]),
        (Some(BrokerId(1)), &[uuid(11)][..])
    );
}

#[test]
fn a_replica_assigned_after_unfencing_leads_only_after_the_next_start() {
    let mut cluster = with_three_directories().restart();
    cluster.join(&registration(&cluster, &[11]));
    assert_eq!(cluster.partition().leader, None);
    assign(&mut cluster, 11);
    assert_eq!((cluster.partition().leader, &cluster.partition().directories[..]), (None, &[uuid(11)][..]));
    let mut cluster = cluster.restart();
    cluster.join(&registration(&cluster, &[11]));
    assert_eq!(cluster.partition().leader, Some(BrokerId(1)));
}

#[test]
fn invalid_assignments_are_rejected_with_kafkas_error_codes() {
    let mut cluster = with_three_directories();
    cluster.join(&cluster.registration(2));
    cluster.take_written();
    let mut requests = [1, 1, 2].map(|broker_id| request(&cluster, broker_id, 11));
    requests[0].directories[0].topics[0].topic_id = uuid(77);
    requests[1].directories[0].topics[0].partitions[0].partition_index = 1;
    assert_eq!(
        requests.each_ref().map(|request| outcome(&mut cluster, request)),
        [ErrorCode::UNKNOWN_TOPIC_ID, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, ErrorCode::NOT_LEADER_OR_FOLLOWER]
    );
    assert!(cluster.written.is_empty());
    assert_eq!(outcome(&mut Cluster::of_release(Some("3.5")), &requests[0]), ErrorCode::UNSUPPORTED_VERSION);
}

#[test]
fn cordoned_directories_are_recorded_when_they_change() {
    let mut cluster = with_three_directories();
    for cordoned in [Some(vec![]), Some(vec![uuid(10)]), Some(vec![uuid(10)]), None] {
        cluster.heartbeat(1, |request| request.cordoned_log_dirs = cordoned.map(Into::into));
    }
    assert_eq!(cluster.take_written(), [["BrokerRegistrationChangeRecord v3"]]);
    assert_eq!(cluster.broker(1).cordoned_directories, Some(vec![uuid(10)]));
}

#[test]
fn after_a_crash_of_all_replicas_a_last_leader_with_a_new_disk_is_not_elected() {
    for (order, directory, leader) in [([2, 3], 31, 2), ([3, 2], 31, 2), ([2, 3], 30, 3)] {
        let mut cluster = Cluster::new();
        (2..=3).for_each(|id| cluster.join(&cluster.registration(id)));
        cluster.create_topic(&[3, 2]);
        cluster.advance(SESSION_TIMEOUT);
        assert_eq!(cluster.partition().last_known_elr, [BrokerId(3)]);
        for id in order {
            let log_dirs = vec![uuid(if id == 3 { directory } else { 20 })].into();
            cluster.join(&BrokerRegistrationRequest {
                incarnation_id: uuid(101),
                log_dirs,
                ..cluster.registration(id)
            });
        }
        assert_eq!(cluster.partition().leader, Some(BrokerId(leader)), "{order:?}");
    }
}
