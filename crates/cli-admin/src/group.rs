//! `milena group`.

mod copy;
mod reset;

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result};
use milena_cli::commands;
use milena_cli::failure::usage;
use milena_cli::output::{Output, Table, counted, warn};
use milena_cli::{connect, outage, patterns};
use milena_client::Admin;
use milena_client::admin::{GroupDescription, TopicPartition};
use milena_operations::cluster_state::Visibility;
use milena_operations::groups::is_checkpoint_group;
use milena_operations::groups::{self, PartitionLag};
use milena_operations::recovery::Reports;
use milena_operations::share_waits::{Stopped, Waits};
use milena_protocol::ErrorCode;
use serde_json::{Value, json};

use super::ItemResults;

/// The longest wait to learn what a list has left out.
const VISIBILITY_TIMEOUT: Duration = Duration::from_secs(2);

/// Arguments of `milena group`.
#[derive(clap::Args)]
pub struct Arguments {
    #[command(flatten)]
    at: connect::Arguments,
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand)]
enum Command {
    /// Lists groups.
    #[command(visible_alias = "ls")]
    List {
        /// Only groups in this state, such as Stable or Empty; can be repeated.
        #[arg(long)]
        state: Vec<String>,
        /// Only groups of this type: classic, consumer, share, streams; can be repeated.
        #[arg(long = "type", value_name = "TYPE")]
        kind: Vec<String>,
    },
    /// Shows the committed offsets and the lag of groups.
    Describe {
        /// Group ids.
        #[arg(required = true)]
        groups: Vec<String>,
        /// Shows members instead of offsets.
        #[arg(long)]
        members: bool,
    },
    /// Shows the lag of groups in each of their topics, in records and in time.
    Lag {
        /// Group ids; defaults to all groups.
        groups: Vec<String>,
    },
    /// Previews an offset reset; --execute applies it.
    Reset(reset::Reset),
    /// Previews a copy of a group's offsets to another group; --execute applies it.
    #[command(visible_alias = "copy-offsets")]
    Copy(copy::CopyOffsets),
    /// Deletes groups and their committed offsets.
    #[command(visible_alias = "rm")]
    Delete {
        /// The groups, which must have no members.
        #[arg(required = true)]
        groups: Vec<String>,
    },
    /// Deletes a group's committed offsets for topics that it no longer consumes.
    DeleteOffsets {
        /// Group id.
        group: String,
        /// A topic, a pattern, or topic:partition; can be repeated.
        #[arg(long, required = true)]
        topic: Vec<String>,
        /// Confirms a deletion by pattern, which otherwise only lists the topics.
        #[arg(long)]
        execute: bool,
    },
}

/// Runs one of the group commands.
pub fn run(arguments: &Arguments) -> Result<ExitCode> {
    let output = arguments.at.output();
    arguments.at.with_admin(async |admin| match &arguments.command {
        Command::List { state, kind } => list(admin, output, state, kind).await.context("listing groups"),
        Command::Describe { groups, members } => describe(admin, output, groups, *members).await,
        Command::Lag { groups } => lag(admin, output, groups).await,
        Command::Reset(reset) => reset.run(admin, output).await,
        Command::Copy(copy) => copy.run(admin, output).await,
        Command::Delete { groups } => {
            let mut results = ItemResults::new("deleted");
            for (group, deleted) in admin.delete_groups(groups).await? {
                results.add(output, &format!("group {group}"), deleted);
            }
            Ok(results.end(output))
        }
        Command::DeleteOffsets { topic, execute: false, .. } if topic.iter().any(|it| patterns::is_pattern(it)) => {
            let mut table = Table::new(["topic"]);
            patterns::expand(admin, topic).await?.into_iter().for_each(|name| table.row([json!(name)]));
            output.table(&table);
            output.note("nothing was changed; pass --execute to delete the offsets of these topics");
            Ok(ExitCode::SUCCESS)
        }
        Command::DeleteOffsets { group, topic, .. } => delete_offsets(admin, output, group, topic).await,
    })
}

async fn delete_offsets(admin: &Admin, output: Output, group: &str, topics: &[String]) -> Result<ExitCode> {
    let mut results = ItemResults::new("deleted");
    let context = || format!("deleting offsets of group {group}");
    if admin.describe_share_group(group).await.is_ok() {
        let topics = patterns::expand(admin, topics).await?;
        if let Some(text) = topics.iter().find(|text| text.contains(':')) {
            return Err(usage!("`{text}`: the offsets of a share group are deleted for whole topics"));
        }
        for (topic, deleted) in admin.delete_share_offsets(group, &topics).await.with_context(context)? {
            results.add(output, &format!("offsets of {topic}"), deleted);
        }
    } else {
        let partitions = partitions(admin, topics).await?;
        for (partition, deleted) in admin.delete_offsets(group, &partitions).await.with_context(context)? {
            results.add(output, &format!("offset of {partition}"), deleted);
        }
    }
    Ok(results.end(output))
}

