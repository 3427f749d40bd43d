//! Fetch. v5: log start offset. v7: sessions. v9: current leader epoch. v11: rack. v12: flexible, last fetched epoch,
//! diverging epoch. v13: topics by id. v15: replica state. v16: node endpoints. v17: replica directory. v18: high
//! watermark of the replica.
//!
//! A fetch reads each partition's offsets without its lock, returns file ranges rather than bytes, and waits only on
//! the partitions that it names. Records that are not recent or not cached are read on another thread, so that the reactor does not
//! block on the disk. A follower's fetch also reports its progress, and reads up to the log end.
//!
//! [`serve`] takes a request through these steps:
//!
//! 1. `context` decodes the request, and applies it to its fetch session (`sessions`).
//! 2. `follower` records a follower's fetch offsets, which may advance high watermarks.
//! 3. `read` finds a file range for each partition. A follower in another rack may get pointers instead (`relay`).
//!    A consumer gets a mirror's copy without its empty batches.
//! 4. `wait` repeats the read until there is enough data. `remote` takes over for offsets in tiered storage.
//! 5. `reply` encodes the response, and records in the session what the client now knows. Idle partitions are then parked.

mod consumer;
mod context;
mod follower;
mod read;
mod relay;
mod remote;
mod reply;
mod sessions;
mod success;
#[cfg(test)]
mod tests;
mod usage;
mod wait;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use milena_api::{Api, Call, Cost, Handler, ListenerKind, MAX_INLINE_ITEMS, Pool, RequestError};
use milena_io::Clock;
use milena_isr::ReplicationQuota;
use milena_log::TailBudget;
use milena_memory::{Lease, Share, Use};
use milena_metrics::{Collector, Exposition};
use milena_net::Replies;
use milena_protocol::ApiKey;
use milena_runtime::ThreadPool;

use crate::failover::Failover;
use crate::guarded::{GuardedEnv, GuardedMetadata, GuardedReplicas};
use crate::handlers::services::{Readers, RemoteReader, guarded_state};
use crate::isr_changes::IsrChanges;
use crate::request_threads::ReplicaReaders;
use context::{Fetch, SessionUse};
use sessions::FetchSessions;

/// Reads records from partitions.
pub(in crate::handlers) const API: Api<Arc<FetchState>> = Api::per_resource(
    ApiKey::FETCH,
    4..=18,
    ListenerKind::Broker,
    Cost::Counted(Pool::Fetch, cost),
    Handler::MaybeDeferred(serve),
);

/// How long a fetch session must be idle before a new one may evict it. Not configurable in Kafka either.
const SESSION_EVICTION: Duration = Duration::from_secs(120);
/// The usual size of a partition in a request.
const PARTITION_BYTES: usize = 32;

/// What fetches use.
pub(in crate::handlers) struct FetchState {
    replicas: GuardedReplicas,
    metadata: GuardedMetadata,
    sessions: FetchSessions,
    tail_budget: TailBudget,
    /// The memory that the tail caches divide.
    _tail_memory: Lease,
    responses: Share,
    isr_changes: Arc<IsrChanges>,
    failover: Arc<Failover>,
    /// `leader.replication.throttled.rate`.
    quota: ReplicationQuota,
    clock: Arc<dyn Clock>,
    readers: ThreadPool,
    replica_readers: ThreadPool,
    remote: RemoteReader,
}

type Components = (
    GuardedReplicas,
    GuardedMetadata,
    (Arc<IsrChanges>, Arc<Failover>),
    (Readers, ReplicaReaders, RemoteReader),
    GuardedEnv,
);

guarded_state!(FetchState, Components);

impl FetchState {
    fn new((replicas, metadata, (isr_changes, failover), threads, env): Components) -> Arc<Self> {
        let (Readers(readers), ReplicaReaders(replica_readers), remote) = threads;
        let slots = usize::try_from(metadata.config().max_incremental_fetch_session_cache_slots()).unwrap_or(0);
        let sessions = FetchSessions::new(slots, SESSION_EVICTION, env.memory(Use::FetchSessions), env.random_seed());
        let quota = ReplicationQuota::default();
        let clock = env.clock();

        let mut tail_memory = env.memory(Use::LogTails).empty();
        tail_memory.resize(tail_memory.share().limit());

        env.register(Self {
            replicas,
            metadata,
            sessions,
            tail_budget: TailBudget::new(tail_memory.bytes()),
            _tail_memory: tail_memory,
            responses: env.memory(Use::Responses).clone(),
            isr_changes,
            failover,
            quota,
            clock,
            readers,
            replica_readers,
            remote,
        })
    }

    /// The threads that read from the disk for a fetch.
    fn readers_for(&self, fetch: &Fetch) -> &ThreadPool {
        if fetch.is_consumer() { &self.readers } else { &self.replica_readers }
    }
}

impl Collector for FetchState {
    fn collect(&self, out: &mut Exposition) {
        let (sessions, partitions) = self.sessions.counts();
        out.gauge("kafka_server_fetchsessioncache_numincrementalfetchsessions", "Fetch sessions.").value(sessions);
        out.gauge(
            "kafka_server_fetchsessioncache_numincrementalfetchpartitionscached",
            "Partitions in fetch sessions.",
        )
        .value(partitions);
    }
}

/// The partitions that a request makes the broker visit: its own, and those of its session that are not parked.
fn cost(call: &Call<'_>, state: &Arc<FetchState>) -> usize {
    let named = call.body.len() / PARTITION_BYTES;
    // Few brokers have a session that is worth the lookup.
    if state.sessions.largest() <= MAX_INLINE_ITEMS {
        return named;
    }
    named.max(context::peek_session(call).map_or(0, |[id, epoch]| state.sessions.visited_count(id, epoch)))
}

/// Serves one request. The response is deferred if there is not enough data yet or the read needs the disk.
///
/// # Errors
/// If the request is malformed or the response is too large to encode.
fn serve(call: &Call<'_>, state: &Arc<FetchState>, replies: &mut Replies<'_>) -> Result<(), RequestError> {
    let fetch = open(call, state)?;
    if fetch.follower.is_none() && matches!(fetch.session, SessionUse::Incremental { .. }) {
        // A small request reads all partitions of its session that are not parked. A follower sends one request at a time.
        replies.charge(fetch.partitions.lock().slots().len());
    }
    if fetch.has_invalid_isolation() {
        return replies.try_ready(|out| reply::reject_isolation(call, out));
    }

    if !read::must_wait(&fetch) {
        let mut read = read::read(&fetch, read::ReadSource::Memory);
        if read.is_complete(&fetch) {
            replies.try_ready(|out| reply::respond(&fetch, &mut read, state, out))?;
            fetch.recycle();
            return Ok(());
        }
    }

    wait::defer(fetch, state, replies)
}

/// Decodes a request, and records a follower's progress.
fn open(call: &Call<'_>, state: &FetchState) -> Result<Fetch, RequestError> {
    let config = state.metadata.config();
    let mut fetch = context::open(call, state, &config)?;
    call.session.is_replica.store(fetch.follower.is_some(), Ordering::Relaxed);
    follower::record_progress(&mut fetch, state, &config);
    Ok(fetch)
}
