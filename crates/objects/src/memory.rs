//! The simulated store. Its faults depend only on the seed, the order of the requests and Tokio's clock.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryFutureExt, TryStreamExt};
use milena_io::objects::{Body, Download, ObjectInfo, ObjectStore, Pending};
use milena_io::{Clock, FileExt, Rng, SimClock, SimRng};
use parking_lot::Mutex;
use tokio::sync::Notify;

/// A method of [`ObjectStore`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Operation {
    /// [`ObjectStore::put`].
    Put,
    /// [`ObjectStore::create`].
    Create,
    /// [`ObjectStore::get`].
    Get,
    /// [`ObjectStore::put_transient`].
    PutTransient,
    /// [`ObjectStore::get_transient`].
    GetTransient,
    /// [`ObjectStore::delete`].
    Delete,
    /// [`ObjectStore::list`].
    List,
    /// [`ObjectStore::abort_uploads`].
    AbortUploads,
}

/// The misbehaviour of a [`MemoryStore`]. The default is none.
#[derive(Debug, Clone, Default)]
pub struct Faults {
    /// The shortest time of a request. It takes effect after half of its time.
    pub min_delay: Duration,
    /// The longest time of a request.
    pub max_delay: Duration,
    /// The requests that fail without effect, except that a put leaves an unfinished upload.
    pub failure_percent: u64,
    /// The requests that take effect and then fail.
    pub lost_reply_percent: u64,
    /// The requests that wait for the next [`MemoryStore::set_faults`].
    pub hang_percent: u64,
    /// The downloads of short-lived objects that find the object missing, shortened or changed.
    pub spoiled_percent: u64,
    /// Limits the faults to one kind of request.
    pub only: Option<Operation>,
    /// Limits the faults to the keys with this text.
    pub key_contains: String,
}

impl Faults {
    /// Every request fails.
    pub fn outage() -> Self {
        Self { failure_percent: 100, ..Self::default() }
    }

    /// Every request hangs.
    pub fn hang() -> Self {
        Self { hang_percent: 100, ..Self::default() }
    }

    /// Every request takes this time.
    pub fn delay(delay: Duration) -> Self {
        Self { min_delay: delay, max_delay: delay, ..Self::default() }
    }
}

/// A bucket in memory. Clones share the objects, the counters and the faults.
#[derive(Clone)]
pub struct MemoryStore {
    bucket: Arc<Mutex<Bucket>>,
    faults: Arc<Mutex<Faults>>,
    faults_changed: Arc<Notify>,
}

struct Bucket {
    clock: Arc<dyn Clock>,
    rng: SimRng,
    /// The content and the time of each object.
    objects: BTreeMap<String, (Bytes, i64)>,
    /// The key and the start time of each unfinished upload, by its id.
    uploads: BTreeMap<u64, (String, i64)>,
    requests: BTreeMap<Operation, u64>,
    downloaded_bytes: u64,
}

impl Bucket {
    fn insert(&mut self, key: &str, bytes: Bytes) {
        self.objects.insert(key.to_owned(), (bytes, self.clock.now_ms()));
    }

    fn read(&mut self, key: &str, range: Range<u64>) -> io::Result<Download> {
        let (object, _) = self.objects.get(key).ok_or(io::ErrorKind::NotFound)?;
        let object_size = object.len() as u64;
        let end = range.end.min(object_size);
        let bytes = object.slice(range.start.min(end) as usize..end as usize);
        self.downloaded_bytes += bytes.len() as u64;
        Ok(Download { bytes, object_size })
    }

    fn begin_upload(&mut self, key: &str) -> u64 {
        let id = self.rng.next_u64();
        self.uploads.insert(id, (key.to_owned(), self.clock.now_ms()));
        id
    }
}

impl Default for MemoryStore {
    fn default() -> Self {
        Self::new(0, Arc::new(SimClock::new(0)))
    }
}

impl MemoryStore {
    /// An empty store without faults. The clock dates objects and uploads.
    pub fn new(seed: u64, clock: Arc<dyn Clock>) -> Self {
        let bucket = Bucket {
            clock,
            rng: SimRng::new(seed),
            objects: BTreeMap::new(),
            uploads: BTreeMap::new(),
            requests: BTreeMap::new(),
            downloaded_bytes: 0,
        };
        Self { bucket: Arc::new(Mutex::new(bucket)), faults: Arc::default(), faults_changed: Arc::default() }
    }

