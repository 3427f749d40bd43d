//! kafka-share-groups.

mod describe;

use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;

use milena_cli::connect;
use milena_cli::output::{escape, print};
use milena_client::Admin;
use milena_kafka_tools::jopt_simple::{Flag, Options};
use milena_kafka_tools::{JavaException, ToolError, java, read, reject_combination, require};
use milena_protocol::ErrorCode;

use super::consumer_groups::offsets_csv::Plan;
use super::consumer_groups::reset;
use super::group_tools::{self, ACTIONS, Column, check_exclusive, check_rule, count, print_failure, takes_one_of};

const KIND: &str = "share";
const ABOUT: &str = "This tool helps to list, describe, delete and manage the offsets of share groups.";

const FLAGS: &[Flag] = &[
    Flag::switch("all-groups", "Select every share group."),
    Flag::switch("all-topics", "Reset every topic in which the group has offsets."),
    Flag::value("bootstrap-server", "REQUIRED: The server(s) to connect to."),
    Flag::value("command-config", "A properties file for the admin client."),
    Flag::switch("delete", "Delete empty share groups."),
    Flag::switch("delete-offsets", "Delete one group's offsets in the given topics."),
    Flag::switch("describe", "Show the offsets, members or state of groups."),
    Flag::switch("dry-run", "Print the new offsets without applying them."),
    Flag::switch("execute", "Apply the new offsets."),
    Flag::switch("export", "Print the new offsets as CSV."),
    Flag::value("from-file", "Take the new offsets from a CSV file."),
    Flag::value("group", "The group id."),
    Flag::switch("help", "Print usage information."),
    Flag::switch("list", "List the share groups."),
    Flag::switch("members", "With --describe, show the members."),
    Flag::switch("offsets", "With --describe, show start offsets and lag. This is the default."),
    Flag::switch("reset-offsets", "Set the start offsets of an empty group. Needs --dry-run or --execute."),
    Flag::optional("state", "With --describe, the state of the group; with --list, only groups in these states."),
    Flag::value("timeout", "The timeout of each call to the cluster, in milliseconds. (default: 30000)"),
    Flag::switch("to-current", "Reset to the current offsets."),
    Flag::value("to-datetime", "Reset to a time, as YYYY-MM-DDThh:mm:ss.sss."),
    Flag::switch("to-earliest", "Reset to the start of the log."),
    Flag::switch("to-latest", "Reset to the end of the log."),
    Flag::value("to-offset", "Reset to this offset."),
    Flag::value("topic", "The topic. A reset also takes topic:0,1,2 for some of its partitions."),
    Flag::switch("verbose", "With --describe, also show epochs."),
    Flag::switch("version", "Display Kafka version."),
];

/// Runs the tool.
pub(crate) fn run(arguments: &[String]) -> ExitCode {
    let options = read(FLAGS, ABOUT, arguments).and_then(|options| check(&options).map(|()| options));
    group_tools::run((KIND, 0), FLAGS, options, execute)
}

fn check(options: &Options) -> Result<(), ToolError> {
    group_tools::check_available(options)?;
    require(options, &["bootstrap-server"])?;
    group_tools::check_describe(options, &["members", "offsets", "state"])?;
    let (groups, topics) = (count(options, &["group", "all-groups"]), count(options, &["topic", "all-topics"]));
    check_rule(options, "delete", groups == 0, "takes the options [group] or [all-groups].")?;
    check_rule(options, "delete", groups == 2, "takes either [group] or [all-groups], not both.")?;
    check_rule(options, "delete", topics > 0, "does not take the options [topic] or [all-topics].")?;
    let is_incomplete = count(options, &["group", "topic"]) < 2;
    check_rule(options, "delete-offsets", is_incomplete, "takes the following options: [group], [topic]")?;
    if options.has("reset-offsets") {
        group_tools::check_execution(options)?;
        check_rule(options, "reset-offsets", !options.has("group"), "takes the option: [group]")?;
        takes_one_of(options, "reset-offsets", &["all-topics", "from-file", "topic"])?;
        check_exclusive(options, &["topic", "all-topics", "from-file"])?;
        let scenarios = ["from-file", "to-current", "to-datetime", "to-earliest", "to-latest", "to-offset"];
        takes_one_of(options, "reset-offsets", &scenarios)?;
        check_exclusive(options, &reset::SCENARIOS)?;
    }
    reject_combination(options, "group", &["all-groups", "list"])?;
    reject_combination(options, "topic", &["list", "describe"])?;
    if count(options, &ACTIONS) != 1 {
        return Err(ToolError::Usage(format!("Command must include exactly one action: --{}.", ACTIONS.join(", --"))));
    }
    Ok(())
}

