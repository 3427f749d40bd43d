//! A cluster whose partitions are all idle still does its work, and notices faults.

use std::path::Path;

use milena_client::admin::NewTopic;
use milena_client::{Acks, Client, Record};
use milena_io::{Fault, FaultKind, StepKind};
use milena_sim::{LinkFault, PORT, Simulation};

use super::{Machines, SECOND, on_three};
use crate::cluster::replicas::read;
use crate::topology::{Node, id};

/// Fast failover would drop a silent follower before the lag limit.
const PROPERTIES: &str = "log.retention.check.interval.ms=1000\nlog.initial.task.delay.ms=5000\n\
    replica.lag.time.max.ms=5000\nmilena.log.flush.lag.ms=1000\nmilena.fast.failover.enable=false\n";
const DAY_MS: i64 = 86_400_000;
const CHECKPOINT: &str = "/data/replication-offset-checkpoint";

/// Runs a test once the topic `t` is idle. It has one record, and enough partitions for a session to park them.
fn when_idle(test: impl Fn(&mut Machines<'_>, [Node; 3]) + Sync) {
    on_three(PROPERTIES, |cluster| {
        let nodes = cluster.brokers();
        let topic = NewTopic { assignments: vec![nodes.map(id).to_vec(); 20], ..NewTopic::named("t") };
        cluster.sim.block_on(async |clients| {
            clients.build(Client::builder()).admin().create_topics(vec![topic], false).await.unwrap();
        });
        write(cluster.sim, Acks::All);
        cluster.sim.run_for(75 * SECOND);
        let before = nodes.map(|node| checkpoints(cluster.sim, node));
        cluster.sim.run_for(11 * SECOND);
        assert_eq!(nodes.map(|node| checkpoints(cluster.sim, node)), before);
        assert!(!before.contains(&0));
        test(cluster, nodes);
    });
}

fn write(sim: &mut Simulation, acks: Acks) {
    sim.block_on(async move |clients| {
        let producer = clients.build(Client::builder()).producer().acks(acks).build().unwrap();
        producer.send(&Record::to("t").partition(0).value("value")).await.unwrap().await.unwrap();
    });
}

/// How often the high watermarks were written.
fn checkpoints(sim: &Simulation, node: Node) -> usize {
    sim.disk(node).trace().iter().filter(|step| step.contains("Rename") && step.contains(CHECKPOINT)).count()
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_new_record_is_flushed_and_checkpointed() {
    when_idle(|cluster, nodes| {
        write(cluster.sim, Acks::All);
        cluster.sim.run_for(7 * SECOND);
        for disk in nodes.map(|node| cluster.sim.disk(node)) {
            let durable = |path| String::from_utf8_lossy(&disk.read_durable(Path::new(path)).unwrap()).into_owned();
            assert!(durable(CHECKPOINT).contains("t 0 2\n"));
            assert_eq!(durable("/data/t-0/00000000000000000000.log").matches("value").count(), 2);
        }
    });
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_record_expires_on_time() {
    when_idle(|cluster, nodes| {
        for (days, batches) in [(6, 1), (7, 0)] {
            nodes.iter().for_each(|node| cluster.sim.set_clock_skew(node, days * DAY_MS));
            cluster.sim.run_for(if batches > 0 { 35 * SECOND } else { 3 * SECOND });
            let found = nodes.map(|node| read(cluster.sim.disk(node), &("t".to_owned(), 0)).batches.len());
            assert_eq!(found, [batches; 3], "after {days} days");
        }
    });
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_follower_has_the_whole_lag_limit_for_a_new_record_and_no_more() {
    when_idle(|cluster, [leader, follower, _]| {
        cluster.sim.disturb_port(follower, leader, PORT, LinkFault::Hold);
        write(cluster.sim, Acks::Leader);
        let time = cluster.time_until(leader, "t", |partition| partition.isr.len() == 2);
        assert!((4 * SECOND..9 * SECOND).contains(&time), "{time:?}");
    });
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_failed_disk_is_noticed() {
    when_idle(|cluster, [leader, other, _]| {
        cluster.sim.allow_exits(leader);
        let path_contains = CHECKPOINT.to_owned();
        cluster.sim.disk(leader).fail(Fault {
            kind: FaultKind::Io,
            on: StepKind::Write,
            path_contains,
            times: u64::MAX,
        });
        assert!(cluster.time_until(other, "t", |partition| partition.leader == id(other)) < 10 * SECOND);
    });
}
