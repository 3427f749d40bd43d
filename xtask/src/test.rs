//! `cargo xtask test`: runs every test of the repository and prints one line per step. A step's dependencies are
//! installed with the usual package managers. If one is unavailable, the step is skipped with the reason. With
//! `CI=true` a skip is a failure.

mod instructions;
mod steps;
mod syscalls;
mod turns;

use std::path::{Path, PathBuf};
use std::thread;
use std::time::Instant;

use anyhow::{Result, bail};

use crate::cargo::target_dir;

/// Options of `cargo xtask test`.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Run only these comma-separated steps
    #[arg(long)]
    only: Option<String>,
    /// Skip these comma-separated steps
    #[arg(long)]
    without: Option<String>,
    /// The binary of Milena for the steps syscalls, cases, requests, hostile, compat and files, instead of the debug build
    #[arg(long)]
    binary: Option<PathBuf>,
}

/// The result of a step.
#[derive(Default)]
pub(crate) struct Outcome {
    /// Number of tests, cases or client phases that passed.
    passed: usize,
    /// One message per failure.
    failures: Vec<String>,
    /// The skipped checks, with reasons.
    skipped: Vec<String>,
}

impl Outcome {
    fn passed(count: usize) -> Self {
        Self { passed: count, ..Self::default() }
    }
}

struct Step {
    name: &'static str,
    /// Takes the binary of Milena.
    run: fn(&Path) -> Result<Outcome>,
}

impl Step {
    /// Runs the step and prints its result.
    fn take(&self, binary: &Path) -> Outcome {
        let started = Instant::now();
        let outcome = (self.run)(binary)
            .unwrap_or_else(|error| Outcome { failures: vec![format!("{error:#}")], ..Outcome::default() });
        let seconds = started.elapsed().as_secs_f64();
        let verdict = if outcome.failures.is_empty() { "ok" } else { "FAILED" };
        let (passed, failed, skipped) = (outcome.passed, outcome.failures.len(), outcome.skipped.len());
        let mut text = format!(
            "{:<12} {verdict:<7} {seconds:>6.1} s  {passed} passed, {failed} failed, {skipped} skipped\n",
            self.name
        );
        for failure in &outcome.failures {
            text += &format!("  {}\n", failure.replace('\n', "\n  "));
        }
        print!("{text}");
        outcome
    }
}

/// The steps in their order. Those of one row run at the same time: they mostly wait for servers of their own.
const STEPS: &[&[Step]] = &[
    &[Step { name: "fmt", run: |_| steps::fmt() }],
    &[Step { name: "clippy", run: |_| steps::clippy() }],
    &[Step { name: "build", run: |_| steps::build() }],
    &[Step { name: "tests", run: |_| steps::tests() }],
    &[Step { name: "syscalls", run: steps::syscalls }],
    &[Step { name: "instructions", run: |_| steps::instructions() }],
    &[Step { name: "cases", run: steps::cases }, Step { name: "oracle", run: |_| steps::oracle() }],
    &[Step { name: "requests", run: steps::requests }, Step { name: "client", run: |_| steps::client() }],
    &[Step { name: "answers", run: |_| steps::answers() }],
    &[Step { name: "hostile", run: steps::hostile }],
    &[Step { name: "compat", run: steps::compat }],
    &[Step { name: "files", run: steps::files }],
    &[Step { name: FUZZ, run: |_| steps::fuzz() }],
];
/// The step that runs only with several rounds, as in a nightly run, or when requested by name.
const FUZZ: &str = "fuzz";

/// Runs the steps; fails if anything failed, or was skipped under CI.
pub(crate) fn run(args: &Args) -> Result<()> {
    let listed = |list: &Option<String>, name| list.as_deref().is_some_and(|l| l.split(',').any(|n| n == name));
    let mut named = args.only.iter().chain(&args.without).flat_map(|list| list.split(','));
    if let Some(unknown) = named.find(|name| STEPS.iter().copied().flatten().all(|step| step.name != *name)) {
        bail!("there is no step {unknown}");
    }
    let binary = std::path::absolute(args.binary.clone().unwrap_or_else(|| target_dir().join("debug/milena")))?;
    let started = Instant::now();
    let is_wanted = |step: &&Step| {
        let by_itself = args.only.is_none() && (step.name != FUZZ || milena_testkit::rounds() > 1);
        (listed(&args.only, step.name) || by_itself) && !listed(&args.without, step.name)
    };
    let (mut passed, mut failed, mut skipped) = (0, 0, Vec::new());
    for row in STEPS {
        let taken: Vec<(&Step, Outcome)> = thread::scope(|scope| {
            let running = row.iter().filter(is_wanted).map(|step| (step, scope.spawn(|| step.take(&binary))));
            let running: Vec<_> = running.collect();
            running.into_iter().map(|(step, thread)| (step, thread.join().expect("a step panicked"))).collect()
        });
        for (step, outcome) in taken {
            passed += outcome.passed;
            failed += outcome.failures.len();
            skipped.extend(outcome.skipped.into_iter().map(|why| format!("{}: {why}", step.name)));
        }
    }
    for why in &skipped {
        println!("skipped {why}");
    }
    let ci = std::env::var("CI").is_ok_and(|v| v == "true");
    if ci {
        failed += skipped.len();
    }
    println!(
        "{:.0} s, {} skipped{}",
        started.elapsed().as_secs_f64(),
        skipped.len(),
        if ci { " (failures here)" } else { "" }
    );
    println!("{passed} passed, {failed} failed");
    if failed > 0 {
        bail!("{failed} failed");
    }
    Ok(())
}