    /// The same bucket with separate faults, as one node sees it.
    #[must_use]
    pub fn client(&self) -> Self {
        Self { bucket: self.bucket.clone(), faults: Arc::default(), faults_changed: Arc::default() }
    }

    /// Sets the faults of new and of hanging requests.
    pub fn set_faults(&self, faults: Faults) {
        *self.faults.lock() = faults;
        self.faults_changed.notify_waiters();
    }

    /// The number of requests of one kind that have begun.
    pub fn requests(&self, operation: Operation) -> u64 {
        self.bucket.lock().requests.get(&operation).copied().unwrap_or(0)
    }

    /// The bytes that all downloads have read.
    pub fn downloaded_bytes(&self) -> u64 {
        self.bucket.lock().downloaded_bytes
    }

    /// The keys of all objects, sorted.
    pub fn keys(&self) -> Vec<String> {
        self.bucket.lock().objects.keys().cloned().collect()
    }

    /// Reads an object without a request.
    pub fn object(&self, key: &str) -> Option<Bytes> {
        self.bucket.lock().objects.get(key).map(|(bytes, _)| bytes.clone())
    }

    /// Writes an object without a request.
    pub fn insert(&self, key: &str, bytes: impl Into<Bytes>) {
        self.bucket.lock().insert(key, bytes.into());
    }

    /// Deletes an object without a request.
    pub fn remove(&self, key: &str) -> Option<Bytes> {
        self.bucket.lock().objects.remove(key).map(|(bytes, _)| bytes)
    }

    /// Shortens an object, which must exist.
    pub fn truncate(&self, key: &str, size: usize) {
        self.edit(key, |bytes| bytes.truncate(size));
    }

    /// Flips a bit of a byte, which must exist.
    pub fn corrupt(&self, key: &str, position: usize) {
        self.edit(key, |bytes| bytes[position] ^= 1);
    }

    /// Leaves an unfinished upload, as a put does that fails or is dropped.
    pub fn begin_upload(&self, key: &str) {
        self.bucket.lock().begin_upload(key);
    }

    /// The keys of the unfinished uploads.
    pub fn unfinished_uploads(&self) -> Vec<String> {
        self.bucket.lock().uploads.values().map(|(key, _)| key.clone()).collect()
    }

    fn edit(&self, key: &str, change: impl FnOnce(&mut Vec<u8>)) {
        let mut bucket = self.bucket.lock();
        let (bytes, _) = bucket.objects.get_mut(key).unwrap_or_else(|| panic!("no object {key}"));
        let mut edited = bytes.to_vec();
        change(&mut edited);
        *bytes = edited.into();
    }

    fn below(&self, bound: u64) -> u64 {
        self.bucket.lock().rng.below(bound)
    }

    /// The faults of a request, once it no longer hangs.
    async fn faults_of(&self, operation: Operation, key: &str) -> Faults {
        loop {
            let changed = self.faults_changed.notified();
            let faults = self.faults.lock().clone();
            if faults.only.is_some_and(|only| only != operation) || !key.contains(&faults.key_contains) {
                return Faults::default();
            }
            if self.below(100) >= faults.hang_percent {
                return faults;
            }
            changed.await;
        }
    }

    async fn request<T>(
        &self,
        operation: Operation,
        key: &str,
        effect: impl FnOnce(&mut Bucket) -> io::Result<T>,
    ) -> io::Result<T> {
        *self.bucket.lock().requests.entry(operation).or_default() += 1;
        let faults = self.faults_of(operation, key).await;
        let spread_ms = faults.max_delay.saturating_sub(faults.min_delay).as_millis() as u64;
        let delay_ms = faults.min_delay.as_millis() as u64 + self.below(spread_ms + 1);
        sleep_ms(delay_ms / 2).await;
        let outcome = match self.below(100) < faults.failure_percent {
            true => Err(io::Error::new(io::ErrorKind::NotConnected, "the simulated store has failed")),
            false => effect(&mut self.bucket.lock()),
        };
        sleep_ms(delay_ms.div_ceil(2)).await;
        if self.below(100) < faults.lost_reply_percent {
            return Err(io::Error::new(io::ErrorKind::TimedOut, "the simulated store's reply was lost"));
        }
        outcome
    }
}

