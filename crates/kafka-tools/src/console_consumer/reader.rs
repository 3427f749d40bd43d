//! The consume loop of kafka-console-consumer: finds the partitions, then reads and counts messages.

use std::sync::Arc;
use std::time::Duration;

use milena_cli::output::print_error;
use milena_cli::record_writer::{RecordWriter, WriteOutcome};
use milena_client::{Client, Consumer, ConsumerRecords, Error, SeekTo, Topic, TopicPartition, TopicPattern};
use tokio::time::{Instant, timeout};

use super::formatter::Formatter;
use crate::jopt_simple::Options;
use crate::{JavaException, ToolError, java};

/// Backoff before looking up a missing topic again.
const RETRY_BACKOFF: Duration = Duration::from_millis(200);
/// An effectively infinite timeout.
const FOREVER: Duration = Duration::from_secs(u32::MAX as u64);
/// The default of `metadata.max.age.ms`.
const MAX_AGE_MS: u64 = 300_000;

/// The topics to consume and the stop conditions.
pub(crate) struct ConsumeOptions {
    topics: Topics,
    partition: Option<i32>,
    offset: SeekTo,
    /// Maximum number of messages.
    pub max: u64,
    /// How long to wait for a message.
    pub idle_timeout: Duration,
    /// Whether to skip messages that cannot be formatted.
    skip: bool,
}

enum Topics {
    One(String),
    Matching(TopicPattern),
}

impl ConsumeOptions {
    /// Reads the options.
    pub(crate) fn new(options: &Options) -> Result<Self, ToolError> {
        let topics = match (options.value("topic")?, options.value("include")?) {
            (None, Some(pattern)) => Topics::Matching(
                TopicPattern::new(pattern)
                    .map_err(|error| JavaException::new("java.util.regex.PatternSyntaxException", error.to_string()))?,
            ),
            (topic, _) => Topics::One(topic.unwrap_or_default().to_owned()),
        };
        let max: i32 = options.number("max-messages")?.unwrap_or(-1);
        let idle_timeout: i64 = options.number("timeout-ms")?.unwrap_or(-1);
        Ok(Self {
            topics,
            partition: options.number("partition")?,
            offset: offset(options.value("offset")?, options.has("from-beginning"))?,
            max: if max == -1 { u64::MAX } else { max.try_into().unwrap_or(0) },
            idle_timeout: u64::try_from(idle_timeout).map_or(FOREVER, Duration::from_millis),
            skip: options.has("skip-message-on-error"),
        })
    }
}

fn offset(text: Option<&str>, from_beginning: bool) -> Result<SeekTo, ToolError> {
    let Some(text) = text else { return Ok(if from_beginning { SeekTo::Beginning } else { SeekTo::End }) };
    match (text.to_lowercase().as_str(), text.parse()) {
        ("earliest", _) => Ok(SeekTo::Beginning),
        ("latest", _) => Ok(SeekTo::End),
        (_, Ok(offset)) if offset >= 0 => Ok(SeekTo::Offset(offset)),
        _ => Err(ToolError::Usage(format!(
            "The provided offset value '{text}' is incorrect. Valid values are 'earliest', 'latest', or a non-negative long."
        ))),
    }
}

/// The state of the consume loop.
pub(crate) struct Reader {
    config: ConsumeOptions,
    formatter: Formatter,
    /// Whether to subscribe as a group member instead of assigning all partitions.
    in_group: bool,
    /// Whether internal topics may match the pattern.
    internal: bool,
    /// Interval between checks for new partitions.
    max_age: Duration,
    /// Time of the next check for new partitions, if any.
    next_refresh: Option<Instant>,
    read: u64,
}

