//! The progress of moves, on standard error. Partitions differ in size, so the time left comes from their bytes.

use std::collections::VecDeque;
use std::io::{IsTerminal, stderr};
use std::time::{Duration, Instant};

use indicatif::{HumanBytes, HumanDuration, ProgressBar, ProgressFinish, ProgressStyle};
use milena_cli::output::print_error;
use milena_operations::rebalance::Moves;

/// Between lines when there is no progress bar.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);
/// The readings from which the rate comes. They span several of a throttle's windows.
const MAX_READINGS: usize = 12;

pub(super) struct MoveProgress {
    bar: ProgressBar,
    state: State,
    last_line: Instant,
}

#[derive(Default)]
struct State {
    partitions: usize,
    moved: usize,
    bytes: u64,
    copied: u64,
    /// The latest readings of `copied`. The first one follows the burst that a throttle lets through.
    readings: VecDeque<(Instant, u64)>,
    /// In bytes per second, once there is one.
    rate: Option<f64>,
}

impl MoveProgress {
    pub(super) fn new(moves: &Moves) -> Self {
        let bytes = moves.bytes_to_copy().unsigned_abs();
        let bar = if stderr().is_terminal() {
            let style = ProgressStyle::with_template("{bar:30} {msg}").unwrap_or_else(|_| ProgressStyle::default_bar());
            ProgressBar::new(bytes).with_style(style).with_finish(ProgressFinish::AndClear)
        } else {
            ProgressBar::hidden()
        };

        let partitions = moves.in_progress.len() + moves.target.len();
        Self { bar, state: State { partitions, bytes, ..State::default() }, last_line: Instant::now() }
    }

    pub(super) fn add_moved(&mut self, count: usize) {
        self.state.moved += count;
        self.bar.set_message(self.state.line());
    }

    pub(super) fn set_remaining(&mut self, bytes: i64) {
        self.state.set_remaining(bytes.unsigned_abs(), Instant::now());
        self.bar.set_position(self.state.copied);
        if self.bar.is_hidden() && self.last_line.elapsed() >= REPORT_INTERVAL {
            print_error(&format!("{}\n", self.state.line()));
            self.last_line = Instant::now();
        }
    }

    pub(super) fn end(&self) {
        self.bar.finish_and_clear();
    }
}

impl State {
    fn set_remaining(&mut self, bytes: u64, now: Instant) {
        self.copied = self.bytes.saturating_sub(bytes);
        if self.readings.len() == MAX_READINGS {
            self.readings.pop_front();
        }
        self.readings.push_back((now, self.copied));

        let (since, before) = self.readings[0];
        let rate = self.copied.saturating_sub(before) as f64 / (now - since).as_secs_f64();
        self.rate = (rate.is_finite() && rate >= 1.0).then_some(rate);
    }

    fn line(&self) -> String {
        let Self { partitions, moved, bytes, copied, .. } = *self;
        let line = format!("{moved} of {partitions} partitions, {} of {}", HumanBytes(copied), HumanBytes(bytes));
        let Some(rate) = self.rate.filter(|_| copied < bytes) else { return line };

        let left = Duration::from_secs(((bytes - copied) as f64 / rate).ceil() as u64);
        format!("{line}, {}/s, about {} left", HumanBytes(rate as u64), HumanDuration(left))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_left_comes_from_the_bytes_that_this_run_has_seen_copied() {
        let start = Instant::now();
        let mut state = State { partitions: 100, moved: 99, bytes: 7000, ..State::default() };
        state.set_remaining(6100, start);
        assert_eq!(state.line(), "99 of 100 partitions, 900 B of 6.84 KiB");
        state.set_remaining(6000, start + Duration::from_secs(10));
        assert_eq!(state.line(), "99 of 100 partitions, 1000 B of 6.84 KiB, 10 B/s, about 10 minutes left");
    }
}
