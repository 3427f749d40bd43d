//! Holds the start of a round back until a request has made all of its appends.

use std::cell::{Cell, RefCell};
use std::marker::PhantomData;
use std::sync::Arc;

use milena_types::BrokerId;

use super::Syncer;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum State {
    None,
    Open,
    /// [`DEFERRED`] is not empty.
    Deferring,
}

thread_local! {
    static STATE: Cell<State> = const { Cell::new(State::None) };
    static DEFERRED: RefCell<Vec<Arc<Syncer>>> = const { RefCell::new(Vec::new()) };
}

/// While it lives, the appends of this thread start no round. Otherwise the first of them would get a round of its own,
/// and the others would wait for two. Do not hold it across an `await`.
#[must_use]
pub struct AppendBatch {
    fetcher: u64,
    on_this_thread: PhantomData<*const ()>,
}

impl AppendBatch {
    /// For the appends of a leader.
    #[inline]
    pub fn begin() -> Self {
        // A batch within another ends both, which only starts the round earlier.
        STATE.set(STATE.get().max(State::Open));
        Self { fetcher: 0, on_this_thread: PhantomData }
    }

    /// For the appends of a response from this leader.
    pub(crate) fn begin_fetched(leader: BrokerId) -> Self {
        let mut batch = Self::begin();
        batch.fetcher = 1 << (leader.0.unsigned_abs() % u64::BITS);
        batch
    }

    /// Ends the batch, and blocks for the round of one directory unless another thread runs its rounds.
    pub(crate) fn sync_here(self) {
        let here = DEFERRED.with_borrow_mut(Vec::pop);
        let fetcher = self.fetcher;

        // The other directories sync meanwhile.
        drop(self);
        if let Some(syncer) = here {
            syncer.start_here(fetcher);
        }
    }

    /// Returns whether this thread has a batch, which will start the syncer.
    pub(super) fn defer(syncer: &Arc<Syncer>) -> bool {
        if STATE.get() == State::None {
            return false;
        }

        STATE.set(State::Deferring);
        DEFERRED.with_borrow_mut(|deferred| {
            if !deferred.iter().any(|other| Arc::ptr_eq(other, syncer)) {
                deferred.push(Arc::clone(syncer));
            }
        });
        true
    }

    fn start_deferred(&self) {
        while let Some(syncer) = DEFERRED.with_borrow_mut(Vec::pop) {
            syncer.start(self.fetcher);
        }
    }
}

impl Drop for AppendBatch {
    #[inline]
    fn drop(&mut self) {
        if STATE.replace(State::None) == State::Deferring {
            self.start_deferred();
        }
    }
}
