//! When one side of the relay leaves the store alone. Times are those of the monotonic clock.

use std::time::Duration;

/// Consecutive failures that begin a pause.
const MAX_FAILURES: u32 = 3;
const MIN_PAUSE: Duration = Duration::from_secs(5);
const MAX_PAUSE: Duration = Duration::from_secs(300);
/// After fewer failures, a follower has this time to fetch what has piled up.
const CATCH_UP_TIME: Duration = Duration::from_millis(200);
/// A problem that nothing has confirmed for this long after its pause is no longer reported.
const REPORTED_FOR: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(super) struct Backoff {
    failures: u32,
    pub retry_at: Duration,
    last_error: Option<String>,
}

impl Backoff {
    pub(super) fn is_paused(&self, now: Duration) -> bool {
        self.failures >= MAX_FAILURES && now < self.retry_at
    }

    /// Returns whether the first pause of a series begins. Requests that end during a pause began before it, and do not count.
    pub(super) fn fail(&mut self, error: String, now: Duration) -> bool {
        if self.is_paused(now) {
            return false;
        }
        self.failures = self.failures.saturating_add(1);
        let pause = |doublings| MIN_PAUSE.saturating_mul(2u32.saturating_pow(doublings)).min(MAX_PAUSE);
        self.retry_at = now + self.failures.checked_sub(MAX_FAILURES).map_or(CATCH_UP_TIME, pause);
        self.last_error = Some(error);
        self.failures == MAX_FAILURES
    }

    /// Goes on pausing after a failed probe. No write has waited for that, so the pause does not grow.
    pub(super) fn fail_probe(&mut self, error: String, now: Duration) {
        self.retry_at = now + MIN_PAUSE;
        self.last_error = Some(error);
    }

    /// Ends the report. The next pause is still longer, because real objects may fail again.
    pub(super) fn pass_probe(&mut self) {
        self.last_error = None;
    }

    /// Returns whether a series of pauses ends.
    pub(super) fn succeed(&mut self, now: Duration) -> bool {
        !self.is_paused(now) && std::mem::take(self).failures >= MAX_FAILURES
    }

    pub(super) fn problem(&self, now: Duration) -> Option<&str> {
        self.last_error.as_deref().filter(|_| self.is_paused(now.saturating_sub(REPORTED_FOR)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `f`ailures, `s`uccesses, failed `p`robes, passed `P`robes, and `w`aits for the end of the pause.
    #[test]
    fn three_failures_in_a_row_begin_a_pause_that_doubles() {
        for (events, pause_ms, is_reported) in [
            ("ff", 200, false),
            ("ffsff", 200, false),
            ("fff", 5000, true),
            ("fffffs", 5000, true),
            ("fffw", 0, true),
            ("fffws", 0, false),
            ("fffwP", 0, false),
            ("fffwPf", 10_000, true),
            ("fffwf", 10_000, true),
            ("fffwfwpwp", 5000, true),
            ("fffwfwpwf", 20_000, true),
            ("fffwfwsfff", 5000, true),
            (&"wf".repeat(99), 300_000, true),
        ] {
            let mut backoff = Backoff::default();
            let mut now = Duration::ZERO;
            for event in events.chars() {
                match event {
                    'f' => _ = backoff.fail(String::new(), now),
                    's' => _ = backoff.succeed(now),
                    'p' => backoff.fail_probe(String::new(), now),
                    'P' => backoff.pass_probe(),
                    _ => now = backoff.retry_at,
                }
            }
            assert_eq!(backoff.retry_at.saturating_sub(now).as_millis(), pause_ms, "{events}");
            assert_eq!(backoff.problem(now).is_some(), is_reported, "{events}");
            assert_eq!(backoff.problem(backoff.retry_at + REPORTED_FOR), None);
        }
    }
}
