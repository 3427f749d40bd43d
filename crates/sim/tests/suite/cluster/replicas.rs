//! Compares the segment files of all replicas, batch by batch.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use milena_io::{Disk, FileExt, OpenMode, SimDisk};
use milena_raft::wire::METADATA_TOPIC;
use milena_sim::Simulation;

use super::LOG_DIRS;
use super::cleanup::{COMPACTED, EXPIRING, TRIMMED};
use crate::topology::{Node, node};
use crate::watcher::PartitionId;

/// Coordinators write without clients too, so a follower may be a fetch behind for a moment. It may also be
/// repairing the holes that a power loss has left.
const MAX_ATTEMPTS: usize = 20;
const ATTEMPT_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) struct Replica {
    /// By base offset.
    pub(crate) batches: BTreeMap<i64, Vec<u8>>,
    start_offset: i64,
    /// The base offset of the last segment, which is never compacted.
    active_base_offset: i64,
}

pub(super) fn check_identical(sim: &mut Simulation, partition: &PartitionId, replicas: &[i32]) {
    await_identical(sim, partition, &Vec::from_iter(replicas.iter().copied().map(node)));
}

/// Every node has the metadata log, as a voter or an observer.
pub(super) fn check_metadata_logs(sim: &mut Simulation, nodes: &[Node]) {
    await_identical(sim, &(METADATA_TOPIC.to_owned(), 0), nodes);
}

fn await_identical(sim: &mut Simulation, partition: &PartitionId, nodes: &[Node]) {
    let mut attempts = 1;
    while let Some(offset) = first_difference(sim, partition, nodes) {
        assert!(attempts < MAX_ATTEMPTS, "the replicas of {partition:?} differ at offset {offset}");
        attempts += 1;
        sim.run_for(ATTEMPT_INTERVAL);
    }
}

fn first_difference(sim: &Simulation, partition: &PartitionId, nodes: &[Node]) -> Option<i64> {
    let replicas: Vec<_> = match nodes.iter().map(|node| try_read(sim.disk(node), partition)).collect() {
        Ok(replicas) => replicas,
        Err(offset) => return Some(offset),
    };
    // Each replica trims or compacts by itself.
    let first_comparable = |replica: &Replica| match &*partition.0 {
        METADATA_TOPIC | EXPIRING | TRIMMED => replica.start_offset,
        topic if topic.starts_with("__") || topic == COMPACTED => replica.active_base_offset,
        _ => 0,
    };
    let from = replicas.iter().map(first_comparable).max().unwrap();
    let batches = replicas.iter().flat_map(|replica| replica.batches.range(from..));
    let different =
        batches.filter(|(offset, batch)| replicas.iter().any(|other| other.batches.get(offset) != Some(batch)));
    different.map(|(offset, _)| *offset).min()
}

pub(crate) fn read(disk: &SimDisk, partition: &PartitionId) -> Replica {
    try_read(disk, partition).unwrap()
}

/// The error is the base offset of a segment with an invalid or repeated batch.
fn try_read(disk: &SimDisk, (topic, index): &PartitionId) -> Result<Replica, i64> {
    let mut dirs = LOG_DIRS.iter().map(|dir| PathBuf::from(format!("{dir}/{topic}-{index}")));
    let dir = dirs.find(|dir| disk.metadata(dir).unwrap().is_some()).expect("a replica has no directory");
    let names = disk.list(&dir).unwrap().into_iter().map(|entry| entry.name);
    let mut base_offsets: Vec<i64> = names.filter_map(|name| name.strip_suffix(".log")?.parse().ok()).collect();
    base_offsets.sort_unstable();
    let mut batches = BTreeMap::new();
    for base_offset in &base_offsets {
        let file = disk.open(&dir.join(format!("{base_offset:020}.log")), OpenMode::Read).unwrap();
        let content = file.read_all(u64::MAX).unwrap();
        for batch in milena_records::batches(&content) {
            let batch = batch.map_err(|_| *base_offset)?;
            if batches.insert(batch.base_offset(), batch.bytes().to_vec()).is_some() {
                return Err(*base_offset);
            }
        }
    }
    Ok(Replica { batches, start_offset: base_offsets[0], active_base_offset: *base_offsets.last().unwrap() })
}
