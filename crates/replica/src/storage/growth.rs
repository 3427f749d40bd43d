//! How fast the topics of one log directory grow. This module does no I/O.
//!
//! The rates come from the sizes of the logs, because the free space jumps with each reservation.

use std::cmp::Reverse;
use std::time::Duration;

use super::log_sizes::{LogSizes, Sizes};
use super::trend::{Trend, per_hour};
use crate::directory::FreeSpace;

/// A topic's rate covers one to two such periods, and so several runs of retention.
const PERIOD: Duration = Duration::from_mins(15);
/// The time between two samples, while the free space changes and while it does not.
const MIN_INTERVAL: Duration = Duration::from_secs(2);
const MAX_INTERVAL: Duration = Duration::from_secs(30);
const MAX_TOPICS: usize = 3;

/// The sizes of the topics at one time.
struct Sample {
    at: Duration,
    sizes: Sizes,
}

#[derive(Default)]
pub(super) struct Growth {
    /// The samples that began the last period and the current one.
    baselines: Option<[Sample; 2]>,
    /// The time of the last sample, and the free bytes then.
    last: Option<(Duration, u64)>,
    /// The logs of the last sample.
    pub(super) logs: LogSizes,
    trend: Trend,
    /// The lasting growth of all topics together.
    pub(super) bytes_per_hour: i64,
    /// The topics that grow fastest, with their bytes per hour.
    pub(super) fastest: Vec<(String, i64)>,
}

impl Growth {
    pub(super) fn is_due(&self, now: Duration, space: FreeSpace) -> bool {
        let Some((then, free)) = self.last else { return true };
        let has_changed = free.abs_diff(space.free) > space.total / 1000;
        let interval = if has_changed { MIN_INTERVAL } else { MAX_INTERVAL };
        now - then >= interval
    }

    /// A directory that `is_full` keeps its baseline, so that it still names the topics that have filled it.
    pub(super) fn record(&mut self, now: Duration, free: u64, sizes: Sizes, is_full: bool) {
        self.last = Some((now, free));
        self.bytes_per_hour = self.trend.record(now, self.logs.writes);

        let sample = || Sample { at: now, sizes: sizes.clone() };
        let [older, newer] = self.baselines.get_or_insert_with(|| [sample(), sample()]);

        // Only the present topics count, so that a deleted one hides no growth.
        let mut rates = Vec::from_iter(sizes.values().map(|(topic, size)| {
            let grown = i128::from(*size) - i128::from(older.sizes.get(&topic.id).map_or(0, |(_, size)| *size));
            (&topic.name, per_hour(grown, now - older.at))
        }));
        rates.retain(|(_, rate)| *rate > 0);
        rates.sort_by_key(|(_, rate)| Reverse(*rate));
        self.fastest = rates.into_iter().take(MAX_TOPICS).map(|(name, rate)| (name.clone(), rate)).collect();

        if now - newer.at >= PERIOD && !is_full {
            *older = std::mem::replace(newer, Sample { at: now, sizes });
        }
    }
}

/// The time until a volume reaches its floor; `None` unless it grows.
pub(super) fn time_left(space: FreeSpace, bytes_per_hour: i64) -> Option<Duration> {
    let left = space.free.saturating_sub(space.floor).saturating_mul(3600);
    left.checked_div(bytes_per_hour.try_into().ok()?).map(Duration::from_secs)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::testing::image::id;
    use crate::topic::TopicIdentity;

    const SPACE: FreeSpace = FreeSpace { device: 0, total: 10_000, free: 700, floor: 100 };

    /// Records the sizes of the topics `1`, `2` and so on. Returns the rate of the fastest.
    fn record(growth: &mut Growth, periods: u32, sizes: &[u64], is_full: bool) -> i64 {
        let topic = |at: u8| Arc::new(TopicIdentity { name: at.to_string(), id: id(at) });
        let sizes = (1..).zip(sizes).map(|(at, size)| (id(at), (topic(at), *size))).collect();
        growth.record(PERIOD * periods, SPACE.free, sizes, is_full);
        growth.fastest.first().map_or(0, |(_, rate)| *rate)
    }

    #[test]
    fn the_fastest_topics_are_named_and_a_deleted_one_hides_no_growth() {
        let mut growth = Growth::default();
        assert_eq!(record(&mut growth, 0, &[50, 10, 10, 10, 10, 9000], false), 0);
        assert_eq!(growth.fastest, []);
        assert_eq!(record(&mut growth, 1, &[45, 11, 14, 12, 13], false), 16);
        assert_eq!(growth.fastest, [("3".into(), 16), ("5".into(), 12), ("4".into(), 8)]);
    }

    #[test]
    fn old_growth_is_forgotten_unless_it_has_filled_the_directory() {
        for (is_full, rates) in [(false, [240, 120, 0]), (true, [240, 120, 80])] {
            let mut growth = Growth::default();
            record(&mut growth, 0, &[], false);
            assert_eq!([1, 2, 3].map(|periods| record(&mut growth, periods, &[60], is_full)), rates);
        }
    }

    #[test]
    fn a_topic_that_has_grown_once_is_named_but_gives_no_forecast() {
        let mut growth = Growth::default();
        record(&mut growth, 0, &[0], false);
        growth.logs.writes.add(0, 60);
        assert_eq!(record(&mut growth, 1, &[60], false), 240);
        assert_eq!(time_left(SPACE, growth.bytes_per_hour), None);
    }

    #[test]
    fn steady_writes_give_a_forecast() {
        let mut growth = Growth::default();
        for minute in 0..=4 {
            growth.logs.writes.add(0, 10);
            growth.record(Duration::from_mins(minute), SPACE.free, Sizes::new(), false);
        }
        assert_eq!(time_left(SPACE, growth.bytes_per_hour), Some(Duration::from_hours(1)));
    }

    #[test]
    fn a_quiet_directory_is_seldom_sampled() {
        let mut growth = Growth::default();
        record(&mut growth, 0, &[], false);
        let is_due = |(seconds, free)| growth.is_due(Duration::from_secs(seconds), FreeSpace { free, ..SPACE });
        assert_eq!([(1, 0), (2, 689), (29, 690), (30, 700)].map(is_due), [false, true, false, true]);
    }

    #[test]
    fn only_a_volume_that_grows_has_a_time_left() {
        assert_eq!([300, 0, -1].map(|rate| time_left(SPACE, rate)), [Some(Duration::from_hours(2)), None, None]);
    }
}
