//! `milena consume`.

mod decode;
mod end_offsets;
pub mod filter;
mod print;
mod schema_hint;
mod share;
mod sink;
mod stop;

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result};
use milena_client::admin::{CommittedOffset, Outcomes};
use milena_client::{Client, Consumer, Error, SeekTo, TopicPartition};
use milena_operations::position::{self, Clamped, Position};
use milena_operations::{abbreviate, groups};
use milena_protocol::ErrorCode;

use crate::client_settings::{self, AUTO_COMMIT, GROUP_ID};
use crate::connect::{self, Connection, Properties, run_client};
use crate::failure::rights::quoted;
use crate::failure::{names, usage};
use crate::output::{Format, print_error, warn};
use crate::signal::Signal;
use crate::{patterns, schemas};
use decode::Decoders;
pub(crate) use end_offsets::EndOffsets;
use print::Printer;
use schema_hint::SchemaHint;
use sink::Sink;
use stop::Stop;

const EXAMPLES: &str = "\
Examples:
  milena consume orders                             new records as they arrive
  milena consume orders --from beginning -e         all existing records
  milena consume orders --from 1h --until 15m       from an hour ago until 15 minutes ago
  milena consume 'orders-*'                         all topics that match
  milena consume orders:0 --from 1000 -c 10         ten records from an offset
  milena consume orders -n 5 -e                     the last five offsets of each partition
  milena consume orders -g billing                  as a member of a consumer group
  milena consume orders -g workers --share          as a member of a share group
  milena consume orders --key ada -H source=shop    records that contain these texts
  milena consume orders --field 'total>100'         by a field of a JSON value
  milena consume counts --value-type int64          binary numbers
  milena consume orders --schema-registry URL       Avro, Protobuf and JSON Schema values as JSON
  milena consume orders -J | jq .value              JSON objects, which `milena produce --format json` reads
  milena consume orders -f '%t[%p]@%o %k = %s\\n'

In the format, %t is the topic, %p the partition, %o the offset, %T the time in milliseconds, %k the key, %s the value, %h the
headers, %K and %S the lengths of key and value (-1 for null), %R the value's length in 4 bytes, %% a percent sign; \\n, \\t, \\0
and \\x1f are escape sequences. %{k:hex}, %{s:hex} and %{h:hex} print bytes in hex, and %{T:utc} and %{T:local} a readable time.";

/// The config for a consumer's start position.
const AUTO_OFFSET_RESET: &str = "auto.offset.reset";
const ISOLATION_LEVEL: &str = "isolation.level";
const READ_COMMITTED: &str = "read_committed";
const READ_UNCOMMITTED: &str = "read_uncommitted";
/// Poll timeout between checks of the end offsets.
const POLL_TIMEOUT: Duration = Duration::from_millis(100);
/// Timeout for lookups that the command can do without.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for committing offsets and leaving the group.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Arguments of `milena consume`.
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Arguments {
    #[command(flatten)]
    at: connect::Arguments,
    /// Topics, patterns such as 'orders-*' or '^(orders|returns)', or topic:partition
    #[arg(required = true, value_name = "TOPIC[:PARTITION]")]
    topics: Vec<String>,
    /// Start position: earliest (beginning), latest (end), an offset, a date or time such as 2026-12-01T10:15:30Z, a
    /// duration ago such as 15m, or @ and epoch milliseconds. Defaults to auto.offset.reset if set, otherwise to latest
    #[arg(long, value_name = "WHERE", conflicts_with = "last")]
    from: Option<String>,
    /// Exits before this position, which has the forms of --from. A future position is waited for, except with -e
    #[arg(long, value_name = "WHERE")]
    until: Option<String>,
    /// Starts this many offsets before the end of each partition. There may be fewer records, because transaction
    /// markers use offsets and compaction leaves gaps
    #[arg(long, short = 'n', value_name = "COUNT")]
    last: Option<i64>,
    /// Joins this consumer group, resumes from its committed offsets, and commits offsets; not with -n or
    /// topic:partition
    #[arg(long, short, value_name = "GROUP", conflicts_with = "last")]
    group: Option<String>,
    /// Joins -g as a share group, and accepts each record that is printed
    #[arg(long, requires = "group", conflicts_with_all = ["exit", "until", "last"])]
    share: bool,
    /// Exits on reaching the end offsets seen at startup; in a group, those of its own partitions. It waits up to 60 s
    /// for the transactions that are open before them
    #[arg(long, short)]
    exit: bool,
    /// Exits after printing this many records
    #[arg(long, short, value_name = "COUNT")]
    count: Option<u64>,
    /// Output format of each record
    #[arg(long, short, value_name = "FORMAT", default_value = "%s\\n", conflicts_with = "json")]
    format: String,
    /// Prints one JSON object per record and line, like -o json; -o yaml is not supported
    #[arg(long, short = 'J')]
    json: bool,
    /// Skips records of aborted transactions, and waits for open ones. This is the default
    #[arg(long)]
    committed: bool,
    /// Also prints records of open and aborted transactions
    #[arg(long, conflicts_with = "committed")]
    uncommitted: bool,
    /// A Kafka consumer config; can be repeated
    #[arg(long, short = 'X', value_name = "NAME=VALUE")]
    property: Vec<String>,
    #[command(flatten)]
    filter: filter::Arguments,
    #[command(flatten)]
    binary: decode::Arguments,
    #[command(flatten)]
    schemas: schemas::Arguments,
    /// Shows Avro's dates, times and UUIDs as text, which `produce` accepts too
    #[arg(long, help_heading = schemas::HEADING)]
    readable: bool,
}

