//! Random faults. None waits for the recovery from another, and a node may stay away until the end.

use std::time::Duration;

use milena_client::TopicPartition;
use milena_client::admin::ReplicaMove;
use milena_io::{Fault, FaultKind, StepKind};
use milena_sim::{CONTROLLER_PORT, Crash, LinkFault, PORT};
use tokio::time::timeout;

use super::damage::LOGS;
use super::writes::BURST_TIMEOUT;
use super::{Accidents, BROKERS};
use crate::load::pause;
use crate::tiered;
use crate::topology::{Node, id};

/// A node that cannot stop, for lack of a quorum, is killed after this time.
const GRACE_PERIOD: Duration = Duration::from_millis(1500);

impl Accidents<'_> {
    pub(super) fn inject_fault(&mut self) {
        self.during_burst(Self::random_fault);
    }

    fn random_fault(&mut self, node: Node, broker: Node, topic: &str) {
        match self.sim.random_below(20) {
            0 => self.sim.crash_node(node, Crash::Kill),
            1..4 => {
                // The kill chooses the disk operation that the power loss interrupts.
                self.sim.crash_node(node, Crash::Kill);
                self.lose_power(node);
            }
            4 => self.crash_all(),
            5 => self.stop(node),
            6 => self.replace_disks(node),
            7..10 => self.flip_record_bit(broker, topic),
            10 => self.flip_metadata_bit(node),
            11 => {
                self.stop(broker);
                self.lose_files(broker, &[topic]);
            }
            12 => {
                self.sim.crash_node(broker, Crash::Kill);
                self.lose_files(broker, &[topic]);
            }
            13 => self.fill_disk(broker),
            14 => self.sim.set_suspended(node, true),
            15 | 16 => self.hang_disk(broker, topic),
            _ => self.disturb_network(node),
        }
    }

    /// Injects a fault during or just after a burst, with a random node, broker and topic. Some of the nodes that are down then return.
    pub(super) fn during_burst(&mut self, fault: impl FnOnce(&mut Self, Node, Node, &str)) {
        let node = self.sim.pick(self.topology.nodes);
        let broker = self.sim.pick(&BROKERS);
        let topic = self.sim.pick(&LOGS);
        self.start_operation(broker);
        if self.is_tiered {
            tiered::disturb_store(self.sim, &BROKERS);
        }
        self.writer.burst(self.sim);
        pause(self.sim, 80);
        fault(self, node, broker, topic);
        let max_ms = self.sim.pick(&[20, 500, 500, 4000]);
        pause(self.sim, max_ms);
        if self.sim.random_below(3) == 0 {
            self.sim.repair_links();
        }
        for node in self.shuffled(self.topology.nodes) {
            if self.sim.random_below(3) > 0 {
                self.bring_back(node);
            }
        }
    }

    /// Sometimes creates a topic, or moves a broker's replicas between its log directories.
    fn start_operation(&mut self, broker: Node) {
        let writer = self.writer.clone();
        match self.sim.random_below(8) {
            0 => {
                let name = format!("at{}", self.sim.elapsed().as_millis());
                self.sim.record(format_args!("create the topic {name}"));
                self.sim.spawn("operator", async move |_| {
                    timeout(BURST_TIMEOUT, writer.create_topic(&name, &[1, 2, 3], &[])).await
                });
            }
            1 | 2 if self.log_dirs.len() > 1 => {
                let to = self.sim.pick(self.log_dirs);
                self.move_replicas(broker, &LOGS, to);
            }
            _ => {}
        }
    }

    pub(super) fn move_replicas(&mut self, broker: Node, topics: &[&str], to: &str) {
        self.sim.record(format_args!("move the replicas of {broker} to {to}"));
        let moves = topics.iter().map(|&topic| ReplicaMove {
            partition: TopicPartition::new(topic, 0),
            broker: id(broker),
            to: to.to_owned(),
        });
        let moves = moves.collect();
        let admin = self.writer.client.admin();
        self.sim.spawn("operator", async move |_| timeout(BURST_TIMEOUT, admin.alter_replica_log_dirs(moves)).await);
    }

    fn disturb_network(&mut self, node: Node) {
        let fault = self.sim.pick(&[LinkFault::Hold, LinkFault::Cut, LinkFault::Reject]);
        let others = Vec::from_iter(self.topology.nodes.iter().copied().filter(|other| *other != node));
        match self.sim.random_below(5) {
            0 => {
                let host = self.sim.pick(&others);
                self.sim.set_stale_name(node, host);
                self.reset_connections(node);
            }
            1 | 2 => {
                let port = self.sim.pick(&[PORT, CONTROLLER_PORT]);
                others.iter().for_each(|other| self.sim.disturb_port(other, node, port, fault));
            }
            _ => {
                for other in others {
                    self.sim.disturb_link(node, other, fault);
                    self.sim.disturb_link(other, node, fault);
                }
            }
        }
    }

    pub(super) fn reset_connections(&mut self, node: Node) {
        self.sim.connections(node).into_iter().for_each(|connection| self.sim.reset_connection(connection));
    }

    /// Each node is killed or loses power, at the same moment.
    pub(super) fn crash_all(&mut self) {
        for node in self.topology.nodes {
            match self.sim.random_below(3) {
                0 => self.sim.crash_node_now(node, Crash::Kill),
                _ => self.lose_power(node),
            }
        }
    }

    /// Stops a node, cleanly if it can.
    pub(super) fn stop(&mut self, node: Node) {
        if self.sim.is_running(node) {
            self.sim.request_stop(node);
            self.sim.run_at_most(GRACE_PERIOD, |sim| sim.is_down(node));
        }
        if !self.sim.is_down(node) {
            self.sim.crash_node_now(node, Crash::Kill);
        }
    }

    /// The log directories stay full across restarts. The metadata log is on another disk.
    pub(super) fn fill_disk(&mut self, node: Node) {
        self.full_disks.insert(node);
        for dir in self.log_dirs {
            for on in [StepKind::Create, StepKind::Write, StepKind::Allocate] {
                let path_contains = format!("{dir}/");
                self.sim.fail_disk(node, Fault { kind: FaultKind::NoSpace, on, path_contains, times: u64::MAX });
            }
        }
    }

    /// The fsyncs of one topic or of all hang until the process or the faults end.
    fn hang_disk(&mut self, broker: Node, topic: &str) {
        let path_contains = self.sim.pick(&[topic, ""]);
        self.sim.hang_fsyncs(broker, Some(path_contains));
        self.writer.burst(self.sim);
        pause(self.sim, 3000);
    }

    /// Resumes or starts a node.
    pub(super) fn bring_back(&mut self, node: Node) {
        self.sim.set_suspended(node, false);
        if self.sim.is_down(node) {
            self.follow_exit_message(node);
            if self.full_disks.contains(node) {
                self.fill_disk(node);
            }
            self.sim.start_node(node);
            let max_ms = self.sim.pick(&[10, 500, 1500]);
            pause(self.sim, max_ms);
        }
    }

    pub(super) fn end_faults(&mut self) {
        BROKERS.iter().for_each(|broker| self.sim.hang_fsyncs(broker, None));
        self.sim.repair_links();
        if self.is_tiered {
            tiered::repair_store(self.sim, &BROKERS);
        }
        // A full disk fails the directory of a leader until a restart.
        std::mem::take(&mut self.full_disks).into_iter().for_each(|node| self.sim.crash_node_now(node, Crash::Kill));
        self.shuffled(self.topology.nodes).into_iter().for_each(|node| self.bring_back(node));
    }
}
