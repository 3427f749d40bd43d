//! The faults of a cluster. A restarted node is not waited for, so the next fault may overlap with its recovery.

use std::path::Path;
use std::time::Duration;

use milena_io::{Disk, Fault, FaultKind, StepKind};
use milena_sim::{Crash, Limp, LinkFault};

use super::{Cluster, LOG_DIRS};
use crate::history::ORDERS;
use crate::load::{CLIENT_HOSTS, pause};
use crate::tiered;
use crate::topology::{Node, Quorum, active_controller, node};

/// Longer than every timeout of the cluster.
const MAX_OUTAGE_MS: u64 = 4000;
/// Within `message.timestamp.after.max.ms`, so that records stay valid.
const CLOCK_SKEWS_MS: [i64; 4] = [-1_800_000, -5000, 5000, 1_800_000];
const DISK_ERRORS: [(FaultKind, StepKind); 9] = [
    (FaultKind::Io, StepKind::Read),
    (FaultKind::Io, StepKind::Write),
    (FaultKind::Io, StepKind::Sync),
    (FaultKind::Io, StepKind::SyncDir),
    (FaultKind::Io, StepKind::Rename),
    (FaultKind::NoSpace, StepKind::Write),
    (FaultKind::NoSpace, StepKind::Create),
    (FaultKind::NoSpace, StepKind::Sync),
    (FaultKind::OutOfFiles, StepKind::Create),
];

