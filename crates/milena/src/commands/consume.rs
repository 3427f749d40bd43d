//! `milena consume`.

mod end_offsets;
mod print;

use std::io::ErrorKind;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result};
use milena_client::admin::OffsetSpec;
use milena_client::{Client, Consumer, Error, SeekTo, TopicPartition};
use milena_inspect::time;

use crate::connect::{self, run_client};
use crate::failure::usage;
use crate::output::{Format, print_error};
use crate::record_writer::{RecordWriter, WriteOutcome};
use crate::signal::Signal;
pub use end_offsets::EndOffsets;
use print::Printer;

const EXAMPLES: &str = "\
Examples:
  milena consume orders                             new records as they arrive
  milena consume orders --from beginning -e         all existing records
  milena consume orders --from PT15M                from 15 minutes ago
  milena consume orders:0 --from 1000 -c 10         ten records from an offset
  milena consume orders -n 5 -e                     the last five offsets of each partition
  milena consume orders -g billing                  as a member of a consumer group
  milena consume orders -J | jq .value              JSON objects, which `milena produce --format json` reads
  milena consume orders -f '%t[%p]@%o %k = %s\\n'

In the format, %t is the topic, %p the partition, %o the offset, %T the time in milliseconds, %k the key, %s the value, %h the
headers, %K and %S the lengths of key and value (-1 for null), %R the value's length in 4 bytes, %% a percent sign; \\n, \\t, \\0
and \\x1f are escape sequences.";

/// The config for a consumer's start position.
const AUTO_OFFSET_RESET: &str = "auto.offset.reset";
/// Poll timeout between checks of the end offsets.
const POLL_TIMEOUT: Duration = Duration::from_millis(100);
/// Timeout for committing offsets and leaving the group.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Arguments of `milena consume`.
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Arguments {
    #[command(flatten)]
    at: connect::Arguments,
    /// Topics, or topic:partition
    #[arg(required = true, value_name = "TOPIC[:PARTITION]")]
    topics: Vec<String>,
    /// Start position: beginning, end, an offset, a time such as 2026-12-01T10:15:30Z, or a duration ago such as PT15M.
    /// Defaults to auto.offset.reset if set, otherwise to end
    #[arg(long, value_name = "WHERE", conflicts_with = "last")]
    from: Option<String>,
    /// Starts this many offsets before the end of each partition. There may be fewer records, because transaction
    /// markers use offsets and compaction leaves gaps
    #[arg(long, short = 'n', value_name = "COUNT")]
    last: Option<i64>,
    /// Joins this consumer group, resumes from its committed offsets, and commits offsets; not with -e, -n or
    /// topic:partition
    #[arg(long, short, value_name = "GROUP", conflicts_with_all = ["exit", "last"])]
    group: Option<String>,
    /// Exits on reaching the end offsets seen at startup; not with -g (use -c there)
    #[arg(long, short)]
    exit: bool,
    /// Exits after this many records
    #[arg(long, short, value_name = "COUNT")]
    count: Option<u64>,
    /// Output format of each record
    #[arg(long, short, value_name = "FORMAT", default_value = "%s\\n", conflicts_with = "json")]
    format: String,
    /// Prints one JSON object per record and line, like -o json; -o yaml is not supported
    #[arg(long, short = 'J')]
    json: bool,
    /// Skips records of open or aborted transactions, which are printed by default
    #[arg(long)]
    committed: bool,
    /// A Kafka consumer config; can be repeated
    #[arg(long, short = 'X', value_name = "NAME=VALUE")]
    property: Vec<String>,
}

/// The start position.
enum StartPosition {
    Seek(SeekTo),
    /// This many offsets before the end.
    Last(i64),
}

