//! The event of a day. Kafka's timeouts outlast every fault here but the power loss, so on Kafka only the operator
//! changes leaders and ISRs.

use std::collections::BTreeMap;
use std::time::Duration;

use milena_client::TopicPartition;
use milena_sim::{CONTROLLER_PORT, Crash, LinkFault, PORT, Simulation};
use tokio::time::Instant;

use super::{SECOND, Week};
use crate::cluster::NO_SYNCS;
use crate::load::pause;
use crate::topology::{Node, active_controller, id};

/// With the 2 s between two heartbeats, this is within the session of 9 s.
const MAX_SILENCE: Duration = Duration::from_secs(6);
/// Well within `replica.lag.time.max.ms`.
const MAX_CONGESTION: Duration = Duration::from_secs(18);
/// Partitions become idle, connections close, and the nodes forget earlier faults.
const NIGHT: Duration = Duration::from_secs(11 * 60);

pub(super) struct Event {
    pub(super) name: &'static str,
    /// Its share of the days.
    weight: usize,
    /// Whether replicas are outside their ISRs on Kafka too.
    pub(super) is_planned: bool,
    pub(super) run: fn(&mut Week<'_>),
}

pub(super) const ROLLING_RESTART: Event =
    Event { name: "a rolling restart", weight: 0, is_planned: true, run: rolling_restart };

pub(super) const ALL: &[Event] = &[
    Event { name: "a pause", weight: 50, is_planned: false, run: single_pause },
    Event { name: "pauses in turn", weight: 25, is_planned: false, run: pauses_in_turn },
    Event { name: "a cut", weight: 40, is_planned: false, run: cut },
    Event { name: "refusals", weight: 40, is_planned: false, run: refusals },
    Event { name: "resets", weight: 10, is_planned: false, run: resets },
    Event { name: "a full link", weight: 20, is_planned: false, run: full_link },
    Event { name: "a pause after a night", weight: 1, is_planned: false, run: night },
    Event { name: "a restart", weight: 35, is_planned: true, run: restart },
    Event { name: "a power loss", weight: 30, is_planned: true, run: power_loss },
    Event { name: "moves", weight: 35, is_planned: true, run: moves },
];

pub(super) fn choose(sim: &mut Simulation) -> &'static Event {
    sim.pick(&Vec::from_iter(ALL.iter().flat_map(|event| std::iter::repeat_n(event, event.weight))))
}

impl Week<'_> {
    /// One of these nodes that has had no fault today.
    fn victim(&mut self, nodes: &[Node]) -> Node {
        let node = self.sim.pick(&Vec::from_iter(nodes.iter().copied().filter(|node| !self.victims.contains(node))));
        self.victims.push(node);
        node
    }

    /// A time up to `max`, and more often a long one.
    fn duration(&mut self, max: Duration) -> Duration {
        let [first, second] = [(); 2].map(|()| self.sim.random_below(max.as_millis() as u64));
        Duration::from_millis(1 + first.max(second))
    }

    /// Lets up to `max` pass, and has the features act at some moment of it. Each event calls this once.
    fn work_for(&mut self, max: Duration) {
        let duration = self.duration(max);
        let end = Instant::now() + duration;
        pause(self.sim, duration.as_millis() as u64);

        self.each_feature(|feature, week| feature.act(week));
        self.sim.run_for(end - Instant::now());
    }

    fn while_paused(&mut self, node: Node, wait: impl FnOnce(&mut Self)) {
        let start = Instant::now();
        self.sim.set_suspended(node, true);
        wait(self);
        self.sim.set_suspended(node, false);
        self.journal.pauses.add(start..Instant::now());
    }

    fn while_stopped(&mut self, node: Node, wait: impl FnOnce(&mut Self)) {
        self.change_leaders(|week| week.sim.stop_node(node));
        wait(self);
        self.sim.start_node(node);
        self.sim.await_running(node);
    }

    /// Disturbs the packets between a node and the others, in one direction or both. Clients still reach it.
    fn disturb(&mut self, node: Node, fault: LinkFault) {
        let (outbound, inbound) = self.sim.pick(&[(true, true), (true, true), (true, false), (false, true)]);
        for other in self.topology.nodes.iter().filter(|other| **other != node) {
            if outbound {
                self.sim.disturb_link(node, other, fault);
            }
            if inbound {
                self.sim.disturb_link(other, node, fault);
            }
        }
    }

    /// Any node, and the active controller more often than the others.
    fn victim_or_controller(&mut self) -> Node {
        let controller = [active_controller(self.sim)];
        if self.chance(25) { self.victim(&controller) } else { self.victim(self.topology.nodes) }
    }

    /// The links on which a node opens connections, or accepts them, or both. They lead to all other nodes, or to one.
    fn links_of(&mut self, node: Node) -> Vec<(Node, Node)> {
        let mut others = Vec::from_iter(self.topology.nodes.iter().copied().filter(|other| *other != node));
        if self.chance(30) {
            let controller = active_controller(self.sim);
            others = vec![if node == controller { self.sim.pick(&others) } else { controller }];
            // The fault of a single link hits both its ends alike.
            self.victims.push(others[0]);
        }

        let (outbound, inbound) = self.sim.pick(&[(true, true), (true, true), (true, false), (false, true)]);
        let links = others.into_iter().flat_map(|it| [outbound.then_some((node, it)), inbound.then_some((it, node))]);
        links.flatten().collect()
    }

    fn reset(&mut self, links: &[(Node, Node)]) {
        for connection in Vec::from_iter(links.iter().flat_map(|(from, to)| self.sim.connections_between(from, to))) {
            self.sim.reset_connection(connection);
        }
    }
}

