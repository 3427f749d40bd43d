//! Writes with acks=0 and acks=1 survive the faults that they survive on Kafka.

use super::*;

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_silent_leader_keeps_its_partitions_from_its_first_acks_1_write_on() {
    for silence in [Silence::Suspended, Silence::CutOff] {
        for position in [1, 2] {
            on_three("", |cluster| {
                let brokers = cluster.brokers::<3>();
                let leader = brokers[position];
                cluster.create("t", &[leader, brokers[0], brokers[3 - position]]);
                let start = Instant::now();
                let writes = cluster.write("t", Acks::Leader);
                assert!(start.elapsed() < SECOND / 4, "the first write took {:?}", start.elapsed());

                cluster.silence(leader, silence);
                let pause = writes.longest_pause(cluster.sim, 6 * SECOND);
                let count = writes.count();
                cluster.heal(leader);

                cluster.watcher.check_no_false_alarm(start, None);
                cluster.check_stored_once(leader, "t", count);
                assert!(matches!(silence, Silence::Suspended) || pause < SECOND / 5, "{pause:?}");
            });
        }
    }
}

#[test]
fn a_leader_that_refuses_the_other_nodes_keeps_its_acks_1_writes() {
    for (brokers, controllers, is_controller) in [(3, 3, false), (3, 3, true), (2, 1, false)] {
        let topology = Topology::new(3, brokers, controllers, Quorum::Static);
        on(
            topology,
            |_| String::new(),
            |cluster| {
                let mut replicas = topology.brokers.to_vec();
                replicas.sort_by_key(|node| (*node == active_controller(cluster.sim)) != is_controller);
                cluster.create("t", &replicas);
                let start = Instant::now();
                let writes = cluster.write("t", Acks::Leader);

                cluster.disturb(replicas[0], LinkFault::Reject);
                let pause = writes.longest_pause(cluster.sim, 4 * SECOND);
                let count = writes.count();
                cluster.heal(replicas[0]);

                cluster.check_stored_once(replicas[0], "t", count);
                cluster.watcher.check_no_false_alarm(start, None);
                assert!(pause < SECOND / 5, "{pause:?}");
            },
        );
    }
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_leader_that_has_returned_and_then_refuses_the_other_nodes_keeps_its_acks_1_writes() {
    for position in [0, 1] {
        on_three("", |cluster| {
            let mut replicas = cluster.brokers::<3>();
            replicas.swap(0, position);
            let [leader, observer, _] = replicas;
            cluster.create("t", &replicas);
            cluster.silence(leader, Silence::Suspended);
            cluster.time_until(observer, "t", |state| state.leader != id(leader));
            cluster.heal(leader);
            cluster.time_until(observer, "t", |state| state.leader == id(leader));
            cluster.sim.run_for(5 * SECOND);

            let start = Instant::now();
            let writes = cluster.write("t", Acks::Leader);
            cluster.disturb(leader, LinkFault::Reject);
            cluster.sim.run_for(4 * SECOND);
            let count = writes.count();
            cluster.heal(leader);

            cluster.check_stored_once(leader, "t", count);
            cluster.watcher.check_no_false_alarm(start, None);
        });
    }
}

#[test]
fn a_paused_leader_appends_the_acks_0_writes_in_its_sockets_and_keeps_even_a_single_replica() {
    for replicas in [3, 1] {
        on_three("", |cluster| {
            let brokers @ [leader, ..] = cluster.brokers::<3>();
            cluster.create("t", &brokers[..replicas]);
            let writes = cluster.write("t", Acks::None);
            cluster.sim.run_for(SECOND);

            let start = Instant::now();
            cluster.silence(leader, Silence::Suspended);
            cluster.sim.run_for(5 * SECOND);
            let count = writes.count();
            cluster.heal(leader);
            cluster.check_stored_once(leader, "t", count);
            cluster.watcher.check_no_false_alarm(start, None);
        });
    }
}

#[test]
fn a_leader_that_its_followers_cannot_reach_keeps_its_acks_1_writes() {
    on_three("", |cluster| {
        let brokers @ [leader, ..] = cluster.brokers::<3>();
        cluster.create("t", &brokers);
        let writes = cluster.write("t", Acks::Leader);

        for follower in &brokers[1..] {
            cluster.sim.disturb_port(follower, leader, PORT, LinkFault::Hold);
        }
        cluster.sim.run_for(12 * SECOND);
        let count = writes.count();
        cluster.heal(leader);
        cluster.check_stored_once(leader, "t", count);
    });
}

#[test]
fn a_leader_that_is_cut_off_takes_no_first_acks_1_write_unless_it_is_the_only_replica() {
    for position in [1, 2] {
        on_three("", |cluster| {
            let brokers = cluster.brokers::<3>();
            let leader = brokers[position];
            cluster.create("t", &[leader, brokers[0], brokers[3 - position]]);
            cluster.create("alone", &[leader]);
            let alone = cluster.write("alone", Acks::Leader);

            cluster.silence(leader, Silence::CutOff);
            let writes = cluster.start_writing("t", Acks::Leader);
            assert!(alone.longest_pause(cluster.sim, 5 * SECOND) < SECOND / 5);
            assert_eq!(cluster.files(leader, "t", ".log"), "");

            cluster.heal(leader);
            cluster.sim.run_until("the successor takes writes", |_| writes.count() > 0);
            cluster.check_stored_once(brokers[0], "t", writes.count());
        });
    }
}

#[test]
fn without_a_controller_the_first_write_waits_for_a_session_unless_no_broker_can_be_replaced() {
    let off = "milena.fast.failover.enable=false";
    for (brokers, properties, limit) in [(3, off, SECOND / 4), (2, "", 10 * SECOND), (3, "", 10 * SECOND)] {
        let topology = Topology::new(brokers + 1, brokers, 1, Quorum::Static);
        on(
            topology,
            |_| properties.to_owned(),
            |cluster| {
                cluster.create("t", topology.brokers);
                cluster.silence(active_controller(cluster.sim), Silence::PowerLoss);
                cluster.silence(topology.brokers[1], Silence::CutOff);

                let writes = cluster.start_writing("t", Acks::Leader);
                assert!(cluster.sim.run_at_most(limit, |_| writes.count() > 0));
                assert!(writes.longest_pause(cluster.sim, 4 * SECOND) < SECOND / 5);
            },
        );
    }
}

#[test]
fn a_leader_that_is_cut_off_for_more_than_its_session_sets_aside_what_it_has_acknowledged() {
    on_three("", |cluster| {
        let brokers @ [leader, observer, _] = cluster.brokers();
        cluster.create("one", &brokers);
        cluster.create("all", &brokers);
        let writes = cluster.write("one", Acks::Leader);
        cluster.write("all", Acks::All);

        cluster.silence(leader, Silence::CutOff);
        cluster.time_until(observer, "one", |it| it.leader != id(leader));
        let count = writes.count();
        cluster.heal(leader);

        let [log, cut] = [".log", ".cut"].map(|suffix| cluster.files(leader, "one", suffix));
        assert!(!cut.is_empty() && (0..count).map(value).all(|it| log.contains(&it) || cut.contains(&it)));
        assert_eq!(cluster.files(leader, "all", ".cut"), "");
    });
}

#[test]
fn acks_1_writes_go_on_when_their_leader_stops_with_the_only_controller() {
    on(
        Topology::new(3, 3, 1, Quorum::Static),
        |_| String::new(),
        |cluster| {
            let [other, successor, controller] = cluster.brokers();
            cluster.create("t", &[controller, successor, other]);
            let writes = cluster.write("t", Acks::Leader);
            // The successor gets no write before the controller has stopped.
            cluster.sim.disturb_link("producer", successor, LinkFault::Hold);

            cluster.sim.stop_node(controller);
            cluster.sim.repair_links();
            let pause = writes.longest_pause(cluster.sim, 4 * SECOND);
            assert!(pause < 2 * SECOND, "{pause:?}");
        },
    );
}

#[test]
fn the_active_controller_takes_no_first_acks_1_write_while_its_peers_believe_it_replaceable() {
    on_three("", |cluster| {
        let [first, second, leader] = cluster.brokers();
        cluster.create("t", &[leader, first, second]);
        for peer in [first, second] {
            cluster.sim.disturb_port(leader, peer, PORT, LinkFault::Reject);
        }
        cluster.sim.run_for(2 * SECOND);
        let writes = cluster.start_writing("t", Acks::Leader);
        cluster.sim.run_for(SECOND);

        cluster.disturb(leader, LinkFault::Reject);
        cluster.sim.run_for(3 * SECOND);
        cluster.heal(leader);
        cluster.sim.run_until("a write succeeds", |_| writes.count() > 0);
        let count = writes.count();
        cluster.sim.run_for(SECOND);
        cluster.check_stored_once(first, "t", count);
    });
}
