//! kafka-consumer-groups: options and actions. `--describe` and `--reset-offsets` are in submodules.

pub(crate) mod describe;
pub(crate) mod offsets_csv;
pub(crate) mod reset;

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::process::ExitCode;

use milena_cli::connect;
use milena_cli::outage;
use milena_cli::output::{Cell, column_width, escape, print};
use milena_client::admin::{GroupListing, TopicPartition};
use milena_client::{Admin, Error};
use milena_kafka_tools::jopt_simple::{Flag, Options};
use milena_kafka_tools::{ToolError, java, read, reject_combination, require};
use milena_protocol::ErrorCode;

use super::group_tools::{self, check_rule, count, takes_one_of, words};

const ABOUT: &str = "This tool helps to list all consumer groups, describe a consumer group, delete consumer group info, \
                     or reset consumer group offsets.";

const ACTIONS: [&str; 6] = ["list", "describe", "delete", "reset-offsets", "delete-offsets", "validate-regex"];

const FLAGS: &[Flag] = &[
    Flag::switch("all-groups", "Apply to all consumer groups."),
    Flag::switch("all-topics", "Consider all topics assigned to a group in the reset-offsets process."),
    Flag::value("bootstrap-server", "REQUIRED (except with --validate-regex): The server(s) to connect to."),
    Flag::value("by-duration", "Reset offsets to offset by duration from current timestamp. Format: 'PnDTnHnMnS'"),
    Flag::value("command-config", "Property file containing configs to be passed to Admin Client."),
    Flag::switch("delete", "Pass in groups to delete topic partition offsets and ownership information."),
    Flag::switch("delete-offsets", "Delete offsets of consumer group. Supports one consumer group and several topics."),
    Flag::switch("describe", "Describe consumer group and list offset lag related to given group."),
    Flag::switch("dry-run", "Only show results without executing changes on consumer groups."),
    Flag::switch("execute", "Execute operation. Supported operations: reset-offsets."),
    Flag::switch("export", "Export operation execution to a CSV file. Supported operations: reset-offsets."),
    Flag::value("from-file", "Reset offsets to values defined in CSV file."),
    Flag::value("group", "The consumer group we wish to act on."),
    Flag::switch("help", "Print usage information."),
    Flag::switch("list", "List all consumer groups."),
    Flag::switch("members", "Describe members of the group."),
    Flag::switch("offsets", "Describe the group and list all topic partitions in the group along with their offsets."),
    Flag::switch("reset-offsets", "Reset offsets of consumer group."),
    Flag::value("shift-by", "Reset offsets shifting current offset by 'n', where 'n' can be positive or negative."),
    Flag::optional("state", "With --describe, the state of the group; with --list, only groups in these states."),
    Flag::value("timeout", "The timeout of each call to the cluster, in milliseconds. (default: 30000)"),
    Flag::switch("to-current", "Reset offsets to current offset."),
    Flag::value("to-datetime", "Reset offsets to offset from datetime. Format: 'YYYY-MM-DDThh:mm:ss.sss'"),
    Flag::switch("to-earliest", "Reset offsets to earliest offset."),
    Flag::switch("to-latest", "Reset offsets to latest offset."),
    Flag::value("to-offset", "Reset offsets to a specific offset."),
    Flag::value("topic", "The topic, or topic:0,1,2 for some of its partitions."),
    Flag::optional("type", "With --list, the types of the groups, or only groups of these types."),
    Flag::value("validate-regex", "Validate that the syntax of the provided regular expression is valid."),
    Flag::switch("verbose", "Provide additional information, if any, when describing the group."),
    Flag::switch("version", "Display Kafka version."),
];

/// Runs the tool.
pub(crate) fn run(arguments: &[String]) -> ExitCode {
    let options = read(FLAGS, ABOUT, arguments).and_then(|options| check(&options).map(|()| options));
    group_tools::run(("consumer", 0), FLAGS, options, execute)
}

fn execute(options: &Options) -> Result<(), ToolError> {
    if let Some(regex) = options.value("validate-regex")? {
        print(&java::validate_regex(regex));
        return Ok(());
    }
    let connection = group_tools::connection(options)?;
    connect::run(&connection, async |admin| match ACTIONS.iter().find(|action| options.has(action)) {
        Some(&"list") => list(admin, options).await,
        Some(&"describe") => describe::run(admin, options).await,
        Some(&"delete") => delete(admin, options).await,
        Some(&"reset-offsets") => reset::run(admin, options).await,
        _ => {
            delete_offsets(admin, options.value("group")?.unwrap_or_default(), &options.values("topic"), Vec::new())
                .await
        }
    })
}

