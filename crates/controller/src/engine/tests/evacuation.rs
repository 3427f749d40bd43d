//! Brokers with more replicas than one step has records are lost. Broker 1 shares the controller's process.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::*;

const PARTITIONS: i32 = 600;

impl Cluster {
    /// Five brokers, and the topic `many` with three replicas of each partition.
    fn with_many_partitions() -> Self {
        let mut cluster = Self::with_brokers(5);
        cluster.create_many();
        cluster
    }

    fn create_many(&mut self) {
        let mut request = create_request("many", PARTITIONS);
        request.topics[0].replication_factor = 3;
        let response: CreateTopicsResponse<'_> = self.call(&request);
        assert_eq!(response.topics[0].error_code, 0);
        self.take_written();
    }

    fn many(&self) -> Vec<Arc<Partition>> {
        let topic = self.committed.image.topics().get("many").unwrap();
        Vec::from_iter((0..PARTITIONS).map(|index| topic.partition(index).unwrap().clone()))
    }

    fn count(&self, is_counted: impl Fn(&Partition) -> bool) -> usize {
        self.many().iter().filter(|it| is_counted(it)).count()
    }

    /// A broker that is not exempt refuses connections.
    fn exit(&mut self, id: i32) {
        self.report_peer(id, Default::default(), |_| {});
        self.refuse(id);
        self.step(Event::Tick);
    }

    fn tick_once(&mut self) {
        self.step(Event::Tick);
        self.commit(self.uncommitted.len());
    }

    /// Checks that these brokers are fenced, and that each partition has exactly the others in its ISR, and one as leader.
    fn check_without(&self, lost: &[i32]) {
        assert!((1..=5).all(|id| self.broker(id).fenced == lost.contains(&id)));
        for partition in self.many() {
            let left = Vec::from_iter(partition.replicas.iter().copied().filter(|id| !lost.contains(&id.0)));
            assert_eq!(partition.isr[..], left);
            assert!(left.contains(&partition.leader.unwrap()));
        }
    }
}

#[test]
fn all_leaders_move_before_any_other_isr_shrinks() {
    let mut cluster = Cluster::with_many_partitions();
    let leads = |it: &Partition| it.leader == Some(BrokerId(2));
    let follows = |it: &Partition| it.isr.contains(&BrokerId(2)) && !leads(it);
    let followed = cluster.count(follows);

    cluster.exit(2);
    while cluster.count(leads) > 0 {
        cluster.tick_once();
        assert_eq!(cluster.count(follows), followed);
    }

    cluster.advance(Duration::ZERO);
    cluster.check_without(&[2]);
    assert!(cluster.take_written().iter().all(|append| append.len() <= 100));
}

#[test]
fn brokers_that_time_out_together_are_all_fenced() {
    let mut cluster = Cluster::with_many_partitions();
    let before = cluster.many();
    cluster.advance(SESSION_TIMEOUT / 2);
    for id in [1, 4, 5] {
        cluster.heartbeat(id, |_| {});
    }

    cluster.advance(SESSION_TIMEOUT / 2);

    cluster.check_without(&[2, 3]);
    let lost = |it: &Partition| it.replicas.iter().filter(|id| [2, 3].contains(&id.0)).count();
    for (before, after) in before.iter().zip(cluster.many()).filter(|(before, _)| lost(before) == 1) {
        assert_eq!(after.partition_epoch.0, before.partition_epoch.0 + 1);
    }
}

#[test]
fn only_the_leaders_of_kafka_get_a_new_epoch_when_an_isr_shrinks() {
    let mut cluster = Cluster::with_brokers(4);
    cluster.join(&cluster.kafka_registration(5));
    cluster.create_many();
    let before = cluster.many();

    cluster.exit(2);
    cluster.advance(Duration::ZERO);

    cluster.check_without(&[2]);
    let leaders_of_new_epochs = before.iter().zip(cluster.many()).filter_map(|(before, after)| {
        let is_expected = before.isr.contains(&BrokerId(2)) && before.leader == Some(BrokerId(5));
        assert!(!is_expected || after.leader_epoch > before.leader_epoch);
        (after.leader_epoch > before.leader_epoch).then(|| BrokerId::to_wire(before.leader))
    });
    assert_eq!(BTreeSet::from_iter(leaders_of_new_epochs), BTreeSet::from([2, 5]));
}

#[test]
fn a_broker_that_has_lost_leaderships_gets_no_lease_until_it_is_fenced() {
    let mut cluster = Cluster::with_many_partitions();
    cluster.exit(2);
    cluster.tick_once();

    assert_eq!(ErrorCode(cluster.heartbeat(2, |_| {}).error_code), ErrorCode::REQUEST_TIMED_OUT);
    assert_eq!(cluster.heartbeat(3, |_| {}).error_code, 0);
    cluster.advance(Duration::ZERO);
    cluster.check_without(&[2]);
}

#[test]
fn a_second_loss_or_a_deletion_during_an_evacuation_is_handled() {
    let mut cluster = Cluster::with_many_partitions();
    cluster.exit(2);
    cluster.tick_once();

    cluster.exit(3);
    let deletion = DeleteTopicsRequest { topic_names: vec!["a".into()], timeout_ms: 1000, ..Default::default() };
    let response: DeleteTopicsResponse<'_> = cluster.call_at(&deletion, 5);
    assert_eq!(response.responses[0].error_code, 0);

    cluster.advance(Duration::ZERO);
    cluster.check_without(&[2, 3]);
}

#[test]
fn a_lost_broker_is_not_left_as_the_last_member_of_an_isr() {
    let mut cluster = Cluster::with_many_partitions();
    let mut request = create_request("pair", -1);
    request.topics[0].assignments =
        vec![CreatableReplicaAssignment { partition_index: 0, broker_ids: vec![3, 2].into() }];
    assert_eq!(cluster.call::<_, CreateTopicsResponse<'_>>(&request).topics[0].error_code, 0);

    cluster.exit(2);
    let shutdown = cluster.heartbeat(3, |request| request.want_shut_down = true);
    assert_eq!(ErrorCode(shutdown.error_code), ErrorCode::REQUEST_TIMED_OUT);
    cluster.exit(3);
    cluster.advance(Duration::ZERO);

    let pair = cluster.committed.image.topics().get("pair").unwrap().partition(0).unwrap();
    assert!(pair.was_in_sync(BrokerId(3)) && !pair.was_in_sync(BrokerId(2)), "{pair:?}");
}