fn single_pause(week: &mut Week<'_>) {
    let node = week.victim(week.topology.nodes);
    week.while_paused(node, |week| week.work_for(MAX_SILENCE));
}

/// As when machines are patched one after the other. A controller-only node is restarted meanwhile.
fn pauses_in_turn(week: &mut Week<'_>) {
    // If the controller's pause followed a broker's, the two together could exceed that broker's session.
    let controller = active_controller(week.sim);
    let others = Vec::from_iter(week.topology.brokers.iter().copied().filter(|node| *node != controller));
    let second = week.victim(&others);
    let first = week.victim(&others);

    week.while_paused(first, |week| week.work_for(MAX_SILENCE));
    let gap_ms = week.sim.pick(&[1, 4000]);
    pause(week.sim, gap_ms);

    let duration = week.duration(MAX_SILENCE);
    week.while_paused(second, |week| {
        let end = Instant::now() + duration;
        if !week.topology.brokers.contains(&controller) {
            week.sim.run_for(duration / 2);
            week.sim.stop_node(controller);
            week.sim.start_node(controller);
        }
        week.sim.run_for(end - Instant::now());
    });
}

fn cut(week: &mut Week<'_>) {
    let node = week.victim(week.topology.nodes);
    week.disturb(node, LinkFault::Hold);
    week.work_for(MAX_SILENCE);
    week.sim.repair_links();
}

/// As while the firewall or the proxy of the traffic between the nodes restarts. It may also forget the other connections.
fn refusals(week: &mut Week<'_>) {
    let node = week.victim_or_controller();
    let links = week.links_of(node);
    for &(from, to) in &links {
        for port in [PORT, CONTROLLER_PORT] {
            week.sim.disturb_port(from, to, port, LinkFault::Reject);
        }
    }
    if week.chance(70) {
        week.reset(&Vec::from_iter(links.iter().flat_map(|&(from, to)| [(from, to), (to, from)])));
    }

    let max = week.sim.pick(&[SECOND, MAX_SILENCE, MAX_SILENCE]);
    week.work_for(max);
    week.sim.repair_links();
}

fn resets(week: &mut Week<'_>) {
    let node = week.victim_or_controller();
    let links = week.links_of(node);
    week.reset(&links);
    week.work_for(SECOND);
    week.reset(&links);
}

