//! The project's own commands, run as `cargo xtask NAME`: tests, comparisons with Apache Kafka, benches.

mod bench;
mod differential;
mod dist;
mod fuzz;
mod import_protocol;
mod oracle;
mod regenerate;
mod selection;
mod setup;
mod soak;
mod target;
mod test;

use std::process::ExitCode;

use anyhow::Result;
use clap::{Parser, Subcommand};
use milena_system_tests::{book, cargo, cluster, compat, security};
use milena_testkit::tool::Tool;

use target::{Binary, Target};

/// Development commands of Milena.
#[derive(Parser)]
#[command(name = "cargo xtask", bin_name = "cargo xtask")]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Compares CPU time, latency and memory of Milena, Apache Kafka and the baseline server (floor)
    Bench(Box<bench::Args>),
    /// Builds the manual as a book with a search, in target/book
    Book,
    /// Runs a cluster of Kafka and Milena nodes, or test scenarios on it
    Cluster {
        #[command(flatten)]
        args: cluster::Args,
        #[command(flatten)]
        binary: Binary,
    },
    /// Writes and reads with real clients: Java, Python, C, Go, JavaScript
    Compat {
        #[command(flatten)]
        args: compat::Args,
        #[command(flatten)]
        server: Target,
    },
    /// Runs the recorded cases against a server and compares its responses with Apache Kafka's
    Differential(differential::Args),
    /// Builds the archives, Debian packages and wheels in target/archive
    Dist(dist::Args),
    /// Runs each fuzz target; needs cargo-fuzz and a nightly toolchain
    Fuzz(fuzz::Args),
    /// Takes the message definitions from Apache Kafka's jars, and the golden bytes of those that have changed
    ImportProtocol,
    /// Prints the licenses of the libraries in the binary
    Licenses,
    /// Fetches Apache Kafka and runs it on free loopback ports until Ctrl-C
    Oracle(oracle::Args),
    /// Prints new cases with a server's responses, or checks Apache Kafka against all its recordings
    Record(differential::RecordArgs),
    /// Rewrites the generated files from the code, or the recordings from a live Apache Kafka
    Regenerate(regenerate::Args),
    /// Sends a server requests in every version and compares its responses with Apache Kafka's recorded ones
    Requests(differential::RequestArgs),
    /// Runs the recorded cases of TLS, SASL, ACLs and quotas
    Security {
        /// Only the cases whose ids begin with one of these
        only: Vec<String>,
        #[command(flatten)]
        binary: Binary,
    },
    /// Installs the tools that `cargo xtask test` needs
    Setup(setup::Args),
    /// Runs the simulator with new seeds for a given time, and continues where the last run has ended
    Soak(soak::Args),
    /// Runs the lints and all tests, also those with Apache Kafka, real clients and a browser
    Test(test::Args),
}

fn main() -> ExitCode {
    match run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run() -> Result<()> {
    match Cli::parse().command {
        Command::Bench(args) => bench::run(*args),
        Command::Book => build_book(),
        Command::Cluster { args, binary } => cluster::run(&args, binary.path()?),
        Command::Compat { args, server } => compat::run(&args, &server.options()?),
        Command::Differential(args) => differential::run(&args),
        Command::Dist(args) => dist::run(&args),
        Command::Fuzz(args) => fuzz::run(&args),
        Command::ImportProtocol => import_protocol::run(),
        Command::Licenses => dist::licenses::collect(&cargo::host()?).map(|text| print!("{text}")),
        Command::Oracle(args) => oracle::run(&args),
        Command::Record(args) => differential::record(&args),
        Command::Regenerate(args) => regenerate::run(&args),
        Command::Requests(args) => differential::requests(&args),
        Command::Security { only, binary } => security::run(binary.path()?, &only),
        Command::Setup(args) => setup::run(&args),
        Command::Soak(args) => soak::run(&args),
        Command::Test(args) => test::run(&args),
    }
}

fn build_book() -> Result<()> {
    setup::install(&[Tool::MdBook])?;
    let out = cargo::target_dir().join("book");
    book::build(&out)?;
    println!("Open {}", out.join("index.html").display());
    Ok(())
}
