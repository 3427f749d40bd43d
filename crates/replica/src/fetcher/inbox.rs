//! The changes to a fetcher's partitions that it has not applied yet. It applies them between two requests.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Arc;

use milena_types::LeaderEpoch;
use parking_lot::Mutex;

use super::roles::FetcherRole;
use super::session::PartitionId;
use crate::partition::{Partition, Signal};

/// A partition to follow.
pub(super) struct Assignment {
    pub partition: Arc<Partition>,
    pub leader_epoch: LeaderEpoch,
    pub is_in_isr: bool,
    /// Whether a reassignment adds this replica, and it has not caught up.
    pub is_new: bool,
}

/// The last change of each partition; `None` removes it.
type Changes = BTreeMap<PartitionId, Option<Assignment>>;

/// The inboxes of a thread's fetchers, by role.
#[derive(Default)]
pub(super) struct Inboxes([Inbox; FetcherRole::COUNT]);

impl Inboxes {
    pub(super) fn of(&self, role: FetcherRole) -> &Inbox {
        &self.0[role as usize]
    }

    pub(super) fn notify(&self) {
        self.0.iter().for_each(Inbox::notify);
    }
}

#[derive(Default)]
pub(super) struct Inbox {
    changes: Mutex<Changes>,
    changed: Signal,
}

impl Inbox {
    /// Queues a change. Call [`Inboxes::notify`] after the last one.
    pub(super) fn put(&self, id: PartitionId, assignment: Option<Assignment>) {
        self.changes.lock().insert(id, assignment);
    }

    fn notify(&self) {
        if self.has_assignment() {
            self.changed.raise();
        }
    }

    pub(super) fn take(&self) -> Changes {
        std::mem::take(&mut *self.changes.lock())
    }

    /// Returns when there is a new partition or leader epoch to follow. A removal is not urgent.
    pub(super) async fn assigned(&self) {
        self.assigned_enough(|_| true).await;
    }

    /// The same, once the number of changes `is_enough`.
    pub(super) async fn assigned_enough(&self, is_enough: impl Fn(usize) -> bool) {
        while !self.has_assignment() || !is_enough(self.changes.lock().len()) {
            poll_fn(|cx| self.changed.poll(cx)).await;
        }
    }

    fn has_assignment(&self) -> bool {
        self.changes.lock().values().any(Option::is_some)
    }
}