async fn sleep_ms(ms: u64) {
    if ms > 0 {
        tokio::time::sleep(Duration::from_millis(ms)).await;
    }
}

async fn collect(body: Body) -> io::Result<Bytes> {
    match body {
        Body::Bytes(bytes) => Ok(bytes),
        Body::File(file, size) => {
            let mut bytes = vec![0; size as usize];
            file.read_exact_at(&mut bytes, 0)?;
            Ok(bytes.into())
        }
        Body::Stream(pieces) => Ok(pieces.try_collect::<Vec<_>>().await?.concat().into()),
    }
}

impl fmt::Display for MemoryStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("memory://")
    }
}

impl ObjectStore for MemoryStore {
    fn put<'a>(&'a self, key: &'a str, body: Body) -> Pending<'a, ()> {
        Box::pin(async move {
            let bytes = collect(body).await?;
            let upload = self.bucket.lock().begin_upload(key);
            let finish = |bucket: &mut Bucket| {
                bucket.uploads.remove(&upload).ok_or_else(|| io::Error::other("the upload was aborted"))?;
                bucket.insert(key, bytes);
                Ok(())
            };
            self.request(Operation::Put, key, finish).await
        })
    }

    fn create<'a>(&'a self, key: &'a str, bytes: Bytes) -> Pending<'a, ()> {
        Box::pin(self.request(Operation::Create, key, move |bucket| {
            if bucket.objects.contains_key(key) {
                return Err(io::ErrorKind::AlreadyExists.into());
            }
            bucket.insert(key, bytes);
            Ok(())
        }))
    }

    fn get<'a>(&'a self, key: &'a str, range: Range<u64>) -> Pending<'a, Download> {
        Box::pin(self.request(Operation::Get, key, move |bucket| bucket.read(key, range)))
    }

    fn put_transient<'a>(&'a self, key: &'a str, pieces: Vec<Bytes>) -> Pending<'a, ()> {
        Box::pin(self.request(Operation::PutTransient, key, move |bucket| {
            bucket.insert(key, pieces.concat().into());
            Ok(())
        }))
    }

    fn get_transient<'a>(&'a self, key: &'a str, range: Range<u64>) -> Pending<'a, Download> {
        Box::pin(async move {
            let download = self.request(Operation::GetTransient, key, |bucket| bucket.read(key, range)).await?;
            if download.bytes.is_empty() || self.below(100) >= self.faults.lock().spoiled_percent {
                return Ok(download);
            }
            let mut bytes = download.bytes.to_vec();
            let at = self.below(bytes.len() as u64) as usize;
            match self.below(3) {
                0 => return Err(io::ErrorKind::NotFound.into()),
                1 => bytes.truncate(at),
                _ => bytes[at] ^= 1,
            }
            Ok(Download { bytes: bytes.into(), ..download })
        })
    }

    fn delete<'a>(&'a self, key: &'a str) -> Pending<'a, ()> {
        Box::pin(self.request(Operation::Delete, key, move |bucket| {
            bucket.objects.remove(key);
            Ok(())
        }))
    }

    fn list<'a>(&'a self, directory: &'a str) -> BoxStream<'a, io::Result<ObjectInfo>> {
        let listing = self.request(Operation::List, directory, move |bucket| {
            let below = bucket.objects.range(directory.to_owned()..).take_while(|(key, _)| key.starts_with(directory));
            Ok(stream::iter(Vec::from_iter(below.map(|(key, (bytes, modified_ms))| {
                Ok(ObjectInfo { key: key.clone(), size: bytes.len() as u64, modified_ms: *modified_ms })
            }))))
        });
        listing.try_flatten_stream().boxed()
    }

    fn abort_uploads<'a>(&'a self, directory: &'a str, before_ms: i64) -> Pending<'a, usize> {
        Box::pin(self.request(Operation::AbortUploads, directory, move |bucket| {
            let count = bucket.uploads.len();
            bucket.uploads.retain(|_, (key, began_ms)| !key.starts_with(directory) || *began_ms >= before_ms);
            Ok(count - bucket.uploads.len())
        }))
    }
}
