//! How much a fetch asks for, and when the next one may be sent.

use std::time::Duration;

pub(super) const MIN_FETCH_BYTES: usize = 1 << 20;
pub(super) const MAX_FETCH_BYTES: usize = 8 << 20;
/// A response is in memory up to this many times: while its buffer grows, and beside its rewritten batches.
const COPIES: usize = 3;
/// A round trip of this length is worth a larger response. Below it, a small one stays in the CPU's cache.
const LONG_ROUND: Duration = Duration::from_millis(10);
/// Above this, bandwidth is the limit, and a larger response could time out.
const SLOW_ROUND: Duration = Duration::from_secs(2);

/// The size limit of a link's next response, after one with `received` bytes that took `round`. `memory` is the
/// link's part of the budget. The source sends one batch at any limit.
pub(super) fn next_limit(limit: usize, received: usize, round: Duration, memory: usize) -> usize {
    let wanted = match round {
        _ if round >= SLOW_ROUND || round < LONG_ROUND / 4 => limit / 2,
        _ if round >= LONG_ROUND && received >= limit / 2 => limit * 2,
        _ => limit,
    };
    wanted.clamp(MIN_FETCH_BYTES, MAX_FETCH_BYTES).min(memory / COPIES)
}

/// The bytes that a mirror's links have received above its rate. Times are from the monotonic clock.
#[derive(Default)]
pub(super) struct Throttle {
    excess: f64,
    updated: Duration,
}

impl Throttle {
    /// Adds received bytes, and returns how long to wait at `rate` bytes per second. A new rate applies at once.
    pub(super) fn delay(&mut self, received: usize, rate: Option<u64>, now: Duration) -> Duration {
        let elapsed = now.saturating_sub(std::mem::replace(&mut self.updated, now));
        let Some(rate) = rate.map(|rate| rate as f64) else {
            self.excess = 0.0;
            return Duration::ZERO;
        };
        // The time of the fetch counts, but an idle mirror saves up no more than a tenth of a second.
        self.excess = (self.excess - elapsed.as_secs_f64() * rate).max(-rate / 10.0) + received as f64;
        Duration::from_secs_f64(self.excess.max(0.0) / rate)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn responses_grow_only_while_the_round_trip_is_the_limit() {
        for (limit, received, round_ms, memory, expected) in [
            (2, 2, 50, 99, 4),
            (8, 8, 50, 99, 8),
            (4, 1, 50, 99, 4),
            (4, 4, 5, 99, 4),
            (4, 4, 1, 99, 2),
            (4, 4, 2000, 99, 2),
            (1, 1, 2000, 99, 1),
            (4, 4, 50, 6, 2),
            (4, 4, 50, 3, 1),
        ] {
            let next = next_limit(limit << 20, received << 20, Duration::from_millis(round_ms), memory << 20);
            assert_eq!(next, expected << 20, "{limit} {received} {round_ms} {memory}");
        }
    }

    #[test]
    fn a_throttle_saves_little_while_idle_and_follows_a_new_rate() {
        let mut throttle = Throttle::default();
        let mut delay = |bytes, rate, now| throttle.delay(bytes, rate, Duration::from_secs(now)).as_millis();
        assert_eq!(delay(4100, Some(1000), 100), 4000);
        assert_eq!(delay(1000, Some(1000), 101), 4000);
        assert_eq!(delay(0, Some(8000), 101), 500);
        assert_eq!(delay(9000, None, 101), 0);
        assert_eq!(delay(0, Some(1), 101), 0);
    }
}
