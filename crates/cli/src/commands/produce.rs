//! `milena produce`.

mod failures;
mod job;

use std::cell::Cell;
use std::convert::Infallible;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result};
use milena_client::{Admin, Error, Producer, ProducerBuilder};
use milena_operations::mirror;
use milena_protocol::ErrorCode;
use regex_lite::Regex;

use crate::advertised::{self, Cause};
use crate::client_settings::TRANSACTIONAL_ID;
use crate::connect::{self, Connection, DEFAULT_LINGER, DELIVERY_TIMEOUT_KEY, run_client};
use crate::failure::usage;
use crate::input::lines::Layout;
use crate::input::text::Mode;
use crate::input::{InputRecord, Sink, max_request_size, unescape};
use crate::output::{counted, warn};
use crate::schemas;
use job::{Defaults, Job, LineFormat};

const EXAMPLES: &str = "\
Examples:
  milena produce orders                            one record per typed line; Ctrl-D ends the input
  milena produce orders -k : < keyed.txt           key:value in each line
  milena produce orders --headers-delimiter '\\t'   a=1,b=2<tab>value in each line
  milena produce orders --format json < records    {\"key\": …, \"value\": …, \"headers\": {…}, \"partition\": …, \"timestamp\": …}
  milena produce photos --file a.jpg --key a       a whole file as the value of one record
  milena produce orders -X transactional.id=x      all records in one transaction
  milena produce orders --schema-registry URL      JSON lines, encoded with the latest schema of orders-value

In separators, \\t, \\n, \\0 and \\x1f are escape sequences.";

/// For how long no record must be acknowledged before the command warns, and looks for the cause.
const STALL_TIME: Duration = Duration::from_secs(2);
const QUORUM_CHECKS: usize = 4;
const DEFAULT_DELIVERY_TIMEOUT: Duration = Duration::from_secs(120);

/// Arguments of `milena produce`.
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Arguments {
    #[command(flatten)]
    at: connect::Arguments,
    /// The topic
    topic: String,
    /// Auto-creates the topic if it does not exist and the cluster allows it
    #[arg(long)]
    create: bool,
    /// Format of standard input
    #[arg(long, value_enum, default_value_t)]
    format: Format,
    /// Separator after the key in each line; without it the line has no key
    #[arg(long, short, value_name = "TEXT", conflicts_with = "key")]
    key_separator: Option<String>,
    /// Delimiter after the headers (name=value,name=value) in each line; without it the line has no headers
    #[arg(long, value_name = "TEXT")]
    headers_delimiter: Option<String>,
    /// Text that represents a null key or value
    #[arg(long, value_name = "TEXT")]
    null: Option<String>,
    /// Sends a whole file unchanged as the value of one record; - is standard input; can be repeated
    #[arg(long, short, value_name = "FILE")]
    file: Vec<PathBuf>,
    /// Default key for records that have none
    #[arg(long, value_name = "TEXT")]
    key: Option<String>,
    /// A header added to every record, before the record's own headers; can be repeated
    #[arg(long, short = 'H', value_name = "NAME=VALUE")]
    header: Vec<String>,
    /// Target partition; by default it is chosen by key, or at random
    #[arg(long, short)]
    partition: Option<i32>,
    /// Compression: none, gzip, snappy, lz4, zstd
    #[arg(long, short = 'z', value_name = "CODEC")]
    compression: Option<String>,
    /// Required acknowledgements: all, 1, 0
    #[arg(long, short, allow_negative_numbers = true)]
    acks: Option<String>,
    /// A Kafka producer config; can be repeated
    #[arg(long, short = 'X', value_name = "NAME=VALUE")]
    property: Vec<String>,
    #[command(flatten)]
    schemas: schemas::Arguments,
    /// Names the registry's schema in a record header, and not before the payload
    #[arg(long, help_heading = schemas::HEADING)]
    schema_id_header: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, clap::ValueEnum)]
