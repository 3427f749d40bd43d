//! Broker 2 refuses connections, and may be alive. Broker 1 shares the controller's process.

use milena_metadata::OFFSETS_TOPIC;
use milena_protocol::messages::broker_heartbeat_request::PeerReport;

use super::*;

const SECOND: Duration = Duration::from_secs(1);
const MILLISECOND: Duration = Duration::from_millis(1);

impl Cluster {
    pub(super) fn refuse(&mut self, id: i32) {
        self.step(Event::BrokerRefused(BrokerId(id), self.broker(id).epoch));
    }

    fn is_fenced_at_refusal(&mut self) -> bool {
        self.refuse(2);
        self.advance(Duration::ZERO);
        self.broker(2).fenced
    }

    fn elect_new_controller(&mut self) {
        self.step(Event::LeadershipLost);
        self.step(Event::LeadershipGained);
    }

    /// Broker 2 leads `a` and the group coordinator, and has just fetched the metadata log.
    fn coordinated_by_2() -> Self {
        let mut cluster = Self::led_by_2();
        cluster.create_named(OFFSETS_TOPIC, &[2, 3, 1]);
        for _ in 0..4 {
            cluster.advance(SECOND / 2);
            cluster.step(Event::Fetched(BrokerId(2)));
        }
        cluster
    }

    /// The leaders of `a` and of the group coordinator, and whether broker 2 is fenced.
    fn leaders(&self) -> (i32, i32, bool) {
        let offsets = self.committed.image.topics().get(OFFSETS_TOPIC).unwrap().partition(0).unwrap();
        (BrokerId::to_wire(self.partition().leader), BrokerId::to_wire(offsets.leader), self.broker(2).fenced)
    }
}

#[test]
fn a_refusal_fences_only_a_broker_that_has_called_itself_replaceable() {
    assert!(Cluster::led_by_2().is_fenced_at_refusal());

    let mut exempt = Cluster::led_by_2();
    exempt.report_peer(2, PeerReport::default(), |it| it.is_replaceable = false);
    assert!(!exempt.is_fenced_at_refusal());
    exempt.advance(SESSION_TIMEOUT);
    assert!(exempt.broker(2).fenced);

    // These brokers send Kafka's heartbeats.
    assert!(!Cluster::with_brokers(3).is_fenced_at_refusal());
}

#[test]
fn only_writes_keep_a_dead_broker_from_being_fenced() {
    // What the broker has said, whether the controller knows that only from a peer, and whether a refusal fences it.
    let rows = [
        (false, true, false, true),
        (false, true, true, true),
        (false, false, false, false),
        (false, false, true, false),
        // An earlier release sets only the first field.
        (true, false, false, true),
        (true, false, true, true),
    ];
    for row @ (is_replaceable, is_replaceable_if_dead, is_from_peer, is_fenced) in rows {
        let mut cluster = Cluster::led_by_2();
        if is_from_peer {
            cluster.elect_new_controller();
            let finding = PeerReport { is_replaceable_if_dead, ..Default::default() };
            cluster.report_peer(1, finding, |it| it.peers.as_mut().unwrap()[0].is_replaceable = is_replaceable);
        } else {
            cluster.report_peer(2, PeerReport::default(), |it| {
                it.is_replaceable = is_replaceable;
                it.is_replaceable_if_dead = is_replaceable_if_dead;
            });
        }
        assert_eq!(cluster.is_fenced_at_refusal(), is_fenced, "{row:?}");
    }
}

#[test]
fn one_peer_that_knows_of_writes_keeps_a_dead_broker_from_being_fenced() {
    let mut cluster = Cluster::led_by_2();
    cluster.elect_new_controller();
    for (id, is_replaceable_if_dead) in [(1, true), (3, false)] {
        let finding = PeerReport { is_replaceable_if_dead, ..Default::default() };
        cluster.report_peer(id, finding, |it| it.peers.as_mut().unwrap()[0].is_replaceable = false);
    }
    assert!(!cluster.is_fenced_at_refusal());
}

