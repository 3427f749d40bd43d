//! The `milena` command. This file parses the arguments; each subcommand has its own file.

#![allow(unreachable_pub)] // Nothing is exported; `pub` marks what a module offers to other modules.

mod certificates;
mod commands {
    pub mod certificate;
    pub mod console;
    pub mod install_aliases;
    pub mod man;
    pub mod node_doctor;
    pub mod oidc;
    pub mod pod;
    pub mod start;
    pub mod storage;
}
mod host;
mod kubernetes;
mod node_failure;
#[cfg(test)]
mod reference;
mod tools;

use std::process::ExitCode;

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use milena_cli::commands::{consume, perf, produce};
use milena_cli::{command_line, failure, invocation, output, signal};
use milena_cli_admin::{
    acl, apply, client, cluster, completion, config, doctor, export, group, mirror, offsets, policy, profile, quota,
    schema, top, topic, txn, user,
};
use milena_storage_tools::{log, restore};

use crate::commands::{certificate, console, install_aliases, man, node_doctor, pod, start, storage};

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
    Start(start::Arguments),
    /// Lists, describes, creates, alters and deletes topics.
    Topic(topic::Arguments),
    /// Reads records and prints them.
    Consume(consume::Arguments),
    /// Writes records: lines, JSON objects or files.
    Produce(produce::Arguments),
    /// Lists, describes, resets and deletes groups.
    Group(group::Arguments),
    /// Lists, shows, registers, checks, compares, deletes and moves schemas.
    Schema(schema::Arguments),
    /// Lists who writes and reads each topic.
    Client(client::Arguments),
    /// Shows throughput and lag live.
    Top(top::Arguments),
    /// Shows and changes configs.
    Config(config::Arguments),
    /// Shows the start and end offsets of partitions.
    Offsets(offsets::Arguments),
    /// Shows and operates the cluster: brokers, health, rebalancing, decommissioning.
    Cluster(cluster::Arguments),
    /// Checks a cluster or a data directory for problems and suggests fixes.
    Doctor(doctor::Arguments),
    /// Serves the web console for any Kafka cluster.
    Console(console::Arguments),
    /// Lists, describes and aborts transactions.
    Txn(txn::Arguments),
    /// Lists, creates and deletes SCRAM users.
    User(user::Arguments),
    /// Lists, adds, deletes and explains ACLs.
    Acl(acl::Arguments),
    /// Lists, sets and deletes client quotas.
    Quota(quota::Arguments),
    /// Lists the policies that protect and bound topics.
    Policy(policy::Arguments),
    /// Copies another cluster with its offsets, to migrate from it or as its standby.
    Mirror(mirror::Arguments),
    /// Brings topics, configs, ACLs, quotas, users and schemas to the state in YAML files.
    Apply(apply::Arguments),
    /// Writes topics, configs, ACLs, quotas and schemas as a YAML file for `apply`.
    Export(export::Arguments),
    /// Measures producer, consumer and end-to-end performance.
    Perf(perf::Arguments),
    /// Dumps, verifies and repairs the files of a log directory.
    #[command(subcommand)]
    Log(log::Command),
    /// Prepares and inspects data directories.
    #[command(subcommand)]
    Storage(storage::Command),
    /// Renews a node's certificate, and creates a new CA.
    #[command(subcommand)]
    Certificate(certificate::Command),
    /// Saves connection settings under a name.
    Profile(profile::Arguments),
    /// Creates symlinks named after Kafka's tools.
    InstallAliases(install_aliases::Arguments),
    /// Prints a shell completion script.
    Completion(completion::Arguments),
    /// Writes the man pages.
    Man(man::Arguments),
    /// Reads a pod's rack and external address from Kubernetes, for the Helm chart.
    #[command(subcommand, hide = true)]
    Kubernetes(pod::Command),
}

fn main() -> ExitCode {
    signal::end_process_one_by_default();
    let inherited_umask = host::permissions::restrict_umask();
    kubernetes::enable_providers();
    milena_objects::enable_msk_login();
    let line: Vec<String> = std::env::args_os().map(|word| word.to_string_lossy().into_owned()).collect();
    if let Some(code) = tools::run_tool(&line).or_else(|| completion::respond(&line, definition)) {
        return code;
    }

    let arguments = parse(&line);
    // These install files for all users.
    if matches!(arguments.command, Command::InstallAliases(_) | Command::Man(_)) {
        rustix::process::umask(inherited_umask);
    }
    run(arguments)
}

/// All commands, with the leading flags for help and completion.
fn definition() -> clap::Command {
    Arguments::command().args(command_line::leading_flags().get_arguments().cloned())
}

/// Parses the arguments of this process, or exits with a usage message.
fn parse(line: &[String]) -> Arguments {
    let matches = definition().try_get_matches_from(command_line::command_first(std::env::args_os().collect()));
    let mut matches = matches.unwrap_or_else(|error| {
        let tools = Vec::from_iter(tools::all().map(|tool| tool.name));
        command_line::without_secrets(command_line::with_advice(error, definition(), line, &tools), line).exit()
    });
    invocation::remember(&matches);
    Arguments::from_arg_matches_mut(&mut matches).unwrap_or_else(|error| error.exit())
}

/// Runs a command, prints its error if it fails, and returns the exit code.
fn run(arguments: Arguments) -> ExitCode {
    let outcome = match arguments.command {
        Command::Start(arguments) => start::run(&arguments),
        Command::Topic(arguments) => topic::run(&arguments),
        Command::Consume(arguments) => consume::run(&arguments),
        Command::Produce(arguments) => produce::run(&arguments),
        Command::Group(arguments) => group::run(&arguments),
        Command::Schema(arguments) => schema::run(&arguments),
        Command::Top(arguments) => top::run(&arguments),
        Command::Config(arguments) => config::run(&arguments),
        Command::Offsets(arguments) => offsets::run(&arguments),
        Command::Cluster(arguments) => cluster::run(&arguments, restore::run),
        Command::Doctor(arguments) => doctor::run(&arguments, node_doctor::check),
        Command::Console(arguments) => console::run(&arguments),
        Command::Txn(arguments) => txn::run(&arguments),
        Command::User(arguments) => user::run(&arguments),
        Command::Acl(arguments) => acl::run(&arguments),
        Command::Client(arguments) => client::run(&arguments),
        Command::Quota(arguments) => quota::run(&arguments),
        Command::Policy(arguments) => policy::run(&arguments),
        Command::Mirror(arguments) => mirror::run(&arguments),
        Command::Apply(arguments) => apply::run(&arguments),
        Command::Export(arguments) => export::run(&arguments),
        Command::Perf(arguments) => perf::run(&arguments),
        Command::Kubernetes(command) => pod::run(&command),
        Command::Log(command) => log::run(&command),
        Command::Storage(command) => storage::run(&command),
        Command::Certificate(command) => certificate::run(&command),
        Command::Profile(arguments) => profile::run(&arguments),
        Command::InstallAliases(arguments) => install_aliases::run(&arguments),
        Command::Completion(arguments) => completion::run(&arguments, definition),
        Command::Man(arguments) => man::run(&arguments, definition()),
    };
    outcome.unwrap_or_else(|error| {
        output::print_error(&node_failure::text(&error));
        failure::code(&error).into()
    })
}

#[cfg(test)]
mod tests {
    #[test]
    fn no_flags_conflict() {
        super::definition().debug_assert();
    }
}
