//! `cargo xtask test`: runs every kind of test and prints one line per step. `--full` adds the long comparisons, the
//! remaining clients and the installation tests. A step's tools are installed with the usual package managers. If one
//! is unavailable, the step is skipped with the reason. With `CI=true` a skip is a failure.

mod console;
mod install;
mod instructions;
mod rust;
mod scheduler;
mod security;
mod servers;
mod syscalls;
mod turns;
mod upgrade;

use std::path::PathBuf;
use std::time::Instant;

use anyhow::{Result, bail, ensure};
use milena_system_tests::{Level, helm, kerberos, kubernetes, monitoring};
use milena_testkit::server::{Kind, Options};
use milena_testkit::system::{self, Unavailable};

use crate::cargo::target_dir;
use scheduler::Step;

/// Options of `cargo xtask test`.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Run all of every step, and the installation tests. `MILENA_ROUNDS` above 1 implies it
    #[arg(long)]
    full: bool,
    /// Run only these comma-separated steps
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
    /// Skip these comma-separated steps
    #[arg(long, value_delimiter = ',')]
    without: Vec<String>,
    /// Install no system packages, even as root
    #[arg(long)]
    no_install: bool,
    /// The binary of Milena for the black-box steps, instead of the debug build
    #[arg(long)]
    binary: Option<PathBuf>,
}

/// The settings that all steps share.
struct Settings {
    level: Level,
    /// The binary of Milena that the black-box steps test.
    binary: PathBuf,
}

impl Settings {
    /// The options that start the binary under test.
    fn milena(&self) -> Result<Options> {
        ensure!(self.binary.exists(), "{} was not built", self.binary.display());
        Ok(Options::new(Kind::Milena(self.binary.clone())))
    }
}

/// The result of a step.
#[derive(Default)]
struct Outcome {
    /// Number of tests, cases or client phases that passed.
    passed: usize,
    /// Number of cluster scenarios that ran again after a stall of the machine.
    repeats: usize,
    /// One message per failure.
    failures: Vec<String>,
    /// The skipped checks, with reasons.
    skipped: Vec<String>,
}

impl Outcome {
    fn passed(count: usize) -> Self {
        Self { passed: count, ..Self::default() }
    }

    fn failed(message: String) -> Self {
        Self { failures: vec![message], ..Self::default() }
    }

    fn add(&mut self, other: Self) {
        self.passed += other.passed;
        self.repeats += other.repeats;
        self.failures.extend(other.failures);
        self.skipped.extend(other.skipped);
    }
}

const BINARY: &[&str] = &["binary"];
const BUILD: &[&str] = &["build"];

