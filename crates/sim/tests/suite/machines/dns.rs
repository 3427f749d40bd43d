//! Failover does not wait for DNS, and a node that has moved is found again.

use milena_sim::DnsFault;

use super::*;

const FAULTS: [DnsFault; 3] = [DnsFault::Silent, DnsFault::Failing, DnsFault::Slow(3000)];
/// Without probes, brokers that share no partition never connect to each other.
const NO_PROBES: &str = "milena.fast.failover.enable=false";

#[test]
fn the_active_controller_is_replaced_in_four_seconds_without_dns() {
    for fault in FAULTS {
        on_three("", |cluster| {
            let [first, second, controller] = cluster.brokers();
            cluster.create("t", &[controller, first, second]);
            let writes = cluster.write("t", Acks::All);
            cluster.sim.disturb_dns(fault);
            cluster.silence(controller, Silence::PowerLoss);
            let took = cluster.time_until(first, "t", |it| it.leader == id(first));
            assert!(took <= 4 * SECOND, "{fault:?}: {took:?}");

            // With acks=all, the second broker must fetch from its new leader.
            let before = writes.count();
            assert!(cluster.sim.run_at_most(3 * SECOND, |_| writes.count() > before + 1), "{fault:?}");
            assert_eq!(cluster.watcher.partition(first, "t").isr.len(), 2);
        });
    }
}

#[test]
fn a_dead_process_is_replaced_at_once_without_dns() {
    on_three("", |cluster| {
        let [first, second, controller] = cluster.brokers();
        cluster.create("t", &[controller, first, second]);
        cluster.sim.disturb_dns(DnsFault::Silent);
        cluster.sim.crash_node_now(controller, Crash::Kill);
        let took = cluster.time_until(first, "t", |it| it.leader == id(first));
        assert!(took <= 3 * SECOND / 2, "{took:?}");
    });
}

#[test]
fn brokers_that_have_never_met_replicate_and_find_a_new_controller_without_dns() {
    on(
        Topology::new(6, 3, 3, Quorum::Dynamic),
        |_| NO_PROBES.to_owned(),
        |cluster| {
            let brokers @ [leader, follower, _] = cluster.brokers();
            cluster.sim.run_for(2 * SECOND);
            assert!(cluster.sim.connections_between(follower, leader).is_empty());
            cluster.sim.disturb_dns(DnsFault::Silent);
            cluster.sim.stop_node(active_controller(cluster.sim));
            cluster.sim.run_for(5 * SECOND);

            cluster.create("t", &brokers);
            let writes = cluster.start_writing("t", Acks::All);
            assert!(cluster.sim.run_at_most(2 * SECOND, |_| writes.count() > 0));
            assert_eq!(cluster.watcher.partition(leader, "t").isr.len(), 3);
        },
    );
}

#[test]
fn a_leader_that_has_moved_is_found_as_soon_as_its_name_resolves() {
    for fault in [DnsFault::Failing, DnsFault::Slow(500)] {
        for is_reused in [false, true] {
            on(
                Topology::new(4, 3, 1, Quorum::Static),
                |_| NO_PROBES.to_owned(),
                |cluster| {
                    let [leader, follower, other] = cluster.brokers();
                    cluster.create("t", &[leader, follower]);
                    let writes = cluster.write("t", Acks::All);
                    cluster.sim.disturb_dns(fault);
                    cluster.sim.move_host(leader, is_reused.then_some(other));
                    cluster.reset(follower, leader);

                    // The follower has tried the former address by now, and has not taken the heir for its leader.
                    cluster.sim.run_for(SECOND * 2 / 5);
                    assert!(cluster.sim.connections_between(follower, other).is_empty(), "{fault:?}");

                    cluster.sim.repair_links();
                    let before = writes.count();
                    let resumes = cluster.sim.run_at_most(SECOND, |_| writes.count() > before + 1);
                    assert!(resumes, "{fault:?}, {is_reused}");
                },
            );
        }
    }
}

#[test]
fn the_new_address_of_a_restarted_controller_is_known_before_dns_is_lost() {
    on(
        Topology::new(6, 3, 3, Quorum::Static),
        |_| String::new(),
        |cluster| {
            let brokers @ [leader, observer, _] = cluster.brokers();
            cluster.create("t", &brokers);
            let active = active_controller(cluster.sim);
            cluster.sim.run_for(32 * SECOND);
            for standby in cluster.topology.controllers.iter().filter(|node| **node != active) {
                cluster.sim.stop_node(standby);
                cluster.sim.move_host(standby, None);
                cluster.sim.start_node(standby);
                cluster.sim.run_for(5 * SECOND);
            }

            cluster.sim.disturb_dns(DnsFault::Silent);
            [leader, active].into_iter().for_each(|node| cluster.silence(node, Silence::PowerLoss));
            let took = cluster.time_until(observer, "t", |it| ![-1, id(leader)].contains(&it.leader));
            assert!(took <= 5 * SECOND, "{took:?}");
        },
    );
}