/// Reads records.
pub fn run(arguments: &Arguments) -> Result<ExitCode> {
    let mut properties = super::assignments(&arguments.property)?;
    let reset = properties.iter().find(|(key, _)| key == AUTO_OFFSET_RESET).map(|(_, value)| value.clone());
    if arguments.from.is_some() && reset.is_some() {
        return Err(usage!("--from and {AUTO_OFFSET_RESET}: both set the start position; use only one"));
    }
    let reset = match reset {
        None if arguments.from.is_none() => {
            arguments.at.connection(properties.clone())?.property(AUTO_OFFSET_RESET).map(str::to_owned)
        }
        given => given,
    };
    let from = arguments.from(reset.as_deref())?;
    if arguments.committed {
        properties.push(("isolation.level".to_owned(), "read_committed".to_owned()));
    }
    if let Some(group) = &arguments.group {
        let position = match from {
            _ if reset.is_some() => None,
            StartPosition::Seek(SeekTo::Beginning) => Some("earliest"),
            StartPosition::Seek(SeekTo::End) => Some("latest"),
            _ => {
                return Err(usage!(
                    "--group: --from must be beginning or end, and applies only without committed offsets; use \
                     `milena group reset` for other positions"
                ));
            }
        };
        properties.extend(position.map(|position| (AUTO_OFFSET_RESET.to_owned(), position.to_owned())));
        properties.push(("group.id".to_owned(), group.clone()));
    }
    let printer = match arguments.at.format() {
        Format::Yaml => {
            return Err(usage!(
                "-o yaml: not supported; use -f for a format string, or -o json for one object per line"
            ));
        }
        Format::Table if !arguments.json => Printer::new(&arguments.format)?,
        _ => Printer::json(),
    };
    let connection = arguments.at.connection(properties.clone())?;
    run_client(&connection, async |client| {
        // Consuming must not recreate a deleted topic.
        let consumer = client.consumer().set("allow.auto.create.topics", "false")?;
        let consumer = consumer.properties(connection.properties())?;
        let mut known = client.consumer();
        super::check_known(&connection, &properties, "a consumer", |key, value| known.property(key, value))?;
        let mut consumer = consumer.build()?;
        let mut ends = EndOffsets::default();
        if let Some(group) = &arguments.group {
            // The consumer retries the coordinator lookup forever, so detect a timeout here. It reports other errors
            // itself.
            if let Err(error @ Error::Timeout { .. }) = client.admin().committed_offsets(group).await {
                return Err(error).context(format!("the coordinator of group {group}"));
            }
            consumer.subscribe(&arguments.topics)?;
        } else {
            let partitions = partitions(client, &arguments.topics).await?;
            ends = EndOffsets::fetch(&mut consumer, &partitions).await?;
            consumer.assign(partitions);
            seek_to_start(client, &mut consumer, &from, &ends).await?;
        }
        let mut consume_loop = ConsumeLoop { consumer, printer, ends, exit: arguments.exit, count: arguments.count };
        let outcome = tokio::select! {
            outcome = consume_loop.read() => outcome,
            _ = Signal::shutdown_requested() => Ok(()),
        };
        let closed = consume_loop.consumer.close(CLOSE_TIMEOUT).await;
        outcome?;
        Ok(closed.map(|()| ExitCode::SUCCESS)?)
    })
}

impl Arguments {
    /// The start position if no offset is committed. `reset` is the value of `auto.offset.reset`.
    fn from(&self, reset: Option<&str>) -> Result<StartPosition> {
        if let Some(last) = self.last {
            return if last < 0 {
                Err(usage!("--last {last}: must not be negative"))
            } else {
                Ok(StartPosition::Last(last))
            };
        }
        let from_config = || match reset {
            Some("earliest") => "beginning",
            Some(text) => text.strip_prefix("by_duration:").unwrap_or("end"),
            None => "end",
        };
        Ok(StartPosition::Seek(match self.from.as_deref().unwrap_or_else(from_config) {
            "beginning" => SeekTo::Beginning,
            "end" => SeekTo::End,
            text if text.starts_with('P') => {
                SeekTo::Time(time::ago(text).map_err(|reason| usage!("--from: {reason}"))?)
            }
            text => match text.parse() {
                Ok(offset) if offset >= 0 => SeekTo::Offset(offset),
                _ => SeekTo::Time(time::datetime(text).map_err(|_| {
                    usage!(
                        "--from {text}: expected beginning, end, an offset, a time such as 2026-12-01T10:15:30Z, or a \
                         duration such as PT15M"
                    )
                })?),
            },
        }))
    }
}

