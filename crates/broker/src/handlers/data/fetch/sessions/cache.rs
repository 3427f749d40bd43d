//! The broker's fetch sessions. They are sharded by their random ids, so that two fetches rarely take the same lock. The
//! limit applies to all shards together, and so does the eviction unless the cache is large.
//!
//! The sessions share their memory with the consumers' fetches that wait without one. A lack of memory evicts by the same
//! rules as a lack of slots.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use milena_api::Session;
use milena_io::{Rng, SimRng};
use milena_memory::{Lease, Share};
use milena_protocol::ErrorCode;
use parking_lot::{Mutex, MutexGuard};
use rustc_hash::FxHashMap;
use tokio::time::Instant;

use super::{FetchPartitions, INITIAL_EPOCH, Size};

/// Several for each core of a large machine.
pub(super) const SHARDS: usize = 256;
/// A new session that finds the cache full compares about this many, on its network thread. The default cache is smaller.
pub(super) const EVICTION_CANDIDATES: usize = 2048;

/// A cached fetch session.
pub(super) struct FetchSession {
    /// Whether the session's requests name topics by id.
    uses_topic_ids: bool,
    partitions: Arc<Mutex<FetchPartitions>>,
    /// The connection that began it.
    owner: Arc<Session>,
    is_followers: bool,
    pub(super) epoch: i32,
    /// The partition count.
    size: usize,
    memory: Lease,
    started: Instant,
    used: Instant,
}

impl FetchSession {
    /// A session belongs to a principal, on any of its connections.
    fn belongs_to(&self, client: &Arc<Session>) -> bool {
        Arc::ptr_eq(&self.owner, client) || self.owner.principal == client.principal
    }
}

/// Sessions by id, on a cache line of their own.
#[derive(Default)]
#[repr(align(64))]
struct Shard(Mutex<FxHashMap<i32, FetchSession>>);

/// Why a session may be evicted. The lowest is evicted first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Evictable {
    Idle { since: Instant },
    Outranked { is_followers: bool, size: usize },
}

/// All sessions of the broker.
pub(crate) struct FetchSessions {
    max_sessions: usize,
    eviction: Duration,
    memory: Share,
    shards: Box<[Shard]>,
    /// The number of sessions, including those that are being added.
    count: AtomicUsize,
    /// The most partitions that a session has had.
    largest: AtomicUsize,
    /// Draws session ids.
    ids: Mutex<SimRng>,
}

impl FetchSessions {
    /// Creates a cache of `max_sessions` sessions (`max.incremental.fetch.session.cache.slots`). A session that is idle for
    /// longer than `eviction` may be evicted by any new session. A session in use for longer than that may be evicted
    /// by a new one with more partitions.
    pub(crate) fn new(max_sessions: usize, eviction: Duration, memory: &Share, seed: u64) -> Self {
        let shards = (0..SHARDS).map(|_| Shard::default()).collect();
        Self {
            max_sessions,
            eviction,
            memory: memory.clone(),
            shards,
            count: AtomicUsize::new(0),
            largest: AtomicUsize::new(0),
            ids: Mutex::new(SimRng::new(seed)),
        }
    }

