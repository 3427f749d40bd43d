//! The throttle on replication traffic (KIP-73).

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// Unused quota is saved up for this long.
const MAX_CREDIT: Duration = Duration::from_secs(1);
/// Traffic counts for this long at most, as with Kafka's default of eleven one-second windows.
const MAX_DEBT: Duration = Duration::from_secs(11);

/// A limit on bytes per second, shared by threads. `now` is a monotonic clock.
#[derive(Debug)]
pub struct ReplicationQuota {
    bytes_per_second: AtomicI64,
    /// When the recorded bytes are within the rate again, in microseconds.
    exceeded_until: AtomicU64,
}

impl Default for ReplicationQuota {
    fn default() -> Self {
        Self { bytes_per_second: AtomicI64::new(i64::MAX), exceeded_until: AtomicU64::new(0) }
    }
}

impl ReplicationQuota {
    /// Sets the limit. A new limit does not count earlier traffic.
    pub fn set_rate(&self, bytes_per_second: i64) {
        // Every fetch calls this, and a write would make the network threads contend for the cache line.
        if self.bytes_per_second.load(Relaxed) != bytes_per_second {
            self.bytes_per_second.store(bytes_per_second, Relaxed);
            self.exceeded_until.store(0, Relaxed);
        }
    }

    /// Counts bytes that were transferred.
    pub fn record(&self, bytes: u64, now: Duration) {
        let cost_micros = bytes.saturating_mul(1_000_000) / self.bytes_per_second.load(Relaxed).max(1).unsigned_abs();
        let earliest = micros(now.saturating_sub(MAX_CREDIT));
        let latest = micros(now + MAX_DEBT);

        // The update cannot fail, because `add` always returns a value.
        let add = |until: u64| Some(until.max(earliest).saturating_add(cost_micros).min(latest));
        _ = self.exceeded_until.fetch_update(Relaxed, Relaxed, add);
    }

    /// Whether throttled replicas have to wait.
    pub fn is_exceeded(&self, now: Duration) -> bool {
        self.exceeded_until.load(Relaxed) > micros(now)
    }
}

fn micros(time: Duration) -> u64 {
    time.as_micros() as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn traffic_that_waits_for_the_quota_averages_the_rate() {
        let quota = ReplicationQuota::default();
        quota.set_rate(1000);
        let polls = (100..300).map(|half_seconds| Duration::from_millis(500 * half_seconds));
        let sent = polls.filter(|&now| !quota.is_exceeded(now)).map(|now| quota.record(2500, now)).count() * 2500;
        assert!((100_000..=103_500).contains(&sent), "{sent} bytes in 100 s");
    }

    #[test]
    fn a_burst_is_forgotten_after_the_window_or_with_a_new_rate() {
        let (quota, at) = (ReplicationQuota::default(), Duration::from_secs);
        quota.record(1 << 40, at(5));
        assert!(!quota.is_exceeded(at(5)), "there is no limit by default");
        quota.set_rate(0);
        quota.record(1 << 40, at(5));
        assert_eq!([15, 16].map(|now| quota.is_exceeded(at(now))), [true, false]);
        quota.set_rate(1);
        assert!(!quota.is_exceeded(at(5)));
    }
}
