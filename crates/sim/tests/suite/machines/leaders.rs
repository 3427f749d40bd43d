//! A silent leader is fenced early, and a slow one gives up its leaderships.

use super::*;

/// The session, less the heartbeat interval and the time that the watcher may lag.
const WHOLE_SESSION: Duration = Duration::from_millis(6500);

impl Machines<'_> {
    /// The time until `observer` names another leader than `node`.
    fn time_to_replace(&mut self, node: Node, observer: Node, topic: &str) -> Duration {
        self.time_until(observer, topic, |it| ![-1, id(node)].contains(&it.leader))
    }
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_silent_leader_is_replaced_in_three_seconds_or_four_if_it_was_the_controller() {
    for silence in SILENCES {
        for (position, limit) in [(1, 3), (2, 4)] {
            on_three("", |cluster| {
                let brokers = cluster.brokers::<3>();
                cluster.create("t", &[brokers[position], brokers[3 - position], brokers[0]]);
                cluster.silence(brokers[position], silence);
                let took = cluster.time_to_replace(brokers[position], brokers[0], "t");
                assert!(took <= limit * SECOND, "{silence:?}, {position}: {took:?}");
                cluster.heal(brokers[position]);
            });
        }
    }
}

#[test]
fn a_leader_that_goes_silent_with_a_separate_controller_is_replaced_in_four_seconds() {
    on(
        Topology::new(6, 3, 3, Quorum::Dynamic),
        |_| String::new(),
        |cluster| {
            let brokers @ [leader, observer, _] = cluster.brokers();
            cluster.create("t", &brokers);
            for node in [leader, active_controller(cluster.sim)] {
                cluster.silence(node, Silence::PowerLoss);
            }
            let took = cluster.time_to_replace(leader, observer, "t");
            assert!(took <= 4 * SECOND, "{took:?}");
        },
    );
}

#[test]
fn a_rack_with_the_active_controller_and_another_of_five_voters_is_replaced_in_four_seconds() {
    on(
        Topology::new(5, 5, 5, Quorum::Static),
        |_| "broker.rack=a".to_owned(),
        |cluster| {
            let [observer, other, _, leader, controller] = cluster.brokers();
            cluster.create("t", &[leader, observer, other]);
            [leader, controller].into_iter().for_each(|node| cluster.silence(node, Silence::PowerLoss));
            let took = cluster.time_to_replace(leader, observer, "t");
            assert!(took <= 4 * SECOND, "{took:?}");
        },
    );
}

