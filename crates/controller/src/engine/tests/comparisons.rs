//! Elections after a crash of all replicas, which are on the brokers 2, 3 and 4.

use milena_protocol::messages::broker_heartbeat_request::EpochStart;

use super::*;
use crate::reports::ReplicaLog;

/// A log of epoch 0 after a power loss.
fn doubtful(end_offset: i64) -> ReplicaLog {
    ReplicaLog { end_offset, epochs: vec![EpochStart::default()], ..Default::default() }
}

fn intact(end_offset: i64) -> ReplicaLog {
    ReplicaLog { is_intact: true, ..doubtful(end_offset) }
}

fn incomplete(end_offset: i64) -> ReplicaLog {
    ReplicaLog { is_incomplete: true, ..doubtful(end_offset) }
}

impl Cluster {
    /// All nodes have crashed with this ISR, and the sessions have expired.
    fn crashed(mut self, isr: &[i32]) -> Self {
        (2..=4).for_each(|id| self.join(&self.registration(id)));
        self.create_topic(&[2, 3, 4]);
        self.set_topic_config("min.insync.replicas", "1");
        self.alter_isr(isr);
        let mut cluster = self.restart();
        cluster.advance(SESSION_TIMEOUT);
        cluster
    }

    fn register_again(&mut self, id: i32) {
        self.register(&BrokerRegistrationRequest { incarnation_id: uuid(101), ..self.registration(id) }).unwrap();
    }

    /// Returns the leader, or else the awaited brokers. Without a log, the broker is still opening its logs.
    fn report(&mut self, broker_id: i32, log: Option<ReplicaLog>) -> Result<i32, Vec<i32>> {
        let leader_epoch = self.partition().leader_epoch.0;
        let request = BrokerHeartbeatRequest {
            broker_id,
            broker_epoch: self.broker(broker_id).epoch.0,
            current_metadata_offset: self.committed.high_watermark.0 - 1,
            want_fence: log.is_none(),
            logs: Some(Vec::from_iter(log.map(|log| ReplicaLog { topic_id: self.topic_id(), leader_epoch, ..log }))),
            ..Default::default()
        };
        let response: BrokerHeartbeatResponse<'_> = self.call(&request);
        let awaited = response.elections.unwrap().iter().flat_map(|it| it.awaited.to_vec()).collect();
        self.partition().leader.map(|leader| leader.0).ok_or(awaited)
    }

    fn returns(&mut self, id: i32, log: ReplicaLog) -> Result<i32, Vec<i32>> {
        self.register_again(id);
        self.report(id, Some(log))
    }
}

#[test]
fn after_a_power_loss_the_longest_log_wins_once_all_have_returned_in_any_order() {
    for order in [[2, 3, 4], [2, 4, 3], [3, 2, 4], [3, 4, 2], [4, 2, 3], [4, 3, 2]] {
        let mut cluster = Cluster::new().crashed(&[2, 3, 4]);
        let [_, second, last] = order.map(|id| cluster.returns(id, doubtful(if id == 3 { 10 } else { 5 })));
        assert_eq!((second, last), (Err(vec![order[2]]), Ok(3)), "{order:?}");
    }
}

#[test]
fn two_killed_replicas_elect_the_longer_at_once_and_a_single_one_after_a_moment() {
    let mut cluster = Cluster::new().crashed(&[2, 3, 4]);
    assert_eq!(cluster.returns(2, intact(5)), Err(vec![3, 4]));
    assert_eq!(cluster.returns(3, intact(10)), Ok(3));

    let mut cluster = Cluster::new().crashed(&[2, 3, 4]);
    cluster.returns(2, intact(5)).unwrap_err();
    cluster.advance(Duration::from_secs(2));
    assert_eq!(cluster.report(2, Some(intact(5))), Ok(2));
}

#[test]
fn a_broker_that_is_opening_its_logs_is_awaited() {
    let mut cluster = Cluster::new().crashed(&[2, 3, 4]);
    cluster.register_again(4);
    cluster.report(4, None).unwrap_err();
    cluster.returns(2, intact(5)).unwrap_err();
    assert_eq!(cluster.returns(3, intact(5)), Err(vec![4]));
    assert_eq!(cluster.report(4, Some(intact(10))), Ok(4));
}

