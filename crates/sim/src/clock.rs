//! The clocks of a host, on tokio's paused time.

use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use milena_io::Clock;
use tokio::time::Instant;

/// The wall clock at the start of every run, in ms since 1970.
const START_MS: i64 = 1_800_000_000_000;

#[derive(Debug)]
pub(crate) struct HostClock {
    start: Instant,
    skew_ms: AtomicI64,
}

impl HostClock {
    /// A correct clock in the run that began at `start`.
    pub(crate) fn new(start: Instant) -> Self {
        Self { start, skew_ms: AtomicI64::new(0) }
    }

    pub(crate) fn set_skew_ms(&self, skew_ms: i64) {
        self.skew_ms.store(skew_ms, Ordering::Relaxed);
    }
}

impl Clock for HostClock {
    fn now_ms(&self) -> i64 {
        START_MS + self.monotonic().as_millis() as i64 + self.skew_ms.load(Ordering::Relaxed)
    }

    fn monotonic(&self) -> Duration {
        self.start.elapsed()
    }
}