fn execute(options: &Options) -> Result<(), ToolError> {
    connect::run(&group_tools::connection(options)?, async |admin| {
        match ACTIONS.into_iter().find(|action| options.has(action)) {
            Some("list") => group_tools::list(admin, options, KIND, &["Stable", "Dead", "Empty"]).await,
            Some("describe") => describe::run(admin, options).await,
            Some("delete") => delete(admin, options).await,
            Some("reset-offsets") => reset_offsets(admin, options).await,
            _ => delete_offsets(admin, options).await,
        }
    })
}

async fn delete(admin: &Admin, options: &Options) -> Result<(), ToolError> {
    let not_found = |id: &str| {
        JavaException::new(java::class(ErrorCode::GROUP_ID_NOT_FOUND), format!("Group '{id}' is not a share group."))
    };
    let (groups, failed) = group_tools::deletable(admin, options, KIND, not_found).await?;
    group_tools::delete(admin, KIND, &groups, failed).await?;
    Ok(())
}

async fn reset_offsets(admin: &Admin, options: &Options) -> Result<(), ToolError> {
    let group = options.value("group")?.unwrap_or_default().to_owned();
    match admin.describe_share_group(&group).await {
        Ok(described) if !reset::is_inactive(&described.state) => {
            return Err(ToolError::Failed(format!("Share group '{}' is not empty.", escape(&group))));
        }
        Err(error) if error.code() != Some(ErrorCode::GROUP_ID_NOT_FOUND) => {
            return Err(ToolError::Failed(java::exception(&error).message));
        }
        _ => {}
    }
    let given = reset::given_offsets(admin, options, std::slice::from_ref(&group)).await?;
    let mut partitions = reset::named_partitions(admin, options, "topic").await?;
    let mut current = BTreeMap::new();
    if options.has("all-topics") || options.has("to-current") {
        for (partition, offset) in admin.available_share_offsets(&group).await? {
            let start = offset.and_then(|offset| offset.start_offset);
            current.extend(start.map(|start| (partition.clone(), start)));
            if options.has("to-current") && start.is_none() {
                // The plan would fall back to the latest offset, and so skip the backlog.
                partitions.retain(|named| *named != partition);
            } else if options.has("all-topics") {
                partitions.push(partition);
            }
        }
    }
    let offsets = reset::plan_offsets(admin, &current, partitions, &reset::target(options, &group, &given)?).await?;
    if options.has("execute") {
        let altered = admin.alter_share_offsets(&group, &Vec::from_iter(offsets.clone())).await;
        let altered = altered.and_then(|outcomes| outcomes.into_iter().try_for_each(|(_, outcome)| outcome));
        altered.map_err(|error| {
            let JavaException { class, message, .. } = java::exception(&error);
            let names = offsets.keys().map(ToString::to_string).collect::<Vec<_>>().join(", ");
            JavaException::new(
                class,
                format!("{message} Failed altering group offsets for the following partitions: [{names}]"),
            )
        })?;
    }
    let plan: Plan = (!offsets.is_empty()).then_some((group, offsets)).into_iter().collect();
    reset::print_plan(options, &plan, reset::table);
    Ok(())
}

async fn delete_offsets(admin: &Admin, options: &Options) -> Result<(), ToolError> {
    let topics: Vec<_> =
        options.values("topic").into_iter().collect::<BTreeSet<_>>().into_iter().map(str::to_owned).collect();
    let group = options.value("group")?.unwrap_or_default();
    let outcomes = match admin.delete_share_offsets(group, &topics).await {
        Ok(outcomes) => outcomes,
        Err(error) => {
            print_failure(&java::exception(&error).message);
            topics.into_iter().map(|topic| (topic, Err(error.clone()))).collect()
        }
    };
    let mut rows = Vec::new();
    for (topic, outcome) in outcomes {
        let failure = outcome.err().map(|error| format!("Error: {}", java::exception(&error).message));
        rows.push(vec![topic, failure.unwrap_or_else(|| "Successful".to_owned())]);
    }
    rows.sort_unstable();
    print(&format!("\n{}", group_tools::table(&[Column::new("TOPIC", 15), Column::new("STATUS", 0)], &rows, false)));
    Ok(())
}
