//! `milena perf produce`.

use std::cell::RefCell;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result};
use milena_client::{Error, Producer, Record};
use tokio::time::Instant;

use super::{PayloadPool, Progress, parse_rate, report, size_parser, throttle};
use crate::connect::{self, run_client};
use crate::deliveries::{Deliveries, Outcome};
use crate::perf::Latencies;
use crate::signal::Signal;

/// Timeout for closing the producer, whose records have all completed by then.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Arguments of `milena perf produce`.
#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// The topic
    topic: String,
    /// Number of records
    #[arg(long, short = 'n', value_name = "COUNT", default_value_t = 1_000_000)]
    records: u64,
    /// Size of each value in bytes
    #[arg(long, short, value_name = "BYTES", default_value_t = 100, value_parser = size_parser())]
    size: usize,
    /// Maximum records per second; unlimited by default
    #[arg(long, short, value_name = "PER SECOND", value_parser = parse_rate)]
    rate: Option<f64>,
    /// Adds keys to the records, cycling through this many distinct keys
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u64).range(1..))]
    keys: Option<u64>,
    /// Compression: none, gzip, snappy, lz4, zstd
    #[arg(long, short = 'z', value_name = "CODEC")]
    compression: Option<String>,
    /// Required acknowledgements: all, 1, 0
    #[arg(long, short, allow_negative_numbers = true)]
    acks: Option<String>,
    /// A Kafka producer config; can be repeated
    #[arg(long, short = 'X', value_name = "NAME=VALUE")]
    property: Vec<String>,
}

/// Runs the producer benchmark.
pub(crate) fn run(at: &connect::Arguments, arguments: &Arguments) -> Result<ExitCode> {
    let properties = super::super::producer_properties(&arguments.property, &arguments.compression, &arguments.acks)?;
    let connection = at.connection(properties.clone())?;
    run_client(&connection, async |client| {
        let mut known = client.producer();
        super::super::check_known(&connection, &properties, "a producer", |key, value| known.property(key, value))?;
        let producer = client.producer().max_block(at.timeout()?).properties(connection.properties())?.build()?;
        // Fetch metadata before the measurement starts.
        producer.partitions(&arguments.topic).await.with_context(|| format!("topic {}", arguments.topic))?;
        let run = Run::new(arguments, &producer);
        let elapsed = run.send_all().await?;
        producer.close(CLOSE_TIMEOUT).await;
        let measurements = run.measurements.into_inner();
        measurements.progress.end();
        let written = measurements.latencies.len();
        if written > 0 || measurements.failed.is_none() {
            report(at.output(), written, measurements.bytes, elapsed, &measurements.latencies);
        }
        match measurements.failed {
            None => Ok(ExitCode::SUCCESS),
            Some((error, count)) => {
                Err(anyhow::Error::from(error).context(format!("{count} records were not written")))
            }
        }
    })
}

/// The measurements.
struct Measurements {
    latencies: Latencies,
    bytes: u64,
    progress: Progress,
    /// The first error and the number of failed records.
    failed: Option<(Error, u64)>,
}

/// The state of one benchmark run.
struct Run<'r> {
    arguments: &'r Arguments,
    producer: &'r Producer,
    measurements: RefCell<Measurements>,
}

impl<'r> Run<'r> {
    fn new(arguments: &'r Arguments, producer: &'r Producer) -> Self {
        let progress = Progress::new(arguments.records, "records");
        let measurements = Measurements { latencies: Latencies::default(), bytes: 0, progress, failed: None };
        Self { arguments, producer, measurements: RefCell::new(measurements) }
    }

    /// Sends all records, or stops early on a signal, and waits for their outcomes. Returns the elapsed time.
    async fn send_all(&self) -> Result<Duration> {
        let start = Instant::now();
        let deliveries = Deliveries::default();
        let mut on_delivery = |sent, outcome| self.on_delivery(sent, outcome);
        let work = async {
            tokio::select! {
                outcome = self.send(&deliveries) => outcome,
                _ = Signal::shutdown_requested() => Ok(()),
            }
        };
        deliveries.during(work, &mut on_delivery).await?;
        deliveries.flush(self.producer, &mut on_delivery).await;
        Ok(start.elapsed())
    }

    async fn send(&self, deliveries: &Deliveries<Instant>) -> Result<(), Error> {
        let Arguments { topic, records, size, rate, keys, .. } = self.arguments;
        let throttle = throttle(*rate);
        let mut payloads = PayloadPool::new(*size);
        for number in 0..*records {
            let mut record = Record::to(topic).value(payloads.next());
            let key = keys.map(|keys| (number % keys).to_be_bytes());
            if let Some(key) = &key {
                record = record.key(key);
            }
            let sent = Instant::now();
            deliveries.add(self.producer.send(&record).await?, sent);
            throttle.wait(number + 1).await;
        }
        Ok(())
    }

    fn on_delivery(&self, sent: Instant, outcome: Outcome) {
        let mut measurements = self.measurements.borrow_mut();
        match outcome {
            Ok(_) => {
                measurements.latencies.add(sent.elapsed());
                measurements.bytes += self.arguments.size as u64;
            }
            Err(error) => measurements.failed.get_or_insert((error, 0)).1 += 1,
        }
        measurements.progress.add(1);
    }
}
