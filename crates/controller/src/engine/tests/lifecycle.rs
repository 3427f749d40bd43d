//! The start and stop of a single node, in the record sequences that Kafka's controller writes.

use milena_types::{BrokerEpoch, BrokerId, LeaderEpoch};

use super::*;

fn epochs(partition: &Partition) -> (i32, &[i32], i32, i32) {
    (
        BrokerId::to_wire(partition.leader),
        BrokerId::list_to_wire(&partition.isr),
        partition.leader_epoch.0,
        partition.partition_epoch.0,
    )
}

#[test]
fn a_first_start_registers_and_unfences() {
    let mut cluster = Cluster::new();
    let request = ControllerRegistrationRequest { controller_id: 1, ..Default::default() };
    assert_eq!(cluster.call::<_, ControllerRegistrationResponse<'_>>(&request).error_code, 0);
    cluster.join(&cluster.registration(1));
    let registered = cluster.broker(1);
    assert_eq!((registered.epoch, registered.fenced, registered.directories.len()), (BrokerEpoch(11), false, 1));
    assert_eq!(registered.cordoned_directories, Some(Vec::new()));
    assert!(cluster.committed.image.cluster().controller(BrokerId(1)).is_some());
    cluster.heartbeat(1, |_| {});
    assert_eq!(
        cluster.take_written(),
        [
            vec!["RegisterControllerRecord v0"],
            vec!["RegisterBrokerRecord v4"],
            vec!["BrokerRegistrationChangeRecord v0", "BrokerRegistrationChangeRecord v3"],
        ]
    );
}

#[test]
fn an_old_metadata_version_has_no_controller_registrations() {
    let mut cluster = Cluster::of_release(Some("3.5"));
    let response: ControllerRegistrationResponse<'_> = cluster.call(&ControllerRegistrationRequest::default());
    assert_eq!((response.error_code, cluster.written.len()), (ErrorCode::UNSUPPORTED_VERSION.0, 0));
}

#[test]
fn a_clean_stop_takes_partitions_offline_and_a_restart_brings_them_back() {
    let mut cluster = Cluster::with_brokers(1);
    assert_eq!([cluster.shut_down(1), cluster.shut_down(1)], [false, true]);
    assert_eq!(
        cluster.take_written(),
        [
            vec!["BrokerRegistrationChangeRecord v1", "PartitionChangeRecord v2"],
            vec!["BrokerRegistrationChangeRecord v0"]
        ]
    );
    let offline = cluster.partition();
    assert_eq!(epochs(offline), (-1, &[][..], 1, 1));
    assert_eq!(
        (&offline.eligible_leader_replicas[..], &offline.last_known_elr[..]),
        (BrokerId::list_from_wire(&[1][..]), BrokerId::list_from_wire(&[1][..]))
    );

    let previous_broker_epoch = cluster.broker(1).epoch;
    let mut cluster = cluster.restart();
    cluster
        .join(&BrokerRegistrationRequest { previous_broker_epoch: previous_broker_epoch.0, ..cluster.registration(1) });
    assert!(cluster.broker(1).epoch > previous_broker_epoch);
    let online = cluster.partition();
    assert_eq!(epochs(online), (1, &[1][..], 2, 2));
    assert!(online.eligible_leader_replicas.is_empty() && online.last_known_elr.is_empty());
    assert_eq!(online.leader_recovery_state, LeaderRecoveryState::Recovered);
}

#[test]
fn a_stop_without_partitions_only_fences() {
    let mut cluster = Cluster::new();
    cluster.join(&cluster.registration(1));
    cluster.take_written();
    assert!(cluster.shut_down(1) && cluster.shut_down(1));
    assert_eq!(cluster.take_written(), [["BrokerRegistrationChangeRecord v0"]]);
}

#[test]
fn a_killed_broker_comes_back_with_new_leader_epochs_and_recovering() {
    let mut cluster = Cluster::with_brokers(1).restart();
    cluster.join(&cluster.registration(1));
    assert_eq!(
        cluster.take_written(),
        [
            vec!["PartitionChangeRecord v2", "BrokerRegistrationChangeRecord v0"],
            vec!["PartitionChangeRecord v2", "RegisterBrokerRecord v4"],
            vec!["BrokerRegistrationChangeRecord v0", "PartitionChangeRecord v2", "BrokerRegistrationChangeRecord v3"],
        ]
    );
    let online = cluster.partition();
    assert_eq!((epochs(online), online.leader_recovery_state), ((1, &[1][..], 2, 3), LeaderRecoveryState::Recovering));
    assert!(online.eligible_leader_replicas.is_empty() && online.last_known_elr.is_empty());
    for _ in 0..2 {
        assert_eq!(cluster.alter_isr(&[1]).error_code, 0);
    }
    assert_eq!(cluster.take_written(), [["PartitionChangeRecord v2"]]);
    let recovered = cluster.partition();
    assert_eq!(
        (recovered.leader_recovery_state, recovered.leader_epoch),
        (LeaderRecoveryState::Recovered, LeaderEpoch(2))
    );
}

#[test]
fn without_elr_the_last_member_stays_in_the_isr() {
    let mut cluster = Cluster::of_release(Some("3.9"));
    cluster.join(&cluster.registration(1));
    cluster.create_topic(&[1]);
    let mut cluster = cluster.restart();
    cluster.join(&cluster.registration(1));
    assert_eq!(
        cluster.take_written(),
        [
            vec!["PartitionChangeRecord v1", "BrokerRegistrationChangeRecord v0"],
            vec!["RegisterBrokerRecord v3"],
            vec!["BrokerRegistrationChangeRecord v0", "PartitionChangeRecord v1"],
        ]
    );
    let online = cluster.partition();
    assert_eq!((epochs(online), online.leader_recovery_state), ((1, &[1][..], 2, 2), LeaderRecoveryState::Recovered));
}

#[test]
fn the_same_incarnation_amends_its_registration_and_keeps_its_epoch_and_state() {
    let mut cluster = Cluster::of_release(Some("3.5"));
    cluster.join(&cluster.registration(1));
    let before = cluster.broker(1).clone();
    assert!(before.directories.is_empty());
    assert_eq!(cluster.call::<_, UpdateFeaturesResponse<'_>>(&upgrade("metadata.version", 21)).error_code, 0);
    assert_eq!(cluster.register(&cluster.registration(1)), Ok(before.epoch.0));
    assert_eq!(*cluster.broker(1), Broker { directories: vec![uuid(10)], ..before });
    let fewer = BrokerRegistrationRequest { log_dirs: vec![uuid(11)].into(), ..cluster.registration(1) };
    assert!(cluster.register(&fewer).is_ok());
    assert_eq!(cluster.broker(1).directories, [uuid(10)], "only a heartbeat removes a directory");
}