#[test]
fn a_broker_that_was_needed_while_it_hung_is_fenced_as_soon_as_it_dies() {
    let mut cluster = Cluster::of_three();
    cluster.create_topic(&[2, 3]);
    cluster.set_topic_config("min.insync.replicas", "2");
    assert_eq!(cluster.steps_to_fence(|cluster, _| cluster.witness(3)), None);
    assert!(cluster.is_fenced_at_refusal());
}

#[test]
fn a_new_controller_waits_for_the_word_of_a_peer() {
    for is_replaceable in [true, false] {
        let mut cluster = Cluster::led_by_2();
        cluster.elect_new_controller();
        assert!(!cluster.is_fenced_at_refusal());

        cluster
            .report_peer(1, PeerReport::default(), |it| it.peers.as_mut().unwrap()[0].is_replaceable = is_replaceable);
        cluster.advance(Duration::ZERO);
        assert_eq!(cluster.broker(2).fenced, is_replaceable);
    }
}

#[test]
fn a_heartbeat_outdates_a_refusal() {
    let mut cluster = Cluster::led_by_2();
    cluster.elect_new_controller();
    assert!(!cluster.is_fenced_at_refusal());

    cluster.report_peer(2, PeerReport::default(), |_| {});
    cluster.advance(Duration::ZERO);
    assert!(!cluster.broker(2).fenced);
}

#[test]
fn two_brokers_need_leases_and_one_is_never_replaced() {
    let mut cluster = Cluster::new();
    cluster.join(&cluster.registration(2));
    assert!(!cluster.report_peer(2, PeerReport::default(), |_| {}).failover.unwrap().fences_early);
    assert!(!cluster.is_fenced_at_refusal());

    cluster.join(&cluster.registration(1));
    assert!(cluster.report_peer(2, PeerReport::default(), |_| {}).failover.unwrap().fences_early);
    assert!(cluster.is_fenced_at_refusal());
}

#[test]
fn data_moves_at_once_and_a_coordinator_when_the_lease_has_run_out() {
    let mut cluster = Cluster::coordinated_by_2();
    cluster.advance(SECOND / 2);
    cluster.refuse(2);
    cluster.advance(Duration::ZERO);
    assert_eq!(cluster.leaders(), (3, 2, false));

    // The broker is back, but gets no new lease.
    cluster.step(Event::Fetched(BrokerId(2)));
    let response = cluster.report_peer(2, PeerReport::default(), |it| it.wants_barrier = true);
    assert_eq!(ErrorCode(response.error_code), ErrorCode::REQUEST_TIMED_OUT);

    cluster.advance(SECOND * 3 / 2 - MILLISECOND);
    assert_eq!(cluster.leaders(), (3, 2, false));
    let before = cluster.heartbeat_request(2).current_metadata_offset;
    cluster.advance(MILLISECOND);
    assert_eq!(cluster.leaders(), (3, 3, true));

    assert!(cluster.report_peer(2, PeerReport::default(), |it| it.current_metadata_offset = before).is_fenced);
    assert!(!cluster.report_peer(2, PeerReport::default(), |_| {}).is_fenced);
}

#[test]
fn a_leader_of_kafka_gets_a_new_epoch_if_its_follower_leaves_before_the_fencing() {
    for (is_kafka, has_coordinator, new_epochs) in [(true, true, 1), (true, false, 0), (false, true, 0)] {
        let mut cluster = Cluster::of_three();
        cluster.join(&if is_kafka { cluster.kafka_registration(4) } else { cluster.registration(4) });
        cluster.create_topic(&[4, 2, 3]);
        if has_coordinator {
            cluster.create_named(OFFSETS_TOPIC, &[2, 3, 1]);
        }
        let before = cluster.partition().leader_epoch.0;

        cluster.refuse(2);
        cluster.advance(Duration::ZERO);

        assert_eq!(cluster.broker(2).fenced, !has_coordinator);
        assert_eq!(cluster.partition().isr[..], [BrokerId(4), BrokerId(3)]);
        assert_eq!(cluster.partition().leader_epoch.0, before + new_epochs, "{is_kafka} {has_coordinator}");
    }
}

