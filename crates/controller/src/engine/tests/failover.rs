//! Broker 2 leads a partition on the brokers 1 to 3, and becomes silent or slow. Broker 1 shares the controller's process.

use milena_protocol::messages::broker_heartbeat_request::{Handover, PeerReport};

use super::reassignments::reassign;
use super::*;

const STEP: Duration = Duration::from_millis(250);

impl Cluster {
    pub(super) fn of_three() -> Self {
        let mut cluster = Self::new();
        (1..=3).for_each(|id| cluster.join(&cluster.registration(id)));
        // It calls itself replaceable.
        cluster.report_peer(2, PeerReport::default(), |_| {});
        cluster
    }

    pub(super) fn led_by_2() -> Self {
        let mut cluster = Self::of_three();
        cluster.create_topic(&[2, 3, 1]);
        cluster
    }

    /// A heartbeat with a finding on broker 2, unless that sends it.
    pub(super) fn report_peer(
        &mut self,
        id: i32,
        finding: PeerReport,
        edit: impl FnOnce(&mut BrokerHeartbeatRequest<'_>),
    ) -> BrokerHeartbeatResponse<'static> {
        let BrokerHeartbeatRequest { broker_epoch, current_metadata_offset, .. } = self.heartbeat_request(id);
        let finding =
            PeerReport { broker_id: 2, broker_epoch: self.broker(2).epoch.0, is_replaceable: true, ..finding };
        let peers = Some(Vec::from_iter((id != 2).then_some(finding)));
        let mut request = BrokerHeartbeatRequest {
            broker_id: id,
            broker_epoch,
            current_metadata_offset,
            peers,
            is_replaceable: true,
            ..Default::default()
        };
        edit(&mut request);
        self.call(&request)
    }

    pub(super) fn witness(&mut self, id: i32) {
        self.report_peer(id, PeerReport { is_silent: true, ..Default::default() }, |_| {});
    }

    /// The step, within 4 s, at which broker 2 is fenced.
    pub(super) fn steps_to_fence(&mut self, each: impl Fn(&mut Self, u32)) -> Option<u32> {
        (1..=16).find(|step| {
            self.now += STEP;
            each(self, *step);
            self.step(Event::Tick);
            self.advance(Duration::ZERO);
            self.broker(2).fenced
        })
    }
}

#[test]
fn an_early_fencing_needs_two_seconds_of_silence_and_a_recent_witness_on_another_node() {
    let steps = |each: fn(&mut Cluster, u32)| Cluster::led_by_2().steps_to_fence(each);
    assert_eq!(steps(|cluster, _| cluster.witness(3)), Some(8));
    assert_eq!(steps(|cluster, _| cluster.witness(1)), None);
    assert_eq!(steps(|cluster, _| _ = cluster.report_peer(3, PeerReport::default(), |_| {})), None);
    assert_eq!(steps(|cluster, step| cluster.witness(if step == 4 { 3 } else { 1 })), Some(8));
    assert_eq!(steps(|cluster, step| cluster.witness(if step == 3 { 3 } else { 1 })), None);
    let fetches = |cluster: &mut Cluster, _| {
        cluster.step(Event::Fetched(BrokerId(2)));
        cluster.witness(3);
    };
    assert_eq!(steps(fetches), None);
}

#[test]
fn a_pause_of_the_controller_is_no_silence() {
    let mut cluster = Cluster::led_by_2();
    cluster.now += Duration::from_secs(4);
    assert_eq!(cluster.steps_to_fence(|cluster, _| cluster.witness(3)), Some(7));
}

#[test]
fn a_new_controller_counts_the_silence_from_before_its_election() {
    for (predecessor, steps) in [(2, 1), (9, 4)] {
        let mut cluster = Cluster::led_by_2();
        cluster.step(Event::LeadershipLost);
        cluster.step(Event::LeaderHeard(BrokerId(predecessor)));
        cluster.now += Duration::from_secs(2);
        cluster.step(Event::LeadershipGained);
        assert_eq!(cluster.steps_to_fence(|cluster, _| cluster.witness(3)), Some(steps));
    }
}