enum Format {
    /// One record per line. For a Windows text file, drops the byte order mark and the CR of CRLF, and converts UTF-16
    /// to UTF-8.
    #[default]
    Lines,
    /// One record per line, byte for byte up to the line feed.
    Raw,
    /// One JSON object per line.
    Json,
}

/// Builds the producer, and begins its transaction if it has a transactional id.
async fn open(builder: ProducerBuilder, connection: &Connection) -> Result<(Producer, Sink)> {
    let mut producer = builder.clone().build()?;
    if connection.property(TRANSACTIONAL_ID).is_none() {
        return Ok((producer.clone(), Sink::Producer(producer)));
    }

    // The ACLs of a script may allow only the id in its file.
    let mut transaction = producer.begin().await;
    if let Err(Error::Transaction { cause, .. }) = &transaction
        && cause.code() == Some(ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED)
        && let Some(id) = &connection.withheld_transactional_id
    {
        warn(&format!("the ACLs deny that id, so this uses {id} itself, and fences any producer that has it"));
        producer = builder.transactional_id(id).build()?;
        transaction = producer.begin().await;
    }
    Ok((producer, Sink::Transaction(transaction?)))
}

/// Writes records.
pub fn run(arguments: &Arguments) -> Result<ExitCode> {
    if let Ok(one) = super::partition(&arguments.topic) {
        return Err(usage!(
            "`{}`: not a topic name; try `milena produce {} -p {}`",
            arguments.topic,
            one.topic,
            one.partition
        ));
    }
    let headers = super::assignments(&arguments.header)?;
    let properties = super::producer_properties(&arguments.property, &arguments.compression, &arguments.acks)?;
    let connection = arguments.at.producer_connection(properties.clone())?.with_own_transactional_id();
    let encoders = arguments.schemas.encoders(&connection, &arguments.topic, arguments.schema_id_header)?;
    // Only a JSON line can name a schema of its own.
    let is_json = arguments.format == Format::Json;
    let needed = [
        encoders.key.as_ref().filter(|_| !is_json || arguments.key.is_some()),
        encoders.value.as_ref().filter(|_| !is_json),
    ];
    for encoder in needed.into_iter().flatten() {
        encoder.codec.clone().with_context(|| encoder.flag.clone())?;
    }
    let keyed = InputRecord { key: arguments.key.clone().map(|key| key.into_bytes().into()), ..InputRecord::default() };
    let keyed = encoders.apply(keyed).map_err(|reason| usage!("--key: {reason:#}"))?;
    run_client(&connection, async |client| {
        let producer = client.producer().max_block(arguments.at.timeout()?).properties(connection.properties())?;
        let mut known = client.producer();
        super::check_known(&connection, &properties, "a producer", |key, value| known.property(key, value))?;
        let topic = super::find_topic(client, &arguments.topic, arguments.create).await;
        let topic = topic.with_context(|| format!("topic {}", arguments.topic))?;
        let (producer, sink) = open(producer.auto_create_topics(arguments.create), &connection).await?;
        let defaults =
            Defaults { keyed: &keyed, encoders: &encoders, headers: &headers, partition: arguments.partition };
        let job = Job::new(&topic, defaults, &producer, max_request_size(connection.properties()), sink)?;
        let outcome = tokio::select! {
            outcome = arguments.read(&job) => outcome,
            never = warn_of_stalls(client.admin(), &connection, &job, &arguments.topic) => match never {},
        };
        let result = job.close(arguments.at.output(), outcome).await;
        // Every record has completed or been given up, and a request of the latter may never end.
        let grace = if matches!(result, Ok(ExitCode::SUCCESS)) { Duration::from_secs(1) } else { Duration::ZERO };
        producer.close(grace).await;
        result
    })
}

