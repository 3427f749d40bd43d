//! Positions in a partition as users write them, and the warnings about those that are probably a slip.

use std::fmt;
use std::ops::Range;
use std::str::FromStr;

use milena_client::TopicPartition;

use crate::ParseError;
use crate::time::{self, TIME_FORMS, instant};

/// From Kafka's first release in 2011 to the year 2100, in ms since the epoch.
const PLAUSIBLE_TIMES: Range<i64> = 1_293_840_000_000..4_102_444_800_000;

/// A position in a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Position {
    /// The log start offset: `earliest` or `beginning`.
    Earliest,
    /// The end of the log: `latest` or `end`.
    Latest,
    /// An offset.
    Offset(i64),
    /// The first record at or after an [`instant`].
    Time(i64),
}

impl FromStr for Position {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        let bad = |_| ParseError(format!("{text}: expected beginning, end, an offset, {TIME_FORMS}"));
        match (&*text.trim().to_ascii_lowercase(), text.trim().parse()) {
            ("earliest" | "beginning", _) => Ok(Self::Earliest),
            ("latest" | "end", _) => Ok(Self::Latest),
            (_, Ok(offset @ 0..)) => Ok(Self::Offset(offset)),
            _ => instant(text).map(Self::Time).map_err(bad),
        }
    }
}

/// An offset that a partition does not have, and the nearest one that it has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Clamped {
    /// The partition.
    pub partition: TopicPartition,
    /// The offset that is out of range.
    pub requested: i64,
    /// The start or the end of the log.
    pub offset: i64,
}

impl Clamped {
    /// Returns `None` if `requested` is between `start` and `end`, which are both valid positions.
    pub fn new(partition: &TopicPartition, requested: i64, start: i64, end: i64) -> Option<Self> {
        let offset = requested.min(end).max(start);
        (offset != requested).then(|| Self { partition: partition.clone(), requested, offset })
    }

    /// Whether the requested offset is too high.
    pub fn is_beyond_end(&self) -> bool {
        self.requested > self.offset
    }
}

impl fmt::Display for Clamped {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { partition, requested, offset } = self;
        let edge = if self.is_beyond_end() { "end" } else { "start" };
        write!(f, "partition {partition} has no offset {requested}; reading from its {edge}, {offset}")
    }
}

/// The time in ms that a number stands for, if it looks like epoch seconds, milliseconds, microseconds or nanoseconds.
pub fn as_timestamp(number: i64) -> Option<i64> {
    let readings = [number.saturating_mul(1000), number, number / 1000, number / 1_000_000];
    readings.into_iter().find(|ms| PLAUSIBLE_TIMES.contains(ms))
}

/// A warning if `offset` looks like a timestamp. A busy partition has such offsets, so use it only for one out of range.
pub fn offset_warning(offset: i64) -> Option<String> {
    let ms = as_timestamp(offset)?;
    Some(format!("{offset} counts as an offset, but looks like a timestamp; for {}, write @{ms}", time::format(ms)))
}

/// A warning if the time `ms` looks like one in another unit.
pub fn unit_warning(ms: i64) -> Option<String> {
    let meant = as_timestamp(ms).filter(|meant| *meant != ms)?;
    Some(format!("the timestamp @{ms} counts milliseconds; for {}, write @{meant}", time::format(meant)))
}

/// A warning if the time `ms` is unlikely as a start position.
pub fn start_time_warning(ms: i64) -> Option<String> {
    let future =
        || format!("{} is in the future; a partition without a later record is read from its end", time::format(ms));
    unit_warning(ms).or_else(|| (ms > time::now_ms()).then(future))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::time::{datetime, format, now_ms};

    #[test]
    fn a_position_is_a_name_an_offset_or_a_time() {
        let parse = |text: &str| text.parse::<Position>().ok();
        assert_eq!(parse("Earliest"), Some(Position::Earliest));
        assert_eq!(parse("20261201"), Some(Position::Offset(20_261_201)));
        for text in ["@1796119200000", "2026-12-01 10:00Z", &format(1_796_119_200_000)] {
            assert_eq!(parse(text), Some(Position::Time(1_796_119_200_000)), "{text}");
        }
        assert_eq!(instant("2026-12-01"), datetime("2026-12-01T00:00:00"));
        assert_eq!(instant("1969-12-31T23:59:59.999Z"), Ok(0));
        let (before, parsed, after) = (now_ms(), instant("15m").unwrap(), now_ms());
        assert!((before..=after).contains(&(parsed + 900_000)));
        for text in ["", "-1", "@-1", "@", "+15m", "10:15:00", "01/02/2026", "1y"] {
            assert_eq!(parse(text), None, "{text}");
        }
    }

    #[test]
    fn a_timestamp_is_recognized_in_each_unit() {
        for factor in [1, 1000, 1_000_000, 1_000_000_000] {
            assert_eq!(as_timestamp(1_796_119_200 * factor), Some(1_796_119_200_000));
        }
        for number in [i64::MIN, 0, 1_000_000_000, 9_999_999_999, i64::MAX] {
            assert_eq!(as_timestamp(number), None, "{number}");
        }
    }
}
