//! Runs jobs concurrently, as far as their order and their lanes allow.

use std::sync::mpsc;
use std::thread;

use super::job::{Job, Lane};

/// Calls `execute` for each job on a thread of its own, with at most `slots` jobs in the foreground. `execute` must not
/// panic, and returns whether the job has passed. Returns the jobs that did not start, because their build did not pass.
pub(super) fn run<'a>(jobs: &[&'a Job], slots: usize, execute: impl Fn(&'a Job) -> bool + Sync) -> Vec<&'a Job> {
    let mut pending = jobs.to_vec();
    let mut running = Vec::new();
    let mut dropped: Vec<&Job> = Vec::new();
    let (sender, ended) = mpsc::channel();
    let execute = &execute;
    thread::scope(|scope| {
        while !pending.is_empty() || !running.is_empty() {
            while let Some(index) = next(&pending, &running, slots) {
                let job = pending.remove(index);
                let sender = sender.clone();
                running.push(job);
                scope.spawn(move || sender.send((job, execute(job))).expect("the scheduler is waiting"));
            }
            assert!(!running.is_empty(), "the jobs depend on each other in a cycle");
            let (job, has_passed) = ended.recv().expect("the scheduler holds a sender");
            running.retain(|it| it.name != job.name);
            pending.retain(|&it| {
                let lacks_build = (!has_passed && it.uses(job)) || dropped.iter().any(|build| it.uses(build));
                dropped.extend(lacks_build.then_some(it));
                !lacks_build
            });
        }
    });
    dropped
}

/// The index of the first pending job that can start.
fn next(pending: &[&Job], running: &[&Job], slots: usize) -> Option<usize> {
    let count = |lane| running.iter().filter(|job| job.lane == lane).count();
    let fits = |job: &Job| match job.lane {
        Lane::Foreground => count(Lane::Alone) == 0 && count(Lane::Foreground) < slots,
        Lane::Background => count(Lane::Alone) == 0,
        Lane::Serial => count(Lane::Alone) == 0 && count(Lane::Serial) == 0,
        Lane::Alone => running.is_empty(),
    };
    let is_blocked = |job: &Job| {
        pending.iter().chain(running).any(|other| job.uses(other) || job.after.iter().any(|name| other.is(name)))
    };
    pending.iter().position(|job| fits(job) && !is_blocked(job))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test::job::tests::job;

    #[test]
    fn a_job_waits_only_for_selected_dependencies() {
        for tests in [job("tests").after(&["build"]), job("tests").on("build")] {
            assert_eq!(next(&[&tests, &job("fmt")], &[&job("build")], 2), Some(1));
            assert_eq!(next(&[&tests, &job("fmt")], &[], 2), Some(0));
        }
    }

    #[test]
    fn only_foreground_jobs_take_a_slot() {
        let test = job("test");
        let build = job("build").lane(Lane::Background);
        assert_eq!(next(&[&test, &build], &[&test; 2], 2), Some(1));
        assert_eq!(next(&[&test], &[&test; 2], 2), None);
        assert_eq!(next(&[&test], &[&test; 2], 3), Some(0));
        assert_eq!(next(&[&test], &[&build; 2], 2), Some(0));
    }

    #[test]
    fn serial_jobs_wait_for_each_other_and_not_for_a_slot() {
        let seeds = job("seeds").lane(Lane::Serial);
        assert_eq!(next(&[&seeds], &[&seeds], 2), None);
        assert_eq!(next(&[&seeds], &[&job("test"), &job("build").lane(Lane::Background)], 1), Some(0));
    }

    #[test]
    fn a_job_can_have_the_machine_to_itself() {
        let counts = job("counts").lane(Lane::Alone);
        let build = job("build").lane(Lane::Background);
        assert_eq!(next(&[&counts], &[&build], 2), None);
        assert_eq!(next(&[&counts], &[], 2), Some(0));
        assert_eq!(next(&[&job("test"), &build], &[&counts], 2), None);
    }

    #[test]
    fn a_failed_build_drops_only_the_jobs_that_use_it() {
        let jobs = [job("binary"), job("build").on("binary"), job("tests").on("build"), job("fmt").after(&["build"])];
        let dropped = run(&jobs.each_ref(), 2, |job| job.name != "binary");
        assert_eq!(Vec::from_iter(dropped.iter().map(|job| &job.name)), ["build", "tests"]);
        assert!(run(&jobs.each_ref(), 2, |_| true).is_empty());
    }
}
