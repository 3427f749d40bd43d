//! Decides from the disks which losses the faults have made unavoidable.
//!
//! A batch is excused if a fault takes it from one replica while no other has it intact. No time passes between the scans
//! before and after a fault, so nothing that a node does is mistaken for one.
//!
//! | a valid batch | intact |
//! |---|---|
//! | in a segment or a complete `*.swap` file, fsynced or not, on a node that runs or is down | yes |
//! | in a remote segment whose upload is complete | yes |
//! | behind a flipped bit, or a shortened or removed segment, below the checkpointed recovery point | yes |
//! | behind a gap or a torn batch above that point | no: recovery cannot know what else the crash has lost |
//! | with a flipped bit in its offset or epoch, which no checksum covers | no |
//! | with the same records in another epoch, as on a deposed leader | no: that batch was not acknowledged |
//! | in a `*.cut` or `*.deleted` file, a stray directory or an unfinished move | no |

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::path::Path;

use milena_sim::Simulation;

use super::BROKERS;
use super::files::{METADATA_DIR, Replica, StoredBatch, cut_writes, remote_writes, replica_dirs};
use super::writes::{TRANSACTION_LOG, WriteId};
use crate::topology::Node;

/// The replicas by topic and broker.
pub(super) type Replicas = BTreeMap<String, BTreeMap<Node, Replica>>;

#[derive(Default)]
pub(super) struct Oracle {
    /// The bytes of each batch after a bit was flipped in it.
    pub(super) flipped: Vec<Vec<u8>>,
    /// The topics with a file that was flipped, shortened or removed.
    pub(super) damaged_topics: BTreeSet<String>,
    pub(super) excused: BTreeSet<WriteId>,
    /// A marker or a record of the transaction coordinator is excused, so any transaction may hang or change its outcome.
    pub(super) excuses_transactions: bool,
    /// The topics with damage that no replica can repair. They may wait for an operator, but must keep their other records.
    pub(super) beyond_repair: BTreeSet<String>,
    /// Each scan with its time.
    history: Vec<(String, Replicas)>,
}

impl Oracle {
    pub(super) fn scan(&self, sim: &Simulation) -> Replicas {
        let mut replicas = Replicas::new();
        for node in BROKERS {
            for (topic, dir) in replica_dirs(sim.disk(node)) {
                replicas.entry(topic).or_default().insert(node, Replica::read(sim.disk(node), dir, &self.flipped));
            }
        }
        replicas
    }

    pub(super) fn metadata_log(&self, sim: &Simulation, node: Node) -> Replica {
        Replica::read(sim.disk(node), Path::new(METADATA_DIR).join("__cluster_metadata-0"), &self.flipped)
    }

    /// Injects a fault that may destroy data on `node`, and excuses the batches whose last copy it destroys.
    pub(super) fn inject(&mut self, sim: &mut Simulation, node: Node, fault: impl FnOnce(&mut Simulation)) {
        let time = sim.elapsed();
        let before = self.scan(sim);
        fault(sim);
        assert_eq!(sim.elapsed(), time, "time has passed during a fault");
        let after = self.scan(sim);
        for (topic, replicas) in &before {
            let remaining = Vec::from_iter(after.get(topic).into_iter().flat_map(BTreeMap::values));
            let intact = remaining.iter().flat_map(|replica| replica.intact());
            let intact = BTreeSet::from_iter(intact.map(|batch| (batch.offsets.end, batch.epoch)));
            let held = replicas.get(node).into_iter().flat_map(|replica| &replica.batches);
            let remote = remote_writes(sim, topic);
            let held = held.filter(|batch| !batch.writes.iter().any(|(id, _)| remote.contains(id)));
            let destroyed = Vec::from_iter(held.filter(|batch| !intact.contains(&(batch.offsets.end, batch.epoch))));
            let Some(first) = destroyed.first() else { continue };
            let offsets = Vec::from_iter(destroyed.iter().map(|batch| &batch.offsets));
            sim.record(format_args!("excused: {offsets:?} of {topic}"));
            destroyed.iter().for_each(|batch| self.excuse(topic, batch));
            let leaves_hole = intact.last().is_some_and(|(end, _)| *end > first.offsets.end)
                || remaining.iter().any(|replica| replica.damage.is_some());
            if leaves_hole && self.damaged_topics.contains(topic) && self.beyond_repair.insert(topic.clone()) {
                sim.record(format_args!("{topic} is beyond repair"));
            }
        }
        self.history.push((format!("before the fault of {node} at {} ms", time.as_millis()), before));
        self.history.push(("after it".to_owned(), after));
    }

    fn excuse(&mut self, topic: &str, batch: &StoredBatch) {
        self.excused.extend(batch.writes.iter().map(|(id, _)| *id));
        self.excuses_transactions |= topic == TRANSACTION_LOG || batch.marker.is_some();
    }

    /// The replicas that held a write at each fault, and those that hold it now.
    pub(super) fn explain(&self, sim: &Simulation, topic: &str, id: WriteId) -> String {
        let now = (format!("at {} ms", sim.elapsed().as_millis()), self.scan(sim));
        let mut text = String::new();
        for (time, replicas) in self.history.iter().chain([&now]) {
            let holders = replicas.get(topic).into_iter().flatten().filter_map(|(node, replica)| {
                let StoredBatch { offsets, epoch, is_stranded, .. } = &replica.batches[replica.find(id, None)?];
                Some(format!("{node} in {offsets:?} of epoch {epoch}{}", if *is_stranded { ", stranded" } else { "" }))
            });
            writeln!(text, "  {time}: [{}]", Vec::from_iter(holders).join("; ")).unwrap();
        }
        for (node, replica) in now.1.get(topic).into_iter().flatten() {
            if cut_writes(sim.disk(node), &replica.dir).contains(&id) {
                writeln!(text, "  {node} has it in a *.cut file").unwrap();
            }
        }
        text
    }
}
