//! Elections that follow from timers and from lost data.

use super::*;

/// The default of `leader.imbalance.check.interval.seconds` and of `unclean.leader.election.interval.ms`.
const CHECK_INTERVAL: Duration = Duration::from_secs(300);

/// Lets time pass while these brokers send heartbeats.
fn keep_alive(cluster: &mut Cluster, brokers: &[i32], duration: Duration) {
    for _ in 0..duration.as_secs() {
        cluster.advance(Duration::from_secs(1));
        brokers.iter().for_each(|id| _ = cluster.heartbeat(*id, |_| {}));
    }
}

fn fence(cluster: &mut Cluster, id: i32) {
    assert!(cluster.heartbeat(id, |request| request.want_fence = true).is_fenced);
}

#[test]
fn the_preferred_leader_returns_at_the_first_check_after_it_has_joined_the_isr() {
    let mut cluster = Cluster::with_brokers(2);
    fence(&mut cluster, 1);
    keep_alive(&mut cluster, &[1, 2], CHECK_INTERVAL);
    cluster.alter_isr(&[2, 1]);
    keep_alive(&mut cluster, &[1, 2], CHECK_INTERVAL - Duration::from_secs(1));
    assert_eq!(cluster.partition().leader, Some(BrokerId(2)));
    keep_alive(&mut cluster, &[1, 2], Duration::from_secs(1));
    assert_eq!(cluster.partition().leader, Some(BrokerId(1)));
    cluster.advance(SESSION_TIMEOUT);
    assert_eq!(cluster.engine.next_deadline(), None, "a balanced cluster needs no timer");
}

#[test]
fn a_new_controller_rebalances_unless_that_is_disabled() {
    let mut before = Cluster::with_brokers(2);
    fence(&mut before, 1);
    before.heartbeat(1, |_| {});
    before.alter_isr(&[2, 1]);
    for (settings, leader) in [("", 1), ("auto.leader.rebalance.enable=false", 2)] {
        let mut cluster = Cluster::start(before.committed.clone(), 1, SimRng::new(1));
        cluster.engine = Engine::new(config(settings), CLUSTER_ID.to_owned(), uuid(1), Box::new(SimRng::new(1)));
        cluster.commit(0);
        cluster.step(Event::LeadershipGained);
        keep_alive(&mut cluster, &[2], CHECK_INTERVAL);
        assert_eq!(cluster.partition().leader, Some(BrokerId(leader)));
    }
}

#[test]
fn a_large_rebalance_takes_several_steps() {
    let mut cluster = Cluster::with_brokers(2);
    let topic_id = cluster.topic_id();
    let (replicas, isr) = (vec![1, 2].into(), vec![1, 2].into());
    let imbalanced = PartitionRecord { topic_id, replicas, isr, leader: 2, ..Default::default() };
    let records: Records =
        (0..1500).map(|partition_id| PartitionRecord { partition_id, ..imbalanced.clone() }.into()).collect();
    cluster.committed.image = cluster.committed.image.apply(&records).unwrap().0;
    let mut cluster = Cluster::start(cluster.committed, 1, SimRng::new(1));
    keep_alive(&mut cluster, &[2], CHECK_INTERVAL);
    assert_eq!(cluster.written.iter().map(Vec::len).collect::<Vec<_>>(), [1000, 500]);
}

#[test]
fn a_leaderless_partition_gets_an_unclean_leader_once_its_topic_allows_one() {
    let mut cluster = Cluster::with_brokers(2);
    cluster.alter_isr(&[1]);
    fence(&mut cluster, 1);
    keep_alive(&mut cluster, &[2], CHECK_INTERVAL);
    cluster.set_topic_config("unclean.leader.election.enable", "TRUE");
    assert_eq!(cluster.partition().leader, None);
    keep_alive(&mut cluster, &[2], CHECK_INTERVAL);
    let partition = cluster.partition();
    assert_eq!(
        (partition.leader, partition.leader_recovery_state),
        (Some(BrokerId(2)), LeaderRecoveryState::Recovering)
    );
}

#[test]
fn the_controllers_own_setting_of_unclean_elections_precedes_the_clusters() {
    for (own, of_cluster, leader) in [("false", "true", None), ("true", "false", Some(BrokerId(2)))] {
        let mut cluster = Cluster::with_brokers(2);
        for (name, value) in [("1", own), ("", of_cluster)] {
            let request = set_config(ConfigResourceType::BROKER, name, "unclean.leader.election.enable", value);
            let response: IncrementalAlterConfigsResponse<'_> = cluster.call(&request);
            assert_eq!(response.responses[0].error_code, 0);
        }

        cluster.alter_isr(&[1]);
        fence(&mut cluster, 1);
        keep_alive(&mut cluster, &[2], CHECK_INTERVAL);
        assert_eq!(cluster.partition().leader, leader);
    }
}

/// Three fenced brokers, of which 2 and 3 are eligible to lead.
fn with_eligible_replicas() -> Cluster {
    let mut cluster = Cluster::with_brokers(3);
    cluster.set_topic_config("min.insync.replicas", "2");
    [1, 2, 3].into_iter().for_each(|id| fence(&mut cluster, id));
    cluster.advance(SESSION_TIMEOUT);
    assert_eq!(cluster.partition().eligible_leader_replicas, [2, 3].map(BrokerId));
    cluster
}

#[test]
fn only_a_replica_that_was_shut_down_cleanly_stays_eligible() {
    for (is_clean, leader) in [(true, Some(BrokerId(2))), (false, None)] {
        let mut cluster = with_eligible_replicas();
        let previous_broker_epoch = if is_clean { cluster.broker(2).epoch.0 } else { -1 };
        let restarted = BrokerRegistrationRequest { previous_broker_epoch, ..cluster.registration(2) };
        cluster.join(&BrokerRegistrationRequest { incarnation_id: uuid(101), ..restarted });
        assert_eq!(cluster.partition().leader, leader);
    }
}

#[test]
fn an_unregistered_broker_is_not_eligible_when_its_id_returns() {
    let mut cluster = with_eligible_replicas();
    assert_eq!(
        cluster.call::<_, UnregisterBrokerResponse<'_>>(&UnregisterBrokerRequest { broker_id: 2 }).error_code,
        0
    );
    cluster.join(&BrokerRegistrationRequest { incarnation_id: uuid(101), ..cluster.registration(2) });
    assert_eq!(cluster.partition().leader, None);
    cluster.heartbeat(3, |_| {});
    assert_eq!(cluster.partition().leader, Some(BrokerId(3)));
}

#[test]
fn a_new_controller_completes_an_interrupted_unfencing_at_the_next_heartbeat() {
    let mut before = Cluster::with_brokers(2);
    fence(&mut before, 1);
    fence(&mut before, 2);
    before.send(encoded(&before.heartbeat_request(2), BrokerHeartbeatRequest::MAX_VERSION));
    before.uncommitted[0].records.truncate(1);
    before.commit(1);
    let mut cluster = before.restart();
    assert_eq!((cluster.broker(2).fenced, cluster.partition().leader), (false, None));
    cluster.heartbeat(2, |_| {});
    assert_eq!(cluster.partition().leader, Some(BrokerId(2)));
}
