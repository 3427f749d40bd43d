//! Stops of nodes whose quorum has lost its majority, or only its leader.

use std::path::Path;
use std::time::Duration;

use milena_client::Record;
use milena_client::admin::NewTopic;
use milena_sim::{Crash, DnsFault, LinkFault, Simulation, run, take_warnings};

use crate::topology::{Node, Quorum, Topology, node};
use crate::workload::client;

/// Docker kills a container after 10 s.
const LIMIT: Duration = Duration::from_secs(7);

/// Starts three combined nodes with the topic `t`. Returns them with the active controller first.
fn start(sim: &mut Simulation, properties: &str) -> [Node; 3] {
    Topology::new(3, 3, 3, Quorum::Static).start(sim, &format!("log.dirs=/data\n{properties}"));
    sim.block_on(async |clients| {
        let topic = NewTopic { assignments: vec![vec![1, 2, 3], vec![2, 3, 1], vec![3, 1, 2]], ..NewTopic::named("t") };
        client(&clients).admin().create_topics(vec![topic], false).await.unwrap();
    });
    sim.run_for(Duration::from_secs(1));
    let leader = sim.quorum().leader.unwrap().1.0;
    [0, 1, 2].map(|step| node((leader - 1 + step) % 3 + 1))
}

/// Writes with acks=all to each partition, so that requests wait when the followers are gone.
fn keep_writing(sim: &mut Simulation) {
    sim.spawn("producer", async |clients| {
        let producer = client(&clients).producer().build().unwrap();
        for partition in (0..3).cycle().take(300) {
            _ = producer.send(&Record::to("t").partition(partition).value("value")).await;
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    });
    sim.run_for(Duration::from_secs(1));
}

/// As with a stopped container, nothing responds at the node's address.
fn silence(sim: &mut Simulation, stopped: Node, others: &[Node]) {
    for other in others.iter().filter(|other| **other != stopped) {
        sim.disturb_link(other, stopped, LinkFault::Cut);
    }
}

#[track_caller]
fn assert_stopped_in_time(sim: &Simulation, node: Node, began: Duration) {
    let time = sim.elapsed() - began;
    assert!(sim.is_down(node) && time < LIMIT, "{node} has taken {time:?}");
    assert!(sim.disk(node).read_durable(Path::new("/data/.kafka_cleanshutdown")).is_some(), "{node}");
}

#[test]
fn the_last_node_that_is_stopped_in_turn_does_not_wait_for_its_session() {
    for (seed, dns) in (0..).zip([None, Some(DnsFault::Failing), Some(DnsFault::Silent)]) {
        for first in 0..3 {
            run(seed, move |sim| {
                let mut nodes = start(sim, "");
                nodes.rotate_left(first);
                for node in &nodes[..2] {
                    sim.stop_node(node);
                    silence(sim, node, &nodes);
                }
                if let Some(fault) = dns {
                    sim.disturb_dns(fault);
                }

                let began = sim.elapsed();
                sim.stop_node(nodes[2]);
                assert_stopped_in_time(sim, nodes[2], began);
            });
        }
    }
}

#[test]
fn a_node_under_load_stops_in_time_when_its_peers_have_just_vanished() {
    for crash in [Crash::Kill, Crash::PowerLoss] {
        for last in 0..2 {
            run(0, move |sim| {
                let mut nodes = start(sim, "");
                nodes.rotate_left(last);
                keep_writing(sim);
                sim.crash_node_now(nodes[1], crash);
                sim.crash_node_now(nodes[2], crash);

                let began = sim.elapsed();
                sim.stop_node(nodes[0]);
                assert_stopped_in_time(sim, nodes[0], began);
            });
        }
    }
}

#[test]
fn nodes_that_are_stopped_together_all_stop_in_time() {
    for seed in 0..4 {
        run(seed, |sim| {
            let mut running = start(sim, "").to_vec();
            keep_writing(sim);

            let began = sim.elapsed();
            for node in &running {
                sim.request_stop(node);
                sim.run_for(Duration::from_millis(seed * 20));
            }
            while !running.is_empty() {
                sim.run_until("a node has stopped", |sim| running.iter().any(|node| sim.is_down(node)));
                let stopped = running.remove(running.iter().position(|node| sim.is_down(node)).unwrap());
                assert_stopped_in_time(sim, stopped, began);
                silence(sim, stopped, &running);
            }
        });
    }
}

#[test]
fn a_controlled_shutdown_waits_for_a_slow_election() {
    run(0, |sim| {
        let [leader, stopping, _] = start(sim, "controller.quorum.fetch.timeout.ms=6000\n");
        sim.crash_node_now(leader, Crash::PowerLoss);
        let epoch = sim.quorum().leader.unwrap().0;

        sim.stop_node(stopping);
        assert!(sim.quorum().leader.unwrap().0 > epoch);
        let warnings = take_warnings();
        assert!(!warnings.iter().any(|it| it.message.contains("shutting down anyway")), "{warnings:?}");
    });
}
