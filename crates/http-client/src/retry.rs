//! Retries with Kafka's exponential backoff.

use std::time::{Duration, Instant};

use crate::response::HttpError;

/// The schedule of retries. The default is that of `sasl.login.retry.backoff.*`.
#[derive(Debug, Clone, Copy)]
pub struct Backoff {
    /// The first delay. Each later one is twice as long.
    pub initial: Duration,
    /// The time from the first attempt to the last.
    pub total: Duration,
    /// The retries that happen even after that time.
    pub min_retries: u32,
}

impl Default for Backoff {
    fn default() -> Self {
        Self { initial: Duration::from_millis(100), total: Duration::from_secs(10), min_retries: 0 }
    }
}

impl Backoff {
    /// Repeats `attempt` until it succeeds.
    ///
    /// # Errors
    /// The first that is not retriable, or the last.
    pub fn retry<T>(self, mut attempt: impl FnMut() -> Result<T, HttpError>) -> Result<T, HttpError> {
        let began = Instant::now();
        let mut retries = 0;
        loop {
            match attempt() {
                Err(error) if error.is_retriable => {
                    std::thread::sleep(self.delay(retries, began.elapsed()).ok_or(error)?)
                }
                outcome => return outcome,
            }
            retries += 1;
        }
    }

    pub(crate) fn delay(self, retries: u32, elapsed: Duration) -> Option<Duration> {
        let delay = self.initial.saturating_mul(2_u32.saturating_pow(retries)).min(self.total.saturating_sub(elapsed));
        (!delay.is_zero() || retries < self.min_retries).then_some(delay)
    }
}