#[test]
fn a_new_controller_outwaits_the_leases_of_its_predecessor() {
    let mut cluster = Cluster::coordinated_by_2();
    cluster.step(Event::LeadershipLost);
    cluster.step(Event::LeaderHeard(BrokerId(2)));
    cluster.now += SECOND;
    cluster.step(Event::LeadershipGained);
    cluster.report_peer(1, PeerReport::default(), |_| {});
    cluster.refuse(2);
    cluster.advance(Duration::ZERO);

    cluster.advance(SECOND * 3 / 2 - MILLISECOND);
    assert_eq!(cluster.leaders(), (3, 2, false));
    cluster.advance(MILLISECOND);
    assert_eq!(cluster.leaders(), (3, 3, true));
}

#[test]
fn a_new_process_ends_the_wait_only_for_its_own_predecessor() {
    for (restarted, leaders) in [(2, (3, 3, true)), (3, (1, 2, false))] {
        let mut cluster = Cluster::coordinated_by_2();
        cluster.refuse(2);
        cluster.advance(Duration::ZERO);

        cluster.step(Event::BrokerReplaced(BrokerId(restarted), cluster.broker(restarted).epoch, Vec::new()));
        cluster.advance(Duration::ZERO);
        assert_eq!(cluster.leaders(), leaders);
    }
}

#[test]
fn after_a_refusal_an_unclean_election_waits_for_the_session() {
    let mut cluster = Cluster::led_by_2();
    cluster.set_topic_config("unclean.leader.election.enable", "true");
    cluster.set_topic_config("min.insync.replicas", "1");
    assert_eq!(cluster.alter_isr(&[2]).error_code, 0);
    assert!(cluster.is_fenced_at_refusal());

    cluster.advance(SESSION_TIMEOUT - MILLISECOND);
    for id in [1, 3] {
        cluster.heartbeat(id, |_| {});
    }
    assert_eq!(cluster.partition().leader, None);
    cluster.advance(MILLISECOND);
    assert_eq!(cluster.partition().leader, Some(BrokerId(3)));
}

#[test]
fn a_broker_that_waits_for_its_lease_wins_no_election() {
    for election_type in [0, 1] {
        let mut cluster = Cluster::coordinated_by_2();
        assert_eq!(cluster.alter_isr(&[2]).error_code, 0);
        assert!(!cluster.is_fenced_at_refusal());

        let request = ElectLeadersRequest { election_type, topic_partitions: None, timeout_ms: 1000 };
        let _: ElectLeadersResponse<'_> = cluster.call(&request);
        let (leader, coordinator, _) = cluster.leaders();
        assert_eq!((leader == 2, coordinator), (false, 2), "election type {election_type}");
    }
}

#[test]
fn a_refusal_takes_an_isr_below_its_minimum_only_if_the_broker_leads() {
    for (replicas, is_fenced) in [(&[3, 2][..], false), (&[2, 3], true), (&[3, 2, 1], true)] {
        let mut cluster = Cluster::of_three();
        cluster.create_topic(replicas);
        cluster.set_topic_config("min.insync.replicas", "2");
        assert_eq!(cluster.is_fenced_at_refusal(), is_fenced, "{replicas:?}");
    }
}

#[test]
fn a_broker_that_waits_for_its_lease_is_fenced_before_the_next_that_refuses() {
    let mut cluster = Cluster::coordinated_by_2();
    cluster.report_peer(3, PeerReport::default(), |_| {});
    for id in [2, 3] {
        cluster.refuse(id);
        cluster.advance(Duration::ZERO);
    }
    assert_eq!(cluster.leaders(), (3, 2, false));

    cluster.advance(2 * SECOND);
    assert!(cluster.broker(2).fenced);
    assert_eq!(cluster.partition().leader, Some(BrokerId(1)));
}