/// The start position.
enum StartPosition {
    Seek(SeekTo),
    /// This many offsets before the end.
    Last(i64),
}

/// Reads records.
pub fn run(arguments: &Arguments) -> Result<ExitCode> {
    if let Some(group) = arguments.group.as_ref().filter(|_| arguments.share) {
        return share::run(arguments, group);
    }
    let (from, properties) = arguments.start()?;
    let until = arguments.until.as_deref().map(str::parse).transpose().map_err(|reason| usage!("--until {reason}"))?;
    let connection = arguments.at.connection(properties.clone())?;
    let mut sink = arguments.sink(&connection)?;
    run_client(&connection, async |client| {
        // Consuming must not recreate a deleted topic.
        let consumer = client.consumer().set("allow.auto.create.topics", "false")?;
        let consumer = consumer.properties(connection.properties())?;
        let mut known = client.consumer();
        super::check_known(&connection, &properties, "a consumer", |key, value| known.property(key, value))?;
        let mut consumer = consumer.build()?;
        let is_committed = is_committed(&connection);
        let has_reset = connection.property(AUTO_OFFSET_RESET).is_some();
        // `--from latest` needs no hint.
        let at_end = arguments.from.is_none() && matches!(from, StartPosition::Seek(SeekTo::End));
        let ends = if let Some(group) = &arguments.group {
            // The consumer retries the coordinator lookup forever, so detect a timeout here. It reports other errors
            // itself.
            match client.admin().committed_offsets(group).await {
                Err(error @ Error::Timeout { .. }) => {
                    return Err(error).context(format!("the coordinator of group {group}"));
                }
                Ok(offsets) if offsets.is_empty() => {
                    names::warn_of_mistyped_group(group);
                    if at_end {
                        sink.start_at_end(&format!("`milena group reset {} --to earliest --execute`", quoted(group)));
                    }
                }
                Ok(offsets) => warn_of_resets(client, group, &arguments.topics, offsets, has_reset).await?,
                Err(_) => {}
            }
            join(client, &mut consumer, arguments).await?
        } else {
            let ends = assign(client, &mut consumer, arguments, &from, is_committed).await?;
            if at_end {
                sink.start_at_end("--from beginning");
            }
            ends
        };
        let stop = arguments
            .has_end()
            .then(|| Stop::new(client.admin(), arguments, until, &ends, is_committed))
            .transpose()?;
        let outcome = tokio::select! {
            outcome = read(&mut consumer, &mut sink, stop) => outcome,
            _ = Signal::shutdown_requested() => Ok(()),
        };
        let closed = consumer.close(CLOSE_TIMEOUT).await;
        match (outcome.and(closed.map_err(Into::into)), &arguments.group) {
            (Err(error), Some(group)) => Err(explain(client, group, false, error).await),
            (outcome, _) => outcome,
        }
    })?;
    sink.finish()
}

