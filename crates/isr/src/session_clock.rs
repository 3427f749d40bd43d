//! The time of a fetch session's last request, which counts as a fetch of all its parked partitions.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Clones share the time.
#[derive(Debug, Clone, Default)]
pub struct SessionClock(Arc<AtomicU64>);

impl SessionClock {
    /// Records a request. `now` is the monotonic clock.
    #[inline]
    pub fn set(&self, now: Duration) {
        self.0.store(now.as_millis() as u64, Ordering::Relaxed);
    }

    pub(crate) fn get(&self) -> Duration {
        Duration::from_millis(self.0.load(Ordering::Relaxed))
    }
}
