//! The sequences with which a run begins, on a healthy cluster.

use milena_sim::Crash;

use super::SCRUB_MS;
use crate::accidents::drills::{Drill, Layout, TOPIC, create_topic, require_write};
use crate::accidents::rollback::{METHODS, Method};
use crate::accidents::writes::{BULK, COMPACTED, PLAIN};
use crate::accidents::{Accidents, BROKERS};
use crate::topology::{Node, id};

/// Consecutive seeds take them in turn.
pub(super) const DRILLS: [Drill; 12] = [
    ("rolled-back nodes", Layout::Any, |cluster| rolled_back_nodes(cluster, Method::AtOnce)),
    ("wrong files", Layout::Any, |cluster| wrong_files(cluster, &["", "", "-0/", "index"])),
    ("wrong epochs", Layout::Any, wrong_epochs),
    ("wrong offsets", Layout::Any, |cluster| wrong_files(cluster, &["log-start-offset", "offset-checkpoint"])),
    ("restored cluster", Layout::Any, restored_cluster),
    ("restored controllers", Layout::Separate, restored_controllers),
    ("rolled-back majority", Layout::ThreeVoters, rolled_back_majority),
    ("copied files", Layout::Any, |cluster| rolled_back_nodes(cluster, Method::FileByFile)),
    ("returning replicas", Layout::Separate, returning_replicas),
    ("early election", Layout::Any, early_election),
    ("repair on a small disk", Layout::Any, repair_on_small_disk),
    ("copies on a small disk", Layout::Any, copies_on_small_disk),
];

/// Restarts a broker under load, which begins new leader epochs.
fn restart(cluster: &mut Accidents<'_>, broker: Node) {
    cluster.stop(broker);
    cluster.write(1);
    cluster.bring_back(broker);
    cluster.write(2);
}

fn restart_any(cluster: &mut Accidents<'_>) {
    let broker = cluster.sim.pick(&BROKERS);
    restart(cluster, broker);
}

/// Changes one file for each part of a path. Sometimes the broker stops last, so that it leads with these files.
fn wrong_files(cluster: &mut Accidents<'_>, parts: &[&str]) {
    // Only its checkpoint has a log start offset inside a segment.
    cluster.require("a record is deleted", async |writer| writer.delete_records(PLAIN, 1).await);
    restart_any(cluster);
    cluster.write(1);
    let order = cluster.shuffled(&BROKERS);
    if cluster.sim.random_below(3) == 0 {
        order[1..].iter().for_each(|broker| cluster.stop(broker));
    }
    cluster.interrupt(order[0]);
    parts.iter().for_each(|part| cluster.change_file(order[0], part));
    cluster.bring_back(order[0]);
    cluster.end_faults();
    cluster.write(1);
}

fn wrong_epochs(cluster: &mut Accidents<'_>) {
    // It leads the compacted topic.
    restart(cluster, BROKERS[2]);
    let parts = [PLAIN, COMPACTED, "offsets"].map(|topic| format!("{topic}-0/leader-epoch"));
    wrong_files(cluster, &parts.each_ref().map(String::as_str));
}

/// Writes records and metadata that the backup lacks, and sometimes a topic.
fn move_on(cluster: &mut Accidents<'_>) {
    if cluster.sim.random_below(2) == 0 {
        create_topic(cluster, &BROKERS, &[]);
        require_write(cluster, "a new topic takes a write");
    }
    cluster.write(1);
    (0..cluster.sim.pick(&[0, 1, 1, 2])).for_each(|_| restart_any(cluster));
}

fn rolled_back_nodes(cluster: &mut Accidents<'_>, method: Method) {
    cluster.back_up(method);
    move_on(cluster);
    let nodes = cluster.some_nodes();
    cluster.roll_back(&nodes);
    cluster.end_faults();
    cluster.write(2);
}

/// A backup of all volumes starts in any order, without an operator.
fn restored_cluster(cluster: &mut Accidents<'_>) {
    let method = cluster.sim.pick(&[Method::NodeByNode, Method::Stopped]);
    cluster.back_up(method);
    cluster.write(1);
    let order = cluster.shuffled(cluster.topology.nodes);
    cluster.roll_back(&order);
    order[1..].iter().for_each(|node| cluster.bring_back(node));
    cluster.wait(2000);
    cluster.write(2);
    cluster.attend();
    assert!(!cluster.has_moved_metadata, "a backup of all volumes does not start without an operator");
}

