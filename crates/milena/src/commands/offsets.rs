//! `milena offsets`: the start and end offsets of partitions.

use std::collections::BTreeSet;
use std::process::ExitCode;

use anyhow::{Context, Result};
use milena_client::Admin;
use milena_client::admin::{ListedOffset, OffsetSpec, Outcomes, TopicPartition};
use milena_inspect::time;
use serde_json::json;

use super::ItemResults;
use crate::connect;
use crate::failure::usage;
use crate::output::{Output, Table};

/// Arguments of `milena offsets`.
#[derive(clap::Args)]
pub struct Arguments {
    #[command(flatten)]
    at: connect::Arguments,
    /// Topics, or topic:partition; defaults to all topics.
    #[arg(value_name = "TOPIC[:PARTITION]")]
    topics: Vec<String>,
    /// Shows the first offset at or after this time (2026-12-01T10:15:30Z) or this long ago (PT15M) instead
    #[arg(long, value_name = "TIME")]
    time: Option<String>,
}

/// Shows offsets.
pub fn run(arguments: &Arguments) -> Result<ExitCode> {
    let output = arguments.at.output();
    let time = arguments.time.as_deref().map(|text| {
        let ago = text.starts_with('P').then(|| time::ago(text));
        ago.unwrap_or_else(|| time::datetime(text)).map_err(|reason| usage!("--time: {reason}"))
    });
    let time = time.transpose()?;
    arguments.at.with_admin(async |admin| {
        let partitions = partitions(admin, &arguments.topics).await?;
        match time {
            Some(time) => at_time(admin, output, partitions, time).await,
            None => bounds(admin, output, partitions).await,
        }
    })
}

async fn partitions(admin: &Admin, topics: &[String]) -> Result<Vec<TopicPartition>> {
    let mut partitions = BTreeSet::new();
    let mut missing: BTreeSet<&String> = topics.iter().collect();
    let named: Vec<(&String, TopicPartition)> =
        topics.iter().filter_map(|text| Some((text, super::partition(text).ok()?))).collect();
    for (text, partition) in named {
        missing.remove(text);
        partitions.insert(partition);
    }
    if topics.is_empty() || !missing.is_empty() {
        for topic in admin.list_topics().await.context("listing topics")? {
            if missing.remove(&topic.name) || (topics.is_empty() && !topic.internal) {
                partitions.extend((0..).take(topic.partitions).map(|number| TopicPartition::new(&*topic.name, number)));
            }
        }
    }
    match missing.first() {
        Some(topic) => {
            let unknown = milena_client::Error::from(milena_protocol::ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
            Err(anyhow::Error::from(unknown).context(format!("topic {topic}")))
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
    let mut ends = listed(admin, &available, OffsetSpec::Latest).await.into_iter();
    let mut table = Table::new(["topic", "partition", "start", "end", "offsets"]).with_hidden_columns(&["records"]);
    let mut results = ItemResults::new("listed");
    for (partition, start) in starts {
        let mut end = || ends.next().expect("each available partition has a result, in order").1;
        match start.and_then(|start| Ok((start.offset, end()?.offset))) {
            Err(error) => results.add(output, &format!("partition {partition}"), Err(error)),
            Ok((start, end)) => {
                // An upper bound on the record count: transaction markers use offsets, and compaction leaves gaps.
                let offsets = start.zip(end).map(|(start, end)| end - start);
                table.row([
                    json!(&*partition.topic),
                    json!(partition.partition),
                    json!(start),
                    json!(end),
                    json!(offsets),
                    json!(offsets),
                ]);
            }
        }
    }
    output.table(&table);
    Ok(results.code())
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
