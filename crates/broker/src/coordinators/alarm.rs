//! Wakes the coordinators' timer task. Setting a deadline no earlier than its wake-up time costs one atomic load. The
//! task keeps a wake-up time even if that timer is cancelled, so the commit deadlines of later requests do not wake it.

use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use milena_replica::millis::millis;
use tokio::sync::Notify;

/// The task has no wake-up time, so it must be notified of every new deadline.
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
        if at < self.until.load(Ordering::Acquire) && at < self.until.fetch_min(at, Ordering::AcqRel) {
            self.earlier.notify_one();
        }
    }

    /// Called before the task scans the timers, at `now` ticks.
    pub(super) fn begin(&self, now: i64) {
        if self.until.load(Ordering::Acquire) <= now {
            self.until.store(ANY, Ordering::Release);
        }
    }

    /// Sleeps until `next` or the wake-up time, or until an earlier deadline is set. All times are in ticks.
    pub(super) async fn sleep(&self, next: Option<i64>, now: i64) {
        let next = next.unwrap_or(ANY);
        let until = Some(self.until.fetch_min(next, Ordering::AcqRel).min(next)).filter(|until| *until != ANY);
        let delay = until.map(|until| millis(until.saturating_sub(now)));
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
        alarm.begin(0);
        alarm.ring(5);
        assert!(pin!(alarm.sleep(None, 0)).poll(&mut Context::from_waker(Waker::noop())).is_ready());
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

    #[tokio::test]
    async fn a_cancelled_deadline_keeps_later_ones_from_waking() {
        let (alarm, hour) = (Alarm::default(), 3_600_000);
        alarm.ring(hour);
        alarm.sleep(None, 0).await;
        alarm.begin(1);
        let mut sleep = pin!(alarm.sleep(None, 1));
        assert!(sleep.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        alarm.ring(hour + 1);
        assert!(sleep.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
    }
}
