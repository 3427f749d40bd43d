//! Manifests, indexes and ranges of logs, under one memory limit. An entry exists from the start of its download, so
//! concurrent readers share that. It is not evicted while a download, a read or a response uses it.
//!
//! The ranges of a log have any size and do not overlap. With fixed chunks, hundreds of readers would evict the rest of each
//! other's chunks.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, OptionFuture};
use milena_protocol::Uuid;
use milena_replica::buffer::Buffer;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, SetOnce};
use tokio::time::{Instant, sleep};

use super::{ReadError, Spawner};
use crate::layout::{IndexKind, Manifest, SegmentStore, corrupt};
use crate::metrics::{Activity, RemoteMetrics};
use crate::segment::RemoteSegment;

/// A longer range is downloaded in parallel parts.
pub(super) const MAX_DOWNLOAD_BYTES: u64 = 4 << 20;
/// A miss downloads this much more than was asked for, so that small reads do not take a request each.
const EXTRA_BYTES: u64 = 32 << 10;
/// The memory of an entry without its content.
const ENTRY_OVERHEAD: usize = 512;
/// An index counts only once it has arrived, because its size is unknown.
const MAX_INDEX_DOWNLOADS: usize = 16;
/// Only the decompressed bytes count.
const MAX_COMPRESSED_DOWNLOADS: usize = 8;
const MAX_IDLE: Duration = Duration::from_secs(600);
/// How often the first waiting read checks whether responses have released memory.
const SPACE_CHECK_INTERVAL: Duration = Duration::from_millis(2);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Part {
    Manifest,
    Index(IndexKind),
    /// The range that begins at this position.
    Log(u64),
}

/// A segment's id, and a part of it.
type Key = (Uuid, Part);

enum Content {
    Manifest(Arc<Manifest>),
    Bytes(Bytes),
}

/// A download's result. A clone keeps its entry in the cache.
#[derive(Clone, Default)]
struct Download(Arc<SetOnce<Result<Content, ReadError>>>);

impl Download {
    async fn content(&self) -> Result<&Content, ReadError> {
        self.0.wait().await.as_ref().map_err(Clone::clone)
    }

    async fn into_bytes(self) -> Result<Bytes, ReadError> {
        self.content().await?;
        Ok(Bytes::from_owner(self))
    }
}

impl AsRef<[u8]> for Download {
    fn as_ref(&self) -> &[u8] {
        match self.0.get() {
            Some(Ok(Content::Bytes(bytes))) => bytes,
            _ => unreachable!("only a finished download of a log or an index becomes bytes"),
        }
    }
}

struct Entry {
    download: Download,
    size: usize,
    /// Its key in [`Entries::by_use`].
    last_use: (Instant, u64),
}

#[derive(Default)]
struct Entries {
    by_key: BTreeMap<Key, Entry>,
    by_use: BTreeMap<(Instant, u64), Key>,
    uses: u64,
    bytes: usize,
}

impl Entries {
    fn insert(&mut self, key: Key, download: Download, size: usize) {
        self.remove(&key);
        self.uses += 1;
        let last_use = (Instant::now(), self.uses);
        self.bytes += size + ENTRY_OVERHEAD;
        self.by_use.insert(last_use, key);
        self.by_key.insert(key, Entry { download, size, last_use });
    }

    fn remove(&mut self, key: &Key) -> Option<Entry> {
        let entry = self.by_key.remove(key)?;
        self.by_use.remove(&entry.last_use);
        self.bytes -= entry.size + ENTRY_OVERHEAD;
        Some(entry)
    }

    /// Also marks the entry as used.
    fn get(&mut self, key: Key) -> Option<Download> {
        let entry = self.by_key.get_mut(&key)?;
        self.by_use.remove(&entry.last_use);
        self.uses += 1;
        entry.last_use = (Instant::now(), self.uses);
        self.by_use.insert(entry.last_use, key);
        Some(entry.download.clone())
    }

    /// The least recently used entry that can be evicted, and the time of that use.
    fn oldest(&self) -> Option<(Instant, Key)> {
        let mut keys = self.by_use.iter().map(|((at, _), key)| (*at, *key));
        keys.find(|(_, key)| Arc::strong_count(&self.by_key[key].download.0) == 1)
    }

    /// Returns whether that was possible.
    fn shrink_to(&mut self, bytes: usize) -> bool {
        while self.bytes > bytes {
            let Some((_, key)) = self.oldest() else { return false };
            self.remove(&key);
        }
        true
    }

    /// The cached range of a log that has `position`, or else the first one after it.
    fn range_from(&self, segment: Uuid, position: u64) -> Option<Range<u64>> {
        let range = |(key, entry): (&Key, &Entry)| match key.1 {
            Part::Log(start) if key.0 == segment => Some(start..start + entry.size as u64),
            _ => None,
        };
        let key = (segment, Part::Log(position));
        let before = self.by_key.range(..=key).next_back().and_then(range);
        before.filter(|before| position < before.end).or_else(|| self.by_key.range(key..).next().and_then(range))
    }
}

