//! The rate at which a log directory keeps growing. This module does no I/O.
//!
//! An average would spread one large write over its window, and extend it into the future. So the rate is also limited to
//! the writes of the slowest of four consecutive periods.

use std::collections::VecDeque;
use std::time::Duration;

/// The average covers this time, and so several runs of retention.
const WINDOW: Duration = Duration::from_mins(30);
/// The shortest one soon finds a steady load, and the longer ones find writes that come in batches.
const PERIODS: [Duration; 3] = [Duration::from_secs(30), Duration::from_mins(2), Duration::from_mins(7)];
/// A write of a minute can span three of the shortest periods.
const PERIODS_OF_A_TREND: usize = 4;
const MS_PER_HOUR: i128 = 3_600_000;

/// The bytes by which logs have changed since the start.
#[derive(Clone, Copy, Default)]
pub(super) struct Writes {
    pub(super) grown: u64,
    shrunk: u64,
}

impl Writes {
    /// Counts the change of one log's size.
    pub(super) fn add(&mut self, before: u64, after: u64) {
        self.grown += after.saturating_sub(before);
        self.shrunk += before.saturating_sub(after);
    }

    fn net(self) -> i128 {
        i128::from(self.grown) - i128::from(self.shrunk)
    }
}

/// The samples of the last [`WINDOW`], oldest first.
#[derive(Default)]
pub(super) struct Trend(VecDeque<(Duration, Writes)>);

impl Trend {
    /// Adds a sample, and returns the bytes per hour. They are negative while the logs shrink.
    pub(super) fn record(&mut self, now: Duration, writes: Writes) -> i64 {
        self.0.retain(|(at, _)| now - *at <= WINDOW);
        self.0.push_back((now, writes));

        let (then, oldest) = self.0[0];
        let average = per_hour(writes.net() - oldest.net(), now - then);
        let sustained = PERIODS.into_iter().filter_map(|period| self.slowest_rate(period)).max();
        average.min(sustained.unwrap_or(0))
    }

    /// The lowest rate of writes among the last periods; `None` until the samples cover them.
    fn slowest_rate(&self, period: Duration) -> Option<i64> {
        let mut samples = self.0.iter().rev();
        let (mut end, mut slowest) = (samples.next()?, i64::MAX);
        for _ in 0..PERIODS_OF_A_TREND {
            let start = samples.find(|(at, _)| end.0 - *at >= period)?;
            slowest = slowest.min(per_hour((end.1.grown - start.1.grown).into(), end.0 - start.0));
            end = start;
        }
        Some(slowest)
    }
}

/// The hourly rate of `bytes` in `elapsed`.
pub(super) fn per_hour(bytes: i128, elapsed: Duration) -> i64 {
    (bytes * MS_PER_HOUR / elapsed.as_millis().max(1) as i128) as i64
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: u64 = 1_000_000;

    /// The rate at each 10 s of an hour, for a log with this size at each second.
    fn rates(size: impl Fn(u64) -> u64) -> Vec<i64> {
        let (mut trend, mut writes) = (Trend::default(), Writes::default());
        let record = |second: u64| {
            writes.add(size(second.saturating_sub(10)), size(second));
            trend.record(Duration::from_secs(second), writes)
        };
        (0..3600).step_by(10).map(record).collect()
    }

    #[test]
    fn one_write_is_no_trend_whenever_it_comes() {
        for start in [0, 15, 100, 2000] {
            let burst = |second: u64| second.saturating_sub(start).min(60) * MB;
            assert_eq!(rates(burst).into_iter().max(), Some(0), "{start}");
            assert_eq!(rates(|second| burst(second) + second).into_iter().skip(30).max(), Some(3600), "{start}");
        }
    }

    #[test]
    fn a_steady_load_is_a_trend_after_two_minutes_and_until_it_ends() {
        let rates = rates(|second| second.min(130) * MB);
        assert_eq!(rates[11..=13], [0, 3600 * MB as i64, 3600 * MB as i64]);
        assert!(rates[16..].iter().all(|rate| *rate == 0));
    }

    #[test]
    fn regular_batches_are_a_trend() {
        let rates = rates(|second| second / 300 * MB);
        assert!(rates[180..].iter().all(|rate| (6 * MB as i64..=12 * MB as i64).contains(rate)), "{rates:?}");
    }

    #[test]
    fn what_retention_deletes_is_no_growth_and_interrupts_no_trend() {
        assert!(rates(|second| second % 300 * MB)[180..].iter().all(|rate| *rate == 0));
        assert!(rates(|second| second % 300 * MB + second * MB)[180..].iter().all(|rate| *rate == 3600 * MB as i64));
    }
}
