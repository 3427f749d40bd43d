//! The arguments, events and shutdown of both verifiable consumers.

use std::borrow::Cow;

use milena_cli::connect::Connection;
use milena_cli::output::print_error;
use milena_cli::signal::Signal;
use milena_client::{ConsumerRecord, Error, TopicPartition};
use serde::Serialize;

use super::{file_properties, print_event};
use crate::argparse4j::{Argument, Kind, Values};
use crate::{JavaException, ToolError, java};

pub(super) const SERVERS: Argument =
    Argument::new("bootstrap-server", "HOST1:PORT1[,HOST2:PORT2[...]]", Kind::Text, "The brokers.").required();
pub(super) const TOPIC: Argument = Argument::new("topic", "TOPIC", Kind::Text, "The topic to read.").required();
pub(super) const GROUP: Argument = Argument::new("group-id", "GROUP-ID", Kind::Text, "The group to join.").required();
pub(super) const MAX_MESSAGES: Argument =
    Argument::new("max-messages", "MAX-MESSAGES", Kind::Integer, "Stop after this many records. (default: -1, never)");
pub(super) const VERBOSE: Argument = Argument::new("verbose", "", Kind::Switch, "Print each record too.");
pub(super) const CONFIG: Argument =
    Argument::new("command-config", "CONFIG-FILE", Kind::Text, "A properties file, which the options override.");

/// A partition in an event, with further fields.
#[derive(Serialize)]
pub(super) struct Partition<'e, T> {
    topic: &'e str,
    partition: i32,
    #[serde(flatten)]
    fields: T,
}

impl<'e, T> Partition<'e, T> {
    pub(super) fn new(name: &'e TopicPartition, fields: T) -> Self {
        Self { topic: &name.topic, partition: name.partition, fields }
    }
}

#[derive(Serialize)]
pub(super) struct Offset {
    pub offset: i64,
}

/// The records of one poll, which the client takes from one partition.
#[derive(Serialize)]
pub(super) struct Polled<'e, T> {
    pub count: usize,
    pub partitions: [Partition<'e, T>; 1],
}

/// The result of a commit or an acknowledgement.
#[derive(Serialize)]
pub(super) struct Outcome {
    success: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

impl Outcome {
    pub(super) fn new(result: &Result<(), Error>) -> Self {
        Self { success: result.is_ok(), error: result.as_ref().err().map(|error| java::send_error(error, "").message) }
    }
}

#[derive(Serialize)]
struct RecordData<'e> {
    key: Option<Cow<'e, str>>,
    value: Option<Cow<'e, str>>,
    #[serde(flatten)]
    position: Partition<'e, Offset>,
}

pub(super) fn print_record(partition: &TopicPartition, record: &ConsumerRecord<'_>) {
    let [key, value] = [record.key, record.value].map(|bytes| bytes.map(String::from_utf8_lossy));
    let position = Partition::new(partition, Offset { offset: record.offset });
    print_event("record_data", RecordData { key, value, position });
}

/// The value of `--max-messages`. A negative one is no limit.
pub(super) fn max_messages(values: &Values) -> usize {
    values.number("max-messages").unwrap_or(usize::MAX)
}

/// Finds the constant of the Java enum `org.apache.kafka.<class>` that `text` names, in any case.
pub(super) fn constant<T: Copy>(class: &str, constants: &[(&str, T)], text: &str) -> Result<T, JavaException> {
    let text = text.to_uppercase();
    let found = constants.iter().find(|(name, _)| *name == text).map(|(_, constant)| *constant);
    found.ok_or_else(|| JavaException::argument(format!("No enum constant org.apache.kafka.{class}.{text}")))
}

/// The file's configs, overridden by the servers, the group, and those of `overrides` that have a value.
pub(super) fn connection(values: &Values, overrides: &[(&str, Option<&str>)]) -> Result<Connection, ToolError> {
    let group = values.get("group-id").unwrap_or_default();
    let common = [("bootstrap.servers", values.get("bootstrap-server")), ("group.id", Some(group))];
    let mut properties = file_properties(values)?;
    properties
        .extend(common.iter().chain(overrides).filter_map(|&(key, value)| Some((key.to_owned(), value?.to_owned()))));
    let client_id = format!("consumer-{group}-{}", values.get("group-instance-id").unwrap_or("1"));
    Ok(Connection::from_properties(&client_id, properties).map_err(|error| java::config(&error))?)
}

pub(super) fn start() {
    // Installs the handlers first, because a test may send its signal as soon as it sees the event.
    drop(Signal::shutdown_requested());
    print_event("startup_complete", ());
}

/// Waits for `work` or a signal. Commits are not interrupted, so that every printed record gets an outcome.
pub(super) async fn unless_stopped<T>(work: impl Future<Output = T>) -> Result<T, ToolError> {
    tokio::select! {
        biased;
        signal = Signal::shutdown_requested() => {
            print_event("shutdown_requested", ());
            Err(ToolError::Stopped(signal))
        }
        output = work => Ok(output),
    }
}

/// Prints the last events. As in Kafka, an error after the start is logged, and the exit code stays 0.
pub(super) fn finish(consumed: Result<(), ToolError>, closed: Result<(), Error>) -> Result<(), ToolError> {
    if let Err(ToolError::Exception(exception)) = &consumed {
        print_error(&format!("ERROR Error during processing, terminating consumer process: {}\n", exception.text()));
    }
    if let Err(error) = closed {
        print_error(&format!("ERROR {}\n", java::send_error(&error, "").text()));
    }
    print_event("shutdown_complete", ());
    if matches!(consumed, Err(ToolError::Stopped(_))) {
        return consumed;
    }
    // Kafka's shutdown hook prints this at every exit.
    print_event("shutdown_requested", ());
    Ok(())
}
