//! `milena offsets`: the start and end offsets of partitions.

use std::collections::BTreeSet;
use std::process::ExitCode;

use anyhow::{Context, Result};
use milena_cli::commands;
use milena_cli::failure::usage;
use milena_cli::output::{Output, Table, warn};
use milena_cli::{connect, outage, patterns};
use milena_client::Admin;
use milena_client::admin::{ListedOffset, OffsetSpec, Outcomes, TopicPartition};
use milena_operations::{is_internal, offsets, position, tiers, time};
use milena_protocol::ErrorCode;
use serde_json::json;

use super::ItemResults;
use super::has_error_code;

/// Arguments of `milena offsets`.
#[derive(clap::Args)]
pub struct Arguments {
    #[command(flatten)]
    at: connect::Arguments,
    /// Topics, patterns, or topic:partition; defaults to all topics.
    #[arg(value_name = "TOPIC[:PARTITION]")]
    topics: Vec<String>,
    /// Shows the first offset at or after this time (2026-12-01T10:15:30Z) or this long ago (15m) instead
    #[arg(long, value_name = "TIME")]
    time: Option<String>,
    /// Shows one row for each topic, with its size on disk
    #[arg(long, conflicts_with = "time")]
    by_topic: bool,
}

/// Shows offsets.
pub fn run(arguments: &Arguments) -> Result<ExitCode> {
    let output = arguments.at.output();
    let time = arguments.time.as_deref().map(time::instant).transpose().map_err(|reason| usage!("--time: {reason}"))?;
    if let Some(warning) = time.and_then(position::unit_warning) {
        warn(&warning);
    }

    arguments.at.with_admin(async |admin| {
        let topics = patterns::expand(admin, &arguments.topics).await?;
        let partitions = partitions(admin, &topics).await?;
        match time {
            Some(time) => at_time(admin, output, partitions, time).await,
            None if arguments.by_topic => by_topic(admin, output, &topics).await,
            None => bounds(admin, output, partitions).await,
        }
    })
}

async fn partitions(admin: &Admin, topics: &[String]) -> Result<Vec<TopicPartition>> {
    let mut partitions = BTreeSet::new();
    let mut missing = topics.iter().collect::<BTreeSet<_>>();
    let named: Vec<(&String, TopicPartition)> =
        topics.iter().filter_map(|text| Some((text, commands::partition(text).ok()?))).collect();
    for (text, partition) in named {
        missing.remove(text);
        partitions.insert(partition);
    }
    if topics.is_empty() || !missing.is_empty() {
        for topic in admin.list_topics().await.context("listing topics")? {
            if missing.remove(&topic.name) || (topics.is_empty() && !is_internal(&topic.name, topic.internal)) {
                partitions.extend((0..).take(topic.partitions).map(|number| TopicPartition::new(&*topic.name, number)));
            }
        }
    }
    match missing.first() {
        Some(topic) => {
            // A listing also omits the topics that the client may not see.
            let described = admin.describe_topics(&[topic.to_string()]).await?;
            let is_denied = described.iter().any(|(_, it)| has_error_code(it, ErrorCode::TOPIC_AUTHORIZATION_FAILED));
            let code =
                if is_denied { ErrorCode::TOPIC_AUTHORIZATION_FAILED } else { ErrorCode::UNKNOWN_TOPIC_OR_PARTITION };
            Err(anyhow::Error::from(milena_client::Error::from(code)).context(format!("topic {topic}")))
        }
        None => Ok(partitions.into_iter().collect()),
    }
}

async fn listed(
    admin: &Admin,
    partitions: &[TopicPartition],
    spec: OffsetSpec,
) -> Outcomes<TopicPartition, ListedOffset> {
    admin.list_offsets(partitions.iter().map(|partition| (partition.clone(), spec)).collect()).await
}

