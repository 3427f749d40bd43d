//! Requests that wait for a partition to change. A partition wakes only its own waiters, which then decide what to do.

use std::sync::Arc;

use milena_net::spare;
use milena_protocol::ErrorCode;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use milena_api::YieldBudget;
use milena_replica::partition::{CommitTicket, Interest, Partition, Waiter};

/// A registration as a waiter on several partitions. Dropping it unregisters.
pub(crate) struct Waiting {
    interest: Interest,
    notify: Arc<Notify>,
    registrations: Vec<Registration>,
    budget: YieldBudget,
}

/// A partition and the waiter's id in it.
type Registration = (Arc<Partition>, u64);

/// The reusable allocations of a finished [`Waiting`]: no pending notification and no partitions.
#[derive(Default)]
struct SpareWaiting(Arc<Notify>, Vec<Registration>);

impl Waiting {
    /// Waits for commits in these partitions. Earlier changes are not reported, so check the partitions after this call.
    pub(crate) fn join(partitions: impl Iterator<Item = Arc<Partition>>) -> Self {
        Self::join_for(Interest::Commit, partitions)
    }

    /// Like [`join`](Self::join), for any kind of change.
    pub(crate) fn join_for(interest: Interest, partitions: impl Iterator<Item = Arc<Partition>>) -> Self {
        let SpareWaiting(notify, mut registrations) = spare::take().unwrap_or_default();
        let join = |partition: Arc<Partition>| {
            let id = partition.waiters().join(interest, Waiter::Request(Arc::clone(&notify)));
            (partition, id)
        };
        registrations.extend(partitions.map(join));
        Self { interest, notify, registrations, budget: YieldBudget::default() }
    }

    /// Returns when one of the partitions may have changed.
    pub(crate) async fn changed(&self) {
        self.notify.notified().await;
    }

    /// Waits for a change and returns whether it came before the deadline. Partitions that change constantly neither
    /// extend the deadline nor starve the reactor's other connections.
    pub(crate) async fn changed_before(&mut self, deadline: Instant) -> bool {
        self.budget.tick().await;
        Instant::now() < deadline && timeout_at(deadline, self.changed()).await.is_ok()
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        for (partition, id) in self.registrations.drain(..) {
            partition.waiters().leave(self.interest, id);
        }
        if let Some(notify) = Arc::get_mut(&mut self.notify) {
            // Discard a late wake-up, so that the next user does not see it.
            *notify = Notify::new();
            let bytes = size_of::<Notify>() + self.registrations.capacity() * size_of::<Registration>();
            spare::keep(SpareWaiting(Arc::clone(&self.notify), std::mem::take(&mut self.registrations)), bytes);
        }
    }
}

/// Waits until the records of `ticket` are committed.
///
/// # Errors
/// When they never will be; see [`Partition::commit_status`].
pub(crate) async fn await_commit(partition: &Arc<Partition>, ticket: CommitTicket) -> Result<(), ErrorCode> {
    let waiting = Waiting::join([Arc::clone(partition)].into_iter());
    loop {
        match partition.commit_status(ticket) {
            Some(outcome) => return outcome,
            None => waiting.changed().await,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn constant_changes_yield_to_other_tasks_and_end_at_the_deadline() {
        let mut waiting = Waiting::join(std::iter::empty());
        let other = tokio::spawn(async {});
        for _ in 0..1000 {
            waiting.notify.notify_one();
            assert!(waiting.changed_before(Instant::now() + Duration::from_secs(3600)).await);
        }
        assert!(other.is_finished());
        waiting.notify.notify_one();
        assert!(!waiting.changed_before(Instant::now()).await);
    }
}
