//! `milena perf e2e`.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use milena_client::Record;
use tokio::time::Instant;

use super::{PayloadPool, Progress, parse_rate, report, size_parser, throttle};
use crate::connect::{self, run_client};
use crate::perf::{Latencies, RoundTrips, Throttle};
use crate::signal::Signal;

/// Timeout for closing the producer and the consumer.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Arguments of `milena perf e2e`.
#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// The topic
    topic: String,
    /// Number of records
    #[arg(long, short = 'n', value_name = "COUNT", default_value_t = 10_000)]
    records: u64,
    /// Size of each value in bytes
    #[arg(long, short, value_name = "BYTES", default_value_t = 100, value_parser = size_parser())]
    size: usize,
    /// Maximum records per second; by default each record is sent as soon as the previous one is received
    #[arg(long, short, value_name = "PER SECOND", value_parser = parse_rate)]
    rate: Option<f64>,
    /// Required acknowledgements: all, 1, 0
    #[arg(long, short, allow_negative_numbers = true)]
    acks: Option<String>,
    /// A Kafka producer or consumer config; can be repeated
    #[arg(long, short = 'X', value_name = "NAME=VALUE")]
    property: Vec<String>,
}

/// The measurements.
struct Measurements {
    latencies: Latencies,
    progress: Progress,
}

/// Runs the end-to-end latency benchmark.
pub(crate) fn run(at: &connect::Arguments, arguments: &Arguments) -> Result<ExitCode> {
    let (throttle, timeout) = (throttle(arguments.rate), at.timeout()?);
    let mut properties = vec![("linger.ms".to_owned(), "0".to_owned())];
    properties.extend(super::super::producer_properties(&arguments.property, &None, &arguments.acks)?);
    let connection = at.connection(properties.clone())?;
    run_client(&connection, async |client| {
        let (mut producer_configs, mut consumer_configs) = (client.producer(), client.consumer());
        super::super::check_known(&connection, &properties, "a producer or a consumer", |key, value| {
            Ok(producer_configs.property(key, value)? || consumer_configs.property(key, value)?)
        })?;
        let producer = client.producer().max_block(timeout).properties(connection.properties())?.build()?;
        let consumer =
            client.consumer().set("allow.auto.create.topics", "false")?.properties(connection.properties())?.build()?;
        let trips = RoundTrips::begin(client, producer, consumer, &arguments.topic).await;
        let mut trips = trips.with_context(|| format!("topic {}", arguments.topic))?;
        let mut measurements =
            Measurements { latencies: Latencies::default(), progress: Progress::new(arguments.records, "records") };
        let start = Instant::now();
        let outcome = tokio::select! {
            outcome = measure(arguments, throttle, timeout, &mut trips, &mut measurements) => outcome,
            _ = Signal::shutdown_requested() => Ok(()),
        };
        let elapsed = start.elapsed();
        trips.close(CLOSE_TIMEOUT).await;
        measurements.progress.end();
        let received = measurements.latencies.len();
        if received > 0 || outcome.is_ok() {
            report(at.output(), received, received * arguments.size as u64, elapsed, &measurements.latencies);
        }
        outcome.map(|()| ExitCode::SUCCESS)
    })
}

async fn measure(
    arguments: &Arguments,
    throttle: Throttle,
    timeout: Duration,
    trips: &mut RoundTrips,
    measurements: &mut Measurements,
) -> Result<()> {
    let mut payloads = PayloadPool::new(arguments.size);
    for number in 0..arguments.records {
        // Each record has a unique key, so that no other record is mistaken for it.
        let (key, value) = (number.to_be_bytes(), payloads.next());
        let record = Record::to(&arguments.topic).key(&key).value(value);
        let sent = trips.send(&record, timeout, |records| {
            records.iter().any(|record| record.key == Some(&key) && record.value == Some(value))
        });
        let (latency, records) = sent.await?;
        if records.is_none() {
            bail!("a record was not consumed within {timeout:?}");
        }
        measurements.latencies.add(latency);
        measurements.progress.add(1);
        throttle.wait(number + 1).await;
    }
    Ok(())
}
