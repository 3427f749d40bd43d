//! The writes and fsyncs in progress in a log directory, for the watchdog and the [probe](super::SyncProbe). Those under
//! a log's lock need no entry, because the watchdog samples the locks.

use std::sync::Arc;
use std::time::Duration;

use milena_io::Clock;
use parking_lot::Mutex;

/// The time from which a write or an fsync is slow.
pub const SLOW_SYNC: Duration = Duration::from_millis(250);

/// The calls of one directory, numbered in the order in which they began.
pub struct PendingCalls(Arc<Shared>);

struct Shared {
    clock: Arc<dyn Clock>,
    calls: Mutex<Calls>,
}

#[derive(Default)]
struct Calls {
    next: u64,
    /// The oldest is first.
    pending: Vec<Call>,
    last_slow_ended_at: Option<Duration>,
}

struct Call {
    number: u64,
    began_at: Duration,
    is_awaited: bool,
}

/// A call is pending until this is dropped.
#[must_use]
pub(crate) struct PendingCall {
    shared: Arc<Shared>,
    number: u64,
    began_at: Duration,
}

impl PendingCalls {
    pub(super) fn new(clock: &Arc<dyn Clock>) -> Self {
        Self(Arc::new(Shared { clock: Arc::clone(clock), calls: Mutex::default() }))
    }

    /// Begins a call that no write waits for.
    pub(crate) fn begin(&self) -> PendingCall {
        self.add(false)
    }

    /// Begins a sync that writes wait for.
    pub(crate) fn begin_awaited(&self) -> PendingCall {
        self.add(true)
    }

    fn add(&self, is_awaited: bool) -> PendingCall {
        let began_at = self.0.clock.monotonic();
        let mut calls = self.0.calls.lock();
        let number = calls.next;
        calls.next += 1;
        calls.pending.push(Call { number, began_at, is_awaited });
        PendingCall { shared: Arc::clone(&self.0), number, began_at }
    }

    /// The number of the oldest pending call.
    pub fn oldest(&self) -> Option<u64> {
        self.0.calls.lock().pending.first().map(|call| call.number)
    }

    /// The number of the oldest pending call that writes wait for.
    pub fn oldest_awaited(&self) -> Option<u64> {
        self.0.calls.lock().pending.iter().find(|call| call.is_awaited).map(|call| call.number)
    }

    /// Whether a slow call is pending, or has ended within `period`.
    pub(super) fn was_slow_within(&self, period: Duration) -> bool {
        let now = self.0.clock.monotonic();
        let calls = self.0.calls.lock();
        let is_slow = calls.pending.first().is_some_and(|call| now >= call.began_at + SLOW_SYNC);
        is_slow || calls.last_slow_ended_at.is_some_and(|ended_at| now < ended_at + period)
    }
}

impl Drop for PendingCall {
    fn drop(&mut self) {
        let now = self.shared.clock.monotonic();
        let mut calls = self.shared.calls.lock();
        calls.pending.retain(|call| call.number != self.number);
        if now >= self.began_at + SLOW_SYNC {
            calls.last_slow_ended_at = Some(now);
        }
    }
}
