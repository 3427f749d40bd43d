//! Decides when a JVM is warm. Idle compilers do not show it: its cost can still fall by a third after that.

use std::time::{Duration, Instant};

use anyhow::Result;
use serde_json::Value;

use super::rounds::digits;
use super::{Args, field, jit_share};

/// The length of one run of a warm-up, in seconds.
pub(super) const MINUTE_S: f64 = 60.0;
/// The costs of two consecutive minutes differ by at most this share.
const MAX_DIFFERENCE: f64 = 0.05;

/// Repeats `minute`, which runs a cell's own load and returns its cost, until the JVM is warm or `--warm-limit` has passed.
/// Returns whether it is warm.
pub(super) fn until_warm(args: &Args, minute: impl FnMut() -> Result<f64>) -> Result<bool> {
    within(Duration::from_secs(if args.no_warm { 0 } else { args.warm_limit }), minute)
}

fn within(limit: Duration, mut minute: impl FnMut() -> Result<f64>) -> Result<bool> {
    let started = Instant::now();
    let mut before = f64::NAN;
    while started.elapsed() < limit {
        let cost = minute()?;
        eprintln!("  warm-up: {} after {:.0?}", digits(cost), started.elapsed());
        if (cost / before - 1.0).abs() <= MAX_DIFFERENCE {
            return Ok(true);
        }
        before = cost;
    }
    Ok(false)
}

/// A CPU figure of a run, without the compilers. A broker that has run for days no longer needs them.
pub(super) fn without_jit(run: &Value, pointer: &str) -> f64 {
    field(run, pointer) * (1.0 - jit_share(run))
}

/// Whether none of these recorded runs is of a JVM whose warm-up was skipped or reached its limit.
pub(super) fn is_warm<'a>(runs: impl IntoIterator<Item = &'a Value>) -> bool {
    runs.into_iter().all(|run| run["cold"] != true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_jvm_is_warm_once_two_consecutive_minutes_agree() {
        let mut costs = [0.80, 0.62, 0.55, 0.59, 0.57, 0.10].into_iter();
        assert!(within(Duration::MAX, || Ok(costs.next().unwrap())).unwrap());
        assert_eq!(costs.next(), Some(0.10));

        assert!(!within(Duration::ZERO, || Ok(1.0)).unwrap());
    }
}
