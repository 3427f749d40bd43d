//! The project's own commands, run as `cargo xtask NAME`: tests, comparisons with Apache Kafka, benches.

mod bench;
mod cargo;
mod console;
mod differential;
mod dist;
mod memory;
mod oracle;
mod registry;
mod rounds;
mod scaling;
mod scrape;
mod target;
mod test;
mod validation;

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
    Bench(bench::Args),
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
    /// Measures the web console's list pages with 10,000 topics
    Console(console::Args),
    /// Runs the recorded cases against a server and compares its responses with Apache Kafka's
    Differential(differential::Args),
    /// Builds the release archive and its checksum in target/archive
    Dist,
    /// Compares the files of Milena and Apache Kafka, and tests crashes and disk failures
    Files {
        #[command(flatten)]
        args: parts::Args,
        #[command(flatten)]
        server: Target,
    },
    /// Measures Milena's memory per connection, partition, session, member and byte in flight
    Memory,
    /// Fetches Apache Kafka and runs it on free loopback ports until Ctrl-C
    Oracle(oracle::Args),
    /// Runs new cases against a server and prints them in the format of the recorded cases
    Record(differential::RecordArgs),
    /// Measures the schema registry's time to load, its memory and the CPU time of a lookup
    Registry(registry::Args),
    /// Sends Apache Kafka and a server the same requests in every version and compares the responses
    Requests(differential::RequestArgs),
    /// Measures Milena's CPU time per request with one reactor and with several
    Scaling(scaling::Args),
    /// Tests TLS, SASL, ACLs and quotas: recorded cases, real clients, or a cluster with Apache Kafka
    Security {
        #[command(flatten)]
        args: security::Args,
        #[command(flatten)]
        binary: Binary,
    },
    /// Measures Milena's CPU time for a scrape of /metrics with 10,000 partitions
    Scrape(scrape::Args),
    /// Runs every kind of test: format, lints, unit tests, comparisons with Apache Kafka, real clients
    Test(test::Args),
    /// Tests tiered storage beside Apache Kafka, and on an S3 and an Azure server
    Tiered {
        #[command(flatten)]
        args: tiered::Args,
        #[command(flatten)]
        server: Target,
    },
    /// Measures the CPU time that checking schema ids adds to Produce
    Validation(validation::Args),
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
        Command::Console(args) => console::run(&args),
        Command::Differential(args) => differential::run(&args),
        Command::Dist => dist::run(),
        Command::Files { args, server } => parts::run(&parts::PARTS, &args.only, &server.options()?),
        Command::Memory => memory::run(),
        Command::Oracle(args) => oracle::run(&args),
        Command::Record(args) => differential::record(&args),
        Command::Registry(args) => registry::run(&args),
        Command::Requests(args) => differential::requests(&args),
        Command::Scaling(args) => scaling::run(&args),
        Command::Security { args, binary } => security::run(&args, binary.path()?),
        Command::Scrape(args) => scrape::run(&args),
        Command::Test(args) => test::run(&args),
        Command::Tiered { args, server } => parts::run(&tiered::PARTS, &args.only, &server.options()?),
        Command::Validation(args) => validation::run(&args),
    }
}