fn check(options: &Options) -> Result<(), ToolError> {
    group_tools::check_available(options)?;
    if !options.has("validate-regex") {
        require(options, &["bootstrap-server"])?;
    }
    group_tools::check_describe(options, &["members", "offsets", "state"])?;
    for action in ["delete", "reset-offsets"] {
        takes_one_of(options, action, &["all-groups", "group"])?;
    }
    if options.has("delete") && options.has("topic") {
        let message = "The consumer does not support topic-specific offset deletion from a consumer group.";
        return Err(ToolError::Usage(message.to_owned()));
    }
    let is_incomplete = count(options, &["group", "topic"]) < 2;
    check_rule(options, "delete-offsets", is_incomplete, "takes the following options: [group], [topic]")?;
    if options.has("reset-offsets") {
        reset::check(options)?;
    }
    reject_combination(options, "group", &["all-groups", "list"])?;
    reject_combination(options, "topic", &["list", "describe"])?;
    if count(options, &ACTIONS) != 1 {
        let actions = ACTIONS.map(|action| format!("--{action}")).join(", ");
        return Err(ToolError::Usage(format!("Command must include exactly one action: {actions}")));
    }
    Ok(())
}

/// Lists the consumer groups, sorted by id.
async fn consumer_groups(admin: &Admin, states: &[String], kinds: &[String]) -> Result<Vec<GroupListing>, Error> {
    let kinds = if kinds.is_empty() { vec!["classic".to_owned(), "consumer".to_owned()] } else { kinds.to_vec() };
    let kinds: Vec<String> = kinds.iter().map(|kind| kind.to_lowercase()).collect();
    let mut groups = outage::list_groups(admin, states, &kinds).await?;
    groups.retain(|group| group.protocol_type.is_empty() || group.protocol_type == "consumer");
    Ok(groups)
}

/// The groups selected by the options.
async fn selected(admin: &Admin, options: &Options) -> Result<Vec<String>, ToolError> {
    if options.has("all-groups") {
        return Ok(consumer_groups(admin, &[], &[]).await?.into_iter().map(|group| group.id).collect());
    }
    Ok(group_tools::named(options))
}

async fn list(admin: &Admin, options: &Options) -> Result<(), ToolError> {
    let states = words(options, "state", "state", &java::CONSUMER_GROUP_STATES)?;
    let kinds = words(options, "type", "types", &["Classic", "Consumer"])?;
    let groups = consumer_groups(admin, &states, &kinds).await?;
    print(&listing(&groups, options.has("type"), options.has("state")));
    Ok(())
}

fn listing(groups: &[GroupListing], with_type: bool, with_state: bool) -> String {
    if !with_type && !with_state {
        return groups.iter().map(|group| format!("{}\n", escape(&group.id))).collect();
    }
    let width = column_width(15, groups.iter().map(|group| &*group.id)) + 10;
    let mut text = String::new();
    let mut line = |id: &str, kind: &str, state: &str| {
        let _ = write!(text, "{:<width$}", Cell(id));
        if with_type {
            let _ = write!(text, " {kind:<20}");
        }
        if with_state {
            let _ = write!(text, " {state:<20}");
        }
        text.push('\n');
    };
    line("GROUP", "TYPE", "STATE");
    for group in groups {
        let state = if group.state.is_empty() { "Unknown" } else { &group.state };
        line(&group.id, &java::group_type(&group.kind), state);
    }
    text
}

async fn delete(admin: &Admin, options: &Options) -> Result<(), ToolError> {
    group_tools::delete(admin, "consumer", &selected(admin, options).await?, Vec::new()).await?;
    Ok(())
}

/// The error, if any, for each partition. Partition -1 represents a topic that could not be described.
type Deleted = BTreeMap<TopicPartition, Option<String>>;

/// Deletes a group's offsets in `partitions` and in `topics`, which can be `topic:0,1`, and prints the outcomes.
pub(crate) async fn delete_offsets(
    admin: &Admin,
    group: &str,
    topics: &[&str],
    mut partitions: Vec<TopicPartition>,
) -> Result<(), ToolError> {
    let mut results = Deleted::new();
    for &topic in topics {
        match reset::partitions_of(admin, topic).await {
            Ok(found) => partitions.extend(found),
            Err(ToolError::Exception(exception)) if exception.class != java::ILLEGAL_ARGUMENT => {
                results.insert(TopicPartition::new(topic, -1), Some(exception.text()));
            }
            Err(other) => return Err(other),
        }
    }
    let mut first = None;
    match admin.delete_offsets(group, &partitions).await {
        Ok(outcomes) => {
            for (partition, outcome) in outcomes {
                let failed = outcome.err();
                first = first.or(failed.as_ref().and_then(Error::code));
                results.insert(partition, failed.map(|error| java::exception(&error).text()));
            }
        }
        Err(error) => {
            first = Some(error.code().unwrap_or(ErrorCode::UNKNOWN_SERVER_ERROR));
            let reason = java::exception(&error).text();
            results.extend(partitions.into_iter().map(|partition| (partition, Some(reason.clone()))));
        }
    }
    print(&deleted_offsets(group, first, &results));
    Ok(())
}