async fn bounds(admin: &Admin, output: Output, partitions: Vec<TopicPartition>) -> Result<ExitCode> {
    let starts = listed(admin, &partitions, OffsetSpec::Earliest).await;
    // Do not wait a second time for a partition that has just timed out.
    let available: Vec<_> =
        starts.iter().filter(|(_, start)| start.is_ok()).map(|(partition, _)| partition.clone()).collect();
    let tiers = tiers::bounds(admin, &available).await;
    let has_remote = tiers.values().any(|it| it.remote_end.is_some());
    let mut ends = listed(admin, &available, OffsetSpec::Latest).await.into_iter();
    let mut columns = vec!["topic", "partition", "start", "end", "offsets"];
    if has_remote {
        columns.extend(["local_start", "remote_end"]);
    }
    let mut table = Table::new(columns).with_hidden_columns(&["records"]);
    let mut results = ItemResults::new("listed");
    for (partition, start) in starts {
        let mut end = || ends.next().expect("each available partition has a result, in order").1;
        match start.and_then(|start| Ok((start.offset, end()?.offset))) {
            Err(error) => results.add(output, &format!("partition {partition}"), Err(error)),
            Ok((start, end)) => {
                // An upper bound on the record count: transaction markers use offsets, and compaction leaves gaps.
                let offsets = start.zip(end).map(|(start, end)| end - start);
                let mut row = vec![
                    json!(&*partition.topic),
                    json!(partition.partition),
                    json!(start),
                    json!(end),
                    json!(offsets),
                ];
                if has_remote {
                    let bounds = tiers.get(&partition);
                    row.extend([json!(bounds.map(|it| it.local_start)), json!(bounds.map(|it| it.remote_end))]);
                }
                row.push(json!(offsets));
                table.row(row);
            }
        }
    }
    output.table(&table);
    Ok(results.code())
}

async fn by_topic(admin: &Admin, output: Output, names: &[String]) -> Result<ExitCode> {
    if let Some(name) = names.iter().find(|name| name.contains(':')) {
        return Err(usage!("`{name}`: --by-topic needs whole topics"));
    }
    let mut topics = patterns::list(admin, &[], !names.is_empty()).await?;
    topics.retain(|topic| names.is_empty() || names.contains(&topic.name));
    let (totals, remote) = tokio::join!(offsets::topic_totals(admin, &topics), crate::tiers::reports(admin));
    let has_remote = !remote.partitions.is_empty();
    let mut columns = vec!["topic", "partitions", "offsets", "size", "replicated_size"];
    columns.extend(has_remote.then_some("remote_size"));
    let mut table = Table::new(columns).with_byte_columns(&["size", "replicated_size", "remote_size"]);
    let mut incomplete = Vec::new();
    for (topic, totals) in topics.iter().zip(totals) {
        let offsets = totals.start.zip(totals.end).map(|(start, end)| end - start);
        let (size, replicated) = totals.size.map(|size| (size.bytes, size.replicated_bytes)).unzip();
        incomplete.extend(offsets.is_none().then(|| topic.name.clone()));
        let mut row = vec![json!(topic.name), json!(topic.partitions), json!(offsets), json!(size), json!(replicated)];
        row.extend(has_remote.then(|| json!(remote.topic_sum(&topic.name, topic.partitions, |it| it.bytes))));
        table.row(row);
    }
    output.table(&table);
    outage::warn_of_fenced_brokers(admin, "replica sizes").await;
    super::check_complete(incomplete).map(|()| ExitCode::SUCCESS)
}

async fn at_time(admin: &Admin, output: Output, partitions: Vec<TopicPartition>, time: i64) -> Result<ExitCode> {
    let mut table = Table::new(["topic", "partition", "offset", "timestamp"]);
    let mut results = ItemResults::new("listed");
    for (partition, found) in listed(admin, &partitions, OffsetSpec::Timestamp(time)).await {
        match found {
            Err(error) => results.add(output, &format!("partition {partition}"), Err(error)),
            Ok(found) => table.row([
                json!(&*partition.topic),
                json!(partition.partition),
                json!(found.offset),
                json!(found.timestamp),
            ]),
        }
    }
    output.table(&table);
    Ok(results.code())
}
