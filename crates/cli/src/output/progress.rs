//! Progress of long work, on standard error.

use std::io::{IsTerminal, stderr};
use std::time::Duration;

use indicatif::{HumanCount, ProgressBar, ProgressFinish, ProgressStyle};
use tokio::time::Instant;

use super::print_error;

/// Interval between progress lines when there is no progress bar.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// Reports progress: a bar on a terminal, periodic lines otherwise.
pub struct Progress {
    bar: ProgressBar,
    unit: &'static str,
    total: u64,
    done: u64,
    last_report: (u64, Instant),
}

impl Progress {
    /// `total` is the expected number of items, and `unit` their name in the plural.
    pub fn new(total: u64, unit: &'static str) -> Self {
        let bar = if stderr().is_terminal() {
            let style = ProgressStyle::with_template("{bar:40} {human_pos}/{human_len} {per_sec} {eta}");
            ProgressBar::new(total)
                .with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()))
                .with_finish(ProgressFinish::AndClear)
        } else {
            ProgressBar::hidden()
        };
        Self { bar, unit, total, done: 0, last_report: (0, Instant::now()) }
    }

    /// Counts `more` items as done.
    pub fn add(&mut self, more: u64) {
        self.done += more;
        self.bar.inc(more);
        let (before, since) = self.last_report;
        if self.bar.is_hidden() && since.elapsed() >= REPORT_INTERVAL {
            let rate = (self.done - before) as f64 / since.elapsed().as_secs_f64();
            let (done, total, rate) = (HumanCount(self.done), HumanCount(self.total), HumanCount(rate as u64));
            print_error(&format!("{done} of {total} {}, {rate}/s\n", self.unit));
            self.last_report = (self.done, Instant::now());
        }
    }

    /// Clears the progress bar.
    pub fn end(&self) {
        self.bar.finish_and_clear();
    }
}
