//! Tells other tasks where the active controller is.

use std::sync::atomic::{AtomicBool, AtomicI32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use milena_quorum::MetadataLog;
use milena_raft::{Address, CurrentLeader};
use milena_types::{BrokerId, LeaderEpoch};
use tokio::sync::Notify;

/// The leader of the metadata quorum.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Leader {
    pub id: BrokerId,
    pub epoch: LeaderEpoch,
    /// The host of its controller listener.
    pub host: String,
    pub port: u16,
}

/// Any number of tasks may wait on clones of it.
#[derive(Clone, Default)]
pub(crate) struct LeaderHandle(Arc<Shared>);

#[derive(Default)]
struct Shared {
    leader: Mutex<Option<Leader>>,
    /// The sender of a BeginQuorumEpoch that the quorum's task may not have handled yet.
    announced: Mutex<Option<Leader>>,
    /// Announcements up to this epoch are out of date.
    epoch: AtomicI32,
    /// A voter returns to its last leader after each pre-vote that it loses.
    logged_epoch: AtomicI32,
    lacks_majority: AtomicBool,
    changed: Notify,
    fetched: Notify,
}

impl LeaderHandle {
    /// The last known leader, which may be dead. `None` during an election.
    pub(crate) fn current(&self) -> Option<Leader> {
        self.lock().clone()
    }

    /// A leader of a later epoch than the quorum's task knows. The task fsyncs several times before it follows a new
    /// leader. On a slow disk that outlasts the session of this node's broker, whose heartbeats must not wait for it.
    pub(crate) fn announced(&self) -> Option<Leader> {
        self.lock_announced().clone().filter(|leader| leader.epoch.0 > self.0.epoch.load(Ordering::Relaxed))
    }

    /// Records the sender of a BeginQuorumEpoch, before the request is queued.
    pub(crate) fn announce(&self, leader: Leader) {
        let mut announced = self.lock_announced();
        if announced.as_ref().is_none_or(|last| last.epoch < leader.epoch) {
            *announced = Some(leader);
            drop(announced);
            self.0.changed.notify_waiters();
        }
    }

    /// Call when the task has handled all Raft requests, because it may have rejected the announcement.
    pub(super) fn forget_announced(&self) {
        if self.lock_announced().take().is_some() {
            self.0.changed.notify_waiters();
        }
    }

    /// Returns once `find` has a result. It is called after each change of the current or the announced leader.
    pub(crate) async fn until<T>(&self, find: impl Fn(&Self) -> Option<T>) -> T {
        loop {
            let changed = self.0.changed.notified();
            if let Some(found) = find(self) {
                return found;
            }
            changed.await;
        }
    }

    /// Returns once no fetch has succeeded for `timeout`.
    pub(crate) async fn silent_for(&self, timeout: Duration) {
        while tokio::time::timeout(timeout, self.0.fetched.notified()).await.is_ok() {}
    }

    /// Whether so many voters are unreachable that the others cannot elect a leader.
    pub(crate) fn lacks_majority(&self) -> bool {
        self.0.lacks_majority.load(Ordering::Relaxed)
    }

    pub(super) fn set_lacks_majority(&self, lacks_majority: bool) {
        self.0.lacks_majority.store(lacks_majority, Ordering::Relaxed);
    }

    pub(super) fn on_fetched(&self) {
        self.0.fetched.notify_waiters();
    }

    /// Returns the epoch of a leader that was not the current one before.
    pub(super) fn update(&self, log: &MetadataLog) -> Option<LeaderEpoch> {
        let CurrentLeader { epoch, id, address } = log.engine().current_leader();
        let leader = id.zip(address).map(|(id, Address { host, port })| Leader { id, epoch, host, port });
        let before = std::mem::replace(&mut *self.lock(), leader.clone());
        // While this node knows no leader of its epoch, the announcement of one still counts.
        self.0.epoch.store(if leader.is_some() { epoch.0 } else { epoch.0 - 1 }, Ordering::Relaxed);
        if before == leader {
            return None;
        }

        self.0.changed.notify_waiters();
        let Leader { id, epoch, host, port } = leader?;
        if !log.is_only_voter() && self.0.logged_epoch.swap(epoch.0, Ordering::Relaxed) != epoch.0 {
            tracing::info!("node {id} at {} leads the controller quorum in epoch {epoch}", Address { host, port });
        }
        Some(epoch)
    }

    fn lock(&self) -> MutexGuard<'_, Option<Leader>> {
        self.0.leader.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn lock_announced(&self) -> MutexGuard<'_, Option<Leader>> {
        self.0.announced.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{Instant, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn silence_is_counted_from_the_last_fetch() {
        let (leader, start) = (LeaderHandle::default(), Instant::now());
        let fetch = async {
            for _ in 0..3 {
                sleep(Duration::from_secs(40)).await;
                leader.on_fetched();
            }
        };
        tokio::join!(leader.silent_for(Duration::from_secs(60)), fetch);
        assert_eq!(start.elapsed().as_secs(), 180);
    }
}
