//! A broker's limit on the bytes per second that it copies or reads remotely (KIP-956).

use std::time::Duration;

use parking_lot::Mutex;

/// A token bucket. Unlike a sliding window, it holds the rate also when one segment exceeds the quota of all windows.
/// Times are monotonic, and each call takes the current limit.
#[derive(Debug)]
pub struct Quota {
    /// The bytes of this much time may pass at once.
    burst: Duration,
    debt: Mutex<Debt>,
}

/// The bytes that the elapsed time has not paid for.
#[derive(Debug, Default)]
struct Debt {
    bytes: f64,
    at: Duration,
}

impl Quota {
    /// Allows the same burst as Kafka does with `windows` samples of length `window`.
    pub fn new(window: Duration, windows: i32) -> Self {
        Self { burst: window.saturating_mul(windows.max(2).unsigned_abs() - 1), debt: Mutex::default() }
    }

    /// Charges `bytes`.
    pub fn record(&self, now: Duration, bytes: u64, bytes_per_second: i64) {
        // Otherwise a new limit would apply to the last bytes before it.
        if bytes_per_second < i64::MAX {
            self.charge(now, bytes, bytes_per_second);
        }
    }

    /// The time until the quota is no longer exceeded.
    pub fn delay(&self, now: Duration, bytes_per_second: i64) -> Duration {
        self.charge(now, 0, bytes_per_second).saturating_sub(self.burst)
    }

    /// Returns the time that pays for the debt.
    fn charge(&self, now: Duration, bytes: u64, bytes_per_second: i64) -> Duration {
        let rate = bytes_per_second.max(1) as f64;
        let mut debt = self.debt.lock();
        let paid = now.saturating_sub(debt.at).as_secs_f64() * rate;
        *debt = Debt { bytes: (debt.bytes - paid).max(0.0) + bytes as f64, at: now.max(debt.at) };
        Duration::try_from_secs_f64(debt.bytes / rate).unwrap_or(Duration::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn bytes_beyond_the_burst_are_paid_for_in_full_at_the_current_limit() {
        let quota = Quota::new(SECOND, 11);
        quota.record(1000 * SECOND, 1 << 30, i64::MAX);
        quota.record(1000 * SECOND, 1000, 100);
        assert_eq!(quota.delay(1000 * SECOND, 100), Duration::ZERO);
        quota.record(1000 * SECOND, 6000, 100);
        assert_eq!(quota.delay(1020 * SECOND, 100), 40 * SECOND);
        assert_eq!(quota.delay(1020 * SECOND, 500), Duration::ZERO);
    }
}
