//! Client-side throttling (KIP-219): requests on a connection wait until the node's throttle time has passed.

use std::sync::Arc;
use std::time::Duration;

use metrics::Histogram;
use milena_protocol::Message;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

use crate::metrics::ms;

/// A connection's throttle deadline, shared by all users of the connection.
#[derive(Debug, Clone)]
pub struct Throttle(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    until: Mutex<Option<Instant>>,
    /// Caps the throttle time of one response, which could otherwise be 24 days.
    max: Duration,
    histogram: Histogram,
}

impl Throttle {
    pub(crate) fn new(max: Duration, histogram: Histogram) -> Self {
        Self(Arc::new(Shared { until: Mutex::default(), max, histogram }))
    }

    /// Records and returns a response's throttle time, if any. Never shortens an earlier throttle.
    pub fn record<'a>(&self, response: &impl Message<'a>) -> Option<Duration> {
        let wait = u64::try_from(response.throttle_time_ms()).ok().filter(|ms| *ms > 0).map(Duration::from_millis)?;
        Some(self.extend(wait))
    }

    fn extend(&self, wait: Duration) -> Duration {
        let wait = wait.min(self.0.max);
        self.0.histogram.record(ms(wait));
        let until = Instant::now() + wait;
        let mut at = self.0.until.lock();
        *at = (*at).max(Some(until));
        wait
    }

    /// Waits until the throttle time has passed.
    pub async fn wait(&self) {
        while let Some(until) = self.until(Instant::now()) {
            sleep_until(until).await;
        }
    }

    /// The throttle deadline, if it is after `now`.
    pub fn until(&self, now: Instant) -> Option<Instant> {
        self.0.until.lock().filter(|until| *until > now)
    }
}