fn restored_controllers(cluster: &mut Accidents<'_>) {
    let method = cluster.sim.pick(&METHODS[..2]);
    cluster.back_up(method);
    move_on(cluster);
    if cluster.sim.random_below(2) == 0 {
        BROKERS.into_iter().for_each(|broker| cluster.interrupt(broker));
    }
    cluster.roll_back(cluster.topology.controllers);
    cluster.end_faults();
    cluster.write(3);
}

/// Runs `cluster recover` until it has held an election, for a few sessions at most.
fn recover_soon(cluster: &mut Accidents<'_>) -> Vec<String> {
    let mut attempts = (0..12).map(|attempt| {
        cluster.wait(100 * attempt);
        cluster.recover()
    });
    attempts.find(|elected| !elected.is_empty()).unwrap_or_default()
}

/// All nodes but one broker go back, and write other records at the same offsets before it returns.
fn rolled_back_majority(cluster: &mut Accidents<'_>) {
    cluster.back_up(Method::AtOnce);
    move_on(cluster);
    let absent = cluster.sim.pick(&BROKERS);
    cluster.sim.crash_node_now(absent, Crash::Kill);
    let others = Vec::from_iter(cluster.topology.nodes.iter().copied().filter(|node| *node != absent));
    cluster.roll_back(&others);
    others.iter().for_each(|node| cluster.bring_back(node));
    cluster.wait(5000);
    recover_soon(cluster);
    let bursts = cluster.sim.pick(&[2, 8]);
    cluster.write(bursts);
    cluster.last_victim = Some(absent);
    cluster.end_faults();
}

/// Two brokers crash just after a write that the third lacks. The operator gives them up, and then they return.
fn returning_replicas(cluster: &mut Accidents<'_>) {
    let order = cluster.shuffled(&BROKERS);
    create_topic(cluster, &order, &[]);
    require_write(cluster, "a new topic takes a write");
    cluster.stop(order[2]);
    cluster.write(1);
    require_write(cluster, "two replicas take a write");
    order[..2].iter().for_each(|broker| cluster.sim.crash_node_now(broker, Crash::Kill));
    cluster.bring_back(order[2]);
    cluster.wait(3000);
    let elected = recover_soon(cluster);
    assert!(elected.iter().any(|topic| topic == TOPIC), "the operator cannot elect the only running replica");
    cluster.write(1);
    cluster.end_faults();
}

/// All nodes lose power, and the operator elects before the session of an absent broker has expired.
fn early_election(cluster: &mut Accidents<'_>) {
    let order = cluster.shuffled(&BROKERS);
    let nodes = cluster.topology.nodes;
    nodes.iter().for_each(|node| cluster.lose_power(node));
    nodes.iter().filter(|node| **node != order[0]).for_each(|node| cluster.sim.start_node(node));
    order[1..].iter().for_each(|broker| cluster.sim.await_running(broker));
    let elected = recover_soon(cluster);
    cluster.wait(5000);
    for (name, partition) in cluster.health().expect("two brokers respond").partitions {
        let is_led = partition.leader.is_some_and(|leader| leader != id(order[0]));
        assert!(is_led || !elected.contains(&name.topic.to_string()), "a dead broker was elected for {name}");
    }
    cluster.write(1);
    cluster.end_faults();
}

fn repair_on_small_disk(cluster: &mut Accidents<'_>) {
    cluster.limit_disks(false);
    cluster.shuffled(&BROKERS)[1..].iter().for_each(|broker| cluster.flip_record_bit(broker, BULK));
    cluster.wait(SCRUB_MS.saturating_sub(cluster.sim.elapsed().as_millis() as u64));
    cluster.write(4);
    cluster.check_space();
}

/// A compaction, and a move if the brokers have two log directories. Their wait changes no ISR.
fn copies_on_small_disk(cluster: &mut Accidents<'_>) {
    cluster.limit_disks(true);
    let before = cluster.await_full_isr();
    for (broker, to) in BROKERS.into_iter().zip(cluster.log_dirs) {
        cluster.move_replicas(broker, &[BULK], to);
    }
    cluster.write(6);
    cluster.check_space();
    assert_eq!(cluster.await_full_isr(), before, "a wait for space has moved a leadership");
}