async fn lag(admin: &Admin, output: Output, ids: &[String]) -> Result<ExitCode> {
    let mut listed = outage::list_groups(admin, &[], &[]).await.context("listing groups")?;
    listed.retain(|group| if ids.is_empty() { !is_checkpoint_group(&group.id) } else { ids.contains(&group.id) });
    let mut results = ItemResults::new("listed");
    let mut incomplete = Vec::new();
    for id in ids.iter().filter(|id| listed.iter().all(|group| group.id != **id)) {
        results.add(output, &format!("group {id}"), Err(why_unlisted(admin, id).await.into()));
    }
    if let Err(hidden) = Visibility::read(admin, VISIBILITY_TIMEOUT).await.unwrap_or_default().check() {
        warn(&format!("{hidden}; any lag in them is left out"));
    }
    let mut table =
        Table::new(["group", "type", "state", "topic", "lag", "max_lag", "behind_ms"]).with_age_columns(&["behind_ms"]);
    for (group, lags) in listed.iter().zip(groups::lags(admin, &listed).await) {
        warn_of_offsets(&group.id, lags.as_deref().unwrap_or_default());
        let mut row = |lags: &[PartitionLag]| {
            let topic = lags.first().map(|it| &*it.partition.topic);
            let total = groups::total_lag(lags);
            let max = total.and(lags.iter().filter_map(|it| it.lag).max());
            incomplete.extend(lags.iter().find(|it| it.lacks_end()).map(|it| it.partition.topic.to_string()));
            table.row([
                json!(group.id),
                json!(group.kind),
                json!(group.state),
                json!(topic),
                json!(total),
                json!(max),
                json!(groups::max_behind_ms(lags)),
            ]);
        };
        match lags {
            Err(error) => results.add(output, &format!("group {}", group.id), Err(error)),
            Ok(lags) if lags.is_empty() => row(&[]),
            Ok(lags) => lags.chunk_by(|one, other| one.partition.topic == other.partition.topic).for_each(row),
        }
    }
    output.table(&table);
    super::check_complete(incomplete).map(|()| results.code())
}

/// A list also leaves out the groups that have no coordinator, and those that the login may not describe.
async fn why_unlisted(admin: &Admin, id: &str) -> ErrorCode {
    if !outage::offline_coordinators(admin, outage::OFFSETS_TOPIC).await.is_empty() {
        return ErrorCode::COORDINATOR_NOT_AVAILABLE;
    }
    let code = groups::describe(&admin.within(VISIBILITY_TIMEOUT), id).await.err().and_then(|error| error.code());
    code.filter(|code| *code == ErrorCode::GROUP_AUTHORIZATION_FAILED).unwrap_or(ErrorCode::GROUP_ID_NOT_FOUND)
}

async fn list(admin: &Admin, output: Output, states: &[String], kinds: &[String]) -> Result<ExitCode> {
    let mut table = Table::new(["group", "type", "state", "protocol"]);
    for group in outage::list_groups(admin, states, kinds).await? {
        table.row([json!(group.id), json!(group.kind), json!(group.state), json!(group.protocol_type)]);
    }
    output.table(&table);
    Ok(ExitCode::SUCCESS)
}

/// Expands topics and `topic:partition` arguments to partitions.
async fn partitions(admin: &Admin, topics: &[String]) -> Result<Vec<TopicPartition>> {
    let mut partitions = BTreeSet::new();
    let mut whole_topics = Vec::new();
    for text in &patterns::expand(admin, topics).await? {
        match commands::partition(text) {
            Ok(partition) => drop(partitions.insert(partition)),
            Err(_) => whole_topics.push(text.clone()),
        }
    }
    for (name, topic) in admin.describe_topics(&whole_topics).await? {
        let topic = topic.with_context(|| format!("topic {name}"))?;
        partitions.extend(topic.partitions.iter().map(|known| TopicPartition::new(&*name, known.partition)));
    }
    Ok(partitions.into_iter().collect())
}

async fn describe(admin: &Admin, output: Output, ids: &[String], members: bool) -> Result<ExitCode> {
    let mut results = ItemResults::new("described");
    let mut values = Vec::new();
    for id in ids {
        let group = match groups::describe(admin, id).await {
            Ok(group) => group,
            Err(error) => {
                results.add(output, &format!("group {id}"), Err(error));
                continue;
            }
        };
        let member_table = member_table(&group);
        let lags = if members { None } else { Some(read_lags(admin, &group).await?) };
        let table = lags.as_deref().map_or_else(|| member_table.clone(), offset_table);
        let waits = if group.kind == groups::SHARE { Waits::of_group(admin, id).await } else { None };
        let stopped = match &lags {
            // Only a group that is behind can have any.
            Some(lags) if group.kind == groups::SHARE && lags.iter().any(|it| it.lag > Some(0)) => {
                Reports::stopped_shares_of(admin, id).await
            }
            _ => Vec::new(),
        };
        if output.is_table() {
            show(output, &group, waits.as_ref(), &stopped, &table, lags.as_deref());
        }
        let mut value = json!({
            "group": group.id,
            "type": group.kind,
            "state": group.state,
            "protocol": group.protocol_type,
            "assignor": group.assignor,
            "epoch": group.epoch,
            "members": member_table.value(),
        });
        if let Some(waits) = waits {
            value["delivery_delay_ms"] = json!(waits.delay_ms);
            value["retry_backoff_ms"] = json!(waits.backoff_ms);
        }
        if !stopped.is_empty() {
            value["stopped"] = json!(Vec::from_iter(stopped.iter().map(Stopped::to_string)));
        }
        if !members {
            value["offsets"] = table.value();
        }
        values.push(value);
    }
    if !output.is_table() {
        output.value(&Value::Array(values));
    }
    Ok(results.code())
}

