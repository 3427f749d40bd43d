//! All engines of one internal topic: routing by key, loading and unloading.

use std::collections::BTreeMap;
use std::sync::Arc;

use arc_swap::ArcSwap;
use milena_config::BrokerConfig;
use milena_coordinator::{DeletedTopic, Engine, partition_for};
use milena_log::VerificationGuard;
use milena_metadata::Image;
use milena_protocol::ErrorCode;
use milena_records::Compression;
use milena_remote::backup::shutdown::Commits;
use milena_runtime::ThreadPool;
use milena_types::BrokerId;
use parking_lot::Mutex;

use super::queued::Queueable;
use super::shard::Shard;
use super::{CoordinatorResponse, HostedCoordinator, Shared, load};
use milena_replica::partition::Partition;
use milena_replica::replicas::Topics;

/// The pause after a panic. A client repeats the request that has caused it, and must not keep a load thread busy.
const RELOAD_BACKOFF_MS: i64 = 1000;

/// Performs an engine's effect.
pub(super) type Perform<E> = Arc<dyn Fn(&Shard<E>, <E as Engine>::Effect) + Send + Sync>;

/// How long a request waits for records to be committed.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CommitTimeout {
    /// In ms, counted from the start of that wait.
    pub ms: i32,
    /// The error returned on timeout.
    pub error: ErrorCode,
}

