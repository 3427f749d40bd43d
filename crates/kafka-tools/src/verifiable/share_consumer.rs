//! kafka-verifiable-share-consumer: a member of a share group that prints its records and acknowledgements.

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::Duration;

use milena_cli::connect::run_client;
use milena_client::AcknowledgeType::{self, Accept, Reject, Release, Renew};
use milena_client::admin::{ConfigChange, ConfigResource, ResourceType};
use milena_client::{Admin, ShareConsumer, ShareConsumerBuilder, ShareRecords, TopicPartition};
use serde::Serialize;
use serde_json::json;

use super::consuming::{self, Outcome, Partition, Polled};
use super::{print_event, run_tool};
use crate::argparse4j::{Argument, Kind, Parser, Values};
use crate::{ToolError, java};

const PARSER: Parser = Parser {
    name: "verifiable-share-consumer",
    about: "Reads a topic in a share group, and prints a line of JSON for each poll and acknowledgement.",
    arguments: &[
        consuming::SERVERS,
        consuming::TOPIC,
        consuming::GROUP,
        consuming::MAX_MESSAGES,
        consuming::VERBOSE,
        Argument::new(
            "acknowledgement-mode",
            "ACKNOWLEDGEMENT-MODE",
            Kind::Text,
            "auto acknowledges with the next poll, sync and async before it. (default: auto)",
        ),
        Argument::new(
            "ack-pattern",
            "ACK-PATTERN",
            Kind::Text,
            "A list such as accept,release,reject,renew that repeats from offset 0. A renewed record gets the next entry.",
        ),
        Argument::new(
            "offset-reset-strategy",
            "OFFSET-RESET-STRATEGY",
            Kind::Text,
            "First set the group's share.auto.offset.reset to earliest or latest.",
        ),
        consuming::CONFIG,
    ],
    one_of: &["bootstrap-server"],
};

const TYPES: [(&str, AcknowledgeType); 4] =
    [("ACCEPT", Accept), ("RELEASE", Release), ("REJECT", Reject), ("RENEW", Renew)];
/// In `auto` mode, an acknowledgement is reported when the next poll ends.
const POLL_TIMEOUT: Duration = Duration::from_millis(500);
const CLOSE_TIMEOUT: Duration = Duration::from_secs(30);

/// Runs the tool.
pub(crate) fn run(arguments: &[String]) -> ExitCode {
    run_tool(&PARSER, arguments, execute)
}

fn execute(values: &Values) -> Result<(), ToolError> {
    let is_auto = consuming::constant(
        "tools.VerifiableShareConsumer.AcknowledgementMode",
        &[("AUTO", true), ("SYNC", false), ("ASYNC", false)],
        values.get("acknowledgement-mode").unwrap_or("auto"),
    )?;
    let pattern = pattern(values.get("ack-pattern").unwrap_or_default(), is_auto)?;
    let connection = consuming::connection(values, &[("share.acknowledgement.mode", Some("explicit"))])?;
    run_client(&connection, async |client| {
        let built = client.share_consumer().properties(connection.properties()).and_then(ShareConsumerBuilder::build);
        let mut member = Member {
            consumer: built.map_err(|error| java::send_error(&error, ""))?,
            pattern,
            is_auto,
            is_verbose: values.has("verbose"),
            remaining: consuming::max_messages(values),
            unconfirmed: None,
        };
        consuming::start();
        let consumed = member.consume(&client.admin(), values).await;
        consuming::finish(consumed, member.consumer.close(CLOSE_TIMEOUT).await)
    })
}

fn pattern(text: &str, is_auto: bool) -> Result<Vec<AcknowledgeType>, ToolError> {
    let parse = |name: &str| consuming::constant("clients.consumer.AcknowledgeType", &TYPES, name.trim());
    let pattern = text.split_terminator(',').map(parse).collect::<Result<Vec<_>, _>>()?;
    let message = match pattern[..] {
        [_, ..] if is_auto => "--ack-pattern requires --acknowledgement-mode to be 'sync' or 'async', not 'auto'",
        [_, ..] if pattern.iter().all(|kind| *kind == Renew) => {
            "--ack-pattern must contain at least one non-RENEW type; a pattern of only 'renew' would re-deliver every \
             record indefinitely without ever resolving it"
        }
        _ => return Ok(pattern),
    };
    Err(ToolError::Usage(message.to_owned()))
}

