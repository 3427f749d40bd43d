//! `cargo xtask test`: checks the tools, builds, lints, and then lets nextest run the tests. No compiler runs beside a
//! server, whose timeouts it could trigger.

mod builds;

use std::io::{self, Write};
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Result, ensure};
use milena_system_tests::Part;
use milena_system_tests::cargo::{cargo, in_repository};
use milena_system_tests::harness::BINARY_VARIABLE;
use milena_testkit::server::{Kind, Options};
use milena_testkit::tool::{Source, Tool};
use milena_testkit::{oracle, parallel};

use crate::selection::Selection;

/// Most tests wait for their servers more than half of the time.
const TESTS_PER_CORE: usize = 2;
/// The tests that the default part repeats with the system calls that macOS uses. `--full` repeats the other suites.
const PORTABLE: &str = "test(/(conformance|bytes|flush|restart|transcripts)::/)";

/// Options of `cargo xtask test`.
#[derive(clap::Args, Default)]
pub(crate) struct Args {
    /// Run these comma-separated long parts. Without a value, run the default tests and then all three
    #[arg(long, value_name = "PARTS", value_delimiter = ',', num_args = 0..=1)]
    full: Option<Vec<Part>>,
    /// Leave out the tests that `cargo test --workspace` runs
    #[arg(long, conflicts_with = "only")]
    rest: bool,
    /// Run only these comma-separated system tests or subjects, such as `cases,files/killed`
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    only: Vec<String>,
    /// Run only the tests that also match this filterset of nextest, such as `rdeps(milena-replica)`
    #[arg(short = 'E', long)]
    filterset: Option<String>,
    /// Print the selected system tests and their tools
    #[arg(long, conflicts_with_all = ["rest", "filterset"])]
    list: bool,
    /// The binary of Milena for the system tests, instead of the debug build
    #[arg(long)]
    binary: Option<PathBuf>,
    /// Run `cargo test` for one crate, such as `replica`, with the features of the whole workspace
    #[arg(short, long, value_name = "CRATE", conflicts_with_all = ["full", "rest", "only", "filterset", "list", "binary"])]
    package: Option<String>,
    /// With `-p`: parts of the tests' names
    #[arg(requires = "package", conflicts_with_all = ["full", "rest", "only", "filterset", "list", "binary"])]
    filter: Vec<String>,
    /// Options for nextest, or with `-p` for the test binaries, such as `--nocapture`
    #[arg(last = true)]
    options: Vec<String>,
}

pub(crate) fn run(args: &Args) -> Result<()> {
    if let Some(name) = &args.package {
        return show(test_crate(name).arg("--").args(&args.filter).args(&args.options));
    }

    let parts = match args.full.as_deref() {
        None => vec![Part::Default],
        Some([]) => [&[Part::Default][..], &Part::FULL].concat(),
        Some(parts) => parts.to_vec(),
    };
    let selections = if args.only.is_empty() {
        parts.into_iter().map(Selection::of).collect()
    } else {
        vec![Selection::named(&args.only, &parts)?]
    };

    if args.list {
        for test in selections.iter().flat_map(Selection::system_tests) {
            let tools = Vec::from_iter(test.tools.iter().map(Tool::to_string)).join(", ");
            writeln!(io::stdout(), "{:38} {tools}", test.name)?;
        }
        return Ok(());
    }
    run_all(args, &selections)
}

/// `cargo xtask record --check`.
pub(crate) fn check_recordings() -> Result<()> {
    run_all(&Args::default(), &[Selection::of(Part::Recordings)])
}

/// A step that fails does not keep the later ones from running, except for a build.
fn run_all(args: &Args, selections: &[Selection]) -> Result<()> {
    if let Some(binary) = &args.binary {
        ensure!(binary.is_file(), "{} is not a file", binary.display());
    }
    // Before the builds, which take long. A filterset may leave out the tests of any tool. A right cannot be
    // installed, so it fails only its own tests.
    if args.filterset.is_none() {
        let tools = selections.iter().flat_map(Selection::tools);
        tools.filter(|tool| !matches!(tool.source(), Source::Right(_))).try_for_each(Tool::require)?;
    }

    let mut failed = Vec::new();
    for selection in selections {
        show(cargo(&["test", "--no-run"]).args(targets(selection)))?;
        selection.builds().into_iter().try_for_each(builds::build)?;
        for (name, step) in steps(args, selection) {
            eprintln!("\n== {name}");
            if let Err(error) = step(args, selection) {
                eprintln!("error: {error:#}");
                failed.push(name);
            }
        }
    }
    ensure!(failed.is_empty(), "these steps have failed: {}", failed.join(", "));
    Ok(())
}

