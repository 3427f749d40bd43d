//! `milena consume --share`. A record is accepted once it is written to standard output, and otherwise released.

use std::process::ExitCode;

use anyhow::{Context, Result};
use milena_client::admin::{ConfigResource, ResourceType};
use milena_client::{AcknowledgeType, AcknowledgementMode, AcquireMode, Admin, Error, ShareConsumer};

use super::{Arguments, CLOSE_TIMEOUT, POLL_TIMEOUT, Sink, explain};
use crate::commands::{assignments, check_known, find_topic};
use crate::connect::run_client;
use crate::failure::rights::quoted;
use crate::failure::usage;
use crate::patterns;
use crate::signal::Signal;

/// The default of `max.poll.records`.
const MAX_RECORDS: u64 = 500;

/// Reads records as a member of a share group.
pub(crate) fn run(arguments: &Arguments, group: &str) -> Result<ExitCode> {
    let name = quoted(group);
    let reset = format!("`milena group reset {name} --share --topic TOPIC --to earliest --execute`");
    if arguments.from.is_some() {
        return Err(usage!("--from: the members of a share group have one position; move it with {reset}"));
    }
    if arguments.committed || arguments.uncommitted {
        let kind = if arguments.committed { "committed" } else { "uncommitted" };
        return Err(usage!("--{kind}: use `milena config set group {name} share.isolation.level=read_{kind}`"));
    }
    let properties = assignments(&arguments.property)?;
    let connection = arguments.at.connection(properties.clone())?;
    let mut sink = arguments.sink(&connection)?;
    run_client(&connection, async |client| {
        let mut known = client.share_consumer();
        check_known(&connection, &properties, "a share consumer", |key, value| known.property(key, value))?;
        let mut builder = client.share_consumer().set("allow.auto.create.topics", "false")?;
        if let Some(count) = arguments.count {
            // Each record that is acquired and not printed loses a delivery attempt.
            builder = builder.acquire_mode(AcquireMode::RecordLimit).max_records(count.clamp(1, MAX_RECORDS) as usize);
        }
        // A profile may set the start position for other consumers.
        let builder =
            builder.properties(connection.properties().filter(|(key, _)| *key != super::AUTO_OFFSET_RESET))?;
        let mut consumer = builder.group_id(group).acknowledgement_mode(AcknowledgementMode::Explicit).build()?;
        let topics = patterns::expand(&client.admin(), &arguments.topics).await?;
        for topic in &topics {
            find_topic(client, topic, false).await.with_context(|| format!("topic {topic}"))?;
        }
        match client.admin().available_share_offsets(group).await {
            Err(error @ Error::Timeout { .. }) => {
                return Err(error).context(format!("the coordinator of group {group}"));
            }
            Ok(offsets) if offsets.is_empty() && starts_at_end(&client.admin(), group).await => {
                sink.start_at_end(&reset)
            }
            _ => {}
        }
        consumer.subscribe(topics)?;
        let outcome = tokio::select! {
            outcome = read(&mut consumer, &mut sink) => outcome,
            _ = Signal::shutdown_requested() => Ok(()),
        };
        let Err(error) = outcome.and(consumer.close(CLOSE_TIMEOUT).await) else { return Ok(()) };
        Err(explain(client, group, true, error.into()).await)
    })?;
    sink.finish()
}

async fn starts_at_end(admin: &Admin, group: &str) -> bool {
    let resource = ConfigResource { kind: ResourceType::Group, name: group.to_owned() };
    let described = admin.describe_configs(vec![resource], false).await.unwrap_or_default();
    let mut entries = described.into_iter().flat_map(|(_, entries)| entries.unwrap_or_default());
    entries.any(|entry| entry.name == "share.auto.offset.reset" && entry.value.as_deref() == Some("latest"))
}

async fn read(consumer: &mut ShareConsumer, sink: &mut Sink) -> Result<(), Error> {
    while sink.is_open() {
        let Some(records) = consumer.poll(POLL_TIMEOUT).await? else {
            sink.idle();
            continue;
        };
        for record in records.iter().take(sink.write(&records, records.len())) {
            consumer.acknowledge(&records, record.offset, AcknowledgeType::Accept)?;
        }
    }
    Ok(())
}