async fn set_offset_reset(admin: &Admin, group: &str, strategy: &str) -> Result<(), ToolError> {
    let group = ConfigResource { kind: ResourceType::Group, name: group.to_owned() };
    let change = ConfigChange::Set("share.auto.offset.reset".to_owned(), strategy.to_owned());
    for (_, result) in consuming::unless_stopped(admin.alter_configs(vec![(group, vec![change])], false)).await?? {
        result?;
    }
    print_event("offset_reset_strategy_set", json!({"offsetResetStrategy": strategy}));
    Ok(())
}

#[derive(Serialize)]
struct Offsets {
    count: usize,
    offsets: Vec<i64>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Acknowledged<'e> {
    #[serde(flatten)]
    records: Polled<'e, Offsets>,
    #[serde(flatten)]
    outcome: Outcome,
    #[serde(skip_serializing_if = "Option::is_none")]
    ack_type_counts: Option<BTreeMap<&'static str, usize>>,
}

/// Records that are printed and acknowledged together.
struct Delivery {
    partition: TopicPartition,
    /// By offset.
    types: BTreeMap<i64, AcknowledgeType>,
}

impl Delivery {
    fn summary(&self) -> Polled<'_, Offsets> {
        let count = self.types.len();
        let offsets = self.types.keys().copied().collect();
        Polled { count, partitions: [Partition::new(&self.partition, Offsets { count, offsets })] }
    }

    fn type_counts(&self) -> BTreeMap<&'static str, usize> {
        let counts = TYPES.map(|(name, kind)| (name, self.types.values().filter(|given| **given == kind).count()));
        counts.into_iter().filter(|(_, count)| *count > 0).collect()
    }
}

struct Member {
    consumer: ShareConsumer,
    /// If it is empty, every record is accepted.
    pattern: Vec<AcknowledgeType>,
    is_auto: bool,
    is_verbose: bool,
    /// Successful acknowledgements of any type until the tool ends.
    remaining: usize,
    /// In `auto` mode, the delivery that the next poll acknowledges.
    unconfirmed: Option<Delivery>,
}

impl Member {
    async fn consume(&mut self, admin: &Admin, values: &Values) -> Result<(), ToolError> {
        if let Some(strategy) = values.get("offset-reset-strategy").filter(|strategy| !strategy.is_empty()) {
            set_offset_reset(admin, values.get("group-id").unwrap_or_default(), &strategy.to_lowercase()).await?;
        }
        self.consumer.subscribe(values.get("topic"))?;
        while self.remaining > 0 {
            let polled = consuming::unless_stopped(self.consumer.poll(POLL_TIMEOUT)).await;
            if let Some(delivery) = self.unconfirmed.take() {
                self.confirm(&delivery).await;
            }
            match polled? {
                Ok(Some(records)) => self.process(&records).await?,
                Err(error) if !error.is_retriable() => return Err(error.into()),
                _ => {}
            }
        }
        Ok(())
    }

    /// Prints and acknowledges the records. Renewed ones are printed again, because the Java client returns them again.
    async fn process(&mut self, records: &ShareRecords) -> Result<(), ToolError> {
        let mut locked: Vec<_> = records.iter().collect();
        let mut renewals = 0;
        while !locked.is_empty() && self.remaining > 0 {
            let mut delivery = Delivery { partition: records.topic_partition().clone(), types: BTreeMap::new() };
            for record in &locked {
                if self.is_verbose {
                    consuming::print_record(&delivery.partition, record);
                }
                let index = (record.offset as usize + renewals).checked_rem(self.pattern.len());
                let kind = index.map_or(Accept, |index| self.pattern[index]);
                self.consumer.acknowledge(records, record.offset, kind)?;
                delivery.types.insert(record.offset, kind);
            }
            print_event("records_consumed", delivery.summary());
            // The last records are confirmed at once, because another poll would lock more.
            if self.is_auto && locked.len() < self.remaining {
                self.unconfirmed = Some(delivery);
                break;
            }
            let is_confirmed = self.confirm(&delivery).await;
            locked.retain(|record| is_confirmed && delivery.types[&record.offset] == Renew);
            renewals += 1;
        }
        Ok(())
    }

    /// Prints the leader's response to the acknowledgements, and returns whether they have succeeded.
    async fn confirm(&mut self, delivery: &Delivery) -> bool {
        let results = self.consumer.commit().await.into_iter();
        let result =
            results.filter(|(partition, _)| *partition == delivery.partition).try_for_each(|(_, result)| result);
        let ack_type_counts = (result.is_ok() && !self.pattern.is_empty()).then(|| delivery.type_counts());
        let outcome = Outcome::new(&result);
        print_event("offsets_acknowledged", Acknowledged { records: delivery.summary(), outcome, ack_type_counts });
        if result.is_ok() {
            self.remaining = self.remaining.saturating_sub(delivery.types.len());
        }
        result.is_ok()
    }
}
