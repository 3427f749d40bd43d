//! A wake-up for one task. Unlike tokio's `Notify`, it has no list of waiters to maintain.

use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;

/// Wakes the task that polled it last. A signal that is raised earlier completes the next poll.
#[derive(Default)]
pub struct Signal(Mutex<State>);

#[derive(Default)]
enum State {
    #[default]
    Idle,
    Awaited(Waker),
    Raised,
}

impl Signal {
    /// Wakes the task.
    #[inline]
    pub fn raise(&self) {
        let before = std::mem::replace(&mut *self.0.lock(), State::Raised);
        if let State::Awaited(waker) = before {
            waker.wake();
        }
    }

    /// Ready if the signal was raised since it was last ready.
    #[inline]
    pub fn poll(&self, cx: &Context<'_>) -> Poll<()> {
        let mut state = self.0.lock();
        match &mut *state {
            State::Idle => *state = State::Awaited(cx.waker().clone()),
            State::Awaited(waker) => waker.clone_from(cx.waker()),
            State::Raised => {
                *state = State::Idle;
                return Poll::Ready(());
            }
        }
        Poll::Pending
    }

    /// A number that identifies the waker, if a task waits.
    pub fn waker_id(&self) -> Option<usize> {
        match &*self.0.lock() {
            State::Awaited(waker) => Some(waker.data().addr()),
            State::Idle | State::Raised => None,
        }
    }

    /// Forgets the task, and a wake-up that it has not seen.
    #[inline]
    pub fn reset(&self) {
        *self.0.lock() = State::Idle;
    }
}