/// A segment and how it is stored.
pub(super) struct RemoteLog {
    pub segment: Arc<RemoteSegment>,
    pub manifest: Arc<Manifest>,
}

impl RemoteLog {
    pub(super) fn size(&self) -> u64 {
        self.segment.size.into()
    }

    /// Downloads begin and end at multiples of this.
    pub(super) fn alignment(&self) -> u64 {
        self.manifest.compressed_chunk_size().map_or(1, u64::from)
    }
}

/// The downloads of a broker.
pub(super) struct Cache {
    pub capacity: usize,
    pub store: SegmentStore,
    entries: Mutex<Entries>,
    /// The queue of the reads that wait for space.
    admission: Semaphore,
    index_downloads: Semaphore,
    compressed_downloads: Semaphore,
    spawner: Spawner,
    metrics: Arc<RemoteMetrics>,
}

impl Cache {
    pub(super) fn new(
        store: SegmentStore,
        capacity: usize,
        spawner: Spawner,
        metrics: Arc<RemoteMetrics>,
    ) -> Arc<Self> {
        Arc::new(Self {
            capacity,
            store,
            entries: Mutex::default(),
            admission: Semaphore::new(1),
            index_downloads: Semaphore::new(MAX_INDEX_DOWNLOADS),
            compressed_downloads: Semaphore::new(MAX_COMPRESSED_DOWNLOADS),
            spawner,
            metrics,
        })
    }

    /// Whether reads wait for space.
    pub(super) fn is_full(&self) -> bool {
        self.admission.available_permits() == 0
    }

    #[cfg(test)]
    pub(super) fn bytes(&self) -> usize {
        self.entries.lock().bytes
    }

    pub(super) fn expire(&self) {
        let mut entries = self.entries.lock();
        while let Some((_, key)) = entries.oldest().filter(|(at, _)| at.elapsed() >= MAX_IDLE) {
            entries.remove(&key);
        }
    }

    /// Forgets a segment that has proved corrupt, so that a retry asks the store. Returns the error.
    pub(super) fn reject(&self, segment: &RemoteSegment, fault: impl Display) -> ReadError {
        let mut entries = self.entries.lock();
        let parts = (segment.id, Part::Manifest)..(segment.id, Part::Log(u64::MAX));
        while let Some((&key, _)) = entries.by_key.range(parts.clone()).next() {
            entries.remove(&key);
        }
        let RemoteSegment { id, start_offset, last_offset, .. } = segment;
        corrupt(&format!("remote segment {id} (offsets {start_offset} to {last_offset})"), fault).into()
    }

    fn start(
        self: &Arc<Self>,
        entries: &mut Entries,
        key: Key,
        size: usize,
        load: BoxFuture<'static, Result<Content, ReadError>>,
    ) -> Download {
        let download = Download::default();
        entries.insert(key, download.clone(), size);
        let cache = Arc::clone(self);
        let target = download.clone();
        self.spawner.spawn(async move { cache.finish(key, &target, load.await) });
        download
    }

    fn finish(&self, key: Key, download: &Download, result: Result<Content, ReadError>) {
        let mut entries = self.entries.lock();
        // The segment may have been rejected meanwhile.
        if entries.by_key.get(&key).is_some_and(|entry| Arc::ptr_eq(&entry.download.0, &download.0)) {
            match &result {
                Ok(Content::Manifest(manifest)) => entries.insert(key, download.clone(), manifest.memory()),
                Ok(Content::Bytes(bytes)) => entries.insert(key, download.clone(), bytes.len()),
                Err(error) => {
                    entries.remove(&key);
                    if error.is_damage() {
                        // The manifest may be the corrupt object.
                        entries.remove(&(key.0, Part::Manifest));
                    }
                }
            }
            entries.shrink_to(self.capacity);
        }
        _ = download.0.set(result);
    }

    pub(super) async fn open(self: &Arc<Self>, segment: &Arc<RemoteSegment>) -> Result<RemoteLog, ReadError> {
        match self.request_manifest(segment).content().await? {
            Content::Manifest(manifest) => {
                Ok(RemoteLog { segment: Arc::clone(segment), manifest: Arc::clone(manifest) })
            }
            Content::Bytes(_) => unreachable!("the key is that of a manifest"),
        }
    }

    fn request_manifest(self: &Arc<Self>, segment: &Arc<RemoteSegment>) -> Download {
        let key = (segment.id, Part::Manifest);
        let mut entries = self.entries.lock();
        entries.get(key).unwrap_or_else(|| {
            let store = self.store.clone();
            let segment = Arc::clone(segment);
            let load = async move { Ok(Content::Manifest(Arc::new(store.manifest(&segment).await?))) };
            self.start(&mut entries, key, 0, Box::pin(load))
        })
    }

