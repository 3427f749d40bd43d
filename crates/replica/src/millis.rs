//! Durations from settings and requests.

use std::time::Duration;

/// A time in milliseconds as a duration. A negative one is zero.
#[inline]
pub fn millis(ms: impl Into<i64>) -> Duration {
    Duration::from_millis(u64::try_from(ms.into()).unwrap_or(0))
}
