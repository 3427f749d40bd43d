//! Reads the replicas on a simulated disk, without the log's own code. Every topic has one partition.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};

use milena_io::{Disk, Entry, FileExt, OpenMode, SimDisk};
use milena_records::{Batch, EndTransaction, batches};
use milena_sim::Simulation;

use super::writes::WriteId;
use crate::cluster::LOG_DIRS;
use crate::tiered;

pub(super) const METADATA_DIR: &str = "/metadata";

/// A batch with a valid checksum, and with the offset and epoch that it was written with.
pub(super) struct StoredBatch {
    /// An index of [`Replica::segments`].
    pub(super) segment: usize,
    pub(super) bytes: Range<usize>,
    pub(super) offsets: Range<i64>,
    pub(super) epoch: i32,
    /// The writes in it, with their offsets.
    pub(super) writes: Vec<(WriteId, i64)>,
    /// The producer id, if the batch is transactional.
    pub(super) producer: Option<i64>,
    pub(super) marker: Option<EndTransaction>,
    /// It follows a gap or a torn batch at or above the recovery point, where recovery must end the log.
    pub(super) is_stranded: bool,
}

/// A write at one place of a log. A retry may have stored it at another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct StoredRecord {
    pub(super) id: WriteId,
    pub(super) offset: i64,
    epoch: i32,
}

impl StoredBatch {
    pub(super) fn records(&self) -> impl Iterator<Item = StoredRecord> {
        self.writes.iter().map(|&(id, offset)| StoredRecord { id, offset, epoch: self.epoch })
    }
}

/// A record's key and value.
pub(super) type Payload = [Option<Vec<u8>>; 2];

#[derive(Default)]
pub(super) struct Replica {
    pub(super) dir: PathBuf,
    pub(super) segments: Vec<PathBuf>,
    pub(super) batches: Vec<StoredBatch>,
    /// The checkpointed one.
    pub(super) recovery_point: i64,
    /// The file and position of the first invalid batch that DeleteRecords has not removed.
    pub(super) damage: Option<(PathBuf, usize)>,
}

pub(super) fn content(disk: &SimDisk, path: &Path) -> Vec<u8> {
    disk.open(path, OpenMode::Read).unwrap().read_all(u64::MAX).unwrap()
}

/// The directory of each topic's replica. The target of a move counts once the original is gone.
pub(super) fn replica_dirs(disk: &SimDisk) -> BTreeMap<String, PathBuf> {
    let mut dirs = BTreeMap::new();
    for log_dir in LOG_DIRS.map(Path::new) {
        for entry in disk.list(log_dir).unwrap_or_default() {
            let Some((topic, suffix)) = entry.name.split_once("-0") else { continue };
            if suffix.is_empty() || (suffix.ends_with("-future") && !dirs.contains_key(topic)) {
                dirs.insert(topic.to_owned(), log_dir.join(&entry.name));
            }
        }
    }
    dirs
}

fn checkpointed(disk: &SimDisk, dir: &Path, file: &str) -> Option<i64> {
    let (topic, _) = dir.file_name()?.to_str()?.split_once("-0")?;
    let checkpoint = disk.read_durable(&dir.with_file_name(file))?;
    str::from_utf8(&checkpoint)
        .ok()?
        .lines()
        .find_map(|line| line.strip_prefix(topic)?.strip_prefix(" 0 ")?.parse().ok())
}

fn valid_batch(bytes: &[u8]) -> Option<Batch<'_>> {
    batches(bytes).next()?.ok().filter(|batch| batch.verify_crc().is_ok())
}

fn writes_in(batch: &Batch<'_>) -> Vec<(WriteId, i64)> {
    let records = batch.plain_records().unwrap().map(Result::unwrap);
    records.filter_map(|record| Some((WriteId::of(&record)?, record.offset(batch)))).collect()
}

/// All files below a directory.
pub(super) fn all_files(disk: &SimDisk, dir: &Path) -> Vec<PathBuf> {
    let entries = disk.list(dir).unwrap_or_default().into_iter().map(|entry| (dir.join(entry.name), entry.is_dir));
    entries.flat_map(|(path, is_dir)| if is_dir { all_files(disk, &path) } else { vec![path] }).collect()
}

/// The records below a directory that are kept for an operator: in `*.cut` files, and in the segments of stray directories.
pub(super) fn kept_records(disk: &SimDisk, dir: &Path) -> Vec<StoredRecord> {
    let is_stray = dir.to_string_lossy().ends_with("-stray");
    let mut found = Vec::new();
    for Entry { name, is_dir } in disk.list(dir).unwrap_or_default() {
        if is_dir && !name.ends_with("-delete") {
            found.extend(kept_records(disk, &dir.join(name)));
        } else if name.ends_with(".cut") || (is_stray && name.ends_with(".log")) {
            let bytes = content(disk, &dir.join(name));
            let mut position = 0;
            while position < bytes.len() {
                let batch = valid_batch(&bytes[position..]);
                position += batch.as_ref().map_or(1, Batch::size);
                let Some(batch) = batch else { continue };
                let epoch = batch.partition_leader_epoch();
                found.extend(writes_in(&batch).into_iter().map(|(id, offset)| StoredRecord { id, offset, epoch }));
            }
        }
    }
    found
}