/// An engine as the broker hosts it.
pub(crate) trait CoordinatorEngine:
    Engine<Reply: Send, Timer: Send, After: Send, Effect: Send> + Queueable + Send + 'static
{
    /// The internal topic that stores the engine's state.
    const TOPIC: &'static str;

    /// Creates an engine with no state.
    fn empty() -> Self;

    /// The engine's settings, from the current broker configuration and cluster metadata.
    fn settings(shared: &Shared) -> Self::Settings;

    /// The compression codec of the engine's records.
    fn compression(config: &BrokerConfig) -> Compression;

    /// The size of each read while loading a partition, in bytes.
    fn load_buffer_bytes(config: &BrokerConfig) -> i32;

    /// How long `request` may wait for a commit. Called before the request is handled.
    fn commit_timeout(&self, request: &Self::Request<'_>, config: &BrokerConfig) -> CommitTimeout;

    /// A summary of the loaded state, for logging.
    fn summary(&self) -> String;

    /// The part of its state that counts towards the memory for the jobs of share groups, in bytes.
    fn job_bytes(&self) -> usize {
        0
    }

    /// The part of its state that a restore needs.
    fn commits(&self, shared: &Shared) -> Commits;

    /// The request that notifies the engine of deleted topics, if it needs one.
    fn topics_deleted(topics: &[DeletedTopic]) -> Option<Self::Request<'_>>;
}

/// The engines of one topic.
pub(crate) struct Coordinator<E: CoordinatorEngine> {
    shared: Arc<Shared>,
    perform: Perform<E>,
    shards: ArcSwap<Shards<E>>,
    /// One thread each. A partition always gets the same one, so that a load reuses the memory of the last.
    loaders: Vec<ThreadPool>,
    /// The order of the partitions' first loads. A broker leads every n-th, so their indexes could all select one thread.
    load_ranks: Mutex<BTreeMap<i32, usize>>,
    /// The engines whose load waits for their image to be visible. With an older one, they would take the partitions of
    /// a new topic for deleted ones.
    unloaded: Mutex<Vec<Arc<Shard<E>>>>,
    /// Locked while the engines are replaced.
    stopped: Mutex<bool>,
}

/// A snapshot of the engines, by partition.
struct Shards<E: CoordinatorEngine> {
    /// How many partitions the topic has; 0 when it does not exist.
    partitions: i32,
    by_partition: Vec<Option<Arc<Shard<E>>>>,
}

impl<E: CoordinatorEngine> Coordinator<E> {
    pub(super) fn new(shared: Arc<Shared>, perform: Perform<E>) -> Self {
        let shards = ArcSwap::from_pointee(Shards { partitions: 0, by_partition: Vec::new() });
        let loaders = (0..shared.env.cores()).map(|_| shared.env.pool("load", 1).resident()).collect();
        Self {
            shared,
            perform,
            shards,
            loaders,
            load_ranks: Mutex::default(),
            unloaded: Mutex::default(),
            stopped: Mutex::new(false),
        }
    }

    /// The partition that a key belongs to; `None` while the topic does not exist.
    pub(crate) fn partition_of(&self, key: &str) -> Option<i32> {
        let partitions = self.shards.load().partitions;
        (partitions > 0).then(|| partition_for(key, partitions))
    }

    /// The broker that coordinates a key, if it is another one.
    pub(super) fn remote_broker(&self, key: &str) -> Option<BrokerId> {
        let image = self.shared.metadata.image();
        let leader = image.topics().get(E::TOPIC)?.partition(self.partition_of(key)?)?.leader;
        leader.filter(|leader| *leader != self.shared.metadata.node.id)
    }

    /// The engines' settings, from the current broker configuration and metadata.
    pub(crate) fn settings(&self) -> E::Settings {
        E::settings(&self.shared)
    }

    /// Sends a request to the engine that owns `key`.
    pub(crate) fn request(&self, key: &str, request: E::Request<'_>) -> CoordinatorResponse<E::Reply> {
        self.request_verified(key, request, None)
    }

    /// Like [`request`](Self::request), with a verification guard for a request that begins a transaction in the
    /// partition.
    pub(crate) fn request_verified(
        &self,
        key: &str,
        request: E::Request<'_>,
        guard: Option<VerificationGuard>,
    ) -> CoordinatorResponse<E::Reply> {
        let shards = self.shards.load();
        match shards.by_partition.get(partition_for(key, shards.partitions) as usize) {
            Some(Some(shard)) => shard.request_verified(request, guard),
            _ => CoordinatorResponse::Now(Err(ErrorCode::NOT_COORDINATOR)),
        }
    }

    /// The partition that a key belongs to, if this broker leads it.
    pub(crate) fn partition(&self, key: &str) -> Option<Arc<Partition>> {
        self.shard_at(self.partition_of(key)?).map(|shard| Arc::clone(&shard.partition))
    }

    /// The engine on a partition.
    pub(super) fn shard_at(&self, partition: i32) -> Option<Arc<Shard<E>>> {
        self.shards.load().by_partition.get(usize::try_from(partition).ok()?).cloned().flatten()
    }

    /// The hosted engines.
    pub(super) fn hosted(&self) -> Vec<Arc<Shard<E>>> {
        self.shards.load().by_partition.iter().flatten().cloned().collect()
    }

    /// Returns the engines for the partitions that this broker leads, and a list of the new ones. An engine is reused
    /// only within its leader epoch.
    fn shards_of(&self, topics: &Topics, partitions: i32) -> (Shards<E>, Vec<Arc<Shard<E>>>) {
        let before = self.shards.load();
        let mut new = Vec::new();
        let mut shard_of = |at: usize, partition: &Arc<Partition>| {
            let known = before.by_partition.get(at).cloned().flatten();
            known.filter(|shard| shard.is_current()).unwrap_or_else(|| {
                let shard = Shard::new(Arc::clone(partition), Arc::clone(&self.shared), Arc::clone(&self.perform));
                new.push(Arc::clone(&shard));
                shard
            })
        };
        let hosted = topics.by_name(E::TOPIC);
        let led = |at: i32| hosted.and_then(|topic| topic.leader(at).ok());
        let by_partition = (0..partitions).map(|at| led(at).map(|led| shard_of(at as usize, led))).collect();
        (Shards { partitions, by_partition }, new)
    }

    /// Replaces the engines that have panicked with new ones, from their logs.
    #[cold]
    fn reload_panicked(&self) {
        let _stopped = self.stopped.lock();
        let before = self.shards.load_full();
        let mut by_partition = before.by_partition.clone();

        let mut new = Vec::new();
        for shard in by_partition.iter_mut().flatten().filter(|shard| shard.has_panicked()) {
            shard.end();
            *shard = Shard::new(Arc::clone(&shard.partition), Arc::clone(&self.shared), Arc::clone(&self.perform));
            new.push(Arc::clone(shard));
        }
        self.shards.store(Arc::new(Shards { partitions: before.partitions, by_partition }));
        new.iter().for_each(|shard| shard.retry_load(RELOAD_BACKOFF_MS));
    }

    /// Loads an engine on a `load` thread. An empty partition's engine is ready at once.
    fn load(&self, shard: Arc<Shard<E>>) {
        if !load::has_records(&shard.partition) {
            return load::load(&shard);
        }
        let threads = usize::try_from(self.shared.metadata.config().group_coordinator_threads()).unwrap_or(1);
        let rank = {
            let mut ranks = self.load_ranks.lock();
            let next = ranks.len();
            *ranks.entry(shard.partition.index).or_insert(next)
        };
        self.loaders[rank % threads.clamp(1, self.loaders.len())].run(move || load::load(&shard));
    }
}

impl<E: CoordinatorEngine> HostedCoordinator for Coordinator<E> {
    fn follow(&self, topics: &Topics, image: &Image) {
        let stopped = self.stopped.lock();
        if *stopped {
            return;
        }
        let partitions = image.topics().get(E::TOPIC).map_or(0, |topic| topic.partitions.len());
        let (shards, new) = self.shards_of(topics, i32::try_from(partitions).unwrap_or(0));
        let before = self.shards.swap(Arc::new(shards));
        before.by_partition.iter().flatten().filter(|shard| !shard.is_current()).for_each(|shard| shard.end());
        let is_visible = image.provenance() == self.shared.metadata.image().provenance();
        for shard in new {
            if is_visible || !load::has_records(&shard.partition) {
                self.load(shard);
            } else {
                self.unloaded.lock().push(shard);
            }
        }
    }

    fn published(&self, deleted: &[DeletedTopic]) {
        if !deleted.is_empty() {
            self.shards.load().by_partition.iter().flatten().for_each(|shard| shard.topics_deleted(deleted));
        }
        let unloaded = std::mem::take(&mut *self.unloaded.lock());
        unloaded.into_iter().filter(|shard| !shard.has_ended()).for_each(|shard| self.load(shard));
    }

    fn fire(&self) -> Option<i64> {
        if self.shards.load().by_partition.iter().flatten().any(|shard| shard.has_panicked()) {
            self.reload_panicked();
        }

        let shards = self.shards.load();
        let shards = shards.by_partition.iter().flatten();
        shards.clone().filter(|shard| shard.take_due_retry()).for_each(|shard| self.load(Arc::clone(shard)));
        shards.filter_map(|shard| shard.fire()).min()
    }

    fn stop(&self) {
        *self.stopped.lock() = true;
        let before = self.shards.swap(Arc::new(Shards { partitions: 0, by_partition: Vec::new() }));
        before.by_partition.iter().flatten().for_each(|shard| shard.end());
        for loader in &self.loaders {
            loader.stop();
        }
    }
}