#[test]
fn the_brokers_of_one_rack_are_replaced_together_unless_they_are_half_of_all() {
    for (racks, replaced) in [("aabbc", 2), ("abbcc", 1), ("aabb", 1)] {
        let properties = |node| format!("broker.rack={}", racks.chars().nth(id(node) as usize - 1).unwrap_or('z'));
        on(Topology::new(racks.len() + 1, racks.len(), 1, Quorum::Static), properties, |cluster| {
            let (lost, rest) = cluster.topology.brokers.split_at(2);
            lost.iter().for_each(|node| cluster.create(node, &[node, rest[0], rest[1]]));
            lost.iter().for_each(|node| cluster.silence(node, Silence::PowerLoss));
            for wait in [3, 3] {
                cluster.sim.run_for(wait * SECOND);
                let moved = lost.iter().filter(|node| cluster.watcher.partition(rest[0], node).leader == id(rest[0]));
                assert_eq!(moved.count(), replaced, "{racks}");
            }
        });
    }
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_broker_that_was_fenced_needlessly_has_its_whole_session_the_next_time() {
    on_three("", |cluster| {
        let brokers @ [leader, observer, _] = cluster.brokers();
        for (topic, is_early) in [("first", true), ("second", false)] {
            cluster.create(topic, &brokers);
            cluster.silence(leader, Silence::Suspended);
            assert_eq!(cluster.time_to_replace(leader, observer, topic) < WHOLE_SESSION, is_early);
            cluster.heal(leader);
        }
        cluster.create("third", &brokers);
        let start = Instant::now();
        for is_suspended in [true, false] {
            cluster.sim.set_suspended(leader, is_suspended);
            cluster.sim.run_for(WHOLE_SESSION);
        }
        cluster.watcher.check_no_false_alarm(start, None);
    });
}

#[test]
fn a_broker_that_only_the_controllers_node_cannot_hear_has_its_whole_session() {
    on(
        Topology::new(3, 3, 1, Quorum::Static),
        |_| String::new(),
        |cluster| {
            let brokers @ [leader, observer, controller] = cluster.brokers();
            cluster.create("t", &brokers);
            cluster.sim.disturb_link(leader, controller, LinkFault::Hold);
            assert!(cluster.time_to_replace(leader, observer, "t") >= WHOLE_SESSION);
        },
    );
}

#[test]
fn an_unclean_election_waits_for_the_end_of_the_session_also_under_a_new_controller() {
    let properties = |_| "min.insync.replicas=1\nunclean.leader.election.enable=true".to_owned();
    for (restarts_controller, limit) in [(false, 10), (true, 14)] {
        on(Topology::new(5, 4, 1, Quorum::Static), properties, |cluster| {
            let [leader, stale, observer, other] = cluster.brokers();
            cluster.create("t", &[leader, stale]);
            // The early fencing must make some partition writable.
            cluster.create("other", &[leader, observer, other]);
            cluster.sim.stop_node(stale);
            cluster.write("t", Acks::All);

            let start = Instant::now();
            cluster.silence(leader, Silence::Suspended);
            cluster.sim.start_node(stale);
            let fenced = cluster.time_until(observer, "t", |it| it.leader == -1);
            if restarts_controller {
                let controller = active_controller(cluster.sim);
                cluster.sim.stop_node(controller);
                cluster.sim.start_node(controller);
            }

            cluster.time_to_replace(leader, observer, "t");
            let elected = start.elapsed();
            assert!(
                fenced <= 3 * SECOND && (WHOLE_SESSION..limit * SECOND).contains(&elected),
                "{fenced:?}, {elected:?}"
            );
        });
    }
}

#[test]
fn a_silent_broker_has_its_whole_session_if_another_replica_would_commit_alone() {
    for position in [0, 1] {
        on_three("min.insync.replicas=1", |cluster| {
            let brokers @ [.., observer] = cluster.brokers::<3>();
            cluster.create("t", &brokers[..2]);
            cluster.silence(brokers[position], Silence::Suspended);
            assert!(cluster.time_until(observer, "t", |it| it.isr.len() == 1) >= WHOLE_SESSION);
        });
    }
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_slow_leader_gives_up_its_leaderships_until_it_is_well() {
    for position in [1, 2] {
        on_three("leader.imbalance.check.interval.seconds=2", |cluster| {
            let brokers = cluster.brokers::<3>();
            let slow = brokers[position];
            cluster.create("all", &[slow, brokers[0], brokers[3 - position]]);
            cluster.create("idle", &[slow, brokers[0], brokers[3 - position]]);
            cluster.create("pair", &[slow, brokers[0]]);
            let all = cluster.write("all", Acks::All);
            cluster.sim.set_limp(slow, Some(LIMP));
            cluster.sim.run_for(20 * SECOND);
            let idle = cluster.watcher.partition(brokers[0], "idle");
            assert!(all.longest_pause(cluster.sim, 10 * SECOND) < SECOND / 5);
            assert_eq!(cluster.watcher.partition(brokers[0], "idle"), idle);
            assert_eq!(cluster.watcher.partition(brokers[0], "pair").leader, id(slow));
            cluster.heal(slow);
            cluster.time_until(brokers[0], "all", |it| it.leader == id(slow));
        });
    }
}
