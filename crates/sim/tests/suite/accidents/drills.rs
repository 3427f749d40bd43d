//! Sequences of faults that chance seldom produces. Each begins on a healthy cluster, so it can also require progress while
//! its faults last.

use milena_sim::{CONTROLLER_PORT, Crash, LinkFault, PORT, Simulation};

use super::damage::LOGS;
use super::files::{kept_records, replica_dirs};
use super::{Accidents, BROKERS};
use crate::load::pause;
use crate::topology::{Node, Quorum, Topology, active_controller, id, node};

/// The topic whose replicas a drill chooses.
pub(super) const TOPIC: &str = "drill";
const MIN_ISR_2: &[(&str, &str)] = &[("min.insync.replicas", "2")];
/// Longer than the intervals of the checkpoints.
const CHECKPOINT_MS: u64 = 1200;

/// The controllers that a drill needs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Layout {
    Any,
    /// No controller is a broker.
    Separate,
    ThreeVoters,
    ThreeStaticVoters,
}

impl Layout {
    pub(super) fn choose(self, sim: &mut Simulation) -> Topology {
        let (nodes, controllers) = sim.pick(match self {
            Self::Any => &[(3, 3), (3, 3), (3, 3), (4, 1), (4, 1), (4, 1), (5, 3)][..],
            Self::Separate => &[(4, 1), (4, 1), (4, 1), (6, 3)],
            Self::ThreeVoters | Self::ThreeStaticVoters => &[(3, 3), (3, 3), (3, 3), (6, 3)],
        });
        let quorum = match self {
            Self::ThreeStaticVoters => Quorum::Static,
            _ => sim.pick(&[Quorum::Static, Quorum::Static, Quorum::Dynamic, Quorum::AutoJoin]),
        };
        Topology::new(nodes, BROKERS.len(), controllers, quorum)
    }
}

pub(super) type Drill = (&'static str, Layout, fn(&mut Accidents<'_>));

/// Consecutive seeds take them in turn.
pub(super) const DRILLS: [Drill; 16] = [
    ("lost tails", Layout::Any, lost_tails),
    ("short replica", Layout::Separate, short_replica),
    ("flipped bits", Layout::Any, flipped_bits),
    ("emptied voter", Layout::ThreeStaticVoters, |cluster| forgetful_voter(cluster, true)),
    ("damaged voter", Layout::ThreeVoters, |cluster| forgetful_voter(cluster, false)),
    ("absent replica", Layout::Any, absent_replica),
    ("unclean election", Layout::Any, unclean_election),
    ("two of three", Layout::Any, two_of_three),
    ("unreachable leader", Layout::Any, unreachable_leader),
    ("full disk", Layout::Any, full_disk),
    ("short reject", Layout::Separate, short_reject),
    ("stale names", Layout::ThreeVoters, stale_names),
    ("lost tails", Layout::Separate, lost_tails),
    ("short replica", Layout::Any, short_replica),
    ("blackouts", Layout::Any, blackouts),
    ("none", Layout::Any, |cluster| cluster.write(3)),
];

/// Creates [`TOPIC`], with the first replica as its leader.
pub(super) fn create_topic(cluster: &mut Accidents<'_>, replicas: &[Node], configs: &'static [(&str, &str)]) {
    let ids = Vec::from_iter(replicas.iter().map(|node| id(node)));
    cluster.require("a topic is created", async move |writer| writer.create_topic(TOPIC, &ids, configs).await);
}

pub(super) fn require_write(cluster: &mut Accidents<'_>, description: &str) {
    cluster.require(description, async |writer| writer.write_to(&[TOPIC.to_owned()]).await);
}

/// All nodes crash, and only one broker is sure to keep its unsynced records.
fn lost_tails(cluster: &mut Accidents<'_>) {
    cluster.write(3);
    let spared = cluster.sim.pick(&BROKERS);
    cluster.sim.crash_node_now(spared, Crash::Kill);
    cluster.topology.nodes.iter().filter(|node| **node != spared).for_each(|node| cluster.lose_power(node));
    cluster.end_faults();
}

