//! The fetchers that share a thread. Partitions whose records wait for something, an fsync or a download, have fetchers
//! and connections of their own, so that they delay no other topic.
//!
//! The leader takes each request as a sign that the follower is well. So that a disk that hangs still silences the broker,
//! all three stop once an fsync takes long. The relay fetcher is not judged, because it also waits for the store. While
//! it has partitions in its session, a direct fetcher without any therefore sends empty requests
//! ([`RelayMode::Idle`](super::RelayMode::Idle)).

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use milena_metadata::{Endpoint, Image};
use milena_types::BrokerId;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::FetcherId;
use super::inbox::Inboxes;
use super::task::{Context, Fetcher};
use crate::partition::Partition;

/// Well above the fsyncs of a round on a working disk, and below the 250 ms from which a leader counts a follower as late.
const SLOW_FLUSH: Duration = Duration::from_millis(100);
/// A wait for fsyncs that is this long shows a slow disk, for as long as a leader looks back to judge a follower.
const LATE_FLUSH: Duration = Duration::from_millis(250);
const SLOW_DISK_PERIOD: Duration = Duration::from_secs(10);
/// The response to a request that the leader has held also counts as a sign of life, so a slow disk keeps that time short.
const SLOW_DISK_MAX_WAIT: Duration = Duration::from_millis(50);

/// Which of a thread's fetchers this is.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum FetcherRole {
    /// Gets its records from the leader, as Kafka's fetchers do.
    Direct,
    /// The same, for the durable topics.
    Synced,
    /// Gets pointers from the leader, and downloads their records from the store.
    Relay,
}

impl FetcherRole {
    pub(super) const COUNT: usize = 3;

    /// Its part of the client id.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Direct => "fetcher",
            Self::Synced => "synced",
            Self::Relay => "relay",
        }
    }
}

impl Context {
    /// The fetcher that copies a partition from `leader`.
    pub(super) fn role_for(&self, partition: &Partition, leader: BrokerId, image: &Image) -> FetcherRole {
        let is_relayed = partition.relay().is_enabled()
            && self.relay_store.get().is_some()
            && image.cluster().crosses_racks(self.node_id, leader);
        if is_relayed {
            FetcherRole::Relay
        } else if partition.settings().log.is_durable {
            FetcherRole::Synced
        } else {
            FetcherRole::Direct
        }
    }
}

/// Runs the fetchers of one thread, until it is dropped.
pub(super) async fn run_all(context: Arc<Context>, id: FetcherId, endpoint: Endpoint, inboxes: &Inboxes) {
    let siblings = Siblings::default();
    let run = |role| Fetcher::new(Arc::clone(&context), id, endpoint.clone(), inboxes.of(role), role, &siblings).run();

    // These two are created for their first partition.
    let on_demand = async |role| {
        inboxes.of(role).assigned().await;
        Box::pin(run(role)).await;
    };
    tokio::join!(biased; on_demand(FetcherRole::Relay), on_demand(FetcherRole::Synced), run(FetcherRole::Direct));
}

/// What the fetchers of a thread know of each other.
#[derive(Default)]
pub(super) struct Siblings {
    /// Whether the relay fetcher fetches any partition.
    is_relaying: Cell<bool>,
    /// Notified when `is_relaying` becomes true. Only the direct fetcher waits for it.
    relaying_began: Notify,
    /// Whether each fetcher has a partition in its session, by role.
    is_fetching: [Cell<bool>; FetcherRole::COUNT],
    /// Since when each fetcher waits for fsyncs, by role.
    flushing_since: [Cell<Option<Instant>>; FetcherRole::COUNT],
    flush_ended: Notify,
    slow_disk_until: Cell<Option<Instant>>,
}

impl Siblings {
    pub(super) fn is_relaying(&self) -> bool {
        self.is_relaying.get()
    }

    pub(super) fn set_relaying(&self, is_relaying: bool) {
        let was_relaying = self.is_relaying.replace(is_relaying);
        if is_relaying && !was_relaying {
            self.relaying_began.notify_one();
        }
    }

    /// Returns once the relay fetcher has a partition in its session. A delayed partition does not count.
    pub(super) async fn until_relaying(&self) {
        // `notify_one` stores a permit if no task waits, so no wake-up is lost. A permit may be stale, hence the loop.
        while !self.is_relaying() {
            self.relaying_began.notified().await;
        }
    }

    pub(super) fn set_fetching(&self, role: FetcherRole, is_fetching: bool) {
        self.is_fetching[role as usize].set(is_fetching);
    }

    /// Whether at most one fetcher has work, so that it delays no other if it blocks the thread.
    pub(super) fn is_alone(&self) -> bool {
        self.is_fetching.iter().filter(|it| it.get()).count() <= 1
    }

    /// Runs a fetcher's wait for its fsyncs.
    pub(super) async fn flush(&self, role: FetcherRole, began: Instant, fsyncs: impl Future<Output = ()>) {
        self.flushing_since[role as usize].set(Some(began));
        fsyncs.await;
        if began.elapsed() >= LATE_FLUSH {
            self.slow_disk_until.set(Some(Instant::now() + SLOW_DISK_PERIOD));
        }
        self.flushing_since[role as usize].set(None);
        self.flush_ended.notify_waiters();
    }

    /// Whether a fetcher has waited for its fsyncs for so long that no other may send a request.
    #[inline]
    pub(super) fn has_slow_flush(&self) -> bool {
        let is_slow = |since: Instant| since.elapsed() >= SLOW_FLUSH || self.has_slow_disk();
        self.flushing_since.iter().any(|since| since.get().is_some_and(is_slow))
    }

    /// How long the leader may hold a request at most.
    pub(super) fn max_wait(&self) -> Duration {
        if self.has_slow_disk() { SLOW_DISK_MAX_WAIT } else { Duration::MAX }
    }

    fn has_slow_disk(&self) -> bool {
        self.slow_disk_until.get().is_some_and(|until| Instant::now() < until)
    }

    /// Returns when the next wait for fsyncs has ended.
    pub(super) async fn until_flushed(&self) {
        self.flush_ended.notified().await;
    }
}
