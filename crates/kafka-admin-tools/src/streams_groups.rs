//! kafka-streams-groups: options and their checks. The actions are in submodules.

mod describe;
mod modify;
mod topology;

use std::process::ExitCode;

use milena_cli::connect;
use milena_kafka_tools::jopt_simple::{Flag, Options};
use milena_kafka_tools::{ToolError, read_with, reject_combination, require};

use super::consumer_groups::reset;
use super::group_tools::{self, ACTIONS, check_rule, count, takes_one_of};

const KIND: &str = "streams";
const STATES: [&str; 6] = ["Stable", "Dead", "Empty", "Assigning", "Reconciling", "NotReady"];
const ABOUT: &str = "This tool helps to list, describe, delete and manage the offsets of streams groups.";

const FLAGS: &[Flag] = &[
    Flag::switch("all-groups", "Select every streams group."),
    Flag::switch("all-input-topics", "Reset or delete the offsets in every source topic of the topology."),
    Flag::value("bootstrap-server", "REQUIRED: The server(s) to connect to."),
    Flag::value("by-duration", "Reset to this long ago, as PnDTnHnMnS."),
    Flag::value("command-config", "A properties file for the admin client."),
    Flag::switch("delete", "Delete empty streams groups."),
    Flag::switch(
        "delete-all-internal-topics",
        "With --delete or --execute, delete the changelog and repartition topics.",
    ),
    Flag::value("delete-internal-topic", "With --execute, delete this topic."),
    Flag::switch("delete-offsets", "Delete one group's offsets in the given topics."),
    Flag::switch("describe", "Show the offsets, members, state or topology of groups."),
    Flag::switch("dry-run", "Print the new offsets without applying them."),
    Flag::switch("execute", "Apply the new offsets."),
    Flag::switch("export", "Print the new offsets as CSV."),
    Flag::value("from-file", "Take the new offsets from a CSV file."),
    Flag::value("group", "The group id."),
    Flag::switch("help", "Print usage information."),
    Flag::value("input-topic", "The topic, or topic:0,1,2 for some of its partitions."),
    Flag::switch("list", "List the streams groups."),
    Flag::switch("members", "With --describe, show the members."),
    Flag::switch("offsets", "With --describe, show the lag of the active tasks. This is the default."),
    Flag::switch("reset-offsets", "Set the offsets of empty groups. Needs --dry-run or --execute."),
    Flag::value("shift-by", "Add this number, which can be negative, to the current offsets."),
    Flag::optional("state", "With --describe, the state of the group; with --list, only groups in these states."),
    Flag::value("timeout", "The timeout of each call to the cluster, in milliseconds. (default: 30000)"),
    Flag::switch("to-current", "Reset to the current offsets."),
    Flag::value("to-datetime", "Reset to a time, as YYYY-MM-DDThh:mm:ss.sss."),
    Flag::switch("to-earliest", "Reset to the start of the log."),
    Flag::switch("to-latest", "Reset to the end of the log."),
    Flag::value("to-offset", "Reset to this offset."),
    Flag::switch("topology", "With --describe, show the topology description that the broker has stored."),
    Flag::switch("verbose", "With --describe, also show epochs, offsets and target assignments."),
    Flag::switch("version", "Display Kafka version."),
];

/// Runs the tool.
pub(crate) fn run(arguments: &[String]) -> ExitCode {
    let options = read_with(&[], FLAGS, ABOUT, arguments).and_then(|options| check(&options).map(|()| options));
    group_tools::run((KIND, 1), FLAGS, options, execute)
}

fn check(options: &Options) -> Result<(), ToolError> {
    let usage = |message: &str| Err(ToolError::Usage(message.to_owned()));
    group_tools::check_available(options).map_err(|error| ToolError::Usage(error.message))?;
    require(options, &["bootstrap-server"])?;
    group_tools::check_describe(options, &["members", "offsets", "state", "topology"])?;
    takes_one_of(options, "delete", &["all-groups", "group"])?;
    let (groups, has_topics) = (options.values("group"), count(options, &["input-topic", "all-input-topics"]) > 0);
    if options.has("delete") && has_topics {
        return usage("Kafka Streams does not support topic-specific offset deletion from a streams group.");
    }
    let rule = "takes the [group] and one of these options: [all-input-topics], [input-topic]";
    check_rule(options, "delete-offsets", groups.is_empty() || !has_topics, rule)?;
    let rule = format!("supports only one [group] at a time, but found: [{}]", groups.join(", "));
    check_rule(options, "delete-offsets", groups.len() > 1, &milena_cli::output::escape(&rule))?;
    let (resets, executes) = (options.has("reset-offsets"), options.has("execute"));
    if resets {
        group_tools::check_execution(options)?;
        takes_one_of(options, "reset-offsets", &["all-groups", "group"])?;
        group_tools::check_exclusive(options, &reset::SCENARIOS)?;
    }
    takes_one_of(options, "delete-all-internal-topics", &["delete", "reset-offsets"])?;
    let rule = "takes [execute] when [reset-offsets] is used.";
    check_rule(options, "delete-all-internal-topics", resets && !executes, rule)?;
    let rule = "takes [reset-offsets] when [execute] is used.";
    check_rule(options, "delete-internal-topic", !(resets && executes), rule)?;
    if !resets && (executes || options.has("dry-run")) {
        return usage("Only Option [reset-offsets] accepts [execute] or [dry-run]");
    }
    reject_combination(options, "group", &["all-groups", "list"])?;
    reject_combination(options, "input-topic", &["list", "describe"])?;
    if count(options, &ACTIONS) != 1 {
        return usage(
            "Command must include exactly one action: --list, --describe, --delete, --reset-offsets, or --delete-offsets.",
        );
    }
    Ok(())
}

fn execute(options: &Options) -> Result<(), ToolError> {
    connect::run(&group_tools::connection(options)?, async |admin| {
        match ACTIONS.into_iter().find(|action| options.has(action)) {
            Some("list") => group_tools::list(admin, options, KIND, &STATES).await,
            Some("describe") if options.has("topology") => topology::run(admin, options).await,
            Some("describe") => describe::run(admin, options).await,
            Some("delete") => modify::delete(admin, options).await,
            Some("reset-offsets") => modify::reset_offsets(admin, options).await,
            _ => modify::delete_offsets(admin, options).await,
        }
    })
}
