//! The faults of a cluster. A restarted node is not waited for, so the next fault may overlap with its recovery.

use milena_sim::Crash;

use super::{BROKERS, Cluster, nodes, reassignment};
use crate::load::{CLIENT_HOSTS, pause};

/// Longer than every timeout of the cluster.
const MAX_OUTAGE_MS: u64 = 4000;

impl Cluster<'_> {
    /// Injects one fault, and ends it.
    pub(super) fn inject_fault(&mut self) {
        let (controller, first) = (self.controller, self.sim.random_below(3) as usize);
        let (broker, other) = (BROKERS[first], BROKERS[(first + 1 + self.sim.random_below(2) as usize) % 3]);
        match self.sim.random_below(14) {
            0 => self.restart(broker, None),
            1 | 2 => self.restart(broker, Some(Crash::Kill)),
            3 | 4 => self.lose_power(broker),
            5 => match self.pick(&[None, Some(Crash::Kill), Some(Crash::PowerLoss)]) {
                Some(Crash::PowerLoss) if BROKERS.contains(&controller) => self.lose_power(controller),
                crash => self.restart(controller, crash),
            },
            6 => self.kill_two(broker, other),
            7 => self.restart_all(),
            8 => self.disturb_links(broker, &[other]),
            9 => self.disturb_links(broker, &[controller]),
            // Clients still reach a leader that has been deposed.
            10 => self.disturb_links(broker, &Vec::from_iter(nodes(controller))),
            11 => match self.pick(&[None, Some(CLIENT_HOSTS[0]), Some(CLIENT_HOSTS[1])]) {
                None => self.disturb_links(controller, &BROKERS),
                Some(clients) => self.disturb_links(clients, &[broker]),
            },
            _ => {
                if let Some(earlier) = self.reassignment.take() {
                    self.sim.join(earlier);
                }
                self.reassignment = Some(reassignment::start(self.sim));
            }
        }
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.sim.random_below(choices.len() as u64) as usize]
    }

    /// `None` is a clean shutdown.
    fn restart(&mut self, node: &str, crash: Option<Crash>) {
        match crash {
            Some(crash) => self.sim.crash_node(node, crash),
            None => self.sim.stop_node(node),
        }
        let max_ms = self.pick(&[10, MAX_OUTAGE_MS]);
        pause(self.sim, max_ms);
        self.sim.start_node(node);
    }

    /// Replication without fsync survives one unclean shutdown that loses data, so no other crash may overlap with it.
    fn lose_power(&mut self, broker: &str) {
        self.await_full_isr();
        match self.sim.random_below(4) {
            // During the shutdown.
            0 => {
                self.sim.request_stop(broker);
                pause(self.sim, 400);
            }
            // While it catches up after another crash.
            1 => {
                self.restart(broker, Some(Crash::Kill));
                self.sim.await_running(broker);
            }
            _ => {}
        }
        self.restart(broker, Some(Crash::PowerLoss));
        self.await_full_isr();
    }

    /// The remaining broker is below `min.insync.replicas`, and must acknowledge nothing.
    fn kill_two(&mut self, first: &str, second: &str) {
        self.sim.crash_node(first, Crash::Kill);
        pause(self.sim, MAX_OUTAGE_MS / 2);
        self.sim.crash_node(second, Crash::Kill);
        let sent = self.load.history.borrow().sent;
        pause(self.sim, 2 * MAX_OUTAGE_MS);
        for (id, ..) in &self.load.history.borrow().acknowledged {
            assert!(id.sequence < sent[id.host], "{id:?} was acknowledged while only one broker was up");
        }
        [first, second].into_iter().for_each(|broker| self.sim.start_node(broker));
    }

    fn restart_all(&mut self) {
        nodes(self.controller).for_each(|node| self.sim.stop_node(node));
        for node in nodes(self.controller) {
            self.sim.start_node(node);
            pause(self.sim, 500);
        }
    }

    fn disturb_links(&mut self, host: &str, peers: &[&str]) {
        let (kind, peers) = (self.sim.random_below(4), Vec::from_iter(peers.iter().filter(|peer| **peer != host)));
        for peer in &peers {
            match kind {
                0 => self.sim.hold_link(host, peer),
                1 => self.sim.cut_link(host, peer),
                2 => self.sim.cut_link_one_way(host, peer),
                _ => self.sim.cut_link_one_way(peer, host),
            }
        }
        pause(self.sim, MAX_OUTAGE_MS);
        peers.iter().for_each(|peer| self.sim.repair_link(host, peer));
    }
}
