//! One file for each command.

pub mod consume;
pub mod perf;
pub mod produce;
pub mod restore;

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use milena_client::admin::TopicPartition;
use milena_client::{Client, Error, Topic};
use milena_config::providers::is_provider_setting;
use milena_config::secrets::redact_argument;
use milena_schema::RegistryClient;

use crate::client_settings::{java_name, typos};
use crate::connect::{Connection, Properties};
use crate::failure::{NotFound, usage};

/// The last line of a dry run.
pub const DRY_RUN: &str = "nothing was changed; pass --execute to apply the plan";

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
pub fn check_partition(topic: &Topic, partition: i32) -> Result<()> {
    match topic.partition(partition) {
        Some(_) => Ok(()),
        None => {
            let last = topic.partitions.len() - 1;
            Err(NotFound(format!("partition {partition}: topic {} has partitions 0 to {last}", topic.name)).into())
        }
    }
}

/// Parses `topic:partition`.
pub fn partition(text: &str) -> Result<TopicPartition> {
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
pub fn check_known(
    connection: &Connection,
    properties: &Properties,
    client_kind: &str,
    mut set: impl FnMut(&str, &str) -> Result<bool, Error>,
) -> Result<()> {
    let mut client = Client::builder();
    let is_checked = |key: &str| {
        !is_provider_setting(key)
            && !RegistryClient::reads(key)
            && properties.iter().any(|(given, _)| given == key || java_name(given) == key)
    };
    for (key, value) in connection.properties().filter(|(key, _)| is_checked(key)) {
        if !client.property(key, value)? && !set(key, value)? {
            // A config that exists may reject the empty value.
            let applies = |key: &str| {
                RegistryClient::reads(key) || client.property(key, "").unwrap_or(true) || set(key, "").unwrap_or(true)
            };
            let advice = typos::console_property(key).map_or_else(|| typos::advice(key, applies), str::to_owned);
            return Err(usage!("--property {key}: not a config of {client_kind}{advice}"));
        }
    }
    Ok(())
}

/// Parses `name=value` pairs.
pub fn assignments(texts: &[String]) -> Result<Vec<(String, String)>> {
    let parse = |text: &String| {
        let malformed =
            || usage!("`{}`: expected name=value, such as retention.ms=60000", redact_argument(text, texts));
        let (name, value) = text.split_once('=').ok_or_else(malformed)?;
        Ok((name.trim().to_owned(), value.to_owned()))
    };
    texts.iter().map(parse).collect()
}
