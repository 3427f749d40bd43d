//! kafka-leader-election.

use std::collections::BTreeSet;
use std::process::ExitCode;

use milena_cli::output::{print, print_error};
use milena_client::admin::{ElectionType, TopicPartition};
use milena_client::{Admin, Error};
use milena_kafka_tools::jopt_simple::{Flag, Options};
use milena_kafka_tools::{JavaException, ToolError, end, java, read, reject_combination};
use milena_protocol::ErrorCode;

use super::json::{Json, JsonFile};
use super::with_admin;

const ABOUT: &str = "This tool attempts to elect a new leader for a set of topic partitions. The type of elections \
    supported are preferred replicas and unclean replicas.";

const FLAGS: &[Flag] = &[
    Flag::value("admin.config", "(DEPRECATED) Configuration properties files to pass to the admin client."),
    Flag::switch("all-topic-partitions", "Perform election on all of the eligible topic partitions."),
    Flag::value("bootstrap-server", "REQUIRED. A hostname and port for the broker to connect to."),
    Flag::value("command-config", "Config properties file to pass to the admin client."),
    Flag::value("election-type", "REQUIRED. Type of election to attempt: \"preferred\" or \"unclean\"."),
    Flag::switch("help", "Print usage information."),
    Flag::value("partition", "Partition id for which to perform an election. REQUIRED if --topic is specified."),
    Flag::value(
        "path-to-json-file",
        "The JSON file with the list of partitions: {\"partitions\": [{\"topic\": \"foo\", \"partition\": 1}]}",
    ),
    Flag::value("topic", "Name of topic for which to perform an election."),
    Flag::switch("version", "Display Kafka version."),
];

/// Runs the tool.
pub(crate) fn run(arguments: &[String]) -> ExitCode {
    end(execute(arguments), FLAGS, |exception| {
        print_error(&format!("{}\n", exception.caught().0));
        1
    })
}

fn failed(message: impl Into<String>) -> ToolError {
    JavaException::new(java::TOOL_COMMAND_FAILED, message).into()
}

fn execute(arguments: &[String]) -> Result<(), ToolError> {
    let options = read(FLAGS, ABOUT, arguments)?;
    let kind = match options.value("election-type")? {
        None => None,
        Some(text) if text.eq_ignore_ascii_case("preferred") => Some(ElectionType::Preferred),
        Some(text) if text.eq_ignore_ascii_case("unclean") => Some(ElectionType::Unclean),
        Some(text) => {
            let message = format!("Cannot parse argument '{text}' of option election-type");
            return Err(JavaException::new("joptsimple.OptionArgumentConversionException", message).into());
        }
    };
    check(&options)?;
    let partitions = partitions(&options)?;
    if options.has("admin.config") {
        print(
            "Option --admin.config has been deprecated and will be removed in a future version. Use --command-config \
             instead.\n",
        );
    }
    let kind = kind.unwrap_or(ElectionType::Preferred);
    with_admin(&options, async |admin| elect(admin, kind, partitions.as_deref()).await)
}

fn check(options: &Options) -> Result<(), ToolError> {
    let missing: Vec<&str> =
        ["bootstrap-server", "election-type"].into_iter().filter(|name| !options.has(name)).collect();
    if !missing.is_empty() {
        return Err(failed(format!("Missing required option(s): {}", missing.join(", "))));
    }
    reject_combination(options, "admin.config", &["command-config"])?;
    let selectors = ["topic", "all-topic-partitions", "path-to-json-file"];
    if selectors.iter().filter(|selector| options.has(selector)).count() != 1 {
        return Err(failed(format!("One and only one of the following options is required: {}", selectors.join(", "))));
    }
    match (options.has("topic"), options.has("partition")) {
        (true, false) => Err(failed("Missing required option(s): partition")),
        (false, true) => Err(failed("Option partition is only allowed if topic is used")),
        _ => Ok(()),
    }
}

/// The selected partitions, or `None` for all.
fn partitions(options: &Options) -> Result<Option<Vec<TopicPartition>>, ToolError> {
    if let Some(path) = options.value("path-to-json-file")? {
        return Ok(Some(parse(&JsonFile::read(path).map_err(JavaException::wrapped)?)?));
    }
    let partition: Option<i32> = options.number("partition")?;
    let named = options.value("topic")?.zip(partition);
    Ok(named.map(|(topic, partition)| vec![TopicPartition::new(topic, partition)]))
}