#[test]
fn a_running_broker_that_never_reports_counts_as_absent_after_a_session() {
    for (log, outcome) in [(intact(5), Ok(2)), (doubtful(5), Err(vec![4]))] {
        let mut cluster = Cluster::new().crashed(&[2, 4]);
        let log = ReplicaLog { covered: vec![3].into(), ..log };
        cluster.register_again(2);
        cluster.register_again(4);
        for _ in 0..3 {
            cluster.report(4, None).unwrap_err();
            assert_eq!(cluster.report(2, Some(log.clone())), Err(vec![4]));
            cluster.advance(SESSION_TIMEOUT / 3);
        }
        assert_eq!(cluster.report(2, Some(log)), outcome);
    }
}

#[test]
fn a_kafka_broker_that_left_long_ago_does_not_beat_an_incomplete_leader() {
    let mut cluster = Cluster::new().crashed(&[2]);
    cluster.register_again(3);
    cluster.heartbeat(3, |_| {});
    assert_eq!(cluster.returns(2, ReplicaLog { covered: vec![3, 4].into(), ..incomplete(5) }), Ok(2));
}

#[test]
fn a_replica_from_outside_of_the_isr_wins_only_if_it_extends_the_members_log() {
    for (start_offset, leader) in [(9, 3), (10, 4)] {
        let mut cluster = Cluster::new().crashed(&[2, 3]);
        let epochs = vec![EpochStart::default(), EpochStart { epoch: 1, start_offset }];
        cluster.returns(4, ReplicaLog { epochs, ..intact(20) }).unwrap_err();
        assert_eq!(cluster.returns(2, doubtful(5)), Err(vec![3]));
        assert_eq!(cluster.returns(3, doubtful(10)), Ok(leader));
    }
}

#[test]
fn the_last_isr_survives_a_snapshot_and_a_change_of_the_controller() {
    let mut cluster = Cluster::new().crashed(&[2, 3, 4]);
    (3..=4).for_each(|id| cluster.register_again(id));
    let before = cluster.partition().clone();
    let snapshot = Vec::from_iter(cluster.committed.image.records().map(|it| it.record));
    cluster.committed.image = Image::default().apply(&snapshot).unwrap().0;
    let mut cluster = cluster.restart();
    assert_eq!((cluster.partition(), before.last_known_elr.len()), (&before, 1));
    cluster.report(3, Some(intact(10))).unwrap_err();
    assert_eq!(cluster.report(4, Some(intact(10))), Ok(3));
}

#[test]
fn a_replica_that_cannot_help_is_not_awaited() {
    let covering = || ReplicaLog { covered: vec![4].into(), ..doubtful(10) };
    for (isr, outcome) in [(&[2, 3][..], Ok(3)), (&[2, 3, 4], Err(vec![4]))] {
        let mut cluster = Cluster::new().crashed(isr);
        cluster.returns(2, doubtful(5)).unwrap_err();
        assert_eq!(cluster.returns(3, covering()), outcome);
        let _: UnregisterBrokerResponse<'_> = cluster.call(&UnregisterBrokerRequest { broker_id: 4 });
        assert_eq!(cluster.report(3, Some(covering())), Ok(3));
    }
}

#[test]
fn an_unclean_election_takes_the_best_of_the_running_replicas() {
    for is_requested in [true, false] {
        let mut cluster = Cluster::new().crashed(&[2, 3, 4]);
        cluster.returns(2, doubtful(5)).unwrap_err();
        cluster.returns(3, doubtful(10)).unwrap_err();
        if is_requested {
            let request = ElectLeadersRequest { election_type: 1, topic_partitions: None, timeout_ms: 1000 };
            let _: ElectLeadersResponse<'_> = cluster.call(&request);
        } else {
            cluster.set_topic_config("unclean.leader.election.enable", "true");
        }
        assert_eq!(cluster.report(2, Some(doubtful(5))), Ok(3));
    }
}