/// Whether a consumer of this connection reads only committed records.
pub(super) fn is_committed(connection: &Connection) -> bool {
    connection.property(ISOLATION_LEVEL).is_none_or(|level| level.trim().eq_ignore_ascii_case(READ_COMMITTED))
}

/// Warns of committed offsets outside the log, which the consumer replaces silently.
async fn warn_of_resets(
    client: &Client,
    group: &str,
    topics: &[String],
    offsets: Vec<(TopicPartition, CommittedOffset)>,
    has_reset: bool,
) -> Result<()> {
    let subscription = patterns::regex(topics)?;
    let subscribed = offsets.into_iter().filter(|(at, _)| subscription.is_match(&at.topic));
    let committed = subscribed.map(|(at, it)| (at, it.offset)).collect();

    // A silent leader must not hold up the other partitions for long.
    for problem in groups::check_offsets(&client.admin().within(CHECK_TIMEOUT), committed).await {
        let position = if has_reset { "--from or auto.offset.reset" } else { "the first record" };
        warn(&format!("group {group} has {problem}; it continues at {position}"));
    }
    Ok(())
}

/// Names the group in an error that concerns it, and suggests the flag that its type needs.
async fn explain(client: &Client, group: &str, is_share: bool, error: anyhow::Error) -> anyhow::Error {
    let code = error.downcast_ref().and_then(Error::code);
    if matches!(code, Some(ErrorCode::INCONSISTENT_GROUP_PROTOCOL | ErrorCode::GROUP_ID_NOT_FOUND))
        && let Ok(described) = groups::describe(&client.admin(), group).await
        && is_share != (described.kind == groups::SHARE)
    {
        let remedy = if is_share { "leave out" } else { "add" };
        return error.context(format!("group {group} is a {} group, so {remedy} --share", described.kind));
    }
    if is_share || code == Some(ErrorCode::GROUP_AUTHORIZATION_FAILED) {
        return error.context(format!("group {group}"));
    }
    error
}

impl Arguments {
    fn has_end(&self) -> bool {
        self.exit || self.until.is_some()
    }

    fn sink(&self, connection: &Connection) -> Result<Sink> {
        let printer = match self.at.format() {
            Format::Yaml => {
                return Err(usage!(
                    "-o yaml: not supported; use -f for a format string, or -o json for one object per line"
                ));
            }
            Format::Table if !self.json => Printer::new(&self.format)?,
            _ => Printer::json(),
        };
        let filter = self.filter.parse()?;
        if self.share && !filter.is_empty() {
            return Err(usage!("--share: a filter would take the other records from the group; search without -g"));
        }
        let decoders = Decoders { binary: self.binary, schemas: self.schemas.decoders(connection, self.readable)? };
        let schema_hint = SchemaHint::new(connection, decoders.undecoded_parts());
        Ok(Sink::new(printer, decoders, schema_hint, filter, self.count))
    }

    /// The start position, and the consumer configs that the flags set.
    fn start(&self) -> Result<(StartPosition, Properties)> {
        let mut properties = client_settings::normalize(super::assignments(&self.property)?)?;
        let reset = properties.iter().find(|(key, _)| key == AUTO_OFFSET_RESET).map(|(_, value)| value.clone());
        if self.from.is_some() && reset.is_some() {
            return Err(usage!("--from and {AUTO_OFFSET_RESET}: both set the start position; use only one"));
        }
        let reset = match reset {
            None if self.from.is_none() => {
                self.at.connection(properties.clone())?.property(AUTO_OFFSET_RESET).map(str::to_owned)
            }
            given => given,
        };
        let from = self.from(reset.as_deref())?;
        if self.committed || self.uncommitted {
            let level = if self.committed { READ_COMMITTED } else { READ_UNCOMMITTED };
            properties.push((ISOLATION_LEVEL.to_owned(), level.to_owned()));
        }
        if let Some(group) = &self.group {
            let position = match from {
                _ if self.from.is_none() => None,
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
            properties.push((GROUP_ID.to_owned(), group.clone()));
        } else if let Some(group) = client_settings::last(&properties, GROUP_ID)
            && client_settings::last(&properties, AUTO_COMMIT).is_none()
            && !matches!(from, StartPosition::Seek(SeekTo::Beginning))
        {
            let skipped = "the records before the start position; -g resumes from its offsets";
            if self.from.is_some() || self.last.is_some() {
                warn(&format!("group {group} skips {skipped}"));
            } else {
                warn(&format!("nothing is committed for group {group}, which would skip {skipped}"));
                properties.push((AUTO_COMMIT.to_owned(), "false".to_owned()));
            }
        }
        Ok((from, properties))
    }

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
        let position = self.from.as_deref().unwrap_or_else(from_config).parse();
        Ok(StartPosition::Seek(match position.map_err(|reason| usage!("--from {reason}"))? {
            Position::Earliest => SeekTo::Beginning,
            Position::Latest => SeekTo::End,
            Position::Offset(offset) => SeekTo::Offset(offset),
            Position::Time(time) => SeekTo::Time(time),
        }))
    }
}

