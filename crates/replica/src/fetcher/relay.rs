//! A follower's side of the relay. Relayed partitions have a fetcher of their own, so that a download delays no other
//! topic. It shares its thread with the direct fetcher, so a disk that hangs silences both.
//!
//! The leader judges a broker by its direct fetcher alone, because the relay fetcher also waits for the store. While
//! the relay fetcher has partitions in its session, a direct fetcher without any therefore sends empty requests
//! ([`RelayMode::Idle`]).

use std::cell::Cell;
use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use milena_metadata::{Endpoint, Image};
use milena_protocol::extended::fetch_response::RelayPointer;
use milena_types::{BrokerId, Offset};
use tokio::sync::{Notify, Semaphore, SemaphorePermit};

use super::FetcherId;
use super::inbox::Inboxes;
use super::session::PartitionId;
use super::task::{Context, Fetcher};
use crate::partition::Partition;

/// Which of a thread's two fetchers this is.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum FetcherRole {
    /// Gets its records from the leader, as Kafka's fetchers do.
    Direct,
    /// Gets pointers from the leader, and downloads their records from the store.
    Relay,
}

impl Context {
    /// The fetcher that copies a partition from `leader`.
    pub(super) fn role_for(&self, partition: &Partition, leader: BrokerId, image: &Image) -> FetcherRole {
        let is_relayed = partition.relay().is_enabled()
            && self.relay_store.get().is_some()
            && image.cluster().crosses_racks(self.node_id, leader);
        if is_relayed { FetcherRole::Relay } else { FetcherRole::Direct }
    }
}

/// Runs the direct fetcher and the relay fetcher of one thread, until it is dropped.
pub(super) async fn run_pair(context: Arc<Context>, id: FetcherId, endpoint: Endpoint, inboxes: &Inboxes) {
    let pair = Pair::new();
    let run = |role| Fetcher::new(Arc::clone(&context), id, endpoint.clone(), inboxes.of(role), role, &pair).run();
    if context.relay_store.get().is_none() {
        return run(FetcherRole::Direct).await;
    }

    // The relay fetcher is created for its first partition.
    let relay = async {
        inboxes.of(FetcherRole::Relay).assigned().await;
        run(FetcherRole::Relay).await;
    };
    tokio::join!(biased; relay, run(FetcherRole::Direct));
}

/// What the two fetchers of a thread know of each other.
pub(super) struct Pair {
    /// Whether the relay fetcher fetches any partition.
    is_relaying: Cell<bool>,
    /// Notified when `is_relaying` becomes true. Only the direct fetcher waits for it.
    relaying_began: Notify,
    /// The one permit is held during a wait for fsyncs. Neither fetcher sends a request meanwhile, so a hung disk
    /// silences the broker, and a partition that changes its fetcher reports no offset too early.
    flushing: Semaphore,
}

impl Pair {
    fn new() -> Self {
        Self { is_relaying: Cell::new(false), relaying_began: Notify::new(), flushing: Semaphore::new(1) }
    }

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

    /// Whether a fetcher waits for fsyncs.
    pub(super) fn is_flushing(&self) -> bool {
        self.flushing.available_permits() == 0
    }

    /// Waits for the other fetcher's fsyncs. That fetcher then begins no round until the permit is dropped.
    pub(super) async fn flush_permit(&self) -> SemaphorePermit<'_> {
        self.flushing.acquire().await.expect("the semaphore is never closed")
    }
}

/// The tagged field `Relay` of a Fetch.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum RelayMode {
    /// An ordinary request.
    #[default]
    Off = 0,
    /// A relay fetcher asks for pointers.
    Pointers = 1,
    /// A relay fetcher whose downloads fail asks for records.
    Fallback = 2,
    /// A direct fetcher has no partitions, and only shows that its broker is prompt.
    Idle = 3,
}

impl RelayMode {
    /// An unknown value gets records.
    #[inline]
    pub fn from_wire(value: i8) -> Self {
        match value {
            1 => Self::Pointers,
            2 => Self::Fallback,
            3 => Self::Idle,
            _ => Self::Off,
        }
    }

    /// Whether the request shows how prompt the follower is. A relay fetcher also waits for the store.
    #[inline]
    pub fn is_evidence(self) -> bool {
        matches!(self, Self::Off | Self::Idle)
    }
}

/// Verified records with their first offsets, in the order of their pointers.
pub type RelayedRecords = BTreeMap<PartitionId, Vec<(Offset, Bytes)>>;

/// What followers need of the object store.
pub trait RelayStore: Send + Sync {
    /// Whether to ask this leader for pointers in the next request. False for a while after a failed download.
    fn is_usable(&self, leader: BrokerId) -> bool;

    /// The records of all pointers, or none if that fails or takes too long. It does not block.
    fn download<'a>(
        &'a self,
        leader: BrokerId,
        pointers: &'a [RelayPointer],
    ) -> Pin<Box<dyn Future<Output = RelayedRecords> + 'a>>;
}
