//! `cargo xtask differential`: the recorded cases and the table of requests against Apache Kafka and Milena.

use std::path::PathBuf;

use anyhow::{Result, bail, ensure};
use milena_testkit::differential::runner::{self, CaseResult};
use milena_testkit::differential::{cases, requests};
use milena_testkit::server::Kind;

/// Options of `cargo xtask differential`.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Only cases whose ids begin with one of these
    only: Vec<String>,
    #[command(flatten)]
    server: crate::target::Target,
    /// Show cases that agree as well
    #[arg(long)]
    all: bool,
    /// A file of cases, as `record` prints them, that is run in place of the recorded ones
    #[arg(long)]
    table: Option<PathBuf>,
}

/// Options of `cargo xtask requests`.
#[derive(clap::Args)]
pub(crate) struct RequestArgs {
    /// Only requests whose ids begin with one of these
    only: Vec<String>,
    #[command(flatten)]
    server: crate::target::Target,
}

/// Options of `cargo xtask record`.
#[derive(clap::Args)]
pub(crate) struct RecordArgs {
    /// A file of cases: each line is an id, a tab and a description, or a data-driven case in JSON
    #[arg(required_unless_present = "check")]
    file: Option<PathBuf>,
    /// Check that Apache Kafka still responds as in all its recordings
    #[arg(long, conflicts_with_all = ["file", "server", "binary"])]
    check: bool,
    #[command(flatten)]
    server: crate::target::Target,
}

/// Runs new cases against a server and prints them in the format of the files in `crates/testkit/data`.
pub(crate) fn record(args: &RecordArgs) -> Result<()> {
    let Some(file) = &args.file else { return crate::test::check_recordings() };
    let new_cases = cases::from_file(file)?;
    let server = args.server.options()?.start()?;
    runner::record(&server, new_cases, |recorded| match recorded {
        Ok(case) => println!("{case}"),
        Err(reason) => eprintln!("{reason}"),
    })
}

/// Sends the table of requests to a server, and prints the differences from the recording.
pub(crate) fn requests(args: &RequestArgs) -> Result<()> {
    let server = args.server.options()?.start()?;
    if matches!(server.kind(), Kind::Kafka(_)) {
        ensure!(args.only.is_empty(), "Kafka is checked against the whole recording; name no request");
        println!("{} responses are as recorded", requests::check_recording(&server)?);
        return Ok(());
    }
    let all = requests::replay(&server, &args.only)?;
    let bad: Vec<_> = all.iter().filter(|c| c.is_bad()).collect();
    for compared in &bad {
        println!("{compared}");
    }
    println!("{} requests, {} differ", all.len(), bad.len());
    if bad.is_empty() { Ok(()) } else { bail!("unexpected differences") }
}

/// Runs the cases and prints the differences. Fails on any that is not a known difference.
pub(crate) fn run(args: &Args) -> Result<()> {
    let mut server = args.server.options()?.start()?;
    let cases = args.table.as_deref().map_or_else(cases::all, cases::from_file)?;
    let all = runner::run(&server, cases, &args.only, |result| {
        if args.all || result.is_bad() {
            println!("{result}");
        }
    })?;
    println!("{}", runner::summary(&all));
    if all.iter().any(CaseResult::is_bad) {
        server.keep();
        bail!("unexpected differences; the server's directory is {}", server.dir().display());
    }
    Ok(())
}