impl Cluster<'_> {
    /// Injects one fault or several that overlap, and ends them.
    pub(super) fn inject_fault(&mut self) {
        if self.sim.random_below(3) == 0 {
            self.start_operation();
            pause(self.sim, 100);
        }
        if !self.tiered_topics.is_empty() {
            tiered::disturb_store(self.sim, self.topology.brokers);
        }
        let node = self.victim();
        self.load.burst(self.sim);
        match self.sim.random_below(16) {
            0 => self.stop(node),
            1 | 2 => self.lose_power(node),
            3 => self.replace_disk(node),
            4 => self.leave_one_broker(),
            5 => self.restart_all(),
            6 | 7 => self.fail_disk(node),
            8 => self.disrupt_elections(),
            9..12 => {
                for _ in 0..6 {
                    self.begin_fault();
                    pause(self.sim, 1200);
                    if self.sim.random_below(3) == 0 {
                        self.end_faults();
                        self.load.burst(self.sim);
                    }
                }
            }
            _ => {
                self.begin_fault();
                pause(self.sim, MAX_OUTAGE_MS);
            }
        }
        self.end_faults();
    }

    /// Begins a fault that may overlap with any other.
    fn begin_fault(&mut self) {
        let node = self.victim();
        let nodes = self.topology.nodes;
        match self.sim.random_below(12) {
            0..3 => self.crash(node),
            3 => self.sim.set_suspended(node, true),
            // Clients still reach a leader that has been deposed.
            4 | 5 => self.partition(&[node], nodes),
            6 => {
                let side = [node, self.victim()];
                self.partition(&side, nodes);
            }
            7 => {
                let peer = self.sim.pick(nodes);
                self.partition(&[node], &[peer]);
            }
            8 => {
                let (clients, broker) = (self.sim.pick(&CLIENT_HOSTS), self.sim.pick(self.topology.brokers));
                self.partition(&[clients], &[broker]);
            }
            9 => {
                let skew_ms = self.sim.pick(&CLOCK_SKEWS_MS);
                self.sim.set_clock_skew(node, skew_ms);
                self.skewed.push(node);
            }
            10 => {
                let waits = Duration::from_millis(self.sim.pick(&[300, 800, 1300]));
                self.sim.set_limp(node, Some(Limp { runs: Duration::from_millis(50), waits }));
            }
            _ => {
                for connection in self.sim.connections(node) {
                    pause(self.sim, 30);
                    self.sim.reset_connection(connection);
                }
            }
        }
    }

    fn end_faults(&mut self) {
        self.sim.repair_links();
        self.skewed.drain(..).for_each(|node| self.sim.set_clock_skew(node, 0));
        for node in self.topology.nodes {
            self.sim.set_suspended(node, false);
            self.sim.set_limp(node, None);
            if self.sim.is_down(node) {
                self.sim.start_node(node);
                pause(self.sim, 300);
            }
        }
    }

    /// Any node, and the active controller more often than the others.
    fn victim(&mut self) -> Node {
        if self.sim.random_below(3) == 0 { active_controller(self.sim) } else { self.sim.pick(self.topology.nodes) }
    }

    /// A kill, or a power loss if the node has fsynced everything that it has acknowledged.
    fn safe_crash(&mut self, node: Node) -> Crash {
        let is_durable = self.fsync || !self.topology.brokers.contains(&node);
        if is_durable { self.sim.pick(&[Crash::Kill, Crash::PowerLoss]) } else { Crash::Kill }
    }

    fn crash(&mut self, node: Node) {
        let crash = self.safe_crash(node);
        self.sim.crash_node(node, crash);
    }

    /// Disturbs the links between `side` and the other `hosts`, in one direction or both.
    fn partition(&mut self, side: &[&str], hosts: &[&str]) {
        let fault = self.sim.pick(&[LinkFault::Hold, LinkFault::Hold, LinkFault::Cut, LinkFault::Delay(600)]);
        let (outbound, inbound) = self.sim.pick(&[(true, true), (true, true), (true, false), (false, true)]);
        for host in side {
            for peer in hosts.iter().filter(|peer| !side.contains(peer)) {
                if outbound {
                    self.sim.disturb_link(host, peer, fault);
                }
                if inbound {
                    self.sim.disturb_link(peer, host, fault);
                }
            }
        }
    }

    /// Half of the restarts come before any other node has noticed.
    fn stay_down(&mut self) {
        let max_ms = self.sim.pick(&[10, MAX_OUTAGE_MS]);
        pause(self.sim, max_ms);
    }

    fn stop(&mut self, node: Node) {
        self.sim.stop_node(node);
        self.stay_down();
    }

    /// Replication without fsync survives one unclean shutdown that loses data, so no other crash may overlap with it.
    fn lose_power(&mut self, node: Node) {
        self.await_full_isr();
        self.load.burst(self.sim);
        match self.sim.random_below(4) {
            // During the shutdown.
            0 => {
                self.sim.request_stop(node);
                pause(self.sim, 100);
            }
            // While it catches up after another crash.
            1 => {
                self.sim.crash_node(node, Crash::Kill);
                self.stay_down();
                self.sim.start_node(node);
                self.sim.await_running(node);
            }
            _ => {}
        }
        self.sim.crash_node(node, Crash::PowerLoss);
        self.stay_down();
        self.sim.start_node(node);
        self.await_full_isr();
    }

    /// Only a dynamic quorum can replace a voter, and only if it has others.
    fn replace_disk(&mut self, node: Node) {
        let topology = self.topology;
        if topology.controllers.contains(&node) && !topology.can_change_voters() {
            return self.stop(node);
        }
        self.await_full_isr();
        self.sim.crash_node(node, Crash::Kill);
        self.sim.format_node(node, topology.release, topology.joining_mode());
        self.stay_down();
        self.sim.start_node(node);
        if topology.controllers.contains(&node) {
            self.replace_voter(node, topology.quorum == Quorum::AutoJoin);
        }
        self.await_full_isr();
    }

    /// The remaining broker is below `min.insync.replicas`, and must neither acknowledge nor deliver a new record.
    fn leave_one_broker(&mut self) {
        let survivor = self.sim.pick(self.topology.brokers);
        for broker in self.topology.brokers.iter().filter(|broker| **broker != survivor) {
            pause(self.sim, 1000);
            self.crash(broker);
        }
        let sent = self.load.history.borrow().sent;
        self.load.burst(self.sim);
        pause(self.sim, 2 * MAX_OUTAGE_MS);
        let history = self.load.history.borrow();
        for id in history.acknowledged.iter().map(|(id, ..)| id).chain(history.tailed.values()) {
            assert!(id.sequence < sent[id.host], "{id:?} was acknowledged or read while only one broker was up");
        }
    }

    /// All nodes crash, or all get SIGTERM. A broker whose quorum has stopped first is killed after a grace period.
    fn restart_all(&mut self) {
        let nodes = self.topology.nodes;
        if self.sim.random_below(2) == 0 {
            nodes.iter().for_each(|node| self.sim.await_running(node));
            for node in nodes {
                self.sim.request_stop(node);
                self.sim.run_at_most(Duration::from_secs(1), |sim| sim.is_down(node));
            }
        }
        for node in nodes {
            let crash = self.safe_crash(node);
            self.sim.crash_node_now(node, crash);
        }
    }

    /// The node may exit, or serve on without a log directory. Its operator restarts it in either case.
    fn fail_disk(&mut self, node: Node) {
        let ((kind, on), times) = (self.sim.pick(&DISK_ERRORS), self.sim.pick(&[1, u64::MAX]));
        let path = self.sim.pick(&["", "__cluster_metadata", ORDERS, "__", ".log", LOG_DIRS[1]]);
        // The metadata log waits for a file descriptor in real time.
        let path_contains = if kind == FaultKind::OutOfFiles { ORDERS } else { path }.to_owned();
        self.sim.fail_disk(node, Fault { kind, on, path_contains, times });
        pause(self.sim, MAX_OUTAGE_MS);
        self.crash(node);
        if self.operation.is_some() {
            self.remove_left_replicas(node);
        }
    }

    /// A replica that is reassigned away from a failed directory, and then back to its broker, is in two directories.
    /// Startup rejects that, and asks the operator to remove the one in the failed directory.
    fn remove_left_replicas(&mut self, node: Node) {
        let disk = self.sim.disk(node);
        let exists = |dir: &str, name: &str| disk.metadata(&Path::new(dir).join(name)).unwrap().is_some();
        let has_failed = |dir| !exists(dir, "replica-evidence-checkpoint");
        let Some(failed) = LOG_DIRS.into_iter().find(|dir| has_failed(dir)).map(Path::new) else { return };
        for entry in disk.list(failed).unwrap_or_default() {
            if entry.is_dir && LOG_DIRS.iter().all(|dir| exists(dir, &entry.name)) {
                self.sim.record(format_args!("remove {} from {}", entry.name, failed.display()));
                disk.remove_dir_all(&failed.join(&entry.name)).unwrap();
                disk.sync_dir(failed).unwrap();
            }
        }
    }

    /// Takes the leader away, and restarts each of the next voters just after its vote.
    fn disrupt_elections(&mut self) {
        self.partition(&[active_controller(self.sim)], self.topology.nodes);
        for _ in 0..4 {
            let before = self.sim.quorum().last_vote;
            if !self.sim.run_at_most(Duration::from_secs(2), |sim| sim.quorum().last_vote != before) {
                return;
            }
            pause(self.sim, 10);
            let voter = node(self.sim.quorum().last_vote.unwrap().1.0);
            let crash = self.safe_crash(voter);
            self.sim.crash_node_now(voter, crash);
            self.sim.start_node(voter);
        }
    }
}
