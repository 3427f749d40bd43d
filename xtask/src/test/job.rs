//! A job is the unit that is selected, scheduled and remembered as passed. A step is one job, or several named `step/part`.

use std::panic::{AssertUnwindSafe, catch_unwind};

use anyhow::{Result, bail, ensure};
use milena_testkit::system::Unavailable;

use super::{Level, Outcome, Settings};

/// How a job shares the machine.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Lane {
    /// A limited number of these run at a time. They spend much of it waiting for servers.
    Foreground,
    /// It only computes, on all cores and at a low priority, so it takes the idle time and delays no server.
    Background,
    /// As `Background`, but one at a time, so that an interrupted run has finished some.
    Serial,
    /// No other job runs beside it.
    Alone,
}

type Run = dyn Fn(&Settings) -> Result<Outcome> + Sync;

pub(super) struct Job {
    pub(super) name: String,
    run: Box<Run>,
    /// The builds that it uses, which are selected with it and must succeed first.
    pub(super) builds: Vec<String>,
    /// The steps that must end first, if they are selected.
    pub(super) after: &'static [&'static str],
    /// The lowest level that includes the job.
    pub(super) level: Level,
    pub(super) lane: Lane,
    /// Whether it passes without a test, as a library without unit tests does.
    pub(super) may_be_empty: bool,
    /// The files and folders of the repository whose change makes `--changed` run the job.
    pub(super) inputs: Vec<String>,
}

impl Job {
    pub(super) fn new(name: impl Into<String>, run: impl Fn(&Settings) -> Result<Outcome> + Sync + 'static) -> Self {
        let run = Box::new(run);
        Self {
            name: name.into(),
            run,
            builds: Vec::new(),
            after: &[],
            level: Level::Quick,
            lane: Lane::Foreground,
            may_be_empty: false,
            inputs: Vec::new(),
        }
    }

    pub(super) fn on(mut self, build: &str) -> Self {
        self.builds.push(build.to_owned());
        self
    }

    pub(super) fn after(self, after: &'static [&'static str]) -> Self {
        Self { after, ..self }
    }

    pub(super) fn from(self, level: Level) -> Self {
        Self { level, ..self }
    }

    pub(super) fn lane(self, lane: Lane) -> Self {
        Self { lane, ..self }
    }

    pub(super) fn reads(mut self, paths: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.inputs.extend(paths.into_iter().map(Into::into));
        self
    }

    /// Whether this is its name, or that of a group of jobs that includes it.
    pub(super) fn is(&self, name: &str) -> bool {
        std::path::Path::new(&self.name).starts_with(name) && !name.is_empty()
    }

    pub(super) fn uses(&self, other: &Self) -> bool {
        self.builds.contains(&other.name)
    }

    /// Runs the job. A missing tool is a skip. Any other error, a panic and a run without tests are failures.
    pub(super) fn run(&self, settings: &Settings) -> Outcome {
        match catch_unwind(AssertUnwindSafe(|| (self.run)(settings))).unwrap_or_else(|_| bail!("it panicked")) {
            Ok(outcome) if outcome.passed == 0 && outcome.is_complete() && !self.may_be_empty => {
                Outcome::failed("it ran no test".to_owned())
            }
            Ok(outcome) => outcome,
            Err(error) if error.is::<Unavailable>() => Outcome::skipped(format!("{error:#}")),
            Err(error) => Outcome::failed(format!("{error:#}")),
        }
    }
}

/// The jobs of the level that `only` names, or all, except for those in `without`. A name that has no job at this level
/// selects its jobs of higher ones.
pub(super) fn select<'a>(all: &'a [Job], level: Level, only: &[String], without: &[String]) -> Result<Vec<&'a Job>> {
    if let Some(unknown) = only.iter().chain(without).find(|name| !all.iter().any(|job| job.is(name))) {
        bail!("unknown step `{unknown}`; `cargo xtask test --full --list` prints the steps");
    }
    let is_above_level = |name| all.iter().all(|job| !job.is(name) || job.level > level);
    let is_selected = |job: &&Job| match only {
        [] => job.level <= level,
        _ => only.iter().any(|name| job.is(name) && (job.level <= level || is_above_level(name))),
    };
    let jobs: Vec<_> = all.iter().filter(is_selected).filter(|job| !without.iter().any(|name| job.is(name))).collect();
    ensure!(!jobs.is_empty(), "no step is selected");
    Ok(jobs)
}

/// These jobs and the builds that they use, in the order of `all`.
pub(super) fn with_builds<'a>(all: &'a [Job], selected: &[&Job]) -> Vec<&'a Job> {
    let mut jobs: Vec<&Job> = Vec::new();
    for job in all.iter().rev() {
        if selected.iter().any(|it| it.name == job.name) || jobs.iter().any(|later| later.uses(job)) {
            jobs.insert(0, job);
        }
    }
    jobs
}

#[cfg(test)]
pub(super) mod tests {
    use anyhow::Context;

    use super::*;

    pub(in crate::test) fn job(name: &str) -> Job {
        Job::new(name, |_| Ok(Outcome::passed(1)))
    }

    fn names(level: Level, only: &str, without: &str) -> Result<String> {
        let all = [
            job("binary"),
            job("build").on("binary"),
            job("files/short").on("build"),
            job("files/long").from(Level::Full),
            job("dist").from(Level::Full),
            job("dist-counts").from(Level::Full),
        ];
        let list = |names: &str| Vec::from_iter(names.split_whitespace().map(str::to_owned));
        let jobs = with_builds(&all, &select(&all, level, &list(only), &list(without))?);
        Ok(Vec::from_iter(jobs.iter().map(|job| job.name.as_str())).join(" "))
    }

    #[test]
    fn a_job_of_a_higher_level_runs_only_when_named() {
        assert_eq!(names(Level::Quick, "", "").unwrap(), "binary build files/short");
        assert_eq!(names(Level::Full, "", "files/short dist").unwrap(), "binary build files/long dist-counts");
        assert_eq!(names(Level::Quick, "dist files/long", "").unwrap(), "files/long dist");
    }

    #[test]
    fn a_job_brings_its_builds() {
        assert_eq!(names(Level::Quick, "files", "").unwrap(), "binary build files/short");
    }

    #[test]
    fn an_unknown_step_and_an_empty_selection_are_errors() {
        assert!(names(Level::Quick, "", "file").is_err());
        assert!(names(Level::Quick, "dist", "dist").is_err());
    }

    #[test]
    fn a_job_that_runs_no_test_fails_unless_it_is_skipped() {
        let counts = |run: fn(&Settings) -> Result<Outcome>| {
            let outcome = Job::new("example", run).run(&Settings::new(Level::Quick, "".into()));
            (outcome.failures.len(), outcome.skipped.len())
        };
        assert_eq!(counts(|_| Ok(Outcome::default())), (1, 0));
        assert_eq!(counts(|_| Err(Unavailable("a tool".to_owned())).context("a part")), (0, 1));
        assert_eq!(counts(|_| bail!("an error")), (1, 0));
        assert_eq!(counts(|_| panic!("a bug")), (1, 0));
    }
}
