//! Exponential backoff: the delay doubles with each failure up to a maximum, with 20% jitter.

use std::time::Duration;

use fastrand::Rng;

/// An initial and a maximum delay, such as `retry.backoff.ms` and `retry.backoff.max.ms`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Backoff {
    pub(crate) first: Duration,
    pub(crate) max: Duration,
}

/// The largest random deviation, as a fraction of the delay.
const JITTER: f64 = 0.2;

impl Backoff {
    /// The delay after `failures` consecutive failures (at least one).
    pub(crate) fn after(self, failures: u32, rng: &mut Rng) -> Duration {
        let doubled = self.first.saturating_mul(1 << failures.saturating_sub(1).min(20));
        let middle = doubled.min(self.max.max(self.first));
        let factor = 1.0 - JITTER + 2.0 * JITTER * rng.f64();
        Duration::try_from_secs_f64(middle.as_secs_f64() * factor).unwrap_or(Duration::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_backoff_saturates() {
        let backoff = Backoff { first: Duration::MAX, max: Duration::ZERO };
        assert!(
            (1..100).all(|failures| backoff.after(failures, &mut Rng::with_seed(failures.into())) > Duration::MAX / 2)
        );
    }

    #[test]
    fn the_backoff_doubles_up_to_the_maximum_with_20_percent_jitter() {
        let backoff = Backoff { first: Duration::from_millis(100), max: Duration::from_millis(1000) };
        for (failures, middle) in [(1, 100.0), (2, 200.0), (4, 800.0), (5, 1000.0), (u32::MAX, 1000.0)] {
            let wait = backoff.after(failures, &mut Rng::with_seed(failures.into())).as_secs_f64() * 1000.0;
            assert!((middle * 0.799..=middle * 1.201).contains(&wait), "{failures} failures: {wait} ms");
        }
    }
}