    pub(super) fn shard_of(&self, id: i32) -> MutexGuard<'_, FxHashMap<i32, FetchSession>> {
        self.shards[id.unsigned_abs() as usize % SHARDS].0.lock()
    }

    /// The number of sessions, and of their partitions.
    pub(crate) fn counts(&self) -> (usize, usize) {
        let partitions = |shard: &Shard| shard.0.lock().values().map(|session| session.size).sum::<usize>();
        (self.count.load(Relaxed), self.shards.iter().map(partitions).sum())
    }

    /// The most partitions that a session has had.
    pub(crate) fn largest(&self) -> usize {
        self.largest.load(Relaxed)
    }

    /// How many partitions a request of a session visits. All count if it ends the session, or while another uses them.
    pub(crate) fn visited_count(&self, id: i32, epoch: i32) -> usize {
        let sessions = self.shard_of(id);
        let Some(session) = sessions.get(&id) else { return 0 };
        let partitions = session.partitions.try_lock().filter(|_| epoch > INITIAL_EPOCH);
        partitions.map_or(session.size, |partitions| partitions.unparked_count())
    }

    /// Creates a session over `partitions`, which have this `size`. Returns its id, or 0 when the cache is full. A
    /// follower's session may evict any consumer's.
    pub(crate) fn begin(
        &self,
        owner: &Arc<Session>,
        partitions: &Arc<Mutex<FetchPartitions>>,
        size: Size,
        uses_topic_ids: bool,
        is_followers: bool,
        now: Instant,
    ) -> i32 {
        let Some(memory) = self.take_memory(size, is_followers, now) else { return 0 };
        let size = size.partitions;

        // The new session takes a free place in the count, or that of an evicted session.
        let add = |count| (count < self.max_sessions).then_some(count + 1);
        if self.count.fetch_update(Relaxed, Relaxed, add).is_err() && !self.evict_one(is_followers, size, now) {
            return 0;
        }

        self.largest.fetch_max(size, Relaxed);

        // Ids start at 1, because 0 means no session. The shard stays locked until the id is taken.
        let (id, mut sessions) = loop {
            let id = 1 + self.ids.lock().below(i32::MAX as u64) as i32;
            let sessions = self.shard_of(id);
            if !sessions.contains_key(&id) {
                break (id, sessions);
            }
        };

        let partitions = Arc::clone(partitions);
        let owner = Arc::clone(owner);
        sessions.insert(
            id,
            FetchSession {
                uses_topic_ids,
                partitions,
                owner,
                is_followers,
                epoch: 1,
                size,
                memory,
                started: now,
                used: now,
            },
        );
        id
    }

    /// Updates a session's size. Returns false if it lacks the memory, and so must end.
    pub(crate) fn resize(&self, id: i32, size: Size, now: Instant) -> bool {
        self.largest.fetch_max(size.partitions, Relaxed);
        let mut sessions = self.shard_of(id);
        let Some(session) = sessions.get_mut(&id) else { return false };
        session.size = size.partitions;
        if session.memory.try_resize(size.bytes).is_ok() {
            return true;
        }

        let growth = Size { bytes: size.bytes - session.memory.bytes(), ..size };
        let is_followers = session.is_followers;
        drop(sessions);

        let Some(_growth) = self.take_memory(growth, is_followers, now) else { return false };
        self.shard_of(id).get_mut(&id).map(|session| session.memory.resize(size.bytes)).is_some()
    }

    /// The memory for a consumer's fetch that waits without a session. Only idle sessions make way for it.
    pub(crate) fn memory_for_wait(&self, size: Size, now: Instant) -> Option<Lease> {
        self.take_memory(Size { partitions: 0, ..size }, false, now)
    }

    /// Takes memory, and evicts sessions for it.
    fn take_memory(&self, size: Size, is_followers: bool, now: Instant) -> Option<Lease> {
        loop {
            match self.memory.try_take(size.bytes) {
                Ok(lease) => return Some(lease),
                Err(exhausted) if exhausted.is_permanent() => return None,
                Err(_) if self.evict_one(is_followers, size.partitions, now) => self.count.fetch_sub(1, Relaxed),
                Err(_) => break,
            };
        }

        // Fetches that wait cannot be evicted, so a follower exceeds the share until they end.
        let mut lease = self.memory.empty();
        if is_followers && self.followers_bytes() + size.bytes <= self.memory.limit() {
            lease.resize(size.bytes);
            return Some(lease);
        }
        None
    }

    fn followers_bytes(&self) -> usize {
        let of_shard = |shard: &Shard| -> usize {
            shard.0.lock().values().filter(|it| it.is_followers).map(|it| it.memory.bytes()).sum()
        };
        self.shards.iter().map(of_shard).sum()
    }

    /// Ends a session if it belongs to `client`.
    pub(crate) fn close(&self, id: i32, client: &Arc<Session>) {
        let is_owner = self.shard_of(id).get(&id).is_some_and(|session| session.belongs_to(client));
        if is_owner {
            self.end(id);
        }
    }

    /// Ends a session.
    pub(crate) fn end(&self, id: i32) {
        if self.remove(id).is_some() {
            self.count.fetch_sub(1, Relaxed);
        }
    }

    /// Returns the session, so that its partitions are dropped without the lock.
    fn remove(&self, id: i32) -> Option<FetchSession> {
        self.shard_of(id).remove(&id)
    }

    /// Continues a session and returns its partitions.
    ///
    /// # Errors
    /// FETCH_SESSION_ID_NOT_FOUND, FETCH_SESSION_TOPIC_ID_ERROR or INVALID_FETCH_SESSION_EPOCH, in Kafka's order.
    pub(crate) fn resume(
        &self,
        id: i32,
        client: &Arc<Session>,
        epoch: i32,
        uses_topic_ids: bool,
        now: Instant,
    ) -> Result<Arc<Mutex<FetchPartitions>>, ErrorCode> {
        let mut sessions = self.shard_of(id);
        let session = sessions.get_mut(&id).filter(|session| session.belongs_to(client));
        let session = session.ok_or(ErrorCode::FETCH_SESSION_ID_NOT_FOUND)?;
        if session.epoch != epoch {
            return Err(ErrorCode::INVALID_FETCH_SESSION_EPOCH);
        }
        if session.uses_topic_ids != uses_topic_ids {
            return Err(ErrorCode::FETCH_SESSION_TOPIC_ID_ERROR);
        }

        session.epoch = epoch.checked_add(1).unwrap_or(1);
        session.used = now;
        Ok(Arc::clone(&session.partitions))
    }

    /// An id in each of the shards that one eviction searches. A large cache has other ones each time.
    pub(super) fn eviction_shards(&self) -> Range<i32> {
        let count = (SHARDS * EVICTION_CANDIDATES).div_ceil(self.max_sessions.max(EVICTION_CANDIDATES));
        let first = if count < SHARDS { self.ids.lock().below(SHARDS as u64) as i32 } else { 0 };
        first..first + count as i32
    }

    /// Evicts a session in favour of a new one with `size` partitions, and leaves its place in the count. Returns false if
    /// none may be evicted.
    fn evict_one(&self, is_followers: bool, size: usize, now: Instant) -> bool {
        let evictable = |session: &FetchSession| {
            if now - session.used > self.eviction {
                return Some(Evictable::Idle { since: session.used });
            }
            let is_protected = session.is_followers == is_followers && session.used - session.started <= self.eviction;
            (!is_protected && (session.is_followers, session.size) < (is_followers, size))
                .then_some(Evictable::Outranked { is_followers: session.is_followers, size: session.size })
        };

        let lowest = |shard| self.shard_of(shard).iter().filter_map(|(id, it)| Some((evictable(it)?, *id))).min();
        while let Some((_, id)) = self.eviction_shards().filter_map(lowest).min() {
            // Another reactor may have removed it since the scan.
            if self.remove(id).is_some() {
                return true;
            }
        }
        false
    }
}
