//! Random faults of two clusters and of the link between them. None loses a committed record, so none may halt a mirror.

use std::collections::BTreeMap;

use milena_client::TopicPartition;
use milena_client::admin::ElectionType;
use milena_sim::{Crash, LinkFault, Simulation};

use super::link::Link;
use super::site::Site;
use crate::load::pause;
use crate::topology::Node;
use crate::workload::{PARTITIONS, TOPICS};

/// Longer than every timeout of a cluster.
const MAX_OUTAGE_MS: u64 = 4000;
const LINK_FAULTS: [LinkFault; 4] = [LinkFault::Hold, LinkFault::Cut, LinkFault::Reject, LinkFault::Delay(600)];

#[derive(Clone, Copy)]
pub(super) struct Faults<'a> {
    pub(super) link: Link<'a>,
    /// Whether records are fsynced before they are acknowledged, so that any number of brokers may lose power.
    pub(super) fsync: bool,
    /// Whether the source stays as it is, because it has failed.
    pub(super) spares_source: bool,
}

impl<'a> Faults<'a> {
    /// Injects one fault or several that overlap, and ends them.
    pub(super) fn inject(self, sim: &mut Simulation) {
        let site = self.site(sim);
        let node = victim(sim, site);
        match sim.random_below(10) {
            0 => sim.stop_node(node),
            1 => lose_power(sim, site, node),
            2 => move_partitions(sim, site),
            3 => site.nodes.iter().for_each(|node| self.crash(sim, node)),
            4 | 5 => {
                for _ in 0..3 {
                    self.begin(sim);
                    pause(sim, 1000);
                }
            }
            _ => self.begin(sim),
        }
        let max_ms = sim.pick(&[10, MAX_OUTAGE_MS, MAX_OUTAGE_MS]);
        pause(sim, max_ms);
        self.end(sim);
    }

    pub(super) fn end(self, sim: &mut Simulation) {
        sim.repair_links();
        if self.spares_source {
            self.link.disturb(sim, LinkFault::Cut);
        }
        let source = self.link.source.nodes.iter().filter(|_| !self.spares_source);
        for node in source.chain(self.link.target.nodes) {
            sim.set_suspended(node, false);
            if sim.is_down(node) {
                sim.start_node(node);
            }
        }
    }

    pub(super) fn crash(self, sim: &mut Simulation, node: Node) {
        let crash = if self.fsync { sim.pick(&[Crash::Kill, Crash::PowerLoss]) } else { Crash::Kill };
        sim.crash_node(node, crash);
    }

    fn site(self, sim: &mut Simulation) -> &'a Site {
        if self.spares_source || sim.random_below(5) < 3 { self.link.target } else { self.link.source }
    }

    fn begin(self, sim: &mut Simulation) {
        let site = self.site(sim);
        let node = victim(sim, site);
        let fault = sim.pick(&LINK_FAULTS);
        match sim.random_below(10) {
            0..3 => self.crash(sim, node),
            3 => sim.set_suspended(node, true),
            // A deposed leader still reaches the other cluster.
            4 | 5 => separate(sim, node, site.nodes, fault),
            6 => self.link.disturb(sim, fault),
            7 | 8 => delay_some_partitions(sim, self.link),
            _ => sim.connections(node).into_iter().for_each(|connection| sim.reset_connection(connection)),
        }
    }
}

/// Keeps one leader of the target from copying, while the others and the group offsets go on.
pub(super) fn delay_some_partitions(sim: &mut Simulation, link: Link<'_>) {
    let node = sim.pick(&link.target.nodes[1..]);
    let fault = sim.pick(&LINK_FAULTS);
    separate(sim, node, link.source.nodes, fault);
}

/// Any node. The active controller and the broker that copies the offsets are chosen more often.
fn victim(sim: &mut Simulation, site: &Site) -> Node {
    match sim.random_below(5) {
        0 => site.nodes[0],
        1 => site.node(sim.quorum_of(site.nodes[0]).leader.unwrap().1.0),
        _ => sim.pick(site.nodes),
    }
}

pub(super) fn separate(sim: &mut Simulation, node: Node, peers: &[Node], fault: LinkFault) {
    for peer in peers.iter().filter(|peer| **peer != node) {
        sim.disturb_link(node, peer, fault);
        sim.disturb_link(peer, node, fault);
    }
}

/// Replication without fsync survives one unclean shutdown that loses data, so no other crash may overlap with it.
fn lose_power(sim: &mut Simulation, site: &Site, node: Node) {
    site.await_full_isr(sim);
    sim.crash_node(node, Crash::PowerLoss);
    pause(sim, MAX_OUTAGE_MS);
    sim.start_node(node);
    site.await_full_isr(sim);
}

/// Gives a topic other leaders, and with four brokers other replicas. The topic may not exist yet.
fn move_partitions(sim: &mut Simulation, site: &Site) {
    let topic = sim.pick(&TOPICS);
    let brokers = site.nodes.len() as u64;
    let targets = BTreeMap::from_iter((0..PARTITIONS).map(|index| {
        let first = sim.random_below(brokers);
        (TopicPartition::new(topic, index), Some((first..first + 3).map(|it| (it % brokers) as i32 + 1).collect()))
    }));
    sim.record(format_args!("reassign on {}: {targets:?}", site.domain));
    site.admin(sim, async move |admin| {
        _ = admin.alter_reassignments(&targets, true).await;
        _ = admin.elect_leaders(ElectionType::Preferred, None).await;
    });
}