/// All nodes crash, and again while they recover.
fn blackouts(cluster: &mut Accidents<'_>) {
    cluster.write(2);
    for _ in 0..2 {
        cluster.writer.burst(cluster.sim);
        pause(cluster.sim, 80);
        cluster.crash_all();
        cluster.end_faults();
    }
}

/// The broker that stops last loses files and returns first. Another restart must not erase the evidence.
fn short_replica(cluster: &mut Accidents<'_>) {
    // With a minimum of one, no other replica of this topic stays eligible.
    create_topic(cluster, &BROKERS, &[("min.insync.replicas", "1")]);
    for _ in 0..3 {
        require_write(cluster, "a new topic takes a write");
        cluster.write(1);
    }
    let order = cluster.shuffled(&BROKERS);
    order.iter().for_each(|node| cluster.stop(node));
    cluster.lose_files(order[2], &[&LOGS[..], &[TOPIC]].concat());
    cluster.bring_back(order[2]);
    cluster.wait(500);
    if cluster.sim.random_below(2) == 0 {
        cluster.stop(order[2]);
        cluster.bring_back(order[2]);
    }
    cluster.end_faults();
}

/// All replicas of two logs are damaged, most often in different batches.
fn flipped_bits(cluster: &mut Accidents<'_>) {
    cluster.write(3);
    cluster.wait(1000);
    cluster.write(1);
    cluster.wait(CHECKPOINT_MS);
    let stopped = cluster.sim.pick(&[None, Some(BROKERS[0]), Some(BROKERS[2])]);
    stopped.into_iter().for_each(|node| cluster.stop(node));
    for topic in [LOGS[0], cluster.sim.pick(&LOGS[1..])] {
        BROKERS.into_iter().for_each(|node| cluster.flip_record_bit(node, topic));
    }
    cluster.end_faults();
}

/// Two voters commit a topic. One of them loses it, and meets the third before the other returns.
fn forgetful_voter(cluster: &mut Accidents<'_>, is_emptied: bool) {
    cluster.write(1);
    let [behind, forgetful, intact] = cluster.shuffled(cluster.topology.controllers)[..] else { unreachable!() };
    cluster.stop(behind);
    cluster.wait(500);
    create_topic(cluster, &BROKERS, MIN_ISR_2);
    require_write(cluster, "a new topic takes a write");
    [forgetful, intact].into_iter().for_each(|node| cluster.sim.crash_node_now(node, Crash::Kill));
    if is_emptied {
        cluster.replace_disks(forgetful);
    } else {
        cluster.flip_metadata_bit(forgetful);
    }
    [behind, forgetful].into_iter().for_each(|node| cluster.bring_back(node));
    cluster.wait(2500);
    cluster.end_faults();
}

/// A replica of the compacted topic misses tombstones and a marker for much longer than `delete.retention.ms`.
fn absent_replica(cluster: &mut Accidents<'_>) {
    cluster.write(3);
    let absent = cluster.sim.pick(&[BROKERS[0], BROKERS[2]]);
    cluster.stop(absent);
    for _ in 0..6 {
        cluster.write(1);
        cluster.wait(300);
    }
    cluster.end_faults();
}