#[test]
fn beside_a_kafka_broker_the_last_leader_wins_unless_it_is_incomplete() {
    for (log, leader) in [(doubtful(5), 2), (incomplete(5), 3)] {
        let mut cluster = Cluster::new().crashed(&[2, 3]);
        cluster.register_again(3);
        cluster.heartbeat(3, |_| {});
        assert_eq!(cluster.returns(2, log), Ok(leader));
    }
}

#[test]
fn a_kafka_broker_from_outside_of_the_isr_does_not_win_while_a_member_may_report() {
    for directory in [20, 21] {
        let mut cluster = Cluster::new().crashed(&[2, 4]);
        (3..=4).for_each(|id| cluster.register_again(id));
        cluster.heartbeat(3, |_| {});
        let emptied = BrokerRegistrationRequest { log_dirs: vec![uuid(directory)].into(), ..cluster.registration(2) };
        cluster.register(&BrokerRegistrationRequest { incarnation_id: uuid(101), ..emptied }).unwrap();
        cluster.report(2, Some(incomplete(0))).unwrap_err();
        assert_eq!(cluster.report(4, Some(intact(10))), Ok(4));
    }
}

#[test]
fn without_elr_an_incomplete_last_member_of_the_isr_is_compared_with_the_others() {
    let mut cluster = Cluster::of_release(Some("3.9")).crashed(&[2]);
    assert_eq!(cluster.returns(2, incomplete(5)), Err(vec![3, 4]));
    cluster.returns(3, intact(10)).unwrap_err();
    assert_eq!(cluster.returns(4, intact(7)), Ok(3));
}

fn elect_uncleanly(cluster: &mut Cluster) {
    let request = ElectLeadersRequest { election_type: 1, topic_partitions: None, timeout_ms: 1000 };
    let _: ElectLeadersResponse<'_> = cluster.call(&request);
}

#[test]
fn only_an_election_without_a_possible_holder_steps_the_leader_epoch() {
    type Decide = fn(&mut Cluster);
    let cases: [(Decide, i32); 6] = [
        (elect_uncleanly, 1000),
        (|it| it.set_topic_config("unclean.leader.election.enable", "true"), 1000),
        (|it| _ = it.call::<_, UnregisterBrokerResponse<'_>>(&UnregisterBrokerRequest { broker_id: 4 }), 1000),
        (|it| it.join(&BrokerRegistrationRequest { incarnation_id: uuid(101), ..it.registration(4) }), 1000),
        (|it| _ = it.returns(4, doubtful(7)), 1),
        (|it| _ = it.report(3, Some(intact(10))), 1),
    ];
    for (case, (decide, step)) in cases.into_iter().enumerate() {
        let mut cluster = Cluster::new().crashed(&[2, 3, 4]);
        cluster.returns(2, doubtful(5)).unwrap_err();
        cluster.returns(3, doubtful(10)).unwrap_err();
        let before = cluster.partition().leader_epoch.0;
        decide(&mut cluster);
        assert_eq!(cluster.report(2, Some(doubtful(5))), Ok(3), "case {case}");
        assert_eq!(cluster.partition().leader_epoch.0, before + step, "case {case}");
    }
}

#[test]
fn an_unclean_election_passes_over_a_dead_broker_that_is_not_fenced_yet() {
    let mut cluster = Cluster::with_brokers(3).restart();
    cluster.register_again(1);
    cluster.report(1, Some(doubtful(5))).unwrap_err();
    assert!(!cluster.broker(2).fenced);
    elect_uncleanly(&mut cluster);
    assert_eq!(cluster.partition().leader, Some(BrokerId(1)));
}

/// The registration of a restarted broker, with the extensions of `report`.
fn register_with(cluster: &mut Cluster, id: i32, report: BrokerRegistrationRequest<'_>) {
    let request = BrokerRegistrationRequest {
        incarnation_id: uuid(101),
        is_rolled_back: report.is_rolled_back,
        logs_ahead: report.logs_ahead,
        next_producer_id: report.next_producer_id,
        ..cluster.registration(id)
    };
    assert_eq!(cluster.call::<_, BrokerRegistrationResponse>(&request).error_code, 0);
}

fn rolled_back() -> BrokerRegistrationRequest<'static> {
    BrokerRegistrationRequest { is_rolled_back: true, ..Default::default() }
}

