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
//!
//! A log may *fork* at a rollback or an unclean election. Only the writes that all replicas have must then stay in it. The
//! others may move to a `*.cut` file or a stray directory, and may vanish only if a fault *destroys* their last copy.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::path::Path;

use milena_sim::Simulation;

use super::BROKERS;
use super::departures::Departures;
use super::files::{METADATA_DIR, Replica, StoredBatch, StoredRecord, kept_records, remote_writes, replica_dirs};
use super::writes::{COMPACTED, TRANSACTION_LOG, WriteId};
use crate::cluster::LOG_DIRS;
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
    /// The writes of which a fault has left neither an intact nor a kept copy.
    pub(super) destroyed: BTreeSet<WriteId>,
    /// The topics with an excused batch.
    shortened: BTreeSet<String>,
    /// The topics that may fork, with the writes that all their replicas have had ever since.
    forks: BTreeMap<String, BTreeSet<WriteId>>,
    /// Once a voter has gone back: the topics that are in every copy of the metadata. The others may be forgotten.
    pub(super) lasting_topics: Option<BTreeSet<String>>,
    /// The first write after all forks were resolved.
    pub(super) settled_from: Option<WriteId>,
    pub(super) departures: Departures,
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

    /// Notes the records that have left a disk since the last fault or call.
    pub(super) fn observe(&mut self, sim: &Simulation) {
        let all = self.scan(sim);
        self.departures.observe(sim, &all);
    }

    pub(super) fn metadata_log(&self, sim: &Simulation, node: Node) -> Replica {
        Replica::read(sim.disk(node), Path::new(METADATA_DIR).join("__cluster_metadata-0"), &self.flipped)
    }

    /// Injects a fault that may destroy data on `node`, and excuses the batches whose last copy it destroys.
    pub(super) fn inject(&mut self, sim: &mut Simulation, node: Node, fault: impl FnOnce(&mut Simulation)) {
        let time = sim.elapsed();
        let before = self.scan(sim);
        let kept_before = kept(sim, node);
        self.departures.observe(sim, &before);
        fault(sim);
        assert_eq!(sim.elapsed(), time, "time has passed during a fault");
        let after = self.scan(sim);
        self.departures.restart_from(&after);
        self.note_destroyed(sim, &before, &after, node, kept_before);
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

    /// Compares records, because the batches of a fork can have equal offsets and epochs. `held` has those that `node` had kept.
    fn note_destroyed(
        &mut self,
        sim: &Simulation,
        before: &Replicas,
        after: &Replicas,
        node: Node,
        mut held: Vec<StoredRecord>,
    ) {
        let batches = before.values().filter_map(|replicas| replicas.get(node)).flat_map(|replica| &replica.batches);
        held.extend(batches.flat_map(StoredBatch::records));
        let intact = after.values().flat_map(BTreeMap::values).flat_map(Replica::intact).flat_map(StoredBatch::records);
        let left = BTreeSet::from_iter(intact.chain(BROKERS.into_iter().flat_map(|broker| kept(sim, broker))));
        self.destroyed.extend(held.iter().filter(|record| !left.contains(record)).map(|record| record.id));
        for (topic, common) in &mut self.forks {
            if before.get(topic).is_some_and(|replicas| replicas.contains_key(node)) {
                let own =
                    after.get(topic).and_then(|replicas| replicas.get(node)).map(intact_records).unwrap_or_default();
                *common = own.iter().map(|record| record.id).filter(|id| common.contains(id)).collect();
            }
        }
    }

    /// From now on, any replica of this topic may be elected.
    pub(super) fn allow_fork(&mut self, sim: &Simulation, topic: &str) {
        self.excuses_transactions |= [COMPACTED, TRANSACTION_LOG].contains(&topic);
        if !self.forks.contains_key(topic) {
            let read = |disk| Some(Replica::read(disk, replica_dirs(disk).remove(topic)?, &self.flipped));
            let replicas = BROKERS.into_iter().filter_map(|node| {
                let had_replica =
                    self.history.iter().any(|(_, all)| all.get(topic).is_some_and(|it| it.contains_key(node)));
                read(sim.disk(node)).or_else(|| had_replica.then(Replica::default))
            });
            let common = replicas.map(|replica| intact_records(&replica)).reduce(|one, other| &one & &other);
            self.forks.insert(topic.to_owned(), common.iter().flatten().map(|record| record.id).collect());
        }
    }

    /// Whether a fork may have taken a write out of its log.
    pub(super) fn may_be_cut(&self, topic: &str, id: WriteId) -> bool {
        let may_be_forgotten = self.lasting_topics.as_ref().is_some_and(|lasting| !lasting.contains(topic));
        self.settled_from.is_none_or(|first| id < first)
            && (may_be_forgotten || self.forks.get(topic).is_some_and(|common| !common.contains(&id)))
    }

    /// Whether a broker may have a reason to report a loss.
    pub(super) fn may_have_lost(&self, topic: &str) -> bool {
        self.shortened.contains(topic) || self.forks.contains_key(topic)
    }

    fn excuse(&mut self, topic: &str, batch: &StoredBatch) {
        self.shortened.insert(topic.to_owned());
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
        for node in BROKERS.into_iter().filter(|node| kept(sim, node).iter().any(|record| record.id == id)) {
            writeln!(text, "  {node} has it in a *.cut file or a stray directory").unwrap();
        }
        text
    }
}

fn intact_records(replica: &Replica) -> BTreeSet<StoredRecord> {
    replica.intact().flat_map(StoredBatch::records).collect()
}

pub(super) fn kept(sim: &Simulation, node: Node) -> Vec<StoredRecord> {
    LOG_DIRS.iter().flat_map(|dir| kept_records(sim.disk(node), Path::new(dir))).collect()
}

/// The writes that any broker keeps for an operator.
pub(super) fn kept_writes(sim: &Simulation) -> BTreeSet<WriteId> {
    BROKERS.into_iter().flat_map(|broker| kept(sim, broker)).map(|record| record.id).collect()
}
