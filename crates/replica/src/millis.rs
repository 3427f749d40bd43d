//! Durations from the configuration.

use std::time::Duration;

/// A setting in milliseconds as a duration. A negative one is zero.
pub(crate) fn millis(ms: impl Into<i64>) -> Duration {
    Duration::from_millis(u64::try_from(ms.into()).unwrap_or(0))
}