#[test]
fn after_a_rollback_a_log_with_a_later_epoch_wins_only_if_it_extends_the_members_log() {
    for (start_offset, leader) in [(9, 4), (5, 3)] {
        let mut cluster = Cluster::new().crashed(&[2, 3]);
        (2..=4).for_each(|id| register_with(&mut cluster, id, rolled_back()));
        cluster.report(2, Some(doubtful(5))).unwrap_err();
        assert_eq!(cluster.report(3, Some(doubtful(9))), Err(vec![4]));
        let epochs = vec![EpochStart::default(), EpochStart { epoch: 7, start_offset }];
        assert_eq!(cluster.report(4, Some(ReplicaLog { epochs, ..doubtful(12) })), Ok(leader));
    }
}

#[test]
fn a_rollback_leaves_a_running_leader_in_place_and_steps_its_epoch_once() {
    let mut cluster = Cluster::new().crashed(&[2, 3, 4]);
    cluster.returns(2, intact(5)).unwrap_err();
    cluster.returns(3, intact(10)).unwrap();
    let before = cluster.partition().leader_epoch.0;
    (0..2).for_each(|_| register_with(&mut cluster, 4, rolled_back()));
    assert_eq!((cluster.partition().leader, cluster.partition().leader_epoch.0), (Some(BrokerId(3)), before + 1000));
}

#[test]
fn epochs_and_producer_ids_skip_those_in_use_and_are_never_exhausted() {
    for (leader_epoch, next_producer_id, expected) in
        [(0, -1, (1, 0)), (1, 5, (1001, 5)), (7000, 1 << 62, (8000, 1 << 62)), (i32::MAX, i64::MAX, (1, 0))]
    {
        let mut cluster = Cluster::new().crashed(&[2, 3, 4]);
        let topic_id = cluster.topic_id();
        let logs_ahead = vec![broker_registration_request::LogAhead { topic_id, partition: 0, leader_epoch }];
        let report = BrokerRegistrationRequest { logs_ahead, next_producer_id, ..Default::default() };
        (0..2).for_each(|_| register_with(&mut cluster, 2, report.clone()));
        assert_eq!((cluster.partition().leader_epoch.0, cluster.committed.image.next_producer_id()), expected);
    }
}

#[test]
fn after_a_rollback_a_partition_continues_a_step_above_the_steps_that_were_lost() {
    for (leader_epoch, expected) in [(7, 1001), (1000, 2000), (1002, 2002)] {
        let mut cluster = Cluster::new().crashed(&[2, 3, 4]);
        register_with(&mut cluster, 2, rolled_back());
        let topic_id = cluster.topic_id();
        let logs_ahead = vec![broker_registration_request::LogAhead { topic_id, partition: 0, leader_epoch }];
        let report = BrokerRegistrationRequest { logs_ahead, ..rolled_back() };
        (0..2).for_each(|_| register_with(&mut cluster, 2, report.clone()));
        assert_eq!(cluster.partition().leader_epoch.0, expected);
    }
}

#[test]
fn a_last_leader_that_may_be_cut_off_is_not_replaced_during_its_lease() {
    let mut cluster = Cluster::new();
    (2..=4).for_each(|id| cluster.join(&cluster.registration(id)));
    cluster.create_topic(&[2, 3, 4]);
    let mut cluster = cluster.restart();
    for id in [3, 4] {
        cluster.step(Event::BrokerReplaced(BrokerId(id), cluster.broker(id).epoch, Vec::new()));
    }
    cluster.returns(3, intact(5)).unwrap_err();
    cluster.returns(4, intact(5)).unwrap_err();

    let leaders = [(); 3].map(|()| {
        cluster.advance(Duration::from_millis(500));
        cluster.report(3, Some(intact(5))).ok()
    });
    assert_eq!(leaders, [None, None, Some(3)]);
}
