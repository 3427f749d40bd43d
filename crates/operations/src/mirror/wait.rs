//! Polling with a time limit.

use std::time::Duration;

use milena_client::Admin;
use milena_protocol::ErrorCode;
use tokio::time::{Instant, sleep};

use super::{MirrorError, Report};

const MIN_INTERVAL: Duration = Duration::from_millis(50);
const MAX_INTERVAL: Duration = Duration::from_secs(1);
const MIN_NOTIFY_INTERVAL: Duration = Duration::from_secs(3);
const MAX_NOTIFY_INTERVAL: Duration = Duration::from_secs(60);

/// Limits each wait of a command.
#[derive(Debug)]
pub struct Wait {
    /// The state in which a timeout or an interruption would now leave the cluster.
    pub outcome: &'static str,
    limit: Duration,
    started: Instant,
    listener: fn(&[String]),
    last_notified: Instant,
}

impl Wait {
    /// A wait that starts now.
    pub fn new(limit: Duration) -> Self {
        Self {
            outcome: "nothing was changed",
            limit,
            started: Instant::now(),
            listener: |_| {},
            last_notified: Instant::now(),
        }
    }

    /// Passes the pending conditions to `listener` at growing intervals.
    #[must_use]
    pub fn with_listener(self, listener: fn(&[String])) -> Self {
        Self { listener, ..self }
    }

    pub(super) fn restart(&mut self) {
        self.started = Instant::now();
    }

    /// Sleeps until the next poll, or fails if the time is up.
    pub(super) async fn pause(&mut self, pending: Vec<String>) -> Result<(), MirrorError> {
        let elapsed = self.started.elapsed();
        if elapsed >= self.limit {
            return Err(MirrorError::TimedOut { outcome: self.outcome, pending });
        }
        if self.last_notified.elapsed() >= (elapsed / 2).clamp(MIN_NOTIFY_INTERVAL, MAX_NOTIFY_INTERVAL) {
            self.last_notified = Instant::now();
            (self.listener)(&pending);
        }
        sleep((elapsed / 10).clamp(MIN_INTERVAL, MAX_INTERVAL)).await;
        Ok(())
    }

    /// Returns the first report for which nothing is pending. `pending` also gets the time at which it was requested.
    pub(super) async fn until(
        &mut self,
        target: &Admin,
        pending: impl Fn(&Report, Instant) -> Result<Vec<String>, MirrorError>,
    ) -> Result<Report, MirrorError> {
        loop {
            let requested = Instant::now();
            let conditions = match Report::read(target).await {
                Ok(report) => match pending(&report, requested)? {
                    conditions if conditions.is_empty() => return Ok(report),
                    conditions => conditions,
                },
                Err(error) if error.is_retriable() || error.code() == Some(ErrorCode::BROKER_NOT_AVAILABLE) => {
                    vec![error.to_string()]
                }
                Err(error) => return Err(error.into()),
            };
            self.pause(conditions).await?;
        }
    }

    /// Waits until every unfenced broker has applied the metadata up to `offset`.
    pub(super) async fn applied(&mut self, target: &Admin, offset: i64) -> Result<Report, MirrorError> {
        self.restart();
        let pending = |report: &Report, _| {
            let behind = report.metadata_offsets.iter().filter(|(_, applied)| **applied < offset).map(|(id, _)| id);
            Ok(behind.chain(&report.unresponsive).map(|id| format!("broker {id} has not confirmed it")).collect())
        };
        self.until(target, pending).await
    }
}
