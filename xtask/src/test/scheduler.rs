//! Runs steps concurrently. Most steps spend much of their time waiting for servers and timeouts. Builds run beside them
//! at a low priority, so that they use the idle CPU time and do not delay a server under test.

use std::sync::mpsc;
use std::thread;

use anyhow::Result;

use super::{Level, Outcome, Settings};

/// Maximum number of steps that run at normal priority at the same time.
const MAX_FOREGROUND_STEPS: usize = 2;

/// A named part of the test run.
pub(super) struct Step {
    pub(super) name: &'static str,
    pub(super) run: fn(&Settings) -> Result<Outcome>,
    /// The steps that must finish first, if they are selected.
    pub(super) after: &'static [&'static str],
    /// The lowest level that includes the step.
    pub(super) level: Level,
    is_background: bool,
}

impl Step {
    pub(super) const fn new(name: &'static str, run: fn(&Settings) -> Result<Outcome>) -> Self {
        Self { name, run, after: &[], level: Level::Quick, is_background: false }
    }

    pub(super) const fn after(self, after: &'static [&'static str]) -> Self {
        Self { after, ..self }
    }

    pub(super) const fn from(self, level: Level) -> Self {
        Self { level, ..self }
    }

    /// Marks a step that mostly compiles at a low priority. It does not count towards the limit on concurrent steps.
    pub(super) const fn in_background(self) -> Self {
        Self { is_background: true, ..self }
    }
}

/// Calls `execute` for each step on a thread of its own. Returns the results in the order of completion. `execute`
/// must not panic.
pub(super) fn run<T: Send>(steps: &[&Step], execute: impl Fn(&Step) -> T + Sync) -> Vec<T> {
    let (mut pending, mut running, mut results) = (steps.to_vec(), Vec::new(), Vec::new());
    let (sender, finished) = mpsc::channel();
    thread::scope(|scope| {
        while results.len() < steps.len() {
            while let Some(index) = next(&pending, &running) {
                let (step, sender, execute) = (pending.remove(index), sender.clone(), &execute);
                running.push(step);
                scope.spawn(move || sender.send((step.name, execute(step))).expect("the scheduler is waiting"));
            }
            assert!(!running.is_empty(), "the steps depend on each other in a cycle");
            let (name, result) = finished.recv().expect("the scheduler holds a sender");
            running.retain(|step| step.name != name);
            results.push(result);
        }
    });
    results
}

/// The index of the first pending step that can start.
fn next(pending: &[&Step], running: &[&Step]) -> Option<usize> {
    let has_free_slot = running.iter().filter(|step| !step.is_background).count() < MAX_FOREGROUND_STEPS;
    let is_blocked = |step: &Step| pending.iter().chain(running).any(|other| step.after.contains(&other.name));
    pending.iter().position(|step| (step.is_background || has_free_slot) && !is_blocked(step))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn step(name: &'static str) -> Step {
        Step::new(name, |_| Ok(Outcome::default()))
    }

    #[test]
    fn a_step_waits_only_for_selected_dependencies() {
        let (build, tests, fmt) = (step("build"), step("tests").after(&["build"]), step("fmt"));
        assert_eq!(next(&[&tests, &fmt], &[&build]), Some(1));
        assert_eq!(next(&[&tests, &fmt], &[]), Some(0));
        assert_eq!(run(&[&tests, &build], |step| step.name), ["build", "tests"]);
    }

    #[test]
    fn background_steps_are_exempt_from_the_limit() {
        let (test, build) = (step("test"), step("build").in_background());
        assert_eq!(next(&[&test, &build], &[&test; MAX_FOREGROUND_STEPS]), Some(1));
        assert_eq!(next(&[&test], &[&test; MAX_FOREGROUND_STEPS]), None);
        assert_eq!(next(&[&test], &[&build; MAX_FOREGROUND_STEPS]), Some(0));
    }
}