impl Reader {
    /// Creates a reader, taking the group and metadata configs from the consumer's properties.
    pub(crate) fn new<'p>(
        config: ConsumeOptions,
        formatter: Formatter,
        properties: impl Iterator<Item = (&'p str, &'p str)>,
    ) -> Self {
        let (mut in_group, mut internal, mut max_age) = (false, false, MAX_AGE_MS);
        for (key, value) in properties {
            match key {
                "group.id" => in_group = true,
                "exclude.internal.topics" => internal = value.trim().eq_ignore_ascii_case("false"),
                "metadata.max.age.ms" => max_age = value.trim().parse().unwrap_or(MAX_AGE_MS),
                _ => {}
            }
        }
        Self {
            config,
            formatter,
            in_group,
            internal,
            max_age: Duration::from_millis(max_age),
            next_refresh: None,
            read: 0,
        }
    }

    /// How many messages were read.
    pub(crate) fn read(&self) -> u64 {
        self.read
    }

    /// Prints messages until `--max-messages` is reached, or until a timeout or a consumer error.
    pub(crate) async fn run(&mut self, client: &Client, consumer: &mut Consumer) -> Result<(), ToolError> {
        if let Err(reason) = self.begin(client, consumer).await {
            return terminate(&reason);
        }
        let mut writer = RecordWriter::default();
        while self.read < self.config.max {
            let records = match self.next(client, consumer).await {
                Ok(Some(records)) => records,
                Ok(None) => return terminate(java::TIMEOUT),
                Err(error) => return terminate(&java::send_error(&error, "").text()),
            };
            let (skip, formatter, read) = (self.config.skip, &self.formatter, &mut self.read);
            let limit = self.config.max - *read;
            let printed = writer.print(consumer, &records, limit, |record, text| {
                *read += 1;
                match formatter.write(&records, record, None, text) {
                    Err(exception) if skip => {
                        let text = exception.text();
                        print_error(&format!("ERROR Error processing message, skipping this message: {text}\n"));
                        Ok(())
                    }
                    other => other.map_err(ToolError::from),
                }
            });
            if let WriteOutcome::Failed = printed? {
                print_error("Unable to write to standard out, closing consumer.\n");
                return Ok(());
            }
        }
        Ok(())
    }

    /// Subscribes or assigns the partitions. The error is the text to log.
    async fn begin(&mut self, client: &Client, consumer: &mut Consumer) -> Result<(), String> {
        let text = |error: Error| java::send_error(&error, "").text();
        match &self.config.topics {
            Topics::One(topic) if self.in_group => return consumer.subscribe([topic]).map_err(text),
            Topics::Matching(pattern) if self.in_group => {
                return consumer.subscribe_pattern(pattern.as_str()).map_err(text);
            }
            _ => {}
        }
        let partitions = timeout(self.config.idle_timeout, self.partitions(client)).await;
        consumer.assign(partitions.map_err(|_| java::TIMEOUT.to_owned())?.map_err(text)?);
        if self.config.partition.is_some() {
            let position = self.config.offset;
            consumer.assignment().iter().try_for_each(|partition| consumer.seek(partition, position)).map_err(text)?;
        } else {
            self.next_refresh = Some(Instant::now() + self.max_age);
        }
        Ok(())
    }

    /// Polls for the next messages, assigning new partitions in the meantime. Returns `None` on timeout.
    async fn next(&mut self, client: &Client, consumer: &mut Consumer) -> Result<Option<ConsumerRecords>, Error> {
        let until = Instant::now() + self.config.idle_timeout;
        loop {
            if self.next_refresh.is_some_and(|next_refresh| next_refresh <= Instant::now()) {
                // A failed lookup is retried at the next check.
                if let Ok(partitions) = self.find(client).await
                    && !partitions.is_empty()
                {
                    consumer.assign(partitions);
                }
                self.next_refresh = Some(Instant::now() + self.max_age.max(RETRY_BACKOFF));
            }
            let wake = self.next_refresh.map_or(until, |next_refresh| next_refresh.min(until));
            match consumer.poll(wake.saturating_duration_since(Instant::now())).await? {
                None if Instant::now() < until => {}
                found => return Ok(found),
            }
        }
    }

    /// Waits until there are partitions to read, and returns them.
    async fn partitions(&self, client: &Client) -> Result<Vec<TopicPartition>, Error> {
        loop {
            match self.find(client).await {
                Ok(partitions) if !partitions.is_empty() => return Ok(partitions),
                Err(error) if !error.is_retriable() => return Err(error),
                _ => tokio::time::sleep(RETRY_BACKOFF).await,
            }
        }
    }

    /// Looks up the currently matching partitions.
    async fn find(&self, client: &Client) -> Result<Vec<TopicPartition>, Error> {
        match (&self.config.topics, self.config.partition) {
            (Topics::One(topic), Some(partition)) => Ok(vec![TopicPartition::new(topic.as_str(), partition)]),
            (Topics::One(topic), None) => client.topic(topic, true).await.map(|topic| all(&topic).collect()),
            (Topics::Matching(pattern), _) => {
                let metadata = client.all_topics().await?;
                let named = metadata.topics().filter(|topic| pattern.is_match(&topic.name));
                Ok(named.filter(|topic| self.internal || !topic.is_internal).flat_map(|topic| all(topic)).collect())
            }
        }
    }
}

fn all(topic: &Topic) -> impl Iterator<Item = TopicPartition> {
    topic.partitions.iter().map(|partition| TopicPartition::new(Arc::clone(&topic.name), partition.index))
}

/// Logs why the tool stops. The exit code is still 0.
pub(crate) fn terminate(reason: &str) -> Result<(), ToolError> {
    print_error(&format!("ERROR Error processing message, terminating consumer process: {reason}\n"));
    Ok(())
}
