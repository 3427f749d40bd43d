//! Compares the segment files of all replicas, batch by batch.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use milena_client::{Client, TopicPartition};
use milena_io::{Disk, FileExt, OpenMode, SimDisk};
use milena_raft::wire::METADATA_TOPIC;
use milena_sim::{Simulation, cleaned_to};

use super::LOG_DIRS;
use super::cleanup::{COMPACTED, EXPIRING, TRIMMED};
use crate::topology::{Node, node};
use crate::watcher::PartitionId;

/// Coordinators write without clients too, so a follower may be a fetch behind for a moment. It may also be
/// repairing the holes that a power loss has left.
const MAX_ATTEMPTS: usize = 20;
const ATTEMPT_INTERVAL: Duration = Duration::from_millis(100);

/// The part of a log that is compared.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Extent {
    Whole,
    /// The segments that no replica has deleted.
    Local,
    /// Those from the log start offset on. A former leader may keep uncommitted batches below it.
    Readable,
    /// Those from this offset on. A new replica copies compacted batches to its last segment, and their source may be gone.
    Uncleaned(i64),
}

pub(crate) struct Replica {
    /// By base offset.
    pub(crate) batches: BTreeMap<i64, Vec<u8>>,
    /// The offset after the last invalid or repeated batch.
    hole_end: Option<i64>,
    start_offset: i64,
    /// The base offset of the last segment, which this replica has not compacted.
    active_base_offset: i64,
}

pub(crate) fn check_identical(sim: &mut Simulation, partition: &PartitionId, replicas: &[i32], is_tiered: bool) {
    let wanted = [TopicPartition::new(&*partition.0, partition.1)];
    let log_start = sim.block_on(async move |clients| {
        let mut consumer = clients.build(Client::builder()).consumer().build().unwrap();
        consumer.beginning_offsets(&wanted).await.into_iter().next().unwrap().1.unwrap()
    });
    let extent = if is_tiered { Extent::Local } else { Extent::Whole };
    let extent = cleaned_to(&partition.0, partition.1).map_or(extent, Extent::Uncleaned);
    await_identical(sim, partition, log_start, &Vec::from_iter(replicas.iter().copied().map(node)), extent);
}

/// Every node has the metadata log, as a voter or an observer.
pub(super) fn check_metadata_logs(sim: &mut Simulation, nodes: &[Node]) {
    await_identical(sim, &(METADATA_TOPIC.to_owned(), 0), 0, nodes, Extent::Whole);
}

pub(crate) fn await_identical(
    sim: &mut Simulation,
    partition: &PartitionId,
    log_start: i64,
    nodes: &[Node],
    extent: Extent,
) {
    let mut attempts = 1;
    while let Some(offset) = first_difference(sim, partition, log_start, nodes, extent) {
        assert!(attempts < MAX_ATTEMPTS, "the replicas of {partition:?} differ at offset {offset}");
        attempts += 1;
        sim.run_for(ATTEMPT_INTERVAL);
    }
}

fn first_difference(
    sim: &Simulation,
    partition: &PartitionId,
    log_start: i64,
    nodes: &[Node],
    extent: Extent,
) -> Option<i64> {
    let replicas = Vec::from_iter(nodes.iter().map(|node| read_past_holes(sim.disk(node), partition)));
    // Nothing restores the records below the log start offset.
    let hole_end = replicas.iter().filter_map(|replica| replica.hole_end).max();
    if hole_end > Some(log_start) {
        return hole_end;
    }
    // Each replica trims or compacts by itself.
    let first_comparable = |replica: &Replica| match &*partition.0 {
        METADATA_TOPIC | EXPIRING | TRIMMED => replica.start_offset,
        topic if topic.starts_with("__") || topic == COMPACTED => replica.active_base_offset,
        _ if extent != Extent::Whole => replica.start_offset,
        _ => 0,
    };
    let from = replicas.iter().map(first_comparable).chain(hole_end).max().unwrap();
    let from = match extent {
        Extent::Whole | Extent::Local => from,
        Extent::Readable => from.max(log_start),
        Extent::Uncleaned(offset) => from.max(offset),
    };
    let batches = replicas.iter().flat_map(|replica| replica.batches.range(from..));
    let different =
        batches.filter(|(offset, batch)| replicas.iter().any(|other| other.batches.get(offset) != Some(batch)));
    different.map(|(offset, _)| *offset).min()
}

pub(crate) fn read(disk: &SimDisk, partition: &PartitionId) -> Replica {
    let replica = read_past_holes(disk, partition);
    assert_eq!(replica.hole_end, None, "{partition:?} has an invalid batch");
    replica
}

fn read_past_holes(disk: &SimDisk, (topic, index): &PartitionId) -> Replica {
    let mut dirs = LOG_DIRS.iter().map(|dir| PathBuf::from(format!("{dir}/{topic}-{index}")));
    let dir = dirs.find(|dir| disk.metadata(dir).unwrap().is_some()).expect("a replica has no directory");
    let names = disk.list(&dir).unwrap().into_iter().map(|entry| entry.name);
    let mut base_offsets: Vec<i64> = names.filter_map(|name| name.strip_suffix(".log")?.parse().ok()).collect();
    base_offsets.sort_unstable();
    let mut batches = BTreeMap::new();
    let mut hole_end = None;
    for &base_offset in &base_offsets {
        let file = disk.open(&dir.join(format!("{base_offset:020}.log")), OpenMode::Read).unwrap();
        let content = file.read_all(u64::MAX).unwrap();
        let mut rest = &content[..];
        hole_end = hole_end.min(Some(base_offset));
        while let Some(batch) = milena_records::batches(rest).next() {
            let last = batches.keys().next_back().copied();
            match batch {
                Ok(batch) if batch.verify_crc().is_ok() && Some(batch.base_offset()) > last => {
                    hole_end = hole_end.min(Some(batch.base_offset()));
                    batches.insert(batch.base_offset(), batch.bytes().to_vec());
                    rest = &rest[batch.size()..];
                }
                _ => {
                    hole_end = Some(i64::MAX);
                    rest = &rest[1..];
                }
            }
        }
    }
    Replica { batches, hole_end, start_offset: base_offsets[0], active_base_offset: *base_offsets.last().unwrap() }
}
