//! Long turns of connections: the requests that they have worked on, and which of them are reported.

use std::time::Duration;

use tokio::time::Instant;

/// A longer turn is a stall.
const MAX_TURN: Duration = Duration::from_millis(100);
/// The time after a report in which only a stall of twice its length is reported.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// A turn of one connection that has held its reactor for more than 100 ms.
#[derive(Debug, Clone)]
pub struct Stall {
    /// Elapsed time, which includes any time in which the thread did not run.
    pub duration: Duration,
    /// The [request types](crate::Replies::set_request_type) that were served or outstanding in the turn.
    pub request_types: Vec<u8>,
    /// The server's stalls since the last one that was reported.
    pub unreported: u64,
}

/// A set of request types, which are below 128.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct RequestTypes([u64; 2]);

impl RequestTypes {
    #[inline]
    pub(crate) fn insert(&mut self, request_type: u8) {
        self.0[usize::from(request_type / 64 % 2)] |= 1 << (request_type % 64);
    }

    pub(crate) fn to_vec(self) -> Vec<u8> {
        (0..128_u8).filter(|it| self.0[usize::from(it / 64)] & (1 << (it % 64)) != 0).collect()
    }
}

/// Limits the rate of a server's reports.
#[derive(Default)]
pub(crate) struct StallReports {
    /// When the last stall was reported, and its duration.
    last: Option<(Instant, Duration)>,
    unreported: u64,
}

impl StallReports {
    /// If a turn that ends `now` is to be reported, returns the number of stalls that were not.
    pub(crate) fn admit(&mut self, turn: Duration, now: Instant) -> Option<u64> {
        if turn <= MAX_TURN {
            return None;
        }

        // A slight stall must not hide a severe one.
        if self.last.is_some_and(|(at, reported)| now - at < REPORT_INTERVAL && turn < 2 * reported) {
            self.unreported += 1;
            return None;
        }

        self.last = Some((now, turn));
        Some(std::mem::take(&mut self.unreported))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_stall_in_ten_seconds_is_reported_and_any_that_is_twice_as_long() {
        let mut reports = StallReports::default();
        let start = Instant::now();
        let turns = [(0, 100), (0, 101), (1, 150), (2, 201), (3, 202), (4, 50), (12, 300), (13, 101)];
        let admitted = turns.map(|(s, ms)| reports.admit(Duration::from_millis(ms), start + Duration::from_secs(s)));
        assert_eq!(admitted, [None, Some(0), None, None, Some(2), None, None, Some(1)]);
    }
}
