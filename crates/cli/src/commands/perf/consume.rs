//! `milena perf consume`.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result};
use milena_client::{Consumer, SeekTo};
use tokio::time::Instant;

use super::super::consume::{EndOffsets, is_committed, partitions};
use super::{Progress, report};
use crate::connect::{self, run_client};
use crate::perf::Latencies;
use crate::signal::Signal;

/// Poll timeout between checks of the end offsets.
const POLL_TIMEOUT: Duration = Duration::from_millis(100);
/// Timeout for closing the consumer.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Arguments of `milena perf consume`.
#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Topics, or topic:partition
    #[arg(required = true, value_name = "TOPIC[:PARTITION]")]
    topics: Vec<String>,
    /// Maximum number of records; defaults to all existing records
    #[arg(long, short = 'n', value_name = "COUNT")]
    records: Option<u64>,
    /// Skips records of open or aborted transactions
    #[arg(long)]
    committed: bool,
    /// A Kafka consumer config; can be repeated
    #[arg(long, short = 'X', value_name = "NAME=VALUE")]
    property: Vec<String>,
}

/// The measurements.
struct Measurements {
    records: u64,
    bytes: u64,
    waits: Latencies,
    progress: Progress,
}

/// Runs the consumer benchmark.
pub(crate) fn run(at: &connect::Arguments, arguments: &Arguments) -> Result<ExitCode> {
    let mut properties = super::super::assignments(&arguments.property)?;
    // Like Kafka's tool, it measures all records unless it is told otherwise.
    properties.insert(0, ("isolation.level".to_owned(), "read_uncommitted".to_owned()));
    if arguments.committed {
        properties.push(("isolation.level".to_owned(), "read_committed".to_owned()));
    }
    let connection = at.connection(properties.clone())?;
    run_client(&connection, async |client| {
        let mut known = client.consumer();
        super::super::check_known(&connection, &properties, "a consumer", |key, value| known.property(key, value))?;
        let mut consumer =
            client.consumer().set("allow.auto.create.topics", "false")?.properties(connection.properties())?.build()?;
        let partitions = partitions(client, &arguments.topics).await?;
        let mut ends =
            EndOffsets::fetch(&client.admin(), &mut consumer, &partitions, is_committed(&connection)).await?;
        let mut available = 0;
        for (partition, start) in consumer.beginning_offsets(&partitions).await {
            let start = start.with_context(|| format!("partition {partition}"))?;
            available += u64::try_from(ends.get(&partition).saturating_sub(start)).unwrap_or(0);
        }
        consumer.assign(partitions.iter().cloned());
        partitions.iter().try_for_each(|partition| consumer.seek(partition, SeekTo::Beginning))?;
        let limit = arguments.records.unwrap_or(u64::MAX);
        let progress = Progress::new(available.min(limit), "records");
        let mut measurements = Measurements { records: 0, bytes: 0, waits: Latencies::default(), progress };
        let start = Instant::now();
        let outcome = tokio::select! {
            outcome = measure(&mut consumer, &mut ends, limit, &mut measurements) => outcome,
            _ = Signal::shutdown_requested() => Ok(()),
        };
        let elapsed = start.elapsed();
        measurements.progress.end();
        if measurements.records > 0 || outcome.is_ok() {
            report(at.output(), measurements.records, measurements.bytes, elapsed, &measurements.waits);
        }
        let closed = consumer.close(CLOSE_TIMEOUT).await;
        outcome?;
        Ok(closed.map(|()| ExitCode::SUCCESS)?)
    })
}

async fn measure(
    consumer: &mut Consumer,
    ends: &mut EndOffsets,
    limit: u64,
    measurements: &mut Measurements,
) -> Result<()> {
    let mut since = Instant::now();
    while measurements.records < limit && !ends.reached(consumer).await? {
        let Some(records) = consumer.poll(POLL_TIMEOUT).await? else { continue };
        measurements.waits.add(since.elapsed());
        let length = |bytes: Option<&[u8]>| bytes.map_or(0, |bytes| bytes.len() as u64);
        let count = (records.len() as u64).min(limit - measurements.records);
        let counted = records.iter().take(count as usize);
        measurements.bytes += counted.map(|record| length(record.key) + length(record.value)).sum::<u64>();
        measurements.records += count;
        measurements.progress.add(count);
        since = Instant::now();
    }
    Ok(())
}
