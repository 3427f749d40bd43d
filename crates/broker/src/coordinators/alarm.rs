//! Wakes the coordinators' timer task. Setting a deadline no earlier than its wake-up time costs one atomic load.

use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use tokio::sync::Notify;

/// The task is scanning the timers or has no deadline, so it must be notified of every new one.
const ANY: i64 = i64::MAX;

/// Wakes one task.
pub(super) struct Alarm {
    /// The task's wake-up time, in ticks.
    until: AtomicI64,
    earlier: Notify,
}

impl Default for Alarm {
    fn default() -> Self {
        Self { until: AtomicI64::new(ANY), earlier: Notify::new() }
    }
}

impl Alarm {
    /// Registers a deadline at `at` ticks.
    pub(super) fn ring(&self, at: i64) {
        if at < self.until.load(Ordering::Acquire) {
            self.earlier.notify_one();
        }
    }

    /// Called before the task scans the timers.
    pub(super) fn begin(&self) {
        self.until.store(ANY, Ordering::Release);
    }

    /// Sleeps until `until`, or until an earlier deadline is set. All times are in ticks.
    pub(super) async fn sleep(&self, until: Option<i64>, now: i64) {
        self.until.store(until.unwrap_or(ANY), Ordering::Release);
        let delay = until.map(|until| Duration::from_millis(u64::try_from(until.saturating_sub(now)).unwrap_or(0)));
        _ = tokio::time::timeout(delay.unwrap_or(Duration::MAX), self.earlier.notified()).await;
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Waker};

    use super::*;

    #[tokio::test]
    async fn a_deadline_set_during_the_scan_prevents_the_sleep() {
        let alarm = Alarm::default();
        alarm.begin();
        alarm.ring(5);
        alarm.sleep(None, 0).await;
    }

    #[tokio::test]
    async fn only_an_earlier_deadline_wakes() {
        let (alarm, hour) = (Alarm::default(), 3_600_000);
        let mut sleep = pin!(alarm.sleep(Some(hour), 0));
        let mut has_woken = || sleep.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_ready();
        assert!(!has_woken());
        alarm.ring(hour);
        assert!(!has_woken());
        alarm.ring(hour - 1);
        assert!(has_woken());
    }
}