/// Joins the group, and returns the end offsets if the range needs them.
async fn join(client: &Client, consumer: &mut Consumer, arguments: &Arguments) -> Result<EndOffsets> {
    if arguments.has_end() {
        let topics = patterns::expand(&client.admin(), &arguments.topics).await?;
        let ends = EndOffsets::high_watermarks(&client.admin(), &partitions(client, &topics).await?).await?;
        consumer.subscribe(topics)?;
        return Ok(ends);
    }
    warn_of_missing_topics(client, &arguments.topics).await;
    match arguments.topics.iter().any(|text| patterns::is_pattern(text)) {
        true => consumer.subscribe_pattern(patterns::regex(&arguments.topics)?.as_str())?,
        false => consumer.subscribe(&arguments.topics)?,
    }
    Ok(EndOffsets::default())
}

/// A member of a group waits silently for a topic that does not exist.
async fn warn_of_missing_topics(client: &Client, topics: &[String]) {
    for name in topics.iter().filter(|text| !patterns::is_pattern(text)) {
        let Ok(found) = tokio::time::timeout(CHECK_TIMEOUT, client.topic(name, false)).await else { return };
        if found.is_err_and(|error| error.code() == Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)) {
            let advice = names::did_you_mean(name, names::listed_topics().iter().map(String::as_str));
            warn(&format!("waiting for topic {name}, which does not exist{advice}"));
        }
    }
}

/// Assigns the partitions at their start position, and returns their end offsets if the range needs them.
async fn assign(
    client: &Client,
    consumer: &mut Consumer,
    arguments: &Arguments,
    from: &StartPosition,
    is_committed: bool,
) -> Result<EndOffsets> {
    let partitions = partitions(client, &arguments.topics).await?;
    consumer.assign(partitions.clone());

    let mut ends = EndOffsets::default();
    let mut starts = Vec::new();
    if arguments.has_end() || matches!(from, StartPosition::Last(_)) {
        ends = EndOffsets::high_watermarks(&client.admin(), &partitions).await?;
    } else if matches!(from, StartPosition::Seek(SeekTo::End)) {
        // The wait for a silent leader must not move the start of the other partitions.
        let listed = consumer.end_offsets(&online(client, &partitions)).await;
        starts = answered(&partitions, end_offsets::with_served_ends(&client.admin(), listed, is_committed).await)?;
    } else if !matches!(from, StartPosition::Seek(SeekTo::Offset(_))) {
        answered(&partitions, consumer.beginning_offsets(&online(client, &partitions)).await)?;
    }

    seek_to_start(client, consumer, from, &partitions, &ends).await?;
    for (partition, start) in starts {
        consumer.seek(&partition, SeekTo::Offset(start))?;
    }
    Ok(ends)
}

/// Leaves out the partitions that are known to have no leader.
fn online(client: &Client, partitions: &[TopicPartition]) -> Vec<TopicPartition> {
    let known = client.known();
    let is_online =
        |it: &&TopicPartition| known.topic(&it.topic).is_none_or(|topic| topic.leader(it.partition).is_some());
    partitions.iter().filter(is_online).cloned().collect()
}

