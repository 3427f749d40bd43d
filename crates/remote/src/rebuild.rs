//! Rebuilds the metadata of a partition's segments from their objects.

mod rewind;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io;

use futures_util::{StreamExt, TryStreamExt, stream};
use milena_io::objects::ObjectInfo;
use milena_log::{EpochEntry, RemoteState};
use milena_protocol::Uuid;
use milena_records::any_batches;
use milena_types::{BrokerId, Offset};

use crate::layout::{IndexKind, Layout, Manifest, ObjectKind, Scan, SegmentKey, SegmentStore, corrupt, is_lasting};
use crate::segment::{RemoteSegment, SegmentState, TopicIdPartition};
pub use rewind::rewind;

/// The segments of one partition that are examined at a time.
const CONCURRENCY: usize = 16;
/// Limit on the segments of one search for which the store fails without a lasting cause.
const MAX_FAILURES: usize = 3;

/// The objects of one segment.
#[derive(Default)]
pub(crate) struct Objects {
    log: Option<(SegmentKey, ObjectInfo)>,
    others: Vec<ObjectKind>,
}

impl Objects {
    pub(crate) fn add(&mut self, key: SegmentKey, object: ObjectInfo) {
        match key.kind {
            ObjectKind::Log => self.log = Some((key, object)),
            kind => self.others.push(kind),
        }
    }

    fn first_missing(&self, store: &SegmentStore) -> Option<ObjectKind> {
        store.kinds().into_iter().find(|kind| match kind {
            ObjectKind::Log => self.log.is_none(),
            ObjectKind::Index(IndexKind::Transaction) => false,
            kind => !self.others.contains(kind),
        })
    }
}

/// A segment with an object that cannot be read.
#[derive(Debug)]
pub struct Unreadable {
    /// From its keys.
    pub id: Uuid,
    /// From its keys.
    pub start_offset: Offset,
    /// See [`is_lasting`].
    pub error: io::Error,
}

/// The segments in the store, by start offset. They may overlap, diverge and leave gaps.
#[derive(Default)]
pub struct Found {
    /// The segments that were read.
    pub segments: Vec<RemoteSegment>,
    /// The others that have all their objects.
    pub unreadable: Vec<Unreadable>,
    /// The segments that have lost an object, or whose upload or deletion is unfinished.
    pub incomplete: Vec<Unreadable>,
}

/// A search for the segments of one partition. It keeps what it has read, so that a retry requests only the rest.
#[derive(Default)]
pub struct Search {
    described: RefCell<BTreeMap<Uuid, RemoteSegment>>,
    checks_logs: bool,
}

impl Search {
    /// Also reads a byte of each log. A lifecycle rule may archive the logs, and leave their small manifests.
    pub fn with_logs() -> Self {
        Self { checks_logs: true, ..Self::default() }
    }

    /// The number of segments that were read so far.
    pub fn progress(&self) -> usize {
        self.described.borrow().len()
    }

    pub(crate) fn clear(&self) {
        self.described.take();
    }

    /// Sends no request for the segments whose id is not wanted.
    ///
    /// # Errors
    /// When the listing fails, or so many requests that the store is the likely cause.
    pub async fn run(
        &self,
        store: &SegmentStore,
        partition: &TopicIdPartition,
        is_wanted: impl Fn(Uuid) -> bool,
    ) -> io::Result<Found> {
        let mut listed = list(store, partition).await?;
        let starts = listed.keys().map(|(start, _)| *start).collect::<BTreeSet<_>>();
        listed.retain(|(_, id), _| is_wanted(*id));
        let mut found = Found::default();
        listed.retain(|&(start_offset, id), objects| {
            let Some(kind) = objects.first_missing(store) else { return true };
            let key = store.key(&SegmentKey { partition: partition.clone(), start_offset, id, kind });
            let error = io::Error::new(io::ErrorKind::NotFound, format!("{key} is lost, or was never uploaded"));
            found.incomplete.push(Unreadable { id, start_offset, error });
            false
        });
        let described = stream::iter(listed).map(async |((start_offset, id), objects)| {
            let known = self.described.borrow().get(&id).cloned();
            let result = if known.is_some() { Ok(known) } else { self.describe(store, objects, &starts).await };
            result.map_err(|error| Unreadable { id, start_offset, error })
        });
        let mut described = described.buffered(CONCURRENCY);
        let mut failures = 0;
        while let Some(result) = described.next().await {
            match result {
                Ok(segment) => found.segments.extend(segment),
                // It has expired since the listing.
                Err(it) if it.error.kind() == io::ErrorKind::NotFound => {}
                Err(it) => {
                    failures += usize::from(!is_lasting(&it.error));
                    if failures > MAX_FAILURES {
                        return Err(it.error);
                    }
                    found.unreadable.push(it);
                }
            }
        }
        Ok(found)
    }

    async fn describe(
        &self,
        store: &SegmentStore,
        objects: Objects,
        starts: &BTreeSet<Offset>,
    ) -> io::Result<Option<RemoteSegment>> {
        let Some(segment) = describe(store, objects, starts).await? else { return Ok(None) };
        if self.checks_logs {
            store.check_stored_log(&segment).await?;
        }
        self.described.borrow_mut().insert(segment.id, segment.clone());
        Ok(Some(segment))
    }
}