/// The steps, in the order in which they start. The longest come first, so that the run does not end with one of them.
const STEPS: &[Step] = &[
    Step::new("fmt", rust::fmt),
    Step::new("scripts", console::scripts),
    Step::new("binary", rust::binary).in_background(),
    Step::new("build", rust::build).after(BINARY).in_background(),
    Step::new("release", rust::release).in_background(),
    Step::new("oracle", servers::oracle),
    Step::new("simulation", rust::simulation).after(BUILD).in_background().from(Level::Full),
    Step::new("tests", rust::tests).after(BUILD),
    Step::new("cluster", servers::cluster).after(BINARY),
    Step::new("files", servers::files).after(BINARY),
    Step::new("cases", servers::cases).after(BINARY),
    Step::new("compat", servers::compat).after(BINARY),
    Step::new("tiered", servers::tiered).after(BINARY),
    Step::new("security", security::single_node).after(BINARY),
    Step::new("tls-cluster", security::cluster).after(BINARY).from(Level::Full),
    Step::new("certificates", security::certificates).after(BUILD).from(Level::Full),
    Step::new("portable", rust::portable).after(BUILD),
    Step::new("requests", servers::requests).after(BINARY),
    Step::new("client", servers::client).after(BUILD),
    Step::new("console", console::run).after(BUILD),
    Step::new("transcripts", servers::transcripts).after(BUILD),
    Step::new("objects", servers::object_stores).after(BUILD),
    Step::new("avro", servers::avro).after(BUILD),
    Step::new("hostile", servers::hostile).after(BINARY),
    Step::new("kerberos", |it| kerberos::run(&it.binary, it.level).map(Outcome::passed)).after(BINARY),
    Step::new("monitoring", |it| monitoring::run(it.milena()?).map(Outcome::passed)).after(BINARY),
    Step::new("kubernetes", |it| kubernetes::run(&it.binary).map(Outcome::passed)).after(BINARY).from(Level::Full),
    Step::new("chart", |_| helm::render().map(Outcome::passed)),
    // The pods have their real ports, which some tests open on all addresses.
    Step::new("helm", |it| helm::install(&it.binary).map(Outcome::passed))
        .after(&["binary", "tests"])
        .from(Level::Full),
    Step::new("syscalls", syscalls::run).after(BINARY),
    Step::new("clippy", rust::clippy).after(BUILD),
    Step::new("previous", upgrade::build).after(&["release"]).in_background().from(Level::Full),
    Step::new("upgrade", upgrade::run).after(&["binary", "previous", "cluster"]).from(Level::Full),
    // The counts include the server's timers, which fire more often per turn on a busy machine.
    Step::new("instructions", instructions::release).after(&[
        "release",
        "simulation",
        "tests",
        "cluster",
        "upgrade",
        "files",
        "compat",
    ]),
    Step::new("dist", install::dist).after(&["release"]).in_background().from(Level::Full),
    Step::new("dist-counts", instructions::dist).after(&["dist", "instructions"]).from(Level::Full),
    // It replaces the release binary.
    Step::new("install", install::from_git).after(&["dist", "instructions"]).in_background().from(Level::Full),
    Step::new("package", install::package).after(BUILD).in_background().from(Level::Full),
    Step::new("macos", rust::macos).after(&["package"]).in_background().from(Level::Full),
    Step::new("fuzz", rust::fuzz).after(&["install", "macos"]).in_background().from(Level::Nightly),
];

/// Runs the steps. Fails if a test failed, or if one was skipped under CI.
pub(crate) fn run(args: &Args) -> Result<()> {
    let level = match (milena_testkit::rounds() > 1, args.full) {
        (true, _) => Level::Nightly,
        (false, true) => Level::Full,
        (false, false) => Level::Quick,
    };
    if args.no_install {
        system::forbid_installing();
    }
    let binary = std::path::absolute(args.binary.clone().unwrap_or_else(|| target_dir().join("debug/milena")))?;
    let settings = Settings { level, binary };
    let steps = select(level, &args.only, &args.without)?;
    let started = Instant::now();
    let mut total = Outcome::default();
    scheduler::run(&steps, |step| run_step(step, &settings)).into_iter().for_each(|outcome| total.add(outcome));
    for reason in &total.skipped {
        println!("skipped {reason}");
    }
    let is_ci = std::env::var("CI").is_ok_and(|value| value == "true");
    let (skipped, note) = (total.skipped.len(), if is_ci { " (failures in CI)" } else { "" });
    let failed = total.failures.len() + if is_ci { skipped } else { 0 };
    println!(
        "{:.0} s, {skipped} skipped{note}, {} repeated after a stall",
        started.elapsed().as_secs_f64(),
        total.repeats
    );
    println!("{} passed, {failed} failed", total.passed);
    if skipped > 0 {
        println!("{}", system::install_command(level > Level::Quick));
    }
    ensure!(failed == 0, "{failed} failed");
    Ok(())
}

