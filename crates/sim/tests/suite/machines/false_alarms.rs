//! Trouble that is no broker's fault changes no ISR and no leader.

use std::collections::BTreeMap;

use milena_client::TopicPartition;

use super::*;

/// Runs `trouble` while each broker leads a partition that is written to.
fn check(trouble: impl Fn(&mut Machines<'_>) + Sync) {
    on_three("", |cluster| {
        let writes = load(cluster);
        let start = Instant::now();
        trouble(cluster);
        cluster.sim.run_for(2 * SECOND);
        let counts = writes.each_ref().map(Acknowledged::count);
        cluster.sim.run_until("all writes go on", |_| writes.iter().zip(counts).all(|(it, count)| it.count() > count));
        cluster.watcher.check_no_false_alarm(start, None);
    });
}

fn load(cluster: &mut Machines<'_>) -> [Acknowledged; 3] {
    let mut replicas = cluster.brokers::<3>();
    [Acks::All, Acks::Leader, Acks::All].map(|acks| {
        replicas.rotate_left(1);
        cluster.create(replicas[0], &replicas);
        cluster.write(replicas[0], acks)
    })
}

#[test]
#[should_panic(expected = "false alarm")]
fn the_check_detects_a_broker_that_has_left_an_isr() {
    check(|cluster| cluster.sim.stop_node(cluster.brokers::<3>()[0]));
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_distant_broker_is_not_slow() {
    check(|cluster| {
        cluster.disturb(cluster.brokers::<3>()[0], LinkFault::Distance(150));
        cluster.sim.run_for(25 * SECOND);
    });
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn nothing_moves_if_all_nodes_are_overloaded() {
    for waits_ms in [200, 800] {
        check(|cluster| {
            for node in cluster.topology.nodes {
                let waits = Duration::from_millis(waits_ms + cluster.sim.random_below(50));
                cluster.sim.set_limp(node, Some(Limp { waits, ..LIMP }));
                pause(cluster.sim, waits_ms);
            }
            cluster.sim.run_for(40 * SECOND);
        });
    }
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn nothing_moves_if_all_links_are_slow() {
    check(|cluster| {
        cluster.topology.nodes.iter().for_each(|node| cluster.disturb(node, LinkFault::Distance(300)));
        cluster.sim.run_for(25 * SECOND);
    });
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn nothing_moves_if_all_nodes_pause_together() {
    check(|cluster| {
        for seconds in [1, 2, 3, 5] {
            for is_suspended in [true, false] {
                for node in cluster.topology.nodes {
                    cluster.sim.set_suspended(node, is_suspended);
                    pause(cluster.sim, 100);
                }
                cluster.sim.run_for(seconds * SECOND);
            }
        }
    });
}

/// Adds 2 MB to a topic.
fn fill(cluster: &mut Machines<'_>, topic: &'static str) {
    cluster.sim.block_on(async move |clients| {
        let producer = clients.build(Client::builder()).producer().acks(Acks::Leader).build().unwrap();
        for _ in 0..4 {
            producer.send(&Record::to(topic).value(&"x".repeat(500_000))).await.unwrap().await.unwrap();
        }
    });
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_follower_that_is_still_receiving_a_response_is_not_silent() {
    check(|cluster| {
        let [leader, follower, _] = cluster.brokers();
        cluster.sim.disturb_link(leader, follower, LinkFault::Bandwidth(300));
        fill(cluster, leader);
        cluster.sim.run_for(8 * SECOND);
    });
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_reassignment_over_a_slow_link_costs_its_destination_no_other_isr() {
    check(|cluster| {
        let [leader, destination, _] = cluster.brokers();
        cluster.create("moved", &[leader]);
        fill(cluster, "moved");
        cluster.sim.disturb_link(leader, destination, LinkFault::Bandwidth(80));
        cluster.sim.block_on(async move |clients| {
            let targets = BTreeMap::from([(TopicPartition::new("moved", 0), Some(vec![id(leader), id(destination)]))]);
            clients.build(Client::builder()).admin().alter_reassignments(&targets, true).await.unwrap();
        });
        assert!(cluster.time_until(leader, "moved", |it| it.isr.len() == 2) > 20 * SECOND);
    });
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_rolling_restart_affects_only_the_node_that_restarts() {
    on_three("", |cluster| {
        load(cluster);
        for node in cluster.topology.nodes {
            let start = Instant::now();
            cluster.sim.stop_node(node);
            pause(cluster.sim, 4000);
            assert!(cluster.heal(node) < 2 * SECOND);
            cluster.watcher.check_no_false_alarm(start, Some(id(node)));
        }
    });
}