fn deleted_offsets(group: &str, failed: Option<ErrorCode>, results: &Deleted) -> String {
    let mut text = match failed {
        None => format!("Request succeeded for deleting offsets from group {}.\n", escape(group)),
        Some(
            code @ (ErrorCode::INVALID_GROUP_ID
            | ErrorCode::GROUP_ID_NOT_FOUND
            | ErrorCode::GROUP_AUTHORIZATION_FAILED
            | ErrorCode::NON_EMPTY_GROUP),
        ) => format!("\nError: {}\n", code.text()),
        Some(
            ErrorCode::GROUP_SUBSCRIBED_TO_TOPIC
            | ErrorCode::TOPIC_AUTHORIZATION_FAILED
            | ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
        ) => "\nError: Encountered some partition-level error, see the follow-up details.\n".to_owned(),
        Some(code) => format!("\nError: Encountered some unknown error: {}\n", code.name()),
    };
    let width = column_width(15, results.keys().map(|partition| &*partition.topic));
    let mut line = |topic: &str, partition: &str, status: &str| {
        let _ = write!(text, "\n{:<width$} {partition:<10} {status:<15}", Cell(topic));
    };
    line("TOPIC", "PARTITION", "STATUS");
    let mut results: Vec<_> = results.iter().collect();
    results.sort_by_key(|(partition, _)| format!("{}{}", partition.topic, partition.partition));
    for (partition, failed) in results {
        let number = if partition.partition < 0 { "-".to_owned() } else { partition.partition.to_string() };
        let status = failed.as_ref().map_or_else(|| "Successful".to_owned(), |reason| format!("Error: {reason}"));
        line(&partition.topic, &number, &status);
    }
    text.push('\n');
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn group(id: &str, kind: &str, state: &str) -> GroupListing {
        GroupListing { id: id.into(), protocol_type: "consumer".into(), state: state.into(), kind: kind.into() }
    }

    #[test]
    fn a_list_shows_types_and_states_on_request() {
        let groups = [group("g", "consumer", "Stable"), group("h", "classic", "")];
        assert_eq!(listing(&groups, false, false), "g\nh\n");
        let expected =
            format!("{:<25} {:<20}\n{:<25} {:<20}\n{:<25} {:<20}\n", "GROUP", "TYPE", "g", "Consumer", "h", "Classic");
        assert_eq!(listing(&groups, true, false), expected);
        assert!(listing(&groups, true, true).ends_with(&format!("h{:24} Classic{:13} Unknown{:13}\n", "", "", "")));
    }

    #[test]
    fn deleted_offsets_are_reported_by_partition() {
        let results =
            Deleted::from([(TopicPartition::new("t", 0), None), (TopicPartition::new("gone", -1), Some("x".into()))]);
        let expected = format!(
            "Request succeeded for deleting offsets from group g.\n\n{:<15} {:<10} {:<15}\n{:<15} {:<10} {:<15}\n{:<15} {:<10} {:<15}\n",
            "TOPIC", "PARTITION", "STATUS", "gone", "-", "Error: x", "t", "0", "Successful"
        );
        assert_eq!(deleted_offsets("g", None, &results), expected);
        let failure = deleted_offsets("g", Some(ErrorCode::GROUP_ID_NOT_FOUND), &Deleted::new());
        assert!(failure.starts_with("\nError: The group id does not exist.\n\nTOPIC "), "{failure}");
    }

    #[test]
    fn options_are_checked_against_the_action() {
        let parse = |line: &str| {
            let words: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
            match Options::parse(FLAGS, &words).map_err(ToolError::from).and_then(|options| check(&options)) {
                Ok(()) => String::new(),
                Err(ToolError::Usage(message) | ToolError::Failed(message)) => message,
                Err(ToolError::Exception(exception)) => exception.message,
                Err(ToolError::Version | ToolError::Stopped(_)) => {
                    unreachable!("no case passes --version or sends a signal")
                }
            }
        };
        assert_eq!(parse("--bootstrap-server a --list"), "");
        assert_eq!(parse("--list"), "Missing required argument \"[bootstrap-server]\"");
        let expected = "Option(s) [members] are unavailable given other options on the command line";
        assert_eq!(parse("--bootstrap-server a --list --members"), expected);
        let expected = "Option [describe] takes one of these options: [all-groups], [group]";
        assert_eq!(parse("--bootstrap-server a --describe"), expected);
        let expected = "Option \"[group]\" can't be used with option \"[list]\"";
        assert_eq!(parse("--bootstrap-server a --list --group g"), expected);
    }
}
