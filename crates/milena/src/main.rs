//! The `milena` command. This file parses the arguments; each subcommand has its own file.

#![allow(unreachable_pub)] // Nothing is exported; `pub` marks what a module offers to other modules.

mod acl_resources;
mod advertised;
mod command_line;
mod commands;
mod connect;
mod coordinator_records;
mod deliveries;
mod failure;
mod holder;
mod input;
mod java_text;
mod kafka;
mod node_failure;
mod output;
mod patterns;
mod perf;
mod profiles;
mod record_writer;
mod schemas;
mod settings;
mod signal;
mod verbose;

use std::process::ExitCode;

use clap::{Parser, Subcommand};

const NOTES: &str = "\
Kafka's tools are included: run `milena kafka-topics …`, or create links to them with `milena install-aliases`.

Exit codes: 0 success; 1 rejected or failed; 2 invalid command line; 3 cluster unreachable or timed out; 4 not found.";

/// An independent implementation of Apache Kafka in Rust.
#[derive(Parser)]
#[command(name = "milena", version, after_help = NOTES, arg_required_else_help = true)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Runs a node, or a local cluster, until Ctrl-C or SIGTERM.
    Start(commands::start::Arguments),
    /// Lists, describes, creates, alters and deletes topics.
    Topic(commands::topic::Arguments),
    /// Reads records and prints them.
    Consume(commands::consume::Arguments),
    /// Writes records: lines, JSON objects or files.
    Produce(commands::produce::Arguments),
    /// Lists, describes, resets and deletes groups.
    Group(commands::group::Arguments),
    /// Shows throughput and lag live.
    Top(commands::top::Arguments),
    /// Shows and changes configs.
    Config(commands::config::Arguments),
    /// Shows the start and end offsets of partitions.
    Offsets(commands::offsets::Arguments),
    /// Shows and operates the cluster: brokers, health, rebalancing, decommissioning.
    Cluster(commands::cluster::Arguments),
    /// Checks a cluster or a data directory for problems and suggests fixes.
    Doctor(commands::doctor::Arguments),
    /// Serves the web console for any Kafka cluster.
    Console(commands::console::Arguments),
    /// Lists, describes and aborts transactions.
    Txn(commands::txn::Arguments),
    /// Lists, creates and deletes SCRAM users.
    User(commands::user::Arguments),
    /// Lists, adds, deletes and explains ACLs.
    Acl(commands::acl::Arguments),
    /// Lists, sets and deletes client quotas.
    Quota(commands::quota::Arguments),
    /// Measures producer, consumer and end-to-end performance.
    Perf(commands::perf::Arguments),
    /// Dumps, verifies and repairs the files of a log directory.
    #[command(subcommand)]
    Log(commands::log::Command),
    /// Prepares and inspects data directories.
    #[command(subcommand)]
    Storage(commands::storage::Command),
    /// Saves connection settings under a name.
    Profile(commands::profile::Arguments),
    /// Creates symlinks named after Kafka's tools.
    InstallAliases(commands::install_aliases::Arguments),
    /// Prints a shell completion script.
    Completion(commands::completion::Arguments),
}

fn main() -> ExitCode {
    let line: Vec<String> = std::env::args_os().map(|word| word.to_string_lossy().into_owned()).collect();
    kafka::run_tool(&line)
        .or_else(|| commands::completion::respond(&line))
        .unwrap_or_else(|| run(command_line::parse()))
}

/// Runs a command, prints its error if it fails, and returns the exit code.
fn run(arguments: Arguments) -> ExitCode {
    let outcome = match arguments.command {
        Command::Start(arguments) => commands::start::run(&arguments),
        Command::Topic(arguments) => commands::topic::run(&arguments),
        Command::Consume(arguments) => commands::consume::run(&arguments),
        Command::Produce(arguments) => commands::produce::run(&arguments),
        Command::Group(arguments) => commands::group::run(&arguments),
        Command::Top(arguments) => commands::top::run(&arguments),
        Command::Config(arguments) => commands::config::run(&arguments),
        Command::Offsets(arguments) => commands::offsets::run(&arguments),
        Command::Cluster(arguments) => commands::cluster::run(&arguments),
        Command::Doctor(arguments) => commands::doctor::run(&arguments),
        Command::Console(arguments) => commands::console::run(&arguments),
        Command::Txn(arguments) => commands::txn::run(&arguments),
        Command::User(arguments) => commands::user::run(&arguments),
        Command::Acl(arguments) => commands::acl::run(&arguments),
        Command::Quota(arguments) => commands::quota::run(&arguments),
        Command::Perf(arguments) => commands::perf::run(&arguments),
        Command::Log(command) => commands::log::run(&command),
        Command::Storage(command) => commands::storage::run(&command),
        Command::Profile(arguments) => commands::profile::run(&arguments),
        Command::InstallAliases(arguments) => commands::install_aliases::run(&arguments),
        Command::Completion(arguments) => commands::completion::run(&arguments),
    };
    outcome.unwrap_or_else(|error| {
        output::print_error(&node_failure::text(&error));
        failure::code(&error).into()
    })
}
