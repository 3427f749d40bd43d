//! kafka-replica-verification: fetches the same offsets from all replicas, and compares the batches' offsets and checksums.

mod fetch;
mod partition;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use milena_cli::connect::{Connection, run_client};
use milena_cli::output::{print, print_error};
use milena_cli::signal::Signal;
use milena_client::admin::OffsetSpec;
use milena_client::{Client, TopicPartition, TopicPattern};
use milena_operations::reset::{self, ResetTarget};
use tokio::time::{Instant, sleep_until};

use self::fetch::Fetcher;
use self::partition::{Diverged, Partition};
use crate::jopt_simple::{Flag, Options};
use crate::{JavaException, ToolError, check_servers, end, java, read, require};

const ABOUT: &str = "Compares the replicas of each partition, batch by batch, until it is stopped.";

const FLAGS: &[Flag] = &[
    Flag::value("broker-list", "REQUIRED: The brokers, as host:port."),
    Flag::value("command-config", "A properties file with client configs, such as those for TLS and SASL."),
    Flag::value("fetch-size", "Maximum bytes per partition and fetch. (default: 1048576)"),
    Flag::switch("help", "Print this help."),
    Flag::value("max-wait-ms", "How long a fetch waits for new records. (default: 1000)"),
    Flag::value("report-interval-ms", "Time between two reports of the largest unverified backlog. (default: 30000)"),
    Flag::value("time", "Where to start: a timestamp in ms, -2 for the start or -1 for the end. (default: -1)"),
    Flag::value("topics-include", "A regular expression that selects the topics. (default: .*)"),
    Flag::switch("version", "Print the Kafka version."),
];

/// The shortest round that verifies nothing. While one replica is down, the others respond without waiting.
const MIN_IDLE_ROUND: Duration = Duration::from_millis(100);

/// Runs the tool.
pub(crate) fn run(arguments: &[String]) -> ExitCode {
    end(execute(arguments), FLAGS, |exception| {
        let (message, text) = exception.caught();
        print_error(&format!("{message}\n{text}\n"));
        1
    })
}

fn execute(arguments: &[String]) -> Result<(), ToolError> {
    let options = read(FLAGS, ABOUT, arguments)?;
    require(&options, &["broker-list"])?;
    let servers = options.value("broker-list")?;
    check_servers(servers)?;
    let file = options.value("command-config")?.map(Path::new);
    let connection = Connection::for_tool(("bootstrap.servers", servers.unwrap_or_default()), file)
        .map_err(|error| java::config(&error))?;
    run_client(&connection, async |client| {
        tokio::select! {
            result = verify(client, &options) => result,
            signal = Signal::shutdown_requested() => Err(ToolError::Stopped(signal)),
        }
    })
}

/// Returns only with an error.
async fn verify(client: &Client, options: &Options) -> Result<(), ToolError> {
    let mut partitions = select(client, options).await?;
    let interval = options.number::<i64>("report-interval-ms")?.unwrap_or(30_000);
    let interval = Duration::from_millis(interval.try_into().unwrap_or(0));
    let fetcher = Fetcher {
        client,
        partition_max_bytes: options.number("fetch-size")?.unwrap_or(1 << 20),
        max_wait_ms: options.number("max-wait-ms")?.unwrap_or(1000),
    };
    log("verification process is started");
    let mut reported = Instant::now();
    let mut warned = BTreeSet::new();
    loop {
        let started = Instant::now();
        let round = fetcher.fetch(&partitions).await;
        round.warnings.difference(&warned).for_each(|warning| print_error(&format!("WARN {warning}\n")));
        warned = round.warnings;
        let mut is_idle = true;
        for partition in &mut partitions {
            let before = partition.offset;
            partition.verify(&round.fetched, log).map_err(|Diverged| ToolError::Failed(String::new()))?;
            is_idle &= partition.offset == before;
        }
        if reported.elapsed() > interval {
            log(&max_lag(&partitions));
            reported = Instant::now();
        }
        if is_idle {
            sleep_until(started + fetcher.max_wait().max(MIN_IDLE_ROUND)).await;
        }
        // A broker fills its response in the order of the request, and only the first batch may exceed the fetch size.
        partitions.rotate_left(1);
    }
}

/// The partitions of `--topics-include`, at the offsets of `--time`. There is at least one.
async fn select(client: &Client, options: &Options) -> Result<Vec<Partition>, ToolError> {
    let pattern = options.value("topics-include")?.unwrap_or(".*");
    TopicPattern::new(pattern)
        .map_err(|_| JavaException::new(java::RUNTIME, format!("{pattern} is an invalid regex")))?;
    let filter = java::topic_filter(pattern)?;
    let mut partitions = Vec::new();
    for topic in client.all_topics().await?.topics().filter(|topic| filter.is_match(&topic.name)) {
        for known in &topic.partitions {
            partitions.push(Partition::new(TopicPartition::new(topic.name.clone(), known.index), &known.replicas));
        }
    }
    let Some(Partition { name: first, .. }) = partitions.first() else {
        let message = "ERROR No topics found. [topics-include] if specified, is either filtering out all topics or there \
                       is no topic.";
        return Err(ToolError::Failed(message.to_owned()));
    };
    let target = match options.number::<i64>("time")?.unwrap_or(-1) {
        -1 => ResetTarget::Listed(OffsetSpec::Latest),
        -2 => ResetTarget::Listed(OffsetSpec::Earliest),
        time @ 0.. => ResetTarget::Timestamp(time),
        time => {
            let message =
                format!("The target time for partition {first} is {time}. The target time cannot be negative.");
            return Err(JavaException::argument(message).into());
        }
    };
    let names = partitions.iter().map(|partition| partition.name.clone()).collect();
    let start = reset::plan(&client.admin(), &BTreeMap::new(), names, &target).await?;
    for partition in &mut partitions {
        partition.offset = start.offsets.get(&partition.name).copied().unwrap_or(0);
    }
    Ok(partitions)
}

fn max_lag(partitions: &[Partition]) -> String {
    let lags =
        partitions.iter().filter_map(|partition| Some((partition.lag?, Reverse(&partition.name), partition.offset)));
    let largest = match lags.max() {
        Some((lag, Reverse(name), offset)) => format!("{lag} for partition {name} at offset {offset}"),
        None => "-1 for partition null at offset -1".to_owned(),
    };
    format!("max lag is {largest} among {} partitions", partitions.len())
}

fn log(line: &str) {
    print(&format!("{}: {line}\n", jiff::Zoned::now().strftime("%Y-%m-%d %H:%M:%S,%3f")));
}
