//! One file for each command.

pub mod acl;
pub mod apply;
pub mod cluster;
pub mod completion;
pub mod config;
pub mod consume;
pub mod doctor;
pub mod export;
pub mod group;
pub mod offsets;
pub mod perf;
pub mod produce;
pub mod profile;
pub mod quota;
pub mod schema;
mod state_file;
pub mod top;
pub mod topic;
pub mod txn;
pub mod user;

use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, anyhow};
use milena_client::admin::TopicPartition;
use milena_client::{Client, Error, Topic};
use milena_config::providers::is_provider_setting;
use milena_config::secrets::redact_argument;
use milena_schema::RegistryClient;
use serde_json::json;

use crate::connect::{Connection, Properties};
use crate::failure;
use crate::failure::{NotFound, usage};
use crate::output::{Output, Table, print_error};

/// The outcome for each item that a command operates on.
struct ItemResults {
    verb: &'static str,
    table: Table,
    failed: Option<Error>,
}

impl ItemResults {
    /// `verb` is the word printed after an item that succeeded.
    fn new(verb: &'static str) -> Self {
        Self { verb, table: Table::new(["what", "done", "error"]), failed: None }
    }

    /// Records one outcome. An error is printed to standard error immediately.
    fn add(&mut self, output: Output, item: &str, outcome: Result<(), Error>) {
        let error = outcome.as_ref().err().map(ToString::to_string);
        match outcome {
            Ok(()) => output.note(&format!("{item} {}", self.verb)),
            Err(error) => {
                print_error(&failure::text(&anyhow!(error.clone()).context(item.to_owned())));
                self.failed.get_or_insert(error);
            }
        }
        self.table.row([json!(item), json!(error.is_none()), json!(error)]);
    }

    /// The exit code of the first error, or success.
    fn code(&self) -> ExitCode {
        self.failed.as_ref().map_or(ExitCode::SUCCESS, |error| failure::client_error_code(error).into())
    }

    /// Prints the outcomes if the output is JSON or YAML, and returns the exit code.
    fn end(&self, output: Output) -> ExitCode {
        if !output.is_table() {
            output.table(&self.table);
        }
        self.code()
    }
}

/// Looks up a topic, retrying briefly in case it was just created. `create` allows auto-creation.
async fn find_topic(client: &Client, topic: &str, create: bool) -> Result<Arc<Topic>, Error> {
    for wait in [50, 100, 200, 400] {
        match client.topic(topic, create).await {
            Err(error) if error.is_retriable() => tokio::time::sleep(Duration::from_millis(wait)).await,
            other => return other,
        }
    }
    client.topic(topic, create).await
}

/// Rejects a partition that the topic does not have.
fn check_partition(topic: &Topic, partition: i32) -> Result<()> {
    match topic.partition(partition) {
        Some(_) => Ok(()),
        None => {
            let last = topic.partitions.len() - 1;
            Err(NotFound(format!("partition {partition}: topic {} has partitions 0 to {last}", topic.name)).into())
        }
    }
}

/// Fails if the totals of these topics lack a partition, so that a script does not take them as complete.
fn check_complete(mut incomplete: Vec<String>) -> Result<()> {
    if incomplete.is_empty() {
        return Ok(());
    }
    incomplete.sort();
    incomplete.dedup();
    let advice = crate::advertised::diagnosis().unwrap_or_else(|| "`milena offsets TOPIC` shows the cause.".to_owned());
    let message = format!("some offsets are unavailable in {}", milena_operations::abbreviate(incomplete));
    Err(failure::Multiple(vec![message, format!("  {advice}")]).into())
}

/// Parses `topic:partition`.
fn partition(text: &str) -> Result<TopicPartition> {
    let parsed = text.rsplit_once(':').and_then(|(topic, number)| Some((topic, number.parse().ok()?)));
    let (topic, number) = parsed.ok_or_else(|| usage!("`{text}`: expected topic:partition, such as orders:0"))?;
    Ok(TopicPartition::new(topic, number))
}

/// The producer configs from `--property`, overridden by the dedicated flags.
fn producer_properties(given: &[String], compression: &Option<String>, acks: &Option<String>) -> Result<Properties> {
    let mut properties = assignments(given)?;
    let flags = [("compression.type", compression), ("acks", acks)];
    properties.extend(flags.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value.clone()?))));
    Ok(properties)
}

/// Rejects any of `properties` that is unknown to the client, the config providers and `set`. The values come from
/// `connection`, which has resolved provider references.
fn check_known(
    connection: &Connection,
    properties: &Properties,
    client_kind: &str,
    mut set: impl FnMut(&str, &str) -> Result<bool, Error>,
) -> Result<()> {
    let mut client = Client::builder();
    let is_checked = |key: &str| {
        !is_provider_setting(key) && !RegistryClient::reads(key) && properties.iter().any(|(given, _)| given == key)
    };
    for (key, value) in connection.properties().filter(|(key, _)| is_checked(key)) {
        if !client.property(key, value)? && !set(key, value)? {
            return Err(usage!("--property {key}: not a config of {client_kind}"));
        }
    }
    Ok(())
}

/// Parses `name=value` pairs.
fn assignments(texts: &[String]) -> Result<Vec<(String, String)>> {
    let parse = |text: &String| {
        let malformed =
            || usage!("`{}`: expected name=value, such as retention.ms=60000", redact_argument(text, texts));
        let (name, value) = text.split_once('=').ok_or_else(malformed)?;
        Ok((name.trim().to_owned(), value.to_owned()))
    };
    texts.iter().map(parse).collect()
}