#[test]
fn a_broker_returns_from_an_early_fencing_only_once_it_has_read_it() {
    let mut cluster = Cluster::led_by_2();
    let before = cluster.heartbeat_request(2).current_metadata_offset;
    cluster.steps_to_fence(|cluster, _| cluster.witness(3)).unwrap();
    assert!(cluster.report_peer(2, PeerReport::default(), |it| it.current_metadata_offset = before).is_fenced);
    let returned = |it: &mut BrokerHeartbeatRequest<'_>| {
        it.is_replaceable = false;
        it.is_replaceable_if_dead = true;
    };
    assert!(!cluster.report_peer(2, PeerReport::default(), returned).is_fenced);
    assert_eq!(cluster.steps_to_fence(|cluster, _| cluster.witness(3)), None);
}

#[test]
fn only_brokers_that_probe_are_probed_and_awaited() {
    let mut cluster = Cluster::led_by_2();
    assert_eq!(cluster.report_peer(1, PeerReport::default(), |it| it.peers = None).failover, None);
    cluster.report_peer(3, PeerReport::default(), |it| it.peers = Some(Vec::new()));
    for is_unreached in [true, false] {
        let state = cluster.report_peer(2, PeerReport::default(), |_| {}).failover.unwrap();
        assert_eq!(Vec::from_iter(state.probed.iter().map(|it| it.broker_id)), [3]);
        assert_eq!(state.is_unreached, is_unreached);
        cluster.report_peer(3, PeerReport::default(), |_| {});
    }
}

#[test]
fn a_broker_hands_over_once_two_peers_agree_that_it_is_slow_and_it_knows() {
    for (findings, knows, min_isr, leader) in [
        (&[true, true][..], true, "2", 3),
        (&[true, true], false, "2", 2),
        (&[true, true], true, "3", 2),
        (&[true, false], true, "2", 2),
        (&[true], true, "2", 2),
    ] {
        let mut cluster = Cluster::led_by_2();
        cluster.set_topic_config("min.insync.replicas", min_isr);
        for (id, &is_slow) in [3, 1].into_iter().zip(findings) {
            cluster.report_peer(id, PeerReport { is_slow, ..Default::default() }, |_| {});
        }
        cluster.report_peer(2, PeerReport::default(), |it| it.gives_up_leaderships = knows);
        assert_eq!(cluster.partition().leader, Some(BrokerId(leader)), "{findings:?}, {knows}, {min_isr}");
    }
}

#[test]
fn a_preferred_election_skips_a_slow_broker_unless_it_is_exempt() {
    for (is_replaceable, leader) in [(true, 3), (false, 2)] {
        let mut cluster = Cluster::led_by_2();
        // After a handover it is still in the ISR.
        let handover = Handover { topic_id: cluster.topic_id(), successor: 3, ..Default::default() };
        reassign(&mut cluster, &[Some(&[3, 2, 1])]);
        cluster.report_peer(2, PeerReport::default(), |it| it.handovers = vec![handover]);
        reassign(&mut cluster, &[Some(&[2, 3, 1])]);
        assert_eq!(cluster.partition().leader, Some(BrokerId(3)));
        for id in [3, 1] {
            cluster.report_peer(id, PeerReport { is_slow: true, ..Default::default() }, |_| {});
        }
        cluster.report_peer(2, PeerReport::default(), |it| it.is_replaceable = is_replaceable);

        let request = ElectLeadersRequest { election_type: 0, topic_partitions: None, timeout_ms: 1000 };
        let _: ElectLeadersResponse<'_> = cluster.call(&request);
        assert_eq!(cluster.partition().leader, Some(BrokerId(leader)), "{is_replaceable}");
    }
}

#[test]
fn a_new_controller_calls_no_broker_reached_before_it_has_heard_the_others() {
    let mut cluster = Cluster::led_by_2();
    cluster.step(Event::LeadershipLost);
    cluster.step(Event::LeadershipGained);
    assert!(cluster.report_peer(2, PeerReport::default(), |_| {}).failover.unwrap().is_unreached);
}

#[test]
fn one_peer_that_knows_of_an_exemption_keeps_a_broker_from_being_fenced() {
    let mut cluster = Cluster::led_by_2();
    cluster.step(Event::LeadershipLost);
    cluster.step(Event::LeadershipGained);
    cluster.report_peer(1, PeerReport::default(), |it| it.peers.as_mut().unwrap()[0].is_replaceable = false);
    assert_eq!(cluster.steps_to_fence(|cluster, _| cluster.witness(3)), None);
    cluster.report_peer(1, PeerReport::default(), |_| {});
    assert_eq!(cluster.steps_to_fence(|cluster, _| cluster.witness(3)), Some(1));
}

