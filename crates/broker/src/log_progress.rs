//! The state of this node's metadata log, as the broker sees it without its `metadata` thread.

use std::collections::BTreeSet;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use milena_metadata::Image;
use milena_protocol::Uuid;
use milena_types::{BrokerId, LeaderEpoch};
use parking_lot::Mutex;

use crate::failover::Failover;

/// Written by the task that owns the metadata log.
#[derive(Default)]
pub struct LogProgress {
    image: ArcSwap<Image>,
    /// Counts the beginnings and ends of that task's polls.
    polls: AtomicU64,
    is_damaged: AtomicBool,
    deleted_topics: Mutex<BTreeSet<Uuid>>,
    /// Has the lease of the broker, once that starts.
    broker: OnceLock<Arc<Failover>>,
}

impl LogProgress {
    pub(crate) fn attach(&self, broker: Arc<Failover>) {
        self.broker.get_or_init(|| broker);
    }

    /// Records when this node last heard from the quorum's leader, or as the leader from a majority.
    pub fn on_contact(&self, at: Duration) {
        if let Some(broker) = self.broker.get() {
            broker.on_contact(at);
        }
    }

    /// Records that the quorum has a leader in this epoch.
    pub fn on_leader(&self, epoch: LeaderEpoch) {
        if let Some(broker) = self.broker.get() {
            broker.on_controller(epoch);
        }
    }

    /// Records that a fetch from the quorum's leader has lost its connection, or has found none.
    pub fn on_disconnected(&self) {
        if let Some(broker) = self.broker.get() {
            broker.on_disconnected();
        }
    }

    /// Notes whether the next image fences this node's broker against its will.
    pub fn check_fencing(&self, next: &Image, id: BrokerId, now: Duration) {
        if next.cluster().broker(id).is_some_and(|own| own.fenced && !own.in_controlled_shutdown)
            && self.image.load().cluster().is_active(id)
            && let Some(broker) = self.broker.get()
        {
            broker.on_fenced(now);
        }
    }

    /// Call before the broker is sent an image.
    pub fn on_received(&self, image: &Image, now: Duration) {
        if let Some(broker) = self.broker.get() {
            broker.on_received(image.provenance().end_offset() - 1, now);
        }
    }

    /// Records the newest committed image.
    pub fn set_image(&self, image: Image) {
        self.image.store(Arc::new(image));
    }

    pub(crate) fn image(&self) -> Arc<Image> {
        self.image.load_full()
    }

    /// Records whether the log has damage that is not repaired yet.
    pub fn set_damaged(&self, is_damaged: bool) {
        self.is_damaged.store(is_damaged, Ordering::Relaxed);
    }

    pub(crate) fn is_damaged(&self) -> bool {
        self.is_damaged.load(Ordering::Relaxed)
    }

    /// Records the topics that were deleted before the broker's first image.
    pub fn set_deleted_topics(&self, ids: BTreeSet<Uuid>) {
        *self.deleted_topics.lock() = ids;
    }

    pub(crate) fn take_deleted_topics(&self) -> BTreeSet<Uuid> {
        std::mem::take(&mut self.deleted_topics.lock())
    }

    /// Runs the log's task, so that the watchdog notices when it blocks.
    pub async fn watch(&self, task: impl Future<Output = ()>) {
        let mut task = pin!(task);
        let watched = poll_fn(|context| {
            self.polls.fetch_add(1, Ordering::Relaxed);
            let polled = task.as_mut().poll(context);
            self.polls.fetch_add(1, Ordering::Relaxed);
            polled
        });
        watched.await;
    }

    /// The number of the poll that is in progress.
    pub(crate) fn current_poll(&self) -> Option<u64> {
        Some(self.polls.load(Ordering::Relaxed)).filter(|count| count % 2 == 1)
    }
}