type Step = fn(&Args, &Selection) -> Result<()>;

fn steps(args: &Args, selection: &Selection) -> Vec<(&'static str, Step)> {
    let mut steps: Vec<(_, Step)> = Vec::new();
    match selection.part() {
        _ if args.filterset.is_some() => {}
        Some(Part::Default) => {
            steps.push(("Clippy", |_, _| builds::clippy()));
            steps.push(("rustdoc", |_, _| builds::rustdoc()));
            if !args.rest {
                steps.push(("doc tests", |_, _| show(&mut cargo(&["test", "--workspace", "--doc"]))));
            }
            steps.push(("portable system calls", portable));
        }
        Some(Part::Compatibility) => {
            steps.push(("portable system calls", portable));
            steps.push(("the Rust client on Kafka", client_on_kafka));
        }
        _ => {}
    }
    steps.push(("tests", tests));
    steps
}

fn tests(args: &Args, selection: &Selection) -> Result<()> {
    let filterset = format!("({}) & ({})", selection.filterset(), args.filterset.as_deref().unwrap_or("all()"));
    show(&mut nextest(args, selection, &filterset, if args.rest { "only" } else { "all" })?)
}

/// Runs integration tests with the portable implementation of the platform module.
fn portable(args: &Args, selection: &Selection) -> Result<()> {
    let operator = if selection.part() == Some(Part::Default) { '&' } else { '-' };
    // The simulator makes none of these calls.
    let suites = format!("({}) & binary(suite) - package(milena-sim)", Selection::of(Part::Default).filterset());
    show(nextest(args, selection, &format!("({suites}) {operator} {PORTABLE}"), "all")?.env("MILENA_PORTABLE_IO", "1"))
}

fn client_on_kafka(args: &Args, selection: &Selection) -> Result<()> {
    let kafka = Options::new(Kind::Kafka(oracle::jars()?)).start()?;
    show(
        nextest(args, selection, "binary_id(milena::client)", "all")?
            .env("MILENA_TEST_BOOTSTRAP", kafka.addr().to_string()),
    )
}

fn nextest(args: &Args, selection: &Selection, filterset: &str, ignored: &str) -> Result<Command> {
    let program = Tool::Nextest.find()?.join("bin/cargo-nextest");
    let mut command = in_repository(Command::new(program), &["nextest", "run", "--filterset", filterset]);
    command.args(["--run-ignored", ignored]).args(targets(selection)).args(&args.options);

    // As variables, these yield to the user's options.
    command.env("NEXTEST_TEST_THREADS", (TESTS_PER_CORE * parallel::cores()).to_string());
    if milena_testkit::rounds() > 1 || selection.system_tests().iter().any(|test| test.part != Part::Default) {
        command.env("NEXTEST_PROFILE", "long");
    }
    if let Some(binary) = &args.binary {
        command.env(BINARY_VARIABLE, std::path::absolute(binary)?);
    }
    Ok(command)
}

/// Cargo's options for the test binaries of a selection. All share the build of `cargo test --workspace`.
fn targets(selection: &Selection) -> &'static [&'static str] {
    match selection.part() {
        None | Some(Part::Clusters | Part::Packages) => &["--workspace", "--test", "system"],
        _ => &["--workspace"],
    }
}

/// A `cargo test` that builds only the test binaries of one crate.
fn test_crate(name: &str) -> Command {
    let is_whole_name = name.starts_with("milena") || ["kbench", "xtask"].contains(&name);
    let package = if is_whole_name { name.to_owned() } else { format!("milena-{name}") };
    cargo(&["test", "--no-fail-fast", "--tests", "--package", &package, "--package", "milena-test-features"])
}

/// Runs a command with its output on the terminal.
pub(crate) fn show(command: &mut Command) -> Result<()> {
    let status = command.status()?;
    ensure!(status.success(), "{} ended with {status}", command.get_program().display());
    Ok(())
}
