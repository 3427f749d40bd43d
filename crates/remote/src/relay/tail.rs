//! The records after a partition's last remote segment, which a restore takes from the relay's objects.

mod chain;
mod download;
mod export;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use milena_config::mirror::RejoinPoint;
use milena_io::objects::ObjectInfo;
use milena_log::RemoteState;
use milena_metadata::PartitionId;
use milena_protocol::Uuid;
use milena_types::{LeaderEpoch, Offset};

use super::object::{self, Entry};
use crate::history::History;
use crate::layout::{SegmentStore, is_lasting};
use crate::rehearsal;
use crate::retry::retry;
use crate::stranded::Cuts;
pub use export::{Export, Exported, Mode};

/// The indexes that are read at a time.
const CONCURRENCY: usize = 64;
/// Enough for the index of 500 partitions.
const FIRST_READ_BYTES: u64 = 32 << 10;
/// The size at which a tail is cut into segments.
const SEGMENT_BYTES: u32 = 64 << 20;

/// A range, and the object that has it.
#[derive(Default)]
struct Located {
    entry: Entry,
    key: Arc<str>,
    uploaded_ms: i64,
    /// Tells the broker's process that has uploaded it from the others.
    process: usize,
    /// Whether its end was lowered to an offset that need not begin one of its batches.
    may_end_in_batch: bool,
}

/// The records that continue one partition. It is empty until [`find`] has run.
#[derive(Default)]
pub struct RelayedRecords {
    start: Offset,
    /// That of the newest segment. No earlier leader continues the log.
    last_epoch: Option<LeaderEpoch>,
    /// The state at `start`, unless the log begins there.
    state: Option<RemoteState>,
    ranges: Vec<Located>,
    beginnings: chain::Beginnings,
    /// Only the records that this history keeps are taken.
    pub history: History,
    /// The latest leader epoch of the partition in any object, unless that is before the newest segment's.
    pub latest_epoch: Option<LeaderEpoch>,
    /// The rejoin points, each with the part that the keys of its cluster's objects have.
    rejoins: Vec<(String, RejoinPoint)>,
    /// Where the records end that a gap cuts off.
    pub unreachable_end: Option<Offset>,
    /// Whether this is the last known partition of its topic, and the objects have later ones.
    pub has_unknown_successors: bool,
}

impl RelayedRecords {
    /// The tail of a log that starts at `log_start`, and whose newest segment ends in `state`.
    pub fn after(log_start: Offset, state: Option<RemoteState>) -> Self {
        let last_epoch = state.as_ref().and_then(|state| Some(state.epochs().last()?.epoch));
        let state = state.filter(|state| state.next_offset() > log_start);
        Self { start: state.as_ref().map_or(log_start, RemoteState::next_offset), last_epoch, state, ..Self::default() }
    }

    /// Leaves out the records that a rejoin has given up.
    #[must_use]
    pub fn without(self, cuts: &Cuts) -> Self {
        Self { rejoins: cuts.points().map(|(cluster, point)| (format!("/{cluster}/"), point)).collect(), ..self }
    }

    /// The leader epoch of the last rejoin. The log must go on in a later one, or its new records would count as stranded.
    pub fn rejoin_epoch(&self) -> Option<LeaderEpoch> {
        self.rejoins.iter().map(|(_, point)| point.epoch).max()
    }

    /// The offsets of the records.
    pub fn offsets(&self) -> std::ops::Range<Offset> {
        self.start..self.ranges.last().map_or(self.start, |last| last.entry.offsets.end)
    }

    /// The leader epoch of its last record.
    pub fn epoch(&self) -> Option<LeaderEpoch> {
        self.ranges.last().map(|last| last.entry.epoch)
    }

    /// The leader epochs of the whole log with it, each with an offset that it has. The first of an epoch is where it begins.
    pub fn epochs(&self) -> impl Iterator<Item = (LeaderEpoch, Offset)> {
        let before = self.state.iter().flat_map(RemoteState::epochs).map(|entry| (entry.epoch, entry.start_offset));
        before.chain(self.ranges.iter().map(|range| (range.entry.epoch, range.entry.offsets.start)))
    }

    /// About the size of each of its segments, and the time of that one's last upload.
    pub fn segments(&self) -> Vec<(u32, i64)> {
        let mut segments = Vec::<(u32, i64)>::new();
        for range in &self.ranges {
            let (size, _) = segments.pop_if(|(size, _)| *size < SEGMENT_BYTES).unwrap_or_default();
            segments.push((size.saturating_add(range.entry.length), range.uploaded_ms));
        }
        segments
    }

    fn add(&mut self, range: Located) {
        // Also a range that a segment has may show a rollback.
        self.beginnings.add(&range);
        self.latest_epoch = self.latest_epoch.max(Some(range.entry.epoch));
        if range.entry.offsets.end > self.start {
            self.ranges.push(range);
        }
    }

