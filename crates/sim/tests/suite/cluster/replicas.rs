//! Compares the segment files of all replicas, batch by batch.

use std::path::PathBuf;
use std::time::Duration;

use milena_io::{Disk, FileExt, OpenMode, SimDisk};
use milena_sim::Simulation;

use super::BROKERS;
use super::watcher::PartitionId;

/// The bytes of a batch's base offset and length.
const LOG_OVERHEAD: usize = 12;
/// Coordinators write without clients too, so a follower may be a fetch behind for a moment.
const MAX_ATTEMPTS: usize = 20;
const ATTEMPT_INTERVAL: Duration = Duration::from_millis(100);

struct Replica {
    /// Each batch with its base offset.
    batches: Vec<(i64, Vec<u8>)>,
    /// The base offset of the last segment, which is never compacted.
    active_base_offset: i64,
}

pub(super) fn check_identical(sim: &mut Simulation, partitions: &[PartitionId]) {
    assert!(!partitions.is_empty());
    for partition in partitions {
        let mut attempts = 1;
        while let Some(offset) = first_difference(sim, partition) {
            assert!(attempts < MAX_ATTEMPTS, "the replicas of {partition:?} differ at offset {offset}");
            attempts += 1;
            sim.run_for(ATTEMPT_INTERVAL);
        }
    }
}

fn first_difference(sim: &Simulation, partition: &PartitionId) -> Option<i64> {
    let mut replicas = BROKERS.map(|broker| read(sim.disk(broker), partition));
    // Each replica of an internal topic compacts by itself.
    if partition.0.starts_with("__") {
        let from = replicas.iter().map(|replica| replica.active_base_offset).max()?;
        replicas.iter_mut().for_each(|replica| replica.batches.retain(|(offset, _)| *offset >= from));
    }
    let longest = replicas.iter().map(|replica| replica.batches.len()).max()?;
    let mut rows = (0..longest).map(|at| replicas.each_ref().map(|replica| replica.batches.get(at)));
    let different = rows.find(|[a, b, c]| a != b || a != c)?;
    different.into_iter().flatten().map(|(offset, _)| *offset).min()
}

fn read(disk: &SimDisk, (topic, index): &PartitionId) -> Replica {
    let dir = PathBuf::from(format!("/data/{topic}-{index}"));
    let names = disk.list(&dir).unwrap().into_iter().map(|entry| entry.name);
    let mut base_offsets: Vec<i64> = names.filter_map(|name| name.strip_suffix(".log")?.parse().ok()).collect();
    base_offsets.sort_unstable();
    let mut batches = Vec::new();
    for base_offset in &base_offsets {
        let file = disk.open(&dir.join(format!("{base_offset:020}.log")), OpenMode::Read).unwrap();
        let content = file.read_all(u64::MAX).unwrap();
        let mut rest = &content[..];
        while let Some(header) = rest.first_chunk::<LOG_OVERHEAD>() {
            let (offset, length) = (header.first_chunk().unwrap(), header.last_chunk().unwrap());
            let batch = rest.split_off(..LOG_OVERHEAD + u32::from_be_bytes(*length) as usize).unwrap();
            batches.push((i64::from_be_bytes(*offset), batch.to_vec()));
        }
    }
    Replica { batches, active_base_offset: *base_offsets.last().unwrap() }
}