/// The offsets that leaders have given. Fails if no leader responds, because the consumer would wait silently. A
/// partition that is offline, or whose leader is silent, does not hold up the others.
fn answered(
    partitions: &[TopicPartition],
    offsets: Outcomes<TopicPartition, i64>,
) -> Result<Vec<(TopicPartition, i64)>> {
    let has_leader = offsets.iter().any(|(_, offset)| offset.is_ok());
    let mut waiting = partitions.iter().collect::<BTreeSet<_>>();
    let mut answered = Vec::new();
    for (partition, offset) in offsets {
        if !(has_leader && offset.as_ref().is_err_and(end_offsets::is_unanswered)) {
            let offset = offset.with_context(|| format!("partition {partition}"))?;
            waiting.remove(&partition);
            answered.push((partition, offset));
        }
    }

    if !waiting.is_empty() {
        warn(&format!("waiting for a leader of {}", abbreviate(waiting)));
    }
    Ok(answered)
}

/// Expands topics, patterns and `topic:partition` arguments to partitions, without duplicates.
pub(super) async fn partitions(client: &Client, topics: &[String]) -> Result<Vec<TopicPartition>> {
    let mut partitions = Vec::new();
    for text in &patterns::expand(&client.admin(), topics).await? {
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
    partitions: &[TopicPartition],
    ends: &EndOffsets,
) -> Result<()> {
    match from {
        StartPosition::Seek(SeekTo::Offset(offset)) => seek_to_offset(client, consumer, partitions, *offset).await?,
        StartPosition::Seek(position) => {
            if let SeekTo::Time(ms) = position
                && let Some(warning) = position::start_time_warning(*ms)
            {
                warn(&warning);
            }
            partitions.iter().try_for_each(|partition| consumer.seek(partition, *position))?
        }
        StartPosition::Last(last) => {
            for (partition, start) in consumer.beginning_offsets(partitions).await {
                let start = start.with_context(|| format!("partition {partition}"))?;
                let offset = ends.get(&partition).saturating_sub(*last).max(start);
                consumer.seek(&partition, SeekTo::Offset(offset))?;
            }
        }
    }
    Ok(())
}

/// Seeks to `requested`, or to the nearest offset that a partition has.
async fn seek_to_offset(
    client: &Client,
    consumer: &mut Consumer,
    partitions: &[TopicPartition],
    requested: i64,
) -> Result<()> {
    // With `read_committed`, the consumer's end offsets are last stable offsets, and valid offsets exist beyond them.
    let latest = EndOffsets::high_watermarks(&client.admin(), partitions).await?;

    let mut is_out_of_range = false;
    for (partition, start) in consumer.beginning_offsets(partitions).await {
        let start = start.with_context(|| format!("partition {partition}"))?;
        let clamped = Clamped::new(&partition, requested, start, latest.get(&partition));
        if let Some(clamped) = &clamped {
            print_error(&format!("milena: {clamped}\n"));
            is_out_of_range = true;
        }
        consumer.seek(&partition, SeekTo::Offset(clamped.map_or(requested, |it| it.offset)))?;
    }

    if is_out_of_range && let Some(warning) = position::offset_warning(requested) {
        warn(&warning);
    }
    Ok(())
}

/// Prints records until the sink closes or the range ends.
async fn read(consumer: &mut Consumer, sink: &mut Sink, mut stop: Option<Stop>) -> Result<()> {
    while sink.is_open() {
        if let Some(stop) = &mut stop
            && stop.is_reached(consumer).await?
        {
            break;
        }
        let polled = consumer.poll(POLL_TIMEOUT).await?;
        for (partition, missed) in consumer.take_missed() {
            warn(&format!("{missed} offsets of {partition} were deleted before they were read"));
        }

        let Some(records) = polled else {
            sink.idle();
            if let Some(stop) = &mut stop {
                stop.check_transactions(consumer).await?;
            }
            continue;
        };
        let limit = stop.as_mut().map_or(records.len(), |stop| stop.admit(&records));
        if let Some(unprinted) = records.get(sink.write(&records, limit)) {
            // The group must not commit these records.
            consumer.seek(records.topic_partition(), SeekTo::Offset(unprinted.offset))?;
            consumer.pause([records.topic_partition()])?;
        }
    }
    Ok(())
}