/// The writes in the completely uploaded segments of a topic.
pub(super) fn remote_writes(sim: &Simulation, topic: &str) -> Vec<WriteId> {
    let mut found = Vec::new();
    for segment in tiered::keys(sim, topic).iter().filter_map(|key| key.strip_suffix(".rsm-manifest")) {
        for batch in batches(&sim.store().object(&format!("{segment}.log")).unwrap_or_default()) {
            let batch = batch.ok().filter(|batch| batch.verify_crc().is_ok());
            found.extend(writes_in(&batch.expect("a damaged segment was uploaded")).into_iter().map(|(id, _)| id));
        }
    }
    found
}

impl Replica {
    /// `flipped` has the bytes of each batch with a flipped bit, which may be in its length or outside its checksum.
    pub(super) fn read(disk: &SimDisk, dir: PathBuf, flipped: &[Vec<u8>]) -> Self {
        let recovery_point = checkpointed(disk, &dir, "recovery-point-offset-checkpoint").unwrap_or(0);
        let log_start_offset = checkpointed(disk, &dir, "log-start-offset-checkpoint");
        let mut replica = Self { recovery_point, dir, ..Self::default() };
        // Unknown at the start, and after a flipped batch.
        let mut next_offset = None;
        let mut is_stranded = false;
        for entry in disk.list(&replica.dir).unwrap_or_default() {
            let Some((base_offset, "log" | "log.swap")) = entry.name.split_once('.') else { continue };
            next_offset = next_offset.or(base_offset.parse().ok());
            let path = replica.dir.join(&entry.name);
            let bytes = content(disk, &path);
            let mut position = 0;
            while position < bytes.len() {
                let rest = &bytes[position..];
                if let Some(batch) = flipped.iter().find(|batch| rest.starts_with(batch)) {
                    replica.damage.get_or_insert((path.clone(), position));
                    position += batch.len();
                    next_offset = None;
                    continue;
                }
                let Some(batch) = valid_batch(rest) else {
                    replica.damage.get_or_insert((path.clone(), position));
                    next_offset = next_offset.or(Some(replica.recovery_point));
                    // Nothing restores the records below the log start offset, so the log continues after them.
                    let resumes = |at: &usize| {
                        valid_batch(&bytes[*at..]).is_some_and(|it| log_start_offset >= Some(it.base_offset()))
                    };
                    position = (position..bytes.len()).find(resumes).unwrap_or(bytes.len());
                    continue;
                };
                if log_start_offset >= Some(batch.base_offset()) {
                    replica.damage = None;
                }
                is_stranded |= next_offset.is_some_and(|next| batch.base_offset() > replica.recovery_point.max(next));
                next_offset = next_offset.max(Some(batch.next_offset()));
                replica.batches.push(StoredBatch {
                    segment: replica.segments.len(),
                    bytes: position..position + batch.size(),
                    offsets: batch.base_offset()..batch.next_offset(),
                    epoch: batch.partition_leader_epoch(),
                    writes: if replica.dir.starts_with(METADATA_DIR) { Vec::new() } else { writes_in(&batch) },
                    producer: batch.is_transactional().then(|| batch.producer_id()),
                    marker: EndTransaction::of(&batch),
                    is_stranded,
                });
                position += batch.size();
            }
            replica.segments.push(path);
        }
        replica
    }

    pub(super) fn intact(&self) -> impl Iterator<Item = &StoredBatch> {
        self.batches.iter().filter(|batch| !batch.is_stranded)
    }

    /// All records by offset, with the markers and those of the coordinators.
    pub(super) fn payloads(&self, disk: &SimDisk) -> BTreeMap<i64, Payload> {
        let segments = Vec::from_iter(self.segments.iter().map(|path| content(disk, path)));
        let mut payloads = BTreeMap::new();
        for stored in &self.batches {
            let batch = valid_batch(&segments[stored.segment][stored.bytes.clone()]).unwrap();
            for record in batch.plain_records().unwrap().map(Result::unwrap) {
                payloads.insert(record.offset(&batch), [record.key, record.value].map(|it| it.map(<[u8]>::to_vec)));
            }
        }
        payloads
    }

    /// The index of the batch that has this write, at this offset if one is given.
    pub(super) fn find(&self, id: WriteId, offset: Option<i64>) -> Option<usize> {
        let is_match = |found: &(WriteId, i64)| found.0 == id && offset.is_none_or(|offset| offset == found.1);
        self.batches.iter().position(|batch| batch.writes.iter().any(is_match))
    }

    /// Whether the transaction of a batch is committed. `None` if no marker follows it.
    pub(super) fn is_committed(&self, index: usize) -> Option<bool> {
        let mut later = self.batches[index..].iter().filter(|batch| batch.producer == self.batches[index].producer);
        later.find_map(|batch| batch.marker).map(|marker| marker.committed)
    }
}
