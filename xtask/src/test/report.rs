//! The results of jobs, and the lines that report them.

use std::cmp::Reverse;
use std::time::Duration;

use anyhow::{Result, ensure};
use milena_testkit::system;

use super::{Level, is_ci};

/// The number of slowest jobs in the summary.
const SLOWEST: usize = 10;

/// The result of a job.
#[derive(Default)]
pub(super) struct Outcome {
    /// Number of tests, cases or client phases that passed.
    pub(super) passed: usize,
    /// Number of cluster scenarios that ran again after a stall of the machine.
    pub(super) repeats: usize,
    /// One message per failure.
    pub(super) failures: Vec<String>,
    /// The skipped checks, with reasons.
    pub(super) skipped: Vec<String>,
}

impl Outcome {
    pub(super) fn passed(count: usize) -> Self {
        Self { passed: count, ..Self::default() }
    }

    pub(super) fn failed(message: String) -> Self {
        Self { failures: vec![message], ..Self::default() }
    }

    pub(super) fn skipped(reason: String) -> Self {
        Self { skipped: vec![reason], ..Self::default() }
    }

    pub(super) fn add(&mut self, other: Self) {
        self.passed += other.passed;
        self.repeats += other.repeats;
        self.failures.extend(other.failures);
        self.skipped.extend(other.skipped);
    }

    /// Whether no check has failed or was skipped.
    pub(super) fn is_complete(&self) -> bool {
        self.failures.is_empty() && self.skipped.is_empty()
    }
}

/// The jobs that have ended.
#[derive(Default)]
pub(super) struct Report {
    total: Outcome,
    times: Vec<(Duration, String)>,
    failed_jobs: Vec<String>,
}

impl Report {
    /// Prints a job's line and its failures.
    pub(super) fn add(&mut self, name: &str, time: Duration, mut outcome: Outcome) {
        let [passed, failed, skipped] = [outcome.passed, outcome.failures.len(), outcome.skipped.len()];
        let status = match (passed, failed) {
            (0, 0) if skipped > 0 => "skipped",
            (_, 0) => "ok",
            _ => "FAILED",
        };
        let seconds = time.as_secs_f64();
        let line =
            format!("{name:<32} {status:<7} {seconds:>6.1} s  {passed} passed, {failed} failed, {skipped} skipped");
        println!("{}", outcome.failures.iter().fold(line, |text, it| text + "\n" + it).replace('\n', "\n  "));
        outcome.skipped.iter_mut().for_each(|reason| *reason = format!("{name}: {reason}"));
        self.total.add(outcome);
        self.times.push((time, name.to_owned()));
        self.failed_jobs.extend((failed > 0).then(|| name.to_owned()));
    }

    /// Prints the summary. Fails if a test failed, or if one was skipped under CI.
    pub(super) fn finish(mut self, time: Duration, level: Level) -> Result<()> {
        if self.times.len() > SLOWEST {
            self.times.sort_by_key(|(time, _)| Reverse(*time));
            println!("\nthe slowest:");
            self.times[..SLOWEST].iter().for_each(|(time, name)| println!("{:>6} s  {name}", time.as_secs()));
        }
        let Outcome { passed, repeats, failures, skipped } = self.total;
        skipped.iter().for_each(|reason| println!("skipped {reason}"));
        let failed = failures.len() + if is_ci() { skipped.len() } else { 0 };
        println!("{} s; {repeats} scenarios ran again after a stall of the machine", time.as_secs());
        println!("{passed} passed, {failed} failed, {} skipped", skipped.len());
        if !skipped.is_empty()
            && let Some(command) = system::install_command(level > Level::Quick)
        {
            println!(
                "\nOn Debian, this installs the missing tools of all steps; `--changed` then runs the rest:\n    {command}"
            );
        }
        ensure!(failures.is_empty(), "failed: {}", self.failed_jobs.join(","));
        ensure!(failed == 0, "CI allows no skip");
        Ok(())
    }
}