fn parse(file: &JsonFile) -> Result<Vec<TopicPartition>, JavaException> {
    let root = file.root(|_| "Replica election data is empty".to_owned())?;
    // Kafka's tool wraps unexpected exceptions in a `RuntimeException`.
    let listed = root.object().map_err(JavaException::wrapped)?.get("partitions");
    let missing = || root.error(java::TOOL_OPERATION, "Replica election data is missing \"partitions\" field");
    let (mut partitions, mut duplicates, mut first_duplicate) = (BTreeSet::new(), BTreeSet::new(), None);
    for entry in listed.ok_or_else(missing)?.array().map_err(JavaException::wrapped)? {
        let partition = partition(entry).map_err(JavaException::wrapped)?;
        if !partitions.insert(partition.clone()) {
            duplicates.insert(partition.to_string());
            first_duplicate.get_or_insert(entry);
        }
    }
    let Some(entry) = first_duplicate else { return Ok(partitions.into_iter().collect()) };
    let duplicates = duplicates.into_iter().collect::<Vec<_>>().join(", ");
    Err(entry
        .error(java::TOOL_OPERATION, format!("Replica election data contains duplicate partitions: [{duplicates}]")))
}

fn partition(entry: Json<'_>) -> Result<TopicPartition, JavaException> {
    let entry = entry.object()?;
    Ok(TopicPartition::new(entry.require("topic")?.text()?, entry.require("partition")?.int()?))
}

async fn elect(admin: &Admin, kind: ElectionType, partitions: Option<&[TopicPartition]>) -> Result<(), ToolError> {
    let name = match kind {
        ElectionType::Preferred => "PREFERRED",
        ElectionType::Unclean => "UNCLEAN",
    };
    let outcomes = match admin.elect_leaders(kind, partitions).await {
        Err(Error::Timeout { .. }) => return Err(print_and_fail("Timeout waiting for election results")),
        Err(error) if error.code() == Some(ErrorCode::CLUSTER_AUTHORIZATION_FAILED) => {
            return Err(print_and_fail("Not authorized to perform leader election"));
        }
        Err(error) => {
            let (_, text) = java::exception(&error).caught();
            return Err(JavaException::new(java::RUNTIME, text).into());
        }
        Ok(outcomes) => outcomes,
    };
    let (mut elected, mut not_needed, mut errors) = (Vec::new(), Vec::new(), Vec::new());
    for (partition, outcome) in outcomes {
        match outcome {
            Ok(()) => elected.push(partition.to_string()),
            Err(error) if error.code() == Some(ErrorCode::ELECTION_NOT_NEEDED) => {
                not_needed.push(partition.to_string())
            }
            Err(error) => errors.push((partition, error)),
        }
    }
    if !elected.is_empty() {
        let all = elected.join(", ");
        print(&format!("Successfully completed leader election ({name}) for partitions {all}\n"));
    }
    if !not_needed.is_empty() {
        print(&format!("Valid replica already elected for partitions {}\n", not_needed.join(", ")));
    }
    for (partition, error) in &errors {
        let reason = java::exception(error).text();
        print(&format!("Error completing leader election ({name}) for partition: {partition}: {reason}\n"));
    }
    if errors.is_empty() {
        return Ok(());
    }
    Err(failed(format!("{} replica(s) could not be elected", errors.len())))
}

/// Creates an error and also prints its message to standard output.
fn print_and_fail(message: &str) -> ToolError {
    print(&format!("{message}\n"));
    failed(message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_lists_each_partition_once() {
        let parse = |text| parse(&JsonFile::of(text));
        let parsed = parse(r#"{"partitions":[{"topic":"b","partition":1},{"topic":"a","partition":0}]}"#).unwrap();
        assert_eq!(parsed, [TopicPartition::new("a", 0), TopicPartition::new("b", 1)]);
        let message = |text| parse(text).unwrap_err().message;
        assert_eq!(message("nothing"), "Replica election data is empty");
        assert_eq!(message("{}"), "Replica election data is missing \"partitions\" field");
        let duplicates = r#"{"partitions":[{"topic":"b","partition":1},{"topic":"b","partition":1}]}"#;
        assert_eq!(message(duplicates), "Replica election data contains duplicate partitions: [b-1]");
    }
}
