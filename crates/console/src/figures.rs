//! Formats numbers for the templates.

use jiff::Timestamp;

/// Shown in place of an unknown figure.
pub(crate) const UNKNOWN: &str = "–";

/// A number that may be unknown.
pub(crate) trait Figure {
    fn figure(&self) -> Option<i64>;

    /// Such as `1,234,567`.
    fn grouped(&self) -> String {
        or_unknown(self.figure().map(grouped))
    }

    /// Bytes, such as `1.5 MiB`.
    fn human_size(&self) -> String {
        or_unknown(self.figure().map(|bytes| Unit::Bytes.format(bytes as f64)))
    }

    /// Milliseconds, such as `7 d`.
    fn duration(&self) -> String {
        or_unknown(self.figure().map(|ms| Unit::Milliseconds.format(ms as f64)))
    }

    /// An age in milliseconds, such as `6d`, as the commands print it.
    fn age(&self) -> String {
        or_unknown(self.figure().map(milena_operations::time::age))
    }

    /// Whether a group with this age stands out, as it does for `milena doctor`.
    fn is_late(&self) -> bool {
        self.figure() >= Some(milena_operations::groups::LATE_MS)
    }

    /// Milliseconds since the epoch, as a date and time in UTC.
    fn time(&self) -> String {
        or_unknown(self.figure().filter(|ms| *ms >= 0).map(time))
    }
}

impl Figure for i64 {
    fn figure(&self) -> Option<i64> {
        Some(*self)
    }
}

impl Figure for usize {
    fn figure(&self) -> Option<i64> {
        i64::try_from(*self).ok()
    }
}

impl Figure for Option<i64> {
    fn figure(&self) -> Option<i64> {
        *self
    }
}

fn or_unknown(text: Option<String>) -> String {
    text.unwrap_or_else(|| UNKNOWN.to_owned())
}

fn grouped(number: i64) -> String {
    let mut text = number.to_string();
    let first_digit = usize::from(number < 0);
    for at in (first_digit + 1..=text.len()).rev().step_by(3).skip(1) {
        text.insert(at, ',');
    }
    text
}

fn time(ms: i64) -> String {
    let format = |time| format!("{time:.3}").replace('T', " ").replace('Z', "");
    Timestamp::from_millisecond(ms).map_or_else(|_| ms.to_string(), format)
}

/// The unit of a rounded figure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Unit {
    Count,
    Bytes,
    Milliseconds,
}

impl Unit {
    /// The factor and the suffix that suit `value`.
    pub(crate) fn scale(self, value: f64) -> (f64, &'static str) {
        const K: f64 = 1024.0;
        let scales: &[(f64, &str)] = match self {
            Self::Count => &[(1.0, ""), (1e3, "k"), (1e6, "M"), (1e9, "G")],
            Self::Bytes => &[(1.0, " B"), (K, " KiB"), (K * K, " MiB"), (K * K * K, " GiB"), (K * K * K * K, " TiB")],
            Self::Milliseconds => {
                &[(1e-3, " µs"), (1.0, " ms"), (1e3, " s"), (6e4, " min"), (36e5, " h"), (864e5, " d")]
            }
        };
        *scales.iter().rfind(|(factor, _)| value >= *factor).unwrap_or(&scales[0])
    }

    pub(crate) fn format(self, value: f64) -> String {
        let (factor, suffix) = self.scale(value);
        let scaled = value / factor;
        let number = format!("{scaled:.*}", usize::from(scaled < 100.0));
        format!("{}{suffix}", number.trim_end_matches(".0"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures_are_readable_at_their_extremes() {
        assert_eq!([0, 999, 1000, -100, -123_456].map(grouped), ["0", "999", "1,000", "-100", "-123,456"]);
        assert_eq!([0_i64, 1536, 100 << 20].map(|it| it.human_size()), ["0 B", "1.5 KiB", "100 MiB"]);
        assert_eq!(604_800_000_i64.duration(), "7 d");
        assert_eq!([-1, 5, i64::MAX].map(|it| it.time()), [UNKNOWN, "1970-01-01 00:00:00.005", "9223372036854775807"]);
    }
}