/// By start offset and id.
async fn list(store: &SegmentStore, partition: &TopicIdPartition) -> io::Result<BTreeMap<(Offset, Uuid), Objects>> {
    let directory = store.partition_directory(partition);
    let mut listing = store.objects().list(&directory);
    let mut listed = BTreeMap::<_, Objects>::new();
    while let Some(object) = listing.try_next().await? {
        let Some(key) = store.parse_key(&object.key) else { continue };
        let objects = listed.entry((key.start_offset, key.id)).or_default();
        objects.add(SegmentKey { partition: partition.clone(), ..key }, object);
    }
    Ok(listed)
}

/// `None` for a segment whose upload or deletion is unfinished.
pub(crate) async fn describe(
    store: &SegmentStore,
    objects: Objects,
    starts: &BTreeSet<Offset>,
) -> io::Result<Option<RemoteSegment>> {
    let Some((key, log)) = objects.log.as_ref().filter(|_| objects.first_missing(store).is_none()) else {
        return Ok(None);
    };
    if let Layout::Aiven(_) = store.layout() {
        return store.describe(key).await.map(Some);
    }
    // An empty segment stands for lost offsets, and ends where the next begins.
    let next_start = starts.range(key.start_offset..).nth(1).copied();
    if log.size == 0 && next_start.is_none() {
        return Ok(None);
    }
    let has_txn_index = objects.others.contains(&ObjectKind::Index(IndexKind::Transaction));
    from_files(store, key.clone(), log, has_txn_index, next_start).await.map(Some)
}

/// `LocalTieredStorage` keeps no metadata, so this reads the indexes and the batches after their last entry.
async fn from_files(
    store: &SegmentStore,
    key: SegmentKey,
    log: &ObjectInfo,
    has_txn_index: bool,
    next_start: Option<Offset>,
) -> io::Result<RemoteSegment> {
    let start_offset = key.start_offset;
    let mut segment = RemoteSegment {
        partition: key.partition,
        id: key.id,
        start_offset,
        last_offset: start_offset,
        max_timestamp_ms: log.modified_ms,
        size: i32::try_from(log.size).map_err(|_| corrupt(&log.key, "is too large for a segment"))?.unsigned_abs(),
        epochs: Vec::new(),
        txn_index_empty: !has_txn_index,
        custom_metadata: None,
        state: SegmentState::CopyFinished,
        broker: BrokerId(-1),
        event_timestamp_ms: log.modified_ms,
    };
    let manifest = store.manifest(&segment).await?;
    // The time index tells a segment without records from a log that was truncated to nothing.
    let time_index = store.read_index(&manifest, IndexKind::Time).await?;
    let is_empty = log.size == 0 && time_index.is_empty();
    let last_offset =
        if is_empty { next_start.map(|next| Offset(next.0 - 1)) } else { last_offset(store, &manifest).await? };
    let last_offset = last_offset.filter(|last| (start_offset.0..i64::MAX).contains(&last.0));
    segment.last_offset = last_offset.ok_or_else(|| corrupt(&log.key, "does not end with a valid batch"))?;

    // A roll appends the largest timestamp to the time index.
    let timestamps =
        time_index.chunks_exact(12).filter_map(|entry| entry.first_chunk().copied().map(i64::from_be_bytes));
    segment.max_timestamp_ms = timestamps.max().unwrap_or(log.modified_ms);

    let state = state_after(store, &segment).await?;
    let epochs = state.epochs();
    let first = epochs.partition_point(|entry| entry.start_offset <= start_offset).saturating_sub(1);
    segment.epochs = epochs[first..].iter().copied().filter(|it| it.start_offset <= segment.last_offset).collect();
    let first = segment.epochs.first_mut().ok_or_else(|| corrupt(&log.key, "has no leader epoch"))?;
    *first = EpochEntry { start_offset, ..*first };
    Ok(segment)
}

async fn last_offset(store: &SegmentStore, manifest: &Manifest) -> io::Result<Option<Offset>> {
    let index = store.read_index(manifest, IndexKind::Offset).await?;
    let position = index.last_chunk().copied().map_or(0, u32::from_be_bytes);
    let mut scan = Scan::new(store, manifest, position.into());
    let mut last = None;
    while let Some(found) =
        scan.next(|bytes| Ok(any_batches(bytes).flatten().last().map(|it| it.last_offset()))).await?
    {
        last = found.or(last);
    }
    Ok(last.map(Offset))
}

/// The state at `end`, which is within `segment` or at its end. `segments` are those of its partition.
///
/// # Errors
/// The store's, or `InvalidData`.
pub async fn state_at(
    store: &SegmentStore,
    segments: &[&RemoteSegment],
    segment: &RemoteSegment,
    end: Offset,
) -> io::Result<RemoteState> {
    let state = rewind(store, segments, state_after(store, segment).await?, end).await?;
    if state.epochs().is_empty() {
        let name = format!("segment {} of {}", segment.id, segment.partition);
        return Err(corrupt(&name, format_args!("has no leader epoch below offset {end}")));
    }
    Ok(state)
}

/// The leader epochs and the producers at the end of a segment.
///
/// # Errors
/// The store's, or `InvalidData`.
pub async fn state_after(store: &SegmentStore, segment: &RemoteSegment) -> io::Result<RemoteState> {
    let manifest = store.manifest(segment).await?;
    let [producers, epochs] = store.read_producers_and_epochs(&manifest).await?;
    RemoteState::parse(segment.last_offset + 1, &epochs, &producers)
        .map_err(|error| corrupt(&format!("segment {} of {}", segment.id, segment.partition), error))
}