/// A topic allows a leader that lacks a committed record. The replica that must truncate it keeps it in a file.
fn unclean_election(cluster: &mut Accidents<'_>) {
    let [complete, behind, _] = cluster.shuffled(&BROKERS)[..] else { unreachable!() };
    let configs = &[("min.insync.replicas", "1"), ("unclean.leader.election.enable", "true")];
    create_topic(cluster, &[complete, behind], configs);
    require_write(cluster, "a new topic takes a write");
    cluster.stop(behind);
    require_write(cluster, "the last replica takes a write");
    cluster.wait(CHECKPOINT_MS);
    cluster.stop(complete);
    cluster.bring_back(behind);
    require_write(cluster, "an unclean leader takes a write");
    cluster.bring_back(complete);
    // Later elections of this topic may lose records too.
    let writes = Vec::from_iter(cluster.writer.ledger.borrow().acknowledged(TOPIC).map(|write| write.id));
    cluster.oracle.excused.extend(&writes);
    cluster.await_full_isr();
    let disk = cluster.sim.disk(complete);
    let kept = Vec::from_iter(kept_records(disk, &replica_dirs(disk)[TOPIC]).iter().map(|record| record.id));
    assert!(kept.contains(&writes[1]), "last copy destroyed: {complete} has {:?} in no *.cut file", writes[1]);
    cluster.write(2);
}

fn two_of_three(cluster: &mut Accidents<'_>) {
    cluster.write(2);
    cluster.await_full_isr();
    let absent = cluster.sim.pick(&BROKERS);
    let nodes = cluster.shuffled(cluster.topology.nodes);
    nodes.iter().for_each(|node| cluster.sim.crash_node_now(node, Crash::Kill));
    nodes.iter().filter(|node| **node != absent).for_each(|node| cluster.bring_back(node));
    let present = BROKERS.into_iter().find(|node| *node != absent).unwrap();
    cluster.await_partitions("two of three killed brokers elect leaders", present, move |state| {
        state.leader >= 0 && state.leader != id(absent)
    });
}

fn unreachable_leader(cluster: &mut Accidents<'_>) {
    let order = cluster.shuffled(&BROKERS);
    create_topic(cluster, &order, MIN_ISR_2);
    cluster.write(2);
    let fault = cluster.sim.pick(&[LinkFault::Hold, LinkFault::Reject]);
    order[1..].iter().for_each(|follower| cluster.sim.disturb_port(follower, order[0], PORT, fault));
    require_write(cluster, "a partition whose leader is unreachable takes a write");
}

/// A leader's disk is full when its topic is created, and its successor's later.
fn full_disk(cluster: &mut Accidents<'_>) {
    let order = cluster.shuffled(&BROKERS);
    cluster.wait(100);
    cluster.fill_disk(order[0]);
    create_topic(cluster, &order, MIN_ISR_2);
    require_write(cluster, "a new partition whose leader has a full disk takes a write");
    cluster.sim.record(format_args!("free the disk of {}", order[0]));
    cluster.sim.disk(order[0]).clear_faults();
    cluster.full_disks.clear();
    let leader = cluster.await_full_isr()[TOPIC].leader;
    cluster.write(2);
    cluster.fill_disk(node(leader));
    require_write(cluster, "a partition whose leader has a full disk takes a write");
}

/// A firewall separates the controller from all brokers for a fraction of their sessions.
fn short_reject(cluster: &mut Accidents<'_>) {
    cluster.write(2);
    let before = cluster.await_full_isr();
    let controller = active_controller(cluster.sim);
    for broker in BROKERS {
        cluster.sim.disturb_port(broker, controller, CONTROLLER_PORT, LinkFault::Reject);
        cluster.sim.disturb_port(controller, broker, PORT, LinkFault::Reject);
    }
    cluster.reset_connections(controller);
    cluster.wait(600);
    cluster.sim.repair_links();
    cluster.wait(2500);
    let after = cluster.await_full_isr();
    assert!(
        before.iter().all(|(topic, state)| after[topic] == *state),
        "a short reject has moved a leadership\n{before:?}\n{after:?}"
    );
}

/// The voters restart with each other's addresses.
fn stale_names(cluster: &mut Accidents<'_>) {
    cluster.write(2);
    let voters = cluster.shuffled(cluster.topology.controllers);
    for (name, host) in voters.iter().zip(voters.iter().cycle().skip(1)) {
        cluster.sim.crash_node_now(name, Crash::Kill);
        cluster.sim.set_stale_name(name, host);
        cluster.sim.start_node(name);
    }
    cluster.wait(2000);
    cluster.sim.repair_links();
}