/// Warns whenever the acknowledgements stop. It looks for the cause only then, because the brokers log a denial for a user
/// who may only write.
async fn warn_of_stalls(admin: Admin, connection: &Connection, job: &Job<'_>, topic: &str) -> Infallible {
    let ms = |key| connection.property(key).and_then(|text| text.parse().ok()).map(Duration::from_millis);
    let limit = ms(DELIVERY_TIMEOUT_KEY).unwrap_or(DEFAULT_DELIVERY_TIMEOUT);
    let stall_time = STALL_TIME.saturating_add(ms("linger.ms").unwrap_or(DEFAULT_LINGER));
    loop {
        let waiting = counted(job.stalled(stall_time).await, "record waits", "records wait");
        let notice =
            format!("nothing has been acknowledged for {STALL_TIME:?}; {waiting} for up to {limit:?} (--timeout)");
        tokio::select! {
            () = job.resumed() => {}
            never = explain_stall(&admin, connection, topic, notice) => return never,
        }
    }
}

/// Prints `notice` and the causes that it finds. A read-only topic comes first, but its lookup may hang in an outage.
async fn explain_stall(admin: &Admin, connection: &Connection, topic: &str, notice: String) -> Infallible {
    let notice = Cell::new(Some(notice));
    let print_notice = || {
        if let Some(notice) = notice.take() {
            warn(&notice);
        }
    };

    let read_only = async {
        for (topic, reason) in mirror::read_only(admin, &[topic.to_owned()]).await.unwrap_or_default() {
            warn(&format!("topic {topic} is read-only ({reason}); the records wait for up to delivery.timeout.ms"));
        }
        print_notice();
    };
    let quorum = async {
        if let Some(advice) = lost_majority(connection).await {
            print_notice();
            warn(&advice);
        }
    };
    let overdue = async {
        tokio::time::sleep(STALL_TIME).await;
        print_notice();
    };
    tokio::join!(read_only, quorum, overdue);
    std::future::pending().await
}

/// Checks more than once, because a controller stays active for some seconds after it has lost its majority, and because
/// none responds during an ordinary election either.
async fn lost_majority(connection: &Connection) -> Option<String> {
    let mut was_lost = false;
    for _ in 0..QUORUM_CHECKS {
        match advertised::check(&connection.builder().build().ok()?).await {
            Some(Cause::NoMajority(advice)) if was_lost => return Some(advice),
            cause => was_lost = matches!(cause, Some(Cause::NoMajority(_))),
        }
        tokio::time::sleep(STALL_TIME).await;
    }
    None
}

impl Arguments {
    async fn read(&self, job: &Job<'_>) -> Result<()> {
        if !self.file.is_empty() {
            if self.format == Format::Json || self.key_separator.is_some() || self.headers_delimiter.is_some() {
                warn("--file sends each file as one value, unparsed; use `< FILE` for one record per line");
            }
            return job.files(&self.file).await;
        }
        let line_format = match self.format {
            Format::Json if self.key_separator.is_some() || self.headers_delimiter.is_some() => {
                return Err(usage!(
                    "--format json: separators do not apply, because each object has its key and headers"
                ));
            }
            Format::Json => LineFormat::Json,
            Format::Lines => LineFormat::Lines(self.layout()?, Mode::Detect),
            Format::Raw => LineFormat::Lines(self.layout()?, Mode::Raw),
        };
        job.standard_input(&line_format).await
    }

    fn layout(&self) -> Result<Layout> {
        let separator = |text: &Option<String>| text.as_deref().map(unescape);
        if [&self.key_separator, &self.headers_delimiter].into_iter().flatten().any(String::is_empty) {
            return Err(usage!("a separator must not be empty"));
        }
        Ok(Layout {
            headers_delimiter: separator(&self.headers_delimiter),
            headers_separator: Regex::new(",").expect("a comma is a valid pattern"),
            header_key_separator: "=".to_owned(),
            key_separator: separator(&self.key_separator),
            null_marker: self.null.clone(),
            lenient: false,
        })
    }
}
