//! The free space of log directories, and how long it lasts.

use std::fmt;
use std::time::Duration;

use indicatif::HumanBytes;
use milena_protocol::messages::describe_log_dirs_response as wire;

use crate::abbreviate;

/// The operator is warned this long before the floor, if more than half of the volume is used.
const WARNING_TIME: Duration = Duration::from_hours(24);
/// The same for any volume.
const URGENT_TIME: Duration = Duration::from_mins(15);
/// Internal topics leave at most this many bytes free, and at most a sixteenth of the floor.
const MAX_INTERNAL_MARGIN: u64 = 512 << 10;
/// A longer forecast means nothing.
const MAX_FORECAST: Duration = Duration::from_hours(10_000);

/// A broker's report on one log directory.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DirectorySpace {
    /// The directory's broker.
    pub broker: i32,
    /// The absolute path.
    pub path: String,
    /// The size of its volume, in bytes.
    pub total: u64,
    /// The free bytes.
    pub free: u64,
    /// The bytes that producers must leave free.
    pub floor: u64,
    /// Whether producers are rejected.
    pub is_full: bool,
    /// Until the floor at the current rate; `None` unless the logs grow.
    pub time_left: Option<Duration>,
    /// The topics that grow fastest, with their bytes per hour.
    pub growing: Vec<(String, u64)>,
}

impl DirectorySpace {
    pub(crate) fn new(broker: i32, report: &wire::DirectorySpace<'_>) -> Self {
        Self {
            broker,
            path: report.path.to_string(),
            total: report.total_bytes.unsigned_abs(),
            free: report.free_bytes.unsigned_abs(),
            floor: report.floor_bytes.unsigned_abs(),
            is_full: report.is_full,
            time_left: report.seconds_left.try_into().ok().map(Duration::from_secs),
            growing: report.growing.iter().map(|it| (it.topic.to_string(), it.bytes_per_hour.unsigned_abs())).collect(),
        }
    }

    /// Whether it is full, or will be soon.
    pub fn is_short(&self) -> bool {
        let limit = if self.free.saturating_sub(self.floor) < self.total / 2 { WARNING_TIME } else { URGENT_TIME };
        self.is_full || self.time_left.is_some_and(|left| left < limit)
    }

    /// The time left and the topics that grow, unless the space lasts.
    pub fn forecast(&self) -> Option<String> {
        let state = if self.is_full {
            // Twice the floor is enough, whatever the size of the append that did not fit.
            let needed = HumanBytes(self.floor.saturating_mul(2).saturating_sub(self.free));
            let is_exhausted = self.free <= MAX_INTERNAL_MARGIN.min(self.floor / 16);
            let others = if is_exhausted { "groups, offset commits, transactions and " } else { "" };
            format!("full (free {needed} more), so unless another replica leads, {others}producers are rejected")
        } else {
            let hours = self.time_left.filter(|left| *left < MAX_FORECAST)?.as_secs_f64() / 3600.0;
            let qualifier = if hours < 0.1 { "under " } else { "" };
            format!("{qualifier}{:.1} hours left at the current rate", hours.max(0.1))
        };
        let topics = abbreviate(self.growing.iter().map(|(topic, rate)| format!("{topic} ({}/h)", HumanBytes(*rate))));
        Some(if topics.is_empty() { state } else { format!("{state}; growing: {topics}") })
    }
}

impl fmt::Display for DirectorySpace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [free, floor] = [self.free, self.floor].map(HumanBytes);
        write!(f, "{} on broker {} has {free} of free space, and a minimum of {floor}", self.path, self.broker)?;
        self.forecast().map_or(Ok(()), |forecast| write!(f, ": {forecast}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn space(free: u64, minutes: u64) -> DirectorySpace {
        let time_left = Some(Duration::from_mins(minutes));
        let growing = vec![("t".to_owned(), 2048)];
        DirectorySpace { broker: 2, path: "/d".into(), total: 100, free, floor: 5, is_full: false, time_left, growing }
    }

    #[test]
    fn a_burst_on_an_empty_volume_is_no_warning() {
        let is_short = |(free, minutes)| space(free, minutes).is_short();
        assert_eq!([(54, 1439), (54, 1440), (55, 15), (55, 14)].map(is_short), [true, false, false, true]);
    }

    #[test]
    fn the_line_names_the_directory_the_hours_and_the_topics() {
        let line = "/d on broker 2 has 9 B of free space, and a minimum of 5 B: 1.5 hours left at the current rate; growing: t (2.00 KiB/h)";
        assert_eq!(space(9, 90).to_string(), line);
        assert!(space(9, 1).forecast().unwrap().starts_with("under 0.1 hours"));
        assert_eq!(space(9, 1 << 30).forecast(), None);
    }

    #[test]
    fn a_full_directory_names_the_bytes_to_free_and_what_has_stopped() {
        let line = |free| DirectorySpace { free, floor: 160, is_full: true, ..Default::default() }.forecast().unwrap();
        assert_eq!(line(170), "full (free 150 B more), so unless another replica leads, producers are rejected");
        assert_eq!([11, 10].map(|free| line(free).contains("groups")), [false, true]);
    }
}
