//! Polling for a state. An attempt must only read: repeating an action would hide that it failed the first time.

mod watchdog;

use std::fmt::Debug;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};

pub use watchdog::arm_watchdog;

/// Only a hang reaches this, also on a loaded machine.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Repeats `attempt` until it succeeds.
///
/// # Errors
/// With the last error, after two minutes.
pub fn wait_for<T>(what: &str, attempt: impl FnMut() -> Result<T>) -> Result<T> {
    wait_longer_for(what, Duration::ZERO, attempt)
}

/// [`wait_for`] a state that the server may delay on purpose, for up to `delay`.
pub(crate) fn wait_longer_for<T>(what: &str, delay: Duration, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    let start = Instant::now();
    loop {
        match attempt() {
            Ok(value) => return Ok(value),
            Err(error) => std::thread::sleep(backoff(what, start.elapsed(), TIMEOUT + delay, error)?),
        }
    }
}

/// Repeats `read` until its value is final.
///
/// # Errors
/// With the first error of `read`, or with its last value after two minutes.
pub fn poll<T: Debug>(what: &str, mut read: impl FnMut() -> Result<T>, is_final: impl Fn(&T) -> bool) -> Result<T> {
    wait_for(what, || match read() {
        Ok(value) if !is_final(&value) => bail!("{value:?}"),
        result => Ok(result),
    })?
}

/// [`wait_for`] on tokio's clock.
///
/// # Errors
/// With the last error, after two minutes.
pub async fn wait_for_async<T>(what: &str, mut attempt: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    let start = tokio::time::Instant::now();
    loop {
        match attempt().await {
            Ok(value) => return Ok(value),
            Err(error) => tokio::time::sleep(backoff(what, start.elapsed(), TIMEOUT, error)?).await,
        }
    }
}

/// Waits until `condition` is true.
///
/// # Panics
/// After two minutes.
#[track_caller]
pub fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    if let Err(error) = wait_for(what, || condition().then_some(()).context("the condition is false")) {
        panic!("{error:#}");
    }
}

/// The delay grows with the wait, so that short waits end soon and long ones cost little CPU.
fn backoff(what: &str, waited: Duration, timeout: Duration, error: anyhow::Error) -> Result<Duration> {
    if waited > timeout {
        return Err(error.context(format!("timed out waiting for {what}")));
    }
    Ok((waited / 4).clamp(Duration::from_millis(1), Duration::from_millis(100)))
}