/// The steps named in `only`, or else those of the level, except for the ones in `without`. `build` includes `binary`.
fn select(level: Level, only: &[String], without: &[String]) -> Result<Vec<&'static Step>> {
    if let Some(unknown) = only.iter().chain(without).find(|name| STEPS.iter().all(|step| step.name != *name)) {
        let names: Vec<_> = STEPS.iter().map(|step| step.name).collect();
        bail!("unknown step {unknown}; the steps are {}", names.join(", "));
    }
    let is_in = |names: &[String], step: &Step| {
        names.iter().any(|name| name == step.name || (name == "build" && step.name == "binary"))
    };
    let is_selected = |step: &&Step| if only.is_empty() { step.level <= level } else { is_in(only, step) };
    let steps: Vec<_> = STEPS.iter().filter(is_selected).filter(|step| !is_in(without, step)).collect();
    ensure!(!steps.is_empty(), "no step is selected");
    Ok(steps)
}

/// Runs a step and prints its result.
fn run_step(step: &Step, settings: &Settings) -> Outcome {
    let started = Instant::now();
    let result = std::panic::catch_unwind(|| (step.run)(settings)).unwrap_or_else(|_| bail!("the step panicked"));
    let mut outcome = result.unwrap_or_else(|error| match error.downcast::<Unavailable>() {
        Ok(reason) => Outcome { skipped: vec![reason.to_string()], ..Outcome::default() },
        Err(error) => Outcome::failed(format!("{error:#}")),
    });
    if outcome.passed == 0 && outcome.failures.is_empty() && outcome.skipped.is_empty() {
        outcome.failures.push("the step ran no test".to_owned());
    }
    let (name, seconds) = (step.name, started.elapsed().as_secs_f64());
    let status = if outcome.failures.is_empty() { "ok" } else { "FAILED" };
    let (passed, failed, skipped) = (outcome.passed, outcome.failures.len(), outcome.skipped.len());
    let mut text =
        format!("{name:<12} {status:<7} {seconds:>6.1} s  {passed} passed, {failed} failed, {skipped} skipped\n");
    for failure in &outcome.failures {
        text += &format!("  {}\n", failure.replace('\n', "\n  "));
    }
    print!("{text}");
    outcome.skipped.iter_mut().for_each(|reason| *reason = format!("{name}: {reason}"));
    outcome
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(level: Level, only: &[&str], without: &[&str]) -> Result<Vec<&'static str>> {
        let owned = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>();
        Ok(select(level, &owned(only), &owned(without))?.iter().map(|step| step.name).collect())
    }

    #[test]
    fn a_step_depends_only_on_earlier_steps() {
        for (index, step) in STEPS.iter().enumerate() {
            assert!(step.after.iter().all(|name| STEPS[..index].iter().any(|s| s.name == *name)), "{}", step.name);
        }
    }

    #[test]
    fn a_step_of_a_higher_level_runs_only_when_named() {
        assert!(!names(Level::Quick, &[], &[]).unwrap().contains(&"dist"));
        assert!(names(Level::Full, &[], &[]).unwrap().contains(&"dist"));
        assert_eq!(names(Level::Quick, &["dist", "fmt"], &["fmt"]).unwrap(), ["dist"]);
    }

    #[test]
    fn the_build_includes_the_binary() {
        assert_eq!(names(Level::Quick, &["build", "cases"], &[]).unwrap(), ["binary", "build", "cases"]);
        assert!(!names(Level::Quick, &[], &["build"]).unwrap().contains(&"binary"));
    }

    #[test]
    fn an_unknown_step_and_an_empty_selection_are_errors() {
        assert!(names(Level::Quick, &[], &["nothing"]).is_err());
        assert!(names(Level::Quick, &["fmt"], &["fmt"]).is_err());
    }

    #[test]
    fn a_step_that_runs_no_test_fails_unless_it_is_skipped() {
        let settings = Settings { level: Level::Quick, binary: PathBuf::new() };
        let counts = |run| {
            let outcome = run_step(&Step::new("example", run), &settings);
            (outcome.failures.len(), outcome.skipped.len())
        };
        assert_eq!(counts(|_| Ok(Outcome::default())), (1, 0));
        assert_eq!(counts(|_| Err(Unavailable("a tool".to_owned()).into())), (0, 1));
        assert_eq!(counts(|_| panic!("a bug")), (1, 0));
    }
}
