//! The faults that destroy data. The oracle observes each of them.

use std::path::Path;

use milena_io::{Disk, OpenMode};
use milena_sim::Crash;

use super::Accidents;
use super::files::{Replica, StoredBatch, content, replica_dirs};
use super::writes::{COMPACTED, OFFSETS_LOG, PLAIN, TRANSACTION_LOG, TRIMMED};
use crate::topology::Node;

pub(super) const LOGS: [&str; 5] = [PLAIN, TRIMMED, COMPACTED, OFFSETS_LOG, TRANSACTION_LOG];
/// The base offset, length, leader epoch and magic, which the checksum does not cover.
const UNCHECKED_BYTES: usize = 17;
const LOWEST_OFFSET_BYTE: usize = 7;

fn is_compacted(topic: &str) -> bool {
    topic == COMPACTED || topic.starts_with("__")
}

impl Accidents<'_> {
    pub(super) fn lose_power(&mut self, node: Node) {
        self.oracle.inject(self.sim, node, |sim| sim.crash_node_now(node, Crash::PowerLoss));
    }

    /// Whether `node` may lose its metadata. If so and it is a voter, no other voter may. None may after a rollback of voters.
    pub(super) fn claim_metadata(&mut self, node: Node) -> bool {
        let voters = self.topology.controllers;
        let has_spare = voters.len() > 1 && self.oracle.lasting_topics.is_none();
        !voters.contains(&node) || (has_spare && *self.damaged_voter.get_or_insert(node) == node)
    }

    /// Kills a node, and gives it empty disks if the quorum can afford that.
    pub(super) fn replace_disks(&mut self, node: Node) {
        self.sim.crash_node_now(node, Crash::Kill);
        if self.claim_metadata(node) {
            let topology = self.topology;
            self.full_disks.remove(node);
            self.enlarge_disk(node);
            self.oracle.inject(self.sim, node, |sim| sim.format_node(node, topology.release, topology.joining_mode()));
        }
    }

    fn replica(&self, node: Node, topic: &str) -> Option<Replica> {
        let disk = self.sim.disk(node);
        Some(Replica::read(disk, replica_dirs(disk).remove(topic)?, &self.oracle.flipped))
    }

    /// Flips a bit below the checkpointed recovery point. Above it, damage looks like a torn write.
    pub(super) fn flip_record_bit(&mut self, node: Node, topic: &str) {
        let Some(replica) = self.replica(node, topic) else { return };
        let durable = replica.batches.iter().take_while(|batch| batch.offsets.end <= replica.recovery_point).count();
        if durable > 0 {
            self.oracle.damaged_topics.insert(topic.to_owned());
        }
        self.flip_bit(node, &replica, durable, is_compacted(topic));
    }

    /// Spares the last fsynced batch, where damage looks like a torn write.
    pub(super) fn flip_metadata_bit(&mut self, node: Node) {
        if self.claim_metadata(node) {
            let log = self.oracle.metadata_log(self.sim, node);
            let durable_len = |path: &Path| self.sim.disk(node).read_durable(path).map_or(0, |bytes| bytes.len());
            let durable = log.batches.iter().take_while(|it| it.bytes.end <= durable_len(&log.segments[it.segment]));
            let candidates = durable.count().saturating_sub(1);
            self.flip_bit(node, &log, candidates, false);
        }
    }

    /// Flips a bit in one of the first `candidates` batches.
    fn flip_bit(&mut self, node: Node, replica: &Replica, candidates: usize, has_gaps: bool) {
        if candidates == 0 {
            return;
        }
        let batch = &replica.batches[self.sim.random_below(candidates as u64) as usize];
        let span = self.sim.pick(&[UNCHECKED_BYTES, batch.bytes.len(), batch.bytes.len()]);
        let byte = match self.sim.random_below(span as u64) as usize {
            // Nothing shows that a batch has moved within a gap that compaction has left.
            LOWEST_OFFSET_BYTE if has_gaps => LOWEST_OFFSET_BYTE - 1,
            byte => byte,
        };
        let bit = self.sim.random_below(8) as u8;
        let path = &replica.segments[batch.segment];
        let mut flipped = content(self.sim.disk(node), path)[batch.bytes.clone()].to_vec();
        flipped[byte] ^= 1 << bit;
        self.oracle.flipped.push(flipped);
        self.sim.record(format_args!("damage byte {byte} of the batch {:?}", batch.offsets));
        self.oracle.inject(self.sim, node, |sim| sim.flip_bit(node, path, (batch.bytes.start + byte) as u64, bit));
    }

    /// Shortens or removes a file of each of these topics, on a node that is down. After a kill a broker trusts a tail that
    /// shows no damage, so the node loses power unless it has stopped cleanly.
    pub(super) fn lose_files(&mut self, node: Node, topics: &[&str]) {
        let has_marker =
            |dir: &&str| self.sim.disk(node).read_durable(&Path::new(dir).join(".kafka_cleanshutdown")).is_some();
        let is_clean = self.log_dirs.iter().all(has_marker);
        if !is_clean {
            self.lose_power(node);
        }
        for topic in topics {
            let Some(replica) = self.replica(node, topic).filter(|it| !it.batches.is_empty()) else { continue };
            let StoredBatch { segment, bytes, .. } = self.sim.pick(&Vec::from_iter(&replica.batches));
            let path = &replica.segments[*segment];
            // After a crash, the loss of whole batches can look like an interrupted deletion or compaction.
            let leaves_evidence = is_clean || (*segment > 0 && !is_compacted(topic));
            let disk = self.sim.disk(node).clone();
            self.oracle.damaged_topics.insert((*topic).to_owned());
            self.oracle.inject(self.sim, node, |sim| match sim.random_below(4) {
                0 => {
                    while let Some(dir) = replica_dirs(&disk).get(*topic) {
                        sim.record(format_args!("remove {} on {node}", dir.display()));
                        disk.remove_dir_all(dir).unwrap();
                    }
                }
                1 if leaves_evidence => {
                    sim.record(format_args!("remove {} on {node}", path.display()));
                    disk.remove_file(path).unwrap();
                }
                choice => {
                    let torn =
                        if choice == 2 && leaves_evidence { 0 } else { 1 + sim.random_below(bytes.len() as u64 - 1) };
                    sim.record(format_args!("shorten {} on {node} to {} + {torn} bytes", path.display(), bytes.start));
                    disk.open(path, OpenMode::Write).unwrap().truncate(bytes.start as u64 + torn).unwrap();
                }
            });
            disk.sync_file_system(Path::new("/")).unwrap();
        }
    }
}