    fn choose(&mut self) {
        self.beginnings.drop_rolled_back(&mut self.ranges);
        chain::drop_truncated(&mut self.ranges, &self.history);
        for (cluster, point) in &self.rejoins {
            chain::cut(&mut self.ranges, point.offset, |it| it.entry.epoch < point.epoch && it.key.contains(cluster));
        }
        self.ranges.retain(|range| range.entry.offsets.end > self.start);

        let newest = |ranges: &[Located]| ranges.iter().map(|it| (it.entry.epoch, it.entry.offsets.end)).max();
        let seen = newest(&self.ranges);
        let last_epoch = self.last_epoch.filter(|_| self.state.is_some());
        self.ranges = chain::follow(self.start, last_epoch, std::mem::take(&mut self.ranges));
        self.unreachable_end = seen.filter(|_| seen > newest(&self.ranges)).map(|(_, end)| end);
    }
}

/// The objects of the cluster with this [incarnation](crate::ownership::incarnation).
///
/// # Errors
/// The store's, once they have lasted for `patience`.
pub async fn list(store: &SegmentStore, cluster: Uuid, patience: Duration) -> io::Result<Vec<ObjectInfo>> {
    retry(patience, async |_| store.objects().list(&super::directory(store, cluster)).try_collect().await).await
}

/// Fills the tails from the indexes of `objects`, and calls `progress` for each. Returns the faults of the unreadable ones.
///
/// # Errors
/// The store's, once they have lasted for `patience`.
pub async fn find(
    store: &SegmentStore,
    objects: Vec<ObjectInfo>,
    tails: Vec<(PartitionId, &mut RelayedRecords)>,
    patience: Duration,
    mut progress: impl FnMut(),
) -> io::Result<Vec<io::Error>> {
    let mut tails = tails
        .into_iter()
        .map(|((topic, index), tail)| ((rehearsal::original(topic), index), tail))
        .collect::<BTreeMap<_, _>>();
    let read = async |(object, process): (ObjectInfo, usize)| {
        (retry(patience, async |_| read_index(store, &object.key).await).await, object, process)
    };
    let mut indexes = stream::iter(with_processes(objects)).map(read).buffer_unordered(CONCURRENCY);
    let mut faults = Vec::new();
    while let Some((index, object, process)) = indexes.next().await {
        progress();
        let key = Arc::from(object.key);
        let index = index.or_else(|error| match error.kind() {
            // It has expired since the listing.
            io::ErrorKind::NotFound => Ok(Vec::new()),
            _ if is_lasting(&error) => {
                faults.push(milena_objects::with_key(error, &key));
                Ok(Vec::new())
            }
            _ => Err(error),
        });
        for entry in index? {
            let of_topic = (entry.partition.0, i32::MIN)..=entry.partition;
            let Some((partition, tail)) = tails.range_mut(of_topic).next_back() else { continue };
            if *partition != entry.partition {
                tail.has_unknown_successors = true;
            } else if Some(entry.epoch) >= tail.last_epoch {
                let key = Arc::clone(&key);
                let uploaded_ms = object.modified_ms;
                tail.add(Located { entry, key, uploaded_ms, process, may_end_in_batch: false });
            }
        }
    }

    for tail in tails.into_values() {
        tail.choose();
        tail.end_with_whole_batch(store, patience).await?;
    }
    Ok(faults)
}

/// Numbers the processes that have written these objects. Each has counted from a random number of 62 bits.
fn with_processes(objects: Vec<ObjectInfo>) -> Vec<(ObjectInfo, usize)> {
    const MAX_DISTANCE: u64 = 1 << 32;
    let number = |object: &ObjectInfo| object.key.rsplit('/').next().and_then(|it| u64::from_str_radix(it, 16).ok());
    let numbers = objects.iter().filter_map(number).collect::<BTreeSet<_>>();

    let is_first = |number: &u64| numbers.range(number.saturating_sub(MAX_DISTANCE)..*number).next().is_none();
    let firsts = Vec::from_iter(numbers.iter().copied().filter(is_first));
    let process = |object: &ObjectInfo| firsts.partition_point(|first| Some(*first) <= number(object));
    let processes = Vec::from_iter(objects.iter().map(process));
    objects.into_iter().zip(processes).collect()
}

pub(super) async fn read_index(store: &SegmentStore, key: &str) -> io::Result<Vec<Entry>> {
    let mut start = store.objects().get(key, 0..FIRST_READ_BYTES).await?.bytes;
    let end = object::index_end(key, &start)?;
    if end > start.len() {
        start = store.objects().get(key, 0..end as u64).await?.bytes;
    }
    object::decode(key, &start)
}
