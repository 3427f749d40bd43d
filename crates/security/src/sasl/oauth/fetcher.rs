//! Fetches a value from a provider on a short-lived thread, so that each caller decides how long it waits.

use std::sync::Arc;
use std::time::{Duration, Instant};

use milena_http_client::{Backoff, HttpError};
use parking_lot::{Condvar, Mutex, MutexGuard};

type Attempt<T> = Box<dyn Fn() -> Result<T, HttpError> + Send + Sync>;

pub(super) struct Fetcher<T> {
    attempt: Attempt<T>,
    backoff: Backoff,
    /// Never held during a request.
    pub(super) state: Mutex<State<T>>,
    ended: Condvar,
}

pub(super) struct State<T> {
    /// It outlasts a failure.
    pub(super) value: Option<T>,
    /// That of the last attempt.
    pub(super) error: Option<HttpError>,
    pub(super) is_running: bool,
    /// When a fetch last began or ended.
    pub(super) changed_at: Instant,
}

impl<T> State<T> {
    pub(super) fn end(&mut self, outcome: Result<T, HttpError>, now: Instant) {
        self.error = outcome.map(|value| self.value = Some(value)).err();
        self.is_running = false;
        self.changed_at = now;
    }

    /// Why the last fetch has no value, or none yet.
    pub(super) fn failure(&self) -> Option<HttpError> {
        self.error
            .clone()
            .or_else(|| self.is_running.then(|| HttpError::retriable("the provider has not responded yet")))
    }
}

impl<T: Send + 'static> Fetcher<T> {
    pub(super) fn new(backoff: Backoff, attempt: Attempt<T>) -> Arc<Self> {
        let state = State { value: None, error: None, is_running: false, changed_at: Instant::now() };
        Arc::new(Self { attempt, backoff, state: Mutex::new(state), ended: Condvar::new() })
    }

    /// Starts a fetch, unless one is running.
    pub(super) fn start(self: &Arc<Self>, state: &mut State<T>) {
        if !state.is_running {
            let fetcher = Arc::clone(self);
            let thread = std::thread::Builder::new().name("oauth".to_owned()).spawn(move || fetcher.run());
            state.changed_at = Instant::now();
            state.is_running = thread.is_ok();
            state.error = thread.err().map(HttpError::retriable);
        }
    }

    /// Fetches on this thread.
    pub(super) fn run(&self) {
        let attempt = || (self.attempt)().inspect_err(|error| self.state.lock().error = Some(error.clone()));
        let outcome = self.backoff.retry(attempt);
        self.state.lock().end(outcome, Instant::now());
        self.ended.notify_all();
    }

    pub(super) fn wait(&self, state: &mut MutexGuard<'_, State<T>>, limit: Duration) {
        self.ended.wait_while_for(state, |state| state.is_running, limit);
    }
}