/// A broker's packets wait in a long queue, or share little bandwidth, or its followers do not get through at all.
fn full_link(week: &mut Week<'_>) {
    let node = week.victim(week.topology.brokers);
    let queue_ms = 250 + week.sim.random_below(400);
    match week.sim.random_below(5) {
        0 | 1 => week.disturb(node, LinkFault::Distance(queue_ms)),
        2 => week.disturb(node, LinkFault::Bandwidth(20)),
        _ => {
            for follower in week.topology.brokers.iter().filter(|other| **other != node) {
                week.sim.disturb_port(follower, node, PORT, LinkFault::Hold);
            }
        }
    }

    week.work_for(MAX_CONGESTION);
    week.sim.repair_links();
}

fn night(week: &mut Week<'_>) {
    week.journal.is_night.set(true);
    week.sim.run_for(NIGHT);
    week.journal.is_night.set(false);
    single_pause(week);
}

fn restart(week: &mut Week<'_>) {
    let node = week.victim(week.topology.nodes);
    week.while_stopped(node, |week| {
        week.work_for(10 * SECOND);
        if week.topology.controllers != [node] {
            week.await_tasks();
            week.check_doctor();
        }
    });

    week.await_tasks();

    // This start finds the records as the node has fetched them, before its own cleaner has run.
    if week.chance(40) {
        week.await_full_isr();
        week.while_stopped(node, |_| {});
    }
    week.elect_preferred_leaders();
}

/// All nodes at once. Kafka would lose records here, and so would brokers that have opted out of the syncs.
fn power_loss(week: &mut Week<'_>) {
    let crash = if week.properties.contains(NO_SYNCS) { Crash::Kill } else { Crash::PowerLoss };
    let nodes = week.topology.nodes;
    week.victims.extend(nodes);
    week.has_crashed = true;
    week.work_for(2 * SECOND);
    week.await_tasks();

    // Otherwise a round's write would hardly ever be in flight for as long as its acknowledgement takes.
    let has_writes_in_flight = week.chance(50);
    week.change_leaders(|week| {
        if has_writes_in_flight {
            nodes.iter().for_each(|node| week.sim.hang_fsyncs(node, Some("")));
            week.sim.run_for(SECOND / 5);
        }
        nodes.iter().for_each(|node| week.sim.crash_node_now(node, crash));
        if crash == Crash::PowerLoss {
            week.lost_power_at = Some(Instant::now());
        }
        nodes.iter().for_each(|node| week.sim.start_node(node));
        nodes.iter().for_each(|node| week.sim.await_running(node));
        week.await_full_isr();
    });
    week.elect_preferred_leaders();
}

fn rolling_restart(week: &mut Week<'_>) {
    for _ in week.topology.nodes {
        let node = week.victim(week.topology.nodes);
        week.while_stopped(node, |_| {});
        week.await_full_isr();
    }
    week.elect_preferred_leaders();
}

/// Replaces one replica of about half of the partitions. If every broker has one, it is removed first and then added again.
fn moves(week: &mut Week<'_>) {
    let mut removals = BTreeMap::new();
    let mut targets = BTreeMap::new();
    for ((topic, index), state) in week.partitions.clone() {
        if !week.tables.contains(&&*topic) && week.chance(50) {
            continue;
        }

        let partition = TopicPartition::new(topic, index);
        let mut replicas = state.replicas.to_vec();
        let removed = week.sim.pick(&replicas);
        replicas.retain(|replica| *replica != removed);
        let spare = week.topology.brokers.iter().map(|node| id(node)).find(|id| !state.replicas.contains(id));
        if spare.is_none() {
            removals.insert(partition.clone(), Some(replicas.clone()));
        }

        replicas.insert(week.sim.random_below(state.replicas.len() as u64) as usize, spare.unwrap_or(removed));
        targets.insert(partition, Some(replicas));
    }

    week.change_leaders(|week| {
        week.reassign(removals);
        week.await_reassignments();
        week.reassign(targets);
        if week.chance(30) {
            single_pause(week);
        } else {
            week.work_for(SECOND);
        }
        week.await_reassignments();
    });
    week.await_tasks();
    week.elect_preferred_leaders();
}