#[test]
fn each_barrier_is_a_new_record() {
    let mut cluster = Cluster::led_by_2();
    let last = cluster.heartbeat_request(2).current_metadata_offset;
    let offsets = [true, false, true]
        .map(|wanted| cluster.report_peer(2, PeerReport::default(), |it| it.wants_barrier = wanted).barrier_offset);
    assert_eq!(offsets, [last + 1, last + 1, last + 2]);
}

#[test]
fn only_the_current_leader_can_name_a_successor_and_only_one_in_the_isr() {
    for (sender, leader_epoch, successor, leader) in [(2, 0, 1, 1), (3, 0, 1, 2), (2, 1, 1, 2), (2, 0, 4, 2)] {
        let mut cluster = Cluster::led_by_2();
        cluster.join(&cluster.registration(4));
        reassign(&mut cluster, &[Some(&[1, 2, 3])]);
        let handover = Handover { topic_id: cluster.topic_id(), partition: 0, leader_epoch, successor };
        cluster.report_peer(sender, PeerReport::default(), |it| it.handovers = vec![handover; 2]);
        assert_eq!((cluster.partition().leader, cluster.partition().isr.len()), (Some(BrokerId(leader)), 3));
    }
}

#[test]
fn a_return_in_flight_does_not_undo_a_reassignment_that_prefers_the_interim_leader() {
    let mut cluster = Cluster::led_by_2();
    reassign(&mut cluster, &[Some(&[1, 2, 3])]);
    let leader_epoch = cluster.partition().leader_epoch.0;
    let handover = Handover { topic_id: cluster.topic_id(), partition: 0, leader_epoch, successor: 1 };

    reassign(&mut cluster, &[Some(&[2, 1, 3])]);
    cluster.report_peer(2, PeerReport::default(), |it| it.handovers = vec![handover]);
    assert_eq!(cluster.partition().leader, Some(BrokerId(2)));
}

#[test]
fn a_broker_must_also_read_its_fencing_after_its_session_and_under_a_new_controller() {
    for has_new_controller in [false, true] {
        let mut cluster = Cluster::led_by_2();
        let before = cluster.heartbeat_request(2).current_metadata_offset;
        cluster.steps_to_fence(|cluster, _| cluster.witness(3)).unwrap();
        if has_new_controller {
            cluster.step(Event::LeadershipLost);
            cluster.step(Event::LeadershipGained);
        } else {
            cluster.advance(Duration::from_secs(8));
        }

        assert!(cluster.report_peer(2, PeerReport::default(), |it| it.current_metadata_offset = before).is_fenced);
        assert!(!cluster.report_peer(2, PeerReport::default(), |_| {}).is_fenced);
    }
}

#[test]
fn a_fencing_takes_an_isr_below_its_minimum_only_if_another_partition_becomes_writable() {
    // The replicas and `min.insync.replicas` of each topic.
    type Topic = (&'static [i32], &'static str);
    let rows: [(&[Topic], bool); 8] = [
        (&[(&[3, 2], "2")], false),
        (&[(&[2, 3], "2")], false),
        (&[(&[2], "1")], false),
        (&[(&[3, 2, 1], "2")], true),
        (&[(&[3, 2], "2"), (&[3, 2, 1], "2")], false),
        (&[(&[3, 2], "2"), (&[2, 3, 1], "3")], false),
        (&[(&[3, 2], "2"), (&[2, 3, 1], "2")], true),
        (&[(&[3, 2], "1"), (&[2, 3, 1], "2")], false),
    ];
    for (topics, is_fenced) in rows {
        let mut cluster = Cluster::of_three();
        for (name, (replicas, min_isr)) in ["a", "b"].into_iter().zip(topics) {
            cluster.create_named(name, replicas);
            let config = set_config(ConfigResourceType::TOPIC, name, "min.insync.replicas", min_isr);
            let _: IncrementalAlterConfigsResponse<'_> = cluster.call(&config);
        }
        assert_eq!(cluster.steps_to_fence(|cluster, _| cluster.witness(3)).is_some(), is_fenced, "{topics:?}");
    }
}
