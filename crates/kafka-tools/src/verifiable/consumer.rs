//! kafka-verifiable-consumer: a member of a consumer group that prints its rebalances, records and commits.

use std::process::ExitCode;
use std::time::Duration;

use milena_cli::connect::{Connection, run_client};
use milena_client::{CommittedOffset, Consumer, ConsumerBuilder, Error, RebalanceListener, SeekTo, TopicPartition};
use serde::Serialize;

use super::consuming::{self, Offset, Outcome, Partition, Polled};
use super::{print_event, run_tool};
use crate::argparse4j::{Argument, Kind, Parser, Values};
use crate::{JavaException, ToolError, java};

const PARSER: Parser = Parser {
    name: "verifiable-consumer",
    about: "Reads a topic in a consumer group, and prints a line of JSON for each rebalance, poll and commit.",
    arguments: &[
        consuming::SERVERS,
        consuming::TOPIC,
        Argument::new("group-protocol", "GROUP-PROTOCOL", Kind::Text, "classic or consumer. (default: classic)"),
        Argument::new(
            "group-remote-assignor",
            "GROUP-REMOTE-ASSIGNOR",
            Kind::Text,
            "The consumer protocol's assignor.",
        ),
        consuming::GROUP,
        Argument::new("group-instance-id", "GROUP-INSTANCE-ID", Kind::Text, "Join as a static member with this id."),
        consuming::MAX_MESSAGES,
        Argument::new("session-timeout", "TIMEOUT-MS", Kind::Integer, "The classic protocol's session timeout."),
        consuming::VERBOSE,
        Argument::new("enable-autocommit", "", Kind::Switch, "Commit periodically and silently, not after each poll."),
        Argument::new("close-timeout", "CLOSE-TIMEOUT-MS", Kind::Integer, "Time to leave the group. (default: 30000)"),
        Argument::new("reset-policy", "RESET-POLICY", Kind::Text, "earliest, latest or none. (default: earliest)"),
        Argument::new(
            "assignment-strategy",
            "ASSIGNMENT-STRATEGY",
            Kind::Text,
            "The classic protocol's assignor class. (default: RangeAssignor)",
        ),
        Argument::new("consumer.config", "CONFIG-FILE", Kind::Text, "(DEPRECATED) Use --command-config instead."),
        consuming::CONFIG,
    ],
    one_of: &["bootstrap-server"],
};

/// Runs the tool.
pub(crate) fn run(arguments: &[String]) -> ExitCode {
    run_tool(&PARSER, arguments, execute)
}

fn execute(values: &Values) -> Result<(), ToolError> {
    let connection = connection(values)?;
    let close_timeout = u64::try_from(values.number::<i32>("close-timeout").unwrap_or(30_000))
        .map_err(|_| JavaException::argument("The timeout cannot be negative."))?;
    run_client(&connection, async |client| {
        let built = crate::consumer(client).properties(connection.properties()).and_then(ConsumerBuilder::build);
        let mut consumer = built.map_err(|error| config_error(&error, &connection))?;
        consumer.on_rebalance(Rebalances);
        consuming::start();
        let consumed = consume(&mut consumer, values).await;
        consuming::finish(consumed, consumer.close(Duration::from_millis(close_timeout)).await)
    })
}

fn connection(values: &Values) -> Result<Connection, ToolError> {
    let protocol = values.get("group-protocol").unwrap_or("classic");
    let assignors = [
        ("CLASSIC", ("partition.assignment.strategy", values.get("assignment-strategy").or(Some("range")))),
        ("CONSUMER", ("group.remote.assignor", values.get("group-remote-assignor"))),
    ];
    let overrides = [
        consuming::constant("clients.consumer.GroupProtocol", &assignors, protocol)?,
        ("group.protocol", Some(protocol)),
        ("group.instance.id", values.get("group-instance-id")),
        ("session.timeout.ms", values.get("session-timeout")),
        ("enable.auto.commit", Some(if values.has("enable-autocommit") { "true" } else { "false" })),
        ("auto.offset.reset", values.get("reset-policy").or(Some("earliest"))),
    ];
    consuming::connection(values, &overrides)
}