    /// Starts the download at once. It does not wait for space, so the caller may hold other entries.
    pub(super) fn index(
        self: &Arc<Self>,
        segment: &Arc<RemoteSegment>,
        kind: IndexKind,
    ) -> impl Future<Output = Result<Bytes, ReadError>> + use<> {
        let key = (segment.id, Part::Index(kind));
        let mut entries = self.entries.lock();
        let download = entries.get(key).unwrap_or_else(|| {
            let cache = Arc::clone(self);
            let segment = Arc::clone(segment);
            let load = async move {
                let log = cache.open(&segment).await?;
                let _permit = cache.index_downloads.acquire().await;
                // The store's buffer may be larger, and belong to the allocator of another thread.
                Ok(Content::Bytes(Bytes::copy_from_slice(&cache.store.read_index(&log.manifest, kind).await?)))
            };
            self.start(&mut entries, key, 0, Box::pin(load))
        });
        download.into_bytes()
    }

    /// The part of `range` that the log has. This waits for space, so the caller must hold no other entry.
    pub(super) async fn read(self: &Arc<Self>, log: &RemoteLog, range: Range<u64>) -> Result<Buffer, ReadError> {
        let request = |may_download| self.request_range(log, &range, MAX_DOWNLOAD_BYTES, may_download);
        let downloads = match request(!self.is_full()) {
            Some(downloads) => downloads,
            None => {
                let _queued = self.metrics.begin(Activity::QueuedRead);
                let _first = self.admission.acquire().await;
                loop {
                    match request(true) {
                        Some(downloads) => break downloads,
                        None => sleep(SPACE_CHECK_INTERVAL).await,
                    }
                }
            }
        };
        let mut pieces = Vec::new();
        for (part, download) in downloads {
            let from = range.start.saturating_sub(part.start) as usize;
            let to = (range.end.min(part.end) - part.start) as usize;
            pieces.push(download.into_bytes().await?.slice(from..to));
        }
        Ok(Buffer(pieces))
    }

    /// Downloads `range` in parts of `part_bytes`, if there is space.
    pub(super) fn prefetch(self: &Arc<Self>, segment: &Arc<RemoteSegment>, range: Range<u64>, part_bytes: u64) {
        let request = move |cache: &Arc<Self>, log: RemoteLog| {
            // A compressed chunk must not take much more than the reader's share of the cache.
            if log.alignment().min(log.size()) <= 4 * part_bytes {
                cache.request_range(&log, &range, part_bytes, !cache.is_full());
            }
        };
        let segment = Arc::clone(segment);
        let known = self.entries.lock().get((segment.id, Part::Manifest));
        match known.as_ref().map(|download| download.0.get()) {
            Some(Some(Ok(Content::Manifest(manifest)))) => {
                request(self, RemoteLog { segment, manifest: Arc::clone(manifest) })
            }
            // An earlier call waits for the manifest.
            Some(_) => {}
            None => {
                let cache = Arc::clone(self);
                self.spawner.spawn(async move { _ = cache.open(&segment).await.map(|log| request(&cache, log)) });
            }
        }
    }

    /// The downloads that cover `range`. Starts all the missing ones, or returns `None`.
    fn request_range(
        self: &Arc<Self>,
        log: &RemoteLog,
        range: &Range<u64>,
        part_bytes: u64,
        may_download: bool,
    ) -> Option<Vec<(Range<u64>, Download)>> {
        let id = log.segment.id;
        let alignment = log.alignment();
        let mut entries = self.entries.lock();
        let mut parts = Vec::new();
        let mut position = range.start - range.start % alignment;
        let mut missing = 0;
        while position < range.end.min(log.size()) {
            let part = match entries.range_from(id, position) {
                Some(cached) if cached.start <= position => cached,
                next => {
                    let end = (position + 1).next_multiple_of(part_bytes).min(range.end + EXTRA_BYTES);
                    let end = end.next_multiple_of(alignment).min(next.map_or(log.size(), |next| next.start));
                    missing += (end - position) as usize + ENTRY_OVERHEAD;
                    position..end
                }
            };
            position = part.end;
            parts.push((entries.get((id, Part::Log(part.start))), part));
        }
        // A batch or a compressed chunk may be larger than the cache. It is admitted once half of the cache is free.
        let needed: u64 = parts.iter().map(|(_, part)| part.end - part.start + ENTRY_OVERHEAD as u64).sum();
        let limit = (self.capacity / 2 + needed as usize).max(self.capacity);
        if missing > 0 && !(may_download && entries.shrink_to(limit - missing)) {
            return None;
        }
        let mut start = |part: Range<u64>| {
            let cache = Arc::clone(self);
            let manifest = Arc::clone(&log.manifest);
            let load = async move {
                let _permit = OptionFuture::from((alignment > 1).then(|| cache.compressed_downloads.acquire())).await;
                Ok(Content::Bytes(cache.store.read_log(&manifest, part.start..part.end).await?))
            };
            self.start(&mut entries, (id, Part::Log(part.start)), (part.end - part.start) as usize, Box::pin(load))
        };
        Some(parts.into_iter().map(|(cached, part)| (part.clone(), cached.unwrap_or_else(|| start(part)))).collect())
    }
}
