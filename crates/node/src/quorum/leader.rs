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

    /// Returns the current leader as soon as it differs from `seen`.
    pub(crate) async fn changed(&self, seen: Option<&Leader>) -> Option<Leader> {
        loop {
            let changed = self.0.changed.notified();
            let current = self.current();
            if current.as_ref() != seen {
                return current;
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