/// The Java consumer's exception for an invalid config.
fn config_error(error: &Error, connection: &Connection) -> JavaException {
    let is_classic = connection.property("group.protocol").is_some_and(|name| name.eq_ignore_ascii_case("classic"));
    let message = match error {
        Error::Config { key, .. } if key == "auto.offset.reset" => format!(
            "Invalid value {0} for configuration {key}: Invalid value `{0}` for configuration {key}. The value must be \
             either 'earliest', 'latest', 'none' or of the format 'by_duration:<PnDTnHnMn.nS.>'.",
            connection.property(key).unwrap_or_default()
        ),
        Error::Config { key, .. } if key == "session.timeout.ms" && !is_classic => {
            format!("{key} cannot be set when group.protocol=CONSUMER")
        }
        _ => {
            let message = format!("Failed to construct kafka consumer\nCaused by: {}", java::exception(error).message);
            return JavaException::with_layout(java::KAFKA_EXCEPTION, message);
        }
    };
    JavaException::new("org.apache.kafka.common.config.ConfigException", message)
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct OffsetRange {
    count: usize,
    min_offset: i64,
    max_offset: i64,
}

#[derive(Serialize)]
struct Committed<'e> {
    offsets: [Partition<'e, Offset>; 1],
    #[serde(flatten)]
    outcome: Outcome,
}

async fn consume(consumer: &mut Consumer, values: &Values) -> Result<(), ToolError> {
    consumer.subscribe(values.get("topic"))?;
    let mut remaining = consuming::max_messages(values);
    while remaining > 0 {
        let records = match consuming::unless_stopped(consumer.recv()).await? {
            Err(error) if error.is_retriable() => continue,
            other => other?,
        };
        let partition = records.topic_partition();
        let taken: Vec<_> = records.iter().take(remaining).collect();
        let Some((first, last)) = taken.first().zip(taken.last()) else { continue };
        remaining -= taken.len();
        if values.has("verbose") {
            taken.iter().for_each(|record| consuming::print_record(partition, record));
        }
        let range = OffsetRange { count: taken.len(), min_offset: first.offset, max_offset: last.offset };
        // As in Kafka, the outer count includes the records beyond `--max-messages`.
        print_event(
            "records_consumed",
            Polled { count: records.len(), partitions: [Partition::new(partition, range)] },
        );
        if !values.has("enable-autocommit") {
            let offset = last.offset + 1;
            let result = consumer.commit_offsets(&[(partition.clone(), CommittedOffset::at(offset))]).await;
            let offsets = [Partition::new(partition, Offset { offset })];
            print_event("offsets_committed", Committed { offsets, outcome: Outcome::new(&result) });
        }
    }
    Ok(())
}

#[derive(Serialize)]
struct Rebalance<'e> {
    partitions: Vec<Partition<'e, ()>>,
}

fn print_rebalance(name: &'static str, partitions: &[TopicPartition]) {
    let mut sorted = partitions.to_vec();
    sorted.sort();
    print_event(name, Rebalance { partitions: sorted.iter().map(|partition| Partition::new(partition, ())).collect() });
}

struct Rebalances;

impl RebalanceListener for Rebalances {
    fn assigned(&mut self, partitions: &[TopicPartition]) -> Vec<(TopicPartition, SeekTo)> {
        print_rebalance("partitions_assigned", partitions);
        Vec::new()
    }

    fn revoked(&mut self, partitions: &[TopicPartition]) -> Vec<(TopicPartition, CommittedOffset)> {
        print_rebalance("partitions_revoked", partitions);
        Vec::new()
    }

    fn lost(&mut self, partitions: &[TopicPartition]) {
        print_rebalance("partitions_revoked", partitions);
    }
}
