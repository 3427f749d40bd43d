//! Requests that wait for a partition to change. A partition wakes only its own waiters, which then decide what to do.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use milena_net::spare;
use milena_protocol::ErrorCode;
use tokio::time::{Instant, Sleep, sleep_until};

use milena_api::YieldBudget;
use milena_replica::partition::{CommitTicket, DelayedOperation, Interest, Partition, Signal, Waiter};

/// A registration as a waiter on several partitions. Dropping it unregisters.
pub(crate) struct Waiting {
    interest: Interest,
    /// `Some` until it is dropped.
    state: Option<Box<WaitState>>,
    budget: YieldBudget,
}

/// A partition and the waiter's id in it.
type Registration = (Arc<Partition>, u64);

/// The part of a [`Waiting`] that later requests on this thread reuse.
#[derive(Default)]
struct WaitState {
    signal: Arc<Signal>,
    registrations: Vec<Registration>,
    timer: Timer,
}

/// A timer that stays armed between requests. Most waits end long before their deadline, and arming the runtime's
/// earliest timer costs a system call. It may therefore wake a task that has no deadline due.
#[derive(Default)]
struct Timer(Option<Pin<Box<Sleep>>>);

impl Timer {
    /// Ready once `deadline` has passed.
    fn poll(&mut self, deadline: Instant, cx: &mut Context<'_>) -> Poll<()> {
        let sleep = self.0.get_or_insert_with(|| Box::pin(sleep_until(deadline)));
        // A timer for an earlier deadline serves until it fires.
        if sleep.deadline() < deadline && !sleep.is_elapsed() {
            ready!(sleep.as_mut().poll(cx));
        }
        if sleep.deadline() != deadline {
            sleep.set(sleep_until(deadline));
        }
        sleep.as_mut().poll(cx)
    }
}

impl Waiting {
    /// Waits for commits in these partitions. Earlier changes are not reported, so check the partitions after this call.
    pub(crate) fn join(operation: DelayedOperation, partitions: impl Iterator<Item = Arc<Partition>>) -> Self {
        Self::join_for(operation, Interest::Commit, partitions)
    }

    /// Like [`join`](Self::join), for any kind of change.
    pub(crate) fn join_for(
        operation: DelayedOperation,
        interest: Interest,
        partitions: impl Iterator<Item = Arc<Partition>>,
    ) -> Self {
        let mut state: Box<WaitState> = spare::take().unwrap_or_default();
        partitions.for_each(|partition| {
            let id = partition.waiters().join(interest, Waiter::Request(Arc::clone(&state.signal), operation));
            state.registrations.push((partition, id));
        });
        Self { interest, state: Some(state), budget: YieldBudget::default() }
    }

    fn state(&mut self) -> &mut WaitState {
        self.state.as_mut().expect("only `drop` takes it")
    }

    /// Returns when one of the partitions may have changed.
    pub(crate) async fn changed(&mut self) {
        poll_fn(|cx| self.state().signal.poll(cx)).await;
    }

    /// Waits for a change and returns whether it came before the deadline. Partitions that change constantly neither
    /// extend the deadline nor starve the reactor's other connections.
    pub(crate) async fn changed_before(&mut self, deadline: Instant) -> bool {
        self.budget.tick().await;
        let WaitState { signal, timer, .. } = self.state();
        let changed = poll_fn(|cx| match signal.poll(cx) {
            Poll::Ready(()) => Poll::Ready(true),
            Poll::Pending => timer.poll(deadline, cx).map(|()| false),
        });
        Instant::now() < deadline && changed.await
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        let Some(mut state) = self.state.take() else { return };
        while let Some((partition, id)) = state.registrations.pop() {
            partition.waiters().leave(self.interest, id);
        }
        state.signal.reset();
        let bytes =
            size_of::<(WaitState, Signal, Sleep)>() + state.registrations.capacity() * size_of::<Registration>();
        spare::keep(state, bytes);
    }
}

/// Waits until the records of `ticket` are committed.
///
/// # Errors
/// When they never will be; see [`Partition::commit_status`].
pub(crate) async fn await_commit(partition: &Arc<Partition>, ticket: CommitTicket) -> Result<(), ErrorCode> {
    let mut waiting = Waiting::join(DelayedOperation::Produce, [Arc::clone(partition)].into_iter());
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

    use futures_util::FutureExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_wait_ends_at_its_own_deadline_whatever_the_previous_one_has_left() {
        let seconds = Duration::from_secs;
        // The previous timer has fired, or is due before, with or after the deadline.
        for previous_timeout in [1, 5, 12, 30] {
            let mut previous = Waiting::join(DelayedOperation::Fetch, std::iter::empty());
            assert_eq!(previous.changed_before(Instant::now() + seconds(previous_timeout)).now_or_never(), None);
            previous.state().signal.raise();
            drop(previous);
            tokio::time::sleep(seconds(2)).await;

            let deadline = Instant::now() + seconds(10);
            assert!(!Waiting::join(DelayedOperation::Fetch, std::iter::empty()).changed_before(deadline).await);
            assert_eq!(Instant::now(), deadline);
        }
    }

    #[tokio::test]
    async fn constant_changes_yield_to_other_tasks_and_end_at_the_deadline() {
        let mut waiting = Waiting::join(DelayedOperation::Fetch, std::iter::empty());
        let other = tokio::spawn(async {});
        for _ in 0..1000 {
            waiting.state().signal.raise();
            assert!(waiting.changed_before(Instant::now() + Duration::from_secs(3600)).await);
        }
        assert!(other.is_finished());
        waiting.state().signal.raise();
        assert!(!waiting.changed_before(Instant::now()).await);
    }
}
