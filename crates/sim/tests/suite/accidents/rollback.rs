//! Nodes that go back to an earlier copy of their disks.

use std::collections::{BTreeMap, BTreeSet};

use milena_sim::Backup;

use super::Accidents;
use super::files::replica_dirs;
use super::writes::OFFSETS_LOG;
use crate::load::pause;
use crate::topology::Node;

/// One copy of every node's disks.
#[derive(Clone)]
pub(super) struct ClusterBackup {
    disks: BTreeMap<Node, Backup>,
    method: Method,
    /// The topics that existed before the first copy.
    topics: BTreeSet<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Method {
    /// Atomic snapshots at the same moment.
    AtOnce,
    /// Atomic snapshots with writes between them.
    NodeByNode,
    /// Each node is stopped for its copy.
    Stopped,
    /// The nodes go on writing during the copy.
    FileByFile,
}

pub(super) const METHODS: [Method; 4] = [Method::AtOnce, Method::NodeByNode, Method::Stopped, Method::FileByFile];

impl Accidents<'_> {
    pub(super) fn back_up(&mut self, method: Method) {
        // Under later faults, a voter may not have the newest topics yet.
        let topics = match self.backups.first() {
            Some(first) => first.topics.clone(),
            None => self.writer.ledger.borrow().topics.keys().cloned().collect(),
        };
        let mut disks = BTreeMap::new();
        for node in self.shuffled(self.topology.nodes) {
            match method {
                Method::NodeByNode => self.write(1),
                Method::Stopped => self.stop(node),
                Method::AtOnce | Method::FileByFile => {}
            }
            self.sim.record(format_args!("backup {} of {node}: {method:?}", self.backups.len()));
            let is_atomic = method != Method::FileByFile;
            disks.insert(node, if is_atomic { Backup::of(self.sim.disk(node)) } else { self.copy_files(node) });
            if method == Method::Stopped {
                self.bring_back(node);
            }
        }
        self.backups.push(ClusterBackup { disks, method, topics });
    }

    fn copy_files(&mut self, node: Node) -> Backup {
        let disk = self.sim.disk(node).clone();
        let mut backup = Backup::begin();
        while backup.copy_next(&disk, |count| self.sim.random_below(count as u64) as usize) {
            if self.sim.random_below(50) == 0 {
                self.writer.burst(self.sim);
                pause(self.sim, 800);
            }
        }
        backup
    }

    /// Restores these nodes from one of the backups, and leaves them down.
    pub(super) fn roll_back(&mut self, nodes: &[Node]) {
        let has_voter = nodes.iter().any(|node| self.topology.controllers.contains(node));
        if has_voter && self.damaged_voter.is_some() {
            return;
        }
        let number = self.sim.random_below(self.backups.len() as u64) as usize;
        let backup = self.backups[number].clone();
        self.sim.record(format_args!("roll {nodes:?} back to backup {number}"));
        if has_voter {
            self.oracle.lasting_topics = Some(backup.topics);
        }
        for topic in self.oracle.scan(self.sim).keys() {
            self.oracle.allow_fork(self.sim, topic);
        }
        for node in nodes {
            if backup.method == Method::FileByFile {
                self.oracle.damaged_topics.extend(replica_dirs(self.sim.disk(node)).into_keys());
            }
            self.enlarge_disk(node);
            self.oracle.inject(self.sim, node, |sim| sim.restore_node(node, &backup.disks[node]));
            if backup.method == Method::FileByFile {
                self.check_copied_offsets(node);
            }
            self.last_victim = Some(node);
        }
        // As the manual says, because clients reject metadata with earlier epochs.
        if has_voter {
            self.writer.restart(self.sim);
        }
    }

    /// Every commit has a key of its own, so a gap or an overlap shows that the log was copied during a compaction. A
    /// broker takes such a gap for the work of its cleaner.
    fn check_copied_offsets(&mut self, node: Node) {
        let replica = self.oracle.scan(self.sim).remove(OFFSETS_LOG).and_then(|mut replicas| replicas.remove(node));
        if replica.is_some_and(|it| it.batches.windows(2).any(|pair| pair[0].offsets.end != pair[1].offsets.start)) {
            self.sim.record(format_args!("{OFFSETS_LOG} is beyond repair"));
            self.oracle.beyond_repair.insert(OFFSETS_LOG.to_owned());
            self.has_torn_offsets = true;
        }
    }
}
