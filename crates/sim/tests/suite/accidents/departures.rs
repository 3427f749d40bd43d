//! An acknowledged record leaves a broker's disk only for a reason, even if other replicas still have it.
//!
//! The reasons are a fault, a `*.cut` file or a stray directory on that disk, a complete remote segment, and the
//! retention, DeleteRecords or compaction that the ledger allows.

use std::collections::BTreeSet;

use milena_sim::Simulation;

use super::files::{StoredBatch, StoredRecord, remote_writes};
use super::oracle::{Replicas, kept};
use super::writes::{Ledger, Write};
use crate::topology::Node;

/// A record in a broker's log.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Holding {
    node: Node,
    topic: String,
    record: StoredRecord,
}

#[derive(Default)]
pub(super) struct Departures {
    /// The intact records of the last scan.
    held: BTreeSet<Holding>,
    /// Every place at which a write was seen.
    seen: BTreeSet<StoredRecord>,
    /// Only the ledger can explain these.
    departed: Vec<Holding>,
}

impl Departures {
    /// Notes the records that the brokers themselves have removed since the last scan.
    pub(super) fn observe(&mut self, sim: &Simulation, all: &Replicas) {
        let before = std::mem::take(&mut self.held);
        self.restart_from(all);

        for holding in before.difference(&self.held) {
            let Holding { node, topic, record } = holding;
            let replica = all.get(topic).and_then(|replicas| replicas.get(node));
            let is_explained = replica.is_some_and(|replica| replica.find(record.id, Some(record.offset)).is_some())
                || kept(sim, node).contains(record)
                || remote_writes(sim, topic).contains(&record.id);
            if !is_explained {
                self.departed.push(holding.clone());
            }
        }
    }

    /// Takes the scan after a fault.
    pub(super) fn restart_from(&mut self, all: &Replicas) {
        self.held.clear();
        for (topic, replicas) in all {
            for (node, replica) in replicas {
                for record in replica.intact().flat_map(StoredBatch::records) {
                    self.seen.insert(record);
                    self.held.insert(Holding { node, topic: topic.clone(), record });
                }
            }
        }
    }

    /// The acknowledged writes that have left a broker without a reason.
    pub(super) fn unexplained<'l>(&self, ledger: &'l Ledger) -> impl Iterator<Item = (Node, &'l Write)> {
        self.departed.iter().filter_map(|Holding { node, record, .. }| {
            let write = &ledger.writes[record.id.0];
            // A deposed leader drops its copy of a write whose retry the next leader has acknowledged.
            let is_retried = self.seen.iter().any(|other| other.id == record.id && other != record);
            (write.is_acknowledged && !is_retried && !ledger.is_removable(write)).then_some((*node, write))
        })
    }
}