fn show(
    output: Output,
    group: &GroupDescription,
    waits: Option<&Waits>,
    stopped: &[Stopped],
    table: &Table,
    lags: Option<&[PartitionLag]>,
) {
    let count = counted(group.members.len() as u64, "member", "members");
    let assignor = if group.assignor.is_empty() { String::new() } else { format!(", {}", group.assignor) };
    output.note(&format!("group {} ({}): {}, {count}{assignor}", group.id, group.kind, group.state));
    if let Some(waits) = waits {
        output.note(&format!("  {}", waits.text()));
    }
    for stopped in stopped {
        output.note(&format!("  {stopped}. {}", stopped.advice));
    }
    if let Some(lags) = lags {
        let is_partial = lags.iter().any(|it| it.is_unknown() || it.end.is_none());
        let behind = |bound, lag: i64| format!("  {bound}{} behind", counted(lag.unsigned_abs(), "record", "records"));
        output.note(&match groups::total_lag(lags) {
            Some(lag) if !is_partial => behind("", lag),
            Some(lag @ 1..) => behind("at least ", lag),
            _ if lags.is_empty() => "  lag unknown: no committed offsets".to_owned(),
            _ => "  lag unknown".to_owned(),
        });
        if group.kind == groups::SHARE && groups::max_behind_ms(lags) > Some(0) {
            output.note("  BEHIND is a lower bound: a share group may still owe older records");
        }
    }
    output.table(table);
    output.note("");
}

/// The offsets and lag of each partition that is assigned in the group or has a committed offset.
async fn read_lags(admin: &Admin, group: &GroupDescription) -> Result<Vec<PartitionLag>> {
    let lags = groups::partition_lags(admin, group).await.with_context(|| format!("group {}", group.id))?;
    outage::warn_of_partial_lag(&group.id, lags.iter().filter(|it| it.end.is_none()).map(|it| &it.partition).collect());
    warn_of_offsets(&group.id, &lags);
    Ok(lags)
}

fn warn_of_offsets(group: &str, lags: &[PartitionLag]) {
    for problem in groups::offset_problems(lags) {
        warn(&format!("group {group} has {problem}"));
    }
}

fn offset_table(lags: &[PartitionLag]) -> Table {
    let mut table = Table::new(["topic", "partition", "committed", "end", "lag", "behind_ms", "client"])
        .with_age_columns(&["behind_ms"]);
    for PartitionLag {
        partition: TopicPartition { topic, partition }, committed, end, lag, behind_ms, client, ..
    } in lags
    {
        table.row([
            json!(&**topic),
            json!(partition),
            json!(committed),
            json!(end),
            json!(lag),
            json!(behind_ms),
            json!(client),
        ]);
    }
    table
}

fn member_table(group: &GroupDescription) -> Table {
    let mut table = Table::new(["member", "client", "host", "instance", "partitions"])
        .with_hidden_columns(&["epoch", "assignment"]);
    for member in &group.members {
        let assignment: Vec<String> = member.assignment.iter().map(ToString::to_string).collect();
        table.row([
            json!(member.id),
            json!(member.client_id),
            json!(member.host),
            json!(member.instance_id),
            json!(assignment.len()),
            json!(member.epoch),
            json!(assignment),
        ]);
    }
    table
}

/// The type of a group, which must have no members. It need not exist if there is a `new_kind`.
async fn idle_kind(admin: &Admin, group: &str, new_kind: Option<&'static str>) -> Result<&'static str> {
    match (groups::describe(admin, group).await, new_kind) {
        (Ok(described), _) if ["Empty", "Dead"].contains(&described.state.as_str()) => Ok(described.kind),
        (Ok(described), _) => Err(milena_client::Error::from(ErrorCode::NON_EMPTY_GROUP)).context(format!(
            "group {group} is {} and has {} members",
            described.state,
            described.members.len()
        )),
        (Err(error), Some(kind)) if error.code() == Some(ErrorCode::GROUP_ID_NOT_FOUND) => Ok(kind),
        (Err(error), _) => Err(error).context(format!("group {group}")),
    }
}
