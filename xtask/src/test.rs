//! `cargo xtask test`: runs every kind of test and prints one line per job. [`steps`] has the table of jobs.

mod changes;
mod crate_tests;
mod debug_build;
mod install;
mod instructions;
mod job;
mod libtest;
mod report;
mod scheduler;
mod security;
mod servers;
mod simulation;
mod steps;
mod syscalls;
mod tools;
mod turns;
mod upgrade;
mod workspace;

use std::path::PathBuf;
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use milena_system_tests::Level;
use milena_testkit::server::{Kind, Options};
use milena_testkit::{parallel, system};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::cargo::target_dir;
use changes::Changes;
use debug_build::Build;
use job::Job;
use report::{Outcome, Report};
use workspace::Workspace;

/// A job in the foreground waits for its servers more than half of the time. Not so with `--full`, whose clusters
/// under load keep a core busy.
const JOBS_PER_CORE: usize = 2;

/// Options of `cargo xtask test`.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Run only the jobs that have not passed with their current inputs. This also continues an interrupted run
    #[arg(long)]
    changed: bool,
    /// Add the release build, the long comparisons with a live Kafka, and the installation tests. `MILENA_ROUNDS` above 1
    /// implies it
    #[arg(long)]
    full: bool,
    /// Run only these comma-separated steps or jobs, such as `cases,files/killed`, after the builds that they use
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
    /// Skip these comma-separated steps or jobs
    #[arg(long, value_delimiter = ',')]
    without: Vec<String>,
    /// The number of jobs that run at a time, beside builds and simulations. Lower it if memory is short [default: two
    /// per core, or one with --full]
    #[arg(short, long)]
    jobs: Option<usize>,
    /// Print the jobs that would run
    #[arg(long)]
    list: bool,
    /// Install no system packages, even as root
    #[arg(long)]
    no_install: bool,
    /// The binary of Milena for the black-box steps, instead of the debug build
    #[arg(long, conflicts_with = "changed")]
    binary: Option<PathBuf>,
    /// Build and run only the tests of this crate, such as `replica`
    #[arg(short, long, value_name = "CRATE", conflicts_with_all = ["changed", "full", "only", "without", "list", "binary"])]
    package: Option<String>,
    /// With `-p`: parts of the tests' names, and after `--` options such as `--nocapture`
    #[arg(requires = "package", conflicts_with_all = ["changed", "full", "only", "without", "list", "binary"])]
    filter: Vec<String>,
}

/// The settings that all jobs share.
struct Settings {
    level: Level,
    /// The binary of Milena that the black-box steps test.
    binary: PathBuf,
    /// Set by the step `build`.
    build: OnceLock<Build>,
}

impl Settings {
    fn new(level: Level, binary: PathBuf) -> Self {
        Self { level, binary, build: OnceLock::new() }
    }

    /// The options that start the binary under test.
    fn milena(&self) -> Options {
        Options::new(Kind::Milena(self.binary.clone()))
    }

    fn build(&self) -> Result<&Build> {
        self.build.get().context("the job does not wait for the step `build`")
    }
}

fn is_ci() -> bool {
    std::env::var("CI").is_ok_and(|value| value == "true")
}

/// Runs the jobs. Fails if a test failed, or if one was skipped under CI.
pub(crate) fn run(args: &Args) -> Result<()> {
    if args.no_install || args.list {
        system::forbid_installing();
    }
    ensure!(args.jobs != Some(0), "--jobs must be at least 1");
    raise_open_file_limit();
    let workspace = Workspace::load()?;
    if let Some(name) = &args.package {
        return libtest::show(debug_build::test_crate(workspace.find(name)?).arg("--").args(&args.filter));
    }
    let level = match (milena_testkit::rounds() > 1, args.full) {
        (true, _) => Level::Nightly,
        (false, true) => Level::Full,
        (false, false) => Level::Quick,
    };
    let binary = std::path::absolute(args.binary.clone().unwrap_or_else(|| target_dir().join("debug/milena")))?;
    ensure!(args.binary.is_none() || binary.is_file(), "{} is not a file", binary.display());
    let all = steps::all(&workspace, args.binary.is_none());
    let mut selected = job::select(&all, level, &args.only, &args.without)?;
    let changes = Changes::load(level);
    if args.changed {
        let count = selected.len();
        match &changes {
            Ok(changes) => selected.retain(|job| !changes.has_passed(job)),
            Err(error) => eprintln!("--changed {error:#}, so every job runs"),
        }
        eprintln!("{} of {count} jobs have passed with their current inputs", count - selected.len());
    }
    let jobs = job::with_builds(&all, &selected);
    if args.list {
        jobs.iter().for_each(|job| println!("{}", job.name));
        return Ok(());
    }
    let slots = args.jobs.unwrap_or(parallel::cores() * if level == Level::Quick { JOBS_PER_CORE } else { 1 });
    // A pass of another binary says nothing about the sources.
    run_jobs(&jobs, slots, &Settings::new(level, binary), changes.ok().filter(|_| args.binary.is_none()).as_ref())
}

fn run_jobs(jobs: &[&Job], slots: usize, settings: &Settings, changes: Option<&Changes>) -> Result<()> {
    println!("running {} jobs on {} cores", jobs.len(), parallel::cores());
    let started = Instant::now();
    let report = Mutex::new(Report::default());
    let dropped = scheduler::run(jobs, slots, |job| {
        let started = Instant::now();
        let outcome = job.run(settings);
        let has_passed = outcome.is_complete();
        if let Some(Err(error)) = changes.map(|changes| changes.record(job, has_passed)) {
            eprintln!("the result of {} cannot be kept for --changed: {error:#}", job.name);
        }
        report.lock().unwrap_or_else(PoisonError::into_inner).add(&job.name, started.elapsed(), outcome);
        has_passed
    });
    if !dropped.is_empty() {
        println!("{} jobs did not run, because their build is missing", dropped.len());
    }
    report.into_inner().unwrap_or_else(PoisonError::into_inner).finish(started.elapsed(), settings.level)
}

/// Some tests open thousands of connections, and a shell's usual soft limit is 1,024. If it stays, they name the error.
fn raise_open_file_limit() {
    let limit = getrlimit(Resource::Nofile);
    let _ = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit });
}
