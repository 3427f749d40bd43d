//! The project's own commands, run as `cargo xtask NAME`: tests, comparisons with Apache Kafka, benches.

mod bench;
mod cargo;
mod differential;
mod dist;
mod oracle;
mod target;
mod test;

use std::process::ExitCode;

use anyhow::Result;
use clap::{Parser, Subcommand};
use milena_system_tests::{cluster, compat, parts, security, tiered};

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
    /// Compares the files of Milena and Apache Kafka, and tests crashes and disk failures
    Files {
        #[command(flatten)]
        args: parts::Args,
        #[command(flatten)]
        server: Target,
    },
    /// Prints the licenses of the libraries in the binary
    Licenses,
    /// Fetches Apache Kafka and runs it on free loopback ports until Ctrl-C
    Oracle(oracle::Args),
    /// Runs new cases against a server and prints them in the format of the recorded cases
    Record(differential::RecordArgs),
    /// Sends a server requests in every version and compares its responses with Apache Kafka's recorded ones
    Requests(differential::RequestArgs),
    /// Tests TLS, SASL, ACLs and quotas: recorded cases, real clients, or a cluster with Apache Kafka
    Security {
        #[command(flatten)]
        args: security::Args,
        #[command(flatten)]
        binary: Binary,
    },
    /// Runs every kind of test: format, lints, unit tests, comparisons with Apache Kafka, real clients
    Test(test::Args),
    /// Tests tiered storage beside Apache Kafka, and on an S3 and an Azure server
    Tiered {
        #[command(flatten)]
        args: tiered::Args,
        #[command(flatten)]
        server: Target,
    },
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
        Command::Bench(args) => bench::run(&args),
        Command::Cluster { args, binary } => cluster::run(&args, binary.path()?),
        Command::Compat { args, server } => compat::run(&args, &server.options()?),
        Command::Differential(args) => differential::run(&args),
        Command::Dist(args) => dist::run(&args),
        Command::Files { args, server } => parts::run(&parts::PARTS, &args.only, &server.options()?),
        Command::Licenses => dist::licenses::collect(&cargo::host()?).map(|text| print!("{text}")),
        Command::Oracle(args) => oracle::run(&args),
        Command::Record(args) => differential::record(&args),
        Command::Requests(args) => differential::requests(&args),
        Command::Security { args, binary } => security::run(&args, binary.path()?),
        Command::Test(args) => test::run(&args),
        Command::Tiered { args, server } => parts::run(&tiered::PARTS, &args.only, &server.options()?),
    }
}