/// Expands topics and `topic:partition` arguments to partitions, without duplicates.
pub(super) async fn partitions(client: &Client, topics: &[String]) -> Result<Vec<TopicPartition>> {
    let mut partitions = Vec::new();
    for text in topics {
        let one = super::partition(text).ok();
        let name = one.as_ref().map_or(text.as_str(), |partition| &*partition.topic);
        let topic = super::find_topic(client, name, false).await.with_context(|| format!("topic {name}"))?;
        match one {
            Some(one) => {
                super::check_partition(&topic, one.partition)?;
                partitions.push(one);
            }
            None => partitions.extend(topic.partitions.iter().map(|each| TopicPartition::new(name, each.index))),
        }
    }
    partitions.sort();
    partitions.dedup();
    Ok(partitions)
}

/// Seeks to the start position.
async fn seek_to_start(
    client: &Client,
    consumer: &mut Consumer,
    from: &StartPosition,
    ends: &EndOffsets,
) -> Result<()> {
    let partitions = ends.partitions();
    match from {
        StartPosition::Seek(SeekTo::Offset(requested)) => {
            // With `read_committed`, `ends` holds last stable offsets, and valid offsets exist beyond them.
            let latest = partitions.iter().map(|partition| (partition.clone(), OffsetSpec::Latest)).collect();
            let latest = client.admin().list_offsets(latest).await;
            for ((partition, start), (_, end)) in consumer.beginning_offsets(&partitions).await.into_iter().zip(latest)
            {
                let start = start.with_context(|| format!("partition {partition}"))?;
                let end = end.with_context(|| format!("partition {partition}"))?.offset;
                let offset = end.unwrap_or(i64::MAX).min(*requested).max(start);
                if offset != *requested {
                    let edge = if offset > *requested { "start" } else { "end" };
                    print_error(&format!(
                        "milena: partition {partition} has no offset {requested}; reading from its {edge}, {offset}\n"
                    ));
                }
                consumer.seek(&partition, SeekTo::Offset(offset))?;
            }
        }
        StartPosition::Seek(position) => {
            partitions.iter().try_for_each(|partition| consumer.seek(partition, *position))?
        }
        StartPosition::Last(last) => {
            for (partition, start) in consumer.beginning_offsets(&partitions).await {
                let start = start.with_context(|| format!("partition {partition}"))?;
                let offset = ends.get(&partition).saturating_sub(*last).max(start);
                consumer.seek(&partition, SeekTo::Offset(offset))?;
            }
        }
    }
    Ok(())
}

/// The state of the consume loop.
struct ConsumeLoop {
    consumer: Consumer,
    printer: Printer,
    /// The end offsets for `--exit`.
    ends: EndOffsets,
    exit: bool,
    count: Option<u64>,
}

impl ConsumeLoop {
    /// Prints records until `--count` or `--exit` is satisfied, or standard output is closed.
    async fn read(&mut self) -> Result<()> {
        let mut writer = RecordWriter::default();
        while self.count != Some(0) {
            if self.exit && self.ends.reached(&mut self.consumer).await? {
                break;
            }
            let Some(records) = self.consumer.poll(POLL_TIMEOUT).await? else { continue };
            let limit = self.count.unwrap_or(u64::MAX);
            let printer = &self.printer;
            let printed = writer.print(&mut self.consumer, &records, limit, |record, text| {
                printer.print(&records, record, text);
                Ok::<_, Error>(())
            });
            match printed? {
                WriteOutcome::Records(count) => self.count = self.count.map(|left| left.saturating_sub(count)),
                // The reader closed the pipe.
                WriteOutcome::Failed(error) if error.kind() == ErrorKind::BrokenPipe => break,
                WriteOutcome::Failed(error) => return Err(error).context("standard output"),
            }
        }
        Ok(())
    }
}
